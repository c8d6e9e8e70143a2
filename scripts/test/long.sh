# shellcheck shell=bash
# The stages of `scripts/test.sh full`. Each has a short form, and a long one with FENCEPOST_LONG=1.
# Tests choose their sizes with `blackbox::scaled`. This file chooses which tests run.

# shellcheck disable=SC2034 # scripts/test.sh reads it.
full=(stores store-matrix disks simulation resources kafka kafka-tests suites clients frameworks
    share cluster upgrade hosts tables drill rehearsal install containers fresh)

# `make_scratch` sets this.
scratch=

is_long() {
    [[ ${FENCEPOST_LONG:-} == 1 ]]
}

# scaled SHORT LONG
scaled() {
    if is_long; then echo "$2"; else echo "$1"; fi
}

# long_only REGEX...
long_only() {
    is_long || { take "$@"; skip_taken "needs --long"; }
}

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

wire_calls=0

# wire STEP ARGUMENT...
# Runs wire tests. The short form runs the first of each module and every STEPth, with an offset
# that differs from call to call.
wire() {
    local step listing name module='' position=$((wire_calls++)) chosen=()
    step=$(scaled "$1" 1)
    shift
    listing=$(run_filtered wire --list "$@" | sed -n 's/: test$//p')
    for name in $listing; do
        if ((position++ % step == 0)) || [[ ${name%%::*} != "$module" ]]; then
            chosen+=("$name")
        else
            echo "NOT RUN $name: needs --long"
        fi
        module=${name%%::*}
    done
    # With --exact, only the flags among the arguments have an effect.
    run_tests --test wire -- --test-threads 4 --exact "$@" "${chosen[@]}" || part_status=1
}

# PostgreSQL and S3: failover, outages, rollbacks and request budgets.
stage_stores() {
    scripts/setup-clients.sh packages servers
    find_marked stores
    long_only many_partitions_on_s3 wide_reads_on_postgres long_logs_on_postgres
    # On a busy machine, concurrent requests can count as sequential ones.
    run_matching "$(scaled 2 1)" ::budgets::
    # These mostly wait for servers and timeouts.
    FENCEPOST_DAMAGE_SEEDS=1-$(scaled 4 100)
    export FENCEPOST_DAMAGE_SEEDS
    run_rest "$(scaled 4 1)"
}

# The conformance tests and the wire tests, with the other stores and transaction.version 1.
stage_store-matrix() {
    local store
    scripts/setup-clients.sh packages servers
    run_filtered conformance --include-ignored sled_layout_kv || part_status=1
    FENCEPOST_WIRE_TXN_VERSION=1 wire 2 txn_apis:: transactions::
    FENCEPOST_WIRE_STORE='sled:?layout=kv' wire 2 compaction:: retention:: trimming:: \
        idempotence:: kill:: share::
    # `strict:` keeps nothing across a restart, and its reads lag.
    FENCEPOST_WIRE_STORE=strict: wire 2 compaction:: retention:: trimming:: idempotence:: order:: \
        records:: pipeline:: transactions:: --skip kill --skip restart \
        --skip transactions::crashes --skip the_newest_record_of_every_key \
        --skip fetch_lists_the_aborted_transactions
    # The two tests that are skipped replace or restore the embedded store's files.
    for store in postgres: s3: archive:; do
        FENCEPOST_WIRE_STORE=$store wire 3 compaction:: retention:: trimming:: idempotence:: \
            kill:: order:: records:: pipeline:: transactions:: reading:: topics:: brokers:: \
            share:: migration::mirror --skip an_incompatible_broker \
            --skip a_source_that_was_truncated
    done
    # The tests that are skipped also need a data directory.
    FENCEPOST_WIRE_STORE=postgres: FENCEPOST_WIRE_STATE=postgres: wire 3 brokers:: kill:: \
        transactions:: idempotence:: share:: --skip an_incompatible_broker \
        --skip every_broker_routes_and_forwards --skip second_process_on_the_same_data_dir \
        --skip partition_that_blocks_a_commit_after_restart_is_reported
    find_marked store-matrix
    run_rest "$(scaled 3 1)"
}

cut_power() {
    # The rest of the stage does not test the release build.
    local -x FENCEPOST_BIN=${FENCEPOST_BIN:-}
    if [[ ${POWER_CUTS:-} == skip ]]; then
        skip_taken "POWER_CUTS=skip"
    elif can_mount && [[ -w /dev/loop-control ]]; then
        scripts/setup-clients.sh power-cuts
        use_release_broker
        run_taken 2
        if grep -qw xfs /proc/filesystems || modprobe -q xfs; then
            POWER_CUTS_FS=xfs POWER_CUTS=${POWER_CUTS:-$(scaled 12 40)} run_taken 2
        else
            skip_taken "the kernel has no XFS"
        fi
    else
        skip_taken "needs root and a loop device"
    fi
}

# The embedded store and the volume under power cuts, full disks, crashes and corruption.
stage_disks() {
    find_marked disks
    long_only agree_on_corruption_in_both_layouts
    take ^power_cuts::
    cut_power
    take ^full_disk::
    if can_mount; then run_taken 2; else skip_taken "needs root to mount a tmpfs"; fi
    run_rest "$(scaled 2 1)"
}

stage_simulation() {
    find_marked simulation
    # A search takes as many seeds as its fault needs, so the short form runs fewer searches.
    long_only planted::{share_leader_unconfirmed,offsets_not_read,window_before_commit} \
        planted::{no_second_sweep,snapshot_unchecked,directory_not_synced,draft_not_synced} \
        planted::{joined_not_whole,block_before_durable,window_not_replayed} \
        planted::{rejoin_without_abort,prepare_before_durable,marker_repeated,staged_in_memory} \
        planted::{fence_judges_markers,owed_dropped,newest_not_kept,gate_left_out,unread_shown} \
        planted::{owed_not_shown,others_not_asked}
    take ^simulation:: ^compaction::compacted_log_matches_the_model
    # With the settings of the profile `soak`.
    run_taken "$(nproc)" --test whitebox \
        --config profile.dev.opt-level=1 --config profile.dev.incremental=false
    run_rest "$(nproc)"
}

# Memory, descriptors and disk use stay bounded.
stage_resources() {
    scripts/setup-clients.sh packages java
    use_release_broker
    export FENCEPOST_RELEASE_BIN=$FENCEPOST_BIN
    find_marked resources
    # The soak is paced, and the other tests mostly wait.
    run_tests --bin bench -- --ignored &
    local soak=$!
    run_rest 1 || true
    wait "$soak" && return "$part_status"
}

# Apache Kafka's tools against Fencepost, and the wire tests against Apache Kafka.
stage_kafka() {
    local version
    scripts/setup-clients.sh packages toolchains python java go
    FENCEPOST_WIRE_TXN_VERSION=1 wire 3 --ignored txn_apis::
    FENCEPOST_WIRE_TARGET=kafka wire 8 frames:: bodies:: records:: errors:: groups:: offsets:: \
        broker_configs:: compression:: admin_tools:: configs:: security:: share:: quotas:: \
        stale_leader_epoch_gets_the_current_leader a_replica_can_be_moved
    for version in 1 2; do
        FENCEPOST_WIRE_TARGET=kafka FENCEPOST_WIRE_TXN_VERSION=$version \
            wire 8 --include-ignored txn_apis:: transactions::
    done
    find_marked kafka
    run_rest 2
}

# Apache Kafka's own integration tests of its tools, on Fencepost brokers.
stage_kafka-tests() {
    scripts/setup-clients.sh packages kafka-tests
    run_marked kafka-tests 1
}

stage_suites() {
    scripts/setup-clients.sh packages toolchains platformatic java go librdkafka suites-python \
        suites-rust
    use_release_broker
    find_marked suites
    long_only librdkafka_with_the_consumer_protocol
    # One at a time: each runs several clients, whose own time limits cannot be raised.
    run_rest 1
}

stage_clients() {
    scripts/setup-clients.sh packages toolchains python node java go flights suites-rust
    use_release_broker
    find_marked clients
    # Other groups have these clients and these assignors.
    long_only members::{librdkafka_range,librdkafka_roundrobin,kafka_python_sticky} \
        members::franz_go_static_members
    # These mostly wait for sessions, JVMs and restarts.
    run_rest 4
}

stage_frameworks() {
    scripts/setup-clients.sh packages java flights
    use_release_broker
    run_marked frameworks 2
}

# Share groups: real clients under kills, Kafka's tools, and the suites of the clients' makers.
stage_share() {
    scripts/setup-clients.sh packages toolchains python java go librdkafka servers
    use_release_broker
    run_marked share 3
}

# Clusters on every store grow, shrink and have outages.
stage_cluster() {
    scripts/setup-clients.sh packages toolchains python java go flights browser servers
    find_marked cluster
    run_matching "$(scaled 4 2)" ^moves:: grows_to_six
    use_release_broker
    run_rest "$(scaled 3 2)"
}

# Brokers of earlier releases are upgraded one by one under an exactly-once load.
stage_upgrade() {
    scripts/setup-clients.sh packages python java flights servers
    scripts/test/build-release.sh 95c3fd0c
    # Only an older release lacks features that must wait for the upgrade.
    scripts/test/build-release.sh e6f2165a
    if is_long; then scripts/test/build-release.sh 48de67d; fi
    find_marked upgrade
    long_only from_48de67d wait_for_the_upgrade_and_survive_a_rollback from_e6f2165a
    run_rest 2
}

# Three brokers in network namespaces, and on kernel NFS clients in a User-Mode Linux guest.
stage_hosts() {
    can_mount || { skip_marked hosts "needs root to create namespaces"; return; }
    scripts/setup-clients.sh packages python java flights servers
    # These install their packages, and fail early if the hosts do not start.
    scripts/test/hosts/with-network.sh true
    [[ $(uname -m) != x86_64 ]] || scripts/test/hosts/with-nfs.sh true
    use_release_broker
    find_marked hosts
    long_only network_partitions_on_s3 on_nfs_3 '^nfs::(cached|idle).*version_3'
    run_rest 2
}

# Runs the taken tests on the oldest and the newest PostgreSQL.
on_postgres_releases() {
    local version
    command -v micromamba >/dev/null || { skip_taken "needs micromamba"; return; }
    make_scratch
    # Under root, the server runs as another user, who may not read the cache.
    chmod a+rx "$scratch"
    for version in 14 18; do
        micromamba create -qy -p "$scratch/$version" -c conda-forge "postgresql=$version"
        FENCEPOST_POSTGRES_BIN=$scratch/$version/bin \
            FENCEPOST_TABLE_SEED=${FENCEPOST_TABLE_SEED:-${version}00} run_taken 1
    done
}

# `fencepost table` on PostgreSQL, also with Apache Kafka and Debezium.
stage_tables() {
    scripts/setup-clients.sh packages java servers postgis schemas debezium avro-converter
    find_marked tables
    take promises_hold_for_many_seeds features_of_newer_servers_work
    on_postgres_releases
    run_matching 1 debezium
    run_rest 2
}

# `fencepost drill` must fail every faulty application, and pass every correct one.
stage_drill() {
    scripts/setup-clients.sh packages toolchains python java corpus
    find_marked drill
    run_matching 1 ::corpus::
    use_release_broker
    run_rest 4
}

# `fencepost console`, `proxy`, `drill --against` and `mirror --back` on Apache Kafka.
stage_rehearsal() {
    scripts/setup-clients.sh packages toolchains python java go flights browser
    find_marked rehearsal
    long_only incident_on_kafka_3_3
    run_matching 1 ^inspect::
    run_rest "$(scaled 3 2)"
}

# check_install DIRECTORY
check_install() {
    FENCEPOST_BIN=$1/bin/fencepost run_filtered system install:: || part_status=1
}

# The release archive, its systemd unit and its wheel.
install_archive() {
    local archive
    archive=$(RELEASE_PROFILE=$(scaled release dist) scripts/release.sh "$scratch")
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
    check_install "$scratch/archive"
    scripts/test/wheel.sh "$scratch"/fencepost-*.whl
}

# The broker with each optional store alone, and with nothing optional.
check_features() {
    local features
    for features in postgres s3 ''; do
        if CARGO_TARGET_DIR=$CARGO_TARGET_DIR/lint cargo clippy --locked -p gateway \
            --no-default-features --features "$features" -- -D warnings; then
            echo "PASSED features-${features:-none}"
        else
            part_status=1
        fi
    done
}

# Each documented way to install commits and reads a transaction. In the short form, all of them
# share one release build.
stage_install() {
    make_scratch
    scripts/setup-clients.sh packages
    check_features
    install_archive
    cargo install --locked --path gateway --root "$scratch/path"
    check_install "$scratch/path"
    scripts/test/wheel.sh .
    # In new directories: cargo would take the working tree's build for that of the last commit,
    # and the packages of an earlier run for this one's.
    local package=(cargo package --locked --workspace --exclude bench --allow-dirty
        --target-dir "$scratch/package")
    if is_long; then
        cargo install --locked --git "file://$PWD" gateway --root "$scratch/git" \
            --target-dir "$scratch/target"
        check_install "$scratch/git"
        rm -rf "$scratch/target"
    else
        package+=(--no-verify)
        printf 'NOT RUN %s: needs --long\n' install-from-git build-from-packages
    fi
    "${package[@]}"
    echo "PASSED package"
    return "$part_status"
}

# The images, Compose, Testcontainers, and the Helm chart on a real control plane.
stage_containers() {
    can_run_containers containers || return 0
    scripts/test/hosts/setup-containers.sh all
    scripts/test/hosts/setup-containers.sh kubernetes
    use_release_broker
    find_marked containers
    # Every test starts an engine and builds the image.
    long_only compose::the_{default_service,cluster,postgres_profile,s3_profile,tables_profile} \
        image::{kafka_log_dirs,a_disk_with_lost_and_found,the_broker_finds} \
        testcontainers::the_{java,go,node}_module kubernetes::one_broker
    run_rest 2
}

# follow_readme run|test|lint|e2e
follow_readme() {
    can_mount || { echo "NOT RUN readme-$1: needs root for a chroot"; return; }
    scripts/test/hosts/fresh.sh scripts/test/readme.sh "$1" || part_status=1
}

# The README's commands on the last commit, each on a new Debian with only what the README names.
stage_fresh() {
    local part
    follow_readme run
    FRESH_PACKAGES="python3 python3-venv" follow_readme test
    for part in lint e2e; do
        if is_long; then
            # These install Debian packages.
            FRESH_USER=root follow_readme "$part"
        else
            echo "NOT RUN readme-$part: needs --long"
        fi
    done
    return "$part_status"
}
