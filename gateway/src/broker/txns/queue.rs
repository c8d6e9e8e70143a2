//! Applies the transaction markers and offset decisions that other brokers queued for this one.
//!
//! Instead of sending WriteTxnMarkers, a coordinator writes a file into the target broker's *marker
//! queue*, a directory in shared storage. That broker polls its queue and acknowledges each entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::group::offsets::{TxnEnd, TxnNumber};
use coordinator::machine::txn::{Destination, Groups, TopicIds, TopicPartitions};
use coordinator::service::groups::Offsets;
use coordinator::service::marker_queue::{MarkerQueues, QueueFileError, ReceivedEntry};
use coordinator::service::txns::{GroupDecisions, OwnerLookup, PortError};
use parking_lot::Mutex;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;

use super::{LocalMarkers, NodeOwnerLookup};
use crate::partition::Marker;

/// Maximum producers whose entries are applied concurrently.
const CONCURRENT_PRODUCERS_MAX: usize = 4096;

/// The state shared by the tasks that poll marker queues.
#[derive(Debug, Clone)]
pub struct MarkerQueuePoller {
    /// The queue files.
    pub queues: MarkerQueues,
    /// Finds the owners of partitions and groups.
    pub homes: Arc<NodeOwnerLookup>,
    /// Writes markers to local partitions.
    pub markers: Arc<LocalMarkers>,
    /// Offsets of local groups.
    pub offsets: Offsets,
    /// Producers whose entries are being applied.
    pub busy: Arc<Mutex<BTreeSet<ProducerId>>>,
}

/// The partitions and groups of a queue entry that this broker owns.
#[derive(Debug, Default)]
struct LocalTargets {
    partitions: TopicPartitions,
    ids: TopicIds,
    groups: Groups,
    /// Whether the entry also has targets that belong to another broker, or have no known owner.
    has_remainder: bool,
}

impl MarkerQueuePoller {
    /// Reads this broker's queue, and returns one future per producer that applies its entries in
    /// order. Producers still busy from an earlier poll are skipped.
    ///
    /// An entry is acknowledged only if it was applied in full. Otherwise its coordinator queues
    /// the remainder for the new owners.
    ///
    /// # Errors
    /// If the queue can't be read.
    pub async fn receive(&self) -> Result<Vec<BoxFuture<'static, ()>>, QueueFileError> {
        self.receive_then(|_| {}).await
    }

    /// Like [`Self::receive`], and calls `on_acknowledged` with each transactional ID that had an
    /// entry acknowledged.
    pub(super) async fn receive_then(
        &self,
        on_acknowledged: impl FnOnce(&str) + Clone + Send + 'static,
    ) -> Result<Vec<BoxFuture<'static, ()>>, QueueFileError> {
        let received = self.queues.received_entries().await?;
        let mut tasks: Vec<BoxFuture<'static, ()>> = Vec::new();
        for entries in received.chunk_by(|queued, next| queued.pid == next.pid) {
            let Some(pid) = entries.first().map(|queued| queued.pid) else {
                continue;
            };
            let mut busy = self.busy.lock();
            if busy.len() < CONCURRENT_PRODUCERS_MAX && busy.insert(pid) {
                let work = self
                    .clone()
                    .apply_all(pid, entries.to_vec(), on_acknowledged.clone());
                tasks.push(Box::pin(work));
            }
        }
        Ok(tasks)
    }

    async fn apply_all(
        self,
        pid: ProducerId,
        entries: Vec<ReceivedEntry>,
        on_acknowledged: impl FnOnce(&str),
    ) {
        let mut acknowledged_id = None;
        for queued in entries {
            let (pid, txn_seq) = (queued.pid.0, queued.file.txn_seq);
            match self.apply(&queued).await {
                Ok(true) => match self.queues.acknowledge(&queued).await {
                    Ok(()) => acknowledged_id = Some(queued.file.transactional_id),
                    Err(error) => {
                        tracing::warn!(
                            pid, txn_seq, %error,
                            "failed to acknowledge queued markers"
                        );
                    }
                },
                Ok(false) => {
                    tracing::debug!(pid, txn_seq, "some queued markers belong to other brokers");
                }
                Err(error) => {
                    tracing::warn!(
                        pid, txn_seq, %error,
                        "failed to write queued markers; retrying"
                    );
                }
            }
        }
        self.busy.lock().remove(&pid);
        if let Some(id) = acknowledged_id {
            on_acknowledged(&id);
        }
    }

    /// Applies an entry to its local targets. Returns whether it has no others.
    async fn apply(&self, queued: &ReceivedEntry) -> Result<bool, PortError> {
        let targets = self.local_targets(queued);
        let file = &queued.file;
        let marker = Marker {
            producer_id: queued.pid,
            producer_epoch: ProducerEpoch(file.producer_epoch),
            commit: file.commit,
            coordinator_epoch: file.coordinator_epoch,
            txn_seq: file.txn_seq,
        };
        self.markers
            .write_to(&targets.partitions, &targets.ids, marker)
            .await?;
        if let Some(txn_seq) = file.txn_seq
            && !targets.groups.is_empty()
        {
            // After the markers, so that offsets never become visible before the records.
            let end = TxnEnd {
                producer_id: queued.pid,
                number: TxnNumber {
                    epoch: queued.record_epoch,
                    txn_seq,
                },
                commit: file.commit,
            };
            GroupDecisions::decide(&self.offsets, targets.groups, end).await?;
        }
        Ok(!targets.has_remainder)
    }

    fn local_targets(&self, queued: &ReceivedEntry) -> LocalTargets {
        let mut targets = LocalTargets::default();
        for entry in &queued.file.partitions {
            let topic: Arc<str> = entry.topic.as_str().into();
            let id = queued.file.topic_ids.get(&entry.topic).copied();
            for partition in &entry.partitions {
                match self.homes.partition(&topic, id, *partition) {
                    Destination::Here => {
                        let indexes = targets.partitions.entry(topic.clone()).or_default();
                        indexes.insert(*partition);
                        targets.ids.extend(id.map(|id| (topic.clone(), id)));
                    }
                    // A deleted topic needs no marker.
                    Destination::Deleted => {}
                    Destination::Broker(_) | Destination::Unknown => targets.has_remainder = true,
                }
            }
        }
        for group in &queued.file.groups {
            match self.homes.group(group) {
                Destination::Here => drop(targets.groups.insert(group.as_str().into())),
                Destination::Broker(_) | Destination::Deleted | Destination::Unknown => {
                    targets.has_remainder = true;
                }
            }
        }
        targets
    }
}
