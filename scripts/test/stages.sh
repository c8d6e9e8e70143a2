# shellcheck shell=bash
# The stages of scripts/test.sh, one function each.

# Sets `scratch` to a directory that is removed when the stage ends.
make_scratch() {
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
}

# Gives each test's temporary directory its own block group. Otherwise ext4 without a journal scans
# the inodes that earlier tests have deleted, which doubles the CPU time of a broker's startup.
spread_temporary_directories() {
    TMPDIR=$(mktemp -dt XXX)
    export TMPDIR
    # A failed test may keep its files.
    trap 'rmdir "$TMPDIR" 2>/dev/null || true' EXIT
    # Under root, PostgreSQL runs as another user.
    chmod a+rx "$TMPDIR"
    chattr +T "$TMPDIR" 2>/dev/null || true
}

can_mount() {
    local dir status=0
    dir=$(mktemp -d)
    { mount -t tmpfs tmpfs "$dir" && umount "$dir"; } 2>/dev/null || status=1
    rmdir "$dir"
    return "$status"
}

is_debian_12_x86() {
    [[ $(uname -m) == x86_64 ]] && grep -qs '^12\.' /etc/debian_version
}

# The target and arguments of `scripts/test.sh only`.
only=()

stage_only() {
    local target=(--lib --bins)
    if [[ ${only[0]} != unit ]]; then
        target=(--test "${only[0]}")
        # One command builds both, so that they share their features.
        cargo build --locked --workspace --bin fencepost "${target[@]}"
    fi
    run_tests "${target[@]}" -- "${only[@]:1}"
}

# Cargo passes each test program to the runner. The costliest tests come last.
stage_cpu() {
    spread_temporary_directories
    run_tests --tests --config "target.'cfg(all())'.runner = '$PWD/scripts/test/cpu.py'" \
        -- "${only[@]}" 2>/dev/null | sort -n
    echo "PASSED cpu"
}

# Fails if a dependency of the binary names a license that is not among these permissive ones.
check_licenses() {
    local crates known='MIT|Apache-2.0|LLVM-exception|BSD-[23]-Clause|0BSD|ISC|Zlib|BSL-1.0'
    known+='|Unicode-3.0|Unlicense'
    # We use such a crate under Apache 2.0.
    known+='|Apache-2.0 OR GPL-2.0-only'
    crates=$(cargo tree --locked -p gateway --edges normal --prefix none --format '{l}: {p}')
    if grep -vE "^($known|AND|OR|WITH|[ /()])+: " <<<"$crates"; then
        echo "review the licenses above, and add acceptable ones to check_licenses" >&2
        return 1
    fi
}

lint() {
    # With a build directory of its own, it does not lock out the tests.
    export CARGO_TARGET_DIR=$CARGO_TARGET_DIR/lint
    check_licenses
    cargo fmt --all --check
    cargo clippy --locked --workspace --all-targets -- -D warnings
    # The gateway as users build it, without the features of tests.
    cargo check --locked -p gateway
    echo "PASSED lint"
}

# Lets the lint use the CPU time that the tests leave while they wait.
start_lint() {
    exec {lint_output}< <(exec 2>&1 8>&-; renice 19 "$BASHPID" >/dev/null; lint)
}

stage_lint() {
    [[ -n ${lint_output:-} ]] || start_lint
    awk '{ print; fflush() } END { exit $0 != "PASSED lint" }' <&"$lint_output"
}

stage_scripts() {
    scripts/test/lint.sh
}

stage_build() {
    run_tests --no-run
}

stage_tests() {
    spread_temporary_directories
    # Many of the tests mostly wait.
    run_tests -- --test-threads 6
}

# librdkafka copies records exactly once, while it and the broker get kill -9.
stage_pipeline() {
    # Set-up would install it with sudo.
    if ((EUID != 0)) && ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
        echo "setup-clients: missing: install Python 3 with venv"
        return 77
    fi
    scripts/setup-clients.sh python flights
    run_marked pipeline 1
}

# Every kind of simulated plan, and the search for one planted fault.
stage_seeds() {
    run_marked seeds 3
}

# The benchmarks compile, and their unit tests pass.
stage_bench() {
    run_tests --bin bench
}

stage_exactly-once() {
    spread_temporary_directories
    scripts/setup-clients.sh packages python java flights
    # These mostly wait for paced input, sessions and restarts.
    run_marked exactly-once 2
}

# Chromium, axe-core, schemathesis and Prometheus against the admin port, and `fencepost console`.
stage_console() {
    scripts/setup-clients.sh packages toolchains java browser prometheus schemathesis
    run_marked console 2
}

# TLS, with Java, librdkafka and Kafka's tools.
stage_security() {
    spread_temporary_directories
    scripts/setup-clients.sh packages python java
    run_marked security 2
}

# The stores on PostgreSQL and MinIO.
stage_servers() {
    spread_temporary_directories
    scripts/setup-clients.sh packages python flights servers
    run_marked servers 2
}

# Avro, Protobuf and JSON Schema, with a real registry and Confluent's serializers.
stage_schemas() {
    scripts/setup-clients.sh packages servers schemas
    run_marked schemas 1
}

# Three brokers in network namespaces that share only PostgreSQL, for a minute.
stage_stateless() {
    if ! can_mount || ! unshare --net --pid --fork --mount-proc true 2>/dev/null; then
        skip_marked stateless "needs root and namespaces"
        return
    fi
    scripts/setup-clients.sh packages python java flights servers
    scripts/test/hosts/with-network.sh true
    run_marked stateless 1
}

# The Python package, around the broker that stage `build` made.
stage_wheel() {
    local wheel
    make_scratch
    wheel=$(scripts/wheel.sh "$CARGO_TARGET_DIR/debug/fencepost" "$scratch")
    scripts/test/wheel.sh "$wheel"
}

# Succeeds if this host can run containers. Otherwise reports the stage's tests as skipped.
can_run_containers() {
    if ! unshare --net --pid --fork --mount-proc true 2>/dev/null; then
        skip_marked "$1" "needs root and namespaces"
    elif ! is_debian_12_x86; then
        skip_marked "$1" "needs Debian 12 on x86_64, because the image runs this host's binary"
    elif [[ $(stat -fc %T "$FENCEPOST_CACHE" "${TMPDIR:-/tmp}") == *overlay* ]]; then
        skip_marked "$1" "needs FENCEPOST_CACHE and TMPDIR on a file system other than overlayfs"
    else
        return 0
    fi
    return 1
}

# Compose's default service, through one transaction.
stage_container() {
    can_run_containers container || return 0
    scripts/test/hosts/setup-containers.sh
    run_marked container 1
}
