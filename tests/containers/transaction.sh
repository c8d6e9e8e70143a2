#!/bin/bash
# Usage: transaction.sh HOST:PORT [CLIENT OPTION...]
#
# Commits the record "hello" in a transaction, and prints all committed records of its topic.
set -euo pipefail
echo hello | fencepost produce greetings --txn first --quiet --timeout 60000 -b "$@"
fencepost consume greetings -o beginning -e --timeout 60000 -b "$@"
