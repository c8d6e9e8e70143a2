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

# The guest signals its whole process group when it stops, so only its console counts. Its timer is
# periodic for the reason given in with-nfs.sh.
TMPDIR=/dev/shm setsid --wait unshare --net timeout 600 linux.uml mem=512M "ubd0=$run/disk" \
    root=/dev/ubda rw "uml_dir=$run" con=null con0=null,fd:1 systemd.run=systemd-guest.sh \
    nohz=off highres=off </dev/null >"$run/console" 2>&1 || true
grep -a 'the service works' "$run/console" || { tail -n 80 "$run/console" >&2; exit 1; }
