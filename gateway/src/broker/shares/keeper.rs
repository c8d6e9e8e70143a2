//! The task that keeps one share group's windows: it expires locks, sends changes to the
//! coordinator, and discards the windows that are idle or failed to be stored.
//!
//! One request is in flight at a time, and all changes that are made meanwhile share the next.

use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::group::share::{Rules, Update, Updated, Window};
use coordinator::service::groups::Route;
use tokio::sync::oneshot;

use super::{Broker, Group, Key, ShareError, courier};
use crate::broker::link::message::{Request, Response};

/// No lock is shorter, so the keeper sees each one before it expires.
const TICK_MS: u64 = 1_000;
/// How often tokens are checked, because a reset does not notify the leader.
const CHECK_INTERVAL_MS: u64 = 5_000;
const IDLE_MS: u64 = 60_000;
/// Long enough for the coordinator to move.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

type Waiters = Vec<oneshot::Sender<Result<(), ShareError>>>;

#[derive(Default)]
struct Keeper {
    id: Arc<str>,
    /// Numbers the saves.
    seq: u64,
    next_tick_ms: u64,
    next_check_ms: u64,
}

/// Creates a group, whose keeper runs until it has no windows.
pub(super) fn start(broker: &Arc<Broker>, id: &Arc<str>) -> Group {
    let (group, mut keeper) = (Group::default(), Keeper::default());
    keeper.id = id.clone();
    let (weak, wake) = (Arc::downgrade(broker), group.wake_keeper.clone());
    let task = async move {
        while let Some(broker) = weak.upgrade() {
            if keeper.run_once(&broker).await.is_none() {
                return;
            }
            let wait_ms = keeper
                .next_tick_ms
                .saturating_sub(broker.groups.now().mono_ms);
            let tick = broker.env.clock.sleep(Duration::from_millis(wait_ms));
            drop(broker);
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = tick => {}
            }
        }
    };
    drop(broker.env.runtime.spawn("share-keeper", Box::pin(task)));
    group
}

impl Keeper {
    /// Returns `None` once it has removed the group.
    async fn run_once(&mut self, broker: &Arc<Broker>) -> Option<()> {
        let id = &self.id.clone();
        let (rules, now_ms) = (broker.groups.share_rules(id), broker.groups.now().mono_ms);
        let (updates, waiters) =
            self.plan(broker.shares.lock().groups.get_mut(id)?, &rules, now_ms);
        let mut results = tokio::select! {
            biased;
            results = send(broker, id, &updates) => results.into_iter(),
            () = broker.env.clock.sleep(UPDATE_TIMEOUT) => {
                tracing::warn!(group = %id, "failed to store a share group's progress in time");
                Vec::new().into_iter()
            }
        };
        let groups = &mut broker.shares.lock().groups;
        let group = groups.get_mut(id)?;
        for ((key, update), waiters) in updates.iter().zip(waiters) {
            let result = results.next();
            if result.is_none() && waiters.is_empty() && matches!(update, Update::Check(_)) {
                // The window has nothing unsaved, so its locks can outlast the coordinator.
                continue;
            }
            let outcome = group.apply(*key, result);
            for waiter in waiters {
                // The request may have been dropped.
                waiter.send(outcome).unwrap_or_default();
            }
        }
        if !group.has_courier && group.dead_letters() > 0 {
            group.has_courier = true;
            let task = Box::pin(courier::run(Arc::downgrade(broker), id.clone()));
            drop(broker.env.runtime.spawn("share-courier", task));
        }
        if group.partitions.is_empty() && !group.has_courier {
            groups.remove(id);
            return None;
        }
        Some(())
    }

    /// The updates that are due, and the requests that wait for each.
    fn plan(
        &mut self,
        group: &mut Group,
        rules: &Rules,
        now_ms: u64,
    ) -> (Vec<(Key, Update)>, Vec<Waiters>) {
        if now_ms >= self.next_tick_ms {
            group.release(|_, deadline| deadline <= now_ms, rules);
            let windows = group.partitions.values().flat_map(|it| &it.open);
            self.next_tick_ms = windows
                .filter_map(|it| it.1.next_expiry())
                .fold(now_ms + TICK_MS, u64::min);
        }
        let checks_all = now_ms >= self.next_check_ms;
        if checks_all {
            self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        }
        self.seq += 1;
        let (mut planned, count) = (Vec::new(), group.partitions.len());
        group.partitions.retain(|key, it| {
            if checks_all
                && it
                    .open
                    .as_mut()
                    .is_some_and(|it| std::mem::take(&mut it.1.has_given_up))
            {
                let (group, topic, partition) = (&*self.id, &**it.log.topic(), key.1);
                tracing::warn!(
                    group,
                    topic,
                    partition,
                    "archived records at the delivery limit"
                );
            }
            let update = match &mut it.open {
                None if it.log.is_closed() => return false,
                None => Update::Open(it.proposed_start),
                Some((token, window)) => match window.take_unsaved() {
                    Some(progress) => Update::Save(*token, self.seq, progress.into()),
                    None if it.log.is_closed() => return false,
                    None if checks_all || !it.waiters.is_empty() => Update::Check(*token),
                    None => {
                        return now_ms < it.used_ms + IDLE_MS
                            || window.next_expiry().is_some()
                            || window.dead_letters().next().is_some();
                    }
                },
            };
            planned.push(((*key, update), std::mem::take(&mut it.waiters)));
            true
        });
        if group.partitions.len() < count {
            group.changed.send_replace(());
        }
        planned.into_iter().unzip()
    }
}

impl Group {
    /// Applies the result of an update. A window that may differ from the stored one is discarded.
    fn apply(&mut self, key: Key, result: Option<Updated>) -> Result<(), ShareError> {
        let error = match (result, self.partitions.get_mut(&key)) {
            (Some(Updated::Opened(token, progress)), Some(partition)) => {
                partition.open = Some((token, Window::new(&progress)));
                return Ok(());
            }
            (Some(Updated::Saved), _) => return Ok(()),
            (Some(Updated::NoGroup), _) => ShareError::Unknown,
            (Some(Updated::Full), _) => ShareError::Full,
            _ => ShareError::Lost,
        };
        self.partitions.remove(&key);
        self.changed.send_replace(());
        Err(error)
    }
}

/// Retries until the group's coordinator has the results.
async fn send(broker: &Broker, id: &Arc<str>, updates: &[(Key, Update)]) -> Vec<Updated> {
    loop {
        let results = match (broker.groups.route(id), broker.cluster_link()) {
            _ if updates.is_empty() => Some(Vec::new()),
            // The coordinator may be of a release that would close the connection.
            _ if !broker.has_share_groups() => Some(Vec::new()),
            (Route::Broker(owner), Some(link)) => {
                let request = Request::Share(id.clone(), updates.to_vec());
                match link.call(owner, &request, UPDATE_TIMEOUT).await {
                    Ok(Response::Share(results)) => results,
                    _ => None,
                }
            }
            _ => broker.groups.update_share(id, updates).await,
        };
        if results.is_some() || broker.is_stopping() {
            return results.unwrap_or_default();
        }
        broker.env.clock.sleep(RETRY_BACKOFF).await;
    }
}
