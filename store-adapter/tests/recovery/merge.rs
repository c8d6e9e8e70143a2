//! Merging small journal files: crashes at every step, concurrent readers and trims, and renames
//! with an unknown outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use store_adapter::journal::{
    FlushPolicy, JournalConfig, JournalCounters, JournalStore, MemoryIndex,
};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{
    CompactionFilter, LogStore, Retained, Rewrite, StoreError, StoredBatch,
};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};

use crate::compaction::{both, is_empty};
use crate::rewrite::{HoldFirstRename, StopAt};
use crate::support::{
    EPOCH, add_log, config, crash_at_every_step, files, log, open, read_all, report, store_on,
    submit_sized, trim_op, until,
};

/// Closed files before merging.
const FILES: i64 = 12;
/// Minimum number of files in a merge.
const MERGE_FILES: usize = 3;
/// Files that merging removes before fewer than `MERGE_FILES` adjacent ones remain.
const MERGED_AWAY: u64 = 10;
/// The iteration in which the last log is created, in the middle of a merged range.
const LAST_LOG_CREATED_AT: i64 = 5;

/// Keeps every batch, or none.
#[derive(Debug)]
struct AllOrNothing(bool);

impl CompactionFilter for AllOrNothing {
    fn sift(&self, _batch: &StoredBatch) -> Retained {
        if self.0 {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }
}

fn merging_store(
    volume: &MemoryVolume,
    join_files: usize,
    segment_bytes: u64,
) -> (Arc<JournalStore>, Arc<JournalCounters>) {
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        counters: Arc::clone(&counters),
        join_files,
        segment_bytes,
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    (Arc::new(store), counters)
}

fn rewrite(upto: i64, keep: bool) -> Rewrite {
    Rewrite {
        log: log(0),
        epoch: EPOCH,
        upto,
        seal: true,
        sieve: Arc::new(AllOrNothing(keep)),
        bytes_per_second: None,
    }
}

async fn all(store: &JournalStore) -> [Vec<StoredBatch>; 3] {
    [
        read_all(store, 0).await.unwrap(),
        read_all(store, 1).await.unwrap(),
        read_all(store, 2).await.unwrap(),
    ]
}

async fn logs(volume: &MemoryVolume) -> Vec<String> {
    let files = files(volume).await.into_iter();
    let names = files.map(|(path, _)| path.as_str().to_owned());
    names.filter(|name| name.ends_with(".log")).collect()
}

async fn await_merged(counters: &JournalCounters, count: u64) {
    while counters.joined_files.load(Ordering::SeqCst) < count {
        tokio::task::yield_now().await;
    }
}

/// Returns a volume of small, closed, unmerged files, and its batches.
async fn filled() -> (MemoryVolume, [Vec<StoredBatch>; 3]) {
    let volume = MemoryVolume::new();
    // Every commit exceeds the segment size, so each gets its own file.
    let (store, _) = merging_store(&volume, MERGE_FILES, 1);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..FILES {
        if end == LAST_LOG_CREATED_AT {
            add_log(&store, 2).await;
        }
        submit_sized(&store, 0, end, 1, 300).await.unwrap();
        if end % 2 == 0 {
            submit_sized(&store, 1, end / 2, 2, 200).await.unwrap();
        }
        if end >= LAST_LOG_CREATED_AT {
            submit_sized(&store, 2, end - LAST_LOG_CREATED_AT, 3, 100)
                .await
                .unwrap();
        }
    }
    let sent = all(&store).await;
    store.close().await.unwrap();
    assert!(logs(&volume).await.len() as u64 > MERGED_AWAY);
    (volume, sent)
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_log_keeps_few_files() {
    let volume = MemoryVolume::new();
    let (store, counters) = merging_store(&volume, JournalConfig::default().join_files, 16 << 10);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    add_log(&store, 1).await;
    for end in 0..200 {
        submit_sized(&store, 0, end, 1, 9_000).await.unwrap();
        if end % 50 == 0 {
            submit_sized(&store, 1, end / 50, 2, 300).await.unwrap();
        }
    }
    let sent = both(&store).await;
    let before = logs(&volume).await.len();
    assert!(before > 80, "{before}");
    let done = store.rewrite(rewrite(199, false)).await.unwrap();
    assert_eq!(done.upto, 199);
    // Only the active file and too few closed files for a merge remain.
    while logs(&volume).await.len() > 8 {
        tokio::task::yield_now().await;
    }
    let bytes = counters.rewritten_bytes.load(Ordering::SeqCst);
    assert!(counters.freed_bytes.load(Ordering::SeqCst) > 1_500_000);
    assert!(bytes < 60_000, "{bytes} written for it");
    for instance in 2..4 {
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        assert_eq!(open(&new_owner, instance).await.unwrap().damaged, []);
        let found = both(&new_owner).await;
        let non_empty: Vec<_> = found[0].iter().filter(|batch| !is_empty(batch)).collect();
        assert_eq!(non_empty, [sent[0].last().unwrap()]);
        assert_eq!(found[1], sent[1]);
        for offset in 0..200 {
            let next = new_owner.read(log(0), offset, 1, i64::MAX).await.unwrap();
            assert!(next.first().unwrap().last_offset >= offset);
        }
        // Removed ranges need one empty batch per remaining file, not one per original file.
        assert!(found[0].len() < 10, "{}", found[0].len());
        new_owner.close().await.unwrap();
    }
}

/// Returns whether the crash happened before merging finished.
async fn crash_at(steps: u64, after_step: bool, seed: u64) -> bool {
    let (volume, expected) = filled().await;
    let hook = Arc::new(StopAt::new(steps, after_step));
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let (store, counters) = merging_store(&mount, MERGE_FILES, 256 << 10);
    open(&store, 2).await.unwrap();
    hook.arm();
    let is_done = || counters.joined_files.load(Ordering::SeqCst) >= MERGED_AWAY;
    while !hook.has_stopped() && !is_done() {
        tokio::task::yield_now().await;
    }
    let crashed = !is_done();
    hook.stop();
    for instance in 3..5 {
        if seed > 0 {
            volume.power_cut(seed + instance);
        }
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        let info = open(&new_owner, instance).await.unwrap();
        let what = format!("step {steps}, behind {after_step}, seed {seed}");
        assert_eq!(info.damaged, [], "{what}");
        assert_eq!(all(&new_owner).await, expected, "{what}");
        new_owner.close().await.unwrap();
    }
    crashed
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: is slow"]
async fn crash_during_a_merge_loses_nothing() {
    let crashes = crash_at_every_step(crash_at).await;
    report(&format!("{crashes} crashes while files were joined"));
    assert!(crashes > 40, "{crashes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn merge_is_invisible_to_readers() {
    let (volume, expected) = filled().await;
    let (store, counters) = merging_store(&volume, MERGE_FILES, 256 << 10);
    open(&store, 2).await.unwrap();
    let done = Arc::new(AtomicBool::new(false));
    let readers = (0..3).map(|_| {
        let (store, done, expected) = (Arc::clone(&store), Arc::clone(&done), expected.clone());
        tokio::spawn(async move {
            let mut reads = 0;
            while !done.load(Ordering::SeqCst) || reads == 0 {
                for (offset, sent) in (0..).zip(&expected[0]) {
                    let found = store.read(log(0), offset, 1, i64::MAX).await.unwrap();
                    assert_eq!(found.first(), Some(sent));
                }
                assert_eq!(all(&store).await, expected);
                let found = store.find_time(log(1), 0, 3).await.unwrap();
                assert_eq!(found.as_ref(), expected[1].first());
                let pieces = store.pieces(log(2), 0, u64::MAX).await.unwrap();
                assert_eq!(pieces.last().unwrap().last, FILES - LAST_LOG_CREATED_AT - 1);
                reads += 1;
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    await_merged(&counters, MERGED_AWAY).await;
    done.store(true, Ordering::SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    assert_eq!(counters.corrupt_files(), Vec::<String>::new());
    assert_eq!(counters.failed_reads.load(Ordering::SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn obsolete_merge_target_is_kept_until_the_merge_ends() {
    let (volume, mut expected) = filled().await;
    let hook = Arc::new(HoldFirstRename::default());
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let (store, counters) = merging_store(&mount, MERGE_FILES, 256 << 10);
    open(&store, 2).await.unwrap();
    hook.blocked.notified().await;
    // The blocked file holds only the second batch of this log.
    let trim = trim_op(0, 2);
    store.submit(vec![trim]).await.unwrap();
    expected[0].drain(..2);
    for _ in 0..2_000 {
        // Give a premature removal time to happen.
        tokio::task::yield_now().await;
    }
    hook.resume.notify_one();
    while logs(&volume).await.len() > 3 {
        tokio::task::yield_now().await;
    }
    assert_eq!(all(&store).await, expected);
    assert_eq!(counters.corrupt_files(), Vec::<String>::new());
    std::mem::forget(store);
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 3).await.unwrap().damaged, []);
    assert_eq!(all(&new_owner).await, expected);
}

/// Applies `outcome` to the `first` renames onto journal files.
#[derive(Debug)]
struct FailRenames {
    outcome: StepOutcome,
    first: u64,
    renames: AtomicU64,
}

impl StepHook for FailRenames {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let to = step.to.as_ref();
        let over = to.is_some_and(|to| to.as_str().ends_with(".log"));
        let first = step.op == StepOp::Rename
            && over
            && self.renames.fetch_add(1, Ordering::SeqCst) < self.first;
        let outcome = if first {
            self.outcome
        } else {
            StepOutcome::Proceed
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_doubt_merge_restores_no_compacted_batch() {
    for outcome in [
        StepOutcome::Fail(StepFault::Io),
        StepOutcome::FailAfter(StepFault::Io),
        StepOutcome::Late(StepFault::Io),
    ] {
        let (volume, expected) = filled().await;
        let hook = Arc::new(FailRenames {
            outcome,
            first: 1,
            renames: AtomicU64::new(0),
        });
        let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
        let (store, _) = merging_store(&mount, MERGE_FILES, 256 << 10);
        open(&store, 2).await.unwrap();
        while hook.renames.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(all(&store).await, expected);
        let done = store.rewrite(rewrite(FILES - 1, false)).await.unwrap();
        assert_eq!(done.upto, FILES - 1);
        // Simulate a kill.
        std::mem::forget(store);
        for _ in 0..volume.delayed_steps().len() {
            // A delayed rename fails if its temp file is gone.
            volume.run_delayed(0).ok();
        }
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        assert_eq!(open(&new_owner, 3).await.unwrap().damaged, []);
        let found = all(&new_owner).await;
        let non_empty: Vec<_> = found[0].iter().filter(|batch| !is_empty(batch)).collect();
        assert_eq!(non_empty, [expected[0].last().unwrap()], "{outcome:?}");
        assert_eq!(found[1..], expected[1..]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_merged_with_flush_policy_os() {
    let (volume, expected) = filled().await;
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        counters: Arc::clone(&counters),
        join_files: MERGE_FILES,
        flush: FlushPolicy::Os,
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    open(&store, 2).await.unwrap();
    await_merged(&counters, MERGED_AWAY).await;
    assert_eq!(all(&store).await, expected);
    volume.power_cut(1);
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 3).await.unwrap().damaged, []);
    assert_eq!(all(&new_owner).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_is_rejected_while_a_merge_is_in_doubt() {
    let (volume, expected) = filled().await;
    let hook = Arc::new(FailRenames {
        outcome: StepOutcome::FailAfter(StepFault::Io),
        first: u64::MAX,
        renames: AtomicU64::new(0),
    });
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let (store, _) = merging_store(&mount, MERGE_FILES, 256 << 10);
    open(&store, 2).await.unwrap();
    until("a join", async || hook.renames.load(Ordering::SeqCst) > 0).await;
    let compaction = store.rewrite(rewrite(FILES - 1, false));
    let result = tokio::time::timeout(std::time::Duration::from_mins(2), compaction).await;
    assert!(
        matches!(result, Ok(Err(StoreError::Unavailable(_)))),
        "{result:?}"
    );
    assert_eq!(all(&store).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn merge_of_small_files_does_not_copy_a_large_neighbor() {
    let volume = MemoryVolume::new();
    let (store, counters) = merging_store(&volume, MERGE_FILES, 8 << 20);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    for (end, bytes) in (0..).zip([2_000_000, 300, 300, 300, 300, 300]) {
        submit_sized(&store, 0, end, 1, bytes).await.unwrap();
        // Closes the file.
        store.rewrite(rewrite(end + 1, true)).await.unwrap();
    }
    await_merged(&counters, 4).await;
    let bytes = counters.rewritten_bytes.load(Ordering::SeqCst);
    assert!(bytes < 10_000, "{bytes}");
}
