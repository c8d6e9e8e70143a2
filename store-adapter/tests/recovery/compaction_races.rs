//! Events during compaction: the shard closes, a log is fenced, or a file is deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use store_adapter::ids::LeaderEpoch;
use store_adapter::journal::{JournalStore, MemoryIndex};
use store_adapter::runtime::BoxFuture;
use store_adapter::store::{LogStore, Rewrite, RewriteReport, StoreError, StoredBatch};
use store_adapter::volume::VolumePath;
use store_adapter::volume::memory::{MemoryVolume, Step, StepHook, StepOp, StepOutcome};
use tokio::sync::{Notify, Semaphore};

use crate::compaction::{BATCHES, both, fill, is_empty, keep_every};
use crate::support::{EPOCH, files, log, open, read_all, store_on, submit_sized, trim_op};

/// Once armed, blocks reads of selected journal files.
#[derive(Debug)]
struct HoldReads {
    /// File name suffixes, each with a semaphore that releases its reads when closed.
    gates: Vec<(&'static str, Arc<Semaphore>)>,
    armed: AtomicBool,
    blocked: Notify,
}

impl HoldReads {
    fn new(suffixes: &[&'static str]) -> Arc<Self> {
        let of = suffixes.iter().map(|of| (*of, Arc::new(Semaphore::new(0))));
        Arc::new(Self {
            gates: of.collect(),
            armed: AtomicBool::new(false),
            blocked: Notify::new(),
        })
    }

    /// Releases the reads for the suffix at index `number`.
    fn release(&self, number: usize) {
        self.gates[number].1.close();
    }
}

impl StepHook for HoldReads {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let path = step.path.as_str();
        let held = self.gates.iter().find(|(of, _)| path.ends_with(of));
        let armed = step.op == StepOp::ReadAt && self.armed.load(Ordering::SeqCst);
        let Some((_, gate)) = held.filter(|(_, gate)| armed && !gate.is_closed()) else {
            return Box::pin(std::future::ready(StepOutcome::Proceed));
        };
        self.blocked.notify_one();
        let gate = Arc::clone(gate);
        Box::pin(async move {
            drop(gate.acquire().await);
            StepOutcome::Proceed
        })
    }
}

/// Returns the hook, a filled store whose reads it blocks, and the store's batches.
async fn store_with_held_reads(
    volume: &MemoryVolume,
    suffixes: &[&'static str],
) -> (Arc<HoldReads>, Arc<JournalStore>, [Vec<StoredBatch>; 2]) {
    let hook = HoldReads::new(suffixes);
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let store = Arc::new(store_on(&mount, &Arc::new(MemoryIndex::new())));
    fill(&store).await;
    let sent = both(&store).await;
    hook.armed.store(true, Ordering::SeqCst);
    (hook, store, sent)
}

fn spawn_compaction(
    store: &Arc<JournalStore>,
    rewrite: Rewrite,
) -> tokio::task::JoinHandle<Result<RewriteReport, StoreError>> {
    let store = Arc::clone(store);
    tokio::spawn(async move { store.rewrite(rewrite).await })
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_fenced_shard_does_not_wait_for_compaction() {
    let volume = MemoryVolume::new();
    let (hook, store, _) = store_with_held_reads(&volume, &[".log"]).await;
    let compaction = spawn_compaction(&store, keep_every(4, EPOCH, true));
    hook.blocked.notified().await;
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&new_owner, 2).await.unwrap();
    // This append makes the old owner discover the takeover.
    assert!(submit_sized(&store, 1, BATCHES, 2, 300).await.is_err());
    // The blocked reads never return.
    let closed = tokio::time::timeout(Duration::from_mins(2), store.close());
    closed.await.expect("it waits for the sieves").unwrap();
    assert!(compaction.await.unwrap().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn fencing_one_log_does_not_stop_compaction_of_others() {
    let volume = MemoryVolume::new();
    let (hook, store, sent) = store_with_held_reads(&volume, &[".log"]).await;
    let lost = spawn_compaction(&store, keep_every(4, EPOCH, false));
    let other = Rewrite {
        log: log(1),
        ..keep_every(4, EPOCH, false)
    };
    let other = spawn_compaction(&store, other);
    hook.blocked.notified().await;
    store.acquire(log(0), LeaderEpoch(2)).await.unwrap();
    hook.release(0);
    assert_eq!(lost.await.unwrap(), Err(StoreError::Fenced));
    let done = other.await.unwrap().unwrap();
    assert_eq!(Some(done.upto), store.settled(log(1)));
    assert!(done.bytes_after < done.bytes_before, "{done:?}");
    assert_eq!(read_all(&store, 0).await.unwrap(), sent[0]);
    let left = read_all(&store, 1).await.unwrap();
    assert!(left.len() < sent[1].len(), "{}", left.len());
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_an_obsolete_file_does_not_stop_compaction() {
    let volume = MemoryVolume::new();
    let (hook, store, _) = store_with_held_reads(&volume, &["-1.log"]).await;
    let compaction = spawn_compaction(&store, keep_every(4, EPOCH, true));
    hook.blocked.notified().await;
    let start = 30;
    for partition in 0..2 {
        let trim = trim_op(partition, start);
        store.submit(vec![trim]).await.unwrap();
    }
    let gone = |files: Vec<(VolumePath, Vec<u8>)>| {
        let mut names = files.iter().map(|(path, _)| path.as_str());
        !names.any(|path| path.ends_with("-1.log"))
    };
    while !gone(files(&volume).await) {
        tokio::task::yield_now().await;
    }
    hook.release(0);
    let done = compaction.await.unwrap().unwrap();
    assert_eq!(done.upto, BATCHES - 1);
    let left = read_all(&store, 0).await.unwrap();
    let non_empty = left.iter().filter(|batch| !is_empty(batch));
    let non_empty: Vec<i64> = non_empty.map(|batch| batch.base_offset).collect();
    assert_eq!(non_empty, [32, 36, 40, 43]);
    store.close().await.unwrap();
}

/// Compaction can cover every file of a shard, so reclaiming trimmed space must not wait for it.
#[tokio::test(flavor = "multi_thread")]
async fn space_is_reclaimed_during_a_long_compaction() {
    let volume = MemoryVolume::new();
    let (hook, store, sent) = store_with_held_reads(&volume, &["-1.log", "-3.log"]).await;
    let compaction = spawn_compaction(
        &store,
        Rewrite {
            log: log(1),
            ..keep_every(4, EPOCH, true)
        },
    );
    // The first file is compacted, and still holds all its batches of the large log.
    hook.blocked.notified().await;
    let bytes = |found: Vec<(VolumePath, Vec<u8>)>| {
        let first = |(path, _): &&(VolumePath, _)| path.as_str().ends_with("-0.log");
        found.iter().find(first).map_or(0, |(_, bytes)| bytes.len())
    };
    assert!(bytes(files(&volume).await) > 250_000);
    // The first offset in the last file.
    let start = 39;
    let trim = trim_op(0, start);
    store.submit(vec![trim]).await.unwrap();
    hook.release(0);
    let reclaimed = async {
        while bytes(files(&volume).await) > 50_000 {
            tokio::task::yield_now().await;
        }
    };
    let reclaimed = tokio::time::timeout(Duration::from_mins(2), reclaimed).await;
    reclaimed.expect("it waits for all that is sifted");
    assert!(!compaction.is_finished());
    hook.release(1);
    let done = compaction.await.unwrap().unwrap();
    assert_eq!(done.upto, BATCHES - 1);
    let left = both(&store).await;
    assert_eq!(left[0], sent[0][usize::try_from(start).unwrap()..]);
    assert!(left[1].len() < sent[1].len(), "{}", left[1].len());
    store.close().await.unwrap();
}
