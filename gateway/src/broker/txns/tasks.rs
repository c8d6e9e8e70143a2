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

use super::MarkerQueuePoller;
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
const PING_INTERVAL: Duration = Duration::from_secs(2);

// The kinds of poll whose last success the admin API reports.
const FENCES: &str = "fences";
const MARKERS: &str = "markers";
const CONFIRMATIONS: &str = "confirmations";

/// IDs that a task is processing, including those still running from an earlier run.
type InFlightIds = Arc<Mutex<BTreeSet<Arc<str>>>>;

/// Starts the tasks, which end at shutdown. They run independently, so none blocks another.
pub fn start_txn_tasks(broker: &Arc<Broker>, queues: MarkerQueuePoller) {
    let (config, wakeups) = (broker.config(), broker.wakeups());
    for kind in [FENCES, MARKERS, CONFIRMATIONS] {
        record_poll(broker, kind);
    }
    let timer_only = |interval| (interval, Arc::default());
    let in_flight = InFlightIds::default();
    spawn_periodic(
        broker,
        "txn-reaper",
        timer_only(config.txn_reap_interval),
        move |broker| abort_timed_out(broker, in_flight.clone()),
    );
    let in_flight = InFlightIds::default();
    spawn_periodic(
        broker,
        "txn-expiry",
        timer_only(config.txn_expire_interval),
        move |broker| expire(broker, in_flight.clone()),
    );
    spawn_periodic(broker, "ping", timer_only(PING_INTERVAL), ping);
    let poll = |wake: &Arc<Notify>| (config.txn_poll_interval, wake.clone());
    spawn_periodic(broker, "txn-fences", poll(&wakeups.fences), poll_fences);
    let (poller, in_flight) = (queues.clone(), InFlightIds::default());
    spawn_periodic(
        broker,
        "txn-confirmations",
        poll(&wakeups.confirmations),
        move |broker| poll_confirmations(broker, poller.clone(), in_flight.clone()),
    );
    let poller = queues.clone();
    spawn_periodic(
        broker,
        "txn-receive",
        poll(&wakeups.markers),
        move |broker| poll_markers(broker, poller.clone()),
    );
    let interval = config.txn_reconcile_interval;
    let work = reconcile_loop(Arc::downgrade(broker), interval, queues);
    drop(spawn(broker, "txn-reconcile", work));
}

/// Completes prepared transactions: immediately at startup, since no client may retry them, and
/// then with backoff while any remain.
async fn reconcile_loop(broker: Weak<Broker>, interval: Duration, queues: MarkerQueuePoller) {
    let (mut loading, mut backoff) = (true, BACKOFF_BASE);
    let (mut next_sweep, in_flight) = (None, InFlightIds::default());
    while let Some(broker) = broker.upgrade() {
        let clock = broker.env().clock.clone();
        // Check before reconciling, so that a slot that loads meanwhile gets another run.
        loading = loading && is_loading(&broker);
        reconcile(&broker, &in_flight).await;
        let now = clock.monotonic();
        // A sweep removes obsolete marker queue files. Delay the first, so that acknowledgments
        // from before startup are processed first.
        if !loading && now >= *next_sweep.get_or_insert(now + interval) {
            next_sweep = Some(now + interval);
            if let Err(error) = queues.queues.remove_obsolete(broker.txns()).await {
                tracing::warn!(%error, "failed to clean up marker queues");
            }
        }
        let has_unfinished = !broker.txns().prepared_ids().is_empty();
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
        let (slot_reloaded, wake) = (
            broker.txns().wait_for_reload(),
            broker.wakeups().reconcile.clone(),
        );
        drop(broker);
        tokio::select! {
            biased;
            () = slot_reloaded => {}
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
fn spawn_periodic<F>(
    broker: &Arc<Broker>,
    name: &str,
    (interval, wake): (Duration, Arc<Notify>),
    run: impl Fn(Arc<Broker>) -> F + Send + 'static,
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
            run(broker).await;
        }
    });
    drop(task);
}

fn record_poll(broker: &Broker, kind: &'static str) {
    let now = broker.env().clock.monotonic();
    broker.wakeups().last_polls.lock().insert(kind, now);
}

async fn ping(broker: Arc<Broker>) {
    if let Some(link) = broker.cluster_link() {
        link.ping().await;
    }
}

/// Aborts transactions that have exceeded their timeout.
async fn abort_timed_out(broker: Arc<Broker>, in_flight: InFlightIds) {
    let overdue = broker.txns().timed_out_ids(broker.env().clock.wall_ms());
    for_each_id(&broker, &in_flight, overdue, |txns, id| async move {
        match txns.abort_if_timed_out(&id).await {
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
async fn reconcile(broker: &Arc<Broker>, in_flight: &InFlightIds) {
    let txns = broker.txns();
    for_each_id(
        broker,
        in_flight,
        txns.prepared_ids(),
        |txns, id| async move {
            if let Err(error) = txns.reconcile(&id).await {
                tracing::debug!(%id, %error, "failed to complete a prepared transaction; retrying");
            }
        },
    )
    .await;
    txns.flush();
}

/// Removes expired transactional IDs.
async fn expire(broker: Arc<Broker>, in_flight: InFlightIds) {
    let expired = broker.txns().expired_ids(broker.env().clock.wall_ms());
    for_each_id(&broker, &in_flight, expired, |txns, id| async move {
        if let Err(error) = txns.expire(&id).await {
            tracing::debug!(%id, %error, "failed to remove an expired transactional id; retrying");
        }
    })
    .await;
}

/// Polls for producer epochs that other brokers have fenced.
async fn poll_fences(broker: Arc<Broker>) {
    let txns = Arc::new(broker.txns().clone());
    match broker.fences().poll(txns).await {
        Ok(()) => record_poll(&broker, FENCES),
        Err(error) => tracing::warn!(%error, "failed to refresh the list of fenced producers"),
    }
}

/// Polls for acknowledgments of the markers queued for other brokers, and requeues markers whose
/// partition or group has moved.
async fn poll_confirmations(
    broker: Arc<Broker>,
    queues: MarkerQueuePoller,
    in_flight: InFlightIds,
) {
    for_each_id(
        &broker,
        &in_flight,
        broker.txns().ids_with_pending_markers(),
        |txns, id| {
            let (queues, owners) = (queues.queues.clone(), queues.homes.clone());
            async move {
                let local_id = owners.broker();
                let check =
                    queues.reconcile(&txns, &id, local_id, |topic| owners.is_deleted(topic));
                check.await;
            }
        },
    )
    .await;
    record_poll(&broker, CONFIRMATIONS);
}

/// Polls for markers that other brokers queued for this one. Each producer gets its own task, so a
/// stalled partition does not block other producers.
async fn poll_markers(broker: Arc<Broker>, queues: MarkerQueuePoller) {
    let (link, wake) = (
        broker.cluster_link().cloned(),
        broker.wakeups().markers.clone(),
    );
    let on_acknowledged = move |id: &str| {
        let Some(link) = link else { return };
        if let Some((_, owner)) = link.node().view().assignment.txn_slot(id) {
            // Notify the coordinator that its markers are written, ahead of its next poll.
            link.hint(owner.broker, Hint::Done);
        }
        // A poll may have skipped the producer's next entry meanwhile.
        wake.notify_one();
    };
    match queues.receive_then(on_acknowledged).await {
        Ok(received) => {
            record_poll(&broker, MARKERS);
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
    in_flight: &InFlightIds,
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
            if !in_flight.lock().insert(id.clone()) {
                continue;
            }
            let (work, in_flight) = (work(broker.txns().clone(), id.clone()), in_flight.clone());
            running.push(spawn(broker, "txn-task", async move {
                work.await;
                in_flight.lock().remove(&id);
            }));
        }
        tokio::select! {
            biased;
            finished = running.next() => {
                if finished.is_none() {
                    return;
                }
            }
            () = clock.sleep(STALL_TIMEOUT) => running.clear(),
        }
    }
}
