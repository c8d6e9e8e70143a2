//! The public Rust items of every release. This file must keep compiling. It stops if a path is
//! removed, an exhaustive type gains a variant or a field, or a trait gains a required method.
//!
//! `scripts/pin-api.py` appends each release. Never remove or change a line: keep a moved item's
//! path with a re-export, add a new type, or give the method a default body.

#![allow(
    unused, unused_qualifications, elided_lifetimes_in_paths, clippy::all, clippy::pedantic,
    reason = "generated code, whose test is that it compiles"
)]

use futures_util::future::BoxFuture;

/// Implements every trait, with only the methods that were required.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
struct Pinned;

fn any<T>() -> T {
    unreachable!()
}

macro_rules! paths {
    ($($module:ident)::+: $($name:ident),+) => {
        const _: () = {
            use ::$($module)::+::{$($name),+};
        };
    };
}

macro_rules! members {
    ($owner:ty: $($name:ident),+) => {
        const _: fn() = || {
            $(let _member = <$owner>::$name;)+
        };
    };
    ($owner:ty as $interface:path: $($name:ident),+) => {
        const _: fn() = || {
            $(let _member = <$owner as $interface>::$name;)+
        };
    };
}

/// A generic method can be named only in a call.
macro_rules! generic {
    ([$($signature:tt)+] $call:expr) => {
        const _: () = {
            fn call $($signature)+ { $call; }
        };
    };
}

/// Destructures each struct. `[..]` marks one that may have other fields.
macro_rules! structs {
    ($($module:ident)::+:
        $($name:ident $(<$($argument:tt),+>)? $(($($field:tt)+))? $([$rest:tt])?),+
    ) => {
        const _: fn() = || {
            use ::$($module)::+ as module;
            $(let module::$name { $($($field: _,)+)? $($rest)? } =
                any::<&module::$name $(<$($argument),+>)?>();)+
        };
    };
}

/// Matches each enum. `[_]` marks one that may have other variants.
macro_rules! enums {
    ($($module:ident)::+: $($name:ident $(<$($argument:tt),+>)?
        { $($variant:ident $(($($field:tt)+))? $([$rest:tt])?)+ } $([$others:tt])?),+
    ) => {
        const _: fn() = || {
            use ::$($module)::+ as module;
            $(match any::<&module::$name $(<$($argument),+>)?>() {
                $(module::$name::$variant { $($($field: _,)+)? $($rest)? } => {})+
                $($others => {})?
            })+
        };
    };
}

/// Compiles the macros above against a sample, and against each kind of change to it.
#[test]
fn the_macros_reject_an_added_field_or_variant() {
    let file = include_str!("released_api.rs");
    let macros = &file[file.find("fn any").unwrap()..file.find("/// Compiles").unwrap()];
    let items = "pub struct S { pub a: u8, } pub enum E { A, B { b: u8, } } pub fn f() {}";
    let pins = "structs!(it::m: S(a)); enums!(it::m: E{A B(b)}); paths!(it::m: f);";
    let dir = tempfile::tempdir().unwrap();
    let compile = |items: &str| {
        let source = format!("extern crate self as it; pub mod m {{ {items} }} {macros} {pins}");
        std::fs::write(dir.path().join("it.rs"), source).unwrap();
        let mut rustc = std::process::Command::new("rustc");
        rustc.args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--out-dir"]);
        rustc.arg(dir.path()).arg(dir.path().join("it.rs")).output().unwrap()
    };
    let unchanged = compile(items);
    assert!(unchanged.status.success(), "{unchanged:?}");
    for (old, new, error) in [
        ("a: u8,", "a: u8, pub added: u8", "pattern"),
        ("a: u8,", "a: u8, private: u8", "pattern"),
        ("b: u8,", "b: u8, added: u8", "pattern"),
        ("A,", "A, Added,", "not covered"),
        ("fn f", "fn renamed", "unresolved import"),
    ] {
        let output = compile(&items.replace(old, new));
        let has_error = String::from_utf8_lossy(&output.stderr).contains(error);
        assert!(!output.status.success() && has_error, "{new}: {output:?}");
    }
}

paths!(admin_api: Check, Parts, Problem, Sleep, TOKEN_LEN_MAX, TOKEN_LEN_MIN, Token, TxnViews,
    Views, document, router, serve, serve_starting, views);
paths!(admin_api::views: Bounds, BoxFuture, HistoryView, HoldView, IdPattern, Job, KafkaCode,
    Look, NoPartition, PartitionView, Pass, TxnViews, Views);
paths!(admin_api::views::NoPartition: Damaged, Unavailable, UnknownPartition, UnknownTopic);
members!(admin_api::Check: degraded, new);
members!(admin_api::Problem: detail, group, internal, method_not_allowed, not_found, status,
    too_large, unauthorized, unavailable, unsupported_media);
members!(admin_api::Token: new);

paths!(coordinator: machine, service, slot_hash, volume);
paths!(coordinator::machine: group, producer, txn);
paths!(coordinator::machine::group: GroupError, GroupType, Now, classic, error, offsets);
paths!(coordinator::machine::group::GroupType: Classic);
paths!(coordinator::machine::group::classic: Answer, BYTES_MAX, Caller, ClassicConfig,
    ClassicGroup, ClassicState, Described, DescribedMember, Effects, Fact, Join, JoinRefused,
    JoinReply, Joined, JoinedMember, Leaving, MemberId, NEW_MEMBER_JOIN_TIMEOUT_MS,
    PENDING_BYTES_MAX, PENDING_MAX, Protocol, Staged, Sync, SyncReply, Synced, Token);
paths!(coordinator::machine::group::classic::Answer: Join, Sync);
paths!(coordinator::machine::group::classic::ClassicState: CompletingRebalance, Dead, Empty,
    PreparingRebalance, Stable);
paths!(coordinator::machine::group::classic::Fact: Empty, Generation, Rebalancing, Removed,
    Replaced, Stable, Unassigned);
paths!(coordinator::machine::group::classic::Staged: Now, Parked);
paths!(coordinator::machine::group::error: GroupError);
paths!(coordinator::machine::group::error::GroupError: CoordinatorLoading,
    CoordinatorNotAvailable, FencedInstanceId, GroupIdNotFound, GroupMaxSizeReached,
    IllegalGeneration, InconsistentGroupProtocol, InvalidGroupId, InvalidSessionTimeout,
    MemberIdRequired, NonEmptyGroup, NotCoordinator, OffsetsTooLarge, RebalanceInProgress,
    SubscribedToTopic, UnknownMemberId);
paths!(coordinator::machine::group::offsets: Applied, BYTES_MAX, Change, CommitFacts, Committed,
    Decided, Fetched, Image, Membership, NewOffset, NewTxn, OffsetBook, OffsetTable,
    PrepareError, Retention, StageError, StagedOffset, StagedTxn, TableParts, TxnEnd, TxnNumber);
paths!(coordinator::machine::group::offsets::Decided: EarlierOpen, With);
paths!(coordinator::machine::group::offsets::Fetched: Committed, None, Unstable);
paths!(coordinator::machine::group::offsets::PrepareError: TooLarge, Unsettled);
paths!(coordinator::machine::group::offsets::Retention: Changing, EmptySince, Simple, Stable);
paths!(coordinator::machine::group::offsets::StageError: Decided, EarlierOpen, Prepare,
    StaleEpoch, TopicGone);
paths!(coordinator::machine::producer: AbortedTxn, BatchMeta, BatchMetadata, BatchProof,
    Duplicate, Image, LastMarker, MarkerInfo, MarkerVerdict, ProducerEntry, ProducerStates,
    TxnIndex, Verdict, WINDOW_LEN, Window, entry, id_block, refused, txn_index, window);
paths!(coordinator::machine::producer::MarkerVerdict: Append, CoordinatorFenced, Durable, Queued,
    StaleEpoch);
paths!(coordinator::machine::producer::Verdict: Accept, DuplicateDurable, DuplicateQueued,
    InvalidRecord, InvalidTxnState, OutOfOrder, StaleEpoch);
paths!(coordinator::machine::producer::entry: LastMarker, ProducerEntry);
paths!(coordinator::machine::producer::id_block: BLOCK_LEN, BROKER_ID_MAX, IdBlock, IdBlockError,
    IdBlocks, LOCAL_MAX);
paths!(coordinator::machine::producer::id_block::IdBlockError: BrokerId, Exhausted, Negative);
paths!(coordinator::machine::producer::txn_index: AbortedTxn, TxnIndex);
paths!(coordinator::machine::producer::window: BatchMetadata, WINDOW_LEN, Window);
paths!(coordinator::machine::txn: AddClass, Added, Cause, Change, Client, Ctx, Decision,
    Dispatch, END_WAIT_MS, EPOCH_LAST, EndReply, EndTxn, EntryName, Fence, GATE_WAIT_MS,
    GROUPS_MAX, Groups, Home, InitProducerId, InitReply, Named, Outline, Owed, OwedEntry,
    PARTITIONS_MAX, Plan, Session, Shown, TIMEOUT_DEFAULT_MS, Then, TopicIds, TopicPartitions,
    Transition, TxnEntry, TxnError, TxnState, Verified, abort, add_groups, add_partitions,
    complete, confirm, end_txn, expire, forget_deleted, init_producer_id, is_expired, is_overdue,
    merge, outline, owed_by, partitions_of, plan, producers, reroute, shown, time_out, undecided,
    verify_group, verify_partitions);
paths!(coordinator::machine::txn::AddClass: Client, Implicit);
paths!(coordinator::machine::txn::Added: InTxn, Missing);
paths!(coordinator::machine::txn::Cause: Admin, Client, Expired, Finished, NewSession, Reaper);
paths!(coordinator::machine::txn::Decision: Answer, NeedsId, Persist, Refuse, Wait);
paths!(coordinator::machine::txn::Home: Broker, Deleted, Here, Unknown);
paths!(coordinator::machine::txn::Then: Answer, AskAgain, Finish);
paths!(coordinator::machine::txn::TxnError: ConcurrentTransactions, CoordinatorLoading,
    CoordinatorNotAvailable, InvalidProducerEpoch, InvalidProducerIdMapping, InvalidRequest,
    InvalidTransactionTimeout, InvalidTxnState, NotCoordinator, ProducerFenced, TooLarge,
    UnknownServerError);
paths!(coordinator::machine::txn::TxnState: CompleteAbort, CompleteCommit, Empty, Ongoing,
    PrepareAbort, PrepareCommit);
paths!(coordinator::service: cluster, fences, groups, marker_queue, producer_ids, txns);
paths!(coordinator::service::cluster: Assignment, Audit, AuditError, BrokerConfigs,
    CONFIGS_LEN_MAX, ClusterNode, ClusterView, Configs, Damage, DamageLog, FinalizedFeatures,
    Found, Levels, NameError, NewTopic, NodeConfig, NodeError, NodeStatus, Ownership,
    PARTITIONS_MAX, PartitionContent, PartitionFile, QUEUE_SHOWN_MAX, QueuedMarkers, SharedFiles,
    StartError, TOPIC_PARTITIONS_MAX, Topic, TopicError, TopicIndex, VolumeBlockFile,
    VolumeFenceFiles, VolumeGroupFiles, VolumeQueueFiles, VolumeSlotFiles, audit,
    validate_topic_name);
paths!(coordinator::service::cluster::AuditError: Start, Unread);
paths!(coordinator::service::cluster::NameError: Dots, Empty, IllegalCharacter, Reserved,
    TooLong);
paths!(coordinator::service::cluster::NodeError: Damaged, Fenced, NotLeader, Stopped,
    Unavailable);
paths!(coordinator::service::cluster::NodeStatus: Fenced, Running, Stopped);
paths!(coordinator::service::cluster::PartitionFile: Manifest, ProducerState, TxnIndex);
paths!(coordinator::service::cluster::StartError: Damaged, Identity, NoRename, NotAlone,
    NotEmpty, OtherCluster, RunsAlready, Stopped, TakenOver, UnsupportedVersion, Volume,
    VolumeMissing);
paths!(coordinator::service::cluster::TopicError: AlreadyExists, Collides, ConfigsTooLarge,
    Damaged, InvalidName, InvalidPartitions, NotController, NotMorePartitions, Stopped,
    TooManyPartitions, Unavailable, UnknownId);
paths!(coordinator::service::fences: FenceFileError, FenceFiles, FenceTable, Fences, LastUse);
paths!(coordinator::service::fences::FenceFileError: Damaged, Unavailable);
paths!(coordinator::service::groups: CellState, FetchedOffset, FetchedTopic, FoundGroup,
    GROUPS_MAX, GroupCell, GroupConfig, GroupFileError, GroupFiles, GroupRouting, Groups,
    ListedGroup, MEMBERS_BYTES_MAX, OFFSETS_BYTES_MAX, OffsetCommit, OffsetConfig,
    OffsetCounters, OffsetState, Offsets, PENDING_ALL_MAX, Pending, Reply, Route,
    TopicPartitions, cell);
paths!(coordinator::service::groups::FetchedOffset: Committed, None, Unstable);
paths!(coordinator::service::groups::FoundGroup: Hashed, Named);
paths!(coordinator::service::groups::GroupFileError: Damaged, MaybeApplied, NotApplied, Stale);
paths!(coordinator::service::groups::Reply: Later, Now);
paths!(coordinator::service::groups::Route: Broker, Here, Nobody);
paths!(coordinator::service::groups::cell: CellState, GroupCell);
paths!(coordinator::service::marker_queue: MarkerQueues, QueueFileError, QueueFiles, QueueName,
    Received, SettleError, Standing, Stray);
paths!(coordinator::service::marker_queue::QueueFileError: Stale, Taken, Unavailable, Waits);
paths!(coordinator::service::marker_queue::SettleError: File, Txn);
paths!(coordinator::service::marker_queue::Standing: Done, Missing, Queued);
paths!(coordinator::service::producer_ids: BlockFile, BlockFileError, ProducerIdError,
    ProducerIds, WAIT_MAX);
paths!(coordinator::service::producer_ids::BlockFileError: Damaged, Unavailable);
paths!(coordinator::service::producer_ids::ProducerIdError: Exhausted, File, NotReady, Stopped);
paths!(coordinator::service::txns: Done, FenceSink, GroupDecisions, HistorySink, Homes,
    MarkerQueue, MarkerSink, OwedFile, PortError, ProducerIdSource, SLOT_IDS_MAX, SlotFileError,
    SlotFiles, SlotGap, SlotState, TxnConfig, TxnCounters, TxnPorts, Txns, Undecided);
paths!(coordinator::service::txns::SlotFileError: Damaged, MaybeApplied, NotApplied, Stale);
paths!(coordinator::service::txns::SlotState: Damaged, Elsewhere, Loading);
paths!(coordinator::slot_hash: fnv1a32);
paths!(coordinator::volume: format, layout);
paths!(coordinator::volume::format: AbortedEntry, AssignmentFile, BrokerEntry, CLUSTER_VERSION,
    ClientEntry, ClusterFile, Extra, FENCES_MAX, FencesFile, Format, FormatError, GROUP_SLOTS,
    GroupOffsetsFile, HISTORY_LINE_MAX, Health, HistoryLine, IdBlockFile, Kept, LastBatch,
    Listener, Manifest, MarkerEntry, MarkerQueueFile, OpenEntry, OwedBrokerEntry, OwedFile,
    PartitionEntry, ProducerEntry, ProducerSnapshot, RecentBatch, Registration, Restored, Role,
    SNAPSHOT_VERSION, SlotEdit, SlotEntry, SlotText, StagedEntry, StagedOffsetEntry, TXN_SLOTS,
    TopicConfigFile, TopicIdFile, TopicPartitionsEntry, TopicTombstone, TxnEntryFile,
    TxnIndexSnapshot, TxnSlotFile, Writer, decode, encode, restore, rfc3339);
paths!(coordinator::volume::format::Health: Alive, Dead, Draining);
paths!(coordinator::volume::format::Role: Leader);
paths!(coordinator::volume::layout: CLUSTER_DIR, EMPTY_VOLUME_DIRS, INDEX_DIR, OFFSETS_NAMES,
    OWNERS_DIR, OffsetsName, Place, STATE_DIRS, STORE_DIR, brokers_dir, cluster_dir, deleted_dir,
    fences_dir, held_room, history_dir, is_foreign, is_probe, is_reserved, marker_queue_dir,
    marker_queue_owner, marker_queues_dir, offsets_dir, offsets_group, offsets_path, owners_dir,
    partition_dir, partition_of, producer_ids_dir, quarantine_dir, quarantine_name, shard_dir,
    topic_dir, trial_rename, txn_dir);
paths!(coordinator::volume::layout::OffsetsName: Group, Hashed);
paths!(coordinator::volume::layout::Place: Assignment, Broker, Cluster, GroupOffsets, Manifest,
    MarkerDone, MarkerQueue, ProducerFences, ProducerIds, ProducerState, TopicConfig,
    TopicDeleted, TopicId, TxnHistory, TxnIndex, TxnSlot, TxnSlotPrevious);
members!(coordinator::machine::group::GroupType: name);
members!(coordinator::machine::group::classic::ClassicGroup: bytes, can_delete,
    can_delete_offsets, can_forget, check_commit, check_txn_commit, describe, die, empty_since,
    forget_pending, generation, heartbeat, is_subscribed_to, join, join_growth,
    knows_subscriptions, leave, new, next_deadline, note_former_members, on_deadline,
    protocol_type, state, sync, sync_growth, touch, uses_consumer_protocol);
members!(coordinator::machine::group::classic::ClassicState: can_follow, name);
members!(coordinator::machine::group::classic::MemberId: as_str);
members!(coordinator::machine::group::offsets::Applied: covers);
members!(coordinator::machine::group::offsets::OffsetBook: ahead, begin, bytes, commit, decide,
    delete, delete_group, durable, durable_table, expire, expired, forget_decisions, growth,
    image, is_blank, is_concluded, is_settled, is_unread, maybe_written, must_read, must_write,
    not_written, note_membership, reloaded, remembers, restore, stage, staged_growth, unchanged,
    unread, written);
members!(coordinator::machine::group::offsets::OffsetTable: applied, bytes, committed,
    empty_since_ms, get, has_no_offsets, is_deleted, is_nothing, is_staged, next_seq,
    protocol_type, staged, topic_ids);
members!(coordinator::machine::producer::BatchMeta: from_header);
members!(coordinator::machine::producer::ProducerStates: aborted, all_aborted, classify,
    commit_through, drop_tail, expire, forget_aborted, has_ended, image, is_in_txn, judge_marker,
    last_batch, last_stable_offset, log_end_offset, new, open_txns, producer, producers, queue,
    refuse, remember_refusals, replay, restore, tail_len, trim, wants_verification);
members!(coordinator::machine::producer::entry::ProducerEntry: is_expired);
members!(coordinator::machine::producer::id_block::IdBlock: remaining, reserve, take);
members!(coordinator::machine::producer::id_block::IdBlocks: add, take, wants_block);
members!(coordinator::machine::producer::txn_index::TxnIndex: aborted, all_aborted, first_open,
    open);
members!(coordinator::machine::producer::window::BatchMetadata: last_offset, of);
members!(coordinator::machine::producer::window::Window: batches, find, last_seq, push);
members!(coordinator::machine::txn::Cause: name);
members!(coordinator::machine::txn::Dispatch: end, fence, owed);
members!(coordinator::machine::txn::OwedEntry: is_empty, shared_with);
members!(coordinator::machine::txn::TxnEntry: is_gated, new, owes);
members!(coordinator::machine::txn::TxnState: ALL, completed, from_name, name, prepared);
members!(coordinator::service::cluster::Assignment: group_slot, leader, shard);
members!(coordinator::service::cluster::ClusterNode: add_partitions, alter_broker_configs,
    alter_topic_configs, block_file, broker, check_more_partitions, check_topic, create_topic,
    damage, delete_topic, drain, fence_files, finalize, group_files, group_slots, instance,
    leads, queue_files, read_partition, refused, report_damage, shard_owner, shards, start,
    status, stop, txn_files, txn_slots, view, volume, watch_view, write_partition);
members!(coordinator::service::cluster::ClusterView: leader);
members!(coordinator::service::cluster::DamageLog: is_empty, len, list);
members!(coordinator::service::cluster::Ownership: leader_epoch);
members!(coordinator::service::cluster::SharedFiles: fences, id_blocks, queues);
members!(coordinator::service::cluster::Topic: partitions, shard);
members!(coordinator::service::cluster::TopicIndex: by_id, damaged, get, is_damaged, is_deleted,
    is_empty, iter, len);
members!(coordinator::service::fences::FenceTable: is_stale, list);
members!(coordinator::service::fences::Fences: load, poll, publish, start, table);
members!(coordinator::service::groups::FoundGroup: slot);
members!(coordinator::service::groups::Groups: admit, cell, cell_or_new, config, describe,
    forget, heartbeat, join, leave, list, now, route, start, stop, sync);
members!(coordinator::service::groups::OffsetState: is_blank);
members!(coordinator::service::groups::Offsets: commit, counters, decide, delete, delete_group,
    fetch, slots_loading, stage, start, table);
members!(coordinator::service::groups::Pending: durable);
members!(coordinator::service::groups::cell::CellState: is_idle, is_missing, parked);
members!(coordinator::service::groups::cell::GroupCell: id, lock);
members!(coordinator::service::marker_queue::MarkerQueues: all, done, look, put, received,
    remove, remove_done, start, sweep);
members!(coordinator::service::producer_ids::ProducerIds: next_id, start);
members!(coordinator::service::txns::Txns: abort, add_groups, add_partitions, confirm,
    coordinates, counters, describe, end_txn, expire, expired, flush, flushed, init_producer_id,
    is_void, overdue, owed, owed_entries, reap, reconcile, reread, reroute, set_version,
    slot_count, slot_of, slots_loading, start, undecided, undecided_of, unfinished, verify_group,
    verify_partitions, visit, why_stuck);
members!(coordinator::service::txns::Undecided: and);
members!(coordinator::volume::format::FencesFile: expire, keep_newest, raise, touch,
    unused_since);
members!(coordinator::volume::format::GroupOffsetsFile: into_table, of);
members!(coordinator::volume::format::HistoryLine: encode, of, read);
members!(coordinator::volume::format::MarkerQueueFile: asked, asking, is_same_decision, of);
members!(coordinator::volume::format::ProducerSnapshot: of);
members!(coordinator::volume::format::SlotEdit: add, finish, keep, skip);
members!(coordinator::volume::format::SlotText: bytes, edit);
members!(coordinator::volume::format::TopicConfigFile: configs, from_configs);
members!(coordinator::volume::format::TopicIdFile: tombstone);
members!(coordinator::volume::format::TxnEntryFile: field, into_entry, of);
members!(coordinator::volume::format::TxnIndexSnapshot: of);
members!(coordinator::volume::layout::Place: parse, path);

paths!(gateway: Addresses, Gateway, StartError, admitted, answer_budget, api, api_list, boot,
    broker, config, connection, error_code, features, fetch_session, frame, gateway, handlers,
    layers, metrics, order, partition, request_budget, server, stack, topic_config, turns, txns,
    wire);
paths!(gateway::admitted: Admitted);
paths!(gateway::answer_budget: AnswerBudget, AnswerRoom, Room);
paths!(gateway::api: ApiInfo, ApiRequest, ApiResponse, ApiService, CloseReason,
    ConnectionContext, RequestContext, Staged, api_table);
paths!(gateway::api::ApiRequest: AddOffsetsToTxn, AddPartitionsToTxn, AlterConfigs,
    AlterPartitionReassignments, ApiVersions, ConsumerGroupDescribe, ConsumerGroupHeartbeat,
    CreatePartitions, CreateTopics, DeleteGroups, DeleteRecords, DeleteTopics, DescribeCluster,
    DescribeConfigs, DescribeGroups, DescribeLogDirs, DescribeProducers, DescribeTopicPartitions,
    DescribeTransactions, ElectLeaders, EndTxn, Fetch, FindCoordinator, Heartbeat,
    IncrementalAlterConfigs, InitProducerId, JoinGroup, LeaveGroup, ListConfigResources,
    ListGroups, ListOffsets, ListPartitionReassignments, ListTransactions, Metadata,
    OffsetCommit, OffsetDelete, OffsetFetch, OffsetForLeaderEpoch, Produce, SyncGroup,
    TxnOffsetCommit, UpdateFeatures, WriteTxnMarkers);
paths!(gateway::api::ApiResponse: AddOffsetsToTxn, AddPartitionsToTxn, AlterConfigs,
    AlterPartitionReassignments, ApiVersions, ConsumerGroupDescribe, ConsumerGroupHeartbeat,
    CreatePartitions, CreateTopics, DeleteGroups, DeleteRecords, DeleteTopics, DescribeCluster,
    DescribeConfigs, DescribeGroups, DescribeLogDirs, DescribeProducers, DescribeTopicPartitions,
    DescribeTransactions, ElectLeaders, EndTxn, Fetch, FindCoordinator, Heartbeat,
    IncrementalAlterConfigs, InitProducerId, JoinGroup, LeaveGroup, ListConfigResources,
    ListGroups, ListOffsets, ListPartitionReassignments, ListTransactions, Metadata,
    OffsetCommit, OffsetDelete, OffsetFetch, OffsetForLeaderEpoch, Produce, SyncGroup,
    TxnOffsetCommit, UpdateFeatures, WriteTxnMarkers);
paths!(gateway::api::CloseReason: Internal, Malformed, Over, UnacknowledgedError, UnsupportedKey,
    UnsupportedVersion);
paths!(gateway::api::Staged: Close, Later, Now, Parked, Silent, Unsaid);
paths!(gateway::boot: BootConfig, BootError, NamedListener, Outside, Running, StoreKind);
paths!(gateway::boot::BootError: Node, Shard);
paths!(gateway::boot::StoreKind: Kv, Memory, Sled, Strict);
paths!(gateway::broker: Advertised, Broker, BrokerConfig, BrokerParts, Catalogue, CatalogueTopic,
    CleanerConfig, Condition, Coordinators, HostedTopic, NewTopic, NoPeers, NoTopic,
    NodeCatalogue, NodeSnapshots, Peers, TopicError, report_opened);
paths!(gateway::broker::NoTopic: Damaged, Unknown);
paths!(gateway::broker::TopicError: Damaged, Exists, InvalidConfig, InvalidName, NoRoom,
    NotController, NotDynamic, NotMorePartitions, TooManyPartitions, Unavailable, Unknown);
paths!(gateway::config: Config, ConfigError, Endpoint, FileForm, ListenerConfig, LogFormat,
    Origin, Setting, Settings, Unuse, Unused, docs, keys, read_environment, read_file);
paths!(gateway::config::ConfigError: File, Override, Strict, Value);
paths!(gateway::config::FileForm: Properties, Toml);
paths!(gateway::config::LogFormat: Auto, Json, Logfmt, Pretty);
paths!(gateway::config::Origin: Default, Environment, File, Flag, Library);
paths!(gateway::config::Unuse: Ignored, Unknown);
paths!(gateway::config::docs: page);
paths!(gateway::config::keys: Effect, Key, Kind, all, closest, find, ignored_because, kafka);
paths!(gateway::config::keys::Effect: Ignored, Used);
paths!(gateway::config::keys::Kind: Any, Bool, Choice, Int, Rate, Ratio, Text);
paths!(gateway::config::keys::kafka: KAFKA_KEYS, KafkaKey, find);
paths!(gateway::connection: Activity, Contended, Eviction, LogLimit, PIPELINE_MAX, Senders,
    Shared, tasks);
paths!(gateway::connection::Eviction: Dribbling, Hoarding, Idle, Stuck);
paths!(gateway::error_code: NO_CONSUMER_PROTOCOL, append, delete_records, group, has_log_start,
    marker, no_topic, no_topic_in_metadata, not_in_txn, read, stage, topic, txn, txn_group,
    txn_of_broker, txn_offsets, unavailable_partition, undecided, validate,
    validate_has_log_start);
paths!(gateway::features: Feature, Features, TRANSACTION_VERSION, TRANSACTION_VERSION_MAX,
    transaction_version);
paths!(gateway::fetch_session: Answered, FetchKey, FetchPlan, FetchSessions, FetchWish,
    SessionError, SessionRequest);
paths!(gateway::fetch_session::SessionError: InvalidEpoch, NotFound, TopicIdMismatch);
paths!(gateway::frame: Frame, FrameError, FrameReader, Pace);
paths!(gateway::frame::FrameError: Io, Length, TooLarge, Truncated);
paths!(gateway::gateway: Addresses, Builder, Gateway, StartError);
paths!(gateway::gateway::StartError: Bind, Boot, Config, Volume);
paths!(gateway::handlers: api_versions);
paths!(gateway::handlers::api_versions: answer, step_down);
paths!(gateway::layers: admit, dispatch, guard_decode, observe, rescue, version_gate);
paths!(gateway::layers::admit: Admit, AdmitFuture, AdmitLayer);
paths!(gateway::layers::dispatch: Dispatch, DispatchFuture);
paths!(gateway::layers::guard_decode: GuardDecode, GuardDecodeLayer);
paths!(gateway::layers::observe: Observe, ObserveFuture, ObserveLayer, Timing);
paths!(gateway::layers::rescue: Rescue, RescueFuture, RescueLayer, second_stage);
paths!(gateway::layers::version_gate: VersionGate, VersionGateLayer);
paths!(gateway::metrics: ApiMetrics, Compactions, ConditionGauges, Metrics, ProduceClassified,
    Sources, StoreRefusals);
paths!(gateway::order: Line, Settled, overlaps);
paths!(gateway::partition: Aborted, AppendError, Appended, Compacted, CompactionPass,
    CompactionRules, EpochEnd, Guard, Held, Isolation, Judge, Lane, LastWritten, ListedOffset,
    Look, Marker, NewestOffsets, Opening, Partition, PartitionDeps, PartitionSnapshot, PassOf,
    Plan, Planner, ReadError, ReadOutcome, Reopening, RetentionRules, Scan, SnapshotFiles,
    SnapshotPace, Survivors, Ticket, TrimError, UNPACKED_ON_WORKER_MAX, UNPACKING_MAX, Visible,
    WHOLE, compact_together, keeps_all, last_written, validate);
paths!(gateway::partition::AppendError: CoordinatorFenced, Full, InvalidRecord, InvalidTxnState,
    NotLeader, Offline, OutOfOrderSequence, Settling, StaleEpoch, Storage, TimedOut, TooLarge,
    Uncertain, Unverified);
paths!(gateway::partition::Isolation: ReadCommitted, ReadUncommitted);
paths!(gateway::partition::Opening: None, Unverified, Verified);
paths!(gateway::partition::ReadError: FencedLeaderEpoch, NotLeader, OffsetOutOfRange, Storage,
    UnknownLeaderEpoch);
paths!(gateway::partition::Ticket: Queued, Ready);
paths!(gateway::partition::TrimError: NotLeader, OffsetOutOfRange, Storage, Unavailable);
paths!(gateway::partition::validate: CorruptBatch, InvalidRecord, Peek, RecordRefusal,
    RefusedRecord, Single, TimestampType, TopicRules, Valid, ValidateError, batch, peek,
    single_batch);
paths!(gateway::partition::validate::CorruptBatch: Batch, Blob);
paths!(gateway::partition::validate::InvalidRecord: BaseOffset, Blob, Codec, Control, Count,
    Foreign, NoRecords, Null, OffsetDelta, Packed, ProducerFields, Record);
paths!(gateway::partition::validate::Peek: Corrupt, Plain, Transactional);
paths!(gateway::partition::validate::RecordRefusal: NullKey, Timestamp, TimestampType);
paths!(gateway::partition::validate::TimestampType: CreateTime, LogAppendTime);
paths!(gateway::partition::validate::ValidateError: Corrupt, InvalidRecord, InvalidRecords,
    InvalidTimestamp, LargerThanSegment, TooLarge, UnsupportedCompression);
paths!(gateway::request_budget: Admission, ByteBudget, Parts);
paths!(gateway::server: Limits, Listener, Server);
paths!(gateway::stack: DecodedRequest, Ordered, RawRequest, Stack, compose);
paths!(gateway::topic_config: Applied, ConfigOp, TOPIC_KEYS, applied, applied_to_broker, change,
    check_change, keys, millionths, rules);
paths!(gateway::topic_config::ConfigOp: Append, Delete, Set, Subtract);
paths!(gateway::topic_config::keys: ConfigType, TOPIC_KEYS, TopicKey, Use, find, find_dynamic);
paths!(gateway::topic_config::keys::ConfigType: Boolean, Class, Double, Int, List, Long,
    Password, Short, String);
paths!(gateway::topic_config::keys::Use: Fixed, Rules);
paths!(gateway::turns: Turns);
paths!(gateway::txns: LocalMarkers, NodeHomes, QueuePasses, history, hold, ports, start_passes);
paths!(gateway::txns::history: History, HistoryCounters, HistoryRead);
paths!(gateway::txns::hold: Hold, Holds);
paths!(gateway::wire: codec, fetch, guard, header, segment, wide);
paths!(gateway::wire::codec: EncodeError, EncodedReply, body_len, decode, encode);
paths!(gateway::wire::fetch: FetchPartitionReply, FetchReply, FetchTopicReply);
paths!(gateway::wire::guard: GuardError);
paths!(gateway::wire::guard::GuardError: Count, Elements, NegativeLengths, Null, StringLength,
    StructMarker, TagSize, TagVersion, Text, Truncated, UnknownTags, Varint);
paths!(gateway::wire::header: FRAME_MAX, Header, PEEK_LEN, PRODUCE_FRAME_MAX, Peek, decode,
    frame_limit, peek);
paths!(gateway::wire::segment: Segment);
paths!(gateway::wire::segment::Segment: Bytes, File);
paths!(gateway::wire::wide: Wide);
members!(gateway::admitted::Admitted: is_some);
members!(gateway::answer_budget::AnswerBudget: is_contended, new, released, room, take,
    take_beside, taken, watch);
members!(gateway::answer_budget::Room: fit, limit);
members!(gateway::api::ApiRequest: key);
members!(gateway::api::ApiResponse: key, name, take_room);
members!(gateway::boot::BootError: no_space);
members!(gateway::boot::Outside: real);
members!(gateway::boot::Running: is_fenced, start, start_on, stop, txn_views);
members!(gateway::boot::StoreKind: is_volatile, label);
members!(gateway::broker::Broker: answers, begin_stop, call, cluster_id, compactions, condition,
    config, coordinators, create_topic, env, features, fences, find_topic, groups, id, offsets,
    produce_classified, relinquish, start, stopping, store, store_refusals, topic_by_id,
    topic_by_name, topics, txns, valid_topic_name);
members!(gateway::broker::Coordinators: add_groups, add_partitions, undecided, verify_group,
    verify_partitions);
members!(gateway::broker::HostedTopic: any_partition, partition);
members!(gateway::config::Config: durability, new, wrong_listeners);
members!(gateway::config::Endpoint: bind_addresses);
members!(gateway::config::FileForm: of);
members!(gateway::config::Settings: all_given, check, get, given, is, set, unused, warnings,
    wrong);
members!(gateway::config::keys::Kind: allowed);
members!(gateway::connection::Activity: ending, new, sweep);
members!(gateway::connection::LogLimit: allows);
members!(gateway::connection::Senders: new);
members!(gateway::features::Features: of);
members!(gateway::fetch_session::FetchSessions: answer, is_empty, len, new, plan);
members!(gateway::frame::FrameReader: begun, go_on, next, stand);
members!(gateway::frame::Pace: came_ms, is_slow);
members!(gateway::gateway::Builder: ephemeral, free_ports, set, start, volume);
members!(gateway::gateway::Gateway: addresses, broker, builder, config, env, fenced, metrics,
    shutdown, start);
members!(gateway::layers::observe::ObserveLayer: new);
members!(gateway::layers::observe::Timing: finish);
members!(gateway::layers::version_gate::VersionGateLayer: new);
members!(gateway::metrics::Compactions: count, looked);
members!(gateway::metrics::Metrics: api, count_errors, encode, new);
members!(gateway::metrics::ProduceClassified: count);
members!(gateway::metrics::Sources: none);
members!(gateway::metrics::StoreRefusals: count);
members!(gateway::order::Line: add, free, is_free, is_settled, new, settled);
members!(gateway::order::Settled: add);
members!(gateway::partition::Aborted: has, new);
members!(gateway::partition::AppendError: is_of_storage, may_pass);
members!(gateway::partition::CompactionRules: allow);
members!(gateway::partition::EpochEnd: UNKNOWN);
members!(gateway::partition::Guard: approved_for);
members!(gateway::partition::Isolation: from_wire);
members!(gateway::partition::Judge: finish, new, push, start);
members!(gateway::partition::Lane: start);
members!(gateway::partition::ListedOffset: NONE);
members!(gateway::partition::NewestOffsets: bytes, note);
members!(gateway::partition::Partition: append, append_marker, append_opening, apply_retention,
    at_time, begin_opening, check_leader_epoch, close, compact, cut_bytes, delete_records,
    earliest, elsewhere, end_of_epoch, epoch, expire_producers, finish_opening, guard, id,
    is_closed, is_uncleanable, judge_batch, latest, max_timestamp, missing, not_opened, open,
    read, read_within, readable_end, refuse_first, relinquish, reopen, snapshot, topic,
    unavailable, unopened, unsaved, visible, visible_from, watch, write_snapshot);
members!(gateway::partition::Planner: begins, finish, is_idle, new, opens, push, push_part);
members!(gateway::partition::Reopening: next, replay);
members!(gateway::partition::Scan: bytes, end, new, take);
members!(gateway::partition::Survivors: judge, known_bytes);
members!(gateway::partition::Ticket: outcome);
members!(gateway::partition::Visible: bytes_since);
members!(gateway::partition::validate::Single: bytes, is_compressed, is_transactional);
members!(gateway::partition::validate::TopicRules: look_inside);
members!(gateway::partition::validate::ValidateError: record_errors);
members!(gateway::request_budget::ByteBudget: contended, new, taken);
members!(gateway::request_budget::Parts: meets);
members!(gateway::server::Listener: bind);
members!(gateway::server::Server: connections, drain, start);
members!(gateway::stack::Ordered: new);
members!(gateway::topic_config::keys::ConfigType: code);
members!(gateway::turns::Turns: of);
members!(gateway::txns::LocalMarkers: bind);
members!(gateway::txns::NodeHomes: broker, is_deleted);
members!(gateway::txns::QueuePasses: receive);
members!(gateway::txns::history::History: counters, read, start);
members!(gateway::txns::hold::Holds: add, around, list, new, release);
members!(gateway::wire::codec::EncodedReply: is_empty, len);
members!(gateway::wire::segment::Segment: bytes, is_empty, len);

paths!(store_adapter: batch, blob, compression, conformance, control, fault, guard, ids, journal,
    kv, local, memory, offline, rebuild, records, runtime, store, strict, volume);
paths!(store_adapter::batch: Batch, BatchError, BatchHeader, HEADER_LEN, LOG_OVERHEAD,
    StampedBatch);
paths!(store_adapter::batch::BatchError: BadLength, Crc, Magic, Truncated);
paths!(store_adapter::blob: Batches, BlobError, single_batch);
paths!(store_adapter::blob::BlobError: BadLength, Empty, NoHeader, OldMagic, SeveralBatches,
    Truncated, UnknownMagic, Zstd);
paths!(store_adapter::compression: UNPACKED_MAX, UnpackError, unpack);
paths!(store_adapter::compression::UnpackError: Damaged, TooLarge, UnknownCodec);
paths!(store_adapter::conformance: Harness, Point, Run, World, append, batch, batch_of, crash,
    fencing, full, full_or, gaps, gate, points, reading, space);
paths!(store_adapter::conformance::append: dropped_commit_commits, failure_fails_what_is_behind,
    group_commit, groups_are_atomic, pipelined_order, racing_handles, sizes,
    wrong_end_changes_nothing);
paths!(store_adapter::conformance::crash: acked_survives_kill, acked_survives_power_cut,
    kill_restart_work_power_cut, reopen_after_close, trim_survives_kill);
paths!(store_adapter::conformance::fencing: epochs_only_grow, lower_owner_is_refused,
    names_of_errors, other_owner_fences, zombie_is_fenced);
paths!(store_adapter::conformance::gaps: gaps);
paths!(store_adapter::conformance::gate: GateVolume);
paths!(store_adapter::conformance::reading: append_time, floor, limit_within,
    readers_see_committed_prefixes, small_limit_returns_one_batch, times, upto_hides,
    watch_loses_no_wakeup);
paths!(store_adapter::conformance::space: delete_and_create_again, pieces_and_sizes,
    shards_are_apart, space_is_given_back, trim);
paths!(store_adapter::control: EndTxnMarker, TXN_SEQ_HEADER);
paths!(store_adapter::fault: Fault, plant, planted);
paths!(store_adapter::fault::Fault: BlockBeforeDurable, DirectoryNotSynced, DraftNotSynced,
    DuplicateEarly, FenceJudgesMarkers, GateLeftOut, JoinedNotWhole, MarkerRepeated,
    NewestNotKept, NoClaimCheck, NoSecondSweep, NotVerified, OffsetBeforeDurable, OffsetsNotRead,
    OthersNotAsked, OwedDropped, OwedNotShown, PrepareBeforeDurable, RejoinWithoutAbort,
    RemovalNotAnnounced, SnapshotUnchecked, StagedInMemory, SyncBeforeDurable, SyncNotAwaited,
    TailNotSynced, UnreadShown, WindowBeforeCommit, WindowNotReplayed);
paths!(store_adapter::guard: panics_are_told);
paths!(store_adapter::ids: BrokerId, LeaderEpoch, LogId, OwnerEpoch, ProducerEpoch, ProducerId,
    Sequence, ShardId);
paths!(store_adapter::journal: Finding, FlushPolicy, IndexChange, IndexError, IndexStore,
    JournalConfig, JournalCounters, JournalStore, MemoryIndex, OfflineFile, OfflineLog,
    OfflineShard, SledIndex, shards);
paths!(store_adapter::journal::FlushPolicy: Fsync, Os);
paths!(store_adapter::journal::IndexChange: Put, Remove);
paths!(store_adapter::kv: KvConfig, KvStore, OfflineKv);
paths!(store_adapter::local: FixedHost, Host, IdentityFile, LocalIdentity, MemoryIdentity,
    ProcHost);
paths!(store_adapter::memory: MemoryStore);
paths!(store_adapter::offline: Finding, Layout, OfflineFile, OfflineLog, StoredShard, layouts);
paths!(store_adapter::offline::Layout: Journal, Kv);
paths!(store_adapter::offline::StoredShard: Journal, Kv);
paths!(store_adapter::rebuild: RebuildError, Rebuilt, each, filler, hollow, rebuild);
paths!(store_adapter::rebuild::RebuildError: Batch, Record, Unpack);
paths!(store_adapter::rebuild::Rebuilt: Batch, Nothing, Same);
paths!(store_adapter::records: Record, RecordError, RecordFault, Records, first_at_or_after,
    first_of_largest);
paths!(store_adapter::records::RecordFault: Compressed, Count, Field, HeaderCount, HeaderKey,
    LeftOver, Length, Varint);
paths!(store_adapter::runtime: BoxFuture, Clock, Env, Pace, Random, Runtime, TokioRuntime, Told);
paths!(store_adapter::store: Append, AtomicScope, Bounds, Caps, Commit, Durability, Left,
    LogBatches, LogInfo, LogState, LogStore, Op, Passed, Piece, Rewrite, Rewritten, ShardInfo,
    Sieve, Size, StoreError, StoreFuture, StoredBatch, Wanted, read_and_pass);
paths!(store_adapter::store::AtomicScope: Log, Shard, Store, Topic);
paths!(store_adapter::store::Durability: Fsync, Memory, OsCache, Replicated);
paths!(store_adapter::store::Left: Batch, Nothing, Whole);
paths!(store_adapter::store::Op: Append, Trim);
paths!(store_adapter::store::Passed: File, Read);
paths!(store_adapter::store::StoreError: Corrupt, EndMismatch, Fenced, Full, NotFound, Offline,
    OutOfRange, TooLarge, Unavailable, Uncertain, Unsupported);
paths!(store_adapter::strict: StrictConfig, StrictStore);
paths!(store_adapter::volume: DirEntry, FileRange, MemoryVolume, Overlay, PosixVolume, Reserve,
    Space, SpaceWatch, SyncCounters, Volume, VolumeError, VolumeFile, VolumeFuture, VolumePath,
    block_on, memory, owned, posix, sum);
paths!(store_adapter::volume::Reserve: Bytes, None, Part);
paths!(store_adapter::volume::VolumeError: AlreadyExists, Io, NoSpace, NotFound, ReadOnly,
    TooLarge, TooManyOpenFiles);
paths!(store_adapter::volume::memory: MemoryVolume, Staleness, Step, StepAnswer, StepFault,
    StepHook, StepOp, StepOutcome);
paths!(store_adapter::volume::memory::StepAnswer: Bytes, Done, Failed, Names, Number);
paths!(store_adapter::volume::memory::StepFault: Io, NoSpace, ReadOnly, TooManyOpenFiles);
paths!(store_adapter::volume::memory::StepOp: Allocate, CreateDirAll, CreateNew, List, Open,
    Read, ReadAt, Remove, RemoveDir, Rename, Size, Space, SyncData, SyncDir, WriteAt);
paths!(store_adapter::volume::memory::StepOutcome: Fail, FailAfter, FailPartly, Late, Proceed,
    Stop, StopAfter);
paths!(store_adapter::volume::owned: Area, Claim, Draft, OwnedError, OwnedFiles, PresentOwner);
paths!(store_adapter::volume::owned::Area: Broker, Controller, GroupSlot, Shard, TxnSlot);
paths!(store_adapter::volume::owned::OwnedError: Damaged, MaybeApplied, NotApplied, Stale);
paths!(store_adapter::volume::posix: PosixVolume);
paths!(store_adapter::volume::sum: SUM_LEN, WrongSum, add_sum, check_sum, with_sum);
members!(store_adapter::batch::Batch: assemble, bytes, header, parse, stamp, with_create_time,
    with_log_append_time);
members!(store_adapter::batch::BatchHeader: compression, delete_horizon, is_control,
    is_log_append_time, is_transactional, last_offset, last_sequence, reaches, read, to_bytes,
    total_len);
members!(store_adapter::batch::StampedBatch: head, header, records, to_bytes, total_len);
members!(store_adapter::blob::Batches: new);
members!(store_adapter::conformance::World: add, append, assert_fills, bounds, end, fill, killed,
    open, read, read_all, reopened, submit, trim, with_log);
members!(store_adapter::conformance::gate::GateVolume: after_sync, end, fail_at, fail_syncs,
    fill, go_on, has_come, has_stopped, new, shut, stop_at, stopped);
members!(store_adapter::control::EndTxnMarker: read, to_batch);
members!(store_adapter::fault::Fault: ALL);
members!(store_adapter::ids::BrokerId: from_name, name);
members!(store_adapter::ids::OwnerEpoch: single, single_name);
members!(store_adapter::ids::Sequence: plus);
members!(store_adapter::journal::FlushPolicy: durability);
members!(store_adapter::journal::JournalCounters: damaged_files);
members!(store_adapter::journal::JournalStore: new);
members!(store_adapter::journal::MemoryIndex: new);
members!(store_adapter::journal::OfflineShard: batches, behind, check, files, id, logs, read,
    segments);
members!(store_adapter::kv::OfflineKv: batches, check, files, id, lies_in, logs, read);
members!(store_adapter::memory::MemoryStore: another_handle, new, with_max_append);
members!(store_adapter::offline::StoredShard: batches, behind, check, files, id, layout, logs,
    read, segments);
members!(store_adapter::records::Record: headers);
members!(store_adapter::records::Records: new, unpacked);
members!(store_adapter::runtime::Env: real, uuid);
members!(store_adapter::runtime::Pace: after, new);
members!(store_adapter::runtime::TokioRuntime: current);
members!(store_adapter::runtime::Told: end, is_due);
members!(store_adapter::store::Commit: pair, ready);
members!(store_adapter::store::Op: log);
members!(store_adapter::store::Passed: last_offset, read);
members!(store_adapter::strict::StrictStore: another_handle, commits, leave_uncertain, new);
members!(store_adapter::volume::FileRange: is_empty, len, read, read_ahead, send);
members!(store_adapter::volume::Overlay: new);
members!(store_adapter::volume::Reserve: file_bytes_max, has_room_for, has_room_to_free,
    is_touched);
members!(store_adapter::volume::SpaceWatch: changes, hold_room, is_full, make_way, new, refused,
    syncs, watched, with_reserve);
members!(store_adapter::volume::VolumeError: is_not_found);
members!(store_adapter::volume::VolumePath: as_str, file_name, join, parent, root);
members!(store_adapter::volume::memory::MemoryVolume: fingerprint, late, mount, new, power_cut,
    run_late, set_total);
members!(store_adapter::volume::memory::StepOp: changes);
members!(store_adapter::volume::owned::Area: counts_claims, dir, epoch_text, name);
members!(store_adapter::volume::owned::Claim: abandon, area, begin, check, epoch, finish, forget,
    is_condemned, owner, put, read, remove, replace, volume, written);
members!(store_adapter::volume::owned::Draft: file);
members!(store_adapter::volume::owned::OwnedFiles: attach, claim_next, new, present_owner,
    take_over, volume);
members!(store_adapter::volume::posix::PosixVolume: root);

// Added by 48de67d.

paths!(admin_api: CurrentTls, Fault, FaultError, FaultRule, Faults, Options);
paths!(admin_api::FaultError: Invalid, TooMany);
paths!(admin_api::views: ClusterViews, ConfigEntry, DataViews, LedPartition, Record, Responder,
    Topic);
members!(admin_api::Fault: new);
members!(admin_api::FaultRule: new);
members!(admin_api::views::Record: marker, new);

paths!(coordinator::machine: acl);
paths!(coordinator::machine::acl: Acl, Acls, CLUSTER, Client, Operation, Pattern, Permission,
    Resource);
paths!(coordinator::machine::acl::Operation: All, Alter, AlterConfigs, ClusterAction, Create,
    CreateTokens, Delete, Describe, DescribeConfigs, DescribeTokens, IdempotentWrite, Read,
    TwoPhaseCommit, Write);
paths!(coordinator::machine::acl::Pattern: Literal, Prefixed);
paths!(coordinator::machine::acl::Permission: Allow, Deny);
paths!(coordinator::machine::acl::Resource: Cluster, DelegationToken, Group, Topic,
    TransactionalId, User);
paths!(coordinator::machine::group: consumer);
paths!(coordinator::machine::group::GroupType: Consumer);
paths!(coordinator::machine::group::consumer: Assignor, Beat, ConsumerConfig, ConsumerError,
    ConsumerGroup, Heartbeat, Member, Names, Partition, Partitions, Resolved, Revision, Roster,
    Subscription, Timing, Topics, Turn, by_topic);
paths!(coordinator::machine::group::consumer::Assignor: Range, Uniform);
paths!(coordinator::machine::group::consumer::ConsumerError: Classic, CommitWithoutEpoch,
    FencedMemberEpoch, Full, Group, StaleMemberEpoch, UnreleasedInstanceId, Unresolved);
paths!(coordinator::machine::txn: Trace, Traces, Written);
paths!(coordinator::service::cluster: Member, Membership, PEER_VERSION, Roster, Secret,
    SecurityView);
paths!(coordinator::service::cluster::StartError: CannotJoin, Store);
paths!(coordinator::service::groups: GROUP_CONFIGS_PREFIX);
paths!(coordinator::volume::format: Credential);
members!(coordinator::machine::acl::Acl: covers, new);
members!(coordinator::machine::acl::Acls: allow_some, decide, iter);
members!(coordinator::machine::acl::Operation: ALL, code, from_code);
members!(coordinator::machine::acl::Pattern: ALL, code, from_code);
members!(coordinator::machine::acl::Permission: ALL, code, from_code);
members!(coordinator::machine::acl::Resource: ALL, code, from_code);
members!(coordinator::machine::group::classic::DescribedMember: partitions);
members!(coordinator::machine::group::consumer::Assignor: name, named);
members!(coordinator::machine::group::consumer::ConsumerConfig: timing_of);
members!(coordinator::machine::group::consumer::ConsumerGroup: heartbeat, new, roster);
members!(coordinator::machine::group::consumer::Member: holds, is_classic);
members!(coordinator::machine::group::consumer::Roster: state);
members!(coordinator::machine::group::consumer::Timing: CONFIGS, values);
members!(coordinator::machine::group::consumer::Turn: new);
members!(coordinator::machine::producer::BatchMeta: imported);
members!(coordinator::machine::producer::ProducerStates: fail_tail, follows_redirected,
    has_queued, imported_txns, redirect);
members!(coordinator::machine::txn::Traces: begin, end, get, open);
members!(coordinator::service::cluster::Assignment: txn_slot);
members!(coordinator::service::cluster::ClusterNode: confirm_owner, follow_security,
    is_controller, is_current, is_shared, join, refresh, roster, secret, security,
    set_peer_address, start_with_id);
members!(coordinator::service::cluster::Member: is_live);
members!(coordinator::service::cluster::Membership: new);
members!(coordinator::service::cluster::Secret: bytes, new);
members!(coordinator::service::cluster::SecurityView: differs);
members!(coordinator::service::cluster::TopicIndex: partitions_by_shard);
members!(coordinator::service::groups::Groups: check_fetch, consumer_config, consumer_heartbeat,
    emptied, roster, start_with, trace);
members!(coordinator::service::groups::Offsets: assign, commit_by_epoch, held_slot);
members!(coordinator::service::txns::Txns: assign, visit_active);
members!(coordinator::volume::format::Credential: blank, find);

paths!(gateway: Fault, FaultError, FaultRule, Faults, import, sasl, scram);
paths!(gateway::api::ApiRequest: AlterUserScramCredentials, CreateAcls, DeleteAcls, DescribeAcls,
    DescribeClientQuotas, DescribeQuorum, DescribeUserScramCredentials, SaslAuthenticate,
    SaslHandshake);
paths!(gateway::api::ApiResponse: AlterUserScramCredentials, CreateAcls, DeleteAcls, DescribeAcls,
    DescribeClientQuotas, DescribeQuorum, DescribeUserScramCredentials, SaslAuthenticate,
    SaslHandshake);
paths!(gateway::boot: Sharing);
paths!(gateway::boot::StoreKind: Remote);
paths!(gateway::broker: PeerError, PeerTransport, fetch_session, txns);
paths!(gateway::broker::PeerError: NotSent, Unknown);
paths!(gateway::broker::fetch_session: Answered, FetchKey, FetchPlan, FetchSessions, FetchWish,
    SessionError, SessionRequest);
paths!(gateway::broker::txns: LocalMarkers, NodeHomes, QueuePasses, history, hold, ports,
    start_passes);
paths!(gateway::broker::txns::history: History, HistoryCounters, HistoryRead);
paths!(gateway::broker::txns::hold: Hold, Holds);
paths!(gateway::config: BrokerConfig, CleanerConfig, CompactionRules, Limits, RetentionRules,
    StoreKind, TimestampType, TopicRules, WHOLE, jaas, keystore, parse_properties, principal,
    read_text, topic_config, users);
paths!(gateway::config::jaas: parse);
paths!(gateway::config::keystore: Passwords, Store, read);
paths!(gateway::config::principal: Rules, subject);
paths!(gateway::config::topic_config: Applied, ConfigOp, TOPIC_KEYS, applied, applied_to_broker,
    change, check_change, keys, millionths, rules);
paths!(gateway::config::topic_config::keys: ConfigType, TOPIC_KEYS, TopicKey, Use, find,
    find_dynamic);
paths!(gateway::config::users: parse);
paths!(gateway::handlers: error_code);
paths!(gateway::handlers::error_code: NO_CONSUMER_PROTOCOL, append, delete_records, group,
    has_log_start, marker, no_topic, no_topic_in_metadata, not_in_txn, read, stage, topic, txn,
    txn_group, txn_of_broker, txn_offsets, unavailable_partition, undecided, validate,
    validate_has_log_start);
paths!(gateway::import: ABORT_TAG, ACKS, CONFIGS, COPIED_CONFIG, HOSTS_CONFIG, LOG_START_TAG,
    PROMOTED_CONFIG, SOURCE_CONFIG, VERSION);
paths!(gateway::metrics: Compacted, HistoryCounters, LogLimit, error_name);
paths!(gateway::sasl: Exchange, Step, Users);
paths!(gateway::sasl::Step: Challenge, Done, Failed);
paths!(gateway::scram: ITERATIONS, Scram, nonce);
paths!(gateway::scram::Scram: Sha256, Sha512);
members!(gateway::Gateway: faults);
members!(gateway::boot::Running: hand_over, join);
members!(gateway::boot::Sharing: new);
members!(gateway::broker::Broker: serve_peer);
members!(gateway::config::Origin: DEFAULT_FLAG);
members!(gateway::config::Settings: complete, of_listeners, shadowed);
members!(gateway::config::keystore::Store: add);
members!(gateway::config::principal::Rules: apply, parse);
members!(gateway::gateway::Builder: store);
members!(gateway::sasl::Exchange: new, step);
members!(gateway::scram::Scram: ALL, code, from_code, from_name, hash, keys, mask, name, salted,
    sign, upsertion);

paths!(store_adapter: postgres, remote, s3, server, tls);
paths!(store_adapter::batch: IMPORTED_EPOCH);
paths!(store_adapter::compression: Compression);
paths!(store_adapter::postgres: Postgres, PostgresConfig);
paths!(store_adapter::records: walk);
paths!(store_adapter::remote: Change, Claim, Engine, Head, Logs, RemoteStore, Round, Row, Span);
paths!(store_adapter::runtime: local);
paths!(store_adapter::runtime::local: FixedHost, Host, IdentityFile, LocalIdentity,
    MemoryIdentity, ProcHost);
paths!(store_adapter::s3: S3, S3Config);
paths!(store_adapter::server: Server);
paths!(store_adapter::server::Server: Postgres, S3);
paths!(store_adapter::store: Requests, Tally, offline);
paths!(store_adapter::store::offline: Finding, Layout, OfflineFile, OfflineLog, StoredShard,
    layouts);
paths!(store_adapter::tls: Verifier, provider);
paths!(store_adapter::volume::owned: fnv1a128);
members!(store_adapter::batch::Batch: imported);
members!(store_adapter::compression::Compression: batch, new, with_level);
members!(store_adapter::postgres::Postgres: new);
members!(store_adapter::remote::Head: new);
members!(store_adapter::remote::RemoteStore: inspect);
members!(store_adapter::remote::Row: new);
members!(store_adapter::runtime::Pace: of_bytes);
members!(store_adapter::s3::S3: new);
members!(store_adapter::server::Server: label, store);
members!(store_adapter::store::Requests: count, totals);
members!(store_adapter::tls::Verifier: new);
members!(store_adapter::volume::owned::Claim: replace_reusing);
members!(store_adapter::volume::owned::OwnedFiles: highest_claim, sync_dir);

// Added by e6f2165a.
enums!(admin_api: FaultError{Invalid(0 1) TooMany}[_]);
enums!(admin_api::views: NoPartition{UnknownTopic UnknownPartition Damaged Unavailable(0)});
enums!(coordinator::machine::acl: Operation{All Read Write Create Delete Alter Describe
    ClusterAction DescribeConfigs AlterConfigs IdempotentWrite CreateTokens DescribeTokens
    TwoPhaseCommit}[_], Pattern{Literal Prefixed}[_], Permission{Deny Allow}[_], Resource{Topic
    Group Cluster TransactionalId DelegationToken User}[_]);
enums!(coordinator::machine::group: GroupError{InvalidGroupId InvalidSessionTimeout UnknownMemberId
    IllegalGeneration InconsistentGroupProtocol RebalanceInProgress FencedInstanceId
    MemberIdRequired GroupMaxSizeReached NonEmptyGroup GroupIdNotFound SubscribedToTopic
    OffsetsTooLarge NotCoordinator CoordinatorLoading CoordinatorNotAvailable}, GroupType{Classic
    Consumer Share});
enums!(coordinator::machine::group::classic: ClassicState{Empty PreparingRebalance
    CompletingRebalance Stable Dead}, DelayedResponse{Join(0 1) Sync(0 1)},
    GroupEvent{Rebalancing(generation reason) Generation(generation members) Stable(generation)
    Empty(generation) Removed(member reason) Replaced(instance_id old new) Unassigned(generation
    members)}, Outcome<()>{Now(0) Parked(0)});
enums!(coordinator::machine::group::consumer: Assignor{Uniform Range}[_], ConsumerError{Group(0)
    FencedMemberEpoch StaleMemberEpoch UnreleasedInstanceId CommitWithoutEpoch Full(0) Classic(0)
    Unresolved(0)}[_]);
enums!(coordinator::machine::group::offsets: DecisionOutcome{With(0) EarlierOpen},
    OffsetLookup{Committed(0) None Unstable}, PrepareError{Unsettled TooLarge},
    Retention{EmptySince(0) Simple Stable(0) Changing}, StageError{Prepare(0) Decided StaleEpoch
    EarlierOpen TopicGone});
enums!(coordinator::machine::group::share: AckError{Invalid NotHeld}[_], OffsetReset{Earliest Latest
    ByDuration(0)}[_], SessionError{NotFound InvalidEpoch Full}[_], Updated{Opened(0 1) Saved Fenced
    NoGroup Full}[_], Update{Open(0) Save(0 1 2) Check(0)}[_]);
enums!(coordinator::machine::producer: MarkerVerdict{Append Durable Queued StaleEpoch
    CoordinatorFenced}, Verdict{Accept DuplicateDurable(0) DuplicateQueued(0) OutOfOrder StaleEpoch
    InvalidTxnState InvalidRecord});
enums!(coordinator::machine::producer::id_block: IdBlockError{BrokerId(0) Negative(0)
    Exhausted(0)});
enums!(coordinator::machine::quota: ByteRate{Producer Consumer}[_]);
enums!(coordinator::machine::txn: AddKind{Client(0) Implicit}, AddResult{InTxn(0) Missing(0)},
    AfterPersist<()>{Answer(0) Finish(0 1) AskAgain(0)}, Cause{Client NewSession Reaper Admin
    Finished Expired}, Decision<()>{Answer(0) Refuse(0) Persist(0 1) Wait(0 1) NeedsId},
    Destination{Here Broker(0) Deleted Unknown}, TxnError{InvalidRequest TooLarge
    InvalidTransactionTimeout ConcurrentTransactions ProducerFenced InvalidProducerEpoch
    InvalidTxnState InvalidProducerIdMapping UnknownServerError CoordinatorLoading
    CoordinatorNotAvailable NotCoordinator}, TxnState{Empty Ongoing PrepareCommit PrepareAbort
    CompleteCommit CompleteAbort});
enums!(coordinator::service::cluster: AuditError{Start(0) Unread(0)}, NameError{Empty Dots
    TooLong(0) IllegalCharacter(0) Reserved(0)}, NodeError{Fenced NotLeader Damaged(path why)
    Unavailable(0) Stopped}, NodeStatus{Running Fenced Stopped}, PartitionFile{Manifest(0)
    ProducerState(0) TxnIndex(0)}, StartError{VolumeMissing(remembered) OtherCluster(remembered
    found) NotEmpty(name) UnsupportedVersion(found) RunsAlready(broker host pid) NotAlone(broker
    host pid) CannotJoin(broker why) TakenOver NoRename(0) Damaged(path why) Volume(0) Identity(0)
    Store(0) Stopped}, TopicError{InvalidName(0) AlreadyExists(name) Collides(name existing)
    InvalidPartitions(asked max) TooManyPartitions(max) NotMorePartitions(have) ConfigsTooLarge(max)
    UnknownId(id) Damaged(name) NotController Unavailable(0) Stopped});
enums!(coordinator::service::fences: FenceFileError{Damaged(0) Unavailable(0)});
enums!(coordinator::service::groups: FetchedOffset{Committed(offset leader_epoch metadata) None
    Unstable}, FoundGroup{Named(0) Hashed(hash name)}, GroupFileError{Stale Damaged(0) NotApplied(0)
    MaybeApplied(0)}, Reply<()>{Now(0) Later(0)}, Route{Here(slot epoch) Broker(0) Nobody});
enums!(coordinator::service::marker_queue: QueueEntryStatus{Queued Done(0) Missing},
    QueueFileError{Stale Taken(found txn_seq) Waits Unavailable(0)}, ReconcileError{Txn(0)
    File(0)});
enums!(coordinator::service::producer_ids: BlockFileError{Unavailable(0) Damaged(0)},
    ProducerIdError{File(0) NotReady Stopped Exhausted(0)});
enums!(coordinator::service::txns: SlotFileError{Stale Damaged(0) NotApplied(0) MaybeApplied(0)},
    SlotState{Loading Damaged Elsewhere});
enums!(coordinator::volume::format: Health{Alive Draining Dead}, Role{Leader});
enums!(coordinator::volume::layout: OffsetsName{Group(0) Hashed(0)}, StateFile{Cluster Assignment
    Broker(0) ProducerIds(0) TopicDeleted(0) GroupOffsets(0) TxnSlot(0) TxnSlotPrevious(0)
    ProducerFences(0) MarkerQueue(0 1 2) MarkerDone(0 1 2 3) TxnHistory(0 1 2) TopicConfig(0)
    TopicId(0) Manifest(0 1) ProducerState(0 1) TxnIndex(0 1)});
enums!(gateway: StartError{Config(0) Bind(key address source) Volume(0) Boot(dir error)});
enums!(gateway::api: ApiRequest{Produce(0) Fetch(0) ListOffsets(0) Metadata(0) OffsetCommit(0)
    OffsetFetch(0) FindCoordinator(0) JoinGroup(0) Heartbeat(0) LeaveGroup(0) SyncGroup(0)
    DescribeGroups(0) ListGroups(0) SaslHandshake(0) ApiVersions(0) CreateTopics(0) DeleteTopics(0)
    DeleteRecords(0) InitProducerId(0) OffsetForLeaderEpoch(0) AddPartitionsToTxn(0)
    AddOffsetsToTxn(0) EndTxn(0) WriteTxnMarkers(0) TxnOffsetCommit(0) DescribeAcls(0) CreateAcls(0)
    DeleteAcls(0) DescribeConfigs(0) AlterConfigs(0) DescribeLogDirs(0) SaslAuthenticate(0)
    CreatePartitions(0) DeleteGroups(0) ElectLeaders(0) IncrementalAlterConfigs(0)
    AlterPartitionReassignments(0) ListPartitionReassignments(0) OffsetDelete(0)
    DescribeClientQuotas(0) AlterClientQuotas(0) DescribeUserScramCredentials(0)
    AlterUserScramCredentials(0) DescribeQuorum(0) UpdateFeatures(0) DescribeCluster(0)
    DescribeProducers(0) DescribeTransactions(0) ListTransactions(0) ConsumerGroupHeartbeat(0)
    ConsumerGroupDescribe(0) ListConfigResources(0) DescribeTopicPartitions(0)
    ShareGroupHeartbeat(0) ShareGroupDescribe(0) ShareFetch(0) ShareAcknowledge(0)
    DescribeShareGroupOffsets(0) AlterShareGroupOffsets(0) DeleteShareGroupOffsets(0)},
    ApiResponse{Produce(0) Fetch(0) ListOffsets(0) Metadata(0) OffsetCommit(0) OffsetFetch(0)
    FindCoordinator(0) JoinGroup(0) Heartbeat(0) LeaveGroup(0) SyncGroup(0) DescribeGroups(0)
    ListGroups(0) SaslHandshake(0) ApiVersions(0) CreateTopics(0) DeleteTopics(0) DeleteRecords(0)
    InitProducerId(0) OffsetForLeaderEpoch(0) AddPartitionsToTxn(0) AddOffsetsToTxn(0) EndTxn(0)
    WriteTxnMarkers(0) TxnOffsetCommit(0) DescribeAcls(0) CreateAcls(0) DeleteAcls(0)
    DescribeConfigs(0) AlterConfigs(0) DescribeLogDirs(0) SaslAuthenticate(0) CreatePartitions(0)
    DeleteGroups(0) ElectLeaders(0) IncrementalAlterConfigs(0) AlterPartitionReassignments(0)
    ListPartitionReassignments(0) OffsetDelete(0) DescribeClientQuotas(0) AlterClientQuotas(0)
    DescribeUserScramCredentials(0) AlterUserScramCredentials(0) DescribeQuorum(0) UpdateFeatures(0)
    DescribeCluster(0) DescribeProducers(0) DescribeTransactions(0) ListTransactions(0)
    ConsumerGroupHeartbeat(0) ConsumerGroupDescribe(0) ListConfigResources(0)
    DescribeTopicPartitions(0) ShareGroupHeartbeat(0) ShareGroupDescribe(0) ShareFetch(0)
    ShareAcknowledge(0) DescribeShareGroupOffsets(0) AlterShareGroupOffsets(0)
    DeleteShareGroupOffsets(0)}, CloseReason{UnsupportedVersion(key version) UnsupportedKey(0)
    Malformed(0) UnacknowledgedError(0) Over Internal}, Staged<()>{Now(0) Later(0) Parked(0) Silent
    Unsaid(0) Close(0)});
enums!(gateway::boot: BootError{Node(0) Shard(shard error)});
enums!(gateway::broker: PeerError{NotSent(0) Unknown(0)}[_], TopicError{InvalidName(0) Exists(0)
    Unknown TooManyPartitions(asked max) Damaged(0) NotMorePartitions(0) NoRoom(0) InvalidConfig(0)
    NotDynamic(0) NotController Unavailable(0)}, TopicLookupError{Unknown Damaged});
enums!(gateway::config: ConfigError{Value(key value origin allowed) File(path why) Override(0)
    Strict(0)}, FileFormat{Properties Toml}, LogFormat{Auto Pretty Json Logfmt}, Origin{Default
    File(0 1) Environment(0) Flag(0) Library}, StoreKind{Sled Kv(root) Memory
    Strict(uncertain_every) Remote(0)}, TimestampType{CreateTime LogAppendTime},
    UnusedReason{Ignored(0) Unknown(0)});
enums!(gateway::config::keys: Effect{Used Ignored(0)}, Kind{Int(min max) Ratio Rate Bool Text
    Choice(0) Any});
enums!(gateway::connection: Eviction{Idle Stuck Hoarding Dribbling});
enums!(gateway::fetch_session: SessionError{NotFound InvalidEpoch TopicIdMismatch});
enums!(gateway::frame: FrameError{Length(0) TooLarge(len max) Truncated Io(0)});
enums!(gateway::partition: AppendError{OutOfOrderSequence StaleEpoch InvalidTxnState InvalidRecord
    Unverified CoordinatorFenced NotLeader Settling Uncertain TimedOut TooLarge Full Storage(0)
    Offline(0)}, AppendTicket{Ready(0) Queued(0)}, Isolation{ReadUncommitted ReadCommitted},
    ReadError{OffsetOutOfRange FencedLeaderEpoch UnknownLeaderEpoch NotLeader Storage(0)},
    TrimError{OffsetOutOfRange NotLeader Unavailable(0) Storage(0)}, TxnStart{None Verified(0)
    Unverified});
enums!(gateway::partition::validate: CorruptBatch{Blob(0) Batch(0)}, InvalidRecord{Null Blob(0)
    BaseOffset(0) Control Count(count last_offset_delta) Codec(0) ProducerFields NoRecords Foreign
    Packed(0) Record(0) OffsetDelta(index offset_delta)}, Peek{Corrupt Transactional(producer_id
    producer_epoch) Plain}, RecordRejection{NullKey Timestamp(0) TimestampType},
    ValidateError{InvalidRecord(0) InvalidRecords(0) InvalidTimestamp(0) Corrupt(0) TooLarge(0 1)
    LargerThanSegment(0 1) UnsupportedCompression});
enums!(gateway::sasl: Step{Challenge(0) Done(0 1) Failed(0)}[_]);
enums!(gateway::scram: Scram{Sha256 Sha512}[_]);
enums!(gateway::topic_config: ConfigOp{Set(0) Delete Append(0) Subtract(0)});
enums!(gateway::topic_config::keys: ConfigType{Boolean String Int Short Long Double List Class
    Password}, Use{Rules(0) Fixed(0)});
enums!(gateway::wire::guard: GuardError{Truncated Count(0) Elements(0) Null StringLength(0) Text
    StructMarker(0) Varint TagSize(0) TagVersion(0) UnknownTags NegativeLengths});
enums!(gateway::wire::segment: Segment{Bytes(0) File(0)});
enums!(store_adapter::batch: BatchError{Truncated BadLength(0) Magic(0) Crc});
enums!(store_adapter::blob: BlobError{Empty Truncated BadLength(0) UnknownMagic(0) OldMagic(0)
    NoHeader(0) Zstd SeveralBatches});
enums!(store_adapter::compression: CompressionError{UnknownCodec(0) TooLarge(max) Damaged(0)});
enums!(store_adapter::fault: Fault{WindowBeforeCommit DuplicateEarly NoClaimCheck NoSecondSweep
    SnapshotUnchecked DirectoryNotSynced SyncNotAwaited RemovalNotAnnounced TailNotSynced
    BlockBeforeDurable OffsetBeforeDurable OffsetsNotRead WindowNotReplayed RejoinWithoutAbort
    NotVerified PrepareBeforeDurable MarkerRepeated DraftNotSynced JoinedNotWhole StagedInMemory
    FenceJudgesMarkers OwedDropped GateLeftOut UnreadShown OwedNotShown NewestNotKept OthersNotAsked
    SyncBeforeDurable}, Flaw{ReuseAcknowledged ShareAckBeforeDurable ShareLeaderUnconfirmed}[_]);
enums!(store_adapter::journal: FlushPolicy{Fsync Os}, IndexChange{Put(0 1) Remove(0)});
enums!(store_adapter::offline: Layout{Journal Kv}, StoredShard{Journal(0) Kv(0)});
enums!(store_adapter::rebuild: RebuildError{Batch(0) Unpack(0) Record(0)}, RebuildOutcome{Same
    Nothing Batch(0)});
enums!(store_adapter::records: RecordFault{Compressed Count(0) Length Field Varint HeaderCount
    HeaderKey LeftOver});
enums!(store_adapter::server: Server{Postgres(0) S3(0)}[_]);
enums!(store_adapter::store: AtomicScope{Log Topic Shard Store}, Durability{Memory OsCache Fsync
    Replicated}, FetchedBatch{Read(0) File(range last_offset)}, Op{Append(0) Trim(log epoch start)},
    Retained{Whole Nothing Batch(0)}, StoreError{Fenced EndMismatch(end) NotFound OutOfRange(start
    end) TooLarge(max) Unavailable(0) Uncertain(fenced) Full(path) Corrupt(path why) Offline(0)
    Unsupported(0)});
enums!(store_adapter::volume: Reserve{None Bytes(0) Part}, VolumeError{NotFound(path)
    AlreadyExists(path) NoSpace(path) ReadOnly(path) TooManyOpenFiles(path) TooLarge(path len max)
    Io(path what cause)}, VolumeStatus{Missing Usable NeedsRecovery(0)}[_]);
enums!(store_adapter::volume::memory: StepFault{Io NoSpace ReadOnly TooManyOpenFiles},
    StepOp{CreateNew Open Read Rename Remove RemoveDir List CreateDirAll SyncDir Space WriteAt
    ReadAt SyncData Allocate Size}, StepOutcome{Proceed Fail(0) FailAfter(0) FailPartly(bytes fault)
    Late(0) Stop StopAfter}, StepResult{Done Number(0) Bytes(0) Names(0) Failed(0)});
enums!(store_adapter::volume::owned: Area{TxnSlot(0) GroupSlot(0) Shard(0) Broker(0) Controller},
    OwnedError{Stale Damaged(path why) NotApplied(0) MaybeApplied(0)});
generic!([(a0: impl DoubleEndedIterator<Item = impl
    std::borrow::Borrow<store_adapter::volume::FileRange>> + Clone)]
    <store_adapter::volume::FileRange>::read_ahead_if_cold(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::bad_request(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::changed(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::conflict(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::forbidden(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::later(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::no_such(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::precondition_failed(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::resource_not_found(a0));
generic!([(a0: impl Into<String>)] <admin_api::Problem>::retry_later(a0));
generic!([(a0: impl Into<std::path::PathBuf>)] <store_adapter::local::IdentityFile>::new(a0));
generic!([(a0: impl Into<std::path::PathBuf>)] <store_adapter::volume::PosixVolume>::existing(a0));
generic!([(a0: impl Into<std::path::PathBuf>)] <store_adapter::volume::PosixVolume>::open(a0));
generic!([(a1: (std::ops::Range<i64>, impl Iterator<Item = std::ops::Range<i64>>))]
    <coordinator::machine::group::share::Window>::acquire(any(), a1, any(), any(), any()));
generic!([(a1: impl Fn(&str, Option<uuid::Uuid>) -> bool)]
    <coordinator::machine::group::offsets::OffsetBook>::purge(any(), a1));
generic!([(a1: impl Fn(&str, u64) -> bool)]
    <coordinator::machine::group::share::Window>::release(any(), a1, any()));
generic!([(a1: impl Fn(store_adapter::ids::ProducerId) -> bool)]
    <coordinator::machine::txn::Traces>::retain(any(), a1));
generic!([(a1: impl Into<String>)] <admin_api::Problem>::invalid(any(), a1));
generic!([(a1: impl Into<std::path::PathBuf>)] <gateway::Builder>::data_dir(any(), a1));
generic!([(a1: impl Into<std::path::PathBuf>)] <store_adapter::journal::SledIndex>::new(any(), a1));
generic!([(a1: impl IntoIterator<Item = (String, String)>)]
    <store_adapter::s3::S3Config>::parse(any(), a1));
generic!([(a1: impl IntoIterator<Item = coordinator::machine::group::consumer::Partition>)]
    <coordinator::service::groups::Groups>::by_name(any(), a1));
generic!([(a1: impl IntoIterator<Item = coordinator::machine::txn::Fence>)]
    <coordinator::service::fences::FenceTable>::raise(any(), a1));
generic!([(a1: impl store_adapter::remote::Engine)] <store_adapter::remote::RemoteStore>::new(any(),
    a1));
generic!([(a2: impl Fn(&str) -> Result<String, String>)]
    <store_adapter::postgres::PostgresConfig>::parse(any(), any(), a2));
generic!([(a2: impl Fn(&str) -> bool)] <coordinator::service::groups::Groups>::resolve(any(), any(),
    a2));
generic!([(a2: impl Fn(&str) -> bool)] <coordinator::service::groups::Groups>::resolve_regex(any(),
    any(), a2));
generic!([(a2: impl Fn(uuid::Uuid) -> bool)]
    <coordinator::service::txns::Txns>::forget_deleted(any(), any(), a2));
generic!([(a2: impl Into<String>)] <admin_api::Problem>::transaction(any(), any(), a2));
generic!([(a2: impl Into<String>)] <gateway::config::Settings>::invalid_value(any(), any(), a2));
generic!([(a2: impl Into<String>)] <gateway::config::Settings>::refuse(any(), any(), a2));
generic!([(a2: impl Into<std::path::PathBuf>)] <store_adapter::kv::KvStore>::new(any(), any(), a2,
    any()));
generic!([(a3: impl FnOnce() -> String)] <admin_api::client::KafkaClient>::add_api(any(), any(),
    any(), a3));
generic!([(a3: impl Future<Output = ()> + Send + 'static)] <admin_api::Options>::serve(any(), any(),
    any(), a3));
generic!([(a4: impl Fn(&str, Option<uuid::Uuid>) -> bool)]
    <coordinator::machine::group::offsets::OffsetBook>::fetch(any(), any(), any(), any(), a4));
generic!([(a4: impl Fn(uuid::Uuid) -> bool)]
    <coordinator::service::marker_queue::MarkerQueues>::reconcile(any(), any(), any(), any(), a4));
generic!([(a4: impl Fn(uuid::Uuid) -> bool)]
    <coordinator::service::marker_queue::MarkerQueues>::settle(any(), any(), any(), any(), a4));
generic!([(a5: impl Future<Output = ()> + Send + 'static)]
    <admin_api::Options>::serve_starting(any(), any(), any(), any(), any(), a5));
generic!([<'a>(a1: impl Iterator<Item = (&'a str, Option<f64>)>)]
    <coordinator::machine::quota::Alteration>::new(any(), a1));
generic!([<'a>(a3: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>)]
    <admin_api::views::Record>::set_contents(any(), any(), any(), a3));
generic!([<'a>(a3: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>, a4: impl FnOnce() ->
    admin_api::views::Record)] <admin_api::views::Scan>::offer(any(), any(), any(), a3, a4));
generic!([<R: Send + 'static, S: Send + 'static>(a1: impl FnOnce(R) -> S + Send + 'static)]
    <gateway::api::Staged<R>>::map::<S>(any(), a1));
generic!([<R: Send + 'static>(a1: impl FnOnce(&mut
    std::collections::BTreeSet<coordinator::machine::acl::Acl>) -> R + Send + 'static)]
    <coordinator::service::cluster::ClusterNode>::change_acls::<R>(any(), a1));
generic!([<R: Send + 'static>(a1: impl FnOnce(&mut
    std::collections::BTreeSet<coordinator::volume::format::Credential>) -> R + Send + 'static)]
    <coordinator::service::cluster::ClusterNode>::change_credentials::<R>(any(), a1));
generic!([<R>(a1: impl FnOnce(&coordinator::machine::producer::ProducerStates) -> R)]
    <gateway::partition::Partition>::look::<R>(any(), a1));
generic!([<R>(a1: impl FnOnce(&coordinator::machine::producer::ProducerStates) -> R)]
    <gateway::partition::Partition>::with_producers::<R>(any(), a1));
generic!([<R>(a2: impl FnMut(&std::sync::Arc<str>, &coordinator::machine::txn::TxnEntry) ->
    Option<R>)] <coordinator::service::txns::Txns>::list::<R>(any(), any(), a2));
generic!([<R>(a3: impl FnOnce(&mut coordinator::service::groups::CellState,
    coordinator::machine::group::Now) -> (R, coordinator::machine::group::classic::Effects))]
    <coordinator::service::groups::Groups>::decide::<R>(any(), any(), any(), a3));
generic!([<S: gateway::api::ApiService>()] <gateway::layers::dispatch::Dispatch<S>>::new(any()));
generic!([<T: TryFrom<i64>>()] <gateway::config::Settings>::number::<T>(any(), any()));
generic!([<T>()] <coordinator::machine::group::share::Sessions<T>>::advance(any(), any(), any(),
    any()));
generic!([<T>()] <coordinator::machine::group::share::Sessions<T>>::close(any(), any()));
generic!([<T>()] <coordinator::machine::group::share::Sessions<T>>::get(any(), any()));
generic!([<T>()] <coordinator::machine::group::share::Sessions<T>>::open(any(), any(), any(),
    any()));
impl admin_api::Faults for Pinned {
    fn add(&self, _: admin_api::FaultRule) -> Result<admin_api::Fault, admin_api::FaultError> {
        any() }
    fn remove(&self, _: u64) -> bool { any() }
    fn list(&self) -> Vec<admin_api::Fault> { any() } }
impl admin_api::TxnViews for Pinned {
    fn now_ms(&self) -> i64 { any() }
    fn sleep(&self, _: std::time::Duration) -> BoxFuture<'static, ()> { any() }
    fn work(&self, _: admin_api::views::Job) -> bool { any() }
    fn spawn(&self, _: BoxFuture<'static, ()>) { any() }
    fn broker(&self) -> i32 { any() }
    fn kafka_address(&self) -> String { any() }
    fn kafka_code(&self, _: coordinator::machine::txn::TxnError) -> admin_api::views::KafkaCode {
        any() }
    fn id_pattern(&self, _: &str) -> Result<admin_api::views::IdPattern, String> { any() }
    fn slot_of(&self, _: &str) -> u32 { any() }
    fn visit(&self, _: &mut dyn FnMut(&std::sync::Arc<str>, &coordinator::machine::txn::TxnEntry))
        -> Vec<coordinator::service::txns::SlotGap> { any() }
    fn transaction(&self, _: &str) -> Result<Option<coordinator::machine::txn::TxnEntry>,
        coordinator::machine::txn::TxnError> { any() }
    fn history<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<admin_api::views::HistoryView,
        String>> { any() }
    fn partition(&self, _: &str, _: i32, _: admin_api::views::ProducerVisitor<'_>) ->
        Result<admin_api::views::PartitionView, admin_api::views::NoPartition> { any() }
    fn bounds(&self, _: &str, _: i32) -> Option<admin_api::views::Bounds> { any() }
    fn held_back(&self, _: usize) -> (Vec<(String, i32)>, usize) { any() }
    fn group(&self, _: &str) ->
        Result<Option<std::sync::Arc<coordinator::machine::group::offsets::OffsetTable>>,
        coordinator::machine::group::GroupError> { any() } }
impl admin_api::Views for Pinned {
    fn live(&self) -> Result<(), String> { any() }
    fn checks(&self) -> Vec<admin_api::Check> { any() }
    fn metrics(&self) -> Result<String, String> { any() } }
impl admin_api::views::ClusterViews for Pinned {
    fn node(&self) -> &coordinator::service::cluster::ClusterNode { any() }
    fn unreachable(&self) -> std::collections::BTreeMap<i32, String> { any() }
    fn ask(&self, _: i32, _: String, _: std::time::Duration) -> BoxFuture<'_, Result<String,
        String>> { any() }
    fn respond_with(&self, _: std::sync::Weak<admin_api::views::Responder>) { any() } }
impl admin_api::views::DataViews for Pinned { }
impl admin_api::views::ExternalViews for Pinned {
    fn status(&self) -> std::sync::Arc<admin_api::views::PollStatus> { any() }
    fn allows_actions(&self) -> bool { any() }
    fn refresh(&self) -> BoxFuture<'_, ()> { any() }
    fn coordinator(&self, _: &str) -> Option<i32> { any() }
    fn leader(&self, _: &str, _: i32) -> Option<i32> { any() }
    fn groups(&self) -> std::sync::Arc<std::collections::BTreeMap<String,
        std::sync::Arc<admin_api::views::ExternalGroup>>> { any() }
    fn history_since_ms(&self) -> Result<i64, String> { any() }
    fn producers<'a>(&'a self, _: (&'a str, i32)) -> BoxFuture<'a,
        Result<std::collections::BTreeMap<i64, coordinator::machine::producer::ProducerEntry>,
        admin_api::Problem>> { any() }
    fn describe<'a>(&'a self, _: &'a mut [admin_api::views::Topic]) -> BoxFuture<'a, Option<String>>
        { any() }
    fn broker_config(&self) -> BoxFuture<'_, Result<Vec<admin_api::views::ConfigEntry>,
        admin_api::Problem>> { any() }
    fn is_staged<'a>(&'a self, _: &'a str, _: Vec<(String, i32)>) -> BoxFuture<'a, Result<bool,
        admin_api::Problem>> { any() }
    fn fence<'a>(&'a self, _: &'a str, _: &'a coordinator::machine::txn::TxnEntry) -> BoxFuture<'a,
        Result<&'static str, admin_api::Problem>> { any() } }
impl coordinator::machine::group::consumer::Topics for Pinned {
    fn revision(&self) -> coordinator::machine::group::consumer::Revision { any() }
    fn find(&self, _: &str) -> Option<(uuid::Uuid, u32)> { any() }
    fn name(&self, _: uuid::Uuid) -> Option<std::sync::Arc<str>> { any() } }
impl coordinator::service::fences::FenceFiles for Pinned {
    fn own(&self) -> BoxFuture<'_, Result<coordinator::volume::format::FencesFile,
        coordinator::service::fences::FenceFileError>> { any() }
    fn replace<'a>(&'a self, _: &'a coordinator::volume::format::FencesFile) -> BoxFuture<'a,
        Result<(), coordinator::service::fences::FenceFileError>> { any() }
    fn others(&self) -> BoxFuture<'_, Vec<(store_adapter::ids::BrokerId,
        std::sync::Arc<coordinator::volume::format::FencesFile>)>> { any() } }
impl coordinator::service::fences::LastUse for Pinned {
    fn last_use(&self, _: &std::collections::BTreeSet<store_adapter::ids::ProducerId>) ->
        Option<std::collections::BTreeMap<store_adapter::ids::ProducerId, i64>> { any() } }
impl coordinator::service::groups::GroupFiles for Pinned {
    fn claim(&self, _: u32, _: store_adapter::ids::OwnerEpoch) -> BoxFuture<'_,
        Result<Vec<coordinator::service::groups::FoundGroup>,
        coordinator::service::groups::GroupFileError>> { any() }
    fn list(&self) -> BoxFuture<'_, Result<Vec<coordinator::service::groups::FoundGroup>,
        coordinator::service::groups::GroupFileError>> { any() }
    fn identify<'a>(&'a self, _: u32, _: &'a str) -> BoxFuture<'a, Result<Option<String>,
        coordinator::service::groups::GroupFileError>> { any() }
    fn read<'a>(&'a self, _: u32, _: &'a str) -> BoxFuture<'a,
        Result<Option<coordinator::volume::format::GroupOffsetsFile>,
        coordinator::service::groups::GroupFileError>> { any() }
    fn remove<'a>(&'a self, _: u32, _: &'a str) -> BoxFuture<'a, Result<(),
        coordinator::service::groups::GroupFileError>> { any() }
    fn replace<'a>(&'a self, _: u32, _: &'a str, _: coordinator::volume::format::GroupOffsetsFile)
        -> BoxFuture<'a, Result<(), coordinator::service::groups::GroupFileError>> { any() } }
impl coordinator::service::groups::GroupRouting for Pinned {
    fn route(&self, _: &str) -> coordinator::service::groups::Route { any() } }
impl coordinator::service::marker_queue::QueueFiles for Pinned {
    fn put<'a>(&'a self, _: coordinator::service::marker_queue::QueueName, _: &'a
        coordinator::volume::format::MarkerQueueFile) -> BoxFuture<'a, Result<(),
        coordinator::service::marker_queue::QueueFileError>> { any() }
    fn received(&self) -> BoxFuture<'_,
        Result<Vec<coordinator::service::marker_queue::ReceivedEntry>,
        coordinator::service::marker_queue::QueueFileError>> { any() }
    fn done<'a>(&'a self, _: &'a coordinator::service::marker_queue::ReceivedEntry) -> BoxFuture<'a,
        Result<(), coordinator::service::marker_queue::QueueFileError>> { any() }
    fn look<'a>(&'a self, _: coordinator::service::marker_queue::QueueName, _: u64, _: &'a
        coordinator::volume::format::MarkerQueueFile) -> BoxFuture<'a,
        Result<coordinator::service::marker_queue::QueueEntryStatus,
        coordinator::service::marker_queue::QueueFileError>> { any() }
    fn remove_done(&self, _: coordinator::service::marker_queue::QueueName, _: u64) -> BoxFuture<'_,
        Result<(), coordinator::service::marker_queue::QueueFileError>> { any() }
    fn all(&self) -> BoxFuture<'_, Result<Vec<coordinator::service::marker_queue::ListedFile>,
        coordinator::service::marker_queue::QueueFileError>> { any() }
    fn remove<'a>(&'a self, _: &'a coordinator::service::marker_queue::ListedFile) -> BoxFuture<'a,
        Result<(), coordinator::service::marker_queue::QueueFileError>> { any() } }
impl coordinator::service::producer_ids::BlockFile for Pinned {
    fn read(&self) -> BoxFuture<'_, Result<i64, coordinator::service::producer_ids::BlockFileError>>
        { any() }
    fn reserve(&self, _: i64) -> BoxFuture<'_, Result<(),
        coordinator::service::producer_ids::BlockFileError>> { any() } }
impl coordinator::service::txns::FenceSink for Pinned {
    fn ready(&self) -> coordinator::service::txns::PortFuture<'_> { any() }
    fn publish(&self, _: Vec<coordinator::machine::txn::Fence>) ->
        coordinator::service::txns::PortFuture<'_> { any() } }
impl coordinator::service::txns::GroupDecisions for Pinned {
    fn decide(&self, _: coordinator::machine::txn::Groups, _:
        coordinator::machine::group::offsets::TxnEnd) -> coordinator::service::txns::PortFuture<'_>
        { any() } }
impl coordinator::service::txns::HistorySink for Pinned {
    fn record(&self, _: u32, _: &str, _: &coordinator::machine::txn::Transition) { any() } }
impl coordinator::service::txns::MarkerQueue for Pinned {
    fn enqueue(&self, _: store_adapter::ids::BrokerId, _: store_adapter::ids::ProducerEpoch, _:
        coordinator::volume::format::MarkerQueueFile) -> coordinator::service::txns::PortFuture<'_>
        { any() } }
impl coordinator::service::txns::MarkerSink for Pinned {
    fn write(&self, _: coordinator::machine::txn::Dispatch, _: i32) ->
        coordinator::service::txns::PortFuture<'_> { any() } }
impl coordinator::service::txns::OwnerLookup for Pinned {
    fn partition(&self, _: &str, _: Option<uuid::Uuid>, _: i32) ->
        coordinator::machine::txn::Destination { any() }
    fn group(&self, _: &str) -> coordinator::machine::txn::Destination { any() } }
impl coordinator::service::txns::ProducerIdSource for Pinned {
    fn next_id(&self) -> BoxFuture<'_, Result<store_adapter::ids::ProducerId,
        coordinator::service::producer_ids::ProducerIdError>> { any() } }
impl coordinator::service::txns::SlotFiles for Pinned {
    fn claim(&self, _: u32, _: store_adapter::ids::OwnerEpoch) -> BoxFuture<'_,
        Result<coordinator::volume::format::TxnSlotFile, coordinator::service::txns::SlotFileError>>
        { any() }
    fn load(&self, _: u32) -> BoxFuture<'_, Result<coordinator::volume::format::TxnSlotFile,
        coordinator::service::txns::SlotFileError>> { any() }
    fn check(&self, _: u32) -> BoxFuture<'_, Result<(), coordinator::service::txns::SlotFileError>>
        { any() }
    fn replace(&self, _: u32, _: coordinator::volume::format::SlotText) -> BoxFuture<'_, Result<(),
        coordinator::service::txns::SlotFileError>> { any() } }
impl coordinator::volume::format::Format for Pinned {
    const LEN_MAX: u64 = 0; }
impl gateway::api::ApiService for Pinned {
    fn call(&self, _: gateway::api::RequestContext, _: gateway::api::ApiRequest) ->
        BoxFuture<'static, gateway::api::Staged<gateway::api::ApiResponse>> { any() } }
impl gateway::broker::Catalogue for Pinned {
    fn topics(&self) -> Vec<gateway::broker::CatalogueTopic> { any() }
    fn create<'a>(&'a self, _: &'a str, _: u32, _: std::collections::BTreeMap<String, String>) ->
        BoxFuture<'a, Result<gateway::broker::CatalogueTopic, gateway::broker::TopicError>> { any()
        }
    fn check(&self, _: &str, _: u32) -> Result<(), gateway::broker::TopicError> { any() }
    fn alter_configs(&self, _: uuid::Uuid, _: std::collections::BTreeMap<String, String>) ->
        BoxFuture<'_, Result<gateway::broker::CatalogueTopic, gateway::broker::TopicError>> { any()
        }
    fn add_partitions(&self, _: uuid::Uuid, _: u32) -> BoxFuture<'_,
        Result<gateway::broker::CatalogueTopic, gateway::broker::TopicError>> { any() }
    fn check_more_partitions(&self, _: uuid::Uuid, _: u32) -> Result<(),
        gateway::broker::TopicError> { any() }
    fn delete(&self, _: uuid::Uuid) -> BoxFuture<'_, Result<(), gateway::broker::TopicError>> {
        any() }
    fn features(&self) -> std::sync::Arc<coordinator::service::cluster::FinalizedFeatures> { any() }
    fn finalize(&self, _: coordinator::service::cluster::Levels) -> BoxFuture<'_, Result<(),
        gateway::broker::TopicError>> { any() }
    fn broker_configs(&self) -> std::sync::Arc<coordinator::service::cluster::BrokerConfigs> { any()
        }
    fn alter_broker_configs(&self, _: String, _: coordinator::service::cluster::Configs) ->
        BoxFuture<'_, Result<(), gateway::broker::TopicError>> { any() }
    fn valid_name(&self, _: &str) -> bool { any() }
    fn is_deleted(&self, _: uuid::Uuid) -> bool { any() }
    fn is_damaged(&self, _: &str) -> bool { any() }
    fn shards(&self) -> Vec<(store_adapter::ids::ShardId, store_adapter::ids::OwnerEpoch)> { any() }
    fn changes(&self) -> futures_util::stream::BoxStream<'static, ()> { any() } }
impl gateway::broker::PeerTransport for Pinned {
    fn call(&self, _: &coordinator::service::cluster::ClusterNode, _:
        &coordinator::service::cluster::Member, _: bytes::Bytes) -> BoxFuture<'static,
        Result<bytes::Bytes, gateway::broker::PeerError>> { any() } }
impl gateway::broker::Peers for Pinned {
    fn verify_partitions(&self, _: &str, _: coordinator::machine::txn::Session, _:
        &[coordinator::machine::txn::RequestedPartition]) -> BoxFuture<'static,
        Result<coordinator::machine::txn::VerifyResult, coordinator::machine::txn::TxnError>> {
        any() }
    fn add_partitions(&self, _: &str, _: coordinator::machine::txn::Session, _:
        &[coordinator::machine::txn::RequestedPartition], _:
        Option<&coordinator::machine::txn::Client>) -> BoxFuture<'static,
        Result<coordinator::machine::txn::AddResult, coordinator::machine::txn::TxnError>> { any() }
    fn verify_group(&self, _: &str, _: coordinator::machine::txn::Session, _: &str) ->
        BoxFuture<'static, Result<Option<u64>, coordinator::machine::txn::TxnError>> { any() }
    fn undecided(&self, _: &std::collections::BTreeSet<store_adapter::ids::ProducerId>) ->
        BoxFuture<'static, Result<coordinator::service::txns::PendingMarkerReport,
        coordinator::machine::txn::TxnError>> { any() }
    fn add_groups(&self, _: &str, _: coordinator::machine::txn::Session, _: &std::sync::Arc<str>, _:
        Option<&coordinator::machine::txn::Client>) -> BoxFuture<'static,
        Result<coordinator::machine::txn::AddResult, coordinator::machine::txn::TxnError>> { any() }
        }
impl gateway::partition::SnapshotFiles for Pinned {
    fn read(&self, _: store_adapter::ids::LogId) -> BoxFuture<'_,
        Option<coordinator::volume::format::RestoredState>> { any() }
    fn write(&self, _: gateway::partition::PartitionSnapshot) -> BoxFuture<'_, Result<(), String>> {
        any() } }
impl store_adapter::conformance::Harness for Pinned {
    fn env(&self) -> store_adapter::runtime::Env { any() }
    fn broker(&self) -> std::sync::Arc<dyn store_adapter::store::LogStore> { any() }
    fn kill(&self, _: &std::sync::Arc<dyn store_adapter::store::LogStore>) -> bool { any() }
    fn power_cut(&self, _: u64) -> bool { any() }
    fn syncs(&self) -> Option<u64> { any() } }
impl store_adapter::journal::IndexStore for Pinned {
    fn open(&self) -> BoxFuture<'_, Result<(), store_adapter::journal::IndexError>> { any() }
    fn scan(&self, _: &[u8]) -> Result<Vec<(bytes::Bytes, bytes::Bytes)>,
        store_adapter::journal::IndexError> { any() }
    fn apply(&self, _: &[store_adapter::journal::IndexChange]) -> Result<(),
        store_adapter::journal::IndexError> { any() } }
impl store_adapter::local::Host for Pinned {
    fn name(&self) -> String { any() }
    fn boot_id(&self) -> String { any() }
    fn pid(&self) -> u32 { any() }
    fn start_time(&self) -> u64 { any() }
    fn is_running(&self, _: u32, _: u64) -> bool { any() } }
impl store_adapter::local::LocalIdentity for Pinned {
    fn read(&self) -> std::io::Result<Option<String>> { any() }
    fn write(&self, _: &str) -> std::io::Result<()> { any() } }
impl store_adapter::remote::Engine for Pinned {
    fn claim(&self, _: store_adapter::remote::Claim) -> store_adapter::store::StoreFuture<'_, (i64,
        store_adapter::remote::Logs)> { any() }
    fn commit<'a>(&'a self, _: &'a store_adapter::remote::GroupCommit) ->
        store_adapter::store::StoreFuture<'a, ()> { any() }
    fn fetch(&self, _: store_adapter::remote::RowSpan) -> store_adapter::store::StoreFuture<'_,
        Vec<store_adapter::remote::Row>> { any() }
    fn sweep(&self, _: store_adapter::ids::ShardId) -> store_adapter::store::StoreFuture<'_, bool> {
        any() } }
impl store_adapter::runtime::Clock for Pinned {
    fn wall_ms(&self) -> i64 { any() }
    fn monotonic(&self) -> std::time::Duration { any() }
    fn sleep(&self, _: std::time::Duration) -> BoxFuture<'static, ()> { any() } }
impl store_adapter::runtime::Random for Pinned {
    fn next_u64(&self) -> u64 { any() } }
impl store_adapter::runtime::Runtime for Pinned {
    fn spawn(&self, _: &str, _: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> { any() }
    fn spawn_io(&self, _: &str, _: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> { any() } }
impl store_adapter::store::CompactionFilter for Pinned {
    fn sift(&self, _: &store_adapter::store::StoredBatch) -> store_adapter::store::Retained { any()
        } }
impl store_adapter::store::LogStore for Pinned {
    fn caps(&self) -> store_adapter::store::Caps { any() }
    fn open_shard(&self, _: store_adapter::ids::ShardId, _: store_adapter::ids::OwnerEpoch) ->
        store_adapter::store::StoreFuture<'_, store_adapter::store::ShardInfo> { any() }
    fn check_shard(&self, _: store_adapter::ids::ShardId) -> Result<(),
        store_adapter::store::StoreError> { any() }
    fn create<'a>(&'a self, _: store_adapter::ids::LogId, _: &'a str, _:
        store_adapter::ids::ShardId) -> store_adapter::store::StoreFuture<'a, ()> { any() }
    fn delete(&self, _: uuid::Uuid) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn list(&self) -> store_adapter::store::StoreFuture<'_, Vec<store_adapter::store::LogInfo>> {
        any() }
    fn acquire(&self, _: store_adapter::ids::LogId, _: store_adapter::ids::LeaderEpoch) ->
        store_adapter::store::StoreFuture<'_, store_adapter::store::LogState> { any() }
    fn submit(&self, _: Vec<store_adapter::store::Op>) -> store_adapter::store::Commit { any() }
    fn read_within(&self, _: store_adapter::ids::LogId, _: i64, _: usize, _: i64) ->
        store_adapter::store::StoreFuture<'_, Vec<store_adapter::store::StoredBatch>> { any() }
    fn read(&self, _: store_adapter::ids::LogId, _: i64, _: usize, _: i64) ->
        store_adapter::store::StoreFuture<'_, Vec<store_adapter::store::StoredBatch>> { any() }
    fn find_time(&self, _: store_adapter::ids::LogId, _: i64, _: i64) ->
        store_adapter::store::StoreFuture<'_, Option<store_adapter::store::StoredBatch>> { any() }
    fn pieces(&self, _: store_adapter::ids::LogId, _: i64, _: u64) ->
        store_adapter::store::StoreFuture<'_, Vec<store_adapter::store::BatchRange>> { any() }
    fn size(&self, _: store_adapter::ids::LogId) -> Option<store_adapter::store::Size> { any() }
    fn bounds(&self, _: store_adapter::ids::LogId) -> Option<store_adapter::store::Bounds> { any() }
    fn watch(&self, _: store_adapter::ids::LogId) ->
        Option<tokio::sync::watch::Receiver<store_adapter::store::Bounds>> { any() }
    fn close(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() } }
impl store_adapter::volume::Database for Pinned {
    fn replace_if<'a>(&'a self, _: &'a store_adapter::volume::VolumePath, _: bytes::Bytes, _: &'a
        store_adapter::volume::VolumePath, _: Option<bytes::Bytes>) ->
        store_adapter::volume::VolumeFuture<'a, bool> { any() } }
impl store_adapter::volume::ServerVolume for Pinned {
    fn status(&self) -> store_adapter::store::StoreFuture<'_, store_adapter::volume::VolumeStatus> {
        any() }
    fn attach(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn begin_recovery(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn end_recovery(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn rolled_back(&self) -> BoxFuture<'_, String> { any() } }
impl store_adapter::volume::Volume for Pinned {
    fn create_new<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, std::sync::Arc<dyn
        store_adapter::volume::VolumeFile>> { any() }
    fn open<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, std::sync::Arc<dyn
        store_adapter::volume::VolumeFile>> { any() }
    fn open_write<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, std::sync::Arc<dyn
        store_adapter::volume::VolumeFile>> { any() }
    fn read<'a>(&'a self, _: &'a store_adapter::volume::VolumePath, _: u64) ->
        store_adapter::volume::VolumeFuture<'a, bytes::Bytes> { any() }
    fn rename<'a>(&'a self, _: &'a store_adapter::volume::VolumePath, _: &'a
        store_adapter::volume::VolumePath) -> store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn remove<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn remove_dir<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn list<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, Vec<store_adapter::volume::DirEntry>> { any() }
    fn create_dir_all<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn sync_dir<'a>(&'a self, _: &'a store_adapter::volume::VolumePath) ->
        store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn space(&self) -> store_adapter::volume::VolumeFuture<'_, store_adapter::volume::Space> { any()
        } }
impl store_adapter::volume::VolumeFile for Pinned {
    fn write_at<'a>(&'a self, _: u64, _: &'a [bytes::Bytes]) ->
        store_adapter::volume::VolumeFuture<'a, ()> { any() }
    fn read_at(&self, _: u64, _: usize) -> store_adapter::volume::VolumeFuture<'_, bytes::Bytes> {
        any() }
    fn sync_data(&self) -> store_adapter::volume::VolumeFuture<'_, ()> { any() }
    fn allocate(&self, _: u64) -> store_adapter::volume::VolumeFuture<'_, ()> { any() }
    fn size(&self) -> store_adapter::volume::VolumeFuture<'_, u64> { any() }
    fn range(&self, _: u64, _: usize) -> Option<store_adapter::volume::FileRange> { any() } }
impl store_adapter::volume::memory::StepHook for Pinned {
    fn before(&self, _: &store_adapter::volume::memory::Step) -> BoxFuture<'static,
        store_adapter::volume::memory::StepOutcome> { any() } }
members!(Pinned as admin_api::TxnViews: abort, clients, cluster, data, external, faults, fences,
    hold, holds, id_blocks, is_proxy, marker_queue, reap, reconcile, release, visit_active,
    why_stuck);
members!(Pinned as admin_api::views::DataViews: abort_hanging, commit_offsets, config, events,
    groups, led, offset_at, outcomes, poll_ages, records, scan, setting, sizes, topic, topic_names,
    trace);
members!(Pinned as coordinator::service::fences::FenceFiles: id_floor);
members!(Pinned as coordinator::service::groups::GroupRouting: cluster, is_current);
members!(Pinned as coordinator::service::txns::HistorySink: completed);
members!(Pinned as coordinator::service::txns::OwnerLookup: is_current);
members!(Pinned as coordinator::volume::format::Format: check);
members!(Pinned as gateway::broker::Catalogue: assignment_version, node);
members!(Pinned as store_adapter::local::Host: pid_namespace);
members!(Pinned as store_adapter::remote::Engine: attach, cluster_id, inspect, interval,
    is_transient, last_commit, limits_requests, locate, release, requests);
members!(Pinned as store_adapter::store::CompactionFilter: sift_behind_unsifted, stands);
members!(Pinned as store_adapter::store::LogStore: attach, close_shard, parts, pass_on, read_dense,
    read_through, requests, rewrite, settled);
members!(Pinned as store_adapter::volume::Volume: create_private, database, is_local, link, recycle,
    swap);
members!(Pinned as store_adapter::volume::VolumeFile: make_private, occupy, write_for_sync);
members!(Pinned as store_adapter::volume::memory::StepHook: after);
members!(admin_api::AuditLog: record_kafka_request);
members!(admin_api::Tokens: new, set_admin, set_readers);
members!(admin_api::views::ExternalGroup: is_share);
members!(admin_api::views::Scan: count_bytes, is_done, wants_batch);
members!(coordinator::machine::group::classic::ClassicGroup: mark_dead);
members!(coordinator::machine::group::consumer::CallContext: new);
members!(coordinator::machine::group::consumer::Member: owned_partitions);
members!(coordinator::machine::group::offsets::LastDecision: covers);
members!(coordinator::machine::group::offsets::OffsetBook: has_decisions, is_completed, is_in_sync,
    last_change, on_read, on_write_failed, on_write_succeeded, on_write_uncertain, record_existence,
    record_membership, working);
members!(coordinator::machine::group::offsets::OffsetTable: is_group_absent, last_decisions);
members!(coordinator::machine::group::share::Claim: new, records_left, remainder);
members!(coordinator::machine::group::share::Progress: lag);
members!(coordinator::machine::group::share::Rules: keeps_sessions_alive);
members!(coordinator::machine::group::share::ShareConfig: CHOICES, NUMBERS, allows, rules);
members!(coordinator::machine::group::share::ShareGroup: ASSIGNOR, assignment, progress, started,
    state, topic_ids);
members!(coordinator::machine::group::share::Window: acknowledge, advance, available, is_held, new,
    next_expiry, take_unsaved, undo, validate);
members!(coordinator::machine::producer::BatchMetadata: last_offset, of);
members!(coordinator::machine::producer::ProducerEntry: is_expired);
members!(coordinator::machine::producer::ProducerStates: follows_reuse, follows_unwritten,
    inherit_rejections, record_rejection, record_unwritten, resolve_reuse, reuses_aborted,
    validate_marker);
members!(coordinator::machine::producer::TxnIndex: aborted, all_aborted, first_open, open);
members!(coordinator::machine::producer::Window: batches, find, last_seq, push);
members!(coordinator::machine::quota::Alteration: apply);
members!(coordinator::machine::quota::ByteRate: ALL, key);
members!(coordinator::machine::quota::Quota: values);
members!(coordinator::machine::quota::Quotas: has, iter, limit);
members!(coordinator::machine::txn::Dispatch: pending_decision);
members!(coordinator::machine::txn::PendingWork: is_empty, shared_with);
members!(coordinator::machine::txn::TxnEntry: awaits_markers, has_pending_work);
members!(coordinator::service::cluster::ClusterNode: broker_older_than, change_quotas,
    corrupt_files, finalize_features, leader_epoch, report_corruption, write_failure);
members!(coordinator::service::cluster::CorruptionLog: is_empty, len, list);
members!(coordinator::service::cluster::StoreContents: add_batch, add_commit, add_log,
    add_open_transaction, add_shard, add_unmarked);
members!(coordinator::service::cluster::TopicIndex: corrupt_names, is_corrupt);
members!(coordinator::service::fences::FenceTable: predates_recovery);
members!(coordinator::service::groups::CellState: is_idle, is_missing, parked, pending_count);
members!(coordinator::service::groups::GroupCell: id, lock);
members!(coordinator::service::groups::Groups: forget_share, pending_leave_write, reset_share,
    share_group, share_heartbeat, share_rules, unload_if_idle, update_share);
members!(coordinator::service::groups::Offsets: is_loading, owned_slot);
members!(coordinator::service::groups::PendingWrite: durable);
members!(coordinator::service::marker_queue::MarkerQueues: acknowledge, entry_status, list_all,
    received_entries, remove_obsolete);
members!(coordinator::service::txns::PendingMarkerReport: and);
members!(coordinator::service::txns::Txns: abort_if_timed_out, expired_ids, finish_error,
    flush_and_wait, ids_with_pending_markers, is_obsolete, pending_entries, pending_markers,
    pending_markers_of, prepared_ids, timed_out_ids, wait_for_reload);
members!(coordinator::volume::format::MarkerQueueFile: pending_work, with_work);
members!(coordinator::volume::layout::StateFile: parse, path);
members!(gateway::Builder: ephemeral, free_ports, set, start, store, volume);
members!(gateway::Gateway: addresses, broker, builder, config, env, fenced, fenced_because, metrics,
    shutdown, start);
members!(gateway::admitted::RequestMemory: is_some);
members!(gateway::api::ApiResponse: take_reservation);
members!(gateway::boot::BootDeps: real);
members!(gateway::boot::BootError: disk_full_path);
members!(gateway::boot::ClusterParams: new);
members!(gateway::boot::RunningBroker: hand_over, is_fenced, join, start, start_on, stop,
    txn_views);
members!(gateway::broker::Broker: close, produce_checks, response_budget, storage_health,
    store_failures);
members!(gateway::broker::Coordinators: pending_markers);
members!(gateway::config::CompactionRules: allow, allow_removals_of);
members!(gateway::config::Config: listener_errors, volume_name);
members!(gateway::config::FileFormat: of);
members!(gateway::config::Settings: errors, is_true, listener_settings, state);
members!(gateway::config::StoreKind: is_volatile, label);
members!(gateway::config::TopicRules: look_inside, must_decompress);
members!(gateway::config::keystore::Store: into_identity);
members!(gateway::connection::Activity: close_token);
members!(gateway::fetch_session::FetchSessions: record_response);
members!(gateway::frame::FrameReader: pause, resume, wait_for_frame);
members!(gateway::frame::ReadProgress: came_ms, is_slow, last_received_ms);
members!(gateway::metrics::CompactionMetrics: count, looked, record_pass);
members!(gateway::metrics::LogLimit: allows);
members!(gateway::metrics::ProduceCheckCounters: count);
members!(gateway::metrics::StoreFailures: count);
members!(gateway::order::Pipeline: add, can_overlap, free, is_free, is_idle, is_settled, new,
    settled, wait_can_overlap, wait_idle);
members!(gateway::order::ReadyCounter: add);
members!(gateway::partition::AbortedIndex: contains, has, new);
members!(gateway::partition::AppendError: is_storage_error, is_transient);
members!(gateway::partition::AppendTicket: outcome);
members!(gateway::partition::CleanerFilter: apply, judge, known_bytes, producer_state_bytes);
members!(gateway::partition::CompletionQueue: start);
members!(gateway::partition::Guard: approve);
members!(gateway::partition::NewestOffsets: insert);
members!(gateway::partition::Partition: append_in_txn, lost_offsets, new_closed, not_leader_error,
    offset_for_timestamp, record_open_failure, record_rejection, snapshot_if_changed, storage_error,
    uncounted_bytes, unsaved_bytes, validate_batch);
members!(gateway::partition::Planner: has_nothing_to_clean, set_first_active_timestamp,
    set_first_dirty_timestamp);
members!(gateway::partition::Recovery: next, next_offset, replay);
members!(gateway::partition::RetentionPlanner: finish, new, push, start);
members!(gateway::partition::Scan: add_batch);
members!(gateway::partition::VisibleOffsets: bytes_since);
members!(gateway::partition::validate::SingleBatch: bytes, is_compressed, is_transactional);
members!(gateway::request_budget::ByteBudget: reserved_bytes);
members!(gateway::request_budget::PoolSet: intersects, meets);
members!(gateway::response_budget::Reservation: fit, limit, try_resize);
members!(gateway::response_budget::ResponseBudget: is_contended, new, released, reserve,
    reserved_bytes, room, take, take_beside, take_with_overhead, taken, wait_for_release, watch);
members!(gateway::txns::MarkerQueuePoller: receive);
members!(gateway::txns::NodeOwnerLookup: broker, is_deleted);
members!(gateway::txns::hold::Holds: wrap);
members!(store_adapter::batch::BatchHeader: has_timestamp_from);
members!(store_adapter::batch::StampedBatch: header_bytes);
members!(store_adapter::conformance::Fixture: add, append, assert_fills, bounds, end, fill, killed,
    open, read, read_all, reopened, submit, trim, with_log);
members!(store_adapter::conformance::gate::GateVolume: cancel_fault, fail_stopped, has_triggered,
    kill, set_full);
members!(store_adapter::fault::Flaw: ALL);
members!(store_adapter::journal::JournalCounters: corrupt_files);
members!(store_adapter::journal::OfflineShard: next_intact_offset);
members!(store_adapter::kv::OfflineKv: exists_in);
members!(store_adapter::offline::StoredShard: next_intact_offset);
members!(store_adapter::postgres::Session: prepare_cached);
members!(store_adapter::records::Records: decompressed);
members!(store_adapter::remote::LogMetadata: new);
members!(store_adapter::remote::RemoteStore: cluster_id, disagreements, with_commit_counts);
members!(store_adapter::runtime::LogLimiter: end, is_due);
members!(store_adapter::runtime::Pace: rate_only, throttle);
members!(store_adapter::server::Server: volume);
members!(store_adapter::store::FetchedBatch: last_offset, read);
members!(store_adapter::store::StoreError: into_reason);
members!(store_adapter::strict::StrictStore: inject_unknown_outcome);
members!(store_adapter::tls::ClientVerifier: new);
members!(store_adapter::volume::MemoryVolume: delayed_steps, fingerprint, into_database, late,
    mount, new, power_cut, run_delayed, run_late, set_total);
members!(store_adapter::volume::NfsVolume: new);
members!(store_adapter::volume::PosixVolume: into_volume, mount, reserve_mount, root);
members!(store_adapter::volume::Reserve: allows_copy, allows_reclaim, is_breached);
members!(store_adapter::volume::SpaceWatch: keep_reserve_file, mark_full, release_reserve_file);
members!(store_adapter::volume::memory::StepOp: is_mutation);
members!(store_adapter::volume::owned::Area: has_counter_epoch);
members!(store_adapter::volume::owned::Claim: begin_private, has_condemned, remove_unfenced,
    written_targets);
members!(store_adapter::volume::owned::OwnedFiles: current_owner);
members!(store_adapter::volume::posix::Mount: NFS_OPTIONS, is_nfs, is_unsafe_to_share,
    slow_takeover);
paths!(admin_api: AuditLog, Dependencies, Tokens, client);
paths!(admin_api::client: ClientIdentity, ClientList, KafkaClient, UsedApi);
paths!(admin_api::views: Check, ExternalGroup, ExternalMember, ExternalViews, OFFSETS_TOPIC,
    PassResult, PollStatus, ProducerVisitor, Scan);
paths!(coordinator::machine: quota);
paths!(coordinator::machine::group: assigned_partitions, share, subscribed_topics);
paths!(coordinator::machine::group::classic: ClassicDescription, DelayedResponse, GroupEvent,
    JoinRejected, JoinSuccess, LeavingMember, Outcome, SyncSuccess);
paths!(coordinator::machine::group::consumer: CallContext, HeartbeatReply, ResolvedRegex,
    TopicNames);
paths!(coordinator::machine::group::offsets: CommitContext, CommittedOffset, DecisionOutcome,
    LastDecision, OffsetLookup);
paths!(coordinator::machine::group::share: AckError, Acknowledgement, Acquired, Claim, FINAL_EPOCH,
    OffsetReset, Progress, Rules, SessionError, SessionKey, Sessions, ShareConfig, ShareGroup,
    ShareMember, Update, Updated, Window);
paths!(coordinator::machine::producer: BatchFingerprint, rejected);
paths!(coordinator::machine::quota: Alteration, ByteRate, CLIENT_ID, Entity, IP, Limit, Quota,
    Quotas, USER);
paths!(coordinator::machine::txn: AddKind, AddResult, AfterPersist, Destination,
    PREVIOUS_TXN_WAIT_MS, PendingDecision, PendingWork, QueueEntryName, RequestedPartition, TxnView,
    VerifyResult, WritePosition, awaiting_marker, dispatch_of, is_timed_out, view_of);
paths!(coordinator::service::cluster: BrokerFile, CorruptFile, CorruptionLog, RecoveryNote,
    StoreContents, copy_volume, read_cluster_id, recover);
paths!(coordinator::service::groups: PendingWrite);
paths!(coordinator::service::marker_queue: ListedFile, QueueEntryStatus, ReceivedEntry,
    ReconcileError);
paths!(coordinator::service::txns: OwnerLookup, PendingMarkerReport, PendingQueueFile, PortFuture);
paths!(coordinator::volume::format: PendingBrokerEntry, PendingDecisionEntry, PreservedFields,
    RestoredState, SnapshotWriter);
paths!(coordinator::volume::layout: StateFile, disk_reserve_path);
paths!(gateway: Builder, response_budget, start_proxy);
paths!(gateway::admitted: RequestMemory);
paths!(gateway::boot: BootDeps, ClusterParams, RunningBroker);
paths!(gateway::broker: AdvertisedAddress, BrokerDeps, StorageHealth, TopicLookupError,
    log_shard_recovery);
paths!(gateway::config: FileFormat, RATIO_ONE, UnusedKey, UnusedReason);
paths!(gateway::error_code: inter_broker_txn, pending_markers);
paths!(gateway::fetch_session: FetchParams, ResponseSummary);
paths!(gateway::frame: ReadProgress);
paths!(gateway::handlers::api_versions: build_response, unsupported_version_response);
paths!(gateway::layers::rescue: await_response);
paths!(gateway::metrics: CompactionMetrics, CompactionOutcome, ProduceCheckCounters, StorageGauges,
    StoreFailures);
paths!(gateway::order: Pipeline, ReadyCounter);
paths!(gateway::partition: AbortedIndex, AppendInfo, AppendTicket, CleanerFilter, CompactionOutcome,
    CompletionQueue, DECOMPRESSED_ON_WORKER_MAX, DECOMPRESSION_PERMITS_MIN, LastProducerBatch,
    PassLookup, PlannerInput, RATIO_ONE, Recovery, RetentionInput, RetentionPlanner,
    SnapshotScheduler, TxnStart, VisibleOffsets, last_batches, nothing_expired);
paths!(gateway::partition::validate: RecordRejection, RejectedRecord, SingleBatch, ValidatedBatch);
paths!(gateway::request_budget: PoolSet);
paths!(gateway::response_budget: AnswerBudget, AnswerRoom, Reservation, ResponseBudget,
    ResponseReservation, Room);
paths!(gateway::topic_config: ResolvedRules, resolve, resolve_defaults);
paths!(gateway::txns: MarkerQueuePoller, NodeOwnerLookup, start_txn_tasks);
paths!(gateway::wire: share);
paths!(gateway::wire::share: AckRequest, AckResponse, FetchRequest, FetchResponse, OffsetsRequest,
    OffsetsResponse, V2);
paths!(store_adapter::compression: CompressionError, DECOMPRESSED_MAX, decompress);
paths!(store_adapter::conformance: Fixture, is_full_size);
paths!(store_adapter::fault: Flaw, has_flaw, plant_flaw);
paths!(store_adapter::guard: is_catching_panics);
paths!(store_adapter::postgres: Session, error_text, open_session);
paths!(store_adapter::rebuild: RebuildOutcome, empty_batch, for_each_record);
paths!(store_adapter::records: max_timestamp_offset);
paths!(store_adapter::remote: GroupCommit, LogMetadata, RECOVERY_ADVICE, RowSpan,
    forget_commit_counts);
paths!(store_adapter::runtime: LogLimiter);
paths!(store_adapter::store: BatchRange, CompactionFilter, FetchedBatch, ReadParams, RequestTotals,
    Retained, RewriteReport, fetch_by_reading);
paths!(store_adapter::tls: ClientVerifier, provider_with_suites, versions);
paths!(store_adapter::volume: Database, NfsVolume, ServerVolume, VolumeStatus);
paths!(store_adapter::volume::memory: StepResult);
paths!(store_adapter::volume::owned: CurrentOwner);
paths!(store_adapter::volume::posix: Mount);
paths!(store_adapter::volume::sum: CHECKSUM_LEN, ChecksumMismatch, append_checksum, verify_checksum,
    with_checksum);
structs!(admin_api: Check(name failed degraded), Dependencies(views txns token faults), Fault(id
    rule since_ms fired)[..], FaultRule(kind code ms api client_id except_client_id transactional_id
    group topic nth times every probability seed)[..], Options(read_tokens tokens needs_token tls
    audit)[..]);
structs!(admin_api::client: ClientIdentity(client_id software software_version principal
    sasl_mechanism)[..], ClientList(cluster_id since_ms as_of_ms evicted missing_brokers
    clients)[..], KafkaClient(identity addresses first_seen_ms last_seen_ms requests apis topics
    produced_topics consumed_topics groups transactional_ids isolation_levels acks assignors
    transaction_timeout_ms truncated)[..], UsedApi(key name min_version max_version)[..]);
structs!(admin_api::views: Bounds(high_watermark last_stable), ConfigEntry(key value origin default
    ignored description)[..], ExternalGroup(coordinator group_type state protocol_type protocol
    epochs members start_offsets read_committed)[..], ExternalMember(id instance_id client_id host
    epoch assignment)[..], HistoryView(lines unreadable lost), HoldView(number transactional_id
    since_ms orders), KafkaCode(code name retriable), LedPartition(partition log_start_offset
    last_stable_offset high_watermark held_since_ms)[..], PartitionView(topic_id leader_epoch
    log_start high_watermark last_stable expiration_ms), PassResult(done failed remaining),
    PollStatus(at_ms is_usable unavailable cluster_id brokers unreachable)[..], Record(offset status
    marker transactional timestamp_ms producer_id producer_epoch sequence)[..], Scan(remaining
    max_bytes)[..], Topic(name id partition_count mirror configs retention)[..]);
structs!(coordinator::machine::acl: Acl(resource name pattern principal host operation
    permission)[..]);
structs!(coordinator::machine::group: Now(mono_ms wall_ms));
structs!(coordinator::machine::group::classic: Caller(member_id instance_id),
    ClassicConfig(initial_rebalance_delay_ms min_session_timeout_ms max_session_timeout_ms max_size
    bytes_max), ClassicDescription(state protocol_type protocol_name members),
    DescribedMember(member_id instance_id client_id client_host metadata assignment),
    Effects(answers facts), Join(member_id instance_id client_id client_host session_timeout_ms
    rebalance_timeout_ms protocol_type protocols requires_member_id supports_skip_assignment
    reason), JoinRejected(error member_id), JoinSuccess(member_id generation protocol_type
    protocol_name leader skip_assignment members), JoinedMember(member_id instance_id metadata),
    LeavingMember(member_id instance_id reason), MemberId(0), Protocol(name metadata), Sync(caller
    generation protocol_type protocol_name assignments), SyncSuccess(protocol_type protocol_name
    assignment), Token(0));
structs!(coordinator::machine::group::consumer: ConsumerConfig(timing bounds max_size assignors
    may_upgrade may_downgrade regex_refresh_ms share)[..], Heartbeat(member_id epoch instance_id
    rack_id client_id client_host rebalance_timeout_ms names regex assignor owned resolved)[..],
    HeartbeatReply(epoch interval_ms assignment)[..], Member(id instance_id rack_id client_id
    client_host subscription epoch target)[..], Roster(epoch assignment_epoch assignor members)[..],
    Subscription(names regex)[..], Timing(session_timeout_ms heartbeat_interval_ms
    assignment_interval_ms)[..]);
structs!(coordinator::machine::group::offsets: Change(0), CommitContext(now_ms retention_ms
    membership), CommittedOffset(offset leader_epoch metadata commit_ms expire_ms seq), Image(table
    change), LastDecision(epoch txn_seq touched_ms), Membership(protocol_type empty_since_ms),
    NewOffset(topic topic_id partition offset leader_epoch metadata), NewTxn(producer_id
    producer_epoch transactional_id txn_seq), StagedOffset(offset leader_epoch metadata seq),
    StagedTxn(producer_epoch transactional_id txn_seq offsets), TableParts(committed staged applied
    topic_ids next_seq protocol_type empty_since_ms deleted), TxnEnd(producer_id number commit),
    TxnNumber(epoch txn_seq));
structs!(coordinator::machine::group::share: Claim(acquired)[..], Progress(start_offset)[..],
    Rules(max_locks lock_ms read_committed offset_reset)[..], ShareConfig(numbers max_size
    max_sessions version_max)[..], ShareGroup(epoch members)[..], ShareMember(epoch rack_id
    client_id client_host topics)[..], Window(has_given_up)[..]);
structs!(coordinator::machine::producer: AbortedTxn(producer_id first_offset last_offset
    last_stable_offset), BatchFingerprint(base_offset crc), BatchMeta(producer_id producer_epoch
    first_seq last_seq base_offset last_offset max_timestamp append_ms crc is_transactional
    is_control implicit_add marker), BatchMetadata(first_seq last_seq offset_delta crc base_offset
    timestamp), Duplicate(base_offset last_offset timestamp), Image(entries aborted log_end_offset
    last_batch), LastMarker(epoch txn_seq commit), MarkerInfo(commit coordinator_epoch txn_seq),
    ProducerEntry(epoch window last_timestamp last_append_ms current_txn_first_offset
    coordinator_epoch last_marker));
structs!(coordinator::machine::quota: Limit(bytes_per_second shared_by entity)[..],
    Quota(entity)[..]);
structs!(coordinator::machine::txn: Change(next fences transition), Client(id address software),
    Ctx(now_ms slot_epoch version max_timeout_ms spare), Dispatch(pid marker_epoch record_epoch
    commit txn_seq partitions topic_ids groups), EndTxn(version session commit client), Fence(pid
    epoch), InitProducerId(version id_is_empty timeout_ms claimed client), Outline(pid epoch state
    start_ms), PendingDecision(txn_seq producer_id record_epoch marker_epoch commit entries),
    PendingWork(partitions topic_ids groups), Plan(local remote void homeless),
    QueueEntryName(broker pid record_epoch), RequestedPartition(topic topic_id partition),
    Session(pid epoch), Trace(first marker)[..], Transition(at_ms pid epoch txn_seq from to cause
    client partitions groups), TxnEntry(pid epoch last_epoch record_epoch prev_pid next_pid state
    partitions topic_ids groups start_ms timeout_ms txn_seq last_update_ms client coordinator_epoch
    txn_version owed), TxnView(pid epoch state start_ms timeout_ms partitions groups),
    VerifyResult(txn_seq missing));
structs!(coordinator::service::cluster: Assignment(controller_epoch version controller brokers
    txn_slots group_slots shards)[..], Audit(damage errors), BrokerFile<()>(broker content),
    ClusterView(cluster_id features broker_configs topics assignment), CorruptFile(path why copy
    found_ms), FinalizedFeatures(levels epoch), Member(id instance health listeners peer
    version)[..], Membership(store exclusive retention heartbeat_interval session_timeout rebalance
    polls_sparingly new_secret)[..], NewTopic(name partitions configs), NodeConfig(broker_id
    listeners version shards features assigned), Ownership(broker epoch), PartitionContent(manifest
    producer_state txn_index), QueuedMarkers(to pid epoch done content), RecoveryNote(kind name
    what)[..], Roster(members)[..], SecurityView(acls credentials decoy quotas problem)[..],
    SharedFiles(0), StoreContents(is_rollback)[..], Topic(id name shards configs));
structs!(coordinator::service::groups: CellState(classic offsets)[..], FetchedTopic(topic
    partitions), GroupConfig(classic offsets members_bytes_max offsets_bytes_max pending_max),
    ListedGroup(group group_type state protocol_type), OffsetCommit(caller generation offsets
    retention_ms missing), OffsetConfig(metadata_max_bytes retention_ms retention_check_interval
    producer_id_expiration_ms), OffsetCounters(writes failed_writes), OffsetState(book)[..],
    TopicPartitions(topic partitions));
structs!(coordinator::service::marker_queue: ListedFile(name done file), QueueName(to pid
    record_epoch), ReceivedEntry(pid record_epoch file));
structs!(coordinator::service::txns: PendingMarkerReport(partitions ids slots),
    PendingQueueFile(broker record_epoch txn_seq file), PortError(0), SlotGap(slot state),
    TxnConfig(max_timeout_ms expiration_ms version), TxnCounters(writes failed_writes), TxnPorts(ids
    homes markers groups fences queue history));
structs!(coordinator::volume::format: AbortedEntry(producer_id first_offset last_offset
    last_stable_offset), AssignmentFile(controller_epoch assignment_version generated_at controller
    brokers partitions txn_slots group_slots shards extra), BrokerEntry(id health last_seen
    listeners extra), ClientEntry(id address software), ClusterFile(version cluster_id txn_slots
    group_slots features features_epoch broker_configs extra), Credential(user mechanism iterations
    salt stored_key server_key)[..], FencesFile(fences seen_ms extra), FormatError(0),
    GroupOffsetsFile(offsets metadata leader_epoch commit_ts expire_ts fence group deleted seq
    offset_seq staged applied_txn applied_epoch topic_ids protocol_type empty_since_ms extra),
    HistoryLine(ts transactional_id pid epoch txn_seq from to cause client partitions groups extra),
    IdBlockFile(next_block extra), LastBatch(base_offset crc), Listener(name host port),
    Manifest(epoch high_watermark log_start_offset topic_id extra), MarkerEntry(epoch txn_seq
    commit), MarkerQueueFile(transactional_id producer_id producer_epoch commit coordinator_epoch
    partitions txn_seq topic_ids groups enqueued_ms extra), OpenEntry(producer_id first_offset),
    PartitionEntry(topic partition broker epoch role extra), PendingBrokerEntry(broker partitions
    groups topic_ids), PendingDecisionEntry(txn_seq marker_epoch commit producer_id record_epoch
    entries), PreservedFields(fence extra), ProducerEntry(producer_id epoch recent last_timestamp
    last_append_ms current_txn_first_offset coordinator_epoch last_marker), ProducerSnapshot(version
    entries log_end_offset leader_epoch last_batch topic_id), RecentBatch(first_seq last_seq
    base_offset last_offset timestamp crc), Registration(id instance counter host boot_id pid
    start_time listeners version stopped extra), RestoredState(image proofs), SlotEntry(slot broker
    epoch extra), SnapshotWriter(leader_epoch topic_id), StagedEntry(producer_id producer_epoch
    transactional_id txn_seq offsets), StagedOffsetEntry(offset metadata leader_epoch seq),
    TopicConfigFile(0), TopicIdFile(topic_id name partitions shards deleted extra),
    TopicPartitionsEntry(topic partitions), TopicTombstone(topic_id name deleted_ms extra),
    TxnEntryFile(pid epoch partitions ongoing_since_ms transaction_timeout_ms state groups txn_seq
    last_update_ms client coordinator_epoch txn_version last_epoch prev_pid next_pid owed
    record_epoch topic_ids extra), TxnIndexSnapshot(version open aborted log_end_offset leader_epoch
    last_batch topic_id), TxnSlotFile(ids));
structs!(gateway: Addresses(kafka admin listeners));
structs!(gateway::api: ApiInfo(key name versions advertised_min notes), ConnectionContext(id peer
    local listener software turns), RequestContext(connection version client_id received admitted));
structs!(gateway::boot: BootConfig(broker_id version shards store flush journal_segment_bytes
    journal_queue_bytes listeners broker journal_counters space assigned reserve), BootDeps(volume
    host identity index peers), ClusterParams(membership transport)[..], NamedListener(name
    advertised), RunningBroker(broker node history holds));
structs!(gateway::broker: AdvertisedAddress(host port), BrokerConfig(num_partitions virtual_replicas
    auto_create_topics delete_topics fetch_max_bytes queued_response_bytes fetch_session_slots
    producer_id_expiration_ms producer_id_check_interval retention_initial_delay
    retention_check_interval cleaner topic_defaults groups txns txn_partition_verification
    txn_reap_interval txn_expire_interval txn_reconcile_interval txn_poll_interval log_dir
    settings), BrokerDeps(env id cluster_id config listeners catalogue store producer_ids groups
    offsets txns peers fences snapshots volume space), CatalogueTopic(id name partitions configs),
    CleanerConfig(enable backoff dedupe_bytes bytes_per_second), HostedTopic(name id configs rules
    partitions)[..], NewTopic(name partitions configs), NoPeers, NodeCatalogue(0), NodeSnapshots(0),
    StorageHealth(partitions offline example cut cut_example refused shards closed));
structs!(gateway::config: CompactionRules(min_dirty_ratio min_lag_ms max_lag_ms
    delete_retention_ms), Config(broker_id listeners admin admin_token enable_faults data_dir
    index_dir store flush journal_segment_bytes reserve broker limits frame_max queued_bytes drain
    log_format log_filter warnings), Endpoint(host port), Limits(connections connections_per_ip idle
    write_stall send_buffer), ListenerConfig(name bind advertised), RetentionRules(retention_ms
    retention_bytes segment_bytes segment_ms), Setting(value origin), TopicRules(max_message_bytes
    timestamp_type timestamp_before_max_ms timestamp_after_max_ms compact unpack delete retention
    compaction), UnusedKey(name origin why));
structs!(gateway::config::keys: Key(name aliases kind default effect doc));
structs!(gateway::config::keys::kafka: KafkaKey(name config_type default));
structs!(gateway::config::keystore: Store(certificates key)[..]);
structs!(gateway::connection: Contended(answers requests), Shared(clock metrics budget answers
    frame_max senders log_limit drain));
structs!(gateway::features: Feature(name min max finalized), Features(table epoch));
structs!(gateway::fetch_session: FetchKey(topic_id name partition), FetchParams(fetch_offset
    max_bytes current_leader_epoch last_fetched_epoch), FetchPlan(session_id incremental wishes),
    ResponseSummary(high_watermark log_start has_records has_error), SessionRequest(session_id epoch
    by_id wishes forgotten));
structs!(gateway::frame: Frame(peek bytes admitted));
structs!(gateway::layers::admit: AdmitLayer);
structs!(gateway::layers::guard_decode: GuardDecodeLayer);
structs!(gateway::layers::rescue: RescueLayer);
structs!(gateway::metrics: ApiMetrics(requests inflight seconds), CompactionOutcome(rewritten
    sealed), HistoryCounters(dropped failed), Metrics(connections connections_opened
    connections_rejected connections_aborted bytes_in bytes_out bytes_from_files inflight_bytes
    answer_bytes condition)[..], Sources(durability store produce_classified store_refusals
    compactions journal offsets history syncs), StorageGauges(partitions partitions_offline
    shards_offline damaged_files disk_full));
structs!(gateway::partition: AppendInfo(base_offset log_start duplicate_of), CleanerFilter(newest
    aborted needless_markers producers now_ms delete_retention_ms tombstones_stay awaited_ms),
    CompactionPass(rules retention budget may_seal bytes_per_second), EpochEnd(epoch end_offset),
    LastProducerBatch(last_offset epoch), ListedOffset(offset timestamp leader_epoch),
    Marker(producer_id producer_epoch commit coordinator_epoch txn_seq), PartitionDeps(env store
    lane snapshots snapshot_pace fences classified refusals repair space unpacking),
    PartitionSnapshot(log epoch visible image), Plan(upto seal), PlannerInput(clean_upto settled
    upto now_ms may_seal segment_bytes segment_ms), ReadOutcome(visible batches aborted),
    RetentionInput(start upto bytes now_ms), Scan(newest needless_markers transactional opaque)[..],
    VisibleOffsets(log_start high_watermark last_stable bytes));
structs!(gateway::partition::validate: RejectedRecord(index why), ValidatedBatch(batch
    log_append_time));
structs!(gateway::server: Listener(address)[..]);
structs!(gateway::stack: DecodedRequest(context correlation_id request), Ordered(answer version
    correlation_id admitted timing), RawRequest(connection key version correlation_id frame received
    admitted));
structs!(gateway::topic_config: ResolvedRules(rules refused));
structs!(gateway::topic_config::keys: TopicKey(name config_type default broker doc usage));
structs!(gateway::txns: MarkerQueuePoller(queues homes markers offsets busy), NodeOwnerLookup(0));
structs!(gateway::txns::history: HistoryRead(lines unreadable));
structs!(gateway::txns::hold: Hold(number transactional_id since_ms orders));
structs!(gateway::wire::codec: EncodeError(key version why), EncodedReply(segments));
structs!(gateway::wire::fetch: FetchPartitionReply(partition error_code high_watermark
    last_stable_offset log_start_offset diverging_epoch current_leader aborted_transactions
    records), FetchReply(error_code session_id topics node_endpoints room), FetchTopicReply(name
    topic_id partitions));
structs!(gateway::wire::header: Header(key version correlation_id client_id), Peek(key version
    correlation_id));
structs!(gateway::wire::share: OffsetsRequest(0)[..], OffsetsResponse(v0 lags)[..], V2<(), 0, 0, 0,
    0>(body added)[..]);
structs!(gateway::wire::wide: Wide<()>(body room));
structs!(store_adapter::batch: BatchHeader(base_offset batch_length leader_epoch magic crc
    attributes last_offset_delta base_timestamp max_timestamp producer_id producer_epoch
    base_sequence records_count));
structs!(store_adapter::compression: Compression(codec)[..]);
structs!(store_adapter::conformance: Fixture(harness store owner), Point(number name run));
structs!(store_adapter::control: EndTxnMarker(commit coordinator_epoch txn_seq));
structs!(store_adapter::ids: BrokerId(0), LeaderEpoch(0), LogId(topic partition),
    OwnerEpoch(assignment instance), ProducerEpoch(0), ProducerId(0), Sequence(0), ShardId(0));
structs!(store_adapter::journal: Finding(path what), IndexError(0), JournalConfig(broker flush
    segment_bytes join_files max_append queue_bytes round_bytes round_groups counters space
    reserve), JournalCounters(syncs rounds bytes read_bytes failed_reads rewrites rewritten_bytes
    joined_files freed_bytes)[..], OfflineFile(path bytes footer needed logs torn_bytes damaged),
    OfflineLog(id name bounds epoch last_epoch bytes damaged));
structs!(store_adapter::kv: KvConfig(broker flush max_append queue_bytes round_bytes round_groups
    cache_bytes space reserve));
structs!(store_adapter::local: FixedHost(name boot_id pid start_time running), ProcHost);
structs!(store_adapter::records: Record(offset_delta timestamp key value)[..], RecordError(index
    fault));
structs!(store_adapter::remote: Change(head cleared rows parts)[..], Claim(shard owner token)[..],
    GroupCommit(claim number changes)[..], LogMetadata(number id name epoch last_epoch bounds
    is_deleted)[..], Row(piece append_ms bytes)[..], RowSpan(shard log keys max_bytes within)[..]);
structs!(store_adapter::runtime: Env(clock runtime random));
structs!(store_adapter::store: Append(log epoch expect_end append_ms batch), BatchRange(base last
    bytes max_timestamp), Bounds(start end), Caps(atomic max_append durability shared reads_lag),
    LogInfo(id name shard bounds), LogState(bounds last_epoch), ReadParams(from max_bytes upto
    within), RequestTotals(count failures time bytes)[..], Rewrite(log epoch upto seal sieve
    bytes_per_second), RewriteReport(upto unsifted_upto bytes_before bytes_after), ShardInfo(shard
    damaged dropped_tail_bytes), Size(bytes from), StoredBatch(bytes base_offset last_offset
    append_ms));
structs!(store_adapter::strict: StrictConfig(commit max_append uncertain_every));
structs!(store_adapter::tls: Verifier(checks_chain checks_name)[..]);
structs!(store_adapter::volume: DirEntry(name is_dir), Space(free total), SyncCounters(files
    directories));
structs!(store_adapter::volume::memory: Staleness(clock age_max seed), Step(op path to offset len));
structs!(store_adapter::volume::owned: CurrentOwner(epoch broker instance));
structs!(store_adapter::volume::posix: Mount(kind)[..]);
structs!(store_adapter::volume::sum: ChecksumMismatch);

// Added by 95c3fd0c.
enums!(coordinator::service::cluster::moves: MoveError{UnknownPartition UnknownBroker(0) NotMoving
    Moving OlderBroker(0) Rejected(0) NotController Unavailable(0)}, Order{Reassign(0) Rebalance(0)
    Cancel Forget(0) End(0)});
enums!(store_adapter::fault: Flaw{ReuseAcknowledged ShareAckBeforeDurable ShareLeaderUnconfirmed
    CoversBeforeRecovery CompactedFileDropped SourceNotSealed}[_]);
enums!(store_adapter::server: Server{Postgres(0) S3(0) Archived(0 1)}[_]);
enums!(store_adapter::store: Probe{Read Write}[_]);
enums!(store_adapter::store::distance: Residence{Local Downloaded Remote});
enums!(store_adapter::volume: Shrink{More InUse Done});
generic!([<T: Send + Sync + 'static, E: std::fmt::Display>(a1: impl Fn(Option<&T>) -> Result<T, E> +
    Send + Sync + 'static)] <store_adapter::runtime::reload::Reloading<T>>::new::<E>(any(), a1));
generic!([<T: Send + Sync + 'static>()]
    <store_adapter::runtime::reload::Reloading<T>>::error(any()));
generic!([<T: Send + Sync + 'static>()] <store_adapter::runtime::reload::Reloading<T>>::get(any()));
generic!([<T: Send + Sync + 'static>()]
    <store_adapter::runtime::reload::Reloading<T>>::reload(any()));
generic!([<T: Send + Sync + 'static>()]
    <store_adapter::runtime::reload::Reloading<T>>::reload_on(any(), any()));
generic!([<T>(a2: impl Future<Output = T>)] <store_adapter::runtime::Env>::within::<T>(any(), any(),
    a2));
impl store_adapter::store::archive::Archive for Pinned {
    fn probe(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn check_outage(&self) -> Result<(), store_adapter::store::StoreError> { any() }
    fn check_owner(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn verify(&self) -> store_adapter::store::StoreFuture<'_, bool> { any() }
    fn start(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() }
    fn due(&self, _: Vec<(store_adapter::ids::LogId,
        store_adapter::store::archive::LocalRetention)>) -> store_adapter::store::StoreFuture<'_,
        std::collections::BTreeMap<store_adapter::ids::LogId, i64>> { any() }
    fn move_records(&self, _: std::collections::BTreeMap<store_adapter::ids::LogId, i64>) ->
        store_adapter::store::StoreFuture<'_, bool> { any() }
    fn delete_unused(&self, _: std::time::Duration) -> store_adapter::store::StoreFuture<'_, ()> {
        any() }
    fn local_start(&self, _: store_adapter::ids::LogId) -> Option<i64> { any() }
    fn usage(&self) -> store_adapter::store::archive::Usage { any() }
    fn topics(&self) -> store_adapter::store::StoreFuture<'_, Vec<uuid::Uuid>> { any() }
    fn missing_objects(&self) -> store_adapter::store::StoreFuture<'_,
        Vec<store_adapter::store::archive::MissingObject>> { any() }
    fn is_original(&self) -> store_adapter::store::StoreFuture<'_, bool> { any() }
    fn adopt(&self) -> store_adapter::store::StoreFuture<'_, ()> { any() } }
members!(Pinned as admin_api::TxnViews: with_open_transactions);
members!(Pinned as admin_api::views::ClusterViews: order, overview, progress);
members!(Pinned as admin_api::views::DataViews: archive_usage, commit_hanging);
members!(Pinned as admin_api::views::ExternalViews: history_through);
members!(Pinned as store_adapter::conformance::Harness: delay_syncs);
members!(Pinned as store_adapter::remote::Engine: allow_upgrade, ceilings, combines_reads, extent,
    find_epoch, prepare_moves, probe, summarize);
members!(Pinned as store_adapter::store::LogStore: allow_upgrade, archive, ceilings, delete_log,
    erase_compacted, find_epoch, prefetch, prepare_moves, probe, residence);
members!(Pinned as store_adapter::volume::VolumeFile: shrink_unlinked);
members!(admin_api::views::Scan: is_waiting);
members!(coordinator::service::cluster::Assignment: lists_as_live);
members!(coordinator::service::cluster::ClusterNode: broker_without_archive, obey, report_store,
    require_archive, set_loads);
members!(coordinator::service::cluster::Member: is_older_than);
members!(coordinator::service::cluster::StoreContents: add_generation);
members!(coordinator::service::cluster::TopicIndex: location, locations, moves, shard_of);
members!(coordinator::service::cluster::moves::Order: is_dry_run);
members!(coordinator::volume::format::Location: is_obsolete, pin);
members!(coordinator::volume::format::StoreReport: is_empty, takes_work);
members!(gateway::config::Config: inapplicable_keys);
members!(gateway::topic_config::keys::TopicKey: needs_archive);
members!(store_adapter::batch::Batch: empty, unchanged);
members!(store_adapter::ids::LeaderEpoch: sealed, unsealed);
members!(store_adapter::ids::LogId: generation, in_generation, logical);
members!(store_adapter::postgres::PostgresConfig: following);
members!(store_adapter::server::Server: archive);
members!(store_adapter::store::FetchedBatch: size);
members!(store_adapter::volume::SpaceWatch: can_spare);
members!(store_adapter::volume::owned::Area: mark_path);
members!(store_adapter::volume::owned::Claim: forget_mark, remove_all, target_of);
paths!(admin_api::views: ArchiveUsage);
paths!(coordinator::machine::producer: IMPORTED_MS);
paths!(coordinator::service::cluster: moves);
paths!(coordinator::service::cluster::moves: BrokerId, Ending, Facts, Load, Loads, LogId,
    MOVES_PEER_VERSION, MoveError, Order, Overview, Plan, Progress, Rebalance, Step, plan);
paths!(coordinator::volume::format: Location, Move, StoreReport);
paths!(gateway: client);
paths!(store_adapter::conformance: example);
paths!(store_adapter::conformance::example: InMemory);
paths!(store_adapter::remote: Extent);
paths!(store_adapter::runtime: reload);
paths!(store_adapter::runtime::reload: Reloading, read, watch);
paths!(store_adapter::store: Probe, archive, distance, generation);
paths!(store_adapter::store::archive: Archive, LocalRetention, MissingObject, Usage);
paths!(store_adapter::store::distance: Ceiling, EpochBoundary, Prefetch, Residence);
paths!(store_adapter::store::generation: COPY_EPOCH, current);
paths!(store_adapter::tls: verify_es512);
paths!(store_adapter::volume: Shrink);
structs!(admin_api: Options(read_tokens tokens needs_token tls audit registry)[..]);
structs!(admin_api::views: ArchiveUsage(local_bytes remote_bytes backlog_bytes lag_ms));
structs!(coordinator::service::cluster: Member(id instance health listeners peer version archive
    lacks_tls store)[..], Membership(store exclusive retention heartbeat_interval session_timeout
    rebalance polls_sparingly new_secret archive lacks_tls)[..]);
structs!(coordinator::service::cluster::moves: Ending(copy is_sealed), Facts(sizes is_remote
    may_upgrade), Load(bytes requests), Overview(loads misplaced), Plan(steps errors raises_format),
    Progress(copied total problem), Rebalance(execute unpin throttle), Step(log to bytes));
structs!(coordinator::volume::format: Location(generation attempts replicas moving)[..], Move(shard
    broker replicas throttle cancelled)[..], StoreReport(error recovering covers)[..]);
structs!(store_adapter::remote: Extent(last bytes));
structs!(store_adapter::store::archive: LocalRetention(ms bytes), MissingObject(name contents),
    Usage(local_bytes archived_bytes backlog_bytes lag_ms));
structs!(store_adapter::store::distance: Ceiling(name used remedy), EpochBoundary(last_epoch
    next_offset), Prefetch(response_bytes ahead_bytes max_wait));
