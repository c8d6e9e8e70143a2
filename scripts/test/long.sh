# shellcheck shell=bash
# The stages of `scripts/test.sh full`.

full=(stores wire-stores simulation space soak full-disks power-cuts kafka kafka-tests clients
    frameworks cluster cluster-stores upgrade suites share tables table-promises inspect rehearsal
    corpus install install-source package containers kubernetes nfs hosts fresh-run fresh-lint
    fresh-tests fresh-e2e debezium growth)

# Real clients and long loads run against the binary that users build.
use_release_broker() {
    [[ -z ${FENCEPOST_BIN:-} ]] || return 0
    cargo build --locked --release -p gateway
    export FENCEPOST_BIN=$CARGO_TARGET_DIR/release/fencepost
}

# run_filtered TARGET ARGUMENT...
# Fails if a name filter or a --skip pattern matches no test, so that a rename cannot drop tests.
run_filtered() {
    local target=$1 names filter
    shift
    names=$(run_tests --test "$target" -- --list | sed -n 's/: test$//p') || return
    for filter in "$@"; do
        [[ $filter == --* || $names == *"$filter"* ]] ||
            { echo "no test of $target matches '$filter'" >&2; return 1; }
    done
    run_tests --test "$target" -- --test-threads 4 "$@"
}

wire() {
    run_filtered wire "$@"
}

# Debezium and `fencepost table apply` copy a table of all common types.
stage_debezium() {
    scripts/setup-clients.sh packages servers schemas debezium avro-converter
    run_marked debezium 1
}

# The wire tests that depend on the store or on transaction.version, with the other choices.
stage_wire-stores() {
    local status=0 store
    scripts/setup-clients.sh packages servers
    FENCEPOST_WIRE_TXN_VERSION=1 wire txn_apis:: transactions:: || status=1
    FENCEPOST_WIRE_STORE='sled:?layout=kv' wire compaction:: retention:: trimming:: \
        idempotence:: kill:: share:: || status=1
    # `strict:` keeps nothing across a restart, and its reads lag.
    FENCEPOST_WIRE_STORE=strict: wire compaction:: retention:: trimming:: idempotence:: order:: \
        records:: pipeline:: transactions:: --skip kill --skip restart \
        --skip transactions::crashes --skip the_newest_record_of_every_key \
        --skip fetch_lists_the_aborted_transactions || status=1
    # The two tests that are skipped replace or restore the embedded store's files.
    for store in postgres: s3: archive:; do
        FENCEPOST_WIRE_STORE=$store wire compaction:: retention:: trimming:: idempotence:: kill:: \
            order:: records:: pipeline:: transactions:: reading:: topics:: brokers:: share:: \
            migration::mirror --skip an_incompatible_broker --skip a_source_that_was_truncated ||
            status=1
    done
    # The tests that are skipped also need a data directory.
    FENCEPOST_WIRE_STORE=postgres: FENCEPOST_WIRE_STATE=postgres: wire brokers:: kill:: \
        transactions:: idempotence:: share:: --skip an_incompatible_broker \
        --skip every_broker_routes_and_forwards --skip second_process_on_the_same_data_dir \
        --skip partition_that_blocks_a_commit_after_restart_is_reported || status=1
    return "$status"
}

# The slow tests of the stores: failover, outages, rollbacks, and exhaustive corruption.
stage_stores() {
    local status=0
    scripts/setup-clients.sh packages servers
    run_filtered conformance --include-ignored sled_layout_kv || status=1
    run_marked stores 1 || status=1
    return "$status"
}

stage_simulation() {
    local status=0
    run_marked simulation "$(nproc)" --lib || status=1
    # With the settings of the profile `soak`, which would compile every dependency again.
    run_marked simulation "$(nproc)" --test whitebox \
        --config profile.dev.opt-level=1 --config profile.dev.incremental=false || status=1
    return "$status"
}

stage_space() {
    use_release_broker
    run_marked space 1
}

stage_soak() {
    scripts/setup-clients.sh packages java
    use_release_broker
    export FENCEPOST_RELEASE_BIN=$FENCEPOST_BIN
    run_marked soak 1
}

stage_full-disks() {
    can_mount || { skip_marked full-disks "needs root to mount a tmpfs"; return; }
    run_marked full-disks 2
}

stage_power-cuts() {
    if [[ ${POWER_CUTS:-} == skip ]]; then
        skip_marked power-cuts "POWER_CUTS=skip"
    elif can_mount && [[ -w /dev/loop-control ]]; then
        scripts/setup-clients.sh power-cuts
        use_release_broker
        run_marked power-cuts 2
        if grep -qw xfs /proc/filesystems || modprobe -q xfs; then
            POWER_CUTS_FS=xfs POWER_CUTS=${POWER_CUTS:-40} run_marked power-cuts 2
        else
            skip_marked power-cuts "the kernel has no XFS"
        fi
    else
        skip_marked power-cuts "needs root and a loop device"
    fi
}

# Apache Kafka's tools against Fencepost, and the wire tests against Apache Kafka.
stage_kafka() {
    local status=0 version
    scripts/setup-clients.sh packages java
    run_marked kafka 2 || status=1
    FENCEPOST_WIRE_TXN_VERSION=1 wire --ignored txn_apis:: || status=1
    export FENCEPOST_WIRE_TARGET=kafka
    wire frames:: bodies:: records:: errors:: groups:: offsets:: broker_configs:: \
        compression:: admin_tools:: configs:: security:: share:: \
        quotas:: stale_leader_epoch_gets_the_current_leader || status=1
    for version in 1 2; do
        FENCEPOST_WIRE_TXN_VERSION=$version wire --include-ignored txn_apis:: transactions:: ||
            status=1
    done
    return "$status"
}

# Apache Kafka's own integration tests of its tools, on Fencepost brokers.
stage_kafka-tests() {
    scripts/setup-clients.sh packages kafka-tests
    run_marked kafka-tests 1
}

stage_clients() {
    scripts/setup-clients.sh packages toolchains python node java go flights suites-rust
    use_release_broker
    # These mostly wait for sessions, JVMs and restarts.
    run_marked clients 4
}

stage_frameworks() {
    scripts/setup-clients.sh packages java flights
    use_release_broker
    run_marked frameworks 2
}

stage_cluster() {
    scripts/setup-clients.sh packages toolchains python java go flights browser
    use_release_broker
    run_marked cluster 2
}

stage_cluster-stores() {
    scripts/setup-clients.sh packages toolchains python java go flights servers
    use_release_broker
    run_marked cluster-stores 2
}

# Brokers of earlier releases are upgraded one by one under an exactly-once load.
stage_upgrade() {
    scripts/setup-clients.sh packages python java flights servers
    scripts/test/build-release.sh 48de67d
    scripts/test/build-release.sh e6f2165a
    run_marked upgrade 2
}

# Clusters grow and shrink, and partitions move on every store.
stage_growth() {
    scripts/setup-clients.sh packages python java flights servers
    scripts/test/build-release.sh e6f2165a
    run_marked growth 2
}

stage_suites() {
    scripts/setup-clients.sh packages toolchains platformatic java go librdkafka suites-python \
        suites-rust
    use_release_broker
    # One at a time: each runs several clients, whose own time limits cannot be raised.
    run_marked suites 1
}

# Share groups: real clients under kills, Kafka's tools, and the suites of the clients' makers.
stage_share() {
    scripts/setup-clients.sh packages toolchains python java go librdkafka servers
    use_release_broker
    run_marked share 3
}

# `fencepost table` on PostgreSQL, also against Apache Kafka.
stage_tables() {
    scripts/setup-clients.sh packages java servers postgis
    run_marked tables 2
}

# The seeded search of `fencepost table`, on the oldest and the newest PostgreSQL.
stage_table-promises() {
    local version
    if ! command -v micromamba >/dev/null; then
        skip_marked table-promises "needs micromamba"
        return
    fi
    scripts/setup-clients.sh packages
    make_scratch
    # Under root, the server runs as another user, who may not read the cache.
    chmod a+rx "$scratch"
    for version in 14 18; do
        micromamba create -qy -p "$scratch/$version" -c conda-forge "postgresql=$version"
        FENCEPOST_POSTGRES_BIN=$scratch/$version/bin \
            FENCEPOST_TABLE_SEED=${FENCEPOST_TABLE_SEED:-${version}00} \
            run_marked table-promises 1
    done
}

# `fencepost console` on secured clusters of two Apache Kafka releases, whose jars the tests fetch.
stage_inspect() {
    scripts/setup-clients.sh packages toolchains java browser
    run_marked inspect 1
}

# `fencepost proxy`, `drill --against` and `mirror --back` with Apache Kafka and real clients.
stage_rehearsal() {
    scripts/setup-clients.sh packages toolchains python java go flights
    run_marked rehearsal 2
}

# `fencepost drill` must fail every faulty application of the corpus, and pass every correct one.
stage_corpus() {
    scripts/setup-clients.sh packages toolchains python java corpus
    run_marked corpus 1
}

# The release archive, its systemd unit and its wheel. Each commits and reads a transaction.
stage_install() {
    local archive
    make_scratch
    scripts/setup-clients.sh packages
    archive=$(scripts/release.sh "$scratch")
    mkdir "$scratch/archive"
    tar -xzf "$archive" -C "$scratch/archive" --strip-components 1
    (cd "$scratch/archive" && ls share/doc/fencepost/{LICENSE,THIRD-PARTY-NOTICES} \
        lib/systemd/system/fencepost.service \
        share/bash-completion/completions/fencepost share/zsh/site-functions/_fencepost \
        share/fish/vendor_completions.d/fencepost.fish)
    if can_mount && is_debian_12_x86; then
        scripts/test/hosts/systemd.sh "$archive"
        echo "PASSED systemd"
    else
        echo "NOT RUN systemd: needs root on Debian 12 for x86_64"
    fi
    FENCEPOST_BIN=$scratch/archive/bin/fencepost run_filtered system install::
    scripts/test/wheel.sh "$scratch"/fencepost-*.whl
}

# The same for the documented ways to install from source.
stage_install-source() {
    local binary
    make_scratch
    scripts/setup-clients.sh packages
    cargo install --locked --path gateway --root "$scratch/path"
    # This installs the last commit. In the shared directory cargo would take the working tree's
    # build for it.
    cargo install --locked --git "file://$PWD" gateway --root "$scratch/git" \
        --target-dir "$scratch/target"
    for binary in "$scratch"/{path,git}/bin/fencepost; do
        FENCEPOST_BIN=$binary run_filtered system install::
    done
    scripts/test/wheel.sh .
}

# Each crate builds from the files that it packages.
stage_package() {
    make_scratch
    # In a new directory: cargo would reuse the packages of an earlier run, which have this version.
    cargo package "${workspace[@]}" --allow-dirty --target-dir "$scratch/target"
    echo "PASSED package"
}

# follow_readme run|lint|tests|e2e
# Runs a README command on the last commit, on a Debian that has only Rust and a C compiler.
follow_readme() {
    can_mount || { echo "NOT RUN readme-$1: needs root for a chroot"; return; }
    scripts/test/hosts/fresh.sh scripts/test/readme.sh "$1"
}

stage_fresh-run() {
    follow_readme run
}

stage_fresh-lint() {
    follow_readme lint
}

stage_fresh-tests() {
    follow_readme tests
}

stage_fresh-e2e() {
    follow_readme e2e
}

stage_containers() {
    can_run_containers containers || return 0
    scripts/test/hosts/setup-containers.sh all
    use_release_broker
    run_marked containers 2
}

# The Helm chart on a real control plane, with its pods in Podman.
stage_kubernetes() {
    can_run_containers kubernetes || return 0
    scripts/test/hosts/setup-containers.sh kubernetes
    use_release_broker
    run_marked kubernetes 2
}

# Three brokers on three kernel NFS clients, in a User-Mode Linux guest.
stage_nfs() {
    can_mount || { skip_marked nfs "needs root to create namespaces"; return; }
    scripts/setup-clients.sh packages python flights
    # Installs the guest's packages, and fails early if it does not boot.
    scripts/test/hosts/with-nfs.sh true
    use_release_broker
    run_marked nfs 2
}

# Three brokers in network namespaces, cut off from each other and from their store.
stage_hosts() {
    can_mount || { skip_marked hosts "needs root to create namespaces"; return; }
    scripts/setup-clients.sh packages python java flights servers
    scripts/test/hosts/with-network.sh true
    use_release_broker
    run_marked hosts 2
}
