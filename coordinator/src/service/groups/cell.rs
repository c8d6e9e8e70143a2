//! One group in memory: its membership, its offsets, and its requests that await a response. The
//! offsets and the membership are stored in one file, whose changes `offsets.book` tracks.
//!
//! A cell's lock is held for one decision, never across an await or a write. The lock order is: map
//! of cells, cell, deadline queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::offset_state::OffsetState;
use super::offsets::membership;
use crate::machine::group::classic::{
    ClassicGroup, ClassicState, DelayedResponse, Effects, GroupEvent, Token,
};
use crate::machine::group::classic::{JoinReply, JoinSuccess, SyncReply, SyncSuccess};
use crate::machine::group::consumer::{ConsumerGroup, Roster};
use crate::machine::group::offsets::{Change, PrepareError};
use crate::machine::group::timers::Timers;
use crate::machine::group::{GroupError, Now};
use crate::machine::txn::Traces;

/// How long a loaded group waits for members that its file does not list. They send a heartbeat
/// every third of their session timeout, which is 45 s by Kafka's default.
pub(super) const REJOIN_WAIT_MS: u64 = 60_000;

/// A group's ID and its in-memory state, under one lock.
#[derive(Debug)]
pub struct GroupCell {
    id: Arc<str>,
    state: Mutex<CellState>,
}

/// The state that a cell's lock protects.
#[derive(Debug)]
pub struct CellState {
    /// Classic membership. It is empty in a consumer group.
    pub classic: ClassicGroup,
    /// Membership of a consumer group or a streams group.
    pub(super) consumer: Option<ConsumerGroup>,
    /// The session timeouts of a share group's members.
    pub(super) share_timers: Timers<Arc<str>>,
    /// The group's offsets and the state of its file.
    pub offsets: OffsetState,
    /// Pending requests: at most one JoinGroup and one SyncGroup per member.
    pending_requests: BTreeMap<Token, PendingRequest>,
    /// The deadline under which the group is queued, in monotonic milliseconds.
    pub(super) queued_deadline: Option<u64>,
    /// The deadline for the previous coordinator's members to rejoin, in monotonic milliseconds.
    rejoin_deadline: Option<u64>,
    /// The cell is no longer in the map: look the group up again.
    pub(super) is_unloaded: bool,
    /// Another process now coordinates the group, so the cell is being removed from the map
    /// regardless of I/O in flight.
    pub(super) ownership_lost: bool,
    /// Bytes that this group has charged to the budget for members.
    pub(super) member_bytes: usize,
    /// Bytes that this group has charged to the budget for offsets.
    pub(super) offset_bytes: usize,
    /// When recent transactions added offsets to this group and ended, for the admin API.
    pub(super) traces: Traces,
}

#[derive(Debug)]
enum PendingRequest {
    Join(oneshot::Sender<JoinReply>),
    Sync(oneshot::Sender<SyncReply>),
}

impl GroupCell {
    /// An empty group.
    pub(super) fn new(id: Arc<str>, offsets: OffsetState, now: Now) -> Self {
        Self {
            id,
            state: Mutex::new(CellState {
                classic: ClassicGroup::new(now),
                consumer: None,
                share_timers: Timers::new(),
                offsets,
                pending_requests: BTreeMap::new(),
                queued_deadline: None,
                rejoin_deadline: None,
                is_unloaded: false,
                ownership_lost: false,
                member_bytes: 0,
                offset_bytes: 0,
                traces: Traces::default(),
            }),
        }
    }

    /// The group id.
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// Takes the lock. Membership changes must go through [`super::Groups`], which applies their
    /// effects and schedules the deadline.
    pub fn lock(&self) -> MutexGuard<'_, CellState> {
        self.state.lock()
    }
}

impl CellState {
    /// Whether the cell can be dropped without losing state. That includes the recorded outcomes of
    /// transactions (decisions), which are needed to reject late offset commits, and tombstones.
    pub fn is_idle(&self) -> bool {
        let book = &self.offsets.book;
        self.is_unused() && !book.has_decisions() && !book.has_tombstones()
    }

    /// Schedules the removal of a deleted group's file, if the group is idle.
    pub(super) fn plan_removal(&mut self) {
        if self.is_idle() {
            self.offsets.plan_removal();
        }
    }

    /// Whether the group has no members and no offsets. It may still record transaction decisions.
    pub(super) fn is_unused(&self) -> bool {
        let has_no_members = self.classic.can_forget() && !self.has_consumers();
        has_no_members && self.pending_requests.is_empty() && self.offsets.is_blank()
    }

    /// Whether it is a consumer group or a streams group with members.
    pub(super) fn has_consumers(&self) -> bool {
        (self.consumer.as_ref()).is_some_and(|it| it.empty_since().is_none())
    }

    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.consumer {
            Some(consumer) => consumer.is_subscribed_to(topic),
            None => self.classic.is_subscribed_to(topic),
        }
    }

    /// The stored members and assignments, if this is a consumer group or a streams group.
    pub(super) fn durable_roster(&self) -> Option<&Arc<Roster>> {
        self.consumer.as_ref()?;
        self.offsets.book.durable().roster.as_ref()
    }

    /// Drops all members. Pending joins and syncs fail with `error`.
    pub(super) fn drop_members(&mut self, group: &str, error: GroupError, now: Now) {
        let effects = self.classic.mark_dead(error, now);
        self.apply_effects(group, effects);
        (self.consumer, self.rejoin_deadline) = (None, None);
    }

    /// Whether requests should treat the group as nonexistent: it has no members, no offsets and no
    /// generation yet.
    pub fn is_missing(&self) -> bool {
        self.is_unused() && self.classic.generation() == 0
    }

    /// Restores the members after the first read of the group's file. If the group had members that
    /// the file does not list, it waits for them to rejoin.
    pub(super) fn restore_members(&mut self, now: Now) {
        let table = self.offsets.book.durable();
        if let (Some(stored), Some(protocol_type)) = (&table.generation, table.protocol_type()) {
            self.classic
                .restore(stored, protocol_type, table.empty_since_ms(), now);
        }
        let had_members = table.protocol_type().is_some() && table.empty_since_ms().is_none();
        if had_members {
            self.classic.note_former_members();
        }
        self.rejoin_deadline = had_members.then(|| now.mono_ms.saturating_add(REJOIN_WAIT_MS));
    }

    /// Stops waiting for the previous coordinator's members once their deadline has passed.
    pub(super) fn expire_rejoin_wait(&mut self, now: Now) {
        self.rejoin_deadline = self.rejoin_deadline.filter(|until| now.mono_ms < *until);
    }

    /// Whether the group is waiting for members that its file does not list. The first one to
    /// rejoin starts a generation.
    pub(super) fn is_awaiting_rejoin(&self) -> bool {
        let unknown = self.classic.state() == ClassicState::Empty && self.classic.generation() == 0;
        unknown && self.rejoin_deadline.is_some()
    }

    /// The state that is reported to clients.
    pub(super) fn reported_state(&self) -> ClassicState {
        if self.is_awaiting_rejoin() {
            ClassicState::PreparingRebalance
        } else {
            self.classic.state()
        }
    }

    /// Prepares a write of the current membership to the group's file.
    pub(super) fn store_members(&mut self) {
        if self.consumer.is_some() {
            return self.store_roster().map(drop).unwrap_or_default();
        }
        let (members, book) = (membership(self), &mut self.offsets.book);
        if self.classic.state() == ClassicState::Stable {
            // Store that the group exists, even if it has no offsets.
            book.record_existence(&members);
        }
        book.record_membership(&members);
        if let Some(generation) = self.classic.completed_generation() {
            book.record_generation(generation, &members);
        }
    }

    /// Prepares a write of a consumer group's state. A response must wait for the returned change.
    pub(super) fn store_roster(&mut self) -> Result<Change, PrepareError> {
        let Some(consumer) = &self.consumer else {
            return self.offsets.book.last_change();
        };
        let members = membership(self);
        self.offsets.book.record_roster(consumer.roster(), &members)
    }

    /// Delays a JoinGroup response in a consumer group until its epoch is durable (INV-G3).
    pub(super) fn wait_for_epoch(&mut self, joined: JoinSuccess) -> oneshot::Receiver<JoinReply> {
        let (reply, receiver) = oneshot::channel();
        self.offsets.respond_to_join(reply, joined);
        receiver
    }

    /// Delays a successful SyncGroup response until all earlier changes are durable.
    pub(super) fn wait_for_assignment(
        &mut self,
        synced: SyncSuccess,
    ) -> oneshot::Receiver<SyncReply> {
        let (reply, receiver) = oneshot::channel();
        self.offsets.respond_to_sync(reply, synced);
        receiver
    }

    pub(super) fn delay_join(&mut self, token: Token) -> oneshot::Receiver<JoinReply> {
        let (reply, receiver) = oneshot::channel();
        self.pending_requests
            .insert(token, PendingRequest::Join(reply));
        receiver
    }

    pub(super) fn delay_sync(&mut self, token: Token) -> oneshot::Receiver<SyncReply> {
        let (reply, receiver) = oneshot::channel();
        self.pending_requests
            .insert(token, PendingRequest::Sync(reply));
        receiver
    }

    /// Sends the state machine's responses (`answers`) and logs its events (`facts`).
    pub(super) fn apply_effects(&mut self, group: &str, effects: Effects) {
        for response in effects.answers {
            self.respond(response);
        }
        for event in &effects.facts {
            log(group, event);
            if matches!(event, GroupEvent::Empty { .. }) {
                self.store_members();
            }
        }
    }

    fn respond(&mut self, response: DelayedResponse) {
        let delivered = match response {
            DelayedResponse::Join(token, reply) => match self.pending_requests.remove(&token) {
                Some(PendingRequest::Join(sender)) => sender.send(reply).is_ok(),
                other => log_unmatched(token, other.is_some()),
            },
            DelayedResponse::Sync(token, reply) => match self.pending_requests.remove(&token) {
                Some(PendingRequest::Sync(sender)) => match reply {
                    Ok(synced) => return self.offsets.respond_to_sync(sender, synced),
                    Err(error) => sender.send(Err(error)).is_ok(),
                },
                other => log_unmatched(token, other.is_some()),
            },
        };
        if !delivered {
            tracing::trace!("response dropped; the caller is gone");
        }
    }

    /// The number of pending JoinGroup and SyncGroup requests.
    pub fn pending_count(&self) -> usize {
        self.pending_requests.len()
    }
}

/// Logs a response that has no pending request. Returns false: it was not delivered.
fn log_unmatched(token: Token, of_another_kind: bool) -> bool {
    tracing::error!(
        token = token.0,
        of_another_kind,
        "group response has no matching pending request"
    );
    false
}

fn log(group: &str, event: &GroupEvent) {
    match event {
        GroupEvent::Rebalancing { generation, reason } => {
            tracing::info!(group, generation, reason, "group is rebalancing");
        }
        GroupEvent::Generation {
            generation,
            members,
        } => tracing::info!(group, generation, members, "group started a new generation"),
        GroupEvent::Stable { generation } => tracing::info!(group, generation, "group is stable"),
        GroupEvent::Empty { generation } => tracing::info!(group, generation, "group is empty"),
        GroupEvent::Removed { member, reason } => {
            tracing::info!(group, %member, reason, "member removed from group");
        }
        GroupEvent::Replaced {
            instance_id,
            old,
            new,
        } => tracing::info!(group, %instance_id, %old, %new, "static member replaced"),
        GroupEvent::Unassigned {
            generation,
            members,
        } => tracing::debug!(
            group,
            generation,
            members,
            "the leader provided no assignment for some members"
        ),
    }
}
