//! The compaction filter: decides which records of a batch to keep, from the batch and the results
//! of the scan alone. The rules are those of Kafka's `Cleaner`.
//!
//! - A record is kept if it is the newest of its key (`INV-P5`). Records after the scanned range
//!   never reach the filter.
//! - A tombstone is kept for `delete.retention.ms` after its first compaction, so that a consumer
//!   that read an older value has time to see it. That deadline, the *delete horizon*, is stored in
//!   its batch.
//! - Records of aborted transactions are removed. Open transactions never reach the filter.
//! - A marker is kept while its transaction has a batch left, and for `delete.retention.ms` after.
//! - A producer's last batch is kept, empty if necessary, so that its sequence number can be
//!   recovered from the log alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use coordinator::machine::producer::{AbortedTxn, BatchMetadata, ProducerStates};
use store_adapter::batch::BatchHeader;
use store_adapter::control::EndTxnMarker;
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::rebuild::{RebuildError, RebuildOutcome, empty_batch, rebuild};
use store_adapter::records::Record;
use store_adapter::store::{CompactionFilter, Retained, StoredBatch};

/// Approximate memory per key, in addition to the key's bytes.
const KEY_OVERHEAD: usize = 64;
/// Approximate memory per aborted transaction or producer.
const ENTRY_BYTES: usize = 48;

/// The offset map: the newest offset of each scanned key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewestOffsets {
    /// Never iterated, so hash order cannot affect the result.
    offsets: HashMap<Box<[u8]>, i64>,
    bytes: usize,
}

impl NewestOffsets {
    /// Records a key's offset. Must be called in offset order.
    pub fn insert(&mut self, key: &[u8], offset: i64) {
        if let Some(newest) = self.offsets.get_mut(key) {
            *newest = offset;
            return;
        }
        self.bytes += key.len() + KEY_OVERHEAD;
        self.offsets.insert(key.into(), offset);
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn get(&self, key: &[u8]) -> Option<i64> {
        self.offsets.get(key).copied()
    }
}

/// Index of aborted transactions: maps `(producer, last offset)` to the first offset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AbortedIndex(Arc<BTreeMap<(ProducerId, i64), i64>>);

impl AbortedIndex {
    /// Builds the index.
    pub fn new(aborted: &[AbortedTxn]) -> Self {
        let keyed = aborted
            .iter()
            .map(|txn| ((txn.producer_id, txn.last_offset), txn.first_offset));
        Self(Arc::new(keyed.collect()))
    }

    /// Whether a batch belongs to an aborted transaction.
    pub fn contains(&self, header: &BatchHeader) -> bool {
        if !header.is_transactional() {
            return false;
        }
        let (id, offset) = (header.producer_id, header.base_offset);
        let mut ending = self.0.range((id, offset)..=(id, i64::MAX));
        ending.next().is_some_and(|(_, first)| *first <= offset)
    }
}

/// Identifies a producer's last batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastProducerBatch {
    /// Last offset of its last data batch in this epoch, or `None` if it has only markers.
    pub last_offset: Option<i64>,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// The compaction filter for one log.
#[derive(Debug, Clone, Default)]
pub struct CleanerFilter {
    /// The newest offset of each key.
    pub newest: NewestOffsets,
    /// Aborted transactions.
    pub aborted: AbortedIndex,
    /// Offsets of transaction markers whose transactions have no batch left.
    pub needless_markers: BTreeSet<i64>,
    /// The last batch of each producer that has not expired.
    pub producers: BTreeMap<ProducerId, LastProducerBatch>,
    /// Current time, in ms since the Unix epoch.
    pub now_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// Whether to keep tombstones regardless of age. An unreadable batch or a corrupt file may hold
    /// an older record of the key, which would reappear without the tombstone.
    pub tombstones_stay: bool,
    /// Output: the latest pending delete horizon among the filtered batches, or 0 if there is none.
    pub awaited_ms: Arc<AtomicI64>,
}

/// Returns each producer's last batch, omitting those at or after `upto`.
pub fn last_batches(states: &ProducerStates, upto: i64) -> Vec<(ProducerId, LastProducerBatch)> {
    let last = states.producers().map(|(id, entry)| {
        // `window` holds the producer's most recent batches, for deduplication.
        let batches = entry.window.batches();
        let last = LastProducerBatch {
            last_offset: batches.last().map(BatchMetadata::last_offset),
            epoch: entry.epoch,
        };
        (id, last)
    });
    // Later batches never reach the filter.
    last.filter(|(_, last)| last.last_offset.is_none_or(|offset| offset < upto))
        .collect()
}

impl CompactionFilter for CleanerFilter {
    /// Filters one batch.
    fn sift(&self, batch: &StoredBatch) -> Retained {
        self.apply(&batch.bytes)
    }

    /// Filters a batch that follows data which the store skipped as corrupt. Keeps all tombstones,
    /// since that data may hold older records of their keys.
    fn sift_behind_unsifted(&self, batch: &StoredBatch) -> Retained {
        self.filter_batch(&batch.bytes, true)
    }
}

impl CleanerFilter {
    /// Approximate memory use in bytes, excluding keys and markers.
    pub fn producer_state_bytes(&self) -> usize {
        (self.aborted.0.len() + self.producers.len()) * ENTRY_BYTES
    }

    /// Returns what remains of a batch. A batch that can't be parsed is kept unchanged.
    pub fn apply(&self, batch: &Bytes) -> Retained {
        self.filter_batch(batch, self.tombstones_stay)
    }

    fn filter_batch(&self, batch: &Bytes, keep_tombstones: bool) -> Retained {
        let Ok(header) = BatchHeader::read(batch) else {
            return Retained::Whole;
        };
        if let Some(horizon) = header
            .delete_horizon()
            .filter(|_| self.is_before_horizon(&header))
        {
            self.awaited_ms.fetch_max(horizon, Ordering::Relaxed);
        }
        if header.is_control() {
            return self.filter_marker(&header, batch);
        }
        let rebuilt = if self.aborted.contains(&header) {
            Ok(RebuildOutcome::Nothing)
        } else {
            self.filter_records(&header, batch, keep_tombstones)
        };
        match rebuilt {
            Err(_) | Ok(RebuildOutcome::Same) => Retained::Whole,
            Ok(RebuildOutcome::Batch(batch)) => Retained::Batch(batch),
            Ok(RebuildOutcome::Nothing) if !self.is_last_of_producer(&header) => Retained::Nothing,
            Ok(RebuildOutcome::Nothing) if header.records_count == 0 => Retained::Whole,
            Ok(RebuildOutcome::Nothing) => Retained::Batch(empty_batch(&header)),
        }
    }

    /// Re-encodes the batch with only the records to keep. Returns `Same` if nothing changes, and
    /// `Nothing` if no record remains.
    fn filter_records(
        &self,
        header: &BatchHeader,
        batch: &Bytes,
        keep_tombstones: bool,
    ) -> Result<RebuildOutcome, RebuildError> {
        if keep_tombstones {
            // Set no delete horizon while an older record of the key may remain.
            return rebuild(batch, None, |record| self.is_newest(header, record));
        }
        let mut tombstones = false;
        let rebuilt = rebuild(batch, None, |record| {
            let kept = self.keeps(header, record);
            tombstones |= kept && record.value.is_none();
            kept
        })?;
        if !tombstones || header.delete_horizon().is_some() {
            return Ok(rebuilt);
        }
        // A tombstone survived its first compaction, so rebuild again to store a delete horizon.
        rebuild(batch, Some(self.new_delete_horizon()), |record| {
            self.keeps(header, record)
        })
    }

    fn keeps(&self, header: &BatchHeader, record: &Record<'_>) -> bool {
        self.is_newest(header, record) && (record.value.is_some() || self.is_before_horizon(header))
    }

    fn is_newest(&self, header: &BatchHeader, record: &Record<'_>) -> bool {
        let Some(key) = record.key else {
            return false;
        };
        let delta = i64::from(record.offset_delta);
        let offset = header.base_offset.saturating_add(delta);
        let newest = self.newest.get(key);
        // A deliberate bug that only the simulation enables, to prove that its checks catch it.
        if planted(Fault::NewestNotKept) {
            return newest.is_some_and(|newest| offset < newest);
        }
        newest.is_none_or(|newest| offset >= newest)
    }

    fn filter_marker(&self, header: &BatchHeader, batch: &Bytes) -> Retained {
        let needless = self.needless_markers.contains(&header.base_offset)
            && EndTxnMarker::read(batch).is_some()
            && !self.is_last_of_producer(header);
        if !needless {
            return Retained::Whole;
        }
        if header.delete_horizon().is_none() {
            return match rebuild(batch, Some(self.new_delete_horizon()), |_| true) {
                Ok(RebuildOutcome::Batch(batch)) => Retained::Batch(batch),
                Ok(_) | Err(_) => Retained::Whole,
            };
        }
        if self.is_before_horizon(header) {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }

    /// Whether the batch's delete horizon is unset or still in the future.
    fn is_before_horizon(&self, header: &BatchHeader) -> bool {
        header
            .delete_horizon()
            .is_none_or(|horizon| self.now_ms < horizon)
    }

    /// Computes a new delete horizon and records it in `awaited_ms`.
    fn new_delete_horizon(&self) -> i64 {
        let horizon = self.now_ms.saturating_add(self.delete_retention_ms);
        self.awaited_ms.fetch_max(horizon, Ordering::Relaxed);
        horizon
    }

    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        let last = self.producers.get(&header.producer_id);
        last.is_some_and(|last| match last.last_offset {
            Some(offset) => header.last_offset() == offset,
            None => header.is_control() && header.producer_epoch == last.epoch,
        })
    }
}

#[cfg(test)]
mod tests;
