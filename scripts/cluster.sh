#!/usr/bin/env bash
# Usage: scripts/cluster.sh [DATA_DIR [ARG...]]
#
# Runs three brokers on one data directory (default: data) until it is interrupted. Each ARG goes to
# every `fencepost serve`. Broker N listens on port KAFKA_PORT + N (default 9092) and has its admin
# API on ADMIN_PORT + N (default 9644). FENCEPOST_BIN names a binary; without it, one is built.
set -euo pipefail

data=${1:-data}
binary=${FENCEPOST_BIN:-}
kafka=${KAFKA_PORT:-9092} admin=${ADMIN_PORT:-9644}
# The broker would take these for its own settings.
unset FENCEPOST_BIN KAFKA_PORT
if [[ -z $binary ]]; then
    root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
    (cd "$root" && cargo build --locked --release -p gateway)
    binary=${CARGO_TARGET_DIR:-$root/target}/release/fencepost
fi

pids=()
trap 'kill ${pids[@]+"${pids[@]}"} 2>/dev/null || true; wait' EXIT
trap 'exit 0' INT TERM
for id in 0 1 2; do
    # In its own process group, or it would get both Ctrl-C and the SIGTERM above.
    set -m
    "$binary" serve --data-dir "$data" --broker-id $id --admin-listen "127.0.0.1:$((admin + id))" \
        --override "listeners=PLAINTEXT://127.0.0.1:$((kafka + id))" "${@:2}" &
    set +m
    pids+=($!)
    until "$binary" health --ready --admin "127.0.0.1:$((admin + id))" >/dev/null 2>&1; do
        kill -0 $! 2>/dev/null || { echo "broker $id failed to start" >&2; exit 1; }
        sleep 0.1
    done
    echo "broker $id: process $!, 127.0.0.1:$((kafka + id)), http://127.0.0.1:$((admin + id))/"
done
wait
