//! The kv implementation of [`LogStore`]. Partition logs are grouped into shards, each with one
//! sled database. sled's calls block, so this module only routes: writes to the shard's writer
//! task, and reads to a small pool of reader tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::KvConfig;
use super::reader::{self, Job, Reader};
use super::recovery::{self, OpenRequest};
use super::shard::{Log, LogRegistry, Shard};
use super::writer::{Writer, WriterDeps};
use crate::backends::embedded::methods::common_methods;
use crate::backends::embedded::queue::{Command, Reply, respond};
use crate::backends::embedded::shards::{Shards, WriterTask, call_writer, submit};
use crate::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use crate::runtime::Env;
use crate::store::{
    AtomicScope, BatchRange, Bounds, Caps, Commit, LogInfo, LogState, LogStore, Op, ReadParams,
    Rewrite, RewriteReport, ShardInfo, Size, StoreError, StoreFuture, StoredBatch,
};
use crate::volume::Volume;
use crate::volume::owned::OwnedFiles;

/// The number of reader tasks.
const READERS: usize = 2;

/// A store with one sled database per shard. Its data directory (the volume) must be local.
#[derive(Debug)]
pub struct KvStore {
    pub(super) env: Env,
    config: KvConfig,
    /// Takes ownership of shards, which fences owners with an older [`OwnerEpoch`].
    owned_files: OwnedFiles,
    root: PathBuf,
    registry: Arc<LogRegistry>,
    shards: Shards<Shard>,
    /// Each shard's writer task, running or finished. The lock serializes opening and closing.
    tasks: tokio::sync::Mutex<BTreeMap<ShardId, WriterTask>>,
    /// Shards on which a sync failed. Reopening one rewrites its database file.
    sync_failed: Arc<Mutex<BTreeSet<ShardId>>>,
    readers: Vec<mpsc::Sender<Job>>,
    next_reader: AtomicUsize,
    /// Serializes compactions, so that the rate limit of each is also the store's total.
    pub(super) compaction_lock: tokio::sync::Mutex<()>,
}

impl KvStore {
    /// Creates a store on `volume` with no shard open. `root` is the volume's root directory, which
    /// is needed because sled opens its files directly.
    pub fn new(
        env: Env,
        volume: Arc<dyn Volume>,
        root: impl Into<PathBuf>,
        config: KvConfig,
    ) -> Self {
        let readers = (0..READERS).map(|n| {
            let (jobs, queue) = mpsc::channel(reader::JOBS_MAX);
            // The task ends when its last sender is dropped.
            let name = format!("kv-read-{n}");
            drop(env.runtime.spawn_io(&name, Box::pin(reader::run(queue))));
            jobs
        });
        let readers = readers.collect();
        Self {
            owned_files: OwnedFiles::new(volume, Arc::clone(&env.random)),
            env,
            config,
            root: root.into(),
            registry: Arc::default(),
            shards: Shards::new(),
            tasks: tokio::sync::Mutex::default(),
            compaction_lock: tokio::sync::Mutex::default(),
            sync_failed: Arc::default(),
            readers,
            next_reader: AtomicUsize::new(0),
        }
    }

    pub(super) fn log(&self, id: LogId) -> Result<Arc<Log>, StoreError> {
        self.registry
            .get(id)
            .ok_or_else(|| self.shards.unknown_log())
    }

    /// The log, if it exists and its shard is online.
    fn online_log(&self, id: LogId) -> Option<Arc<Log>> {
        let log = self.registry.get(id)?;
        log.shard.check().ok()?;
        Some(log)
    }

    /// Runs `read` on a reader task and returns its result.
    pub(super) async fn read_with<T: Send + 'static>(
        &self,
        id: LogId,
        read: impl FnOnce(Reader) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let log = self.log(id)?;
        let index = self.next_reader.fetch_add(1, Ordering::Relaxed);
        let task = self.readers.get(index % READERS);
        let task = task.ok_or_else(|| StoreError::Offline("no reader task".to_owned()))?;
        let registry = Arc::clone(&self.registry);
        reader::call(task, move || read(Reader { log, registry })).await
    }

    async fn read_batches(
        &self,
        id: LogId,
        params: ReadParams,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        self.read_with(id, move |reader| reader.read(params)).await
    }

    async fn open(&self, id: ShardId, owner: OwnerEpoch) -> Result<ShardInfo, StoreError> {
        let mut tasks = self.tasks.lock().await;
        let old_shard = self.shards.begin_opening(Shard::new(id, 0));
        if let Some(task) = tasks.remove(&id) {
            self.stop_writer(id, old_shard, task).await;
        }
        let shard = Arc::new(Shard::new(id, self.config.queue_bytes));
        let shard_task = ShardTask {
            env: self.env.clone(),
            config: self.config.clone(),
            owned_files: self.owned_files.clone(),
            root: self.root.clone(),
            registry: Arc::clone(&self.registry),
            sync_failed: Arc::clone(&self.sync_failed),
            shard: Arc::clone(&shard),
            owner,
        };
        let (reply, outcome) = oneshot::channel();
        let name = format!("kv-{}", id.0);
        let task = Box::pin(shard_task.run(reply));
        tasks.insert(id, WriterTask(self.env.runtime.spawn_io(&name, task)));
        let outcome = outcome.await;
        // Insert the shard even after a failure: its closed queue holds the error.
        self.shards.insert(Arc::clone(&shard));
        outcome.unwrap_or_else(|_| {
            let error = recovery::open_panicked(id);
            shard.queue.close(&error);
            Err(error)
        })
    }

    /// Closes a shard and waits for its writer to finish.
    async fn stop_writer(&self, id: ShardId, shard: Option<Arc<Shard>>, task: WriterTask) {
        task.close_and_join(shard).await;
        self.registry.remove_shard(id);
    }

    async fn close_all(&self) -> Result<(), StoreError> {
        let mut tasks = self.tasks.lock().await;
        while let Some((id, task)) = tasks.pop_first() {
            let shard = self.shards.remove(id);
            self.stop_writer(id, shard, task).await;
        }
        Ok(())
    }
}

/// The inputs of a shard's task.
struct ShardTask {
    env: Env,
    config: KvConfig,
    owned_files: OwnedFiles,
    root: PathBuf,
    registry: Arc<LogRegistry>,
    sync_failed: Arc<Mutex<BTreeSet<ShardId>>>,
    shard: Arc<Shard>,
    owner: OwnerEpoch,
}

impl ShardTask {
    /// Recovers the shard, sends the result to `reply`, and runs its writer until it is closed.
    async fn run(self, reply: Reply<ShardInfo>) {
        let id = self.shard.id;
        let sync_failed = AtomicBool::new(self.sync_failed.lock().contains(&id));
        let request = OpenRequest {
            env: &self.env,
            owned_files: &self.owned_files,
            root: &self.root,
            config: &self.config,
            shard: id,
            owner: self.owner,
            sync_failed: &sync_failed,
        };
        let opened_shard = match recovery::open(&request).await {
            Ok(opened_shard) => opened_shard,
            Err(error) => {
                if sync_failed.load(Ordering::SeqCst) {
                    self.sync_failed.lock().insert(id);
                }
                self.shard.queue.close(&error);
                respond(reply, Err(error));
                return;
            }
        };
        self.sync_failed.lock().remove(&id);
        let deps = WriterDeps {
            env: self.env,
            config: self.config,
            volume: Arc::clone(self.owned_files.volume()),
            registry: self.registry,
            shard: self.shard,
        };
        let writer = Writer::new(deps, opened_shard);
        let info = ShardInfo {
            shard: id,
            // No single log is reported as corrupt: any corruption fails the whole recovery.
            damaged: Vec::new(),
            dropped_tail_bytes: 0,
        };
        respond(reply, Ok(info));
        if writer.run().await {
            self.sync_failed.lock().insert(id);
        }
    }
}

impl LogStore for KvStore {
    common_methods!();

    fn caps(&self) -> Caps {
        Caps {
            atomic: AtomicScope::Shard,
            max_append: self.config.max_append,
            durability: self.config.flush.durability(),
            shared: false,
            reads_lag: false,
        }
    }

    fn find_time(
        &self,
        id: LogId,
        from: i64,
        timestamp_ms: i64,
    ) -> StoreFuture<'_, Option<StoredBatch>> {
        Box::pin(self.read_with(id, move |reader| reader.find(from, timestamp_ms)))
    }

    /// Lists offset ranges with their sizes and timestamps, for retention.
    fn pieces(&self, id: LogId, from: i64, min_bytes: u64) -> StoreFuture<'_, Vec<BatchRange>> {
        Box::pin(self.read_with(id, move |reader| reader.batch_ranges(from, min_bytes)))
    }

    fn size(&self, id: LogId) -> Option<Size> {
        Some(self.online_log(id)?.size())
    }

    /// The offset below which the log can be compacted: its end, as there is no file to roll.
    fn settled(&self, id: LogId) -> Option<i64> {
        Some(self.online_log(id)?.bounds.borrow().end)
    }

    fn rewrite(&self, rewrite: Rewrite) -> StoreFuture<'_, RewriteReport> {
        Box::pin(self.compact(rewrite))
    }
}
