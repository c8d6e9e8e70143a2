//! A store on a server. An [`Engine`] keeps rows (stored batches), and [`RemoteStore`] does the
//! rest: ordering, validation, group commit, retries, caching and compaction. `examples/engine.rs`
//! shows how to write an engine and test it.
//!
//! Logs are grouped into shards. A broker *claims* a shard with an owner epoch, which fences
//! earlier owners, and runs a `writer` task for it with at most one [`GroupCommit`] in flight.
//! Memory holds each log's bounds, its newest batches, and its *parts*: summaries of consecutive
//! rows (`log`).

#[cfg(all(feature = "postgres", feature = "s3"))]
pub(crate) mod archiving;
mod calls;
mod ceilings;
#[cfg(any(feature = "postgres", feature = "s3"))]
pub(crate) mod combine;
mod compaction;
mod counts;
mod engine;
#[cfg(any(feature = "postgres", feature = "s3"))]
mod identity;
mod log;
mod plan;
mod prefetch;
mod read;
mod shard;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

use self::calls::Core;
use self::counts::CommitCounts;
pub use self::counts::{RECOVERY_ADVICE, forget_commit_counts};
#[cfg_attr(not(all(feature = "postgres", feature = "s3")), allow(unused_imports))]
pub(crate) use self::engine::{ArchivedRun, ObjectName};
pub use self::engine::{
    Change, Claim, Engine, Extent, GroupCommit, LogMetadata, Logs, Row, RowSpan,
};
#[cfg(any(feature = "postgres", feature = "s3"))]
pub(crate) use self::identity::{check_identity, not_found};
use self::log::Log;
use self::plan::Command;
use self::shard::Shard;
// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{GroupCommit as Round, LogMetadata as Head, RowSpan as Span};
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::runtime::{BoxFuture, Env};
use crate::store::archive::Archive;
use crate::store::distance::{Ceiling, EpochBoundary, Prefetch, Replication, Residence};
use crate::store::{
    AtomicScope, BatchRange, Bounds, Caps, Commit, Durability, LogInfo, LogState, LogStore, Op,
    Probe, ReadParams, Requests, Rewrite, RewriteReport, ShardInfo, Size, StoreError, StoreFuture,
    StoredBatch,
};
use crate::volume::Volume;

const MAX_APPEND: usize = 16 << 20;
/// A [`LogStore`] over an [`Engine`].
#[derive(Debug)]
#[non_exhaustive]
pub struct RemoteStore {
    /// The engine and the open logs, shared with the writer tasks.
    core: Arc<Core>,
    shards: Arc<Mutex<BTreeMap<ShardId, Arc<Shard>>>>,
    archive: Option<Box<dyn Archive>>,
    /// Why these shards failed to open.
    failures: Mutex<BTreeMap<ShardId, StoreError>>,
    /// Held while a shard is opened or closed.
    shard_locks: Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    /// Held during a compaction, so that no other compaction changes the rows that it has read.
    compaction_lock: tokio::sync::Mutex<()>,
}

impl RemoteStore {
    /// A store with no shard open.
    pub fn new(env: Env, engine: impl Engine) -> Self {
        Self::with_core(Core::new(env, Arc::new(engine), Arc::default()))
    }

    fn with_core(core: Core) -> Self {
        Self {
            core: Arc::new(core),
            shards: Arc::default(),
            archive: None,
            failures: Mutex::default(),
            shard_locks: Mutex::default(),
            compaction_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Also counts the commits in `volume`, the brokers' shared data directory. A shard then fails
    /// to open if the store or the volume was rolled back.
    pub fn with_commit_counts(self, volume: Arc<dyn Volume>) -> Self {
        (self.core.counts).get_or_init(|| CommitCounts::new(self.core.env.clone(), volume));
        self
    }

    /// The ID of the store's cluster; `None` if the server holds no store. Changes nothing.
    pub async fn cluster_id(&self) -> Result<Option<String>, StoreError> {
        self.core.cluster_id().await
    }

    /// Makes the current state of every log readable without a claim, and returns the logs by
    /// shard. For tools that inspect a store: no shard may be opened afterwards.
    pub async fn inspect(&self, cluster_id: &str) -> Result<Vec<(ShardId, Logs)>, StoreError> {
        let shards = self.core.inspect(cluster_id.to_owned()).await?;
        for (id, logs) in &shards {
            let claim = Claim {
                shard: *id,
                owner: OwnerEpoch::single(0),
                token: Uuid::nil(),
            };
            let shard = Arc::new(Shard::new(claim, tokio::sync::mpsc::unbounded_channel().0));
            let logs = logs.iter().cloned();
            self.core
                .logs
                .insert(logs.map(|(metadata, parts)| Log::new(&shard, metadata, parts)));
        }
        Ok(shards)
    }

    /// The shards whose commits disagree with their count on `volume`, each with the reason.
    /// `stored` lists the shards that [`Self::inspect`] returned. No broker may be running. Await
    /// it only in an I/O task.
    pub async fn disagreements(
        &self,
        volume: &Arc<dyn Volume>,
        stored: &[ShardId],
    ) -> Result<Vec<(ShardId, String)>, StoreError> {
        let mut last_commits = BTreeMap::new();
        for shard in stored {
            last_commits.insert(*shard, self.core.last_commit(*shard).await?);
        }
        let counts = CommitCounts::new(self.core.env.clone(), Arc::clone(volume));
        counts.compare(&last_commits).await
    }

    fn shard(&self, id: ShardId) -> Result<Arc<Shard>, StoreError> {
        let shard = self.shards.lock().get(&id).cloned();
        shard.ok_or_else(|| {
            let cause = self.failures.lock().get(&id).cloned();
            cause.unwrap_or_else(|| shard::not_open(id))
        })
    }

    fn open_shards(&self) -> Vec<Arc<Shard>> {
        self.shards.lock().values().cloned().collect()
    }

    async fn lock_shard(&self, id: ShardId) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = Arc::clone(self.shard_locks.lock().entry(id).or_default());
        lock.lock_owned().await
    }

    async fn open(&self, id: ShardId, owner: OwnerEpoch) -> Result<(), StoreError> {
        let _guard = self.lock_shard(id).await;
        // An open shard recovers from an outage by itself, and keeps its claim.
        if let Some(shard) = self.shard(id).ok().filter(|it| it.claim.owner >= owner) {
            let is_current = shard.claim.owner == owner;
            return if is_current {
                shard.check()
            } else {
                Err(StoreError::Fenced)
            };
        }
        self.close_and_release(id).await;
        let claim = Claim {
            shard: id,
            owner,
            token: self.core.env.uuid(),
        };
        let shard = writer::start(&self.core, claim, self.claim(claim).await?);
        self.shards.lock().insert(id, shard);
        self.failures.lock().remove(&id);
        Ok(())
    }

    /// Claims a shard, and returns its last commit number and its logs. Fails if its commit count
    /// on the volume disagrees with the store (`INV-S7`).
    async fn claim(&self, claim: Claim) -> Result<(i64, Logs), StoreError> {
        let mut claimed = self.core.claim(claim).await;
        let mut cause = None;
        match (self.core.counts.get(), &claimed) {
            (Some(counts), Ok((last_commit, _))) => {
                let counted = counts.open(claim, *last_commit).await;
                claimed = (counted.inspect_err(|_| self.core.engine.release(claim))).and(claimed);
            }
            (Some(counts), Err(StoreError::Fenced)) => {
                // Copy the count to this owner's file, so that later owners still check it in full.
                counts.carry_forward(claim).await;
                cause = Some(StoreError::Offline(format!(
                    "the shard has had a later owner; if this persists, the data directory is \
                     older than the store: {RECOVERY_ADVICE}"
                )));
            }
            _ => {}
        }
        if let Err(error @ StoreError::Corrupt { .. }) = &claimed {
            cause = Some(error.clone());
        }
        (self.failures.lock()).extend(cause.map(|cause| (claim.shard, cause)));
        claimed
    }

    async fn close_and_release(&self, id: ShardId) {
        if let Ok(shard) = self.shard(id) {
            shard.close().await;
            self.shards.lock().remove(&id);
            self.core.logs.remove_shard(id);
            self.core.engine.release(shard.claim);
            if let Some(counts) = self.core.counts.get() {
                // Records a clean close. A failure is harmless: the count then looks as after a
                // crash.
                counts.record(id, None).await.unwrap_or_default();
            }
        }
    }

    fn queue(&self, ops: Vec<Op>) -> Result<Commit, StoreError> {
        let mut shards = ops
            .iter()
            .map(|op| Ok(Arc::clone(&self.core.log(op.log())?.shard)));
        let Some(shard) = shards.next().transpose()? else {
            return Ok(Commit::ready(Ok(())));
        };
        for other in shards {
            if !Arc::ptr_eq(&shard, &other?) {
                return Err(StoreError::Unsupported("an atomic write across shards"));
            }
        }
        Ok(shard.send(Command::Write(ops)))
    }
}

impl Drop for RemoteStore {
    fn drop(&mut self) {
        self.open_shards().iter().for_each(|it| it.begin_close());
    }
}

impl LogStore for RemoteStore {
    fn caps(&self) -> Caps {
        Caps {
            atomic: AtomicScope::Shard,
            max_append: MAX_APPEND,
            durability: Durability::Replicated,
            shared: true,
            reads_lag: false,
        }
    }

    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(self.core.attach(cluster_id.to_owned()))
    }

    fn open_shard(&self, shard: ShardId, owner: OwnerEpoch) -> StoreFuture<'_, ShardInfo> {
        Box::pin(async move {
            self.open(shard, owner).await?;
            Ok(ShardInfo {
                shard,
                damaged: Vec::new(),
                dropped_tail_bytes: 0,
            })
        })
    }

    fn close_shard(&self, shard: ShardId) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let _guard = self.lock_shard(shard).await;
            self.close_and_release(shard).await;
            self.failures.lock().remove(&shard);
            Ok(())
        })
    }

    fn check_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.shard(shard)?.check()
    }

    fn create<'a>(&'a self, id: LogId, name: &'a str, shard: ShardId) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            self.shard(shard)?
                .send(Command::Create(id, name.to_owned()))
                .await
        })
    }

    fn delete(&self, topic: Uuid) -> StoreFuture<'_, ()> {
        let shards = self.open_shards();
        let commits = shards.iter().map(|it| it.send(Command::Delete(topic)));
        let commits = join_all(commits);
        Box::pin(async move { commits.await.into_iter().collect() })
    }

    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        self.core.engine.prepare_moves()
    }

    fn delete_log(&self, id: LogId) -> StoreFuture<'_, ()> {
        Box::pin(async move { self.core.log(id)?.shard.send(Command::DeleteLog(id)).await })
    }

    fn list(&self) -> StoreFuture<'_, Vec<LogInfo>> {
        let logs = self.core.logs.all();
        let open = logs.iter().filter(|it| it.shard.check_open().is_ok());
        Box::pin(std::future::ready(Ok(open.map(|it| it.info()).collect())))
    }

    fn acquire(&self, id: LogId, epoch: LeaderEpoch) -> StoreFuture<'_, LogState> {
        Box::pin(async move {
            let log = self.core.log(id)?;
            log.shard.send(Command::Acquire(id, epoch)).await?;
            let LogMetadata {
                bounds, last_epoch, ..
            } = log.metadata();
            Ok(LogState { bounds, last_epoch })
        })
    }

    fn submit(&self, ops: Vec<Op>) -> Commit {
        self.queue(ops)
            .unwrap_or_else(|error| Commit::ready(Err(error)))
    }

    fn read_within(
        &self,
        id: LogId,
        from: i64,
        max_bytes: usize,
        upto: i64,
    ) -> StoreFuture<'_, Vec<StoredBatch>> {
        let params = ReadParams::new(from, max_bytes, upto).within();
        Box::pin(self.core.read(id, params))
    }

    fn read(
        &self,
        id: LogId,
        from: i64,
        max_bytes: usize,
        upto: i64,
    ) -> StoreFuture<'_, Vec<StoredBatch>> {
        let params = ReadParams::new(from, max_bytes, upto);
        Box::pin(self.core.read(id, params))
    }

    fn find_time(&self, id: LogId, from: i64, ms: i64) -> StoreFuture<'_, Option<StoredBatch>> {
        Box::pin(self.core.find_time(id, from, ms))
    }

    /// Lists the log's offset ranges in finer detail than `parts`, which needs no I/O.
    fn pieces(&self, id: LogId, from: i64, min_bytes: u64) -> StoreFuture<'_, Vec<BatchRange>> {
        Box::pin(self.core.batch_ranges(id, from, min_bytes))
    }

    fn parts(&self, id: LogId, from: i64) -> Option<Vec<BatchRange>> {
        Some(self.core.log(id).ok()?.parts(from, |_, _| true))
    }

    fn size(&self, id: LogId) -> Option<Size> {
        Some(self.core.log(id).ok()?.size())
    }

    /// The offset below which the log can be compacted: here, all of it.
    fn settled(&self, id: LogId) -> Option<i64> {
        Some(self.bounds(id)?.end)
    }

    fn rewrite(&self, rewrite: Rewrite) -> StoreFuture<'_, RewriteReport> {
        Box::pin(async move {
            let _guard = self.compaction_lock.lock().await;
            self.core.rewrite(&rewrite).await
        })
    }

    fn bounds(&self, id: LogId) -> Option<Bounds> {
        Some(self.core.log(id).ok()?.bounds())
    }

    fn watch(&self, id: LogId) -> Option<watch::Receiver<Bounds>> {
        Some(self.core.log(id).ok()?.watch())
    }

    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        Box::pin(self.core.probe(probe))
    }

    fn prefetch(&self, reads: &[(LogId, ReadParams)], limits: Prefetch) -> BoxFuture<'_, ()> {
        self.core.prefetch(reads, limits)
    }

    fn residence(&self, id: LogId, from: i64) -> Residence {
        self.core.residence(id, from)
    }

    fn find_epoch(
        &self,
        id: LogId,
        bounds: Bounds,
        epoch: i32,
    ) -> StoreFuture<'_, Option<EpochBoundary>> {
        Box::pin(async move {
            let log = self.core.log(id)?;
            let found = self
                .core
                .find_epoch(log.span(bounds.start..=bounds.end - 1, 1), epoch)
                .await;
            log.bounds_for(bounds.start).and(found)
        })
    }

    fn allow_upgrade(&self, is_allowed: bool) {
        self.core.engine.allow_upgrade(is_allowed);
    }

    fn archive(&self) -> Option<&dyn Archive> {
        self.archive.as_deref()
    }

    fn ceilings(&self) -> Vec<Ceiling> {
        self.core.ceilings.lock().last.clone()
    }

    fn replication(&self) -> StoreFuture<'_, Option<Replication>> {
        let call = |engine: Arc<dyn Engine>| async move { engine.replication().await };
        Box::pin(self.core.call_idempotent(("inspect", |_: &_| 0), call))
    }

    fn requests(&self) -> Option<&Requests> {
        self.core
            .engine
            .requests()
            .or(Some(&self.core.call_metrics))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let shards = self.open_shards();
            for shard in &shards {
                shard.begin_close();
            }
            join_all(shards.iter().map(|it| self.close_shard(it.claim.shard)))
                .await
                .into_iter()
                .collect()
        })
    }
}
