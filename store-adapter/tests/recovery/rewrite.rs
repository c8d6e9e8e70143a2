//! Rewriting journal files to reclaim space: crashes at every step, concurrent readers and
//! takeovers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use store_adapter::ids::LeaderEpoch;
use store_adapter::journal::{
    FlushPolicy, JournalConfig, JournalCounters, JournalStore, MemoryIndex,
};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::LogStore;
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{Reserve, Volume, VolumePath};
use tokio::sync::{Notify, Semaphore};

use crate::compaction::both;
use crate::support::{
    add_log, config, crash_at_every_step, files, io, journal_bytes, log, open, read_all, report,
    store_on, submit_sized, trim_op,
};

/// Batches of the log that is trimmed; a file holds about a dozen.
const FAST: i64 = 40;
/// The slow log gets one batch for this many batches of the fast log.
const EACH: i64 = 4;

fn store_with_counters(
    volume: &MemoryVolume,
    flush: FlushPolicy,
) -> (Arc<JournalStore>, Arc<JournalCounters>) {
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        counters: Arc::clone(&counters),
        flush,
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    (Arc::new(store), counters)
}

/// Writes two interleaved logs: a large one, and one that takes a few bytes of each file.
async fn fill(store: &JournalStore) {
    open(store, 1).await.unwrap();
    add_log(store, 0).await;
    add_log(store, 1).await;
    for end in 0..FAST {
        submit_sized(store, 0, end, 1, 20_000).await.unwrap();
        if end % EACH == 0 {
            submit_sized(store, 1, end / EACH, 2, 300).await.unwrap();
        }
    }
}

/// Trims the large log to its last batch.
async fn trim(store: &JournalStore) {
    let trim = trim_op(0, FAST - 1);
    store.submit(vec![trim]).await.unwrap();
}

async fn await_rewrites(counters: &JournalCounters, count: u64) {
    while counters.rewrites.load(Ordering::SeqCst) < count {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_log_does_not_pin_the_space_of_other_logs() {
    for flush in [FlushPolicy::Fsync, FlushPolicy::Os] {
        let volume = MemoryVolume::new();
        let (store, counters) = store_with_counters(&volume, flush);
        fill(&store).await;
        let before = both(&store).await;
        trim(&store).await;
        // All closed files but the last hold nothing but the slow log.
        await_rewrites(&counters, 2).await;
        let bound = (256 << 10) + (64 << 10);
        while journal_bytes(&volume).await > bound {
            tokio::task::yield_now().await;
        }
        let after = both(&store).await;
        assert_eq!(after[0], before[0][before[0].len() - 1..]);
        assert_eq!(after[1], before[1]);
        let found = store.find_time(log(1), 0, 3).await.unwrap();
        assert_eq!(found.as_ref(), before[1].first());
        submit_sized(&store, 1, FAST / EACH, 2, 300).await.unwrap();
        if flush == FlushPolicy::Os {
            continue;
        }
        let after = both(&store).await;
        for seed in 0..4 {
            volume.power_cut(seed);
            let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
            assert_eq!(open(&new_owner, 2 + seed).await.unwrap().damaged, []);
            assert_eq!(both(&new_owner).await, after);
            new_owner.acquire(log(1), LeaderEpoch(2)).await.unwrap();
        }
    }
}

/// Less than half of the reserve is free. Rewrites may use the reserve.
#[tokio::test(flavor = "multi_thread")]
async fn full_volume_reclaims_mostly_obsolete_files() {
    let volume = MemoryVolume::new();
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        counters: Arc::clone(&counters),
        reserve: Reserve::Bytes(1 << 20),
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), index, config);
    fill(&store).await;
    let before = (both(&store).await, journal_bytes(&volume).await);
    let space = {
        let volume = volume.clone();
        io(async move { volume.space().await.unwrap() }).await
    };
    volume.set_total(space.total - space.free + (60 << 10));
    trim(&store).await;
    await_rewrites(&counters, 2).await;
    while journal_bytes(&volume).await > before.1 / 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(both(&store).await[1], before.0[1]);
}

/// Stops the process at one step of a rewrite.
#[derive(Debug, Default)]
pub(crate) struct StopAt {
    armed: AtomicBool,
    after_step: bool,
    /// Steps remaining before the stop.
    left: AtomicU64,
    stopped: AtomicBool,
}

impl StopAt {
    pub(crate) fn new(steps: u64, after_step: bool) -> Self {
        Self {
            after_step,
            left: AtomicU64::new(steps),
            ..Self::default()
        }
    }

    /// Starts counting steps.
    pub(crate) fn arm(&self) {
        self.armed.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Simulates a kill.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }
}

fn is_rewrite_step(step: &Step) -> bool {
    let temp = step.path.file_name().starts_with("t-");
    let dir = step.op == StepOp::SyncDir && step.path.file_name() == "journal";
    let removed = step.op == StepOp::Remove;
    (temp || dir || removed) && step.op.is_mutation()
}

impl StepHook for StopAt {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let counts = self.armed.load(Ordering::SeqCst) && is_rewrite_step(step);
        let mut outcome = StepOutcome::Proceed;
        if self.stopped.load(Ordering::SeqCst) {
            outcome = StepOutcome::Stop;
        } else if counts && self.left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.stopped.store(true, Ordering::SeqCst);
            outcome = if self.after_step {
                StepOutcome::StopAfter
            } else {
                StepOutcome::Stop
            };
        }
        Box::pin(std::future::ready(outcome))
    }
}

/// Returns whether the crash happened before all rewrites finished.
async fn crash_at(steps: u64, after_step: bool, seed: u64) -> bool {
    let volume = MemoryVolume::new();
    let hook = Arc::new(StopAt::new(steps, after_step));
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let (store, counters) = store_with_counters(&mount, FlushPolicy::Fsync);
    fill(&store).await;
    let mut expected = both(&store).await;
    trim(&store).await;
    hook.arm();
    expected[0].drain(..expected[0].len() - 1);
    while !hook.has_stopped() && counters.rewrites.load(Ordering::SeqCst) < 3 {
        tokio::task::yield_now().await;
    }
    // Kill the process. A nonzero seed also cuts the power.
    hook.stop();
    for instance in 2..4 {
        if seed > 0 {
            volume.power_cut(seed + instance);
        }
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        let info = open(&new_owner, instance).await.unwrap();
        assert_eq!(
            info.damaged,
            [],
            "step {steps}, behind {after_step}, seed {seed}"
        );
        let found = both(&new_owner).await;
        assert_eq!(
            found, expected,
            "step {steps}, behind {after_step}, seed {seed}"
        );
        new_owner.close().await.unwrap();
    }
    counters.rewrites.load(Ordering::SeqCst) < 3
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_at_any_rewrite_step_loses_nothing() {
    let crashes = crash_at_every_step(crash_at).await;
    report(&format!("{crashes} crashes while files were rewritten"));
    assert!(crashes > 40, "{crashes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rewrite_is_invisible_to_readers() {
    let volume = MemoryVolume::new();
    let (store, counters) = store_with_counters(&volume, FlushPolicy::Fsync);
    fill(&store).await;
    let expected = read_all(&store, 1).await.unwrap();
    let done = Arc::new(AtomicBool::new(false));
    let readers = (0..3).map(|_| {
        let (store, done, expected) = (Arc::clone(&store), Arc::clone(&done), expected.clone());
        tokio::spawn(async move {
            let mut reads = 0;
            while !done.load(Ordering::SeqCst) || reads == 0 {
                for (offset, sent) in (0..).zip(&expected) {
                    let found = store.read(log(1), offset, 1, i64::MAX).await.unwrap();
                    assert_eq!(found.first(), Some(sent));
                }
                let found = store.find_time(log(1), 0, 3).await.unwrap();
                assert_eq!(found.as_ref(), expected.first());
                reads += 1;
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    trim(&store).await;
    await_rewrites(&counters, 3).await;
    done.store(true, Ordering::SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    assert_eq!(counters.corrupt_files(), Vec::<String>::new());
}

/// Blocks renames onto journal files, then applies `outcome`.
#[derive(Debug)]
struct HoldRename {
    blocked: Notify,
    /// Each permit releases one rename. Closing the semaphore releases all.
    resume: Arc<Semaphore>,
    outcome: StepOutcome,
}

impl StepHook for HoldRename {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let over = step
            .to
            .as_ref()
            .is_some_and(|to| to.as_str().ends_with(".log"));
        if step.op != StepOp::Rename || !over {
            return Box::pin(std::future::ready(StepOutcome::Proceed));
        }
        self.blocked.notify_one();
        let (resume, outcome) = (Arc::clone(&self.resume), self.outcome);
        Box::pin(async move {
            if let Ok(one) = resume.acquire().await {
                one.forget();
            }
            outcome
        })
    }
}

fn holding(volume: &MemoryVolume, outcome: StepOutcome) -> (Arc<HoldRename>, MemoryVolume) {
    let hook = Arc::new(HoldRename {
        blocked: Notify::new(),
        resume: Arc::new(Semaphore::new(0)),
        outcome,
    });
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    (hook, mount)
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_owner_cannot_replace_a_file() {
    let volume = MemoryVolume::new();
    let (hook, mount) = holding(&volume, StepOutcome::Proceed);
    let (old, counters) = store_with_counters(&mount, FlushPolicy::Fsync);
    fill(&old).await;
    trim(&old).await;
    hook.blocked.notified().await;
    let new = store_on(&volume, &Arc::new(MemoryIndex::new()));
    open(&new, 2).await.unwrap();
    let expected = both(&new).await;
    hook.resume.add_permits(1);
    // A fenced store is closed already.
    old.close().await.ok();
    assert_eq!(counters.rewrites.load(Ordering::SeqCst), 0);
    // The new owner may have rewritten some files by now, but reads the same data.
    assert_eq!(both(&new).await, expected);
    let third = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&third, 3).await.unwrap().damaged, []);
    assert_eq!(both(&third).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_succeed_while_a_rename_is_in_doubt() {
    for outcome in [
        StepOutcome::Fail(StepFault::Io),
        StepOutcome::FailAfter(StepFault::Io),
        StepOutcome::Late(StepFault::Io),
    ] {
        let volume = MemoryVolume::new();
        let (hook, mount) = holding(&volume, outcome);
        let (store, _) = store_with_counters(&mount, FlushPolicy::Fsync);
        fill(&store).await;
        let mut expected = both(&store).await;
        trim(&store).await;
        expected[0].drain(..expected[0].len() - 1);
        hook.blocked.notified().await;
        hook.resume.add_permits(1);
        // Reads are unchanged whether the store retries this file or moves to the next.
        for _ in 0..20 {
            assert_eq!(both(&store).await, expected);
        }
        hook.resume.close();
        store.close().await.unwrap();
        for _ in 0..volume.delayed_steps().len() {
            // A delayed rename fails if its temp file is gone.
            volume.run_delayed(0).ok();
        }
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        assert_eq!(
            open(&new_owner, 2).await.unwrap().damaged,
            [],
            "{outcome:?}"
        );
        assert_eq!(both(&new_owner).await, expected, "{outcome:?}");
    }
}

/// Blocks the first rename onto a journal file, and records whether that file is unlinked.
#[derive(Debug, Default)]
pub(crate) struct HoldFirstRename {
    /// The file that is held.
    held: OnceLock<VolumePath>,
    removed: AtomicBool,
    pub(crate) blocked: Notify,
    pub(crate) resume: Arc<Notify>,
}

impl StepHook for HoldFirstRename {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        if step.op == StepOp::Remove && self.held.get() == Some(&step.path) {
            self.removed.store(true, Ordering::SeqCst);
        }
        let over = step
            .to
            .clone()
            .filter(|to| step.op == StepOp::Rename && to.as_str().ends_with(".log"));
        if over.is_none_or(|over| self.held.set(over).is_err()) {
            return Box::pin(std::future::ready(StepOutcome::Proceed));
        }
        self.blocked.notify_one();
        let resume = Arc::clone(&self.resume);
        Box::pin(async move {
            resume.notified().await;
            StepOutcome::Proceed
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn file_obsoleted_during_its_rewrite_stays_deleted() {
    let volume = MemoryVolume::new();
    let hook = Arc::new(HoldFirstRename::default());
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let (store, counters) = store_with_counters(&mount, FlushPolicy::Fsync);
    fill(&store).await;
    trim(&store).await;
    hook.blocked.notified().await;
    let held = hook.held.get().unwrap();
    // This trim makes every closed file obsolete.
    let trim = trim_op(1, FAST / EACH);
    store.submit(vec![trim]).await.unwrap();
    for _ in 0..2_000 {
        // Give a premature removal time to happen.
        tokio::task::yield_now().await;
    }
    assert!(!hook.removed.load(Ordering::SeqCst), "under the rename");
    hook.resume.notify_one();
    await_rewrites(&counters, 1).await;
    while files(&volume).await.iter().any(|(path, _)| path == held) {
        tokio::task::yield_now().await;
    }
    store.close().await.unwrap();
    let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
    assert_eq!(open(&new_owner, 2).await.unwrap().damaged, []);
    assert!(!files(&volume).await.iter().any(|(path, _)| path == held));
}
