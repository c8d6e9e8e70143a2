#!/usr/bin/env bash
# Usage:
#   scripts/test.sh                       the everyday tier: Rust tests, and one real client
#   scripts/test.sh PART...               parts of CI: tests (the everyday tier), lint, e2e
#   scripts/test.sh quick                 clippy and the Rust tests, compiled incrementally
#   scripts/test.sh full [STAGE...]       the long stages: all of them, or the named ones
#   scripts/test.sh all                   the three parts, then every long stage
#   scripts/test.sh list                  prints the names of the long stages
#   scripts/test.sh only TARGET [ARG...]  one test program; ARG goes to it, such as a name filter
#   scripts/test.sh cpu [ARG...]          each Rust test alone, with its CPU time
#
# The long stages run in a short form. Put --long after `full`, `all` or `only` for the long form.
#
# TARGET: wire system clients whitebox integration amplification conformance recovery unit
#
# Builds and clients are cached in $FENCEPOST_CACHE (default: ~/.cache/fencepost).
# A stage is skipped if it needs a tool that cannot be installed here. With $CI set, it fails.
set -euo pipefail
if ((BASH_VERSINFO[0] * 100 + BASH_VERSINFO[1] < 404)) ||
    ! { realpath -m . && command -v flock; } >/dev/null 2>&1; then
    echo "this needs Bash 4.4, GNU coreutils and flock; without them, run cargo test --workspace" >&2
    exit 1
fi
cd "$(dirname "${BASH_SOURCE[0]}")/.."

everyday=(tests pipeline)
e2e=(seeds bench exactly-once security servers schemas stateless console wheel container)
targets=(wire system clients whitebox integration amplification conformance recovery unit)

FENCEPOST_CACHE=$(realpath -m "${FENCEPOST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/fencepost}")
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$FENCEPOST_CACHE/target}")
export FENCEPOST_CACHE CARGO_TARGET_DIR
# Go and Node, if set-up had to install them.
export PATH=$FENCEPOST_CACHE/clients/tools/bin:$PATH

# shellcheck source=scripts/test/marked.sh
source scripts/test/marked.sh
# shellcheck source=scripts/test/stages.sh
source scripts/test/stages.sh
# shellcheck source=scripts/test/long.sh
source scripts/test/long.sh

usage() {
    sed -n '2,/^set /s/^# \?//p' scripts/test.sh
}

# unknown KIND NAME CHOICE...
unknown() {
    echo "unknown $1 '$2'; choose from: ${*:3}" >&2
    exit 2
}

# Cargo judges freshness by file times, so it could mistake another checkout's build for this one's.
# Checkouts therefore take turns, and keep only each other's dependencies.
claim_build_directory() {
    mkdir -p "$CARGO_TARGET_DIR"
    exec 8>"$CARGO_TARGET_DIR/checkout.lock"
    if ! flock -n 8; then
        echo "waiting for another test run that uses $CARGO_TARGET_DIR" >&2
        flock 8
    fi
    local stamp=$CARGO_TARGET_DIR/checkout profile
    [[ -f $stamp && $(<"$stamp") == "$PWD" ]] && return
    for profile in dev soak release dist; do
        cargo clean --quiet --locked --workspace --profile "$profile"
    done
    cargo clean --quiet --locked --workspace --target-dir "$CARGO_TARGET_DIR/lint"
    echo "$PWD" >"$stamp"
}

passed=0 failed=0 skipped=0 summary=() advice=

# Runs one stage and adds its tests to the totals. A failed stage does not stop the others.
run_stage() {
    local name=$1 began=$SECONDS log status ok bad skips verdict=ok
    log=$(mktemp)
    printf '\n== %s\n' "$name"
    set +e
    (set -e; "stage_$name") 8>&- 2>&1 | tee "$log"
    status=${PIPESTATUS[0]}
    set -e
    if ((status == 77)) && [[ -z ${CI:-} ]]; then
        status=0 verdict=skipped
        skip_marked "$name" "a tool is missing" 8>&- | tee -a "$log"
    fi
    advice+=$(sed -n "s/^setup-clients: missing: /for stage $name, /p" "$log")$'\n'
    read -r ok bad skips < <(awk -f scripts/test/count.awk "$log")
    rm "$log"
    # A lint, a build or a crashed test program fails without a failed test.
    ((status == 0 || bad > 0)) || bad=1
    ((bad == 0)) || verdict=FAILED
    passed=$((passed + ok)) failed=$((failed + bad)) skipped=$((skipped + skips))
    summary+=("$(printf '%-14s %5d s  %s' "$name" $((SECONDS - began)) \
        "$verdict (passed $ok, failed $bad, skipped $skips)")")
    printf '== %s\n' "${summary[-1]}"
}

# Counts the marked tests of the stages that did not run as skipped.
count_left_out() {
    local count
    count=$(list_marked | grep -cvE "^($(IFS='|' && echo "${stages[*]}")) ") || true
    skipped=$((skipped + count))
    summary+=("other stages            not run (skipped $count); see scripts/test.sh --help")
}

# Sets `stages` to those of the named parts.
choose_parts() {
    local part
    for part; do
        [[ $part =~ ^(tests|lint|e2e)$ ]] || unknown part "$part" tests lint e2e
    done
    stages=()
    [[ $* != *tests* && $* != *e2e* ]] || stages+=(build)
    [[ $* != *tests* ]] || stages+=("${everyday[@]}")
    [[ $* != *e2e* ]] || stages+=("${e2e[@]}")
    [[ $* != *lint* ]] || stages+=(scripts lint)
}

if [[ ${2:-} == --long ]]; then
    export FENCEPOST_LONG=1
    set -- "$1" "${@:3}"
fi

# Incremental compilation slows a first build, and pays only in the edit loop. Whoever picks tests
# or stages knows what is left out, and gets no count of it.
edit_loop=false count_skipped=false
case "${1:-default}:$#" in
    default:0) choose_parts tests && count_skipped=true ;;
    all:1) choose_parts tests e2e lint && stages+=("${full[@]}") ;;
    tests:* | lint:* | e2e:*) choose_parts "$@" ;;
    quick:1) stages=(lint build tests) edit_loop=true count_skipped=true ;;
    full:1) stages=(build "${full[@]}") ;;
    full:*)
        stages=("${@:2}")
        for stage in "${@:2}"; do
            [[ " ${full[*]} " == *" $stage "* ]] || unknown stage "$stage" "${full[@]}"
            # The fresh stages build in their own system.
            [[ $stage == fresh* ]] || stages=(build "${@:2}")
        done
        ;;
    only:1) usage >&2; exit 2 ;;
    only:*)
        [[ " ${targets[*]} " == *" $2 "* ]] || unknown target "$2" "${targets[@]}"
        stages=(only) only=("${@:2}") edit_loop=true
        ;;
    cpu:*) stages=(build cpu) only=("${@:2}") ;;
    list:1) echo "${full[*]}"; exit ;;
    -h:1 | --help:1) usage; exit ;;
    *) usage >&2; exit 2 ;;
esac

command -v cargo >/dev/null || { echo "cargo is missing: install Rust with rustup" >&2; exit 1; }
$edit_loop || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
claim_build_directory
for stage in "${stages[@]}"; do
    before=$failed
    run_stage "$stage"
    [[ $failed == "$before" || $stage != build ]] || break
    if [[ $stage == build && ${stages[-1]} == lint ]]; then start_lint; fi
done
# Listing the tests needs a build.
if $count_skipped && [[ $stage == "${stages[-1]}" ]]; then count_left_out; fi
printf '\n== summary (%d s)\n' "$SECONDS"
printf '%s\n' "${summary[@]}"
awk 'NF && !seen[$0]++' <<<"$advice"
echo "$passed passed, $failed failed, $skipped skipped"
((failed == 0)) || exit 1
((passed + skipped > 0)) || { echo "no test ran; a test of a stage needs --ignored" >&2; exit 1; }
