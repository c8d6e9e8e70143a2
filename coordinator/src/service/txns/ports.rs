//! The traits (ports) through which the transaction coordinator acts on the rest of the broker:
//! writing markers, committing or dropping transactional offsets, fencing producers and recording
//! history. Any call may be retried, so effects must be idempotent.

use std::fmt::Debug;
use std::sync::Arc;

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use uuid::Uuid;

use crate::machine::group::GroupError;
use crate::machine::group::offsets::TxnEnd;
use crate::machine::txn::{Destination, Dispatch, Fence, Groups, Transition};
use crate::service::groups::Offsets;
use crate::service::producer_ids::{ProducerIdError, ProducerIds};
use crate::volume::format::MarkerQueueFile;

/// An operation failed or its outcome is unknown. The coordinator retries it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PortError(pub String);

/// The future that a fallible port operation returns.
pub type PortFuture<'a> = BoxFuture<'a, Result<(), PortError>>;

/// Allocates producer IDs that have never been used.
pub trait ProducerIdSource: Send + Sync + Debug + 'static {
    /// Returns a new producer ID.
    fn next_id(&self) -> BoxFuture<'_, Result<ProducerId, ProducerIdError>>;
}

/// Looks up partition leaders and group coordinators.
pub trait OwnerLookup: Send + Sync + Debug + 'static {
    /// The leader of a partition. The topic is found by `id`, or by name if `id` is `None`.
    fn partition(&self, topic: &str, id: Option<Uuid>, partition: i32) -> Destination;
    /// The coordinator of a group.
    fn group(&self, group: &str) -> Destination;
    /// False while this broker has lost contact with its cluster, so lookups may be stale.
    fn is_current(&self) -> bool {
        true
    }
}

/// Writes markers to partitions that this broker leads.
pub trait MarkerSink: Send + Sync + Debug + 'static {
    /// Completes when the marker is durable on all of `dispatch.partitions`. Skips a partition that
    /// already has this producer's marker for the same or a later transaction.
    fn write(&self, dispatch: Dispatch, coordinator_epoch: i32) -> PortFuture<'_>;
}

/// Commits or drops the staged offsets of groups that this broker coordinates.
pub trait GroupDecisions: Send + Sync + Debug + 'static {
    /// Completes when the decision is durable in all of `groups`.
    fn decide(&self, groups: Groups, end: TxnEnd) -> PortFuture<'_>;
}

/// Publishes fences, which make every broker reject a fenced producer's data batches.
pub trait FenceSink: Send + Sync + Debug + 'static {
    /// Checks that fences can be published. Tries a write only if the last one failed.
    fn ready(&self) -> PortFuture<'_>;
    /// Completes when the fences are durable and in effect on this broker.
    fn publish(&self, fences: Vec<Fence>) -> PortFuture<'_>;
}

/// Queues markers and offset decisions for other brokers.
pub trait MarkerQueue: Send + Sync + Debug + 'static {
    /// Completes when the entry is durable. Its file name includes `record_epoch`, the producer
    /// epoch of the transaction's records.
    fn enqueue(
        &self,
        to: BrokerId,
        record_epoch: ProducerEpoch,
        entry: MarkerQueueFile,
    ) -> PortFuture<'_>;
}

/// Records transaction history for operators. Must not block.
pub trait HistorySink: Send + Sync + Debug + 'static {
    /// Records one state transition, which is durable or can be derived from durable state. `slot`
    /// is the hash bucket of the transactional ID.
    fn record(&self, slot: u32, transactional_id: &str, transition: &Transition);

    /// Records the time from the start of a transaction to its completion.
    fn completed(&self, commit: bool, duration_ms: i64) {
        let _ = (commit, duration_ms);
    }
}

/// The coordinator's dependencies on the rest of the broker.
#[derive(Debug, Clone)]
pub struct TxnPorts {
    /// Allocates producer IDs.
    pub ids: Arc<dyn ProducerIdSource>,
    /// Looks up partition leaders and group coordinators.
    pub homes: Arc<dyn OwnerLookup>,
    /// Writes markers to local partitions.
    pub markers: Arc<dyn MarkerSink>,
    /// Commits or drops the staged offsets of local groups.
    pub groups: Arc<dyn GroupDecisions>,
    /// Publishes producer fences.
    pub fences: Arc<dyn FenceSink>,
    /// Writes to the marker queues of other brokers.
    pub queue: Arc<dyn MarkerQueue>,
    /// Records transaction history.
    pub history: Arc<dyn HistorySink>,
}

impl ProducerIdSource for ProducerIds {
    fn next_id(&self) -> BoxFuture<'_, Result<ProducerId, ProducerIdError>> {
        Box::pin(Self::next_id(self))
    }
}

impl GroupDecisions for Offsets {
    fn decide(&self, groups: Groups, end: TxnEnd) -> PortFuture<'_> {
        Box::pin(async move {
            // Submit all decisions before awaiting any, so that their writes can overlap. One
            // group's failure does not stop the others.
            let mut outcome = Ok(());
            let mut writes = Vec::new();
            for group in &groups {
                match Self::decide(self, group, end) {
                    Ok(Some(pending)) => writes.push((group, pending)),
                    Ok(None) => {
                        let earlier = format!("group {group:?} has an earlier pending transaction");
                        outcome = outcome.and(Err(PortError(earlier)));
                    }
                    Err(error) => outcome = outcome.and(Err(offset_decision_error(group, error))),
                }
            }
            for (group, pending) in writes {
                let durable = pending.durable().await;
                outcome = outcome.and(durable.map_err(|error| offset_decision_error(group, error)));
            }
            outcome
        })
    }
}

fn offset_decision_error(group: &str, error: GroupError) -> PortError {
    PortError(format!(
        "failed to commit or abort the pending offsets of group {group:?}: {error}"
    ))
}
