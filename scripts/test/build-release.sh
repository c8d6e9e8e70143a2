#!/usr/bin/env bash
# Builds a released commit from this repository's history, once, as
# $FENCEPOST_CACHE/released/fencepost-COMMIT.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
commit=${1:?usage: scripts/test/build-release.sh COMMIT}
binary=${FENCEPOST_CACHE:-$PWD/.cache}/released/fencepost-$commit
[[ ! -x $binary ]] || exit 0

git cat-file -e "$commit^{commit}" || {
    echo "this clone lacks commit $commit; run git fetch --unshallow" >&2
    exit 1
}
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$commit" | tar -x -C "$source"
# In a directory of its own: cargo would take these crates for the checkout's.
(cd "$source" && cargo build --locked --quiet -p gateway --target-dir target)
install -D "$source/target/debug/fencepost" "$binary.part"
mv "$binary.part" "$binary"
