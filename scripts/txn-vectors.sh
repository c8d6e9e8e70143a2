#!/usr/bin/env bash
# Runs the wire tests of transactions at transaction.version 1 and 2: on Fencepost and on Apache
# Kafka, or on the one that is named (txn-vectors.sh [fencepost|kafka]).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[[ $# -gt 0 ]] || set -- fencepost kafka
for target in "$@"; do
    for version in 1 2; do
        printf '\n== %s, transaction.version %s\n' "$target" "$version"
        FENCEPOST_WIRE_TARGET=$target FENCEPOST_WIRE_TXN_VERSION=$version \
            scripts/test.sh only wire --include-ignored --test-threads 4 txn_apis:: transactions::
    done
done
