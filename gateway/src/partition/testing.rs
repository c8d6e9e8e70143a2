//! Shared helpers for partition tests: one log in one shard of an in-memory store.

use std::future::ready;
use std::sync::Arc;

use coordinator::service::fences::FenceTable;
use coordinator::volume::format::RestoredState;
use parking_lot::Mutex;
use store_adapter::batch::BatchHeader;
use store_adapter::ids::{
    LeaderEpoch, LogId, OwnerEpoch, ProducerEpoch, ProducerId, Sequence, ShardId,
};
use store_adapter::memory::MemoryStore;
use store_adapter::runtime::{BoxFuture, Env, Runtime};
use store_adapter::store::{BatchRange, LogStore};
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::{
    CompletionQueue, DECOMPRESSION_PERMITS_MIN, Partition, PartitionDeps, PartitionSnapshot,
    SnapshotFiles,
};

pub(super) const SHARD: ShardId = ShardId(0);
pub(super) const LOG: LogId = LogId {
    topic: Uuid::from_u128(1),
    partition: 0,
};

/// Producer ID, epoch and base sequence of a non-idempotent producer.
pub(super) const NO_PRODUCER: (i64, i16, i32) = (-1, -1, -1);

/// The header of a batch of one record with timestamp 0.
pub(super) fn header(attributes: i16, (id, epoch, sequence): (i64, i16, i32)) -> BatchHeader {
    BatchHeader {
        base_offset: 0,
        batch_length: 0,
        leader_epoch: 0,
        magic: 2,
        crc: 0,
        attributes,
        last_offset_delta: 0,
        base_timestamp: 0,
        max_timestamp: 0,
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: Sequence(sequence),
        records_count: 1,
    }
}

/// Keeps no producer state snapshots: opening replays the whole log.
#[derive(Debug)]
struct NoSnapshots;

impl SnapshotFiles for NoSnapshots {
    fn read(&self, _log: LogId) -> BoxFuture<'_, Option<RestoredState>> {
        Box::pin(ready(None))
    }

    fn write(&self, _snapshot: PartitionSnapshot) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(Ok(())))
    }
}

/// A store that holds an empty [`LOG`] without a leader.
pub(super) async fn store_with_log() -> Arc<MemoryStore> {
    let store = Arc::new(MemoryStore::new());
    create_log(&store).await;
    store
}

async fn create_log(store: &MemoryStore) {
    let owner = OwnerEpoch {
        assignment: 1,
        instance: 1,
    };
    store.open_shard(SHARD, owner).await.unwrap();
    store.create(LOG, "t", SHARD).await.unwrap();
}

/// Opens [`LOG`] as its leader, with the given leader epoch.
pub(super) async fn lead(store: &Arc<MemoryStore>, epoch: u32) -> Arc<Partition> {
    lead_fenced(store, epoch, Arc::default()).await
}

/// Like [`lead`], with a table of fenced producer epochs, whose batches the partition rejects.
pub(super) async fn lead_fenced(
    store: &Arc<MemoryStore>,
    epoch: u32,
    fences: Arc<FenceTable>,
) -> Arc<Partition> {
    lead_on(store.clone(), Env::real(), epoch, fences).await
}

/// Like [`lead_fenced`], with any store and `env` (clock, runtime and random source).
pub(super) async fn lead_on(
    store: Arc<dyn LogStore>,
    env: Env,
    epoch: u32,
    fences: Arc<FenceTable>,
) -> Arc<Partition> {
    let deps = PartitionDeps {
        // Applies the results of writes in order.
        lane: CompletionQueue::start(&env, "completions").0,
        env,
        store,
        snapshots: Arc::new(NoSnapshots),
        // Schedules producer snapshots.
        snapshot_pace: Arc::default(),
        fences,
        // The counters of sequence check results and of store errors.
        classified: Arc::default(),
        refusals: Arc::default(),
        // Would wake the task that reopens a partition after a storage error.
        repair: Arc::default(),
        // No disk space is reserved.
        space: None,
        // Limits concurrent decompression.
        unpacking: Arc::new(Semaphore::new(DECOMPRESSION_PERMITS_MIN)),
    };
    let opened = Partition::open(LOG, "t".into(), LeaderEpoch(epoch), i64::MAX, deps).await;
    opened.unwrap()
}

/// A runtime that collects I/O tasks for the test to run.
#[derive(Debug)]
pub(super) struct ManualIoRuntime {
    real: Arc<dyn Runtime>,
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks(Vec<BoxFuture<'static, ()>>);

impl std::fmt::Debug for Tasks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tasks").field(&self.0.len()).finish()
    }
}

impl ManualIoRuntime {
    /// Removes and returns the collected tasks.
    pub(super) fn take(&self) -> Vec<BoxFuture<'static, ()>> {
        std::mem::take(&mut self.tasks.lock().0)
    }
}

impl Runtime for ManualIoRuntime {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.real.spawn(name, task)
    }

    fn spawn_io(&self, _: &str, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.tasks.lock().0.push(task);
        Box::pin(ready(()))
    }
}

/// Creates [`LOG`] and opens it on a runtime that collects I/O tasks.
pub(super) async fn lead_with_manual_io(
    store: Arc<MemoryStore>,
) -> (Arc<Partition>, Arc<ManualIoRuntime>) {
    create_log(&store).await;
    let real = Env::real();
    let io_tasks = Arc::new(ManualIoRuntime {
        real: real.runtime.clone(),
        tasks: Mutex::default(),
    });
    let runtime: Arc<dyn Runtime> = io_tasks.clone();
    let partition = lead_on(store, Env { runtime, ..real }, 1, Arc::default()).await;
    (partition, io_tasks)
}

/// A deterministic pseudo-random number generator.
pub(super) struct SeededRng(pub(super) u64);

impl SeededRng {
    /// Returns a number in `0..below`.
    pub(super) fn below(&mut self, below: i64) -> i64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        i64::try_from((self.0 >> 33) % u64::try_from(below).unwrap()).unwrap()
    }
}

pub(super) fn pieces(sizes_and_times: &[(u64, i64)]) -> Vec<BatchRange> {
    let numbered = (0..).zip(sizes_and_times);
    numbered
        .map(|(n, (bytes, max_timestamp))| BatchRange {
            base: n * 10,
            last: n * 10 + 9,
            bytes: *bytes,
            max_timestamp: *max_timestamp,
        })
        .collect()
}
