//! One partition that this broker leads. Code that concerns a single log belongs here: validation,
//! producer state, appends, reads, retention and compaction.
//!
//! Invariants:
//! - `INV-P1`: a batch is checked and queued under the partition lock, which is never held across
//!   I/O or an await.
//! - `INV-P2`: the deduplication window, high watermark and last stable offset advance only after a
//!   batch is durable.
//! - `INV-P3`: a failed or uncertain write fails all later queued batches. The log end offset is
//!   read again before the next batch is checked.
//!
//! Lock order: code that holds the partition lock may submit to the store's queue and read the
//! table of fenced producer epochs. It takes no other contended lock.

mod append;
#[cfg(test)]
mod cleanup_check_tests;
mod compaction;
mod completion;
mod epochs;
mod error;
mod guard;
mod import;
mod inspect;
mod lagging_read;
mod lookups;
mod marker;
mod moving;
mod offload;
mod open;
mod read;
mod retention;
mod snapshot;
#[cfg(test)]
mod testing;
mod trim;
#[cfg(test)]
mod trim_race_tests;
#[cfg(test)]
mod txn_tests;
pub mod validate;
mod visible;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

pub use append::{AppendInfo, AppendTicket};
pub use compaction::{
    AbortedIndex, CleanerFilter, CompactionOutcome, CompactionPass, CompactionRules,
    LastProducerBatch, NewestOffsets, PassLookup, Plan, Planner, PlannerInput, RATIO_ONE, Scan,
    compact_together, last_batches,
};
pub use completion::CompletionQueue;
use coordinator::machine::producer::ProducerStates;
use coordinator::machine::txn::Traces;
use coordinator::service::fences::FenceTable;
pub use epochs::EpochEnd;
pub use error::{AppendError, ReadError};
pub use guard::{Guard, TxnStart};
pub(crate) use import::ImportError;
pub use marker::Marker;
pub(crate) use moving::Copied;
pub use offload::DECOMPRESSED_ON_WORKER_MAX;
pub use open::Recovery;
use parking_lot::Mutex;
pub use read::{Isolation, ListedOffset, ReadOutcome};
pub use retention::{RetentionInput, RetentionPlanner, RetentionRules, nothing_expired};
#[doc(hidden)]
pub use snapshot::archived_image;
pub use snapshot::{PartitionSnapshot, SnapshotFiles, SnapshotScheduler};
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::runtime::Env;
use store_adapter::store::LogStore;
use store_adapter::volume::SpaceWatch;
use tokio::sync::{Notify, Semaphore, watch};
pub use trim::TrimError;
use visible::UNKNOWN_SIZE_BYTES;
pub use visible::VisibleOffsets;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    AbortedIndex as Aborted, AppendInfo as Appended, AppendTicket as Ticket,
    CleanerFilter as Survivors, CompactionOutcome as Compacted, CompletionQueue as Lane,
    DECOMPRESSED_ON_WORKER_MAX as UNPACKED_ON_WORKER_MAX,
    DECOMPRESSION_PERMITS_MIN as UNPACKING_MAX, LastProducerBatch as LastWritten,
    PassLookup as PassOf, PlannerInput as Look, RATIO_ONE as WHOLE, Recovery as Reopening,
    RetentionInput as Held, RetentionPlanner as Judge, SnapshotScheduler as SnapshotPace,
    TxnStart as Opening, VisibleOffsets as Visible, last_batches as last_written,
    nothing_expired as keeps_all,
};
use crate::metrics::{ProduceCheckCounters, StoreFailures};

/// Whether the partition accepts appends.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Status {
    /// Appends are accepted.
    Open,
    /// A write failed, and the log end offset is being read again (`INV-P3`).
    Recovering,
    /// Appends fail with this error until the partition is reopened.
    Closed(AppendError),
}

impl Status {
    /// Whether the partition is closed because of its storage.
    fn is_offline(&self) -> bool {
        matches!(self, Self::Closed(reason) if reason.is_storage_error())
    }
}

/// The state under the partition lock.
#[derive(Debug)]
struct State {
    status: Status,
    producers: ProducerStates,
    /// One entry per batch whose transaction is being verified with its coordinator (KIP-890). A
    /// marker cancels the entry, so that the batch cannot reopen an ended transaction.
    guards: guard::Guards,
    /// The base offset of the next batch, after all queued batches.
    next_offset: i64,
    /// Incremented when a write fails or the partition opens. A queued batch of an older generation
    /// has failed.
    generation: u64,
    /// The bytes that became durable since the last producer state snapshot.
    unsaved_bytes: snapshot::UnsavedBytes,
    /// Incremented when compaction drops entries from the index of aborted transactions, so that a
    /// concurrent read knows to retry.
    aborted_index_version: u64,
    /// The number of durable offsets found missing from the end of the log on opening.
    lost_offsets: i64,
    /// This broker has become the leader, and is opening the partition.
    taking_over: bool,
    /// It is about to leave its shard, and has written its last snapshot there.
    is_leaving: bool,
    /// When recent transactions first and last wrote to the partition, for the admin API.
    traces: Traces,
}

impl State {
    /// Whether an attempt to open the partition may change its status.
    fn may_be_opened(&self) -> bool {
        self.taking_over || self.status.is_offline()
    }
}

/// The broker services that a partition uses.
#[derive(Debug, Clone)]
pub struct PartitionDeps {
    /// Clock and tasks.
    pub env: Env,
    /// The log store.
    pub store: Arc<dyn LogStore>,
    /// The completion queue, whose task applies the results of writes in order.
    pub lane: CompletionQueue,
    /// Storage for producer snapshots.
    pub snapshots: Arc<dyn SnapshotFiles>,
    /// Schedules snapshots across all partitions.
    pub snapshot_pace: Arc<SnapshotScheduler>,
    /// Fenced producer epochs, whose batches every partition rejects.
    pub fences: Arc<FenceTable>,
    /// Counts batches by the result of the sequence and epoch checks.
    pub classified: Arc<ProduceCheckCounters>,
    /// Counts store errors.
    pub refusals: Arc<StoreFailures>,
    /// Wakes the task that reopens partitions, when a storage error closes one.
    pub repair: Arc<Notify>,
    /// Frees reserved space so that deletions can run on a full disk.
    pub space: Option<SpaceWatch>,
    /// Limits concurrent decompression of large batches across all partitions.
    pub unpacking: Arc<Semaphore>,
}

/// The limit on concurrent large decompressions with up to two cores. With more cores, the limit is
/// one per core, up to 16.
pub const DECOMPRESSION_PERMITS_MIN: usize = 2;

/// A partition that this broker leads.
#[derive(Debug)]
pub struct Partition {
    id: LogId,
    /// Its log in the store: `id`, with a generation if the partition has moved.
    log: LogId,
    traffic: moving::Traffic,
    topic: Arc<str>,
    /// Changes only before the partition is first opened.
    epoch: AtomicU32,
    producer_expiration_ms: i64,
    deps: PartitionDeps,
    state: Mutex<State>,
    visible: watch::Sender<VisibleOffsets>,
    /// Held while a snapshot is written, so that an older one never replaces a newer one. It has
    /// the log end offset of the last one written.
    snapshot_lock: tokio::sync::Mutex<i64>,
    /// Compaction progress. Never locked together with another lock.
    cleaner: Mutex<compaction::CleanerState>,
    /// Retention's cached timestamp for the start of the log. Never locked with another lock.
    lookups: lookups::Lookups,
}

impl Partition {
    /// The ID of the partition's log.
    pub fn id(&self) -> LogId {
        self.id
    }

    pub(crate) fn stored_log(&self) -> LogId {
        self.log
    }

    /// The topic's name.
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// The leader epoch under which the log was acquired.
    pub fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.epoch.load(Ordering::Relaxed))
    }

    /// The current log start offset, high watermark and last stable offset.
    pub fn visible(&self) -> VisibleOffsets {
        *self.visible.borrow()
    }

    /// Calls `read` on the durable producer state, and returns its result with the offsets at that
    /// moment. `read` runs under the partition lock, so it must be short.
    pub fn with_producers<R>(
        &self,
        read: impl FnOnce(&ProducerStates) -> R,
    ) -> (VisibleOffsets, R) {
        let state = self.state.lock();
        (*self.visible.borrow(), read(&state.producers))
    }

    /// Subscribes to changes of [`Partition::visible`].
    pub fn watch(&self) -> watch::Receiver<VisibleOffsets> {
        self.visible.subscribe()
    }

    /// Drops producers whose last append is older than `producer.id.expiration.ms`.
    pub fn expire_producers(&self, now_ms: i64) {
        let state = &mut *self.state.lock();
        state.producers.expire(now_ms);
        (state.traces).retain(|pid| state.producers.producer(pid).is_some());
    }

    /// The storage error that closed the partition, if any.
    pub fn storage_error(&self) -> Option<AppendError> {
        match &self.state.lock().status {
            Status::Closed(reason) if reason.is_storage_error() => Some(reason.clone()),
            Status::Open | Status::Recovering | Status::Closed(_) => None,
        }
    }

    /// The number of durable offsets found missing from the end of the log on opening.
    pub fn lost_offsets(&self) -> i64 {
        self.state.lock().lost_offsets
    }

    /// Returns [`AppendError::NotLeader`] if this is only a placeholder for a partition that
    /// another broker leads. A placeholder has never been opened, so it cannot serve reads.
    pub fn not_leader_error(&self) -> Option<AppendError> {
        let state = self.state.lock();
        let is_placeholder =
            state.generation == 0 && state.status == Status::Closed(AppendError::NotLeader);
        is_placeholder.then_some(AppendError::NotLeader)
    }

    /// Whether appends are rejected until the partition is reopened.
    pub fn is_closed(&self) -> bool {
        matches!(self.state.lock().status, Status::Closed(_))
    }

    /// Rejects further appends with `reason`, for example on topic deletion or shutdown, and wakes
    /// waiting fetches.
    pub fn close(&self, reason: AppendError) {
        let mut state = self.state.lock();
        (state.status, state.taking_over) = (Status::Closed(reason), false);
        drop(state);
        self.visible.send_modify(|_| ());
    }
}
