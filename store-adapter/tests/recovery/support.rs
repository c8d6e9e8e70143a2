//! Helpers for journal stores on in-memory volumes, and for copying their files to corrupt them.

use std::future::Future;
use std::io::Write as _;
use std::sync::Arc;

pub(crate) use blackbox::wallclock::wait_until as until;
use bytes::Bytes;
use store_adapter::conformance::batch_of;
use store_adapter::ids::{LeaderEpoch, LogId, OwnerEpoch, ShardId};
use store_adapter::journal::{IndexStore, JournalConfig, JournalStore};
use store_adapter::runtime::Env;
use store_adapter::store::{Append, Commit, LogStore, Op, ShardInfo, StoreError, StoredBatch};
use store_adapter::volume::memory::MemoryVolume;
use store_adapter::volume::{Volume, VolumePath, block_on};
use uuid::Uuid;

pub(crate) const SHARD: ShardId = ShardId(0);
pub(crate) const EPOCH: LeaderEpoch = LeaderEpoch(1);

/// Prints a line even if the test passes, by bypassing libtest's output capture.
pub(crate) fn report(line: &str) {
    // A single write keeps other output from interleaving.
    let line = format!("{line}\n");
    drop(std::io::stderr().write_all(line.as_bytes()));
}

pub(crate) fn log(partition: u32) -> LogId {
    LogId {
        topic: Uuid::from_u128(1),
        partition,
    }
}

pub(crate) fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 256 << 10,
        ..JournalConfig::default()
    }
}

pub(crate) fn store_on(volume: &MemoryVolume, index: &Arc<impl IndexStore>) -> JournalStore {
    let index = Arc::clone(index) as Arc<dyn IndexStore>;
    JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config())
}

pub(crate) async fn open(store: &JournalStore, instance: u64) -> Result<ShardInfo, StoreError> {
    let assignment = 1;
    let owner = OwnerEpoch {
        assignment,
        instance,
    };
    store.open_shard(SHARD, owner).await
}

pub(crate) async fn add_log(store: &JournalStore, partition: u32) {
    store.create(log(partition), "orders", SHARD).await.unwrap();
    store.acquire(log(partition), EPOCH).await.unwrap();
}

pub(crate) fn submit(store: &JournalStore, partition: u32, end: i64, fill: u8) -> Commit {
    submit_sized(store, partition, end, fill, 100)
}

pub(crate) fn submit_sized(
    store: &JournalStore,
    partition: u32,
    end: i64,
    fill: u8,
    bytes: usize,
) -> Commit {
    let op = Op::Append(Append {
        log: log(partition),
        epoch: EPOCH,
        expect_end: end,
        append_ms: 7,
        batch: batch_of(1, bytes, 3, fill).stamp(end, EPOCH),
    });
    store.submit(vec![op])
}

/// Opens the store and writes two logs with three commits each.
pub(crate) async fn populate_two_logs(store: &JournalStore) {
    open(store, 1).await.unwrap();
    add_log(store, 0).await;
    add_log(store, 1).await;
    for end in 0..3 {
        submit(store, 0, end, 1).await.unwrap();
        submit(store, 1, end, 2).await.unwrap();
    }
}

pub(crate) async fn read_all(
    store: &JournalStore,
    partition: u32,
) -> Result<Vec<StoredBatch>, StoreError> {
    let mut all = Vec::new();
    let mut next = store
        .bounds(log(partition))
        .map_or(0, |bounds| bounds.start);
    loop {
        let found = store.read(log(partition), next, 50_000, i64::MAX).await?;
        let Some(last) = found.last() else {
            return Ok(all);
        };
        next = last.last_offset + 1;
        all.extend(found);
    }
}

/// Polls volume futures off the tokio workers.
pub(crate) async fn io<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    tokio::task::spawn_blocking(|| {
        std::thread::scope(|scope| scope.spawn(|| block_on(work)).join().unwrap())
    })
    .await
    .unwrap()
}

/// Every file of the volume with its bytes, sorted by path.
pub(crate) async fn files(volume: &MemoryVolume) -> Vec<(VolumePath, Vec<u8>)> {
    let volume = volume.clone();
    io(async move {
        let mut found = Vec::new();
        let mut dirs = vec![VolumePath::root()];
        while let Some(dir) = dirs.pop() {
            for entry in volume.list(&dir).await.unwrap() {
                let path = dir.join(&entry.name);
                if entry.is_dir {
                    dirs.push(path);
                } else {
                    // A running store may delete an obsolete file concurrently.
                    match volume.read(&path, u64::MAX).await {
                        Err(error) if error.is_not_found() => {}
                        bytes => found.push((path, bytes.unwrap().to_vec())),
                    }
                }
            }
        }
        found.sort();
        found
    })
    .await
}

pub(crate) async fn volume_from(files: &[(VolumePath, Vec<u8>)]) -> MemoryVolume {
    let files = files.to_vec();
    io(async move {
        let volume = MemoryVolume::new();
        for (path, bytes) in files {
            volume.create_dir_all(&path.parent()).await.unwrap();
            let file = volume.create_new(&path).await.unwrap();
            file.write_at(0, &[Bytes::from(bytes)]).await.unwrap();
            file.sync_data().await.unwrap();
            volume.sync_dir(&path.parent()).await.unwrap();
        }
        volume
    })
    .await
}

pub(crate) async fn journal_bytes(volume: &MemoryVolume) -> usize {
    let files = files(volume).await;
    let logs = files
        .iter()
        .filter(|(path, _)| path.as_str().ends_with(".log"));
    logs.map(|(_, bytes)| bytes.len()).sum()
}

/// Index of the largest journal file.
pub(crate) fn largest_journal_file(files: &[(VolumePath, Vec<u8>)]) -> usize {
    let logs = files.iter().enumerate();
    let logs = logs.filter(|(_, (path, _))| path.as_str().ends_with(".log"));
    logs.max_by_key(|(_, (_, bytes))| bytes.len()).unwrap().0
}

/// Runs `crash_at(steps, after_step, seed)` with more steps until no run crashes. Returns the
/// number of crashes.
pub(crate) async fn crash_at_every_step<F>(crash_at: impl Fn(u64, bool, u64) -> F) -> u32
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut crashes = 0;
    for steps in 0.. {
        let runs = (0..3).flat_map(|seed| [true, false].map(|after_step| (seed, after_step)));
        let runs = runs.map(|(seed, after_step)| tokio::spawn(crash_at(steps, after_step, seed)));
        let mut any_crashed = false;
        for run in runs.collect::<Vec<_>>() {
            let crashed = run.await.unwrap();
            crashes += u32::from(crashed);
            any_crashed |= crashed;
        }
        if !any_crashed {
            break;
        }
    }
    crashes
}

pub(crate) fn trim_op(partition: u32, start: i64) -> Op {
    Op::Trim {
        log: log(partition),
        epoch: EPOCH,
        start,
    }
}
