//! What [`super::LogStore::rewrite`] is asked, and what it answers.

use std::fmt::Debug;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use super::StoredBatch;
use crate::ids::{LeaderEpoch, LogId};

/// What compaction leaves of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Left {
    /// All of it.
    Whole,
    /// Nothing: the next batch that is left answers for its offsets.
    Nothing,
    /// This batch in its place, of the same base and last offset.
    Batch(Bytes),
}

/// Decides what is left of the batches of one log. The answer depends on nothing but the batch: a
/// store may ask twice, and in any order.
pub trait Sieve: Send + Sync + Debug + 'static {
    /// What is left of `batch`.
    fn sift(&self, batch: &StoredBatch) -> Left;

    /// The same behind a part of the log that stays as it is: nothing may go that hides a record
    /// there.
    fn sift_behind_unsifted(&self, _batch: &StoredBatch) -> Left {
        Left::Whole
    }

    /// Whether it is still wanted. Asked before each part is replaced: with `false` the rewrite
    /// ends there.
    fn stands(&self) -> bool {
        true
    }
}

/// A log whose settled batches are to be sifted.
#[derive(Debug, Clone)]
pub struct Rewrite {
    /// The log.
    pub log: LogId,
    /// The epoch under which the caller acquired the log.
    pub epoch: LeaderEpoch,
    /// Batches that end at or behind it stay as they are.
    pub upto: i64,
    /// Whether what is being written is closed first, so that all below `upto` is settled.
    pub seal: bool,
    /// What is left of a batch.
    pub sieve: Arc<dyn Sieve>,
    /// How much may be read and written for it, on average; `None` is no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// How far sifting came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rewritten {
    /// All below it was sifted, or passed over.
    pub upto: i64,
    /// Behind the last part that was passed over, because it is damaged and kept as it is.
    pub unsifted_upto: Option<i64>,
    /// Bytes of the sifted batches before.
    pub bytes_before: u64,
    /// Bytes of what is left of them.
    pub bytes_after: u64,
}
