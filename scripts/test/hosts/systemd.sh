#!/usr/bin/env bash
# Usage: systemd.sh ARCHIVE      (as root, on Debian 12 for x86-64)
#
# Boots a minimal Debian in User-Mode Linux, without a network, and runs systemd-guest.sh there.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export PATH=$PATH:/usr/sbin:/sbin
"$here/../../setup-clients.sh" debian user-mode-linux mmdebstrap e2fsprogs

run=$(mktemp -d)
trap 'rm -rf --one-file-system "$run"' EXIT
unshare --mount mmdebstrap --quiet --variant=essential --include=systemd-sysv \
    --dpkgopt=force-unsafe-io bookworm "$run/root"
cp "${1:?usage: systemd.sh ARCHIVE}" "$run/root/fencepost.tar.gz"
cp "$here/systemd-guest.sh" "$here/../../../tests/containers/transaction.sh" "$run/root/usr/bin"
mkfs.ext4 -q -d "$run/root" "$run/disk" 4G

# The guest's exit status does not reflect the test, so only its console counts.
setsid --wait "$here/uml.sh" "$run" 600 mem=512M root=/dev/ubda rw systemd.run=systemd-guest.sh \
    >"$run/console" 2>&1 || true
grep -a 'the service works' "$run/console" || { tail -n 80 "$run/console" >&2; exit 1; }
