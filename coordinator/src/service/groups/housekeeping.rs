//! Background work on offsets: purges deleted topics, expires offsets and retries failed I/O.
//!
//! It runs as an I/O task because it scans every offset, one group at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use store_adapter::runtime::Env;
use tokio::sync::watch;
use uuid::Uuid;

use super::offsets::{is_stable, is_topic_deleted, membership};
use super::writers::WriteQueue;
use super::{CellState, Groups};
use crate::machine::group::classic::ClassicState;
use crate::machine::group::offsets::Retention;
use crate::service::metadata::view::{ClusterView, TopicIndex};

/// The task that maintains offsets.
#[derive(Debug)]
pub(super) struct Housekeeper {
    pub(super) env: Env,
    pub(super) groups: Groups,
    pub(super) queue: Arc<WriteQueue>,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
}

/// The reason that the task woke up.
enum WakeReason {
    RetryScheduled,
    ViewChanged,
    Interval,
}

impl Housekeeper {
    /// Runs until the queue is closed or the cluster node is dropped.
    pub(super) async fn run(mut self) {
        let clock = Arc::clone(&self.env.clock);
        let interval = self.groups.config().offsets.retention_check_interval;
        let mut topics = Arc::clone(&self.view.borrow_and_update().topics);
        let mut next_check = clock.monotonic() + interval;
        let mut next_retry: Option<Duration> = None;
        while !self.queue.is_closed() {
            let now = clock.monotonic();
            if next_retry.is_some_and(|at| at <= now) {
                next_retry = self.queue.queue_due_retries(now);
            }
            if next_check <= now {
                next_check = now + interval;
                self.check_retention();
                (self.groups.shared.views).drop_idle(self.groups.now().mono_ms);
            }
            let wait = next_retry
                .map_or(next_check, |at| at.min(next_check))
                .saturating_sub(now);
            let reason = tokio::select! {
                biased;
                () = self.queue.retry_scheduled.notified() => WakeReason::RetryScheduled,
                changed = self.view.changed() => match changed {
                    Ok(()) => WakeReason::ViewChanged,
                    Err(_) => return,
                },
                () = clock.sleep(wait) => WakeReason::Interval,
            };
            match reason {
                WakeReason::RetryScheduled => {
                    next_retry = self.queue.queue_due_retries(clock.monotonic());
                }
                WakeReason::ViewChanged => {
                    let current = Arc::clone(&self.view.borrow_and_update().topics);
                    self.topics_changed(&topics, &current);
                    topics = current;
                }
                WakeReason::Interval => {}
            }
        }
    }

    /// Drops the offsets of topics that were deleted between two cluster views.
    fn topics_changed(&self, before: &TopicIndex, current: &TopicIndex) {
        let deleted: BTreeSet<(Arc<str>, Uuid)> = before
            .iter()
            .filter(|topic| current.by_id(topic.id).is_none() && current.is_deleted(topic.id))
            .map(|topic| (Arc::clone(&topic.name), topic.id))
            .collect();
        if deleted.is_empty() {
            return;
        }
        let names: BTreeSet<&str> = deleted.iter().map(|(name, _)| &**name).collect();
        self.for_each_group(|group, state, _| {
            state.forget_deleted(group, |id| current.is_deleted(id));
            // Older volumes store no topic ID, so their offsets are matched by name.
            let purged = state.offsets.book.purge(|name, id| match id {
                Some(id) => names.contains(name) && deleted.contains(&(name.into(), id)),
                None => names.contains(name),
            });
            log_deferred(purged.err());
        });
    }

    /// The retention check: expires offsets, and unloads groups without members or offsets.
    fn check_retention(&self) {
        let config = self.groups.config().offsets.clone();
        let topics = Arc::clone(&self.view.borrow().topics);
        let mut unused = Vec::new();
        self.for_each_group(|group, state, now_ms| {
            // Skip a group whose file must first be read or rewritten.
            if state.offsets.check_ready().is_err() {
                return;
            }
            let purged = state
                .offsets
                .book
                .purge(|name, id| is_topic_deleted(&topics, name, id));
            log_deferred(purged.err());
            state.forget_deleted(group, |id| topics.is_deleted(id));
            state.store_members();
            expire(state, now_ms, config.retention_ms);
            // Transaction outcomes are kept to reject late commits, until the producer ID expires.
            let cutoff_ms = now_ms.saturating_sub(config.producer_id_expiration_ms);
            state.offsets.book.forget_decisions(cutoff_ms);
            log_deferred(state.offsets.book.expire_tombstones(now_ms).err());
            if state.is_unused() {
                unused.push(Arc::clone(group));
            }
        });
        for group in unused {
            if self.groups.unload_if_idle(&group) {
                tracing::debug!(%group, "unloaded a group with no members or offsets");
            }
        }
    }

    /// Calls `visit` with each group's ID, its locked state and the wall-clock time in ms. Then
    /// queues a write of any change that `visit` made to the offsets (`offsets.book`).
    fn for_each_group(&self, mut visit: impl FnMut(&Arc<str>, &mut CellState, i64)) {
        let now = self.groups.now();
        for cell in self.groups.cells() {
            let mut state = cell.lock();
            if state.is_unloaded {
                continue;
            }
            // After a deadline, stop waiting for the previous coordinator's members to rejoin.
            state.expire_rejoin_wait(now);
            visit(cell.id(), &mut state, now.wall_ms);
            self.groups.update_budgets(&cell, &mut state);
            if state.offsets.try_mark_queued() {
                self.queue.push(Arc::clone(&cell));
            }
        }
    }
}

/// Removes a group's expired offsets. As for Kafka's classic groups (KIP-211), the rule depends on
/// its state: `Simple` is a group that never had members, and nothing expires while it is
/// `Changing`.
fn expire(state: &mut CellState, now_ms: i64, period_ms: i64) {
    let knows_subscriptions = state.classic.knows_subscriptions();
    let topics = state.offsets.book.working().committed().keys();
    let subscribed: BTreeSet<Arc<str>> = topics
        .filter(|topic| state.is_subscribed_to(topic))
        .cloned()
        .collect();
    let members = membership(state);
    let retention = match (state.reported_state(), members.protocol_type) {
        // A KIP-848 group with members.
        _ if state.has_consumers() => Retention::Stable(Some(&subscribed)),
        (ClassicState::Empty, Some(_)) => match members.empty_since_ms {
            Some(since) => Retention::EmptySince(since),
            None => Retention::Changing,
        },
        (ClassicState::Empty, None) => Retention::Simple,
        _ if is_stable(state) && state.classic.uses_consumer_protocol() => {
            Retention::Stable(knows_subscriptions.then_some(&subscribed))
        }
        _ => Retention::Changing,
    };
    match state.offsets.book.expire(now_ms, period_ms, retention) {
        Ok(Some(_)) => tracing::info!("removed expired offsets of a group"),
        Ok(None) => {}
        Err(error) => log_deferred(Some(error)),
    }
}

/// Logs a cleanup failure. The next retention check retries it.
fn log_deferred(error: Option<crate::machine::group::offsets::PrepareError>) {
    if let Some(error) = error {
        tracing::debug!(%error, "offset cleanup deferred to the next check");
    }
}
