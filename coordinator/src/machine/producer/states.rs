//! The state of all producers of one partition: durable state, open transactions, and the *tail* of
//! batches that are queued for the log but not durable yet.
//!
//! - Only durable batches change durable state (`INV-P2`), in [`ProducerStates::replay`] and
//!   [`ProducerStates::commit_through`]. Dropping the tail leaves exactly the durable state.
//! - A batch is validated against the state that results once the tail is durable, so the
//!   deduplication window covers the last five of the durable and queued batches together.
//!
//! The caller holds the partition lock during every call (`INV-P1`) and bounds the tail. As in
//! Kafka, only expiry limits the number of producers. `planted` is false except in simulations that
//! inject a bug.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::entry::{ProducerEntry, Rejection, TxnChange};
use super::rejected::RejectedBatches;
use super::txn_index::{AbortedTxn, TxnIndex};
use super::{BatchMeta, Duplicate, IMPORTED_MS, MarkerInfo, MarkerVerdict, Verdict};

/// Identifies a batch, so that a snapshot can be checked against its log (`INV-P4`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchFingerprint {
    /// Its first offset.
    pub base_offset: i64,
    /// Its CRC-32C.
    pub crc: u32,
}

/// A copy of the durable state, as stored in snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Image {
    /// Producers, in order of their ids.
    pub entries: BTreeMap<ProducerId, ProducerEntry>,
    /// Aborted transactions, in order of their markers.
    pub aborted: Vec<AbortedTxn>,
    /// Offset after the last batch that the state covers.
    pub log_end_offset: i64,
    /// The last batch that the state covers; `None` for an empty log.
    pub last_batch: Option<BatchFingerprint>,
}

/// A producer with queued batches: its state once they are durable.
#[derive(Debug)]
struct QueuedProducer {
    entry: ProducerEntry,
    batches: usize,
}

/// Producer state of one partition.
#[derive(Debug)]
pub struct ProducerStates {
    expiration_ms: i64,
    durable: BTreeMap<ProducerId, ProducerEntry>,
    pub(super) txns: TxnIndex,
    pub(super) log_start_offset: i64,
    log_end_offset: i64,
    last_batch: Option<BatchFingerprint>,
    tail: VecDeque<BatchMeta>,
    queued: BTreeMap<ProducerId, QueuedProducer>,
    /// The first batches of unknown producers that got a retriable error.
    rejected: RejectedBatches,
    /// Batches that got a retriable error and either could not be written to the partition or reuse
    /// a sequence number.
    pub(super) expected_retries: RejectedBatches,
}

/// How long a batch awaiting retry explains a sequence gap: longer than requests stay in flight.
pub(super) const RETRY_WINDOW_MS: i64 = 10_000;

impl ProducerStates {
    /// The state of an empty log. A producer without an append for `expiration_ms`
    /// (`producer.id.expiration.ms`) counts as unknown.
    pub fn new(expiration_ms: i64) -> Self {
        Self::restore(Image::default(), expiration_ms)
    }

    /// Restores an image. The caller must then [`Self::replay`] the log's later batches.
    pub fn restore(image: Image, expiration_ms: i64) -> Self {
        let open = image
            .entries
            .iter()
            .filter_map(|(id, entry)| Some((entry.current_txn_first_offset?, *id)));
        Self {
            expiration_ms,
            txns: TxnIndex::new(open, image.aborted),
            durable: image.entries,
            log_start_offset: 0,
            log_end_offset: image.log_end_offset,
            last_batch: image.last_batch,
            tail: VecDeque::new(),
            queued: BTreeMap::new(),
            rejected: RejectedBatches::default(),
            expected_retries: RejectedBatches::default(),
        }
    }

    /// Takes over the rejected batches tracked by `previous`, an earlier state of the same log.
    pub fn inherit_rejections(&mut self, previous: &mut Self) {
        self.rejected = std::mem::take(&mut previous.rejected);
        self.expected_retries = std::mem::take(&mut previous.expected_retries);
    }

    /// The durable state. Queued batches are not in it.
    pub fn image(&self) -> Image {
        Image {
            entries: self.durable.clone(),
            aborted: self.txns.all_aborted().to_vec(),
            log_end_offset: self.log_end_offset,
            last_batch: self.last_batch,
        }
    }

    /// Offset after the last applied durable batch. Replay resumes here.
    pub fn log_end_offset(&self) -> i64 {
        self.log_end_offset
    }

    /// Number of queued batches.
    pub fn tail_len(&self) -> usize {
        self.tail.len()
    }

    /// Durable producers, ordered by ID. Includes expired ones until [`Self::expire`] runs.
    pub fn producers(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.durable.iter().map(|(id, entry)| (*id, entry))
    }

    /// One producer's durable state. Returns an expired one until [`Self::expire`] runs.
    pub fn producer(&self, id: ProducerId) -> Option<&ProducerEntry> {
        self.durable.get(&id)
    }

    /// Open transactions of the durable log: first offset and producer, in order of offsets.
    pub fn open_txns(&self) -> impl Iterator<Item = (i64, ProducerId)> + '_ {
        self.txns.open()
    }

    /// Validates a client's data batch against the durable state and the queued tail. Ignores the
    /// batch's offsets. Its `append_ms` decides whether the producer has expired.
    pub fn classify(&self, batch: &BatchMeta) -> Verdict {
        let id = batch.producer_id;
        if batch.is_control || id.0 < -1 {
            return Verdict::InvalidRecord;
        }
        if id.0 == -1 {
            return if batch.is_transactional {
                Verdict::InvalidRecord
            } else {
                Verdict::Accept
            };
        }
        if batch.producer_epoch.0 < 0 || batch.first_seq.0 < 0 {
            return Verdict::InvalidRecord;
        }
        let Some(entry) = self.projected(id, batch.append_ms) else {
            // An unknown producer may start at any sequence, except in transaction version 2.
            let is_txn_v2 = batch.is_transactional && batch.implicit_add;
            let not_first = is_txn_v2 && batch.first_seq.0 != 0;
            return if not_first || self.rejected.blocks(batch, self.expiration_ms) {
                Verdict::OutOfOrder
            } else {
                Verdict::Accept
            };
        };
        if let Some(found) = entry.duplicate(batch) {
            let duplicate = Duplicate {
                base_offset: found.base_offset,
                last_offset: found.last_offset(),
                timestamp: found.timestamp,
            };
            let durable = self
                .durable
                .get(&id)
                .and_then(|entry| entry.duplicate(batch))
                .is_some_and(|durable| durable.base_offset == found.base_offset);
            return if durable || planted(Fault::DuplicateEarly) {
                Verdict::DuplicateDurable(duplicate)
            } else {
                Verdict::DuplicateQueued(duplicate)
            };
        }
        match entry.validate(batch) {
            Ok(()) => Verdict::Accept,
            Err(Rejection::StaleEpoch) => Verdict::StaleEpoch,
            Err(Rejection::OutOfOrder) => Verdict::OutOfOrder,
            Err(Rejection::InvalidTxnState) => Verdict::InvalidTxnState,
        }
    }

    /// Whether a producer has a batch or marker that is not durable yet.
    pub fn has_queued(&self, id: ProducerId) -> bool {
        self.queued.contains_key(&id)
    }

    /// Whether a durable or queued batch has already opened a transaction on this partition for the
    /// batch's producer and epoch.
    pub fn is_in_txn(&self, batch: &BatchMeta) -> bool {
        let entry = self.projected(batch.producer_id, batch.append_ms);
        entry.is_some_and(|entry| {
            entry.current_txn_first_offset.is_some() && entry.epoch == batch.producer_epoch
        })
    }

    /// Whether a transactional batch must be verified with the coordinator: it is in no open
    /// transaction, and is either new or matches an aborted batch. Such a match may hold new
    /// records, because a client can reuse the sequence numbers of a batch that it aborted.
    pub fn wants_verification(&self, batch: &BatchMeta) -> bool {
        if !batch.is_transactional || self.is_in_txn(batch) {
            return false;
        }
        match self.classify(batch) {
            Verdict::Accept | Verdict::OutOfOrder | Verdict::InvalidTxnState => true,
            Verdict::DuplicateDurable(_) => self.reuses_aborted(batch),
            Verdict::DuplicateQueued(_) | Verdict::StaleEpoch | Verdict::InvalidRecord => false,
        }
    }

    /// Whether a durable or queued marker has ended transaction `txn_seq`, which the coordinator
    /// reported for this batch. That transaction must not be reopened (`INV-T3`).
    pub fn has_ended(&self, batch: &BatchMeta, txn_seq: u64) -> bool {
        let entry = self.projected(batch.producer_id, batch.append_ms);
        let last = entry.and_then(|entry| entry.last_marker);
        last.is_some_and(|last| last.covers(batch.producer_epoch, txn_seq))
    }

    /// Validates a marker against the durable state and the queued tail. Checks the transaction
    /// number, then the producer epoch and coordinator epoch in the order of Kafka's
    /// `ProducerAppendInfo`.
    ///
    /// The coordinator epoch is checked only if the marker has no transaction number. A numbered
    /// transaction is decided once, in a file with one owner, and a marker written by an
    /// administrator must not block it.
    pub fn validate_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        marker: &MarkerInfo,
        now_ms: i64,
    ) -> MarkerVerdict {
        let Some(entry) = self.projected(id, now_ms) else {
            return MarkerVerdict::Append;
        };
        if entry.is_redundant_marker(epoch, marker) && !planted(Fault::MarkerRepeated) {
            let durable = self.durable.get(&id);
            return if durable.is_some_and(|entry| entry.is_redundant_marker(epoch, marker)) {
                MarkerVerdict::Durable
            } else {
                MarkerVerdict::Queued
            };
        }
        if epoch < entry.epoch {
            MarkerVerdict::StaleEpoch
        } else if marker.txn_seq.is_none() && marker.coordinator_epoch < entry.coordinator_epoch {
            MarkerVerdict::CoordinatorFenced
        } else {
            MarkerVerdict::Append
        }
    }

    /// Appends an accepted batch or a marker to the tail. Its offsets must be assigned and above
    /// all earlier ones. Batches without a producer ID are queued too, because a snapshot
    /// identifies the log's last batch regardless of its producer.
    pub fn queue(&mut self, batch: BatchMeta) {
        if planted(Fault::WindowBeforeCommit) {
            self.apply(&batch);
        } else if has_state(&batch) {
            let id = batch.producer_id;
            let durable = self.durable.get(&id);
            let queued = self.queued.entry(id).or_insert_with(|| QueuedProducer {
                entry: durable
                    .cloned()
                    .unwrap_or_else(|| ProducerEntry::new(&batch)),
                batches: 0,
            });
            reset_if_expired(&mut queued.entry, &batch, self.expiration_ms);
            queued.entry.apply(&batch);
            queued.batches += 1;
        }
        self.tail.push_back(batch);
    }

    /// Applies the queued batches up to `last_offset`, which are now durable (`INV-P2`).
    pub fn commit_through(&mut self, last_offset: i64) {
        while let Some(batch) = self
            .tail
            .pop_front_if(|batch| batch.last_offset <= last_offset)
        {
            self.advance_log_end(&batch);
            if !planted(Fault::WindowBeforeCommit) {
                self.apply(&batch);
            }
            if has_state(&batch) {
                self.release(batch.producer_id);
            }
        }
    }

    /// Discards all queued batches after a failed or uncertain write (`INV-P3`). The caller must
    /// replay the log from [`Self::log_end_offset`] before it classifies another batch.
    pub fn drop_tail(&mut self) {
        self.queued.clear();
        for batch in std::mem::take(&mut self.tail) {
            self.record_rejection(&batch);
        }
    }

    /// Records that a client's data batch was rejected with a retriable error. If the producer is
    /// unknown, its later batches are rejected until the retry arrives. A batch that reuses an
    /// aborted sequence number is recorded too, because librdkafka would take a later batch's
    /// success as its acknowledgement ([`Self::follows_reuse`]).
    pub fn record_rejection(&mut self, batch: &BatchMeta) {
        let is_data = has_state(batch) && !batch.is_control && batch.first_seq.0 >= 0;
        if is_data && self.projected(batch.producer_id, batch.append_ms).is_none() {
            self.rejected.record(batch, self.expiration_ms);
        } else if is_data && self.reuses_aborted(batch) {
            self.expected_retries.record(batch, RETRY_WINDOW_MS);
            self.expected_retries.renew(batch);
        }
    }

    /// Notes a data batch that was rejected because this broker did not lead the partition, or
    /// failed to write it.
    pub fn record_unwritten(&mut self, batch: &BatchMeta) {
        self.record_rejection(batch);
        if has_state(batch) {
            self.expected_retries.record(batch, RETRY_WINDOW_MS);
            self.expected_retries.renew(batch);
        }
    }

    /// Like [`Self::drop_tail`], and records the dropped batches as unwritten at `now_ms`.
    pub fn fail_tail(&mut self, now_ms: i64) {
        let tail = self.tail.clone();
        self.drop_tail();
        for mut batch in tail.into_iter().filter(|batch| !batch.is_control) {
            batch.append_ms = now_ms;
            self.record_unwritten(&batch);
        }
    }

    /// Whether an earlier batch of the producer is awaiting its retry, which explains a sequence
    /// gap before this one.
    pub fn follows_unwritten(&self, batch: &BatchMeta) -> bool {
        self.expected_retries.blocks(batch, RETRY_WINDOW_MS)
    }

    /// Applies a durable batch from the log, without validation. Batches must come in offset order,
    /// and one that was already applied is ignored. The tail must be empty.
    pub fn replay(&mut self, batch: &BatchMeta) {
        if batch.last_offset >= self.log_end_offset {
            self.advance_log_end(batch);
            self.apply(batch);
        }
    }

    /// Drops producers that have expired by `now_ms`, except those with queued batches. Frees
    /// memory only: an expired producer counts as unknown whether it was dropped or not.
    pub fn expire(&mut self, now_ms: i64) {
        let (queued, limit_ms) = (&self.queued, self.expiration_ms);
        self.rejected.expire(now_ms, limit_ms);
        self.expected_retries.expire(now_ms, RETRY_WINDOW_MS);
        self.durable
            .retain(|id, entry| queued.contains_key(id) || !entry.is_expired(now_ms, limit_ms));
    }

    /// Advances the log start offset; call it after [`Self::restore`] too. Drops the aborted
    /// transactions below that offset, but keeps producers (KIP-360).
    pub fn trim(&mut self, log_start_offset: i64) {
        self.log_start_offset = self.log_start_offset.max(log_start_offset);
        self.log_end_offset = self.log_end_offset.max(log_start_offset);
        self.txns.trim(self.log_start_offset);
        // The marker of an imported transaction may have been deleted before it was copied.
        let start = self.log_start_offset;
        let is_deleted = |entry: &ProducerEntry| {
            let last = entry.window.batches().last();
            last.is_some_and(|last| last.last_offset() < start)
        };
        let deleted = self.imported_txns().filter(|(_, entry)| is_deleted(entry));
        for id in deleted.map(|(id, _)| id).collect::<Vec<_>>() {
            let entry = self.durable.remove(&id);
            if let Some(first) = entry.and_then(|entry| entry.current_txn_first_offset) {
                self.txns.discard(first);
            }
        }
    }

    /// The producers of open transactions imported from another cluster. These precede all others.
    pub fn imported_txns(&self) -> impl Iterator<Item = (ProducerId, &ProducerEntry)> {
        self.txns.open().map_while(|(_, id)| {
            let entry = self.durable.get(&id)?;
            (entry.last_append_ms == IMPORTED_MS).then_some((id, entry))
        })
    }

    /// The last durable batch.
    pub fn last_batch(&self) -> Option<BatchFingerprint> {
        self.last_batch
    }

    /// Every aborted transaction, in order of their markers.
    pub fn all_aborted(&self) -> &[AbortedTxn] {
        self.txns.all_aborted()
    }

    /// Drops aborted transactions that have no records left, given their marker offsets, and
    /// returns how many. Otherwise, once the marker is removed too, a consumer would skip the
    /// producer's later records.
    pub fn forget_aborted(&mut self, markers: &BTreeSet<i64>) -> usize {
        self.txns.forget(markers)
    }

    /// The last stable offset: the first offset of the earliest open transaction, or else the high
    /// watermark, and never below the log start offset.
    ///
    /// `high_watermark` is the durable end reached by the last [`Self::commit_through`] or
    /// [`Self::replay`]. A transaction whose marker is only queued is therefore still open, and one
    /// whose first batch is only queued starts at or after the high watermark.
    pub fn last_stable_offset(&self, high_watermark: i64) -> i64 {
        let first_open = self.txns.first_open().unwrap_or(high_watermark);
        first_open.max(self.log_start_offset).min(high_watermark)
    }

    /// The aborted transactions for a read_committed fetch of `from..upto`, by first offset.
    pub fn aborted(&self, from: i64, upto: i64) -> Vec<AbortedTxn> {
        self.txns.aborted(from, upto)
    }

    /// The entry that `id` will have when the tail is durable, unless it has expired.
    pub(super) fn projected(&self, id: ProducerId, now_ms: i64) -> Option<&ProducerEntry> {
        let queued = self.queued.get(&id).map(|queued| &queued.entry);
        queued
            .or_else(|| self.durable.get(&id))
            .filter(|entry| !entry.is_expired(now_ms, self.expiration_ms))
    }

    /// Counts one batch of `id` as removed from the tail.
    fn release(&mut self, id: ProducerId) {
        if let Some(queued) = self.queued.get_mut(&id) {
            queued.batches = queued.batches.saturating_sub(1);
            if queued.batches == 0 {
                self.queued.remove(&id);
            }
        }
    }

    /// Records `batch` as the last durable batch.
    fn advance_log_end(&mut self, batch: &BatchMeta) {
        self.log_end_offset = batch.last_offset.saturating_add(1);
        self.last_batch = Some(BatchFingerprint {
            base_offset: batch.base_offset,
            crc: batch.crc,
        });
    }

    fn apply(&mut self, batch: &BatchMeta) {
        if !has_state(batch) {
            return;
        }
        let id = batch.producer_id;
        self.rejected.remove(id);
        self.expected_retries.remove(id);
        let entry = self
            .durable
            .entry(id)
            .or_insert_with(|| ProducerEntry::new(batch));
        reset_if_expired(entry, batch, self.expiration_ms);
        match entry.apply(batch) {
            TxnChange::None => {}
            TxnChange::Opened => self.txns.record_open(batch.base_offset, id),
            TxnChange::Ended {
                first_offset,
                commit,
            } => self
                .txns
                .record_end(id, first_offset, batch.last_offset, commit),
        }
    }
}

/// Whether a batch affects producer state. Control records of unknown types do not, nor do batches
/// with a producer ID but no epoch, which other systems allow in a log.
fn has_state(batch: &BatchMeta) -> bool {
    batch.producer_id.0 >= 0
        && batch.producer_epoch.0 >= 0
        && (!batch.is_control || batch.marker.is_some())
}

/// Resets an expired producer, so that state depends only on the log and not on when `expire` ran.
fn reset_if_expired(entry: &mut ProducerEntry, batch: &BatchMeta, limit_ms: i64) {
    if entry.is_expired(batch.append_ms, limit_ms) {
        *entry = ProducerEntry::new(batch);
    }
}
