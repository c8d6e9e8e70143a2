#!/usr/bin/env bash
# Builds the manual as a book with search, and prints the path of its first page. Installs mdBook if
# it is not on the PATH.
#
# Usage: scripts/book.sh [DIRECTORY]    (default: book in the build directory)
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
out=${1:+$(realpath -m "$1")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
out=${out:-$(realpath -m "${CARGO_TARGET_DIR:-target}/book")}
scripts/setup-clients.sh mdbook
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# The pages link to files all over the repository, so the book has its layout, with those files.
mkdir "$scratch/src"
for page in *.md docs/*.md docs/decisions/*.md tests/README.md tests/*/README.md; do
    echo "$page"
    grep -oP '\]\(\K[^)#:]+(?=[)#])' "$page" | sed "s|^|$(dirname "$page")/|" || true
done | xargs realpath --relative-to . | sort -u | xargs cp --parents -t "$scratch/src"
{
    sed 's|](|](docs/|; s|docs/\.\./||' docs/SUMMARY.md
    sed -n 's|^- \(.*\)](|  - \1](docs/decisions/|p' docs/decisions/README.md
} >"$scratch/src/SUMMARY.md"
sed -i 's|](docs/SUMMARY.md)|](toc.html)|' "$scratch"/src/*.md
sed -i 's|](SUMMARY.md)|](../toc.html)|' "$scratch"/src/docs/*.md
cp book.toml docs/book.css "$scratch"
PATH=${FENCEPOST_CACHE:-$PWD/.cache}/book:$PATH mdbook build "$scratch" >&2

# mdBook empties its destination, so it does not get the caller's directory.
mkdir -p "$out"
cp -r "$scratch/book/." "$out"
echo "$out/index.html"
