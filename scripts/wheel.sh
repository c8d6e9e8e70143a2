#!/usr/bin/env bash
# Packages a fencepost binary of this checkout as a Python wheel, and prints the wheel's path.
# Compiles nothing.
#
# Usage: scripts/wheel.sh BINARY DIRECTORY
set -euo pipefail
if (($# != 2)) || [[ $1 == -* ]]; then
    sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
binary=$(realpath -e "$1")
out=$(realpath -m "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
scripts/setup-clients.sh maturin
scratch=$(mktemp -d)
trap 'rm -rf "$scratch" THIRD-PARTY-NOTICES' EXIT
scripts/notices.sh >THIRD-PARTY-NOTICES

# maturin has no option for a finished binary. It runs $CARGO and packages the artifact that this
# reports, so it gets a script that reports a copy of ours.
install "$binary" "$scratch/fencepost"
cat >"$scratch/cargo" <<EOF
#!/bin/sh
tr -d '\n' <<'JSON'
{"reason": "compiler-artifact", "package_id": "$(cargo pkgid --locked gateway)",
 "target": {"name": "fencepost", "kind": ["bin"], "crate_types": ["bin"], "src_path": ""},
 "profile": {"opt_level": "", "debug_assertions": false, "overflow_checks": true, "test": false},
 "features": [], "filenames": ["$scratch/fencepost"], "fresh": true}
JSON
EOF
chmod +x "$scratch/cargo"
CARGO=$scratch/cargo "${FENCEPOST_CACHE:-.cache}/maturin/bin/maturin" build \
    --target-dir "$scratch/target" --out "$scratch" >&2
wheel=$(basename "$scratch"/*.whl)
install -D -m 644 "$scratch/$wheel" "$out/$wheel"
echo "$out/$wheel"
