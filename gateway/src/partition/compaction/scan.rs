//! The first phase of compaction: scans batches in offset order to build the offset map and find
//! the transaction markers that are no longer needed.

use std::collections::BTreeSet;

use store_adapter::batch::BatchHeader;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::ProducerId;
use store_adapter::rebuild::for_each_record;
use store_adapter::store::StoredBatch;

use super::filter::{AbortedIndex, NewestOffsets};

/// Approximate memory per recorded marker.
const MARKER_BYTES: usize = 32;

/// Markers may use the budget divided by this, so that they never keep the scan from reaching the
/// dirty section.
const MARKER_BUDGET_DIVISOR: usize = 2;

/// A scan of a log, from its log start offset or its first dirty offset.
#[derive(Debug)]
pub struct Scan {
    /// The newest offset of each key in the dirty section.
    pub newest: NewestOffsets,
    /// Offsets of markers whose transactions have no batch left, except those with a pending delete
    /// horizon. Incomplete if memory runs out, which only keeps a marker longer.
    pub needless_markers: BTreeSet<i64>,
    /// Whether a transactional batch or a marker was seen.
    pub transactional: bool,
    /// Number of batches that could not be parsed.
    pub opaque: u64,
    aborted: AbortedIndex,
    /// First dirty offset. Batches that end below it add no keys.
    dirty_from: i64,
    /// Memory budget in bytes.
    pub(super) budget: usize,
    /// Current time, in ms since the Unix epoch.
    now_ms: i64,
    /// Producers with a transactional batch since their last marker.
    open_txns: BTreeSet<ProducerId>,
    end: i64,
}

impl Scan {
    /// Starts a scan that records keys from `dirty_from` on, until it uses `budget` bytes.
    pub fn new(aborted: AbortedIndex, dirty_from: i64, budget: usize, now_ms: i64) -> Self {
        Self {
            newest: NewestOffsets::default(),
            needless_markers: BTreeSet::new(),
            transactional: false,
            opaque: 0,
            aborted,
            dirty_from,
            budget,
            now_ms,
            open_txns: BTreeSet::new(),
            end: 0,
        }
    }

    /// End offset of the last scanned batch.
    pub fn end(&self) -> i64 {
        self.end
    }

    /// Scans the next batch. Returns `false` once the memory budget is exhausted; later batches
    /// must then be left uncompacted.
    pub fn add_batch(&mut self, batch: &StoredBatch) -> bool {
        self.end = batch.last_offset.saturating_add(1);
        let Ok(header) = BatchHeader::read(&batch.bytes) else {
            self.opaque += 1;
            return true;
        };
        if header.is_control() {
            self.add_marker(&header, batch);
        } else {
            self.add_data(&header, batch);
        }
        self.bytes() < self.budget
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        self.newest.bytes() + self.marker_bytes()
    }

    fn marker_bytes(&self) -> usize {
        self.needless_markers.len() * MARKER_BYTES
    }

    fn add_marker(&mut self, header: &BatchHeader, batch: &StoredBatch) {
        self.transactional = true;
        if EndTxnMarker::read(&batch.bytes).is_none() {
            // Other control record types do not end a transaction.
            return;
        }
        let has_batches = self.open_txns.remove(&header.producer_id);
        let horizon = header.delete_horizon();
        let horizon_pending = horizon.is_some_and(|horizon| self.now_ms < horizon);
        let fits = self.marker_bytes() + MARKER_BYTES <= self.budget / MARKER_BUDGET_DIVISOR;
        if !has_batches && !horizon_pending && fits {
            self.needless_markers.insert(header.base_offset);
        }
    }

    fn add_data(&mut self, header: &BatchHeader, batch: &StoredBatch) {
        if header.is_transactional() {
            self.transactional = true;
            self.open_txns.insert(header.producer_id);
        }
        if batch.last_offset < self.dirty_from || self.aborted.contains(header) {
            return;
        }
        let newest = &mut self.newest;
        let parsed = for_each_record(&batch.bytes, |record| {
            let delta = i64::from(record.offset_delta);
            if let Some(key) = record.key {
                newest.insert(key, header.base_offset.saturating_add(delta));
            }
        });
        self.opaque += u64::from(parsed.is_err());
    }
}

#[cfg(test)]
mod tests {
    use coordinator::machine::producer::AbortedTxn;
    use store_adapter::batch::Batch;
    use store_adapter::rebuild::{RebuildOutcome, rebuild};

    use super::*;
    use crate::partition::compaction::samples::{in_txn, marker, plain, stored};

    fn aborted() -> AbortedIndex {
        AbortedIndex::new(&[AbortedTxn {
            producer_id: ProducerId(8),
            first_offset: 10,
            last_offset: 12,
            last_stable_offset: None,
        }])
    }

    #[test]
    fn offset_map_holds_only_dirty_keys_that_are_not_aborted() {
        let mut scan = Scan::new(aborted(), 5, 1 << 20, 0);
        for batch in [
            plain(0, "old=1 a=1"),
            plain(4, "a=1 b=1 a=2"),
            in_txn(10, 8, "b=2 c=1"),
            marker(12, 8, false),
            in_txn(13, 9, "d=1 =2"),
        ] {
            assert!(scan.add_batch(&stored(&batch)));
        }
        let mut newest = NewestOffsets::default();
        for (key, offset) in [("a", 4), ("b", 5), ("a", 6), ("d", 13)] {
            newest.insert(key.as_bytes(), offset);
        }
        assert_eq!(scan.newest, newest);
        assert_eq!((scan.end(), scan.opaque, scan.transactional), (15, 0, true));
    }

    #[test]
    fn marker_is_needed_while_its_transaction_has_a_batch() {
        let mut scan = Scan::new(aborted(), 0, 1 << 20, 0);
        for batch in [
            marker(2, 7, true),
            in_txn(3, 7, "a=1"),
            in_txn(4, 8, "a=1"),
            marker(5, 7, true),
            marker(6, 7, false),
            marker(12, 8, false),
            marker(13, 8, true),
        ] {
            assert!(scan.add_batch(&stored(&batch)));
        }
        assert_eq!(scan.needless_markers, BTreeSet::from([2, 6, 13]));
    }

    #[test]
    fn markers_leave_half_the_budget_for_dirty_keys() {
        let mut scan = Scan::new(AbortedIndex::default(), 100, 1_000, 0);
        for offset in 0..100 {
            assert!(
                scan.add_batch(&stored(&marker(offset, 7, true))),
                "{offset}"
            );
        }
        // Only the first markers fit into half the budget.
        assert_eq!(scan.needless_markers, (0..15).collect());
        assert!(scan.add_batch(&stored(&plain(100, "a=1 b=1"))));
        assert!(!scan.add_batch(&stored(&plain(102, "c=1 d=1 e=1 f=1 g=1 h=1"))));
    }

    #[test]
    fn marker_is_not_recorded_before_its_delete_horizon() {
        let with_horizon = match rebuild(&marker(2, 7, true), Some(500), |_| true) {
            Ok(RebuildOutcome::Batch(batch)) => batch,
            other => panic!("{other:?}"),
        };
        for (now_ms, noted) in [(499, &[][..]), (500, &[2])] {
            let mut scan = Scan::new(AbortedIndex::default(), 0, 1 << 20, now_ms);
            assert!(scan.add_batch(&stored(&with_horizon)));
            assert_eq!(scan.needless_markers, noted.iter().copied().collect());
        }
    }

    #[test]
    fn a_control_batch_of_another_kind_ends_no_transaction() {
        let end = marker(5, 8, false);
        let header = BatchHeader::read(&end).unwrap();
        let mut records = end[61..].to_vec();
        // The control record's key: version, then type.
        assert_eq!(records[5..9], [0, 0, 0, 0]);
        records[8] = 9;
        let other = Batch::assemble(header, &records).bytes().clone();
        let mut scan = Scan::new(aborted(), 0, 1 << 20, 0);
        for batch in [in_txn(4, 8, "a=1"), other, marker(6, 8, false)] {
            assert!(scan.add_batch(&stored(&batch)));
        }
        assert_eq!(scan.needless_markers, BTreeSet::new());
    }

    #[test]
    fn scan_stops_when_the_memory_budget_is_exhausted() {
        let mut scan = Scan::new(AbortedIndex::default(), 0, 300, 0);
        assert!(scan.add_batch(&stored(&plain(0, "a=1 b=1"))));
        assert!(scan.add_batch(&stored(&plain(2, "a=1 b=1 c=1"))));
        assert!(!scan.add_batch(&stored(&plain(5, "d=1 e=1"))));
        assert_eq!(scan.end(), 7);
        // One batch is always scanned, however small the budget.
        let mut scan = Scan::new(AbortedIndex::default(), 0, 1, 0);
        assert!(!scan.add_batch(&stored(&plain(0, "a=1 b=1"))));
        assert_eq!(scan.end(), 2);
    }
}
