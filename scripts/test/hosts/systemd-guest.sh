#!/bin/bash
# Follows docs/install.md in the guest that systemd.sh boots.
set -euo pipefail
trap 'echo "line $LINENO failed"; journalctl --no-pager -n 20 -u fencepost' ERR

# expect_records PORT COUNT: commits one more record, once the broker is ready.
expect_records() {
    timeout 60 sh -c 'until fencepost health --ready; do sleep 0.5; done' &>/dev/null
    [[ $(transaction.sh "127.0.0.1:$1" | grep -cx hello) == "$2" ]]
}

property() {
    systemctl show --value --property "$1" fencepost
}

tar -xzf /fencepost.tar.gz -C /usr/local --strip-components 1 --no-overwrite-dir
systemctl daemon-reload
systemctl enable --now fencepost
expect_records 9092 1
[[ $(stat -c %u "/proc/$(property MainPID)") -gt 0 && -d /var/lib/fencepost/__cluster ]]

kill -KILL "$(property MainPID)"
expect_records 9092 2
[[ $(property NRestarts) == 1 ]]

echo FENCEPOST_LISTENERS=PLAINTEXT://127.0.0.1:9093 >/etc/default/fencepost
systemctl restart fencepost
expect_records 9093 3
systemctl stop fencepost
[[ $(property Result) == success ]]

# A configuration error is not retried.
echo FENCEPOST_LISTENERS=nonsense >/etc/default/fencepost
systemctl start fencepost
timeout 60 sh -c 'until systemctl --quiet is-failed fencepost; do sleep 0.5; done'
[[ $(property ExecMainStatus) == 2 && $(property NRestarts) == 0 ]]
echo "the service works" >/dev/console
