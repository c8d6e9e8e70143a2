#!/usr/bin/env bash
# Usage: with-nfs.sh COMMAND...      (as root, on Debian 12 for x86-64)
#
# Runs COMMAND in a User-Mode Linux guest that has the kernel's NFS server (ext4, exported `sync`)
# and three kernel NFS clients. Each client has its own network namespace, client id and caches.
# The guest sees this machine's files read-only, except for the current directory. It has one CPU
# and no network.
#
# COMMAND gets:  MOUNTS      the three mount points
#                LOCAL       a directory on the guest's own disk, which is also TMPDIR
#                FS_CONTROL  the path of nfs-control.sh
# Settings:      NFS_OPTIONS (vers=4.2,hard,lookupcache=none), NFS_LEASE (90 s), NFS_GRACE (10 s),
#                NFS_DELEGATIONS (1), GUEST_MEMORY (1500M), GUEST_TIMEOUT (1200 s)
#
# Exits with the status of COMMAND, or with 125 if the guest failed or timed out.
set -euo pipefail
(($#)) || { echo "usage: with-nfs.sh COMMAND..." >&2; exit 2; }
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export PATH=$PATH:/usr/sbin:/sbin FS_CONTROL=$here/nfs-control.sh
"$here/../../setup-clients.sh" debian user-mode-linux nfs-kernel-server iproute2 kmod e2fsprogs

run=$(mktemp -d) guest=
trap '[[ -z $guest ]] || kill -- "-$guest" 2>/dev/null || true; wait; rm -rf "$run"' EXIT
trap 'exit 130' INT TERM
truncate -s 4G "$run/disk"
mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 "$run/disk"
{ export -p; printf 'work=%q\nset -- %s\n' "$PWD" "${*@Q}"; } >"$run/env"
cp "$here/nfs-guest.sh" "$run/init"
: >"$run/out"

# The guest's system calls are cheaper on one core: the one that this shell is running on.
core=$(awk '{ print $39 }' "/proc/$$/stat")
setsid taskset -c "$core" "$here/uml.sh" "$run" "${GUEST_TIMEOUT:-1200}" \
    "mem=${GUEST_MEMORY:-1500M}" root=/dev/root rootfstype=hostfs ro "init=$run/init" "run=$run" \
    >"$run/console" 2>&1 &
guest=$!
tail -f -s 0.2 --pid "$guest" -n +1 "$run/out" &
wait
if [[ ! -s $run/status ]]; then
    echo "with-nfs.sh: the guest failed or timed out; its console ends with:" >&2
    tail -n 40 "$run/console" >&2
    exit 125
fi
exit "$(<"$run/status")"
