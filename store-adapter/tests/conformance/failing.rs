//! Guarantee 17: each volume operation fails once while logs are created, appended to, compacted,
//! trimmed, deleted and reopened. sled's I/O is not covered, because sled opens its own files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store_adapter::conformance::gate::GateVolume;
use store_adapter::conformance::is_full_size;
use store_adapter::ids::LogId;
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::memory::StepFault;
use store_adapter::volume::{PosixVolume, Volume};
use uuid::Uuid;

use crate::counts;
use crate::stores::{self, EPOCH, Layout, SHARD};

const FAULTS: [StepFault; 4] = [
    StepFault::Io,
    StepFault::NoSpace,
    StepFault::ReadOnly,
    StepFault::TooManyOpenFiles,
];
/// Steps tested concurrently, each in its own store.
const CONCURRENCY: usize = 4;
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// Batches of the log that is compacted.
const BATCHES: i64 = 8;
/// Start offset of that log after the trim.
const START: i64 = 2;
/// The log of a topic that is deleted.
const OTHER: LogId = LogId {
    topic: Uuid::from_u128(8),
    partition: 0,
};

/// The fault, and whether the operation takes effect before it fails.
type FaultMode = (StepFault, bool);

/// Retries failed store operations as a broker does.
struct Broker {
    store: Arc<dyn LogStore>,
    instance: u64,
    tries: u32,
}

impl Broker {
    /// Counts a retry. After ten it sleeps, because the store may be recovering in the background.
    async fn back_off(&mut self, error: &StoreError) {
        self.tries += 1;
        assert!(self.tries < 1_000, "it does not go on: {error:?}");
        if self.tries > 10 {
            Env::real().clock.sleep(RETRY_BACKOFF).await;
        }
    }

    async fn open(&mut self) {
        while let Err(error) = stores::try_open(&self.store, self.instance).await {
            self.back_off(&error).await;
            self.instance += 1;
        }
    }

    /// Reopens the shard if it went offline.
    async fn recover(&mut self, error: &StoreError) {
        self.back_off(error).await;
        match error {
            StoreError::Offline(_) | StoreError::Corrupt { .. } | StoreError::Fenced => {
                self.instance += 1;
                self.open().await;
            }
            _ => tokio::task::yield_now().await,
        }
    }

    /// Retries `work` until it succeeds.
    async fn retry<T>(
        &mut self,
        work: impl AsyncFn(&Arc<dyn LogStore>) -> Result<T, StoreError>,
    ) -> T {
        loop {
            match work(&self.store).await {
                Ok(done) => return done,
                Err(error) => self.recover(&error).await,
            }
        }
    }

    /// Appends one batch exactly once. After an error, the end offset shows whether it was stored.
    async fn append(&mut self, partition: u32, end: i64) {
        loop {
            let sent = self
                .store
                .submit(vec![stores::append(partition, end)])
                .await;
            let Err(error) = sent else {
                return;
            };
            self.recover(&error).await;
            let acquire = async |store: &Arc<dyn LogStore>| {
                store.acquire(stores::log(partition), EPOCH).await
            };
            let found = self.retry(acquire).await.bounds.end;
            if found == end + 1 {
                return;
            }
            assert_eq!(found, end);
        }
    }

    async fn compact(&mut self, upto: i64) {
        loop {
            let rewrite = async |store: &Arc<dyn LogStore>| {
                store.rewrite(stores::keep_every_third(0, upto)).await
            };
            let done = self.retry(rewrite).await;
            if done.upto >= upto {
                return;
            }
            let incomplete = StoreError::Unavailable(format!("{done:?}"));
            self.back_off(&incomplete).await;
        }
    }
}

/// Runs the workload with a fault at `step`. Returns whether that step was reached.
async fn run_with_fault(layout: Layout, step: u64, (fault, after_step): FaultMode) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let gate = GateVolume::new(
        Arc::new(PosixVolume::open(dir.path()).unwrap()),
        Arc::default(),
    );
    gate.fail_at(step, fault, after_step);
    let volume: Arc<dyn Volume> = Arc::new(gate.clone());
    let mut broker = Broker {
        store: stores::store_on(layout, volume, dir.path(), &Arc::default()),
        instance: 1,
        tries: 0,
    };
    broker.open().await;
    for id in [stores::log(0), stores::log(1), OTHER] {
        broker
            .retry(async |store| store.create(id, "orders", SHARD).await)
            .await;
        broker
            .retry(async |store| store.acquire(id, EPOCH).await)
            .await;
    }
    for end in 0..BATCHES {
        broker.append(0, end).await;
    }
    broker.append(1, 0).await;
    broker.compact(BATCHES - 1).await;
    broker
        .retry(async |store| store.submit(vec![stores::trim(0, START)]).await)
        .await;
    broker
        .retry(async |store| store.delete(OTHER.topic).await)
        .await;
    // Reopen the shard while it is open.
    broker.instance += 1;
    broker.open().await;
    broker.append(1, 1).await;
    for partition in [0, 1] {
        broker
            .retry(async |store| stores::read_all(store, partition).await)
            .await;
    }
    let what = format!("step {step}, {fault:?}, behind {after_step}");
    if gate.has_triggered() {
        assert_contents(&broker.store, &what).await;
    }
    // A failed close is equivalent to a kill.
    broker.store.close().await.ok();
    let injected = gate.has_triggered();
    drop(broker);
    assert_after_reopen(layout, dir.path(), &what).await;
    injected
}

/// Asserts that acknowledged data is present and that removed data is gone.
async fn assert_contents(store: &Arc<dyn LogStore>, what: &str) {
    let (bounds, gone) = stores::check_compacted(store, 0).await.unwrap();
    assert_eq!((bounds.start, bounds.end), (START, BATCHES), "{what}");
    // Of offsets 2 to 7, compaction keeps 3, 6 and the last one.
    assert_eq!(gone, 3, "{what}");
    let bounds = stores::check(store, 1).await.unwrap();
    assert_eq!((bounds.start, bounds.end), (0, 2), "{what}");
    assert_eq!(store.bounds(OTHER), None, "{what}");
}

async fn assert_after_reopen(layout: Layout, dir: &Path, what: &str) {
    let store = stores::open(layout, dir, 1000).await;
    assert_contents(&store, what).await;
    stores::close(store).await;
}

/// The faults to inject at `step`: all eight at full size, otherwise two.
fn fault_modes(step: usize) -> Vec<FaultMode> {
    let fault = |n: usize| FAULTS[n % FAULTS.len()];
    if is_full_size() {
        let all = FAULTS.into_iter();
        all.flat_map(|fault| [(fault, false), (fault, true)])
            .collect()
    } else {
        vec![(fault(step), false), (fault(step + 1), true)]
    }
}

/// No fault at any step loses acknowledged data or stops the store permanently.
pub(crate) async fn every_step_fails_once(layout: Layout) {
    let mut failures = 0;
    for first in (0..).step_by(CONCURRENCY) {
        let steps = first..first + CONCURRENCY;
        let runs = steps.flat_map(|step| {
            let modes = fault_modes(step).into_iter();
            modes.map(move |mode| run_with_fault(layout, step as u64, mode))
        });
        let failed = join_all(runs).await;
        let injected = failed.into_iter().filter(|failed| *failed).count();
        failures += injected;
        if injected == 0 {
            break;
        }
    }
    counts::FAULTS.add(failures as u64);
    println!(
        "17 {}: {failures} steps failed, one at a time",
        layout.name()
    );
    assert!(failures > 200, "{failures}");
}
