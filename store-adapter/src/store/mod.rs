//! [`LogStore`], the trait for partition logs, and its types; the stores are in `backends`. A
//! *write* is a fenced, ordered, atomic list of appends and trims. A *shard* is a set of logs that
//! one broker owns at a time.
//!
//! Every adapter gives these guarantees, and the conformance suite tests each one:
//! 1. A [`Commit`] resolves to `Ok` only when its write is durable; see [`Caps::durability`].
//! 2. A write is atomic within [`Caps::atomic`]. A write that exceeds this scope is rejected with
//!    [`StoreError::Unsupported`], never split.
//! 3. A log's writes commit in the order of `submit`. If one fails, the later queued writes of that
//!    log fail too, so the log has no gaps (`INV-P3`).
//! 4. [`LogStore::read`], [`LogStore::bounds`] and [`LogStore::watch`] show only committed data.
//! 5. An append with a stale leader epoch or a wrong `expect_end` changes nothing.
//! 6. A trim is durable before `Ok`; reads below it then fail with [`StoreError::OutOfRange`].
//! 7. Bytes read are exactly the bytes appended.
//! 8. Dropping a [`Commit`] does not cancel its write.

#[doc(hidden)]
pub mod archive;
mod commit;
#[doc(hidden)]
pub mod distance;
mod error;
#[doc(hidden)]
pub mod generation;
#[doc(hidden)]
pub mod offline;
mod read;
pub(crate) mod registry;
mod requests;
mod rewrite;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

pub use commit::Commit;
pub use error::StoreError;
#[doc(hidden)]
pub use read::FetchedLogs;
pub use read::{FetchedBatch, LogBatches, ReadParams, StoredBatch, fetch_by_reading};
pub use requests::{Probe, RequestTotals, Requests};
pub use rewrite::{CompactionFilter, Retained, Rewrite, RewriteReport};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use self::distance::{Ceiling, EpochBoundary, Prefetch, Residence};
// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    BatchRange as Piece, CompactionFilter as Sieve, FetchedBatch as Passed, ReadParams as Wanted,
    RequestTotals as Tally, Retained as Left, RewriteReport as Rewritten,
    fetch_by_reading as read_and_pass,
};
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::record::batch::StampedBatch;
use crate::runtime::BoxFuture;

/// The outcome of a store call.
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// The widest scope within which a write is atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtomicScope {
    /// One log.
    Log,
    /// The logs of one topic.
    Topic,
    /// The logs of one shard.
    Shard,
    /// All logs.
    Store,
}

/// The failures that a successful commit survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Nothing: the store is in memory.
    Memory,
    /// A process crash (`flush.policy=os`).
    OsCache,
    /// Power loss (`flush.policy=fsync`).
    Fsync,
    /// The failures that the backend's replication covers.
    Replicated,
}

/// A store's capabilities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caps {
    /// Atomicity of a write.
    pub atomic: AtomicScope,
    /// Largest batch in bytes.
    pub max_append: usize,
    /// The durability of a commit.
    pub durability: Durability,
    /// Whether several brokers may open the store.
    pub shared: bool,
    /// Whether a lagging replica may serve [`LogStore::read`] and [`LogStore::read_within`]. It may
    /// return too few batches, or none, but never wrong ones. A retry sees everything that was
    /// committed before the previous attempt.
    pub reads_lag: bool,
}

/// One append. Its base offset must be `expect_end`.
#[derive(Debug, Clone)]
pub struct Append {
    /// The log.
    pub log: LogId,
    /// The leader epoch with which the caller acquired the log.
    pub epoch: LeaderEpoch,
    /// The log end offset that the caller expects, including its own queued writes.
    pub expect_end: i64,
    /// The append time, in ms since the Unix epoch; stored with the batch.
    pub append_ms: i64,
    /// The batch, with `expect_end` as its base offset.
    pub batch: StampedBatch,
}

/// One operation of a write.
#[derive(Debug, Clone)]
pub enum Op {
    /// Appends a batch.
    Append(Append),
    /// Advances the log start offset. It never moves back and may not pass the log end offset.
    Trim {
        /// The log.
        log: LogId,
        /// The leader epoch with which the caller acquired the log.
        epoch: LeaderEpoch,
        /// The new log start offset.
        start: i64,
    },
}

impl Op {
    /// The log that the operation applies to.
    pub fn log(&self) -> LogId {
        match self {
            Self::Append(append) => append.log,
            Self::Trim { log, .. } => *log,
        }
    }
}

/// Start and durable end of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    /// The log start offset.
    pub start: i64,
    /// The offset after the last durable record.
    pub end: i64,
}

/// A log's entry in [`LogStore::list`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogInfo {
    /// The log.
    pub id: LogId,
    /// The topic's name when the log was created, for display.
    pub name: String,
    /// Its shard.
    pub shard: ShardId,
    /// Start and durable end.
    pub bounds: Bounds,
}

/// A log's durable state at `acquire`, after every write of older epochs committed or failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogState {
    /// Start and durable end.
    pub bounds: Bounds,
    /// Leader epoch of the last batch, `None` for an empty log.
    pub last_epoch: Option<LeaderEpoch>,
}

/// The size of a log, computed without I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// The bytes of the batches at or after [`Size::from`].
    pub bytes: u64,
    /// The log start offset, or the offset after a partly trimmed first segment. Use
    /// [`LogStore::pieces`] for the size of the batches before it.
    pub from: i64,
}

/// An offset range that the store tracks as a unit: one or more batches, and the gaps that
/// compaction left before them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchRange {
    /// First offset.
    pub base: i64,
    /// The last offset of its last batch.
    pub last: i64,
    /// Its size in the store, in bytes.
    pub bytes: u64,
    /// The largest timestamp, in ms. A batch without one counts with its append time.
    pub max_timestamp: i64,
}

/// The result of opening a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardInfo {
    /// The shard.
    pub shard: ShardId,
    /// Corrupt logs, each with the reason. The other logs are available.
    pub damaged: Vec<(LogId, StoreError)>,
    /// The bytes of an unacknowledged, torn write that recovery dropped from the tail.
    pub dropped_tail_bytes: u64,
}

/// A store of logs. Object safe: adapters are chosen by URL at run time. For a store on a server,
/// implement the smaller [`crate::remote::Engine`] instead.
pub trait LogStore: Send + Sync + Debug + 'static {
    /// This store's capabilities.
    fn caps(&self) -> Caps;

    /// Prepares a store on a server, before any shard is opened. Fails if the store belongs to
    /// another cluster, has a newer format or cannot give the guarantees.
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        let _ = cluster_id;
        Box::pin(std::future::ready(Ok(())))
    }

    /// Claims a shard with the epoch `owner` and recovers it. Returns once its contents are
    /// durable. Fails with [`StoreError::Fenced`] if a higher owner epoch has claimed it.
    fn open_shard(&self, shard: ShardId, owner: OwnerEpoch) -> StoreFuture<'_, ShardInfo>;

    /// Commits a shard's queued writes and releases it, because another broker is taking it over.
    /// It may be reopened later. The default keeps the shard open, which is safe: the new owner's
    /// claim fences it.
    fn close_shard(&self, shard: ShardId) -> StoreFuture<'_, ()> {
        let _ = shard;
        Box::pin(std::future::ready(Ok(())))
    }

    /// Checks, without I/O, that an opened shard can serve requests.
    ///
    /// # Errors
    /// The error that every call on the shard would return.
    fn check_shard(&self, shard: ShardId) -> Result<(), StoreError>;

    /// Creates a log on an open shard. Idempotent; durable.
    fn create<'a>(&'a self, id: LogId, name: &'a str, shard: ShardId) -> StoreFuture<'a, ()>;

    /// Deletes the logs of a topic. Idempotent; durable; space may be reclaimed later.
    fn delete(&self, topic: Uuid) -> StoreFuture<'_, ()>;

    /// The logs of the open shards, in order of their ids.
    fn list(&self) -> StoreFuture<'_, Vec<LogInfo>>;

    /// Durably acquires the log for appends with `epoch`. Lower epochs are rejected afterwards; an
    /// equal one is idempotent. Waits until every queued write of the log has committed or failed.
    fn acquire(&self, id: LogId, epoch: LeaderEpoch) -> StoreFuture<'_, LogState>;

    /// Queues a write. The order of calls is the order in the log. Never blocks.
    fn submit(&self, ops: Vec<Op>) -> Commit;

    /// Like [`LogStore::read`], but reads nothing if the first batch exceeds `max_bytes`.
    fn read_within(
        &self,
        id: LogId,
        from: i64,
        max_bytes: usize,
        upto: i64,
    ) -> StoreFuture<'_, Vec<StoredBatch>>;

    /// Reads whole batches, from the one containing `from` and below `upto`, up to `max_bytes`. The
    /// first batch is returned even if it is larger. The result is empty if `from` is at or past
    /// `upto`, or at the log end; see also [`Caps::reads_lag`]. Fails with
    /// [`StoreError::OutOfRange`] if `from` is past the durable end or below the start.
    fn read(
        &self,
        id: LogId,
        from: i64,
        max_bytes: usize,
        upto: i64,
    ) -> StoreFuture<'_, Vec<StoredBatch>>;

    /// Streams many logs, each from its given offset, in one pass over the storage. A log's batches
    /// arrive in order and without gaps, but may stop early or be absent; [`LogStore::read`] then
    /// returns the rest or the error. Returns `None` if reading log by log costs no more.
    fn read_through(&self, logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>> {
        let _ = logs;
        None
    }

    /// Like [`LogStore::read_through`], but only through files that these logs largely fill.
    fn read_dense(&self, _logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>> {
        None
    }

    /// The read path of Fetch: like [`LogStore::read`] or [`LogStore::read_within`], but the store
    /// may return a batch's file location instead of its bytes, for zero-copy sending.
    fn pass_on(&self, id: LogId, params: ReadParams) -> StoreFuture<'_, Vec<FetchedBatch>> {
        read::read_into_memory(self, id, params)
    }

    /// Like [`LogStore::pass_on`], for all logs of a Fetch. The first log gets its first batch,
    /// which alone may exceed a limit. The store divides the rest of `max_bytes` as it can read it
    /// best. Returns `None` if reading log by log costs no more.
    #[doc(hidden)]
    fn fetch_together<'a>(
        &'a self,
        _reads: &'a [(LogId, ReadParams)],
        _max_bytes: usize,
    ) -> Option<BoxFuture<'a, FetchedLogs>> {
        None
    }

    /// The first batch, in offset order, that does not end before `from` and whose largest
    /// timestamp is at least `timestamp_ms`; `None` when there is none below the durable end.
    /// `from` may be outside the log.
    fn find_time(
        &self,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'_, Option<StoredBatch>>;

    /// Lists the log's batch ranges in order, from the one containing `from`, until they total
    /// `min_bytes` or the log ends. Empty if `from` is the log end offset.
    ///
    /// # Errors
    /// The same as [`LogStore::read`].
    fn pieces(&self, id: LogId, from: i64, min_bytes: u64) -> StoreFuture<'_, Vec<BatchRange>>;

    /// Lists the log's *parts*, coarse ranges that are known without I/O, in order from `from` on.
    /// Each covers one or more ranges of [`LogStore::pieces`], and may begin before `from`. `None`
    /// if the log is not open here, or the store does not track parts.
    fn parts(&self, id: LogId, from: i64) -> Option<Vec<BatchRange>> {
        let _ = (id, from);
        None
    }

    /// The log's size, as far as it is known without I/O. `None` if the log is not open here.
    fn size(&self, id: LogId) -> Option<Size>;

    /// The offset below which [`LogStore::rewrite`] can compact without rolling the active file.
    /// Needs no I/O. `None` if the log is not open here, or the store does not support compaction.
    fn settled(&self, id: LogId) -> Option<i64> {
        let _ = id;
        None
    }

    /// Compacts a log by applying a filter to its batches, part by part in offset order.
    ///
    /// Each part is replaced atomically and durably: even after a crash, readers see the old or the
    /// new part. Offsets do not change, and a read from a removed offset returns the next remaining
    /// batch. The last batch of a part, and the last one below [`Rewrite::upto`], are kept even if
    /// empty. Corrupt parts are skipped. After a failure midway, the result reports the progress.
    ///
    /// # Errors
    /// [`StoreError::Fenced`] if the log has another owner; nothing changes from then on.
    /// [`StoreError::Unsupported`] if [`LogStore::settled`] is always `None`.
    fn rewrite(&self, rewrite: Rewrite) -> StoreFuture<'_, RewriteReport> {
        drop(rewrite);
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "compaction",
        ))))
    }

    /// Start and durable end, without I/O. `None` when the log is not open here.
    fn bounds(&self, id: LogId) -> Option<Bounds>;

    /// Subscribes to changes of [`LogStore::bounds`].
    fn watch(&self, id: LogId) -> Option<watch::Receiver<Bounds>>;

    /// Checks within a few seconds that this broker can use the store's server. It needs no open
    /// shard. Other brokers take over from one whose probes fail while theirs succeed.
    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        let _ = probe;
        Box::pin(std::future::ready(Err(StoreError::Unsupported("probes"))))
    }

    /// Starts concurrent downloads for these reads, in order, and waits for those that fill a
    /// response. They continue if the future is dropped.
    #[doc(hidden)]
    fn prefetch(&self, _reads: &[(LogId, ReadParams)], _limits: Prefetch) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Where the batch at `from` is.
    #[doc(hidden)]
    fn residence(&self, _id: LogId, _from: i64) -> Residence {
        Residence::Local
    }

    /// Finds the end of a leader epoch within `bounds`. With `None`, the caller searches the log.
    #[doc(hidden)]
    fn find_epoch(
        &self,
        _id: LogId,
        _bounds: Bounds,
        _epoch: i32,
    ) -> StoreFuture<'_, Option<EpochBoundary>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Says whether every live broker reads the store's newest format.
    #[doc(hidden)]
    fn allow_upgrade(&self, _is_allowed: bool) {}

    /// Gives, for each topic with a `max.compaction.lag.ms`, the timestamp up to which the records
    /// that compaction has removed must also leave the disk.
    #[doc(hidden)]
    fn erase_compacted(&self, _before_ms: BTreeMap<Uuid, i64>) {}

    /// Names the logs whose records will be kept for long, so that a faster layout is worth a copy.
    #[doc(hidden)]
    fn set_long_lived(&self, _logs: BTreeSet<LogId>) {}

    /// The use of each limit at the last check.
    #[doc(hidden)]
    fn ceilings(&self) -> Vec<Ceiling> {
        Vec::new()
    }

    /// `None` unless the server is a database.
    #[doc(hidden)]
    fn replication(&self) -> StoreFuture<'_, Option<distance::Replication>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Prepares the store for logs of later [generations](generation). Idempotent.
    #[doc(hidden)]
    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Err(StoreError::Unsupported("moves"))))
    }

    /// Like [`LogStore::delete`], for one log of an open shard. Only moves need it.
    #[doc(hidden)]
    fn delete_log(&self, _id: LogId) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Err(StoreError::Unsupported("moves"))))
    }

    /// The store's archive, if it has one.
    #[doc(hidden)]
    fn archive(&self) -> Option<&dyn archive::Archive> {
        None
    }

    /// Request metrics, if the store is on a server.
    fn requests(&self) -> Option<&Requests> {
        None
    }

    /// Commits what is queued, then closes every shard in order.
    fn close(&self) -> StoreFuture<'_, ()>;
}
