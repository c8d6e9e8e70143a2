//! The trait that a storage server implements to back a store, and the types of its methods.
//!
//! Logs are grouped into *shards*. One broker at a time owns a shard, and writes to it in numbered
//! atomic commits. Each record batch is one *row*.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::store::distance::{Ceiling, EpochBoundary, Replication};
use crate::store::{BatchRange, Bounds, Probe, Requests, StoreError, StoreFuture};

/// A broker's right to write one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The shard.
    pub shard: ShardId,
    /// The fencing epoch. A claim replaces the stored one unless that has a higher epoch.
    pub owner: OwnerEpoch,
    /// Distinguishes two claims with the same owner epoch.
    pub token: Uuid,
}

/// A log's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogMetadata {
    /// Identifies the log within its shard. It is never reused.
    pub number: i64,
    /// Topic id and partition.
    pub id: LogId,
    /// The topic's name.
    pub name: String,
    /// The highest leader epoch that has acquired it.
    pub epoch: Option<LeaderEpoch>,
    /// The leader epoch of its last batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// The log start and end offsets.
    pub bounds: Bounds,
    /// Whether the log is deleted, and waits for [`Engine::sweep`] to remove it.
    pub is_deleted: bool,
    /// The rows below this offset have moved to an archive.
    pub(crate) archived_offset: i64,
}

impl LogMetadata {
    /// An empty log.
    pub fn new(number: i64, id: LogId, name: String) -> Self {
        Self {
            number,
            id,
            name,
            epoch: None,
            last_epoch: None,
            bounds: Bounds::default(),
            is_deleted: false,
            archived_offset: 0,
        }
    }

    /// The first offset that is neither deleted nor archived.
    pub(crate) fn local_start(&self) -> i64 {
        self.bounds.start.max(self.archived_offset)
    }
}

/// A stored batch. Its key within the log is `piece.last`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    /// The batch's offset range, including any compaction gap before it. A log's ranges are
    /// therefore contiguous, and a lost row is detected.
    pub piece: BatchRange,
    /// Time of the append, ms since the Unix epoch.
    pub append_ms: i64,
    /// The batch.
    pub bytes: Bytes,
}

impl Row {
    /// A row as it was committed.
    pub fn new(piece: BatchRange, append_ms: i64, bytes: Bytes) -> Self {
        Self {
            piece,
            append_ms,
            bytes,
        }
    }
}

/// The changes of one group commit to one log.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Change {
    /// The log's new metadata, to insert or replace.
    pub head: LogMetadata,
    /// For a compaction, the key range whose rows and parts are removed first.
    pub cleared: Option<RangeInclusive<i64>>,
    /// The rows to insert, in order.
    pub rows: Vec<Row>,
    /// The *parts* to insert or replace. A part summarizes consecutive rows; its key is its `base`.
    pub parts: Vec<BatchRange>,
    /// The rows that move to an archive.
    pub(crate) archived: Vec<ArchivedRun>,
}

/// Names an object of an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectName {
    pub(crate) shard: ShardId,
    pub(crate) created_ms: i64,
    /// Random and positive, so that no name is used twice, even after a restore.
    pub(crate) nonce: i64,
}

/// Consecutive rows of one part, within an object.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(all(feature = "postgres", feature = "s3")), allow(dead_code))]
pub(crate) struct ArchivedRun {
    pub(crate) range: BatchRange,
    /// The leader epoch of its last batch.
    pub(crate) last_epoch: i32,
    pub(crate) object: ObjectName,
    /// Its position, length and checksum in the object.
    pub(crate) at: i64,
    pub(crate) len: i64,
    pub(crate) crc: u32,
}

/// A range of one log's rows to read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RowSpan {
    /// The shard.
    pub shard: ShardId,
    /// See [`LogMetadata::number`].
    pub log: i64,
    /// The keys of the rows.
    pub keys: RangeInclusive<i64>,
    /// The engine may stop before the first row that does not fit into this many bytes.
    pub max_bytes: u64,
    /// Whether `max_bytes` also applies to the first row. Otherwise that row is always returned.
    pub within: bool,
    /// Whether the first row was in an archive when the span was chosen.
    pub(crate) is_archived: bool,
}

/// Rows that an engine can download without any others.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    /// The key of the last row.
    pub last: i64,
    /// The size of the download.
    pub bytes: u64,
}

/// A group commit: one atomic write to a shard. If it has no changes, it only verifies the claim.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GroupCommit {
    /// The claim that must still be the stored one.
    pub claim: Claim,
    /// Its sequence number within the shard, starting at 1.
    pub number: i64,
    /// At most one change per log. A compaction is always the only change of its commit.
    pub changes: Vec<Change>,
}

/// The logs of a shard that are not deleted, each with its parts in order.
pub type Logs = Vec<(LogMetadata, Vec<BatchRange>)>;

/// A server that stores rows. [`super::RemoteStore`] builds a log store on top of it.
///
/// The futures run on the async workers, so they must not block. A future that times out is
/// dropped. Any error except `StoreError::Uncertain` means that nothing was changed.
pub trait Engine: Send + Sync + Debug + 'static {
    /// Stores the claim durably, so that no commit of an earlier claim can be applied any more.
    /// Returns the number of the last commit and the logs as of that commit. Fails with `Fenced` if
    /// the stored owner epoch is higher.
    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)>;

    /// Applies a group commit atomically and durably, if its claim is the stored one and its number
    /// is the next. After `Uncertain`, the same commit is retried: if it was applied, return `Ok`
    /// without applying it twice. Fails with `Fenced` if another claim is stored, and with
    /// `Corrupt` if the shard was rolled back to an earlier state.
    fn commit<'a>(&'a self, group_commit: &'a GroupCommit) -> StoreFuture<'a, ()>;

    /// Reads the rows of a span, in order and from one snapshot.
    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>>;

    /// Removes some deleted logs, and some rows and parts that end before the start of their log.
    /// Returns whether there may be more. It needs no claim.
    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool>;

    /// Prepares the store before any shard is claimed. Fails if it belongs to another cluster, has
    /// a newer format or cannot give the guarantees.
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        let _ = cluster_id;
        Box::pin(std::future::ready(Ok(())))
    }

    /// Like [`Engine::fetch`], but without the bytes of the batches.
    fn locate(&self, span: RowSpan) -> StoreFuture<'_, Vec<BatchRange>> {
        let rows = self.fetch(span);
        Box::pin(async move { Ok(rows.await?.iter().map(|row| row.piece).collect()) })
    }

    /// Like [`Engine::locate`] within one part, but a range after the first may cover many rows.
    #[doc(hidden)]
    fn summarize(&self, span: RowSpan) -> StoreFuture<'_, Vec<BatchRange>> {
        self.locate(span)
    }

    /// The longest beginning of a span that fits its limit and wastes no download, or else the
    /// shortest. `None` if the engine reads single rows.
    #[doc(hidden)]
    fn extent(&self, _span: &RowSpan) -> Option<Extent> {
        None
    }

    /// Finds the end of a leader epoch in a span. `None` if that takes a read for each probe.
    #[doc(hidden)]
    fn find_epoch(&self, _span: RowSpan, _epoch: i32) -> StoreFuture<'_, Option<EpochBoundary>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Whether concurrent reads share requests, whose number the engine limits itself.
    #[doc(hidden)]
    fn combines_reads(&self) -> bool {
        false
    }

    /// Says whether every live broker reads the engine's newest format.
    #[doc(hidden)]
    fn allow_upgrade(&self, _is_allowed: bool) {}

    /// Measures the use of each limit.
    #[doc(hidden)]
    fn ceilings(&self) -> StoreFuture<'_, Vec<Ceiling>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// `None` unless the server is a database.
    #[doc(hidden)]
    fn replication(&self) -> StoreFuture<'_, Option<Replication>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// As [`LogStore::prepare_moves`](crate::store::LogStore::prepare_moves).
    #[doc(hidden)]
    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Loads every shard of this cluster for reading without a claim. Changes nothing.
    fn inspect<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        let _ = cluster_id;
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "inspection",
        ))))
    }

    /// The ID that [`Engine::attach`] has stored, if any. Changes nothing.
    fn cluster_id(&self) -> StoreFuture<'_, Option<String>> {
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "inspection",
        ))))
    }

    /// The number of the last commit of a shard that [`Engine::inspect`] has returned.
    fn last_commit(&self, shard: ShardId) -> StoreFuture<'_, i64> {
        let _ = shard;
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "inspection",
        ))))
    }

    /// Sends a cheap request that needs no claim and changes no log. Without it, a broker that
    /// cannot use the server keeps its shards.
    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        let _ = probe;
        Box::pin(std::future::ready(Err(StoreError::Unsupported("probes"))))
    }

    /// Frees the memory that is held for a claim that has ended.
    fn release(&self, claim: Claim) {
        let _ = claim;
    }

    /// Whether the engine applies a timeout to each of its requests. If so, only reads get an
    /// overall timeout, and the other calls may take as long as a shard needs.
    fn limits_requests(&self) -> bool {
        false
    }

    /// Whether an error of [`Engine::attach`] or [`Engine::claim`] is retriable, unlike wrong
    /// credentials. During startup the call is then retried with the same arguments.
    fn is_transient(&self, error: &StoreError) -> bool {
        let _ = error;
        false
    }

    /// The minimum time between two group commits of a shard, unless the second is full.
    fn interval(&self) -> Duration {
        Duration::ZERO
    }

    /// The engine's own request metrics, if it has any. Otherwise the store counts its calls.
    fn requests(&self) -> Option<&Requests> {
        None
    }
}
