//! The journal implementation of [`LogStore`]. Partition logs are grouped into shards, each with
//! one journal in the data directory (the volume). File calls block, so this module only routes:
//! writes to the shard's writer task, and reads to a small pool of reader tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::JournalConfig;
use super::files::JournalFiles;
use super::format::file_header::FileId;
use super::read::bulk;
use super::read::bulk::FileDemand;
use super::read::errors::ReadFailures;
use super::read::reader;
use super::read::tasks::{Job, Readers};
use super::read::together::Together;
use super::reclaim::stale::Erasure;
use super::recovery::local_index::IndexStore;
use super::shard::{Log, LogRegistry, Shard};
use super::shard_task::run_shard;
use super::write::housekeeping;
use super::write::writer::WriterDeps;
use crate::backends::embedded::methods::common_methods;
use crate::backends::embedded::queue::Command;
use crate::backends::embedded::shards::{Shards, WriterTask, call_writer, submit};
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::runtime::{BoxFuture, Env};
use crate::store::{
    AtomicScope, BatchRange, Bounds, Caps, Commit, FetchedBatch, FetchedLogs, LogBatches, LogInfo,
    LogState, LogStore, Op, ReadParams, Rewrite, RewriteReport, ShardInfo, Size, StoreError,
    StoreFuture, StoredBatch,
};
use crate::volume::Volume;
use crate::volume::owned::OwnedFiles;

/// The log store that keeps one journal per shard on a volume.
#[derive(Debug)]
pub struct JournalStore {
    env: Env,
    config: JournalConfig,
    /// Takes ownership of shards, which fences their earlier owners.
    owned_files: OwnedFiles,
    files: Arc<JournalFiles>,
    registry: Arc<LogRegistry>,
    shards: Shards<Shard>,
    /// Each shard's writer task, if started. The inner lock serializes opening and closing a shard.
    tasks: Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<Option<WriterTask>>>>>,
    /// The valid length of each file with a failed write, for when its shard is reopened.
    committed_lens: Arc<Mutex<BTreeMap<FileId, u64>>>,
    readers: Readers,
}

impl JournalStore {
    /// A store on `volume` with no shard open. `index` is local to this broker; it may be empty.
    pub fn new(
        env: Env,
        volume: Arc<dyn Volume>,
        index: Arc<dyn IndexStore>,
        config: JournalConfig,
    ) -> Self {
        let counters = Arc::clone(&config.counters);
        let mut files = JournalFiles::new(Arc::clone(&volume), index, counters);
        files.failures = Some(ReadFailures::new(Arc::clone(&env.clock)));
        let files = Arc::new(files);
        let readers = Readers::start(&env, &files);
        Self {
            owned_files: OwnedFiles::new(volume, Arc::clone(&env.random)),
            env,
            config,
            files,
            registry: Arc::default(),
            shards: Shards::new(),
            tasks: Mutex::default(),
            committed_lens: Arc::default(),
            readers,
        }
    }

    /// With `zero_copy`, the current time, batches may be returned as file ranges.
    async fn read_log(
        &self,
        id: LogId,
        params: ReadParams,
        zero_copy: Option<Duration>,
    ) -> Result<Vec<FetchedBatch>, StoreError> {
        let mut together = Together::new(&self.files, &self.readers, params.max_bytes, zero_copy);
        together.add(self.log(id), params);
        let mut read = together.read().await;
        read.logs.pop().unwrap_or(Err(StoreError::NotFound))
    }

    async fn read_batches(
        &self,
        id: LogId,
        params: ReadParams,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        let read = self.read_log(id, params, None).await?;
        Ok(read.into_iter().filter_map(FetchedBatch::read).collect())
    }

    fn log(&self, id: LogId) -> Result<Arc<Log>, StoreError> {
        self.registry
            .get(id)
            .ok_or_else(|| self.shards.unknown_log())
    }

    /// The log, if it exists, is not corrupt, and its shard is online.
    fn online_log(&self, id: LogId) -> Option<Arc<Log>> {
        self.registry.get(id).filter(|log| log.check().is_ok())
    }

    /// Stops any earlier writer of the shard, starts its tasks, and waits for recovery.
    async fn open(&self, id: ShardId, owner_epoch: OwnerEpoch) -> Result<ShardInfo, StoreError> {
        let lock = Arc::clone(self.tasks.lock().entry(id).or_default());
        let mut writer = lock.lock().await;
        let ready = self.files.local_index().open().await;
        ready.map_err(|error| StoreError::Offline(error.to_string()))?;
        // Until recovery ends, a placeholder reports the shard's logs as offline, not as deleted.
        let old_shard = self.shards.begin_opening(Shard::new(id, 0));
        if let Some(task) = writer.take() {
            self.stop_shard(id, old_shard, task).await;
        }
        let shard = Arc::new(Shard::new(id, self.config.queue_bytes));
        let (jobs, queue) = mpsc::channel(housekeeping::JOBS_MAX);
        // The first checkpoint of the local index cannot be incremental.
        let needs_all_logs = Arc::new(AtomicBool::new(true));
        let (files, clock) = (Arc::clone(&self.files), Arc::clone(&self.env.clock));
        let housekeeping = Box::pin(housekeeping::run(
            files,
            clock,
            id,
            Arc::clone(&needs_all_logs),
            queue,
        ));
        let name = format!("journal-housekeeping-{}", id.0);
        // The task exits when the writer and rewriter drop their senders.
        drop(self.env.runtime.spawn_io(&name, housekeeping));
        let deps = WriterDeps {
            env: self.env.clone(),
            config: self.config.clone(),
            files: Arc::clone(&self.files),
            registry: Arc::clone(&self.registry),
            committed_lens: Arc::clone(&self.committed_lens),
            housekeeping: jobs,
            needs_all_logs,
        };
        let (reply, outcome) = oneshot::channel();
        let owned_files = self.owned_files.clone();
        let task = run_shard(deps, owned_files, Arc::clone(&shard), owner_epoch, reply);
        let name = format!("journal-{}", id.0);
        let task = self.env.runtime.spawn_io(&name, Box::pin(task));
        *writer = Some(WriterTask(task));
        let outcome = outcome.await;
        // Register the shard even after a failure, so that its closed queue reports the error.
        self.shards.insert(shard);
        outcome.unwrap_or_else(|_| Err(StoreError::Offline("the writer has stopped".to_owned())))
    }

    /// Closes a shard and waits for its writer to exit.
    async fn stop_shard(&self, id: ShardId, shard: Option<Arc<Shard>>, task: WriterTask) {
        task.close_and_join(shard).await;
        self.registry.remove_shard(id);
        self.files.remove_shard(id);
    }

    async fn close_one(&self, id: ShardId) -> Result<(), StoreError> {
        let lock = Arc::clone(self.tasks.lock().entry(id).or_default());
        let mut writer = lock.lock().await;
        let shard = self.shards.remove(id);
        if let Some(task) = writer.take() {
            self.stop_shard(id, shard, task).await;
        }
        Ok(())
    }

    async fn close_all(&self) -> Result<(), StoreError> {
        let ids: Vec<ShardId> = self.tasks.lock().keys().copied().collect();
        for id in ids {
            self.close_one(id).await?;
        }
        Ok(())
    }

    /// Queues the compaction of a log and waits for its result.
    async fn rewrite_log(&self, rewrite: Rewrite) -> Result<RewriteReport, StoreError> {
        let log = self.log(rewrite.log)?;
        log.check()?;
        let (reply, outcome) = oneshot::channel();
        log.shard.compactions.push(rewrite, reply);
        drop(log);
        let closed_error = || StoreError::Offline("the shard is closed".to_owned());
        outcome.await.map_err(|_| closed_error())?
    }

    fn read_bulk(
        &self,
        logs: &[(LogId, i64)],
        should_scan: fn(&FileDemand) -> bool,
    ) -> Option<mpsc::Receiver<LogBatches>> {
        let look_up = |(id, from): &(LogId, i64)| Some((self.registry.get(*id)?, *from));
        bulk::start(
            &self.env,
            &self.files,
            logs.iter().filter_map(look_up),
            should_scan,
        )
    }
}

impl LogStore for JournalStore {
    common_methods!();

    fn caps(&self) -> Caps {
        Caps {
            atomic: AtomicScope::Shard,
            max_append: self.config.max_append,
            durability: self.config.flush.durability(),
            shared: true,
            reads_lag: false,
        }
    }

    fn close_shard(&self, shard: ShardId) -> StoreFuture<'_, ()> {
        Box::pin(self.close_one(shard))
    }

    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn delete_log(&self, id: LogId) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let log = self.registry.get(id).ok_or(StoreError::NotFound)?;
            call_writer(&*log.shard, |reply| Command::DeleteLog(id, reply)).await
        })
    }

    /// Streams the logs by scanning the files that many of them share.
    fn read_through(&self, logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>> {
        self.read_bulk(logs, FileDemand::has_many_logs)
    }

    /// Streams the logs by scanning the files that they largely fill.
    fn read_dense(&self, logs: &[(LogId, i64)]) -> Option<mpsc::Receiver<LogBatches>> {
        self.read_bulk(logs, FileDemand::is_dense)
    }

    /// Reads for a Fetch response, so batches may be returned as file ranges (zero-copy).
    fn pass_on(&self, id: LogId, params: ReadParams) -> StoreFuture<'_, Vec<FetchedBatch>> {
        Box::pin(self.read_log(id, params, Some(self.env.clock.monotonic())))
    }

    fn fetch_together<'a>(
        &'a self,
        reads: &'a [(LogId, ReadParams)],
        max_bytes: usize,
    ) -> Option<BoxFuture<'a, FetchedLogs>> {
        let now = Some(self.env.clock.monotonic());
        let mut together = Together::new(&self.files, &self.readers, max_bytes, now).joining();
        for (id, params) in reads {
            together.add(self.log(*id), *params);
        }
        Some(Box::pin(together.read()))
    }

    fn find_time(
        &self,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'_, Option<StoredBatch>> {
        Box::pin(async move {
            let log = self.log(id)?;
            log.check()?;
            let job = |reply| Job::FindTime(log, from, timestamp_ms, reply);
            self.readers.request(job).await
        })
    }

    /// Lists offset ranges with their sizes and timestamps, for retention.
    fn pieces(&self, id: LogId, from: i64, min_bytes: u64) -> StoreFuture<'_, Vec<BatchRange>> {
        Box::pin(async move {
            let log = self.log(id)?;
            reader::bounds_for(&log, from)?;
            let job = |reply| Job::BatchRanges(log, from, min_bytes, reply);
            self.readers.request(job).await
        })
    }

    /// Lists coarser ranges, which need no I/O: each closed file is one range.
    fn parts(&self, id: LogId, from: i64) -> Option<Vec<BatchRange>> {
        let log = self.online_log(id)?;
        let ranges = log.index.read().coarse_ranges(from);
        Some(ranges)
    }

    fn size(&self, id: LogId) -> Option<Size> {
        let log = self.online_log(id)?;
        let start = log.bounds.borrow().start;
        let size = log.index.read().size_from(start);
        Some(size)
    }

    /// The offset below which the log is in closed files, and so can be compacted without a roll.
    fn settled(&self, id: LogId) -> Option<i64> {
        let log = self.online_log(id)?;
        let start = log.bounds.borrow().start;
        let index = log.index.read();
        let last = index.segments.last().map(|segment| segment.last);
        Some(last.map_or(start, |last| last.saturating_add(1)))
    }

    fn rewrite(&self, rewrite: Rewrite) -> StoreFuture<'_, RewriteReport> {
        Box::pin(self.rewrite_log(rewrite))
    }

    fn allow_upgrade(&self, is_allowed: bool) {
        self.files.may_move.store(is_allowed, Ordering::Relaxed);
    }

    fn set_long_lived(&self, logs: BTreeSet<LogId>) {
        let shards = logs.iter().filter_map(|it| self.registry.get(*it));
        let shards: BTreeMap<_, _> = shards.map(|it| (it.shard.id, it)).collect();
        self.files.packing.set_long_lived(logs);
        for log in shards.values() {
            log.shard.compactions.wake();
        }
    }

    fn erase_compacted(&self, before_ms: BTreeMap<Uuid, i64>) {
        self.files.set_erase_limits(before_ms);
        for (file, erasure) in self.files.erasures(self.env.clock.wall_ms()) {
            if erasure == Erasure::Overdue
                && let Ok(shard) = self.shards.get(file.shard)
            {
                shard.compactions.wake();
            }
        }
    }
}
