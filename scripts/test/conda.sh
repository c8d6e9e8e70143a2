#!/usr/bin/env bash
# Installs programs from one conda-forge package for x86_64. Needs curl, Python and zstd.
#
# Usage: scripts/test/conda.sh DIRECTORY FILE SHA256 PROGRAM...
set -euo pipefail
directory=$(realpath -m "$1") file=$2 sha256=$3
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
curl -fsSLO "https://conda.anaconda.org/conda-forge/linux-64/$file"
sha256sum --check --quiet <<<"$sha256  $file"
if [[ $file == *.conda ]]; then
    python3 -m zipfile -e "$file" .
    tar --zstd -xf pkg-*.tar.zst
else
    python3 -m tarfile -e "$file" .
fi
for program in "${@:4}"; do
    install -D "bin/$program" "$directory/$program.part"
    mv "$directory/$program.part" "$directory/$program"
done
