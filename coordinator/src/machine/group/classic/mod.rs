//! The state machine of the classic group protocol: members, leader and generation.
//!
//! ```text
//!            a member joins            the join phase ends           the leader assigns
//!   Empty ─────────────────► Preparing ──────────────────► Completing ───────────────► Stable
//!     ▲                      │  ▲  ▲                          │                          │
//!     └──────────────────────┘  │  └──────────────────────────┘                          │
//!        everyone is gone       └────────────────────────────────────────────────────────┘
//!                                  a member joins, leaves, changes, or times out
//! ```
//!
//! Any state can become Dead, when the group is deleted or moves to another coordinator.
//!
//! The machine is synchronous and has no clock. Each call takes the current time and returns its
//! effects, with a response or the token of a *parked* (pending) request. The caller must run
//! [`ClassicGroup::on_deadline`] at the time that [`ClassicGroup::next_deadline`] returns.
//!
//! It follows Apache Kafka 4's classic group coordinator, including the order of errors, with one
//! exception. Kafka drops a pending request when the same member sends a newer one; here the older
//! request is rejected, so that every request gets a response (INV-G1).

mod join;
mod member;
mod pending;
mod protocol;
mod query;
mod rebalance;
mod requests;
mod stored;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod matrix_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use protocol::{
    Caller, ClassicConfig, DelayedResponse, Effects, GroupEvent, Join, JoinRejected, JoinReply,
    JoinSuccess, JoinedMember, LeavingMember, MemberId, Outcome, Protocol, Sync, SyncReply,
    SyncSuccess, Token,
};
pub use query::{ClassicDescription, DescribedMember};

use self::member::Members;
use self::pending::PendingMembers;
pub use self::pending::{PENDING_BYTES_MAX, PENDING_MAX};
pub(crate) use self::stored::{Generation, StoredMember};
use super::timers::Timers;
use super::{GroupError, Now};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    ClassicDescription as Described, DelayedResponse as Answer, GroupEvent as Fact,
    JoinRejected as JoinRefused, JoinSuccess as Joined, LeavingMember as Leaving,
    Outcome as Staged, SyncSuccess as Synced,
};

/// How long a new member may wait for its first generation. It does not know its ID yet, so it
/// cannot send heartbeats. Kafka's `group.new.member.join.timeout.ms` is also a constant.
pub const NEW_MEMBER_JOIN_TIMEOUT_MS: u32 = 300_000;
/// Memory limit for one group's member names, metadata and assignments, in bytes. It keeps the
/// leader's JoinGroup response, which has all metadata, far below the protocol's size limit.
pub const BYTES_MAX: usize = 64 << 20;

/// The state of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClassicState {
    /// No members.
    Empty,
    /// Members are joining.
    PreparingRebalance,
    /// Members wait for the leader's assignment.
    CompletingRebalance,
    /// Every member has its assignment.
    Stable,
    /// The group was deleted or unloaded.
    Dead,
}

impl ClassicState {
    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }

    /// Whether the state may follow `before`.
    pub fn can_follow(self, before: Self) -> bool {
        use ClassicState::{CompletingRebalance, Dead, Empty, PreparingRebalance, Stable};
        match self {
            Empty | CompletingRebalance => before == PreparingRebalance,
            PreparingRebalance => matches!(before, Stable | CompletingRebalance | Empty),
            Stable => before == CompletingRebalance,
            Dead => true,
        }
    }
}

/// The action to take when a timer fires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum TimerKey {
    /// The join phase ends.
    Join,
    /// Members that have not synced are removed.
    Sync,
    /// The member, or pending member, is removed.
    Session(MemberId),
}

/// The condition that ends a join phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JoinPhase {
    /// The first join phase of an empty group. It waits `delay_ms`, and is extended by up to
    /// `remaining_ms` in total while new members keep arriving.
    Initial { delay_ms: u32, remaining_ms: u32 },
    /// Every member has rejoined, or the rebalance timeout has expired.
    Rebalance,
}

/// The membership of one classic group.
#[derive(Debug, Clone)]
pub struct ClassicGroup {
    state: ClassicState,
    /// When the state began, ms since the Unix epoch.
    since_ms: i64,
    generation: i32,
    protocol_type: Option<Arc<str>>,
    protocol_name: Option<Arc<str>>,
    leader: Option<MemberId>,
    members: Members,
    /// Members that received an ID and have not yet rejoined with it (KIP-394).
    pending: PendingMembers,
    /// Members of this generation that have not sent SyncGroup yet.
    pending_sync: BTreeSet<MemberId>,
    join_phase: JoinPhase,
    /// A member arrived since the initial delay was last extended.
    new_member_added: bool,
    /// The group had members when it was loaded. Some of their IDs may never have been stored.
    had_members: bool,
    /// Topics that the members of the generation consume; `None` if that is not known.
    subscribed_topics: Option<BTreeSet<String>>,
    /// The last generation that became Stable or Empty.
    completed_generation: Option<Arc<Generation>>,
    timers: Timers<TimerKey>,
    next_token: u64,
}

/// The inputs and accumulated effects of one call to the state machine.
struct CallContext<'a> {
    config: &'a ClassicConfig,
    now: Now,
    effects: Effects,
}

impl<'a> CallContext<'a> {
    fn new(config: &'a ClassicConfig, now: Now) -> Self {
        Self {
            config,
            now,
            effects: Effects::default(),
        }
    }

    fn event(&mut self, event: GroupEvent) {
        self.effects.facts.push(event);
    }

    fn response(&mut self, response: DelayedResponse) {
        self.effects.answers.push(response);
    }
}

impl ClassicGroup {
    /// A group without members.
    pub fn new(now: Now) -> Self {
        Self {
            state: ClassicState::Empty,
            since_ms: now.wall_ms,
            generation: 0,
            protocol_type: None,
            protocol_name: None,
            leader: None,
            members: Members::default(),
            pending: PendingMembers::default(),
            pending_sync: BTreeSet::new(),
            join_phase: JoinPhase::Rebalance,
            new_member_added: false,
            had_members: false,
            subscribed_topics: None,
            completed_generation: None,
            timers: Timers::new(),
            next_token: 0,
        }
    }

    /// Records that the group had members under its previous coordinator.
    pub fn note_former_members(&mut self) {
        self.had_members = true;
    }

    /// When [`ClassicGroup::on_deadline`] must next be called, in monotonic milliseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        self.timers.next()
    }

    /// Moves the group to Dead: rejects all pending requests with `error` and cancels all timers.
    pub fn mark_dead(&mut self, error: GroupError, now: Now) -> Effects {
        let config = ClassicConfig::default();
        let mut ctx = CallContext::new(&config, now);
        for id in self.members.ids() {
            self.reject_parked(&id, error, id.0.clone(), &mut ctx);
        }
        self.members = Members::default();
        self.leader = None;
        self.pending.clear();
        self.pending_sync.clear();
        self.timers.clear();
        self.transition_to(ClassicState::Dead, now);
        ctx.effects
    }

    /// Drops a member that has not rejoined with its new ID. `None` if it is no longer pending.
    pub fn forget_pending(
        &mut self,
        config: &ClassicConfig,
        member_id: &Arc<str>,
        now: Now,
    ) -> Option<Effects> {
        let id = MemberId(Arc::clone(member_id));
        if !self.pending.remove(&id) {
            return None;
        }
        self.timers.cancel(TimerKey::Session(id));
        let mut ctx = CallContext::new(config, now);
        self.maybe_complete_join(&mut ctx);
        Some(ctx.effects)
    }

    fn transition_to(&mut self, state: ClassicState, now: Now) {
        debug_assert!(
            state.can_follow(self.state),
            "invalid group state transition to {state:?} from {:?}",
            self.state
        );
        self.state = state;
        self.since_ms = now.wall_ms;
    }

    fn new_token(&mut self) -> Token {
        let token = Token(self.next_token);
        self.next_token += 1;
        token
    }
}
