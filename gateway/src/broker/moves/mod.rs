//! Moves partitions between shards. See `docs/decisions/0046-a-seal-decides-a-move.md`.
//!
//! `orders` takes requests to the controller, which gives both shards of a move to one broker.
//! There, `copy` fills the new log, and `switch` seals the old one. `load` feeds the balancer.

mod copy;
mod load;
mod orders;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::cluster::moves::{MoveError, Overview};
use coordinator::volume::format::Move;
use parking_lot::Mutex;
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::store::StoreError;

use super::{Broker, txns};
use crate::partition::{AppendError, Partition};

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The partitions that the cleaner may be rewriting. A copy that began meanwhile could get a
    /// record, and miss the tombstone or abort marker that removes it.
    pub(super) compacting: Mutex<BTreeSet<LogId>>,
    /// By copy.
    setbacks: Mutex<BTreeMap<LogId, Setback>>,
    overview: Mutex<Overview>,
    measured_at: Mutex<Duration>,
}

#[derive(Debug)]
struct Setback {
    reason: String,
    retry_at: Duration,
    is_wait: bool,
}

/// A move whose source this broker owns.
#[derive(Debug)]
struct Job {
    partition: Arc<Partition>,
    /// The leader epoch that belongs to this broker's claim of the source.
    epoch: LeaderEpoch,
    copy: LogId,
    order: Move,
}

/// Why a move does not advance.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error("failed to write a producer snapshot: {0}")]
    Snapshot(String),
    #[error("the copy and its source end at different offsets")]
    Incomplete,
    #[error("the disk lacks space for its copy")]
    NoSpace,
    #[error("failed to reach the controller: {0}")]
    Controller(MoveError),
    #[error("waiting for {0}")]
    Waiting(&'static str),
}

impl Broker {
    pub(super) fn start_moves(self: &Arc<Self>) {
        let Some(link) = self.link.clone() else {
            return;
        };
        *self.moves.measured_at.lock() = self.env.clock.monotonic();
        let broker = Arc::clone(self);
        let work = async move {
            let mut view = link.node().watch_view();
            while !link.node().is_shared() && view.changed().await.is_ok() {}
            let copies = Box::pin(broker.run_moves(link.node()));
            futures_util::future::join(copies, broker.measure_loads(&link)).await;
        };
        drop(txns::spawn(self, "moves", work));
    }

    pub(super) fn is_moving(&self, log: LogId) -> bool {
        self.node()
            .is_some_and(|it| it.view().topics.location(log).moving.is_some())
    }

    /// Describes each partition that has no leader because its move failed after the seal.
    pub(super) fn stuck_moves(&self) -> Vec<String> {
        let closed = self
            .jobs()
            .into_iter()
            .filter(|it| it.partition.not_leader_error().is_some());
        closed.filter_map(|it| self.failure(&it)).collect()
    }

    /// Why one of this broker's moves fails.
    pub(crate) fn move_problem(&self) -> Option<String> {
        self.jobs().iter().find_map(|it| self.failure(it))
    }

    fn failure(&self, job: &Job) -> Option<String> {
        let setbacks = self.moves.setbacks.lock();
        let reason = &setbacks.get(&job.copy).filter(|it| !it.is_wait)?.reason;
        let (topic, partition) = (job.partition.topic(), job.partition.id().partition);
        Some(format!("failed to move {topic}-{partition}: {reason}"))
    }

    fn jobs(&self) -> Vec<Job> {
        let Some(node) = self.node() else {
            return Vec::new();
        };
        let (view, claims) = (node.view(), self.registry.shards());
        // A process that has been replaced may know of a cancellation that its successor does not.
        let is_listed = view.assignment.lists_as_live(self.id, node.instance());
        let jobs = view.topics.moves().filter_map(|(id, order)| {
            let (place, topic) = (self.place_of(&view, id)?, self.topic_by_id(id.topic)?);
            let partition = topic.partitions.get(id.partition as usize)?;
            let is_owner =
                claims.get(&place.shard)?.assignment == view.assignment.shard(place.shard)?.epoch;
            (is_listed && is_owner && partition.stored_log() == place.log).then(|| Job {
                partition: Arc::clone(partition),
                epoch: place.epoch,
                copy: id.in_generation(view.topics.location(id).attempts),
                order: order.clone(),
            })
        });
        jobs.collect()
    }

    fn stored_bytes(&self, log: LogId) -> u64 {
        let parts = || self.store.parts(log, self.store.bounds(log)?.start);
        parts().iter().flatten().map(|it| it.bytes).sum()
    }
}
