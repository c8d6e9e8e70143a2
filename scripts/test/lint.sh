#!/usr/bin/env bash
# Lints workflows, the C of the test hosts, and shell, Python, Go and JavaScript files except those
# in lint-exempt.txt. A linter is installed only when there is a file for it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
linters=${FENCEPOST_CACHE:-$PWD/.cache}/linters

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

scripts/setup-clients.sh shellcheck actionlint
PATH=$linters/bin:$PATH actionlint .github/workflows/*.yml
shellcheck --external-sources "${shell[@]}"
cc -fsyntax-only -Wall -Wextra -Werror scripts/test/hosts/*.c
if ((${#python[@]})); then
    scripts/setup-clients.sh python-linters
    "$linters/python/bin/ruff" check --no-cache "${python[@]}"
    ((${#typed[@]} == 0)) || "$linters/python/bin/mypy" --strict --cache-dir /dev/null "${typed[@]}"
fi
if ((${#go[@]})); then
    scripts/setup-clients.sh toolchains
    printf '%s\n' "${go[@]}" | sort -u | xargs -I{} go -C {} vet .
fi
if ((${#javascript[@]})); then
    scripts/setup-clients.sh toolchains eslint
    NODE_PATH=$linters/node/node_modules "$linters/node/node_modules/.bin/eslint" \
        --config scripts/test/eslint.config.cjs "${javascript[@]}"
fi
echo "linted ${#shell[@]} shell, ${#python[@]} Python, ${#go[@]} Go, ${#javascript[@]} JavaScript"
