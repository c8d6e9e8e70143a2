//! The result of one poll, in the types of Fencepost's own coordinator. A *slot* is a partition of
//! `__transaction_state`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use admin_api::views::{ExternalGroup, NoPartition, PollStatus};
use coordinator::machine::group::offsets::OffsetTable;
use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::TxnEntry;
use gateway_client::remote::Bounds;
use gateway_client::topics::{Cluster, PartitionId};

/// What each partition, transactional ID and committed offset adds to the time between polls.
const INTERVAL_PER_ITEM: Duration = Duration::from_micros(500);

/// Producers by ID.
pub(super) type Producers = BTreeMap<i64, ProducerEntry>;

/// A partition as its leader describes it.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) bounds: Bounds,
    /// The producers with an open transaction, or why they are unknown.
    pub(super) open: Result<Producers, String>,
    /// When the transaction at the last stable offset began or, if that is unknown, last wrote.
    pub(super) held_since_ms: Option<i64>,
}

impl Log {
    /// A transaction whose records were all deleted holds nothing back until the next record.
    pub(super) fn may_have_open(&self) -> bool {
        self.is_held_back() || self.bounds.start == self.bounds.end && self.bounds.end > 0
    }

    pub(super) fn is_held_back(&self) -> bool {
        self.bounds.stable < self.bounds.end
    }
}

/// A transactional ID as its coordinator describes it.
#[derive(Debug)]
pub(super) struct Txn {
    pub(super) coordinator: i32,
    pub(super) entry: TxnEntry,
}

#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) status: Arc<PollStatus>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) may_hide_topics: bool,
    /// The partitions whose offsets could be read.
    pub(super) logs: BTreeMap<PartitionId, Log>,
    pub(super) txns: BTreeMap<Arc<str>, Txn>,
    pub(super) slot_count: u32,
    /// The slots that may have IDs which `txns` lacks.
    pub(super) missing_slots: BTreeSet<u32>,
    pub(super) groups: Arc<BTreeMap<String, Arc<ExternalGroup>>>,
    pub(super) offsets: BTreeMap<String, Arc<OffsetTable>>,
}

impl Snapshot {
    pub(super) fn unusable(at_ms: i64, reason: String) -> Self {
        let mut status = PollStatus::default();
        (status.at_ms, status.unavailable) = (at_ms, vec![reason]);
        // With its only slot missing, no transaction can be taken for a hanging one.
        Self {
            status: Arc::new(status),
            missing_slots: [0].into(),
            ..Self::default()
        }
    }

    pub(super) fn log(&self, tp: &PartitionId) -> Result<&Log, NoPartition> {
        match self.logs.get(tp) {
            Some(log) => Ok(log),
            None if self.cluster.partitions.contains_key(tp) => Err(NoPartition::Unavailable(
                format!("the offsets of {tp} are unavailable"),
            )),
            None if self.cluster.topics.contains_key(&tp.topic) => {
                Err(NoPartition::UnknownPartition)
            }
            None => Err(self.unlisted_topic()),
        }
    }

    pub(super) fn unlisted_topic(&self) -> NoPartition {
        if self.may_hide_topics {
            NoPartition::Unavailable(
                "the topic does not exist, or Describe on it is denied".to_owned(),
            )
        } else {
            NoPartition::UnknownTopic
        }
    }

    /// The address of a broker that responded.
    pub(super) fn any_address(&self) -> String {
        let mut brokers = self.cluster.brokers.iter();
        let found = brokers.find(|(id, _)| !self.status.unreachable.contains_key(id));
        found.map(|it| it.1.clone()).unwrap_or_default()
    }

    /// The pause after this poll. It grows with the cluster, which keeps the load about constant.
    pub(super) fn default_interval(&self) -> Duration {
        let topics = self.offsets.values().flat_map(|it| it.committed().values());
        let items = self.logs.len() + self.txns.len() + topics.map(BTreeMap::len).sum::<usize>();
        // Each share group needs its own requests.
        let shares = self.groups.values().filter(|it| it.is_share());
        let items = items + shares.map(|it| 100 + it.start_offsets.len()).sum::<usize>();
        let interval = INTERVAL_PER_ITEM * u32::try_from(items).unwrap_or(u32::MAX);
        interval.clamp(Duration::from_secs(2), Duration::from_mins(1))
    }

    /// Logs what has become unavailable, or that nothing is any more.
    pub(super) fn log_changes(&self, previous: &Self) {
        let (now, before) = (&self.status.unavailable, &previous.status.unavailable);
        for reason in now.iter().filter(|it| !before.contains(it)) {
            tracing::warn!(reason, "failed to read the whole cluster");
        }
        if now.is_empty() && !before.is_empty() {
            tracing::info!(cluster_id = self.cluster.id, "read the whole cluster");
        }
    }
}
