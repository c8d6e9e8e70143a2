//! One task for the session and rebalance timeouts of all groups, so a heartbeat needs no timer.
//!
//! A group has at most one queue entry: its earliest deadline since it last fired. If the deadline
//! has moved later by then, the group is queued again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use store_adapter::runtime::Env;
use tokio::sync::Notify;

use super::{CellState, GroupCell, Groups, Shared};
use crate::machine::group::consumer::ConsumerGroup;

/// Fires group deadlines until the service is dropped.
pub(super) async fn run(env: Env, shared: Weak<Shared>, wake: Arc<Notify>) {
    loop {
        let wait = match shared.upgrade() {
            Some(shared) => Groups { shared }.fire_due_deadlines(),
            None => return,
        };
        let Some(wait) = wait else {
            wake.notified().await;
            continue;
        };
        tokio::select! {
            biased;
            () = wake.notified() => {}
            () = env.clock.sleep(wait) => {}
        }
    }
}

impl Groups {
    /// Queues the group's next deadline. An earlier entry stays until it fires, so a heartbeat does
    /// not touch the queue.
    pub(super) fn schedule_deadline(&self, cell: &GroupCell, state: &mut CellState) {
        let consumer = state
            .consumer
            .as_ref()
            .and_then(ConsumerGroup::next_deadline);
        let next = consumer.or(state.classic.next_deadline());
        let Some(next) = next.into_iter().chain(state.share_timers.next()).min() else {
            return;
        };
        if state.queued_deadline.is_some_and(|queued| queued <= next) {
            return;
        }
        let mut deadlines = self.shared.deadlines.lock();
        if let Some(queued) = state.queued_deadline.replace(next) {
            deadlines.remove(&(queued, Arc::clone(cell.id())));
        }
        deadlines.insert((next, Arc::clone(cell.id())));
        let first = deadlines.first().map(|(deadline, _)| *deadline);
        drop(deadlines);
        if first == Some(next) {
            self.shared.deadline_changed.notify_one();
        }
    }

    /// Fires all due deadlines, and returns the time until the next one.
    fn fire_due_deadlines(&self) -> Option<Duration> {
        loop {
            let now = self.now();
            let due = {
                let mut deadlines = self.shared.deadlines.lock();
                let (deadline, _) = deadlines.first()?;
                if *deadline > now.mono_ms {
                    return Some(Duration::from_millis(*deadline - now.mono_ms));
                }
                deadlines.pop_first()
            };
            let (deadline, group) = due?;
            let Some(cell) = self.cell(&group) else {
                continue;
            };
            let mut state = cell.lock();
            if state.queued_deadline != Some(deadline) {
                continue;
            }
            state.queued_deadline = None;
            state.expire_share_members(&group, now);
            let effects =
                match self.with_consumer_group(&group, &mut state, now, ConsumerGroup::on_deadline)
                {
                    Some(((), effects)) => effects,
                    None => state.classic.on_deadline(&self.shared.config.classic, now),
                };
            self.apply_decision(&cell, &mut state, effects);
        }
    }
}
