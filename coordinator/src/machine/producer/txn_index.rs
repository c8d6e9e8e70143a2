//! Index of the open and aborted transactions in one partition's durable log. It supplies the last
//! stable offset and the aborted transaction list for read_committed fetches.

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::ids::ProducerId;

/// A transaction that an ABORT marker ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTxn {
    /// Its producer.
    pub producer_id: ProducerId,
    /// Offset of its first record on this partition.
    pub first_offset: i64,
    /// Offset of its marker.
    pub last_offset: i64,
    /// The last stable offset just after the marker. Later entries begin at or after it, so a
    /// search can stop here. `None` if unknown.
    pub last_stable_offset: Option<i64>,
}

/// Open transactions by first offset, and aborted ones in order of their markers.
///
/// The aborted list takes 40 bytes for each aborted transaction in the log, and shrinks as the log
/// start offset advances.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnIndex {
    open: BTreeMap<i64, ProducerId>,
    aborted: Vec<AbortedTxn>,
}

impl TxnIndex {
    /// `open` yields (first offset, producer). `aborted` must be ordered by marker offset.
    pub(super) fn new(
        open: impl IntoIterator<Item = (i64, ProducerId)>,
        aborted: Vec<AbortedTxn>,
    ) -> Self {
        Self {
            open: open.into_iter().collect(),
            aborted,
        }
    }

    /// Open transactions: first offset and producer, in order of offsets.
    pub fn open(&self) -> impl Iterator<Item = (i64, ProducerId)> + '_ {
        self.open
            .iter()
            .map(|(first, producer)| (*first, *producer))
    }

    /// Every aborted transaction, in order of markers.
    pub fn all_aborted(&self) -> &[AbortedTxn] {
        &self.aborted
    }

    /// First offset of the earliest open transaction.
    pub fn first_open(&self) -> Option<i64> {
        self.open.first_key_value().map(|(first, _)| *first)
    }

    pub(super) fn record_open(&mut self, first_offset: i64, producer_id: ProducerId) {
        self.open.insert(first_offset, producer_id);
    }

    /// Drops an open transaction that has no records left.
    pub(super) fn discard(&mut self, first_offset: i64) {
        self.open.remove(&first_offset);
    }

    /// A marker at `marker_offset` ended the transaction that began at `first_offset`.
    pub(super) fn record_end(
        &mut self,
        producer_id: ProducerId,
        first_offset: i64,
        marker_offset: i64,
        commit: bool,
    ) {
        self.open.remove(&first_offset);
        if commit {
            return;
        }
        let after_marker = marker_offset.saturating_add(1);
        self.aborted.push(AbortedTxn {
            producer_id,
            first_offset,
            last_offset: marker_offset,
            last_stable_offset: Some(self.first_open().unwrap_or(after_marker)),
        });
    }

    /// Drops the aborted transactions with these marker offsets, and returns how many.
    pub(super) fn forget(&mut self, markers: &BTreeSet<i64>) -> usize {
        let before = self.aborted.len();
        self.aborted
            .retain(|txn| !markers.contains(&txn.last_offset));
        before - self.aborted.len()
    }

    /// Drops aborted transactions that are entirely below `log_start`.
    pub(super) fn trim(&mut self, log_start: i64) {
        let below = self
            .aborted
            .partition_point(|txn| txn.last_offset < log_start);
        self.aborted.drain(..below);
    }

    /// Whether the producer's batch at `offset` belongs to an aborted transaction.
    pub(super) fn is_aborted(&self, producer_id: ProducerId, offset: i64) -> bool {
        let begin = self.aborted.partition_point(|txn| txn.last_offset < offset);
        for txn in self.aborted.get(begin..).unwrap_or_default() {
            if txn.producer_id == producer_id {
                return txn.first_offset <= offset;
            }
            if txn.last_stable_offset.is_some_and(|stable| stable > offset) {
                break;
            }
        }
        false
    }

    /// The aborted transactions that overlap `from..upto`, by first offset: their marker is at or
    /// after `from`, and their first record is below `upto`.
    pub fn aborted(&self, from: i64, upto: i64) -> Vec<AbortedTxn> {
        let begin = self.aborted.partition_point(|txn| txn.last_offset < from);
        let mut found = Vec::new();
        for txn in self.aborted.get(begin..).unwrap_or_default() {
            if txn.first_offset < upto {
                found.push(*txn);
            }
            if txn.last_stable_offset.is_some_and(|stable| stable >= upto) {
                break;
            }
        }
        found.sort_by_key(|txn| txn.first_offset);
        found
    }
}
