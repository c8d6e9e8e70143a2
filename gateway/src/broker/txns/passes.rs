//! Periodic transaction tasks. They abort timed-out transactions, complete ("reconcile") prepared
//! ones, expire transactional IDs and save completed states. They also poll the shared files in
//! which brokers publish fenced producer epochs and queue markers for each other.
//!
//! A task may run concurrently with any request, because the coordinator rechecks each action.
//! Coordinator state loads by slot (a hash bucket of IDs), and prepared transactions are first
//! reconciled as soon as their slot is loaded.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coordinator::service::txns::Txns;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use store_adapter::runtime::BoxFuture;
use tokio::sync::Notify;

use super::QueuePasses;
use crate::broker::Broker;
use crate::broker::link::message::Hint;

/// Transactional IDs that one task processes concurrently.
const CONCURRENCY: usize = 64;
/// If no ID finishes for this long, the task leaves the running ones in the background.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Base of the reconcile backoff, which doubles before each wait, including the first.
const BACKOFF_BASE: Duration = Duration::from_millis(25);
/// Maximum reconcile backoff while slots are loading.
const LOADING_BACKOFF_MAX: Duration = Duration::from_millis(400);

/// Interval between pings to other brokers.
const PING: Duration = Duration::from_secs(2);

// The kinds of poll whose last success the admin API reports.
const FENCES: &str = "fences";
const MARKERS: &str = "markers";
const CONFIRMATIONS: &str = "confirmations";

/// IDs that a task is processing, including those still running from an earlier run.
type Busy = Arc<Mutex<BTreeSet<Arc<str>>>>;

/// Starts the tasks, which end at shutdown. They run independently, so none blocks another.
pub fn start_passes(broker: &Arc<Broker>, queues: QueuePasses) {
    let (config, wakes) = (broker.config(), broker.wakes());
    for kind in [FENCES, MARKERS, CONFIRMATIONS] {
        note_poll(broker, kind);
    }
    let by_clock = |interval| (interval, Arc::default());
    let busy = Busy::default();
    every(
        broker,
        "txn-reaper",
        by_clock(config.txn_reap_interval),
        move |broker| reap(broker, busy.clone()),
    );
    let busy = Busy::default();
    every(
        broker,
        "txn-expiry",
        by_clock(config.txn_expire_interval),
        move |broker| expire(broker, busy.clone()),
    );
    every(broker, "ping", by_clock(PING), ping);
    let poll = |wake: &Arc<Notify>| (config.txn_poll_interval, wake.clone());
    every(broker, "txn-fences", poll(&wakes.fences), poll_fences);
    let (polled, busy) = (queues.clone(), Busy::default());
    every(broker, "txn-settle", poll(&wakes.settle), move |broker| {
        poll_confirmations(broker, polled.clone(), busy.clone())
    });
    let polled = queues.clone();
    every(broker, "txn-receive", poll(&wakes.receive), move |broker| {
        receive(broker, polled.clone())
    });
    let interval = config.txn_reconcile_interval;
    let work = reconcile_loop(Arc::downgrade(broker), interval, queues);
    drop(spawn(broker, "txn-reconcile", work));
}

/// Completes prepared transactions: immediately at startup, since no client may retry them, and
/// then with backoff while any remain.
async fn reconcile_loop(broker: Weak<Broker>, interval: Duration, queues: QueuePasses) {
    let (mut loading, mut backoff) = (true, BACKOFF_BASE);
    let (mut next_sweep, busy) = (None, Busy::default());
    while let Some(broker) = broker.upgrade() {
        let clock = broker.env().clock.clone();
        // Check before reconciling, so that a slot that loads meanwhile gets another run.
        loading = loading && is_loading(&broker);
        reconcile(&broker, &busy).await;
        let now = clock.monotonic();
        // A sweep removes obsolete marker queue files. Delay the first, so that acknowledgments
        // from before startup are processed first.
        if !loading && now >= *next_sweep.get_or_insert(now + interval) {
            next_sweep = Some(now + interval);
            if let Err(error) = queues.queues.sweep(broker.txns()).await {
                tracing::warn!(%error, "failed to clean up marker queues");
            }
        }
        let has_unfinished = !broker.txns().unfinished().is_empty();
        backoff = match (loading, has_unfinished) {
            (true, _) => (backoff * 2).min(LOADING_BACKOFF_MAX).min(interval),
            (false, true) => (backoff * 2).min(interval),
            (false, false) => BACKOFF_BASE,
        };
        let wait = if loading || has_unfinished {
            backoff
        } else {
            interval
        };
        let (reread, wake) = (broker.txns().reread(), broker.wakes().reconcile.clone());
        drop(broker);
        tokio::select! {
            biased;
            () = reread => {}
            // This broker may have gained a slot.
            () = wake.notified() => loading = true,
            () = clock.sleep(wait) => {}
        }
    }
}

/// Whether any transaction slot or group slot is loading.
fn is_loading(broker: &Broker) -> bool {
    broker.txns().slots_loading() > 0 || broker.offsets().slots_loading() > 0
}

/// Spawns a task that is canceled at shutdown. The returned future completes when the task ends.
pub(crate) fn spawn(
    broker: &Arc<Broker>,
    name: &str,
    work: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    let stopped = broker.when_stopping();
    let task: BoxFuture<'static, ()> = Box::pin(async move {
        tokio::select! {
            biased;
            () = stopped => {}
            () = work => {}
        }
    });
    broker.env().runtime.spawn(name, task)
}

/// Calls `run` after each `interval`, or sooner when `wake` is signaled.
fn every<F>(
    broker: &Arc<Broker>,
    name: &str,
    (interval, wake): (Duration, Arc<Notify>),
    pass: impl Fn(Arc<Broker>) -> F + Send + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let weak: Weak<Broker> = Arc::downgrade(broker);
    let clock = broker.env().clock.clone();
    let task = spawn(broker, name, async move {
        loop {
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = clock.sleep(interval) => {}
            }
            let Some(broker) = weak.upgrade() else {
                return;
            };
            pass(broker).await;
        }
    });
    drop(task);
}

fn note_poll(broker: &Broker, kind: &'static str) {
    let now = broker.env().clock.monotonic();
    broker.wakes().polled.lock().insert(kind, now);
}

async fn ping(broker: Arc<Broker>) {
    if let Some(link) = broker.cluster_link() {
        link.ping().await;
    }
}

/// Aborts transactions that have exceeded their timeout.
async fn reap(broker: Arc<Broker>, busy: Busy) {
    let overdue = broker.txns().overdue(broker.env().clock.wall_ms());
    for_each_id(&broker, &busy, overdue, |txns, id| async move {
        match txns.reap(&id).await {
            Ok(true) => tracing::info!(%id, "aborted a timed-out transaction"),
            // Its client ended it first.
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%id, %error, "failed to abort a timed-out transaction; retrying");
            }
        }
    })
    .await;
}

/// Completes prepared transactions, and flushes the completed states to their slot files.
async fn reconcile(broker: &Arc<Broker>, busy: &Busy) {
    let txns = broker.txns();
    for_each_id(broker, busy, txns.unfinished(), |txns, id| async move {
        if let Err(error) = txns.reconcile(&id).await {
            tracing::debug!(%id, %error, "failed to complete a prepared transaction; retrying");
        }
    })
    .await;
    txns.flush();
}

/// Removes expired transactional IDs.
async fn expire(broker: Arc<Broker>, busy: Busy) {
    let expired = broker.txns().expired(broker.env().clock.wall_ms());
    for_each_id(&broker, &busy, expired, |txns, id| async move {
        if let Err(error) = txns.expire(&id).await {
            tracing::debug!(%id, %error, "failed to remove an expired transactional id; retrying");
        }
    })
    .await;
}

/// Polls for producer epochs that other brokers have fenced.
async fn poll_fences(broker: Arc<Broker>) {
    let uses = Arc::new(broker.txns().clone());
    match broker.fences().poll(uses).await {
        Ok(()) => note_poll(&broker, FENCES),
        Err(error) => tracing::warn!(%error, "failed to refresh the list of fenced producers"),
    }
}

/// Polls for acknowledgments of the markers queued for other brokers, and requeues markers whose
/// partition or group has moved.
async fn poll_confirmations(broker: Arc<Broker>, queues: QueuePasses, busy: Busy) {
    for_each_id(&broker, &busy, broker.txns().owed(), |txns, id| {
        let (queues, owners) = (queues.queues.clone(), queues.homes.clone());
        async move {
            let own = owners.broker();
            let settled = queues.settle(&txns, &id, own, |topic| owners.is_deleted(topic));
            settled.await;
        }
    })
    .await;
    note_poll(&broker, CONFIRMATIONS);
}

/// Polls for markers that other brokers queued for this one. Each producer gets its own task, so a
/// stalled partition does not block other producers.
async fn receive(broker: Arc<Broker>, queues: QueuePasses) {
    let (link, wake) = (
        broker.cluster_link().cloned(),
        broker.wakes().receive.clone(),
    );
    let done = move |id: &str| {
        let Some(link) = link else { return };
        if let Some((_, owner)) = link.node().view().assignment.txn_slot(id) {
            link.hint(owner.broker, Hint::Done);
        }
        // A poll may have skipped the producer's next entry meanwhile.
        wake.notify_one();
    };
    match queues.receive_then(done).await {
        Ok(received) => {
            note_poll(&broker, MARKERS);
            for work in received {
                drop(spawn(&broker, "txn-received", work));
            }
        }
        Err(error) => tracing::warn!(%error, "failed to read markers queued by other brokers"),
    }
}

/// Runs `work` for each ID, with bounded concurrency. A slow ID continues in the background, and
/// later runs skip it until it finishes.
async fn for_each_id<F>(
    broker: &Arc<Broker>,
    busy: &Busy,
    ids: Vec<Arc<str>>,
    work: impl Fn(Txns, Arc<str>) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let clock = broker.env().clock.clone();
    let mut ids = ids.into_iter();
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < CONCURRENCY
            && let Some(id) = ids.next()
        {
            if !busy.lock().insert(id.clone()) {
                continue;
            }
            let (work, busy) = (work(broker.txns().clone(), id.clone()), busy.clone());
            running.push(spawn(broker, "txn-pass", async move {
                work.await;
                busy.lock().remove(&id);
            }));
        }
        tokio::select! {
            biased;
            one = running.next() => {
                if one.is_none() {
                    return;
                }
            }
            () = clock.sleep(STALL_TIMEOUT) => running.clear(),
        }
    }
}
