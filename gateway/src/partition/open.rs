//! Recovery: opening a partition, and finding the log end offset after a failed write.
//!
//! The log is authoritative. A producer snapshot is used only if its last batch is in the log with
//! the same CRC (`INV-P4`). Later batches are replayed. The `planted` branches are deliberate bugs
//! that only the simulation enables.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coordinator::machine::producer::{BatchMeta, Image, MarkerInfo, ProducerStates};
use coordinator::machine::txn::Traces;
use coordinator::volume::format::RestoredState;
use parking_lot::Mutex;
use store_adapter::batch::{BatchHeader, IMPORTED_EPOCH};
use store_adapter::control::EndTxnMarker;
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::store::{Bounds, LogStore, StoreError, StoredBatch};
use tokio::sync::watch;

use super::guard::Guards;
use super::lookups::Lookups;
use super::moving::Traffic;
use super::snapshot::{UnsavedBytes, archived_image};
use super::{
    AppendError, Partition, PartitionDeps, State, Status, UNKNOWN_SIZE_BYTES, VisibleOffsets,
    lagging_read,
};

/// Bytes read at a time while replaying.
const REPLAY_BYTES: usize = 1 << 20;
/// The delay between attempts to find the log end offset after a failed write.
const RECOVERY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A recovery in progress: the producer state from the snapshot and the batches replayed so far.
#[derive(Debug)]
pub struct Recovery {
    producers: ProducerStates,
    /// The log start offset and the durable log end offset.
    bounds: Bounds,
    /// The next offset to replay.
    next_offset: i64,
    /// Bytes that were replayed.
    replayed_bytes: u64,
    /// Whether it starts from the partition's own snapshot.
    pub(crate) has_snapshot: bool,
}

impl Recovery {
    /// The next offset to replay, or `None` when replay is complete.
    pub fn next_offset(&self) -> Option<i64> {
        (self.next_offset < self.bounds.end).then_some(self.next_offset)
    }

    /// Replays the next batch. `log` identifies the partition in errors.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the batch header is invalid. Recovery cannot continue then.
    pub fn replay(&mut self, log: LogId, batch: &StoredBatch) -> Result<(), StoreError> {
        self.producers.replay(&meta(log, batch)?);
        self.next_offset = batch.last_offset + 1;
        self.replayed_bytes += batch.bytes.len() as u64;
        Ok(())
    }
}

impl Partition {
    /// Acquires the log under `epoch`, which fences earlier leaders, and rebuilds producer state
    /// from snapshot and log. `expiration_ms` is `producer.id.expiration.ms`.
    pub async fn open(
        id: LogId,
        topic: Arc<str>,
        epoch: LeaderEpoch,
        expiration_ms: i64,
        deps: PartitionDeps,
    ) -> Result<Arc<Self>, StoreError> {
        let partition = Self::new_closed(id, topic, epoch, expiration_ms, deps);
        partition.reopen().await?;
        Ok(partition)
    }

    /// Creates a partition that returns the retriable `Settling` error until [`Partition::reopen`].
    pub fn new_closed(
        id: LogId,
        topic: Arc<str>,
        epoch: LeaderEpoch,
        expiration_ms: i64,
        deps: PartitionDeps,
    ) -> Arc<Self> {
        Arc::new(Self {
            id: id.logical(),
            log: id,
            traffic: Traffic::default(),
            topic,
            epoch: epoch.0.into(),
            producer_expiration_ms: expiration_ms,
            state: Mutex::new(State {
                status: Status::Closed(AppendError::Settling),
                producers: ProducerStates::new(expiration_ms),
                // The batches whose transactions are being verified (KIP-890).
                guards: Guards::default(),
                next_offset: 0,
                generation: 0,
                lost_offsets: 0,
                taking_over: false,
                is_leaving: false,
                // Bytes since the last snapshot. `snapshot_pace` schedules snapshots broker-wide.
                unsaved_bytes: UnsavedBytes::new(Arc::clone(&deps.snapshot_pace)),
                aborted_index_version: 0,
                // When recent transactions wrote, for the admin API.
                traces: Traces::default(),
            }),
            deps,
            // The offsets that consumers see.
            visible: watch::Sender::new(VisibleOffsets::default()),
            snapshot_lock: tokio::sync::Mutex::default(),
            cleaner: Mutex::default(),
            lookups: Lookups::default(),
        })
    }

    /// Creates the placeholder for this partition while another broker leads it. It keeps only the
    /// record of rejected batches, whose retries must come first if leadership returns.
    pub(crate) fn to_placeholder(&self) -> Arc<Self> {
        let (topic, deps) = (self.topic.clone(), self.deps.clone());
        let placeholder = Self::new_closed(
            self.log,
            topic,
            self.epoch(),
            self.producer_expiration_ms,
            deps,
        );
        placeholder.close(AppendError::NotLeader);
        placeholder.inherit_rejections(self);
        placeholder
    }

    pub(crate) fn inherit_rejections(&self, predecessor: &Self) {
        let (mut new, mut old) = (self.state.lock(), predecessor.state.lock());
        new.producers.inherit_rejections(&mut old.producers);
    }

    /// Allows a partition that another broker led to be opened under `epoch`. Until it is open,
    /// clients still get `NOT_LEADER_OR_FOLLOWER (6)`.
    pub(crate) fn become_leader(&self, epoch: LeaderEpoch) {
        let mut state = self.state.lock();
        self.epoch.store(epoch.0, Ordering::Relaxed);
        state.taking_over = true;
    }

    /// Opens a new partition, or one that a storage error closed: acquires the log and rebuilds
    /// producer state from snapshot and log. On failure, the partition stays closed with that
    /// error.
    pub async fn reopen(&self) -> Result<(), StoreError> {
        let recovery = self.begin_opening().await?;
        self.finish_opening(recovery).await
    }

    /// The first half of [`Partition::reopen`]: acquires the log and loads the snapshot.
    pub async fn begin_opening(&self) -> Result<Recovery, StoreError> {
        let recovery = self.load_snapshot().await;
        recovery.inspect_err(|error| self.record_open_failure(error))
    }

    /// The second half of [`Partition::reopen`]: replays the remaining batches and starts serving.
    pub async fn finish_opening(&self, mut recovery: Recovery) -> Result<(), StoreError> {
        let (from, end) = (recovery.next_offset, recovery.bounds.end);
        let replayed = each_batch(&*self.deps.store, self.log, from, end, |batch| {
            recovery.replay(self.log, batch)
        });
        if let Err(error) = replayed.await {
            self.record_open_failure(&error);
            return Err(error);
        }
        self.install(recovery);
        Ok(())
    }

    /// Records the error that prevented the partition from opening.
    pub fn record_open_failure(&self, error: &StoreError) {
        // `refusals` is the metric for store errors.
        self.deps.refusals.count(error);
        let mut state = self.state.lock();
        if state.may_be_opened() {
            state.status = Status::Closed(AppendError::from(error.clone()));
            state.taking_over = false;
        }
    }

    async fn load_snapshot(&self) -> Result<Recovery, StoreError> {
        let (id, store) = (self.log, &*self.deps.store);
        let log = store.acquire(id, self.epoch()).await?;
        // An image is the producer state as a snapshot stores it.
        let mut image = match self.deps.snapshots.read(self.id).await {
            Some(restored) if snapshot_matches_log(store, id, &restored, log.bounds).await? => {
                restored.image
            }
            Some(restored) => {
                self.report_snapshot_mismatch(restored.image.log_end_offset, log.bounds.end);
                Image::default()
            }
            None => Image::default(),
        };
        let has_snapshot = image.log_end_offset > 0;
        if Some(image.log_end_offset) < self.archived_end()
            && let Some(custody) = store.archive().and_then(|it| it.custody())
        {
            let stored = archived_image(custody.snapshot(id).await?, id);
            let is_useful =
                |it: &Image| (image.log_end_offset..=log.bounds.end).contains(&it.log_end_offset);
            image = stored.filter(is_useful).unwrap_or(image);
        }
        let mut producers = ProducerStates::restore(image, self.producer_expiration_ms);
        producers.trim(log.bounds.start);
        let next = if planted(Fault::WindowNotReplayed) {
            log.bounds.end
        } else {
            producers.log_end_offset().max(log.bounds.start)
        };
        Ok(Recovery {
            producers,
            bounds: log.bounds,
            next_offset: next,
            replayed_bytes: 0,
            has_snapshot,
        })
    }

    /// Continues a recovery from an entry of the shard snapshot, if that is further ahead and its
    /// last batch is still in the log (`INV-P4`).
    pub(crate) async fn skip_replay(&self, recovery: &mut Recovery, entry: RestoredState) {
        let (end, bounds) = (entry.image.log_end_offset, recovery.bounds);
        if end > recovery.next_offset
            && entry.proofs.iter().all(|it| it.base_offset >= bounds.start)
            && snapshot_matches_log(&*self.deps.store, self.log, &entry, bounds).await == Ok(true)
        {
            recovery.producers = ProducerStates::restore(entry.image, self.producer_expiration_ms);
            recovery.producers.trim(bounds.start);
            // The partition is still ahead of its own snapshot, by at least a byte per offset.
            recovery.replayed_bytes += end.abs_diff(recovery.next_offset);
            recovery.next_offset = end;
        }
    }

    /// Reports a snapshot that does not match the log. A snapshot covers only durable batches, so
    /// if it extends past the log end, records were lost. A power cut can cause that with
    /// `flush.policy=os`.
    fn report_snapshot_mismatch(&self, snapshot_end: i64, end: i64) {
        let log = self.id;
        if snapshot_end <= end {
            tracing::warn!(%log, "snapshot does not match the log; replaying the whole log");
            return;
        }
        let missing = snapshot_end - end;
        let (topic, partition) = (&self.topic, log.partition);
        tracing::error!(
            %log, %topic, partition, end, missing,
            "acknowledged records are missing from the end of the log"
        );
        self.state.lock().lost_offsets = missing;
    }

    /// Publishes the recovered state and opens the partition for appends.
    fn install(&self, recovery: Recovery) {
        let Recovery {
            mut producers,
            bounds,
            replayed_bytes,
            ..
        } = recovery;
        let mut state = self.state.lock();
        if !state.may_be_opened() {
            // Meanwhile the topic was deleted, or another broker took over.
            return;
        }
        // Retries of batches that were rejected while the partition was closed must still come
        // first.
        producers.inherit_rejections(&mut state.producers);
        // The log may have been trimmed since it was read.
        producers.trim(self.visible.borrow().log_start);
        self.visible.send_modify(|visible| {
            *visible = VisibleOffsets {
                log_start: visible.log_start.max(bounds.start),
                high_watermark: bounds.end,
                last_stable: producers.last_stable_offset(bounds.end),
                // Exceeds any fetch's minimum size, so that waiting fetches return.
                bytes: visible.bytes.wrapping_add(UNKNOWN_SIZE_BYTES),
            };
        });
        self.lookups.clear();
        state.producers = producers;
        state.unsaved_bytes.clear();
        state.unsaved_bytes.add(replayed_bytes);
        state.next_offset = bounds.end;
        // Batches that were queued under an earlier generation now count as failed.
        state.generation += 1;
        (state.status, state.taking_over) = (Status::Open, false);
    }

    /// Starts the task that finds the log end offset after a failed write (`INV-P3`).
    pub(super) fn start_log_end_recovery(self: &Arc<Self>) {
        let partition = self.clone();
        let task = Box::pin(async move { partition.recover_log_end().await });
        drop(self.deps.env.runtime.spawn("recover-log-end", task));
    }

    async fn recover_log_end(&self) {
        loop {
            match self.try_recover_log_end().await {
                Ok(()) => return,
                Err(
                    StoreError::Unavailable(_)
                    | StoreError::Full { .. }
                    | StoreError::Uncertain { fenced: false },
                ) => {
                    self.deps.env.clock.sleep(RECOVERY_RETRY_INTERVAL).await;
                }
                // The partition has moved to another broker.
                Err(_) if self.is_closed() => return,
                Err(error) => {
                    if error != StoreError::Fenced {
                        tracing::error!(
                            log = %self.id, %error,
                            "failed to recover partition; taking it offline"
                        );
                    }
                    self.close(AppendError::from(error));
                    // Wakes the task that reopens offline partitions.
                    self.deps.repair.notify_one();
                    return;
                }
            }
        }
    }

    /// Reads the log end offset, and replays any failed batches that did reach the log.
    async fn try_recover_log_end(&self) -> Result<(), StoreError> {
        let log = self.deps.store.acquire(self.log, self.epoch()).await?;
        let high_watermark = self.visible().high_watermark;
        // Collected first: the lock is not held while the log is read.
        let mut found = Vec::new();
        let end = log.bounds.end;
        each_batch(&*self.deps.store, self.log, high_watermark, end, |batch| {
            found.push(meta(self.log, batch)?);
            Ok(())
        })
        .await?;
        let mut state = self.state.lock();
        for meta in &found {
            state.producers.replay(meta);
        }
        state.next_offset = log.bounds.end;
        let last_stable = state.producers.last_stable_offset(log.bounds.end);
        self.visible.send_modify(|visible| {
            *visible = VisibleOffsets {
                high_watermark: log.bounds.end,
                last_stable,
                log_start: visible.log_start.max(log.bounds.start),
                bytes: visible.bytes.wrapping_add(UNKNOWN_SIZE_BYTES),
            };
        });
        if state.status == Status::Recovering {
            state.status = Status::Open;
        }
        Ok(())
    }
}

/// Whether the batches that a snapshot names (its `proofs`) are in the log with the same CRCs
/// (`INV-P4`). Deleted and archived batches are skipped: both steps write a snapshot first.
async fn snapshot_matches_log(
    store: &dyn LogStore,
    id: LogId,
    restored: &RestoredState,
    bounds: Bounds,
) -> Result<bool, StoreError> {
    if planted(Fault::SnapshotUnchecked) {
        return Ok(true);
    }
    let snapshot_end = restored.image.log_end_offset;
    if snapshot_end > bounds.end || (restored.proofs.is_empty() && snapshot_end > 0) {
        return Ok(false);
    }
    let local_start = store.archive().and_then(|it| it.local_start(id));
    for proof in &restored.proofs {
        if proof.base_offset < local_start.unwrap_or(bounds.start) {
            continue;
        }
        if proof.base_offset >= bounds.end {
            return Ok(false);
        }
        // Retries an empty result once, because the store may read from a lagging replica.
        let batches = lagging_read::read(store, id, proof.base_offset, 1, bounds.end).await?;
        let same = batches.first().is_some_and(|batch| {
            batch.base_offset == proof.base_offset
                && BatchHeader::read(&batch.bytes).is_ok_and(|header| header.crc == proof.crc)
        });
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads every batch in `from..end`, in order.
async fn each_batch(
    store: &dyn LogStore,
    id: LogId,
    from: i64,
    end: i64,
    mut visit: impl FnMut(&StoredBatch) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut next = from;
    while next < end {
        let batches = lagging_read::read(store, id, next, REPLAY_BYTES, end).await?;
        let Some(last) = batches.last() else { break };
        next = last.last_offset + 1;
        batches.iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

fn meta(id: LogId, batch: &StoredBatch) -> Result<BatchMeta, StoreError> {
    let header = BatchHeader::read(&batch.bytes).map_err(|error| StoreError::Corrupt {
        path: format!("log {id}"),
        why: format!("invalid batch at offset {}: {error}", batch.base_offset),
    })?;
    Ok(stored_meta(&header, &batch.bytes, batch.append_ms))
}

/// Extracts the fields of a stored batch that producer state needs.
pub(super) fn stored_meta(header: &BatchHeader, bytes: &[u8], append_ms: i64) -> BatchMeta {
    let marker = EndTxnMarker::read(bytes).map(|marker| MarkerInfo {
        commit: marker.commit,
        coordinator_epoch: marker.coordinator_epoch,
        txn_seq: marker.txn_seq,
    });
    let meta = BatchMeta::from_header(header, append_ms, marker);
    // A batch mirrored from another cluster only opens or ends a transaction, because a local
    // client may get the same producer ID.
    if header.leader_epoch == IMPORTED_EPOCH {
        meta.imported()
    } else {
        meta
    }
}
