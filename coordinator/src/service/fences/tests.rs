//! Tests of the fence service, over fake files with injected failures.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use tokio::sync::Notify;

use super::*;

#[derive(Debug, Default)]
struct Fake {
    own: Mutex<FencesFile>,
    others: Mutex<Vec<(BrokerId, Arc<FencesFile>)>>,
    writes: Mutex<Vec<usize>>,
    /// Failures for the next writes; `true` if the write is applied despite the error.
    failures: Mutex<Vec<bool>>,
    /// If set, the next write waits for this notification.
    hold: Mutex<Option<Arc<Notify>>>,
}

impl FenceFiles for Fake {
    fn own(&self) -> BoxFuture<'_, Result<FencesFile, FenceFileError>> {
        let own = self.own.lock().clone();
        Box::pin(std::future::ready(Ok(own)))
    }

    fn replace<'a>(&'a self, file: &'a FencesFile) -> BoxFuture<'a, Result<(), FenceFileError>> {
        Box::pin(async move {
            let hold = self.hold.lock().take();
            if let Some(hold) = hold {
                hold.notified().await;
            }
            let failure = self.failures.lock().pop();
            if failure != Some(false) {
                *self.own.lock() = file.clone();
            }
            self.writes.lock().push(file.fences.len());
            match failure {
                Some(_) => Err(FenceFileError::Unavailable("injected".to_owned())),
                None => Ok(()),
            }
        })
    }

    fn others(&self) -> BoxFuture<'_, Vec<(BrokerId, Arc<FencesFile>)>> {
        let others = self.others.lock().clone();
        Box::pin(std::future::ready(others))
    }
}

fn fence(pid: i64, epoch: i16) -> Fence {
    Fence {
        pid: ProducerId(pid),
        epoch: ProducerEpoch(epoch),
    }
}

fn stale(fences: &Fences, pid: i64, epoch: i16) -> bool {
    let table = fences.table();
    table.is_stale(ProducerId(pid), ProducerEpoch(epoch))
}

const DAY_MS: i64 = 86_400_000;

fn start(files: &Arc<Fake>) -> Fences {
    Fences::start(&Env::real(), files.clone(), DAY_MS)
}

#[tokio::test]
async fn published_fence_takes_effect_and_survives_restart() {
    let files = Arc::new(Fake::default());
    let fences = start(&files);
    assert!(!stale(&fences, 7, 0));
    fences.publish(vec![fence(7, 3)]).await.unwrap();
    assert!(stale(&fences, 7, 2) && !stale(&fences, 7, 3) && !stale(&fences, 8, 0));
    assert!(!stale(&fences, -1, -1));
    // A fence with a lower epoch changes nothing and causes no write.
    fences.publish(vec![fence(7, 2)]).await.unwrap();
    assert!(stale(&fences, 7, 2));
    assert_eq!(*files.writes.lock(), [1]);
    // Fences survive a restart, and those of other brokers apply too.
    let later = FencesFile {
        fences: BTreeMap::from([(7, 5), (9, 1)]),
        ..FencesFile::default()
    };
    files.others.lock().push((BrokerId(1), Arc::new(later)));
    let restarted = start(&files);
    assert!(!stale(&restarted, 7, 2));
    restarted.load().await.unwrap();
    assert!(stale(&restarted, 7, 4) && !stale(&restarted, 7, 5) && stale(&restarted, 9, 0));
    let listed = restarted.table().list();
    assert_eq!(listed, [fence(7, 5), fence(9, 1)]);
}

#[tokio::test]
async fn fence_takes_effect_only_after_a_successful_write() {
    for applied in [false, true] {
        let files = Arc::new(Fake::default());
        let fences = start(&files);
        files.failures.lock().push(applied);
        fences.publish(vec![fence(7, 3)]).await.unwrap_err();
        assert!(!stale(&fences, 7, 2));
        // The file is rewritten even if it already has the fence, because the sync may have failed.
        fences.publish(vec![fence(7, 3)]).await.unwrap();
        assert!(stale(&fences, 7, 2));
        assert_eq!(*files.writes.lock(), [1, 1]);
    }
}

#[tokio::test]
async fn ready_fails_until_a_write_succeeds() {
    let files = Arc::new(Fake::default());
    let fences = start(&files);
    FenceSink::ready(&fences).await.unwrap();
    *files.failures.lock() = vec![false, false];
    fences.publish(vec![fence(7, 3)]).await.unwrap_err();
    // The first readiness check retries the write, which fails again.
    FenceSink::ready(&fences).await.unwrap_err();
    FenceSink::ready(&fences).await.unwrap();
    fences.publish(vec![fence(7, 3)]).await.unwrap();
    assert!(stale(&fences, 7, 2));
}

#[tokio::test]
async fn oldest_fences_are_dropped_at_the_limit() {
    let files = Arc::new(Fake::default());
    let fences = Fences::start_bounded(&Env::real(), files.clone(), DAY_MS, 16);
    for pid in 0..100 {
        fences.publish(vec![fence(pid, 1)]).await.unwrap();
        assert!(stale(&fences, pid, 0));
    }
    let most = files.writes.lock().iter().copied().max();
    assert_eq!(most, Some(16));
    fences.load().await.unwrap();
    assert_eq!(fences.table().list().len(), files.own.lock().fences.len());
    assert!(stale(&fences, 99, 0) && !stale(&fences, 0, 0));
}

#[tokio::test]
async fn concurrent_publishes_share_a_write() {
    let files = Arc::new(Fake::default());
    let fences = start(&files);
    let hold = Arc::new(Notify::new());
    *files.hold.lock() = Some(hold.clone());
    let mut waiting = Vec::new();
    for pid in 0..50 {
        let (sink, published) = (fences.clone(), oneshot::channel());
        let (sender, receiver) = published;
        let task = async move { drop(sender.send(sink.publish(vec![fence(pid, 1)]).await)) };
        drop(Env::real().runtime.spawn("publish", Box::pin(task)));
        waiting.push(receiver);
        // Queue every request before the held write is released.
        tokio::task::yield_now().await;
    }
    hold.notify_one();
    for receiver in waiting {
        receiver.await.unwrap().unwrap();
    }
    let writes = files.writes.lock().len();
    assert!(writes <= 3, "{writes} writes");
    assert!((0..50).all(|pid| stale(&fences, pid, 0)));
}

#[tokio::test]
async fn fences_expire_with_their_producer_ids() {
    let files = Arc::new(Fake::default());
    {
        let mut own = files.own.lock();
        own.raise(7, 3, 1_000);
        let now_ms = Env::real().clock.wall_ms();
        own.raise(8, 3, now_ms);
    }
    let fences = start(&files);
    fences.poll(uses([])).await.unwrap();
    assert!(!stale(&fences, 7, 2) && stale(&fences, 8, 2));
    assert!(!files.own.lock().fences.contains_key(&7));
}

/// Fixed last-use times of producer IDs; `None` if they are unknown.
#[derive(Debug)]
struct Uses(Option<BTreeMap<ProducerId, i64>>);

impl LastUse for Uses {
    fn last_use(&self, producers: &BTreeSet<ProducerId>) -> Option<BTreeMap<ProducerId, i64>> {
        let mut known = self.0.clone()?;
        known.retain(|pid, _| producers.contains(pid));
        Some(known)
    }
}

fn uses<const N: usize>(known: [(i64, i64); N]) -> Arc<Uses> {
    let known = known.map(|(pid, at_ms)| (ProducerId(pid), at_ms));
    Arc::new(Uses(Some(known.into())))
}

#[tokio::test]
async fn fence_expiry_counts_from_last_producer_use() {
    let files = Arc::new(Fake::default());
    let now_ms = Env::real().clock.wall_ms();
    for pid in 7..=9 {
        files.own.lock().raise(pid, 3, now_ms - 3 * DAY_MS);
    }
    let fences = start(&files);
    // No fence expires while the last-use times are unknown.
    fences.load().await.unwrap();
    fences.poll(Arc::new(Uses(None))).await.unwrap();
    assert!((7..=9).all(|pid| stale(&fences, pid, 2)));
    // Producer 7 is active, 8 has been idle for too long, and 9 has no transactional ID.
    let known = uses([(7, now_ms), (8, now_ms - 2 * DAY_MS)]);
    fences.poll(known).await.unwrap();
    assert!(stale(&fences, 7, 2) && !stale(&fences, 8, 2) && !stale(&fences, 9, 2));
    let left: Vec<i64> = files.own.lock().fences.keys().copied().collect();
    assert_eq!(left, [7]);
    // The last use of producer 7 was recorded, so it need not be reported again.
    fences.poll(uses([])).await.unwrap();
    assert!(stale(&fences, 7, 2));
}
