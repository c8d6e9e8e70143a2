use std::collections::BTreeSet;

use store_adapter::testing::{ManualClock, Sleeps, WorkerRuntime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::*;

/// `(0 + 1) * 2^40`.
const FIRST: i64 = 1_099_511_627_776;

fn env(sleeps: Sleeps) -> Env {
    Env {
        clock: Arc::new(ManualClock::new(sleeps)),
        runtime: Arc::new(WorkerRuntime(tokio::runtime::Handle::current())),
        ..Env::real()
    }
}

/// Whether the write of the failing step reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FailedWrite {
    NotApplied,
    Applied,
}

#[derive(Debug)]
struct Disk {
    durable: i64,
    steps: usize,
    reserves: usize,
    /// The first step that fails, and its effect. All later steps fail too, unless `once` is set.
    fails_at: Option<(usize, FailedWrite)>,
    /// Only the step in `fails_at` fails.
    once: bool,
}

/// An in-memory block file. Each reservation waits for a permit.
#[derive(Debug)]
struct TestFile {
    disk: Mutex<Disk>,
    permits: Semaphore,
    started: watch::Sender<usize>,
}

impl TestFile {
    fn new(durable: i64, permits: usize) -> Arc<Self> {
        Arc::new(Self {
            disk: Mutex::new(Disk {
                durable,
                steps: 0,
                reserves: 0,
                fails_at: None,
                once: false,
            }),
            permits: Semaphore::new(permits),
            started: watch::channel(0).0,
        })
    }

    fn fail_at(&self, fails_at: Option<(usize, FailedWrite)>, once: bool) {
        let mut disk = self.disk.lock();
        disk.steps = 0;
        disk.fails_at = fails_at;
        disk.once = once;
    }

    fn step(&self, next_block: Option<i64>) -> Result<i64, BlockFileError> {
        let mut disk = self.disk.lock();
        let step = disk.steps;
        disk.steps += 1;
        let failed = match disk.fails_at {
            Some((at, failed_write)) if at == step => Some(failed_write),
            Some((at, _)) if at < step && !disk.once => Some(FailedWrite::NotApplied),
            _ => None,
        };
        if let Some(next_block) = next_block {
            disk.reserves += 1;
            if failed != Some(FailedWrite::NotApplied) {
                disk.durable = next_block;
            }
        }
        match failed {
            Some(_) => Err(BlockFileError::Unavailable(format!("step {step}"))),
            None => Ok(disk.durable),
        }
    }

    fn durable(&self) -> i64 {
        self.disk.lock().durable
    }

    fn reserves(&self) -> usize {
        self.disk.lock().reserves
    }
}

impl BlockFile for TestFile {
    fn read(&self) -> BoxFuture<'_, Result<i64, BlockFileError>> {
        Box::pin(async { self.step(None) })
    }
    fn reserve(&self, next_block: i64) -> BoxFuture<'_, Result<(), BlockFileError>> {
        Box::pin(async move {
            self.started.send_modify(|started| *started += 1);
            self.permits.acquire().await.unwrap().forget();
            self.step(Some(next_block)).map(|_| ())
        })
    }
}

fn start(file: &Arc<TestFile>) -> ProducerIds {
    ProducerIds::start(&env(Sleeps::Forever), BrokerId(0), file.clone())
}

#[tokio::test]
async fn ids_start_at_first_unreserved_value() {
    let file = TestFile::new(3000, 10);
    let ids = start(&file);
    assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + 3000)));
    assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + 3001)));
    assert_eq!(file.durable(), 4000);
    let other = ProducerIds::start(&env(Sleeps::Forever), BrokerId(1), TestFile::new(0, 1));
    assert_eq!(other.next_id().await, Ok(ProducerId(2_199_023_255_552)));
}

#[tokio::test]
async fn file_is_not_accessed_before_first_request() {
    let file = TestFile::new(0, 1);
    let ids = start(&file);
    tokio::task::yield_now().await;
    assert_eq!(file.disk.lock().steps, 0);
    ids.next_id().await.unwrap();
}

#[tokio::test]
async fn concurrent_callers_share_one_reservation() {
    let file = TestFile::new(0, 0);
    let ids = Arc::new(start(&file));
    let mut callers = JoinSet::new();
    for _ in 0..50 {
        let ids = ids.clone();
        callers.spawn(async move { ids.next_id().await.unwrap() });
    }
    file.started
        .subscribe()
        .wait_for(|started| *started == 1)
        .await
        .unwrap();
    assert!(callers.try_join_next().is_none());
    file.permits.add_permits(1);
    let got: BTreeSet<ProducerId> = callers.join_all().await.into_iter().collect();
    assert_eq!(got.len(), 50);
    assert_eq!(file.reserves(), 1);
}

#[tokio::test]
async fn all_callers_get_an_id_when_they_outnumber_a_block() {
    let file = TestFile::new(0, 10);
    let ids = Arc::new(start(&file));
    let mut callers = JoinSet::new();
    for _ in 0..2500 {
        let ids = ids.clone();
        callers.spawn(async move { ids.next_id().await.unwrap() });
    }
    let got: BTreeSet<ProducerId> = callers.join_all().await.into_iter().collect();
    assert_eq!(got.len(), 2500);
    assert_eq!(file.durable(), 3000);
}

#[tokio::test]
async fn next_block_is_reserved_in_background_at_ninety_percent() {
    let file = TestFile::new(0, 1);
    let ids = start(&file);
    for local in 0..899 {
        assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + local)));
    }
    assert_eq!(*file.started.borrow(), 1);
    assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + 899)));
    file.started
        .subscribe()
        .wait_for(|started| *started == 2)
        .await
        .unwrap();
    for local in 900..1000 {
        assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + local)));
    }
    let mut waits = Box::pin(ids.next_id());
    tokio::select! {
        biased;
        id = &mut waits => panic!("{id:?} of a block that is not durable"),
        () = tokio::task::yield_now() => {}
    }
    file.permits.add_permits(1);
    assert_eq!(waits.await, Ok(ProducerId(FIRST + 1000)));
    assert_eq!(file.reserves(), 2);
}

#[tokio::test]
async fn file_error_is_returned_and_retry_succeeds() {
    for step in [0, 1] {
        for failed_write in [FailedWrite::NotApplied, FailedWrite::Applied] {
            let file = TestFile::new(0, 10);
            file.fail_at(Some((step, failed_write)), true);
            let ids = start(&file);
            let failed = BlockFileError::Unavailable(format!("step {step}"));
            assert_eq!(ids.next_id().await, Err(ProducerIdError::File(failed)));
            let skipped = if step == 1 && failed_write == FailedWrite::Applied {
                1000
            } else {
                0
            };
            assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + skipped)));
        }
    }
}

#[tokio::test]
async fn failed_prefetch_does_not_affect_current_block() {
    let file = TestFile::new(0, 1000);
    let ids = start(&file);
    ids.next_id().await.unwrap();
    file.fail_at(Some((0, FailedWrite::NotApplied)), false);
    for local in 1..1000 {
        assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + local)));
        tokio::task::yield_now().await;
    }
    assert!(matches!(ids.next_id().await, Err(ProducerIdError::File(_))));
    file.fail_at(None, false);
    assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST + 1000)));
}

#[tokio::test]
async fn wait_for_stalled_reservation_times_out() {
    let file = TestFile::new(0, 0);
    let ids = ProducerIds::start(&env(Sleeps::Advance), BrokerId(0), file.clone());
    assert_eq!(ids.next_id().await, Err(ProducerIdError::NotReady));
    // The reservation continues after the timeout, and the next caller uses its block.
    file.started
        .subscribe()
        .wait_for(|started| *started == 1)
        .await
        .unwrap();
    file.permits.add_permits(1);
    ids.reservations
        .clone()
        .wait_for(|reservation| reservation.number == 1)
        .await
        .unwrap();
    assert_eq!(ids.next_id().await, Ok(ProducerId(FIRST)));
}

#[tokio::test]
async fn exhausted_ids_and_stopped_service_return_errors() {
    let file = TestFile::new((1 << 40) - 999, 10);
    let ids = start(&file);
    let exhausted = IdBlockError::Exhausted((1 << 40) - 999);
    assert_eq!(
        ids.next_id().await,
        Err(ProducerIdError::Exhausted(exhausted))
    );
    assert_eq!(file.reserves(), 0);
    let (trigger, triggers) = mpsc::channel(1);
    drop(triggers);
    let stopped = ProducerIds {
        trigger,
        ..start(&file)
    };
    assert_eq!(stopped.next_id().await, Err(ProducerIdError::Stopped));
}

/// Takes up to 1950 IDs from a new allocator. Returns whether each was durable when allocated.
async fn allocate_until_crash(file: &Arc<TestFile>, seen: &mut BTreeSet<ProducerId>) -> bool {
    let ids = start(file);
    let mut durable = true;
    for _ in 0..1950 {
        let Ok(id) = ids.next_id().await else { break };
        durable &= id.0 - FIRST < file.durable();
        assert!(seen.insert(id), "{id:?} came twice");
    }
    durable
}

#[tokio::test]
async fn crash_never_causes_id_reuse() {
    // Allocating 1950 IDs takes one read and three reservations.
    for first in 0..5 {
        for second in 0..5 {
            for failed_write in [FailedWrite::NotApplied, FailedWrite::Applied] {
                let file = TestFile::new(0, 1000);
                let mut seen = BTreeSet::new();
                for fails_at in [
                    Some((first, failed_write)),
                    Some((second, failed_write)),
                    None,
                ] {
                    file.fail_at(fails_at, false);
                    assert!(
                        allocate_until_crash(&file, &mut seen).await,
                        "{first} {second} {failed_write:?}"
                    );
                }
                assert!(seen.len() >= 1950);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn threads_never_share_an_id() {
    let ids = Arc::new(ProducerIds::start(
        &Env::real(),
        BrokerId(0),
        TestFile::new(0, 100),
    ));
    let mut callers = JoinSet::new();
    for _ in 0..8 {
        let ids = ids.clone();
        callers.spawn(async move {
            let mut got = Vec::new();
            for _ in 0..600 {
                got.push(ids.next_id().await.unwrap());
            }
            got
        });
    }
    let got: Vec<ProducerId> = callers.join_all().await.concat();
    assert_eq!(got.len(), 4800);
    assert_eq!(got.into_iter().collect::<BTreeSet<_>>().len(), 4800);
}

#[cfg(feature = "planted-faults")]
#[tokio::test]
async fn planted_fault_allocates_id_before_block_is_durable() {
    store_adapter::fault::plant(Some(Fault::BlockBeforeDurable));
    let file = TestFile::new(0, 0);
    let id = start(&file).next_id().await;
    store_adapter::fault::plant(None);
    assert_eq!(id, Ok(ProducerId(FIRST)));
    assert_eq!(file.durable(), 0);
}
