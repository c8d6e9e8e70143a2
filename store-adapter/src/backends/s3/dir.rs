//! Names, lists and reads the S3 objects of one shard, a set of logs with one owner.

use std::sync::Arc;

use bytes::Bytes;
use object_store::GetRange;
use tokio::sync::oneshot;

use super::download::Downloads;
use super::format::{Index, ObjectId};
use super::objects::{Objects, PAGE_KEYS};
use crate::ids::ShardId;
use crate::runtime::Runtime;
use crate::store::StoreError;

/// The size of the first read of an index. Most indexes are smaller.
const INDEX_BYTES: usize = 64 << 10;
/// An index larger than this is encoded and decoded on a separate thread.
const INLINE_BYTES: u64 = 1 << 20;
/// Maximum number of requests that one replay or deletion has in flight.
pub(super) const CONCURRENCY: usize = 32;

/// The directory of commits and ownership claims, which share one sequence of numbers.
pub(super) const LOG: &str = "log";
/// The directory of objects into which small runs are merged.
pub(super) const SEGMENT: &str = "segment";
/// The directory of snapshots of the shard's index.
pub(super) const CHECKPOINT: &str = "checkpoint";

#[derive(Debug)]
pub(super) struct ShardDir {
    pub(super) objects: Arc<dyn Objects>,
    pub(super) downloads: Arc<Downloads>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) shard: ShardId,
    /// The longest index that is written. Its trailer has 32 bits for the length.
    pub(super) index_len_max: u32,
}

impl ShardDir {
    pub(super) fn dir(&self, kind: &str) -> String {
        format!("shard-{}/{kind}", self.shard.0)
    }

    pub(super) fn path(&self, kind: &str, id: ObjectId) -> String {
        format!("{}/{}", self.dir(kind), id.name())
    }

    /// The path of a group commit's object or of a segment.
    pub(super) fn data_path(&self, id: ObjectId) -> String {
        self.path(if id.is_log_entry() { LOG } else { SEGMENT }, id)
    }

    /// Creates an object. Returns `false` if its name is taken.
    pub(super) async fn create(
        &self,
        kind: &str,
        id: ObjectId,
        bytes: Bytes,
    ) -> Result<bool, StoreError> {
        self.objects.create(self.path(kind, id), bytes).await
    }

    /// Creates a segment or a checkpoint.
    pub(super) async fn store(
        &self,
        kind: &str,
        id: ObjectId,
        bytes: Bytes,
    ) -> Result<(), StoreError> {
        self.objects.store(self.path(kind, id), bytes).await
    }

    pub(super) async fn delete(
        &self,
        ids: &[ObjectId],
        path: impl Fn(ObjectId) -> String,
    ) -> Result<(), StoreError> {
        for page in ids.chunks(PAGE_KEYS) {
            let names = page.iter().copied().map(&path).collect();
            self.objects.delete(names).await?;
        }
        Ok(())
    }

    pub(super) async fn list(
        &self,
        kind: &str,
        after: Option<ObjectId>,
    ) -> Result<Vec<ObjectId>, StoreError> {
        let after = after.map(ObjectId::name).unwrap_or_default();
        Ok(ids(&self
            .objects
            .list_all(&self.dir(kind), &after)
            .await?
            .names))
    }

    /// One page of a directory, and the token of the next.
    pub(super) async fn page(
        &self,
        kind: &str,
        token: Option<String>,
    ) -> Result<(Vec<ObjectId>, Option<String>), StoreError> {
        let page = self.objects.list(self.dir(kind), String::new(), token);
        page.await.map(|page| (ids(&page.names), page.next))
    }

    /// Works on an index of about `len` bytes without blocking an async worker for long.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        len: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        if len <= INLINE_BYTES {
            return Ok(work());
        }
        let (reply, outcome) = oneshot::channel();
        let task = async move { drop(reply.send(work())) };
        drop(self.runtime.spawn_io("s3-index", Box::pin(task)));
        let failed = |_| StoreError::Unavailable("S3: failed to process an index".to_owned());
        outcome.await.map_err(failed)
    }

    /// The sequence number of the last claim or commit, which is at least `known`.
    pub(super) async fn last_sequence(&self, known: u64) -> Result<u64, StoreError> {
        // The ID of a claim or commit is its sequence number and 0.
        let later = self.list(LOG, Some(ObjectId(known, 0))).await?;
        Ok(later.iter().map(|id| id.0).fold(known, u64::max))
    }

    /// Reads the JSON index at the end of an object; `None` if there is no such object.
    pub(super) async fn index(
        &self,
        kind: &str,
        id: ObjectId,
    ) -> Result<Option<Index>, StoreError> {
        let get = |len: usize| {
            self.objects
                .get(self.path(kind, id), GetRange::Suffix(len as u64))
        };
        let mut tail = get(INDEX_BYTES).await?;
        if let Some(len) = tail
            .as_deref()
            .and_then(Index::len_in)
            .filter(|it| *it > INDEX_BYTES)
        {
            tail = get(len).await?;
        }
        let Some(tail) = tail else {
            return Ok(None);
        };
        let whole = (kind == LOG && tail.len() < INDEX_BYTES).then(|| tail.clone());
        let index = self
            .compute(tail.len() as u64, move || Index::read(&tail))
            .await?;
        if let (Some(object), Some(index)) = (whole, &index) {
            // A new owner replays these batches next.
            self.cache_runs(&object, index);
        }
        let corrupt = || corrupt(self.path(kind, id), "its index is corrupt");
        index.map(Some).ok_or_else(corrupt)
    }
}

fn ids(names: &[String]) -> Vec<ObjectId> {
    names
        .iter()
        .filter_map(|name| ObjectId::parse(name))
        .collect()
}

pub(super) fn corrupt(path: String, reason: &str) -> StoreError {
    let reason = reason.to_owned();
    StoreError::Corrupt { path, why: reason }
}
