#!/usr/bin/env bash
# Follows the README in a new clone.
#
# Usage: readme.sh run     runs the broker and commits a transaction; needs ports 9092 and 9644
#        readme.sh test    runs the test command
#        readme.sh PART    runs another part of the tests: lint or e2e
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# Prints the Nth shell block of the README.
block() {
    awk -v n="$1" '/^```/ { inside = $0 == "```sh" && ++seen == n; next } inside' README.md | grep .
}

# The broker's own log shows that it is ready: an open port could belong to another process.
await_broker() {
    until grep -q '"ready"' "$log"; do
        kill -0 "$broker" 2>/dev/null || return
        sleep 0.5
    done
}

commit_a_transaction() {
    local output
    output=$(timeout 300 bash -ec "$transact") || return
    echo "$output"
    grep -qx hello <<<"$output" && grep -q '^first .*CompleteCommit' <<<"$output"
}

run_broker() {
    local status=0
    bash -c "exec $run" > >(tee "$log") 2>&1 &
    broker=$!
    await_broker && commit_a_transaction || status=1
    kill -INT "$broker" 2>/dev/null
    wait "$broker" && return "$status"
}

case ${1:-} in
    run)
        run=$(block 1)
        transact=$(block 3)
        log=$(mktemp)
        trap 'rm -f "$log"' EXIT
        TIMEFORMAT="$run, from download to first commit: %0R s wall, %0U s user, %0S s system"
        time run_broker || exit
        echo "PASSED readme-run"
        ;;
    test | lint | e2e)
        test=$(block 2)
        [[ $1 == test ]] || test+=" $1"
        # With CI set, a missing tool fails a stage instead of skipping it.
        CI=true bash -ec "$test"
        ;;
    *) echo "usage: readme.sh run|test|lint|e2e" >&2; exit 2 ;;
esac
