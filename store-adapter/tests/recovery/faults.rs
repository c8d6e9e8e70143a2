//! Failing writes and syncs, a full disk, a take-over at the worst moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use store_adapter::ids::{LeaderEpoch, ShardId};
use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{LogStore, Op, StoreError};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{Reserve, SpaceWatch, Volume};
use tokio::sync::Notify;

use crate::support::{
    EPOCH, SHARD, add_log, files, log, open, read_all, store_on, submit, submit_sized, trim_op,
};

/// Injects faults and delays into operations on journal files.
#[derive(Debug, Default)]
struct Faults {
    /// Outcome of the next operation of each kind on a journal file.
    next: Mutex<Vec<(StepOp, StepOutcome)>>,
    /// Whether the next claim check blocks.
    hold_checks: AtomicBool,
    /// Whether the next sync blocks and then fails.
    hold_sync: AtomicBool,
    /// Notified when a claim check or sync blocks.
    blocked: Notify,
    resume: Arc<Notify>,
}

impl Faults {
    fn next(&self, op: StepOp, outcome: StepOutcome) {
        self.next.lock().push((op, outcome));
    }
}

impl StepHook for Faults {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let current = step.path.file_name() == "current.json" && step.op == StepOp::Read;
        if current && self.hold_checks.swap(false, Ordering::SeqCst) {
            self.blocked.notify_one();
            let resume = Arc::clone(&self.resume);
            return Box::pin(async move {
                resume.notified().await;
                StepOutcome::Proceed
            });
        }
        if step.op == StepOp::SyncData && self.hold_sync.swap(false, Ordering::SeqCst) {
            self.blocked.notify_one();
            let resume = Arc::clone(&self.resume);
            return Box::pin(async move {
                resume.notified().await;
                StepOutcome::Fail(StepFault::Io)
            });
        }
        let mut outcome = StepOutcome::Proceed;
        if step.path.as_str().ends_with(".log") {
            let mut next = self.next.lock();
            if let Some(at) = next.iter().position(|(op, _)| *op == step.op) {
                outcome = next.remove(at).1;
            }
        }
        Box::pin(std::future::ready(outcome))
    }
}

fn empty_index() -> Arc<MemoryIndex> {
    Arc::default()
}

/// An open store with a log, on a mount of a volume whose steps can be made to fail.
async fn faulty() -> (MemoryVolume, Arc<Faults>, JournalStore) {
    let volume = MemoryVolume::new();
    let faults = Arc::new(Faults::default());
    let mount = volume.mount(Arc::clone(&faults) as Arc<dyn StepHook>, None);
    let store = store_on(&mount, &empty_index());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    (volume, faults, store)
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_sync_is_uncertain_and_rolls_the_journal_file() {
    let (volume, faults, store) = faulty().await;
    submit(&store, 0, 0, 1).await.unwrap();
    let steps = [
        (StepOp::SyncData, StepOutcome::Fail(StepFault::Io)),
        (StepOp::SyncData, StepOutcome::FailAfter(StepFault::Io)),
        (StepOp::WriteAt, StepOutcome::Fail(StepFault::Io)),
        (StepOp::WriteAt, StepOutcome::FailAfter(StepFault::Io)),
        (
            StepOp::WriteAt,
            StepOutcome::FailPartly {
                bytes: 90,
                fault: StepFault::NoSpace,
            },
        ),
    ];
    for (end, (op, outcome)) in (1..).zip(steps) {
        faults.next(op, outcome);
        let failed = submit(&store, 0, end, 77).await;
        assert_eq!(failed, Err(StoreError::Uncertain { fenced: false }));
        let state = store.acquire(log(0), EPOCH).await.unwrap();
        assert_eq!(state.bounds.end, end);
        submit(&store, 0, end, 1).await.unwrap();
    }
    let expected = read_all(&store, 0).await.unwrap();
    assert_eq!(expected.len(), 6);
    assert!(
        expected
            .iter()
            .all(|stored| stored.bytes[80] == expected[0].bytes[80])
    );
    // Neither a restart nor a power cut restores a failed commit.
    for seed in 0..5 {
        let new_owner = store_on(&volume, &empty_index());
        let info = open(&new_owner, 2 + seed).await.unwrap();
        assert_eq!(info.damaged, []);
        assert_eq!(read_all(&new_owner, 0).await.unwrap(), expected);
        volume.power_cut(seed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_queued_after_a_failed_commit_fail_too() {
    let (_, faults, store) = faulty().await;
    add_log(&store, 1).await;
    // The first commit blocks at its claim check, so the others queue up after it.
    faults.hold_checks.store(true, Ordering::SeqCst);
    let first = submit(&store, 0, 0, 1);
    faults.blocked.notified().await;
    faults.next(StepOp::SyncData, StepOutcome::Fail(StepFault::Io));
    let queued: Vec<_> = (1..4).map(|end| submit(&store, 0, end, 1)).collect();
    faults.resume.notify_one();
    first.await.unwrap();
    for commit in queued {
        commit.await.unwrap_err();
    }
    assert_eq!(store.bounds(log(0)).unwrap().end, 1);
    submit(&store, 0, 1, 1).await.unwrap();
    submit(&store, 1, 0, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_roll_takes_the_shard_offline_until_reopened() {
    let (volume, faults, store) = faulty().await;
    submit(&store, 0, 0, 1).await.unwrap();
    faults.next(StepOp::SyncData, StepOutcome::Fail(StepFault::Io));
    faults.next(StepOp::CreateNew, StepOutcome::Fail(StepFault::ReadOnly));
    let failed = submit(&store, 0, 1, 77).await;
    assert_eq!(failed, Err(StoreError::Uncertain { fenced: false }));
    let offline = submit(&store, 0, 1, 1).await;
    assert!(matches!(offline, Err(StoreError::Offline(_))));
    assert_eq!(store.bounds(log(0)), None);
    // The same owner reopens the shard and must ignore the failed commit in the page cache.
    open(&store, 1).await.unwrap();
    assert_eq!(store.bounds(log(0)).unwrap().end, 1);
    submit(&store, 0, 1, 2).await.unwrap();
    let expected = read_all(&store, 0).await.unwrap();
    volume.power_cut(3);
    let new_owner = store_on(&volume, &empty_index());
    open(&new_owner, 2).await.unwrap();
    assert_eq!(read_all(&new_owner, 0).await.unwrap(), expected);
}

/// The next file's header records where the file with the failed commit ends. That file must be
/// kept even when it has no live data.
#[tokio::test(flavor = "multi_thread")]
async fn reopened_shard_keeps_the_header_that_excludes_a_failed_commit() {
    let (volume, faults, store) = faulty().await;
    add_log(&store, 1).await;
    // Nearly all of the file is live, so it is not rewritten.
    submit_sized(&store, 0, 0, 1, 100_000).await.unwrap();
    faults.next(StepOp::SyncData, StepOutcome::Fail(StepFault::Io));
    faults.next(StepOp::CreateNew, StepOutcome::Fail(StepFault::ReadOnly));
    let failed = submit(&store, 0, 1, 77).await;
    assert_eq!(failed, Err(StoreError::Uncertain { fenced: false }));
    let offline = submit(&store, 0, 1, 1).await;
    assert!(matches!(offline, Err(StoreError::Offline(_))));
    open(&store, 1).await.unwrap();
    // The next file holds only the other log, and the trim below makes it obsolete.
    for end in 0..3 {
        submit_sized(&store, 1, end, 1, 200_000).await.unwrap();
    }
    submit(&store, 0, 1, 2).await.unwrap();
    let trim = trim_op(1, 3);
    store.submit(vec![trim]).await.unwrap();
    let expected = read_all(&store, 0).await.unwrap();
    assert_eq!(expected.len(), 2);
    // Closing completes pending removals.
    store.close().await.unwrap();
    for instance in 2..5 {
        let new_owner = store_on(&volume, &empty_index());
        let info = open(&new_owner, instance).await.unwrap();
        assert_eq!(info.damaged, []);
        assert_eq!(new_owner.bounds(log(0)).unwrap().end, 2);
        assert_eq!(read_all(&new_owner, 0).await.unwrap(), expected);
        volume.power_cut(instance);
    }
}

/// Runs the delayed removal, and checks that the next owner finds what this one has.
async fn survives_the_late_removal(volume: &MemoryVolume, store: &JournalStore) {
    let expected = read_all(store, 0).await.unwrap();
    volume.run_delayed(0).unwrap();
    let new_owner = store_on(volume, &empty_index());
    assert_eq!(open(&new_owner, 2).await.unwrap().damaged, []);
    assert_eq!(read_all(&new_owner, 0).await.unwrap(), expected);
}

/// The abandoned file's header records where the file with the failed commit ends.
#[tokio::test(flavor = "multi_thread")]
async fn late_removal_of_an_abandoned_file_restores_no_failed_commit() {
    let (volume, faults, store) = faulty().await;
    submit_sized(&store, 0, 0, 1, 100_000).await.unwrap();
    faults.next(StepOp::SyncData, StepOutcome::Fail(StepFault::Io));
    faults.next(StepOp::SyncData, StepOutcome::Fail(StepFault::Io));
    faults.next(StepOp::Remove, StepOutcome::Late(StepFault::Io));
    submit(&store, 0, 1, 77).await.unwrap_err();
    open(&store, 1).await.unwrap();
    submit(&store, 0, 1, 2).await.unwrap();
    survives_the_late_removal(&volume, &store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_name_with_a_pending_removal_is_not_reused() {
    let (volume, faults, store) = faulty().await;
    faults.next(StepOp::CreateNew, StepOutcome::FailAfter(StepFault::Io));
    faults.next(StepOp::Remove, StepOutcome::Late(StepFault::Io));
    for end in 0..6 {
        if submit_sized(&store, 0, end, 1, 300_000).await.is_err() {
            open(&store, 1).await.unwrap();
            submit_sized(&store, 0, end, 1, 300_000).await.unwrap();
        }
    }
    survives_the_late_removal(&volume, &store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_rejects_appends_until_space_returns() {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &empty_index());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    submit(&store, 0, 0, 1).await.unwrap();
    volume.set_total(1 << 20);
    let mut end = 1;
    let rejected = loop {
        match submit_sized(&store, 0, end, 1, 50_000).await {
            Ok(()) => end += 1,
            Err(error) => break error,
        }
        assert!(end < 100);
    };
    let full = |error: &StoreError| matches!(error, StoreError::Full { path } if !path.is_empty());
    assert!(full(&rejected), "{rejected}");
    let again = submit_sized(&store, 0, end, 1, 50_000).await;
    assert!(again.is_err_and(|error| full(&error)));
    assert_eq!(store.bounds(log(0)).unwrap().end, end);
    volume.set_total(1 << 30);
    submit_sized(&store, 0, end, 1, 50_000).await.unwrap();
    let expected = read_all(&store, 0).await.unwrap();
    let new_owner = store_on(&volume, &empty_index());
    open(&new_owner, 2).await.unwrap();
    assert_eq!(read_all(&new_owner, 0).await.unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_unlink_is_retried_with_a_later_file() {
    let (volume, faults, store) = faulty().await;
    let logs = async || {
        let found = files(&volume).await.into_iter().map(|(path, _)| path);
        found
            .filter(|path| path.as_str().ends_with(".log"))
            .collect::<Vec<_>>()
    };
    let oldest = logs().await;
    assert_eq!(oldest.len(), 1);
    faults.next(StepOp::Remove, StepOutcome::Fail(StepFault::Io));
    let mut end = 0;
    // Files are removed in the background.
    while logs().await.contains(&oldest[0]) {
        submit_sized(&store, 0, end, 1, 20_000).await.unwrap();
        end += 1;
        let trim = trim_op(0, end);
        store.submit(vec![trim]).await.unwrap();
        assert!(end < 5_000, "{oldest:?} stays");
    }
    assert!(faults.next.lock().is_empty(), "nothing failed");
    store.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_fenced_after_sync_reports_no_success() {
    let (volume, faults, old) = faulty().await;
    add_log(&old, 1).await;
    submit(&old, 0, 0, 1).await.unwrap();
    let mut watch = old.watch(log(0)).unwrap();
    watch.mark_unchanged();
    faults.hold_checks.store(true, Ordering::SeqCst);
    let group = [0, 1].map(|partition| {
        Op::Append(store_adapter::store::Append {
            log: log(partition),
            epoch: EPOCH,
            expect_end: i64::from(partition == 0),
            append_ms: 0,
            batch: store_adapter::conformance::batch(4).stamp(i64::from(partition == 0), EPOCH),
        })
    });
    let late = old.submit(group.to_vec());
    // The commit is synced, and its claim check is blocked.
    faults.blocked.notified().await;
    let new = store_on(&volume, &empty_index());
    open(&new, 2).await.unwrap();
    faults.resume.notify_one();
    assert_eq!(late.await, Err(StoreError::Uncertain { fenced: true }));
    assert!(!watch.has_changed().unwrap());
    assert_eq!(old.bounds(log(0)), None);
    // The sealed journal contains the whole operation group.
    let ends = [0, 1].map(|n| new.bounds(log(n)).unwrap().end);
    assert_eq!(ends, [2, 1]);
    new.acquire(log(0), LeaderEpoch(2)).await.unwrap();
    // The old owner's later appends reach no file.
    assert_eq!(submit(&old, 0, 2, 9).await, Err(StoreError::Fenced));
    new.open_shard(
        ShardId(SHARD.0 + 1),
        store_adapter::ids::OwnerEpoch::single(9),
    )
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn roll_by_a_fenced_writer_changes_no_seal() {
    let (volume, faults, old) = faulty().await;
    submit(&old, 0, 0, 1).await.unwrap();
    faults.hold_sync.store(true, Ordering::SeqCst);
    let late = submit(&old, 0, 1, 2);
    // Written but not synced, so the new owner finds the commit and makes it durable.
    faults.blocked.notified().await;
    let new = store_on(&volume, &empty_index());
    open(&new, 2).await.unwrap();
    assert_eq!(new.bounds(log(0)).unwrap().end, 2);
    new.acquire(log(0), LeaderEpoch(2)).await.unwrap();
    faults.resume.notify_one();
    // The header of the old owner's next file excludes the failed commit.
    assert_eq!(late.await, Err(StoreError::Uncertain { fenced: false }));
    // The old owner is fenced, so it could not record that file as the newest.
    let next = submit(&old, 0, 1, 3).await;
    assert_eq!(next, Err(StoreError::Fenced));
    let expected = read_all(&new, 0).await.unwrap();
    assert_eq!(expected.len(), 2);
    for seed in 0..4 {
        volume.power_cut(seed);
        let third = store_on(&volume, &empty_index());
        let info = open(&third, 3 + seed).await.unwrap();
        assert_eq!(info.damaged, []);
        assert_eq!(read_all(&third, 0).await.unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unsynced_commit_is_durable_once_the_next_owner_serves_it() {
    let (volume, faults, old) = faulty().await;
    submit(&old, 0, 0, 1).await.unwrap();
    // The sync fails, and the process is killed before it can roll the file.
    faults.next(StepOp::CreateNew, StepOutcome::Stop);
    faults.hold_sync.store(true, Ordering::SeqCst);
    let late = submit(&old, 0, 1, 2);
    faults.blocked.notified().await;
    faults.resume.notify_one();
    while !faults.next.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let new = store_on(&volume, &empty_index());
    open(&new, 2).await.unwrap();
    let shown = read_all(&new, 0).await.unwrap();
    assert_eq!(shown.len(), 2);
    for seed in 0..6 {
        volume.power_cut(seed);
        let next = store_on(&volume, &empty_index());
        assert_eq!(open(&next, 3 + seed).await.unwrap().damaged, []);
        assert_eq!(read_all(&next, 0).await.unwrap(), shown);
    }
    drop(late);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_of_a_reopening_shard_are_offline_not_missing() {
    let (_, faults, store) = faulty().await;
    let store = Arc::new(store);
    submit(&store, 0, 0, 1).await.unwrap();
    faults.hold_checks.store(true, Ordering::SeqCst);
    let again = {
        let store = Arc::clone(&store);
        tokio::spawn(async move { open(&store, 2).await })
    };
    faults.blocked.notified().await;
    let rejected = store.acquire(log(0), EPOCH).await.unwrap_err();
    assert!(matches!(rejected, StoreError::Offline(_)), "{rejected:?}");
    let rejected = submit(&store, 0, 1, 1).await.unwrap_err();
    assert!(matches!(rejected, StoreError::Offline(_)), "{rejected:?}");
    assert!(store.check_shard(SHARD).is_err());
    faults.resume.notify_one();
    again.await.unwrap().unwrap();
    store.acquire(log(0), EPOCH).await.unwrap();
    submit(&store, 0, 1, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_reserve_allows_trims_on_a_full_volume() {
    let volume = MemoryVolume::new();
    let space = SpaceWatch::with_reserve(
        &Env::real(),
        Arc::new(volume.clone()),
        Reserve::Bytes(1 << 20),
    );
    let config = JournalConfig {
        space: Some(space.clone()),
        reserve: Reserve::Bytes(1 << 20),
        ..crate::support::config()
    };
    let store = JournalStore::new(Env::real(), Arc::new(volume.clone()), empty_index(), config);
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    volume.set_total(4 << 20);
    let mut end = 0;
    let rejected = loop {
        match submit_sized(&store, 0, end, 1, 50_000).await {
            Ok(()) => end += 1,
            Err(error) => break error,
        }
        assert!(end < 100);
    };
    assert!(matches!(rejected, StoreError::Full { .. }), "{rejected}");
    assert!(space.is_full());
    let left = || {
        let volume = volume.clone();
        crate::support::io(async move { volume.space().await.unwrap().free })
    };
    // The disk is not full: appends used at most their preallocated space from the reserve.
    let free = left().await;
    assert!((512 << 10..1 << 20).contains(&free), "{free}");
    assert_eq!(store.bounds(log(0)).unwrap().end, end);
    let all = read_all(&store, 0).await.unwrap();
    assert_eq!(i64::try_from(all.len()).unwrap(), end);
    // A trim still succeeds, and the space it frees lets appends resume.
    let trim = trim_op(0, end);
    store.submit(vec![trim]).await.unwrap();
    add_log(&store, 1).await;
    while let Err(error) = submit_sized(&store, 0, end, 1, 50_000).await {
        assert!(matches!(error, StoreError::Full { .. }), "{error}");
        tokio::task::yield_now().await;
    }
    let mut full = space.changes();
    full.wait_for(|full| !*full).await.unwrap();
}
