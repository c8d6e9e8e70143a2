//! Every public Rust path of releases 5ce46b4 and 48de67d: modules, items, enum variants, and the
//! associated items that are not generic. This file must keep compiling. Never remove or change a
//! line: keep a moved item's path with a re-export.

#![allow(unused_imports, elided_lifetimes_in_paths, reason = "that the paths resolve is the test")]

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
