#!/usr/bin/env bash
# Prints the licenses and notices of the crates that the binary links, including the C libraries
# that they bundle. The archive, the wheel and the image carry this as THIRD-PARTY-NOTICES.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export LC_ALL=C

# This also downloads and unpacks the crates. Those of the workspace are listed with their path.
crates=$(cargo tree --locked -p gateway --edges normal,no-proc-macro --prefix none --no-dedupe \
    --format '{p}|{l}|{r}' | grep -v '^[^|]* (/' | sort -u)

# LZ4 bundles programs under other licenses, which are not compiled.
license_files() {
    find "$1" -regextype egrep -regex '.*/(contrib|examples|programs|tests)' -prune -o -type f \
        -iregex '.*/(licenses/|(un)?licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' \
        -exec sha256sum {} + | sort -k 2
}

echo "Fencepost includes the Rust standard library (MIT OR Apache-2.0) and these packages."
echo "If a package offers a choice of licenses, Fencepost uses it under a permissive one."
declare -A printed_as
while IFS='|' read -r crate license repository; do
    printf '\n==== %s\nLicense: %s\nSource: %s\n' "$crate" "$license" "${repository:-crates.io}"
    found=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${crate/ v/-}")
    [[ -d ${found[0]} ]] || { echo "failed to find $crate in Cargo's registry cache" >&2; exit 1; }
    while read -r sum file; do
        name=${file#"${found[0]}"/}
        if [[ -n ${printed_as[$sum]:-} ]]; then
            echo "$name: the same text as ${printed_as[$sum]}"
        else
            printed_as[$sum]="$name of $crate"
            printf '\n---- %s\n\n%s\n\n' "$name" "$(<"$file")"
        fi
    done < <(license_files "${found[0]}")
done <<<"$crates"
