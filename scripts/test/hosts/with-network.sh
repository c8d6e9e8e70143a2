#!/usr/bin/env bash
# Usage: with-network.sh COMMAND...      (as root)
#
# Runs COMMAND in a new network namespace, `hub`, on a bridge with the address 10.78.0.1. The
# namespaces `host0` to `host2` are on that bridge, at 10.78.0.10 to 10.78.0.12. There is no route
# to anything else, and the namespaces end with their last process.
set -euo pipefail
(($#)) || { echo "usage: with-network.sh COMMAND..." >&2; exit 2; }
export PATH=$PATH:/usr/sbin:/sbin
"$(dirname "${BASH_SOURCE[0]}")/../../setup-clients.sh" debian iproute2 nftables

connect_hosts() {
    # This keeps the names of the namespaces private.
    mount -t tmpfs tmpfs /run
    # With --ipc, this releases the shared memory that a killed PostgreSQL leaves behind.
    mount -t tmpfs tmpfs /dev/shm
    ip netns attach hub $$
    ip link set lo up
    ip link add name switch up type bridge
    ip address add 10.78.0.1/24 dev switch
    for n in 0 1 2; do
        ip netns add "host$n"
        ip link add "port$n" type veth peer name eth0 netns "host$n"
        ip link set "port$n" master switch up
        ip -n "host$n" address add "10.78.0.1$n/24" dev eth0
        ip -n "host$n" link set eth0 up
        ip -n "host$n" link set lo up
    done
}

exec unshare --net --mount --ipc \
    bash -euc "$(declare -f connect_hosts); connect_hosts; exec \"\$@\"" "$0" "$@"
