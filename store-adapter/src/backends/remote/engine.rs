//! What a server must do to serve as a store.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::store::{Bounds, Piece, Requests, StoreError, StoreFuture};

/// A broker's right to write one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The shard.
    pub shard: ShardId,
    /// A claim replaces any other unless that has a higher owner.
    pub owner: OwnerEpoch,
    /// Tells two claims of one owner apart.
    pub token: Uuid,
}

/// The state of a log, apart from its batches.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Head {
    /// Identifies the log within its shard, and is never used again.
    pub number: i64,
    /// Topic id and partition.
    pub id: LogId,
    /// The topic's name.
    pub name: String,
    /// The highest leader epoch that has acquired it.
    pub epoch: Option<LeaderEpoch>,
    /// The leader epoch of its last batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// Its start and end.
    pub bounds: Bounds,
    /// Whether it only waits for [`Engine::sweep`].
    pub is_deleted: bool,
}

impl Head {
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
        }
    }
}

/// A stored batch. Its key within the log is `piece.last`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row {
    /// The batch's offsets, including the gap that compaction left before it. The pieces of a log
    /// therefore leave out no offset, and a lost row is noticed.
    pub piece: Piece,
    /// Time of the append, ms since the Unix epoch.
    pub append_ms: i64,
    /// The batch.
    pub bytes: Bytes,
}

impl Row {
    /// A row as it was committed.
    pub fn new(piece: Piece, append_ms: i64, bytes: Bytes) -> Self {
        Self {
            piece,
            append_ms,
            bytes,
        }
    }
}

/// What a round does to one log.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Change {
    /// Inserted or replaced.
    pub head: Head,
    /// If it is a compaction: the keys whose rows and parts are removed first.
    pub cleared: Option<RangeInclusive<i64>>,
    /// Inserted, in order.
    pub rows: Vec<Row>,
    /// Summaries of consecutive rows, inserted or replaced. The key of a part is its `base`.
    pub parts: Vec<Piece>,
}

/// Rows of one log that are to be read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Span {
    /// The shard.
    pub shard: ShardId,
    /// See [`Head::number`].
    pub log: i64,
    /// The keys of the rows.
    pub keys: RangeInclusive<i64>,
    /// The engine may stop before the first row that does not fit into this many bytes.
    pub max_bytes: u64,
    /// Whether that also holds for the very first row. Otherwise that one is always returned.
    pub within: bool,
}

/// One atomic write to a shard. It may have no changes, and then only tests the claim.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Round {
    /// The claim that it depends on.
    pub claim: Claim,
    /// One more than that of the shard's previous round. The first is 1.
    pub number: i64,
    /// At most one for each log. A compaction is the only change of its round.
    pub changes: Vec<Change>,
}

/// The logs of a shard that are not deleted, each with its parts in order.
pub type Logs = Vec<(Head, Vec<Piece>)>;

/// A server that keeps rows. [`super::RemoteStore`] makes a store of it.
///
/// The futures run on the async workers, so they must not block. One that takes too long is
/// dropped. An error means that nothing was changed, except for `StoreError::Uncertain`.
pub trait Engine: Send + Sync + Debug + 'static {
    /// Stores the claim durably, so that no round of an earlier one can be applied any more, and
    /// returns the last round's number and the logs as of then. `Fenced` if the stored owner is
    /// higher.
    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)>;

    /// Applies a round atomically and durably, if its claim is the stored one and its number is
    /// the next. After `Uncertain`, the same round is sent again: if it was applied, return `Ok`
    /// without applying it twice. `Fenced` for another claim, and `Corrupt` if the shard has gone
    /// back to an earlier state.
    fn commit<'a>(&'a self, round: &'a Round) -> StoreFuture<'a, ()>;

    /// The rows of a span, in order and as of one moment.
    fn fetch(&self, span: Span) -> StoreFuture<'_, Vec<Row>>;

    /// Removes some deleted logs, and some rows and parts that end before the start of their log.
    /// Returns whether there may be more. It needs no claim.
    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool>;

    /// See [`crate::store::LogStore::attach`].
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        let _ = cluster_id;
        Box::pin(std::future::ready(Ok(())))
    }

    /// As [`Engine::fetch`], without the batches.
    fn locate(&self, span: Span) -> StoreFuture<'_, Vec<Piece>> {
        let rows = self.fetch(span);
        Box::pin(async move { Ok(rows.await?.iter().map(|row| row.piece).collect()) })
    }

    /// Every shard of this cluster, to be read without a claim. Changes nothing.
    fn inspect<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        let _ = cluster_id;
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "inspection",
        ))))
    }

    /// The number of the last round of a shard that [`Engine::inspect`] has returned.
    fn last_round(&self, shard: ShardId) -> StoreFuture<'_, i64> {
        let _ = shard;
        Box::pin(std::future::ready(Err(StoreError::Unsupported(
            "inspection",
        ))))
    }

    /// Frees the memory that is held for a claim that has ended.
    fn release(&self, claim: Claim) {
        let _ = claim;
    }

    /// Whether it gives each of its requests a time limit. Then only reads have one as a whole, and
    /// the other calls may take as long as a shard needs.
    fn limits_requests(&self) -> bool {
        false
    }

    /// Whether an error of [`Engine::attach`] or [`Engine::claim`] may pass by itself, unlike wrong
    /// credentials. During startup the call is then repeated, with the same arguments.
    fn is_transient(&self, error: &StoreError) -> bool {
        let _ = error;
        false
    }

    /// The least time between two rounds of a shard, unless the second is full.
    fn interval(&self) -> Duration {
        Duration::ZERO
    }

    /// The requests that it has sent, if it counts them itself. Otherwise calls are counted.
    fn requests(&self) -> Option<&Requests> {
        None
    }
}
