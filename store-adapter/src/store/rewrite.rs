//! Log compaction: the filter, parameters and result of [`super::LogStore::rewrite`]. The broker's
//! filter decides which records survive, so a store needs no knowledge of keys or transactions.

use std::fmt::Debug;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use super::StoredBatch;
use crate::ids::{LeaderEpoch, LogId};

/// The part of a batch that compaction keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Retained {
    /// Keep the batch unchanged.
    Whole,
    /// Remove the batch. Reads of its offsets return the next remaining batch.
    Nothing,
    /// Replace the batch with this one, which has the same base offset and last offset.
    Batch(Bytes),
}

/// The compaction filter for one log. Its result must depend only on the batch, because a store may
/// filter a batch twice, and batches in any order.
pub trait CompactionFilter: Send + Sync + Debug + 'static {
    /// Applies the filter: returns how much of `batch` to keep.
    fn sift(&self, batch: &StoredBatch) -> Retained;

    /// Like [`Self::sift`], for a batch after corrupt data that was left unfiltered. It must keep
    /// any record, such as a tombstone, that hides a record in that data.
    fn sift_behind_unsifted(&self, _batch: &StoredBatch) -> Retained {
        Retained::Whole
    }

    /// Whether the compaction should continue. The store checks this before it replaces each
    /// section of the log, and stops on `false`.
    fn stands(&self) -> bool {
        true
    }
}

/// A request to compact a log.
#[derive(Debug, Clone)]
pub struct Rewrite {
    /// The log.
    pub log: LogId,
    /// The leader epoch with which the caller acquired the log.
    pub epoch: LeaderEpoch,
    /// Batches that end at or after this offset are not changed.
    pub upto: i64,
    /// Whether to roll the active file first, so that everything below `upto` can be compacted.
    pub seal: bool,
    /// The compaction filter.
    pub sieve: Arc<dyn CompactionFilter>,
    /// The limit on the average rate of reads and writes; `None` for no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// The progress that a compaction made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RewriteReport {
    /// Every batch below this offset was filtered or skipped.
    pub upto: i64,
    /// The offset after the last data that was left unfiltered because it is corrupt.
    pub unsifted_upto: Option<i64>,
    /// The size of the filtered batches before compaction.
    pub bytes_before: u64,
    /// Their size after compaction.
    pub bytes_after: u64,
}
