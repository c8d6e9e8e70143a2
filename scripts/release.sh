#!/usr/bin/env bash
# Builds a release archive for this machine's platform and prints its path. The archive is laid out
# like /usr/local. A Python wheel with the same binary is written next to it.
#
# Usage: scripts/release.sh [DIRECTORY]    (default: dist in the build directory)
# RELEASE_PROFILE names another Cargo profile than dist.
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
out=${1:+$(realpath -m "$1")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
profile=${RELEASE_PROFILE:-dist}
built=$(realpath -m "${CARGO_TARGET_DIR:-target}/$profile")
out=${out:-$built}

cargo build --locked --profile "$profile" -p gateway >&2
version=$("$built/fencepost" --version)
name=fencepost-${version##* }-$(rustc --print host-tuple)

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
root=$scratch/$name
umask 022
install -D "$built/fencepost" "$root/bin/fencepost"
install -D -m 644 LICENSE "$root/share/doc/fencepost/LICENSE"
scripts/notices.sh >"$root/share/doc/fencepost/THIRD-PARTY-NOTICES"
install -D -m 644 -t "$root/share/fencepost" monitoring/*
install -D -m 644 packaging/fencepost.service "$root/lib/systemd/system/fencepost.service"
for entry in bash:bash-completion/completions/fencepost zsh:zsh/site-functions/_fencepost \
    fish:fish/vendor_completions.d/fencepost.fish; do
    file=$root/share/${entry#*:}
    mkdir -p "$(dirname "$file")"
    "$built/fencepost" completions "${entry%%:*}" >"$file"
done

mkdir -p "$out"
tar -czf "$out/$name.tar.gz" --owner 0 --group 0 --numeric-owner -C "$scratch" "$name"
echo "$out/$name.tar.gz"

if python3 -c 'import ensurepip, venv' 2>/dev/null; then
    scripts/wheel.sh "$built/fencepost" "$out" >&2
else
    echo "skipped the wheel: install Python 3 with its venv module to build it" >&2
fi
