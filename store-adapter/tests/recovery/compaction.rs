//! Compaction of journal files: crashes at every step, concurrent readers, takeovers and the
//! offline check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use store_adapter::batch::BatchHeader;
use store_adapter::ids::LeaderEpoch;
use store_adapter::journal::{JournalStore, MemoryIndex, OfflineShard};
use store_adapter::runtime::BoxFuture;
use store_adapter::store::{
    CompactionFilter, LogStore, Retained, Rewrite, RewriteReport, StoreError, StoredBatch,
};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use tokio::sync::Notify;

use crate::support::{
    EPOCH, SHARD, add_log, files, io, log, open, read_all, report, store_on, submit_sized,
};

/// Batches of a log; a file holds thirteen.
pub(crate) const BATCHES: i64 = 44;
/// Batches retained when every fourth is kept, plus the last one.
const KEPT: usize = 12;

/// Keeps every nth batch.
#[derive(Debug)]
struct KeepEvery(i64);

impl KeepEvery {
    fn keeps(&self, offset: i64) -> bool {
        offset % self.0 == 0
    }
}

impl CompactionFilter for KeepEvery {
    fn sift(&self, batch: &StoredBatch) -> Retained {
        if self.keeps(batch.base_offset) {
            Retained::Whole
        } else {
            Retained::Nothing
        }
    }
}

pub(crate) async fn fill(store: &JournalStore) {
    open(store, 1).await.unwrap();
    add_log(store, 0).await;
    add_log(store, 1).await;
    for end in 0..BATCHES {
        submit_sized(store, 0, end, 1, 20_000).await.unwrap();
        submit_sized(store, 1, end, 2, 300).await.unwrap();
    }
}

pub(crate) fn keep_every(each: i64, epoch: LeaderEpoch, seal: bool) -> Rewrite {
    Rewrite {
        log: log(0),
        epoch,
        upto: BATCHES - 1,
        seal,
        sieve: Arc::new(KeepEvery(each)),
        bytes_per_second: None,
    }
}

async fn compact(store: &JournalStore, epoch: LeaderEpoch) -> Result<RewriteReport, StoreError> {
    store.rewrite(keep_every(4, epoch, true)).await
}

pub(crate) fn is_empty(batch: &StoredBatch) -> bool {
    BatchHeader::read(&batch.bytes).unwrap().records_count == 0
}

/// Asserts that all retained batches are present and that every batch read is unchanged. Returns
/// the number of non-empty batches.
async fn check(store: &JournalStore, sent: &[Vec<StoredBatch>; 2], what: &str) -> usize {
    let found = read_all(store, 0).await.unwrap();
    let non_empty: Vec<_> = found.iter().filter(|batch| !is_empty(batch)).collect();
    for batch in &non_empty {
        assert!(sent[0].contains(batch), "{what}: {}", batch.base_offset);
    }
    for kept in sent[0]
        .iter()
        .filter(|batch| KeepEvery(4).keeps(batch.base_offset))
    {
        assert!(
            non_empty.contains(&kept),
            "{what}: {} is gone",
            kept.base_offset
        );
    }
    assert_eq!(found.last(), sent[0].last(), "{what}");
    for offset in 0..BATCHES {
        let next = store.read(log(0), offset, 1, i64::MAX).await.unwrap();
        let next = next
            .first()
            .unwrap_or_else(|| panic!("{what}: nothing from {offset} on"));
        assert!(next.last_offset >= offset, "{what}");
    }
    assert_eq!(read_all(store, 1).await.unwrap(), sent[1], "{what}");
    non_empty.len()
}

pub(crate) async fn both(store: &JournalStore) -> [Vec<StoredBatch>; 2] {
    [
        read_all(store, 0).await.unwrap(),
        read_all(store, 1).await.unwrap(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_keeps_retained_batches_and_reclaims_the_rest() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let sent = both(&store).await;
    let settled = store.settled(log(0)).unwrap();
    assert!(settled > 0 && settled < BATCHES, "{settled}");
    // Without `seal`, the active file is not compacted.
    let some = store.rewrite(keep_every(4, EPOCH, false)).await.unwrap();
    assert_eq!(some.upto, settled);
    assert!(some.bytes_after < some.bytes_before / 2, "{some:?}");
    let left = check(&store, &sent, "open").await;
    let all = compact(&store, EPOCH).await.unwrap();
    assert_eq!(all.upto, BATCHES - 1);
    assert_eq!(store.settled(log(0)), Some(BATCHES));
    assert!(left > KEPT);
    assert_eq!(check(&store, &sent, "sealed").await, KEPT);
    let bytes: usize = files(&volume)
        .await
        .iter()
        .map(|(_, bytes)| bytes.len())
        .sum();
    assert!(bytes < 400_000, "{bytes}");
    // Repeating the compaction changes nothing.
    let before = files(&volume).await;
    let again = compact(&store, EPOCH).await.unwrap();
    assert_eq!(again.bytes_before, again.bytes_after);
    assert_eq!(files(&volume).await, before);
    // The log still accepts appends, and its pieces cover the gaps.
    submit_sized(&store, 0, BATCHES, 1, 100).await.unwrap();
    let found = store.find_time(log(0), 0, 3).await.unwrap();
    assert_eq!(found.as_ref(), sent[0].first());
    let pieces = store.pieces(log(0), 0, u64::MAX).await.unwrap();
    let mut next = 0;
    for piece in pieces {
        assert_eq!(piece.base, next);
        next = piece.last + 1;
    }
    assert_eq!(next, BATCHES + 1);
    store.close().await.unwrap();
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 2).await.unwrap().damaged, []);
    assert_eq!(read_all(&new_owner, 1).await.unwrap(), sent[1]);
    new_owner.close().await.unwrap();
    let findings = io(async move {
        let shard = OfflineShard::read(Arc::new(volume), SHARD).await.unwrap();
        shard.check(true).await
    });
    assert_eq!(findings.await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_leader_or_owner_cannot_compact() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let sent = both(&store).await;
    store.acquire(log(0), LeaderEpoch(2)).await.unwrap();
    assert_eq!(compact(&store, EPOCH).await, Err(StoreError::Fenced));
    assert_eq!(both(&store).await, sent);
    assert!(compact(&store, LeaderEpoch(2)).await.is_ok());
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&new_owner, 2).await.unwrap();
    let before = both(&new_owner).await;
    assert!(
        store
            .rewrite(keep_every(8, LeaderEpoch(2), true))
            .await
            .is_err()
    );
    assert_eq!(both(&new_owner).await, before);
}

/// Stops the process at one step of a compaction.
#[derive(Debug, Default)]
struct StopAt {
    armed: AtomicBool,
    after_step: bool,
    /// Steps remaining before the stop.
    left: AtomicU64,
    stopped: AtomicBool,
    stops: Notify,
}

impl StepHook for StopAt {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let counts = self.armed.load(Ordering::SeqCst) && step.op.is_mutation();
        let mut outcome = StepOutcome::Proceed;
        if self.stopped.load(Ordering::SeqCst) {
            outcome = StepOutcome::Stop;
        } else if counts && self.left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.stopped.store(true, Ordering::SeqCst);
            self.stops.notify_one();
            outcome = if self.after_step {
                StepOutcome::StopAfter
            } else {
                StepOutcome::Stop
            };
        }
        Box::pin(std::future::ready(outcome))
    }
}

/// Returns whether the crash happened before compaction finished.
async fn crash_at(steps: u64, after_step: bool, power_cut: bool) -> bool {
    let what = format!("step {steps}, behind {after_step}, cut {power_cut}");
    let volume = MemoryVolume::new();
    let hook = Arc::new(StopAt {
        after_step,
        left: AtomicU64::new(steps),
        ..StopAt::default()
    });
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let store = store_on(&mount, &Arc::new(MemoryIndex::new()));
    fill(&store).await;
    let sent = both(&store).await;
    hook.armed.store(true, Ordering::SeqCst);
    let crashed = tokio::select! {
        done = compact(&store, EPOCH) => {
            done.unwrap();
            false
        }
        () = hook.stops.notified() => true,
    };
    hook.stopped.store(true, Ordering::SeqCst);
    if power_cut {
        volume.power_cut(steps);
    }
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    let info = open(&new_owner, 2).await.unwrap();
    assert_eq!(info.damaged, [], "{what}");
    check(&new_owner, &sent, &what).await;
    let epoch = LeaderEpoch(2);
    new_owner.acquire(log(0), epoch).await.unwrap();
    // The next owner completes the compaction.
    let all = compact(&new_owner, epoch).await.unwrap();
    assert_eq!(all.upto, BATCHES - 1, "{what}");
    assert_eq!(check(&new_owner, &sent, &what).await, KEPT, "{what}");
    new_owner.close().await.unwrap();
    crashed
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: is slow"]
async fn crash_at_any_compaction_step_leaves_old_or_new_data() {
    let mut crashes = 0;
    // Test several steps concurrently, because each run mostly waits for the debounce delay.
    for first in (0..).step_by(4) {
        let steps = (first..first + 4).flat_map(|steps| [(steps, true), (steps, false)]);
        let runs = steps.flat_map(|(steps, after_step)| {
            [(steps, after_step, true), (steps, after_step, false)]
        });
        let runs = runs.map(|(steps, after_step, power_cut)| {
            tokio::spawn(crash_at(steps, after_step, power_cut))
        });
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
    report(&format!("{crashes} crashes while files were sifted"));
    assert!(crashes > 40, "{crashes}");
}

/// Applies the given outcome to the first rename onto a journal file.
#[derive(Debug)]
struct FailFirstRename(StepOutcome, AtomicBool);

impl StepHook for FailFirstRename {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let to = step.to.as_ref();
        let over = to.is_some_and(|to| to.as_str().ends_with(".log"));
        let first = step.op == StepOp::Rename && over && !self.1.swap(true, Ordering::SeqCst);
        let outcome = if first { self.0 } else { StepOutcome::Proceed };
        Box::pin(std::future::ready(outcome))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_doubt_rename_is_resolved_by_the_next_compaction() {
    for outcome in [
        StepOutcome::FailAfter(StepFault::Io),
        StepOutcome::Late(StepFault::Io),
    ] {
        let volume = MemoryVolume::new();
        let hook = Arc::new(FailFirstRename(outcome, AtomicBool::new(false)));
        let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
        let store = store_on(&mount, &Arc::new(MemoryIndex::new()));
        fill(&store).await;
        let sent = both(&store).await;
        let some = compact(&store, EPOCH).await.unwrap();
        assert!(hook.1.load(Ordering::SeqCst));
        assert_eq!(some.upto, 0, "{outcome:?}");
        check(&store, &sent, "unknown").await;
        let all = compact(&store, EPOCH).await.unwrap();
        assert_eq!(all.upto, BATCHES - 1, "{outcome:?}");
        assert_eq!(check(&store, &sent, "settled").await, KEPT, "{outcome:?}");
        for _ in 0..volume.delayed_steps().len() {
            // A delayed rename fails if its temp file is gone.
            volume.run_delayed(0).ok();
        }
        assert_eq!(check(&store, &sent, "late").await, KEPT, "{outcome:?}");
        store.close().await.unwrap();
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        assert_eq!(
            open(&new_owner, 2).await.unwrap().damaged,
            [],
            "{outcome:?}"
        );
        assert_eq!(
            check(&new_owner, &sent, "reopened").await,
            KEPT,
            "{outcome:?}"
        );
    }
}

/// Delays renames, so that readers run between the steps of a file replacement.
#[derive(Debug)]
struct DelayRenames(Arc<Notify>);

impl StepHook for DelayRenames {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let over = step.op == StepOp::Rename;
        let reads = Arc::clone(&self.0);
        Box::pin(async move {
            if over {
                reads.notified().await;
            }
            StepOutcome::Proceed
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_readers_progress_and_miss_no_retained_batch() {
    let volume = MemoryVolume::new();
    let reads = Arc::new(Notify::new());
    let quiet = store_on(&volume, &Arc::new(MemoryIndex::new()));
    fill(&quiet).await;
    quiet.close().await.unwrap();
    reads.notify_one();
    let mount = volume.mount(Arc::new(DelayRenames(Arc::clone(&reads))), None);
    let store = Arc::new(store_on(&mount, &Arc::new(MemoryIndex::new())));
    let done = Arc::new(AtomicBool::new(false));
    let waker = Arc::clone(&reads);
    let opened = async {
        open(&store, 2).await.unwrap();
        store.acquire(log(0), LeaderEpoch(2)).await.unwrap();
    };
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let waking = tokio::spawn(async move {
        while !stopped.load(Ordering::SeqCst) {
            waker.notify_one();
            tokio::task::yield_now().await;
        }
    });
    opened.await;
    let sent = both(&store).await;
    let readers = (0..2).map(|_| {
        let (store, done, sent) = (Arc::clone(&store), Arc::clone(&done), sent[0].clone());
        tokio::spawn(async move {
            while !done.load(Ordering::SeqCst) {
                let (mut next, mut seen) = (0, Vec::new());
                while next < BATCHES {
                    let found = store.read(log(0), next, 30_000, i64::MAX).await.unwrap();
                    for batch in found {
                        assert!(batch.last_offset >= next, "{next}");
                        next = batch.last_offset + 1;
                        if !is_empty(&batch) {
                            assert!(sent.contains(&batch), "{}", batch.base_offset);
                            seen.push(batch.base_offset);
                        }
                    }
                }
                for kept in (0..BATCHES).filter(|offset| KeepEvery(4).keeps(*offset)) {
                    assert!(seen.contains(&kept), "{kept} was missed");
                }
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    for each in [2, 4] {
        store
            .rewrite(keep_every(each, LeaderEpoch(2), true))
            .await
            .unwrap();
    }
    done.store(true, Ordering::SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    stop.store(true, Ordering::SeqCst);
    waking.await.unwrap();
    assert_eq!(check(&store, &sent, "in the end").await, KEPT);
}
