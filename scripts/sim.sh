#!/usr/bin/env bash
# Repeats one simulated run with its event log (sim.sh SEED), or tries new seeds for a while
# (sim.sh soak SECONDS).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# With the test program, so that features are those of every other test build.
cargo build --quiet --locked --profile soak --workspace --bin sim --test whitebox
exec "${CARGO_TARGET_DIR:-target}/soak/sim" "$@"
