#!/usr/bin/env bash
# Lints workflows, the C of the test hosts, and shell, Python, Go and JavaScript files except those
# in lint-exempt.txt. A linter is installed only when there is a file for it. Also checks that
# the generated schemas are current, and that the book builds with working links.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
cache=${FENCEPOST_CACHE:-$PWD/.cache}
linters=$cache/linters

shell=() python=() typed=() go=() javascript=()
while read -r file; do
    case $file in
        *.sh) shell+=("$file") ;;
        tests/*.py) python+=("$file") ;;
        *.py) python+=("$file") typed+=("$file") ;;
        *.go) go+=("$(dirname "$file")") ;;
        *.js | *.mjs | *.cjs) javascript+=("$file") ;;
        *) if [[ -x $file ]] && head -n 1 "$file" | grep -qE '^#!.*\b(ba)?sh\b'; then
            shell+=("$file")
        fi ;;
    esac
done < <(find . \( -name .git -o -name target -o -name .cache -o -name node_modules \
    -o -path ./data \) -prune -o -type f -printf '%P\n' | grep -vxFf scripts/test/lint-exempt.txt)

# has LINTER STEP...: sets a linter up. Outside CI, one that cannot be installed is skipped.
has() {
    local status=0
    scripts/setup-clients.sh "${@:2}" || status=$?
    ((status != 0)) || return 0
    [[ $status == 77 && -z ${CI:-} ]] || exit "$status"
    echo "NOT RUN $1: a tool is missing"
    return 1
}

if has actionlint actionlint; then
    PATH=$linters/bin:$PATH actionlint .github/workflows/*.yml
fi
if has book mdbook; then
    book=$(mktemp -d)
    trap 'rm -rf "$book"' EXIT
    scripts/book.sh "$book"
    scripts/test/book-links.py "$book"
fi
if has shellcheck shellcheck; then
    shellcheck --external-sources "${shell[@]}"
fi
if has schemas packages java; then
    version=$(sed -n 's|.*<kafka.version>\(.*\)</kafka.version>.*|\1|p' tests/oracle/pom.xml)
    jar=$cache/kafka-$version/kafka-clients-$version.jar
    scripts/generate-schemas.py "$jar" | diff -u gateway/formats/src/schema/generated.rs -
    scripts/generate-schemas.py --messages "$jar" |
        diff -u gateway/formats/src/messages/generated.rs -
fi
cc -fsyntax-only -Wall -Wextra -Werror scripts/test/hosts/*.c
if ((${#python[@]})) && has python python-linters; then
    "$linters/python/bin/ruff" check --no-cache "${python[@]}"
    ((${#typed[@]} == 0)) || "$linters/python/bin/mypy" --strict --cache-dir /dev/null "${typed[@]}"
fi
if ((${#go[@]})) && has go toolchains; then
    # It compiles the dependencies only for their types.
    printf '%s\n' "${go[@]}" | sort -u |
        GOGC=400 CGO_ENABLED=0 xargs -I{} go -C {} vet -gcflags='all=-N -l -dwarf=false' .
fi
if ((${#javascript[@]})) && has javascript toolchains eslint; then
    NODE_PATH=$linters/node/node_modules "$linters/node/node_modules/.bin/eslint" \
        --config scripts/test/eslint.config.cjs "${javascript[@]}"
fi
echo "found ${#shell[@]} shell, ${#python[@]} Python, ${#go[@]} Go, ${#javascript[@]} JavaScript"
