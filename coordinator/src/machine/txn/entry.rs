//! The coordinator's state for one transactional ID, like Kafka's `TransactionMetadata`. Ending a
//! transaction takes a marker in each partition and an *offset decision* in each group, which
//! commits or drops the offsets staged by TxnOffsetCommit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use uuid::Uuid;

/// Partitions by topic.
pub type TopicPartitions = BTreeMap<Arc<str>, BTreeSet<i32>>;
/// Topic IDs by name, as they were when the topics were added to the transaction.
pub type TopicIds = BTreeMap<Arc<str>, Uuid>;
/// Consumer group IDs.
pub type Groups = BTreeSet<Arc<str>>;

/// The highest epoch given to a producer. `i16::MAX` is reserved to fence a retired producer ID.
pub const EPOCH_LAST: i16 = i16::MAX - 1;
/// The `transaction.timeout.ms` assumed for an entry that has no valid timeout.
pub const TIMEOUT_DEFAULT_MS: i32 = 60_000;

/// The state of a transactional ID, with Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum TxnState {
    /// No transaction since the last InitProducerId.
    #[default]
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The commit is decided; markers are pending.
    PrepareCommit,
    /// The abort is decided; markers are pending.
    PrepareAbort,
    /// The last transaction committed.
    CompleteCommit,
    /// The last transaction aborted.
    CompleteAbort,
}

impl TxnState {
    /// Every state.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Kafka's name for the state, used on the wire and in files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Parses a name returned by [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// In Prepare*, whether the decision is to commit; `None` in other states.
    pub fn prepared(self) -> Option<bool> {
        match self {
            Self::PrepareCommit => Some(true),
            Self::PrepareAbort => Some(false),
            _ => None,
        }
    }

    /// In Complete*, whether the transaction committed; `None` in other states.
    pub fn completed(self) -> Option<bool> {
        match self {
            Self::CompleteCommit => Some(true),
            Self::CompleteAbort => Some(false),
            _ => None,
        }
    }

    pub(super) fn prepare(commit: bool) -> Self {
        if commit {
            Self::PrepareCommit
        } else {
            Self::PrepareAbort
        }
    }

    pub(super) fn complete(commit: bool) -> Self {
        if commit {
            Self::CompleteCommit
        } else {
            Self::CompleteAbort
        }
    }
}

/// The client that sent a request, recorded for operators who inspect a transaction.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, serde::Serialize, serde::Deserialize,
)]
pub struct Client {
    /// `client.id`.
    pub id: Arc<str>,
    /// The remote address of its connection.
    pub address: Arc<str>,
    /// The client software's name and version; may be empty.
    pub software: Arc<str>,
}

/// One broker's share of a decided transaction: the markers and offset decisions to write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PendingWork {
    /// Partitions that need a marker.
    pub partitions: TopicPartitions,
    /// The IDs of their topics.
    pub topic_ids: TopicIds,
    /// Groups whose staged offsets must be committed or dropped.
    pub groups: Groups,
}

/// Markers and offset decisions that are queued at other brokers and not yet confirmed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingDecision {
    /// The transaction's number: see [`TxnEntry::txn_seq`].
    pub txn_seq: u64,
    /// The transaction's producer ID.
    pub producer_id: ProducerId,
    /// The epoch of its records, which is part of the name of each file that queues this work.
    pub record_epoch: ProducerEpoch,
    /// The epoch of its markers.
    pub marker_epoch: ProducerEpoch,
    /// `true` for a commit, `false` for an abort.
    pub commit: bool,
    /// The pending work of each broker.
    pub entries: BTreeMap<BrokerId, PendingWork>,
}

/// The state of one transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnEntry {
    /// The current producer ID.
    pub pid: ProducerId,
    /// The current producer epoch. In Prepare*, the markers carry this epoch.
    pub epoch: ProducerEpoch,
    /// The previous epoch, if a request that carries it counts as a retry.
    pub last_epoch: Option<ProducerEpoch>,
    /// In Prepare*, the epoch of the records, if the markers carry a higher one.
    pub record_epoch: Option<ProducerEpoch>,
    /// The producer ID that was replaced when its epochs were exhausted.
    pub prev_pid: Option<ProducerId>,
    /// The producer ID that takes effect in Complete*, because the epochs of `pid` are exhausted.
    pub next_pid: Option<ProducerId>,
    /// The transaction state.
    pub state: TxnState,
    /// Partitions of the open or decided transaction.
    pub partitions: TopicPartitions,
    /// The IDs of their topics, if known.
    pub topic_ids: TopicIds,
    /// Consumer groups of the open or decided transaction.
    pub groups: Groups,
    /// When the transaction began, in ms since the Unix epoch; kept in Complete*.
    pub start_ms: Option<i64>,
    /// The transaction timeout, in ms.
    pub timeout_ms: i32,
    /// The number of this ID's latest transaction; 0 before the first. It is unrelated to the
    /// sequence numbers of batches.
    pub txn_seq: u64,
    /// The time of the last transition, in ms since the Unix epoch.
    pub last_update_ms: i64,
    /// The client that last changed the entry.
    pub client: Option<Client>,
    /// The coordinator epoch when the last commit or abort was decided.
    pub coordinator_epoch: Option<i32>,
    /// The transaction protocol version last used. Version 2 bumps the epoch per transaction.
    pub txn_version: i8,
    /// Markers and offset decisions that other brokers have not yet confirmed.
    pub owed: Vec<PendingDecision>,
}

impl TxnEntry {
    /// The entry of a new transactional ID: `Empty`, at epoch 0.
    pub fn new(pid: ProducerId, timeout_ms: i32, now_ms: i64) -> Self {
        Self {
            pid,
            epoch: ProducerEpoch(0),
            last_epoch: None,
            record_epoch: None,
            prev_pid: None,
            next_pid: None,
            state: TxnState::Empty,
            partitions: TopicPartitions::new(),
            topic_ids: TopicIds::new(),
            groups: Groups::new(),
            start_ms: None,
            timeout_ms,
            txn_seq: 0,
            last_update_ms: now_ms,
            client: None,
            coordinator_epoch: None,
            txn_version: 0,
            owed: Vec::new(),
        }
    }

    /// Whether other brokers have yet to confirm a marker or offset decision.
    pub fn has_pending_work(&self) -> bool {
        !self.owed.is_empty()
    }

    /// Whether a new transaction or InitProducerId must wait for other brokers to confirm
    /// (`INV-T2`). The simulation can plant a bug that skips this wait.
    pub fn awaits_markers(&self) -> bool {
        self.has_pending_work() && !planted(Fault::GateLeftOut)
    }

    pub(super) fn clear_transaction(&mut self) {
        self.partitions.clear();
        self.topic_ids.clear();
        self.groups.clear();
    }
}
