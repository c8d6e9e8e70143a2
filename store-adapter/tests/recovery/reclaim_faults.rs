//! Space is reclaimed despite corruption, a full volume, a cancelled compaction filter or a failed
//! unlink.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{CompactionFilter, LogStore, Retained, Rewrite, StoredBatch};
use store_adapter::volume::Volume;
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};

use crate::compaction::{BATCHES, fill, is_empty, keep_every};
use crate::support::{
    EPOCH, add_log, files, io, log, open, read_all, store_on, submit_sized, trim_op, until,
    volume_from,
};

async fn offsets(store: &JournalStore, partition: u32) -> Vec<i64> {
    let left = read_all(store, partition).await.unwrap();
    let non_empty = left.iter().filter(|batch| !is_empty(batch));
    non_empty.map(|batch| batch.base_offset).collect()
}

/// Removes every batch, but keeps every tenth after a skipped file.
#[derive(Debug)]
struct GapAwareFilter;

impl CompactionFilter for GapAwareFilter {
    fn sift(&self, _batch: &StoredBatch) -> Retained {
        Retained::Nothing
    }

    fn sift_behind_unsifted(&self, batch: &StoredBatch) -> Retained {
        if batch.base_offset % 10 == 0 {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_and_skips_a_corrupt_file() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let target = read_all(&store, 1).await.unwrap().swap_remove(20).bytes;
    store.close().await.unwrap();
    let mut found = files(&volume).await;
    let second = found
        .iter_mut()
        .find(|(path, _)| path.as_str().ends_with("-1.log"));
    let second = second.unwrap();
    // Corrupt a batch of the other log.
    let at = second.1.windows(target.len()).position(|at| at == target);
    second.1[at.unwrap() + 100] ^= 1;
    let second = second.clone();
    let volume = volume_from(&found).await;
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&store, 2).await.unwrap();
    // The first pass detects the corruption; the second already knows of it.
    for _ in 0..2 {
        let rewrite = Rewrite {
            sieve: Arc::new(GapAwareFilter),
            ..keep_every(1, EPOCH, true)
        };
        let done = store.rewrite(rewrite).await.unwrap();
        assert_eq!((done.upto, done.unsifted_upto), (43, Some(26)));
        let expected: Vec<i64> = (13..26).chain([30, 40, 43]).collect();
        assert_eq!(offsets(&store, 0).await, expected);
        assert!(files(&volume).await.contains(&second));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_needs_space_only_for_retained_batches() {
    let volume = MemoryVolume::new();
    let (on, index) = (Arc::new(volume.clone()), Arc::new(MemoryIndex::new()));
    let config = JournalConfig {
        segment_bytes: 8 << 20,
        ..JournalConfig::default()
    };
    let store = JournalStore::new(Env::real(), on, index, config);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    for end in 0..BATCHES {
        submit_sized(&store, 0, end, 1, 200_000).await.unwrap();
    }
    let measured = volume.clone();
    let space = io(async move { measured.space().await.unwrap() }).await;
    volume.set_total(space.total - space.free + (3 << 20));
    let half = store.rewrite(keep_every(2, EPOCH, false)).await.unwrap();
    assert_eq!(half.upto, 0);
    let quarter = store.rewrite(keep_every(4, EPOCH, false)).await.unwrap();
    assert_eq!(quarter.upto, 42);
    let expected: Vec<i64> = (0..42).step_by(4).chain([42, 43]).collect();
    assert_eq!(offsets(&store, 0).await, expected);
}

/// Removes every batch, and cancels itself once it has seen offset 20.
#[derive(Debug, Default)]
struct CancelledFilter(AtomicBool);

impl CompactionFilter for CancelledFilter {
    fn sift(&self, batch: &StoredBatch) -> Retained {
        self.0.fetch_or(batch.base_offset == 20, Ordering::SeqCst);
        Retained::Nothing
    }

    fn stands(&self) -> bool {
        !self.0.load(Ordering::SeqCst)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_filter_stops_without_affecting_other_logs() {
    let store = store_on(&MemoryVolume::new(), &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let one = Rewrite {
        sieve: Arc::new(CancelledFilter::default()),
        ..keep_every(1, EPOCH, true)
    };
    let other = Rewrite {
        log: log(1),
        ..keep_every(20, EPOCH, true)
    };
    let (one, other) = tokio::join!(store.rewrite(one), store.rewrite(other));
    assert_eq!((one.unwrap().upto, other.unwrap().upto), (13, 43));
    assert_eq!(offsets(&store, 0).await, (13..BATCHES).collect::<Vec<_>>());
    assert_eq!(offsets(&store, 1).await, [0, 20, 40, 43]);
}

/// Fails the first unlink of a journal file.
#[derive(Debug, Default)]
struct FailFirstUnlink(AtomicBool);

impl StepHook for FailFirstUnlink {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let unlink = step.op == StepOp::Remove && step.path.as_str().ends_with(".log");
        Box::pin(std::future::ready(
            if unlink && !self.0.swap(true, Ordering::SeqCst) {
                StepOutcome::Fail(StepFault::ReadOnly)
            } else {
                StepOutcome::Proceed
            },
        ))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_unlink_is_retried_on_an_idle_shard() {
    let (volume, hook) = (MemoryVolume::new(), Arc::new(FailFirstUnlink::default()));
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let store = store_on(&mount, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let trim = |partition| trim_op(partition, 13);
    store.submit(vec![trim(0), trim(1)]).await.unwrap();
    until("the first file is gone", async || {
        let files = files(&volume).await;
        !files
            .iter()
            .any(|(path, _)| path.as_str().ends_with("-0.log"))
    })
    .await;
    assert!(hook.0.load(Ordering::SeqCst));
}
