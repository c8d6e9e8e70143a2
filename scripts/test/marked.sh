# shellcheck shell=bash
# Selects and runs the tests of a stage.
#
# A test that is slow, or needs more than cargo, carries `#[ignore = "stage NAME: reason"]`. Plain
# `cargo test` leaves it out, and `run_marked NAME` runs it. A stage with several parts calls
# `find_marked`, takes tests off that list by name, and ends with `run_rest`, so that every marked
# test is either run or reported as skipped.

# A failed part of a stage sets this, and the other parts still run.
part_status=0

# Every test build takes the whole workspace, which gives all of them the same features.
run_tests() {
    cargo test --locked --workspace --color never --no-fail-fast "$@"
}

# Prints "STAGE NAME" for each marked test. libtest prints a reason only when it ignores a test, so
# this asks it for the ignored ones by name.
list_marked() {
    local listing ignored
    listing=$(run_tests --tests -- --list --ignored 2>/dev/null) || return
    mapfile -t ignored < <(sed -n 's/: test$//p' <<<"$listing")
    run_tests --tests -- --exact "${ignored[@]}" 2>/dev/null |
        sed -n 's/^test \(.*\) \.\.\. ignored, stage \([^:]*\): .*/\2 \1/p'
}

# Sets `marked` to the names of the tests of a stage.
find_marked() {
    mapfile -t marked < <(list_marked | sed -n "s/^$1 //p")
    ((${#marked[@]} > 0)) || { echo "no test is marked for stage $1" >&2; return 1; }
}

# take REGEX...
# Moves the matching names from `marked` to `taken`. Fails if a pattern matches none.
take() {
    local pattern name rest
    taken=()
    for pattern; do
        rest=()
        for name in "${marked[@]}"; do
            if [[ $name =~ $pattern ]]; then taken+=("$name"); else rest+=("$name"); fi
        done
        ((${#rest[@]} < ${#marked[@]})) || { echo "no test matches '$pattern'" >&2; return 1; }
        marked=("${rest[@]}")
    done
}

# run_taken THREADS [CARGO ARGUMENT...]
run_taken() {
    local threads=$1
    shift
    run_tests "${@:---tests}" -- --test-threads "$threads" --ignored --exact "${taken[@]}" ||
        part_status=1
}

# skip_taken REASON
skip_taken() {
    local name
    for name in "${taken[@]}"; do
        echo "NOT RUN $name: $1"
    done
}

# run_matching THREADS REGEX...
run_matching() {
    take "${@:2}"
    run_taken "$1"
}

# run_rest THREADS
run_rest() {
    run_matching "$1" .
    return "$part_status"
}

# run_marked STAGE THREADS
run_marked() {
    find_marked "$1"
    run_rest "$2"
}

# skip_marked STAGE REASON
skip_marked() {
    find_marked "$1" 2>/dev/null || marked=("$1")
    taken=("${marked[@]}")
    skip_taken "$2"
}
