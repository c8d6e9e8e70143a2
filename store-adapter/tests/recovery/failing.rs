//! Each volume operation fails once with each fault. No acknowledged data is lost, and the store
//! recovers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use store_adapter::ids::{LeaderEpoch, LogId};
use store_adapter::journal::{JournalConfig, JournalCounters, JournalStore, MemoryIndex};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOutcome};

use crate::support::{
    EPOCH, SHARD, config, log, open, read_all, report, store_on, submit_sized, trim_op,
};

const FAULTS: [StepFault; 4] = [
    StepFault::Io,
    StepFault::NoSpace,
    StepFault::ReadOnly,
    StepFault::TooManyOpenFiles,
];
/// Batches; six of them fill a file.
const BATCHES: i64 = 16;

/// Fails one step.
#[derive(Debug)]
struct FailOnce {
    left: AtomicU64,
    outcome: StepOutcome,
    failed: Mutex<Option<Step>>,
}

impl StepHook for FailOnce {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut outcome = StepOutcome::Proceed;
        if self.left.fetch_sub(1, Ordering::SeqCst) == 0 {
            *self.failed.lock() = Some(step.clone());
            outcome = self.outcome;
        }
        Box::pin(std::future::ready(outcome))
    }
}

/// Retries failed store operations as a broker does.
struct Broker {
    store: JournalStore,
    instance: u64,
    tries: u32,
}

impl Broker {
    fn count_retry(&mut self, error: &StoreError) {
        self.tries += 1;
        assert!(self.tries < 50, "it does not go on: {error:?}");
    }

    async fn open(&mut self) {
        while let Err(error) = open(&self.store, self.instance).await {
            self.count_retry(&error);
            self.instance += 1;
        }
    }

    /// Retries `work` until it succeeds, reopening the shard if it went offline.
    async fn retry<T>(&mut self, work: impl AsyncFn(&JournalStore) -> Result<T, StoreError>) -> T {
        loop {
            let error = match work(&self.store).await {
                Ok(done) => return done,
                Err(error) => error,
            };
            self.count_retry(&error);
            match error {
                StoreError::Offline(_) | StoreError::Corrupt { .. } | StoreError::Fenced => {
                    self.instance += 1;
                    self.open().await;
                }
                _ => tokio::task::yield_now().await,
            }
        }
    }

    /// Appends one batch exactly once. After an error, the end offset shows whether it was stored.
    async fn append(&mut self, partition: u32, end: i64) {
        loop {
            let sent = submit_sized(&self.store, partition, end, 1, 5_000).await;
            if sent.is_ok() {
                return;
            }
            let state = loop {
                match self.store.acquire(log(partition), EPOCH).await {
                    Ok(state) => break state,
                    Err(error) => {
                        self.count_retry(&error);
                        if matches!(error, StoreError::Offline(_)) {
                            self.instance += 1;
                            self.open().await;
                        }
                    }
                }
            };
            if state.bounds.end == end + 1 {
                return;
            }
            assert_eq!(state.bounds.end, end);
            self.count_retry(&sent.unwrap_err());
        }
    }
}

/// The log of a topic that is deleted.
const OTHER: LogId = LogId {
    topic: uuid::Uuid::from_u128(2),
    partition: 0,
};

/// Batches of the log that is trimmed.
const FAST: i64 = 12;
/// The slow log gets one batch for this many batches of the fast log.
const EACH: i64 = 3;

/// Fails step number `steps` while a trim and a topic deletion cause files to be unlinked and
/// rewritten. Returns whether that step was reached.
async fn reclaim_with_fault(steps: u64, outcome: StepOutcome) -> bool {
    let volume = MemoryVolume::new();
    let hook = Arc::new(FailOnce {
        // Armed later, just before the trim.
        left: AtomicU64::new(u64::MAX),
        outcome,
        failed: Mutex::default(),
    });
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let counters = Arc::new(JournalCounters::default());
    let config = JournalConfig {
        segment_bytes: 32 << 10,
        counters: Arc::clone(&counters),
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let mut broker = Broker {
        store: JournalStore::new(Env::real(), Arc::new(mount), index, config),
        instance: 1,
        tries: 0,
    };
    broker.open().await;
    for id in [log(0), log(1), OTHER] {
        broker.store.create(id, "orders", SHARD).await.unwrap();
        broker.store.acquire(id, EPOCH).await.unwrap();
    }
    for end in 0..FAST {
        broker.append(0, end).await;
        if end % EACH == 0 {
            let slow = submit_sized(&broker.store, 1, end / EACH, 2, 300);
            slow.await.unwrap();
        }
    }
    hook.left.store(steps, Ordering::SeqCst);
    broker
        .retry(async |store| {
            let trim = trim_op(0, FAST - 1);
            store.submit(vec![trim]).await
        })
        .await;
    broker
        .retry(async |store| store.delete(OTHER.topic).await)
        .await;
    // All closed files but the last hold only the slow log. A fault may prevent their rewrite.
    let failed = || hook.failed.lock().is_some();
    while counters.rewrites.load(Ordering::SeqCst) < 1 && !failed() {
        tokio::task::yield_now().await;
    }
    broker.append(0, FAST).await;
    broker.store.close().await.ok();
    let (failed, end) = (hook.failed.lock().clone(), FAST + 1);
    for instance in [100, 101] {
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        let info = open(&new_owner, instance).await.unwrap();
        assert_eq!(info.damaged, [], "{failed:?} {outcome:?}");
        assert_eq!(new_owner.bounds(OTHER), None, "{failed:?} {outcome:?}");
        let bounds = new_owner.bounds(log(0)).unwrap();
        assert_eq!(
            (bounds.start, bounds.end),
            (FAST - 1, end),
            "{failed:?} {outcome:?}"
        );
        for (partition, count) in [(0, 2), (1, usize::try_from(FAST / EACH).unwrap())] {
            let all = read_all(&new_owner, partition).await.unwrap();
            assert_eq!(all.len(), count, "{failed:?} {outcome:?}");
        }
        new_owner.close().await.unwrap();
        volume.power_cut(steps);
    }
    failed.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn fault_at_any_step_of_reclaiming_space_loses_nothing() {
    let mut failures = 0_usize;
    for steps in 0.. {
        let outcomes = FAULTS
            .into_iter()
            .flat_map(|fault| [StepOutcome::Fail(fault), StepOutcome::FailAfter(fault)]);
        let late = [StepOutcome::Late(StepFault::Io)];
        let runs = outcomes.chain(late);
        let runs = runs.map(|outcome| reclaim_with_fault(steps, outcome));
        let failed = futures_util::future::join_all(runs).await;
        failures += failed.iter().filter(|failed| **failed).count();
        if !failed.contains(&true) {
            break;
        }
    }
    report(&format!("{failures} steps of a journal failed"));
    assert!(failures > 150, "{failures}");
}

/// Runs the workload with a fault at step number `steps`. Returns whether that step was reached.
async fn run(steps: u64, outcome: StepOutcome) -> bool {
    let volume = MemoryVolume::new();
    let hook = Arc::new(FailOnce {
        left: AtomicU64::new(steps),
        outcome,
        failed: Mutex::default(),
    });
    let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let config = JournalConfig {
        segment_bytes: 32 << 10,
        counters: Arc::new(JournalCounters::default()),
        ..config()
    };
    let index = Arc::new(MemoryIndex::new());
    let store = JournalStore::new(Env::real(), Arc::new(mount), index, config);
    let mut broker = Broker {
        store,
        instance: 1,
        tries: 0,
    };
    broker.open().await;
    for partition in 0..2 {
        broker
            .retry(async |store| store.create(log(partition), "orders", SHARD).await)
            .await;
        broker
            .retry(async |store| store.acquire(log(partition), EPOCH).await)
            .await;
    }
    for end in 0..BATCHES {
        broker.append(0, end).await;
        if end % 4 == 0 {
            broker.append(1, end / 4).await;
        }
    }
    broker
        .retry(async |store| {
            let trim = trim_op(0, BATCHES - 2);
            store.submit(vec![trim]).await
        })
        .await;
    let read = [2, 4];
    for (partition, count) in (0..).zip(read) {
        let all = broker
            .retry(async |store| read_all(store, partition).await)
            .await;
        assert_eq!(all.len(), count, "step {steps}, {outcome:?}");
    }
    // A failed close is equivalent to a kill.
    broker.store.close().await.ok();
    for instance in [100, 101] {
        let new_owner = store_on(&volume, &Arc::new(MemoryIndex::new()));
        let info = open(&new_owner, instance).await.unwrap();
        let failed = hook.failed.lock().clone();
        assert_eq!(info.damaged, [], "{failed:?} {outcome:?}");
        for (partition, count) in (0..).zip(read) {
            let all = read_all(&new_owner, partition).await.unwrap();
            assert_eq!(all.len(), count, "{failed:?} {outcome:?}");
        }
        new_owner.acquire(log(0), LeaderEpoch(2)).await.unwrap();
        volume.power_cut(steps);
    }
    hook.failed.lock().is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn fault_at_any_step_loses_no_acknowledged_data() {
    fail_each_step(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage disks: takes half a minute"]
async fn every_fault_at_every_step_loses_no_acknowledged_data() {
    fail_each_step(FAULTS.len()).await;
}

async fn fail_each_step(faults_per_step: usize) {
    let mut faults = FAULTS.into_iter().cycle();
    let mut failures = 0_usize;
    for steps in 0.. {
        let outcomes = faults
            .by_ref()
            .take(faults_per_step)
            .flat_map(|fault| [StepOutcome::Fail(fault), StepOutcome::FailAfter(fault)]);
        let runs = outcomes.map(|outcome| run(steps, outcome));
        let failed = futures_util::future::join_all(runs).await;
        let injected = failed.contains(&true);
        failures += failed.iter().filter(|failed| **failed).count();
        if !injected {
            break;
        }
    }
    report(&format!("{failures} steps of a journal failed"));
    assert!(failures > 125 * faults_per_step, "{failures}");
}
