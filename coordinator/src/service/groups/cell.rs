//! One group in memory: its machines, and the requests that wait on them.
//!
//! The lock of a cell is held for one decision and never across an await or a write. Lock order:
//! map of cells, cell, queue of deadlines; none is taken while a later one is held.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::offset_state::OffsetState;
use super::offsets::membership;
use crate::machine::group::classic::{Answer, ClassicGroup, ClassicState, Effects, Fact, Token};
use crate::machine::group::classic::{JoinReply, Joined, SyncReply, Synced};
use crate::machine::group::consumer::{ConsumerGroup, Roster};
use crate::machine::group::offsets::{Change, PrepareError};
use crate::machine::group::{GroupError, Now};
use crate::machine::txn::Traces;

/// How long a group waits for members that its file does not list. They send a heartbeat every
/// third of their session timeout, which is 45 s by Kafka's default.
pub(super) const AWAITED_MS: u64 = 60_000;

/// A group.
#[derive(Debug)]
pub struct GroupCell {
    id: Arc<str>,
    state: Mutex<CellState>,
}

/// What the lock of a cell guards.
#[derive(Debug)]
pub struct CellState {
    /// Membership. It is empty in a consumer group.
    pub classic: ClassicGroup,
    /// Membership of a consumer group.
    pub(super) consumer: Option<ConsumerGroup>,
    /// Offsets.
    pub offsets: OffsetState,
    /// Requests that wait: at most one JoinGroup and one SyncGroup a member.
    parked: BTreeMap<Token, Parked>,
    /// The deadline under which the group is queued, in monotonic milliseconds.
    pub(super) queued: Option<u64>,
    /// Until when members of before this process may come back, in monotonic milliseconds.
    awaited_until: Option<u64>,
    /// The cell is no longer in the map: look the group up again.
    pub(super) forgotten: bool,
    /// Its slot was lost: it is being removed from the map, whatever is under way.
    pub(super) abandoned: bool,
    /// What of the group is counted among what the members of all groups take, bytes.
    pub(super) counted_bytes: usize,
    /// The same of its offsets.
    pub(super) counted_offsets: usize,
    pub(super) traces: Traces,
}

#[derive(Debug)]
enum Parked {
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
                offsets,
                parked: BTreeMap::new(),
                queued: None,
                awaited_until: None,
                forgotten: false,
                abandoned: false,
                counted_bytes: 0,
                counted_offsets: 0,
                traces: Traces::default(),
            }),
        }
    }

    /// The group id.
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// Takes the lock. Changes of membership go through [`super::Groups`], which runs the effects
    /// and keeps the deadline.
    pub fn lock(&self) -> MutexGuard<'_, CellState> {
        self.state.lock()
    }
}

impl CellState {
    /// Whether nothing would be lost if the cell were not there.
    pub fn is_idle(&self) -> bool {
        self.is_vacant() && !self.offsets.book.remembers()
    }

    /// Plans that the group's file goes, if nothing is left of the group.
    pub(super) fn plan_removal(&mut self) {
        if self.is_idle() {
            self.offsets.plan_removal();
        }
    }

    /// Whether there are no members and no offsets. Decided transactions may be remembered.
    pub(super) fn is_vacant(&self) -> bool {
        let has_no_members = self.classic.can_forget() && !self.has_consumers();
        has_no_members && self.parked.is_empty() && self.offsets.is_blank()
    }

    /// Whether it is a consumer group with members.
    pub(super) fn has_consumers(&self) -> bool {
        (self.consumer.as_ref()).is_some_and(|it| it.empty_since().is_none())
    }

    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.consumer {
            Some(consumer) => consumer.is_subscribed_to(topic),
            None => self.classic.is_subscribed_to(topic),
        }
    }

    /// The durable state, if it is a consumer group.
    pub(super) fn shown_roster(&self) -> Option<&Arc<Roster>> {
        self.consumer.as_ref()?;
        self.offsets.book.durable().roster.as_ref()
    }

    /// Forgets the members. Requests that wait get `error`.
    pub(super) fn end_members(&mut self, group: &str, error: GroupError, now: Now) {
        let effects = self.classic.die(error, now);
        self.run(group, effects);
        (self.consumer, self.awaited_until) = (None, None);
    }

    /// Whether requests should hear that there is no such group: it has no members, no offsets,
    /// and never had a generation since this process began.
    pub fn is_missing(&self) -> bool {
        self.is_vacant() && self.classic.generation() == 0
    }

    /// Continues with the members in the group's file, which was just read for the first time. If
    /// the group had members that the file does not list, they are awaited.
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
        self.awaited_until = had_members.then(|| now.mono_ms.saturating_add(AWAITED_MS));
    }

    /// Gives members of before this process up whose time is over.
    pub(super) fn keep_time(&mut self, now: Now) {
        self.awaited_until = self.awaited_until.filter(|until| now.mono_ms < *until);
    }

    /// Whether the group has members that this process knows nothing of: the first one that comes
    /// back begins a generation.
    pub(super) fn is_awaiting(&self) -> bool {
        let unknown = self.classic.state() == ClassicState::Empty && self.classic.generation() == 0;
        unknown && self.awaited_until.is_some()
    }

    /// The state, as others see it.
    pub(super) fn shown_state(&self) -> ClassicState {
        if self.is_awaiting() {
            ClassicState::PreparingRebalance
        } else {
            self.classic.state()
        }
    }

    /// Prepares that the file has the group's members as they are now.
    pub(super) fn store_members(&mut self) {
        if self.consumer.is_some() {
            return self.store_roster().map(drop).unwrap_or_default();
        }
        let (members, book) = (membership(self), &mut self.offsets.book);
        if self.classic.state() == ClassicState::Stable {
            book.begin(&members);
        }
        book.note_membership(&members);
        if let Some(generation) = self.classic.completed() {
            book.note_generation(generation, &members);
        }
    }

    /// The same for a consumer group. Returns the change that a response must wait for.
    pub(super) fn store_roster(&mut self) -> Result<Change, PrepareError> {
        let Some(consumer) = &self.consumer else {
            return self.offsets.book.unchanged();
        };
        let members = membership(self);
        self.offsets.book.note_roster(consumer.roster(), &members)
    }

    /// Where the response to a JoinGroup in a consumer group comes, once its epoch is durable.
    pub(super) fn wait_for_epoch(&mut self, joined: Joined) -> oneshot::Receiver<JoinReply> {
        let (reply, wait) = oneshot::channel();
        self.offsets.answer_join(reply, joined);
        wait
    }

    /// Where the answer to a SyncGroup comes that is decided already.
    pub(super) fn wait_for_assignment(&mut self, synced: Synced) -> oneshot::Receiver<SyncReply> {
        let (reply, wait) = oneshot::channel();
        self.offsets.answer_sync(reply, synced);
        wait
    }

    pub(super) fn park_join(&mut self, token: Token) -> oneshot::Receiver<JoinReply> {
        let (reply, wait) = oneshot::channel();
        self.parked.insert(token, Parked::Join(reply));
        wait
    }

    pub(super) fn park_sync(&mut self, token: Token) -> oneshot::Receiver<SyncReply> {
        let (reply, wait) = oneshot::channel();
        self.parked.insert(token, Parked::Sync(reply));
        wait
    }

    /// Answers whom the machine answers, and logs what it tells.
    pub(super) fn run(&mut self, group: &str, effects: Effects) {
        for answer in effects.answers {
            self.answer(answer);
        }
        for fact in &effects.facts {
            log(group, fact);
            if matches!(fact, Fact::Empty { .. }) {
                self.store_members();
            }
        }
    }

    fn answer(&mut self, answer: Answer) {
        let heard = match answer {
            Answer::Join(token, reply) => match self.parked.remove(&token) {
                Some(Parked::Join(waits)) => waits.send(reply).is_ok(),
                other => unexpected(token, other.is_some()),
            },
            Answer::Sync(token, reply) => match self.parked.remove(&token) {
                Some(Parked::Sync(waits)) => match reply {
                    Ok(synced) => return self.offsets.answer_sync(waits, synced),
                    Err(error) => waits.send(Err(error)).is_ok(),
                },
                other => unexpected(token, other.is_some()),
            },
        };
        if !heard {
            tracing::trace!("response dropped; the caller is gone");
        }
    }

    /// Requests that wait now.
    pub fn parked(&self) -> usize {
        self.parked.len()
    }
}

fn unexpected(token: Token, of_another_kind: bool) -> bool {
    tracing::error!(
        token = token.0,
        of_another_kind,
        "group response has no matching pending request"
    );
    false
}

fn log(group: &str, fact: &Fact) {
    match fact {
        Fact::Rebalancing { generation, reason } => {
            tracing::info!(group, generation, reason, "group is rebalancing");
        }
        Fact::Generation {
            generation,
            members,
        } => tracing::info!(group, generation, members, "group started a new generation"),
        Fact::Stable { generation } => tracing::info!(group, generation, "group is stable"),
        Fact::Empty { generation } => tracing::info!(group, generation, "group is empty"),
        Fact::Removed { member, reason } => {
            tracing::info!(group, %member, reason, "member removed from group");
        }
        Fact::Replaced {
            instance_id,
            old,
            new,
        } => tracing::info!(group, %instance_id, %old, %new, "static member replaced"),
        Fact::Unassigned {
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
