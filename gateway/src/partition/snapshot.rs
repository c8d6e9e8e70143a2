//! Producer state snapshots: when they are taken, and the trait that stores them.
//!
//! A snapshot describes durable state only. It shortens recovery, which otherwise replays the whole
//! log. Deletion and compaction write one first, to preserve the producer state of the batches they
//! remove.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator::machine::producer::Image;
use coordinator::volume::format::{
    ProducerSnapshot, RestoredState, SnapshotWriter, TxnIndexSnapshot, decode, restore,
};
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::runtime::BoxFuture;
use store_adapter::store::archive;
use tokio::sync::{Notify, Semaphore};

use super::{Partition, State, Status, VisibleOffsets};

/// A snapshot is due once a partition has this many durable bytes since its last one.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// Broker-wide limit on the bytes that no snapshot covers. Above it, every partition with
/// [`SNAPSHOT_BYTES_MIN`] of them is due for a snapshot. Without a shard snapshot, recovery
/// replays all these bytes, which takes two seconds at 1 GB/s.
const BROKER_UNSAVED_MAX: u64 = 2 << 30;
/// The fewest bytes that justify a snapshot, which costs about six fsyncs.
const SNAPSHOT_BYTES_MIN: u64 = 2 << 20;
/// Shard snapshots are due each time the broker has appended or replayed this many bytes.
const SHARD_SNAPSHOT_BYTES: u64 = 1 << 30;
/// The least of that where a replay has to download them.
const REMOTE_SHARD_SNAPSHOT_BYTES: u64 = 64 << 20;
/// Maximum number of concurrent background snapshot writes.
const CONCURRENT_WRITES_MAX: usize = 4;

/// Broker-wide snapshot scheduling: counts uncovered bytes and limits concurrent writes.
#[derive(Debug)]
pub struct SnapshotScheduler {
    /// Durable bytes of all partitions that no snapshot covers.
    unsaved_bytes: AtomicU64,
    write_permits: Semaphore,
    /// Bytes that were appended or replayed since startup.
    total_bytes: AtomicU64,
    /// The bytes between shard snapshots.
    shard_interval: AtomicU64,
    /// Notified when shard snapshots are due.
    pub(crate) shards_due: Notify,
}

impl Default for SnapshotScheduler {
    fn default() -> Self {
        Self {
            unsaved_bytes: AtomicU64::new(0),
            total_bytes: AtomicU64::new(0),
            shard_interval: SHARD_SNAPSHOT_BYTES.into(),
            shards_due: Notify::new(),
            write_permits: Semaphore::new(CONCURRENT_WRITES_MAX),
        }
    }
}

impl SnapshotScheduler {
    /// Makes shard snapshots of this size frequent, but at most a thirtieth of the bytes written.
    pub(crate) fn pace_for_remote_store(&self, snapshot_bytes: usize) {
        let interval = (30 * snapshot_bytes as u64)
            .next_power_of_two()
            .clamp(REMOTE_SHARD_SNAPSHOT_BYTES, SHARD_SNAPSHOT_BYTES);
        self.shard_interval.store(interval, Ordering::Relaxed);
    }
}

/// One partition's durable bytes that no snapshot covers. Also updates the broker-wide total.
#[derive(Debug)]
pub(super) struct UnsavedBytes {
    bytes: u64,
    scheduler: Arc<SnapshotScheduler>,
}

impl UnsavedBytes {
    pub(super) fn new(scheduler: Arc<SnapshotScheduler>) -> Self {
        Self {
            bytes: 0,
            scheduler,
        }
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.scheduler
            .unsaved_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        let before = self
            .scheduler
            .total_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        let interval = self.scheduler.shard_interval.load(Ordering::Relaxed);
        if before % interval + bytes >= interval {
            self.scheduler.shards_due.notify_one();
        }
    }

    /// Resets the count for a new snapshot. Returns whether it was above zero.
    pub(super) fn clear(&mut self) -> bool {
        let bytes = std::mem::take(&mut self.bytes);
        self.scheduler
            .unsaved_bytes
            .fetch_sub(bytes, Ordering::Relaxed);
        bytes > 0
    }

    /// Whether enough bytes have accumulated for a snapshot.
    fn is_due(&self) -> bool {
        let over_broker_limit =
            || self.scheduler.unsaved_bytes.load(Ordering::Relaxed) >= BROKER_UNSAVED_MAX;
        self.bytes >= SNAPSHOT_BYTES || (self.bytes >= SNAPSHOT_BYTES_MIN && over_broker_limit())
    }
}

impl Drop for UnsavedBytes {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Durable state of a partition at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSnapshot {
    /// The partition's log.
    pub log: LogId,
    /// Leader epoch.
    pub epoch: LeaderEpoch,
    /// Log start offset, high watermark and last stable offset.
    pub visible: VisibleOffsets,
    /// Producer and transaction state.
    pub image: Image,
}

/// Storage for snapshots.
pub trait SnapshotFiles: Send + Sync + Debug + 'static {
    /// Reads a log's snapshot. Returns `None` if it is missing, or corrupt (which is reported).
    fn read(&self, log: LogId) -> BoxFuture<'_, Option<RestoredState>>;
    /// Durably replaces the snapshot. After an error, either the old or the new one is stored.
    fn write(&self, snapshot: PartitionSnapshot) -> BoxFuture<'_, Result<(), String>>;
}

/// Internal: the state in an archive's snapshot of a partition, unless that is missing or invalid.
#[doc(hidden)]
pub fn archived_image(snapshot: Option<archive::Snapshot>, log: LogId) -> Option<Image> {
    let snapshot = snapshot?;
    let producers = decode(snapshot.producers.as_bytes()).ok()?;
    let transactions = decode(snapshot.transactions.as_bytes()).ok()?;
    Some(restore(&producers, &transactions, log.topic).ok()??.image)
}

impl State {
    /// Returns whether a snapshot is due, and if so resets the byte count.
    pub(super) fn snapshot_due(&mut self) -> bool {
        self.unsaved_bytes.is_due() && self.unsaved_bytes.clear()
    }
}

impl Partition {
    /// Captures the current durable state.
    pub fn snapshot(&self) -> PartitionSnapshot {
        self.snapshot_of(&self.state.lock())
    }

    /// Captures the state of an open partition that is ahead of its own snapshot.
    pub(crate) fn unsaved_snapshot(&self) -> Option<PartitionSnapshot> {
        let state = self.state.lock();
        (state.status == Status::Open && state.unsaved_bytes.bytes > 0)
            .then(|| self.snapshot_of(&state))
    }

    fn snapshot_of(&self, state: &State) -> PartitionSnapshot {
        PartitionSnapshot {
            log: self.id,
            epoch: self.epoch(),
            visible: *self.visible.borrow(),
            image: state.producers.image(),
        }
    }

    /// Writes a snapshot in the background.
    pub(super) fn write_snapshot_later(self: &Arc<Self>) {
        let partition = self.clone();
        let task = Box::pin(async move {
            // `snapshot_pace` is the broker's `SnapshotScheduler`. Its semaphore is never closed.
            let _permit = partition.deps.snapshot_pace.write_permits.acquire().await;
            if let Err(error) = partition.write_snapshot().await {
                tracing::warn!(log = %partition.id, %error, "failed to write producer snapshot");
            }
        });
        drop(self.deps.env.runtime.spawn("snapshot", task));
    }

    /// Writes a snapshot and waits until it is durable.
    pub async fn write_snapshot(&self) -> Result<(), String> {
        self.save(false).await
    }

    /// Writes a snapshot, and rejects later ones. The claim of another shard will cover the files,
    /// so they would not be fenced. On success, the caller must replace this partition.
    pub(crate) async fn write_last_snapshot(&self) -> Result<(), String> {
        self.save(true).await
    }

    async fn save(&self, is_last: bool) -> Result<(), String> {
        let mut saved_end = self.snapshot_lock.lock().await;
        if self.state.lock().is_leaving {
            return Err("the partition is moving to another shard".to_owned());
        }
        let snapshot = self.snapshot();
        let end = snapshot.image.log_end_offset;
        self.deps.snapshots.write(snapshot).await?;
        (*saved_end, self.state.lock().is_leaving) = (end, is_last);
        Ok(())
    }

    /// Returns how far below `end` batches may be archived. They are stable and in a snapshot, so
    /// the partition opens without them. Snapshots on a disk are paced; a database batches them.
    pub(crate) async fn prepare_archiving(&self, end: i64, is_paced: bool) -> Result<i64, String> {
        let permits = &self.deps.snapshot_pace.write_permits;
        let _permit = permits.acquire_many(is_paced.into()).await;
        let end = end.min(self.visible().last_stable);
        if *self.snapshot_lock.lock().await < end && !self.is_closed() {
            self.write_snapshot().await?;
        }
        Ok(end.min(*self.snapshot_lock.lock().await))
    }

    /// The state of an open partition, as an archive stores it.
    pub(crate) fn snapshot_for_archive(&self) -> Option<archive::Snapshot> {
        let state = self.state.lock();
        let it = (state.status == Status::Open).then(|| self.snapshot_of(&state))?;
        drop(state);
        let writer = SnapshotWriter {
            leader_epoch: it.epoch,
            topic_id: self.id.topic,
        };
        Some(archive::Snapshot {
            stable_offset: it.visible.last_stable.min(it.image.log_end_offset),
            producers: serde_json::to_string(&ProducerSnapshot::of(&it.image, writer)).ok()?,
            transactions: serde_json::to_string(&TxnIndexSnapshot::of(&it.image, writer)).ok()?,
        })
    }

    /// Durable bytes that no snapshot covers.
    pub fn unsaved_bytes(&self) -> u64 {
        self.state.lock().unsaved_bytes.bytes
    }

    /// Writes a final snapshot when leadership ends, if anything became durable since the last one.
    pub async fn snapshot_if_changed(&self) {
        let changed = self.state.lock().unsaved_bytes.clear();
        if !changed {
            return;
        }
        if let Err(error) = self.write_snapshot().await {
            tracing::warn!(log = %self.id, %error, "failed to write producer snapshot");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_snapshots_are_due_once_per_gib() {
        let scheduler: Arc<SnapshotScheduler> = Arc::default();
        let due = [(); 8].map(|()| {
            UnsavedBytes::new(Arc::clone(&scheduler)).add(300 << 20);
            u8::from(
                futures_util::FutureExt::now_or_never(scheduler.shards_due.notified()).is_some(),
            )
        });
        assert_eq!(due, [0, 0, 0, 1, 0, 0, 1, 0]);
    }

    #[test]
    fn snapshot_is_due_by_partition_or_broker_unsaved_bytes() {
        let pace: Arc<SnapshotScheduler> = Arc::default();
        let new = || UnsavedBytes::new(Arc::clone(&pace));
        let (mut large, mut small) = (new(), new());
        large.add((64 << 20) - 1);
        small.add(2 << 20);
        assert!(!large.is_due() && !small.is_due());
        large.add(1);
        assert!(large.is_due());
        assert!(large.clear() && !large.clear());
        // Many small partitions together exceed the broker-wide limit.
        let others = std::iter::repeat_with(|| {
            let mut other = new();
            other.add(2 << 20);
            other
        });
        let others: Vec<_> = others.take(1024).collect();
        assert!(small.is_due() && !large.is_due());
        large.add((2 << 20) - 1);
        assert!(!large.is_due(), "it is not worth it");
        // Dropped partitions no longer count toward the total.
        drop(others);
        assert!(!small.is_due());
    }
}
