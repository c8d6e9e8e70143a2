//! The phases of a classic group's rebalance: start it, wait for or remove members, and begin a
//! generation. JoinGroup and SyncGroup requests are *parked* (left pending) until their phase ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::TimerKey;
use super::member::Member;
use super::{
    CallContext, ClassicConfig, ClassicGroup, ClassicState, DelayedResponse, Effects, GroupEvent,
    JoinPhase, JoinRejected, MemberId, SyncReply,
};
use crate::machine::group::{GroupError, Now, subscription};

impl ClassicGroup {
    /// Fires all expired timers.
    pub fn on_deadline(&mut self, config: &ClassicConfig, now: Now) -> Effects {
        let mut ctx = CallContext::new(config, now);
        while let Some(key) = self.timers.pop_due(now.mono_ms) {
            match key {
                TimerKey::Join => self.end_join_phase(&mut ctx),
                TimerKey::Sync => self.remove_unsynced(&mut ctx),
                TimerKey::Session(id) => self.expire(&id, &mut ctx),
            }
        }
        ctx.effects
    }

    /// Starts a rebalance, or tries to complete the join phase if one is in progress.
    pub(super) fn rebalance_or_complete(&mut self, reason: String, ctx: &mut CallContext<'_>) {
        if ClassicState::PreparingRebalance.can_follow(self.state) {
            self.prepare_rebalance(reason, ctx);
        } else {
            self.maybe_complete_join(ctx);
        }
    }

    fn prepare_rebalance(&mut self, reason: String, ctx: &mut CallContext<'_>) {
        if self.state == ClassicState::CompletingRebalance {
            self.propagate_assignment(Some(GroupError::RebalanceInProgress), ctx);
        }
        self.pending_sync.clear();
        self.timers.cancel(TimerKey::Sync);
        ctx.event(GroupEvent::Rebalancing {
            generation: self.generation,
            reason,
        });
        let initial = self.state == ClassicState::Empty;
        self.transition_to(ClassicState::PreparingRebalance, ctx.now);
        self.new_member_added = false;
        if initial {
            let delay_ms = ctx.config.initial_rebalance_delay_ms;
            let timeout_ms = self.members.rebalance_timeout_ms();
            self.join_phase = JoinPhase::Initial {
                delay_ms,
                remaining_ms: timeout_ms.saturating_sub(delay_ms),
            };
            self.timers.set(TimerKey::Join, ctx.now.mono_ms, delay_ms);
        } else {
            self.join_phase = JoinPhase::Rebalance;
            self.timers.set(
                TimerKey::Join,
                ctx.now.mono_ms,
                self.members.rebalance_timeout_ms(),
            );
            self.maybe_complete_join(ctx);
        }
    }

    /// Ends the join phase if every member has rejoined. An initial phase waits out its delay.
    pub(super) fn maybe_complete_join(&mut self, ctx: &mut CallContext<'_>) {
        let preparing = self.state == ClassicState::PreparingRebalance;
        if preparing && self.join_phase == JoinPhase::Rebalance && self.has_all_joined() {
            self.complete_join(ctx);
        }
    }

    /// `pending` holds the new members that were given an ID and have yet to rejoin with it.
    fn has_all_joined(&self) -> bool {
        self.members.len() == self.members.parked_join_count() && self.pending.is_empty()
    }

    /// Handles the join timer. An initial phase is extended while new members keep arriving.
    fn end_join_phase(&mut self, ctx: &mut CallContext<'_>) {
        if let JoinPhase::Initial {
            delay_ms,
            remaining_ms,
        } = self.join_phase
            && self.new_member_added
            && remaining_ms != 0
        {
            self.new_member_added = false;
            let next_ms = ctx.config.initial_rebalance_delay_ms.min(remaining_ms);
            self.join_phase = JoinPhase::Initial {
                delay_ms: next_ms,
                remaining_ms: remaining_ms.saturating_sub(delay_ms),
            };
            self.timers.set(TimerKey::Join, ctx.now.mono_ms, next_ms);
            return;
        }
        self.complete_join(ctx);
    }

    fn complete_join(&mut self, ctx: &mut CallContext<'_>) {
        self.timers.cancel(TimerKey::Join);
        let missing = self.members.iter().filter(|member| {
            let dynamic = member.instance_id.is_none();
            dynamic && !member.is_awaiting_join()
        });
        let missing: Vec<MemberId> = missing.map(|member| member.id.clone()).collect();
        for id in missing {
            self.remove(id.as_str(), ctx);
            ctx.event(GroupEvent::Removed {
                member: id,
                reason: "no JoinGroup request within the rebalance timeout".to_owned(),
            });
        }
        if !self.members.is_empty() && !self.elect_joined_leader() {
            // Only static members remain and none has rejoined. Wait for their sessions to expire.
            self.join_phase = JoinPhase::Rebalance;
            self.timers.set(
                TimerKey::Join,
                ctx.now.mono_ms,
                self.members.rebalance_timeout_ms(),
            );
            return;
        }
        self.begin_generation(ctx);
    }

    /// Ensures that the leader has rejoined, electing another if needed. False if no member has.
    fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_ref();
        let leader = leader.and_then(|id| self.members.get(id.as_str()));
        if leader.is_some_and(Member::is_awaiting_join) {
            return true;
        }
        let Some(new_leader) = self.members.oldest(Member::is_awaiting_join).cloned() else {
            return false;
        };
        self.leader = Some(new_leader);
        true
    }

    fn begin_generation(&mut self, ctx: &mut CallContext<'_>) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.pending_sync.clear();
        self.protocol_name = self.members.elect_protocol(self.leader.as_ref());
        self.subscribed_topics = self.subscribed_topics();
        if self.members.is_empty() {
            self.transition_to(ClassicState::Empty, ctx.now);
            // An empty generation needs no SyncGroup, so it can be stored now.
            self.record_completed();
            ctx.event(GroupEvent::Empty {
                generation: self.generation,
            });
            return;
        }
        self.transition_to(ClassicState::CompletingRebalance, ctx.now);
        ctx.event(GroupEvent::Generation {
            generation: self.generation,
            members: self.members.len(),
        });
        for id in self.members.ids() {
            let is_leader = self.leader.as_ref() == Some(&id);
            if let Some(token) = self.members.set_parked_join(id.as_str(), None) {
                let response = self.join_response(&id, is_leader);
                ctx.response(DelayedResponse::Join(token, Ok(response)));
            }
            self.restart_session(id.as_str(), ctx.now);
            if let Some(member) = self.members.get_mut(id.as_str()) {
                member.is_new = false;
            }
            self.pending_sync.insert(id);
        }
        self.timers.set(
            TimerKey::Sync,
            ctx.now.mono_ms,
            self.members.rebalance_timeout_ms(),
        );
    }

    /// The topics in the members' metadata for the selected protocol, or `None` if unknown.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.iter() {
            let metadata = member.metadata(self.protocol_name.as_deref());
            subscription::topics(&metadata, &mut topics)?;
        }
        Some(topics)
    }

    fn remove_unsynced(&mut self, ctx: &mut CallContext<'_>) {
        let in_generation = matches!(
            self.state,
            ClassicState::CompletingRebalance | ClassicState::Stable
        );
        if !in_generation || self.pending_sync.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.pending_sync) {
            self.remove(id.as_str(), ctx);
            ctx.event(GroupEvent::Removed {
                member: id,
                reason: "no SyncGroup request within the rebalance timeout".to_owned(),
            });
        }
        self.prepare_rebalance("members did not send SyncGroup in time".to_owned(), ctx);
    }

    fn expire(&mut self, id: &MemberId, ctx: &mut CallContext<'_>) {
        if self.pending.remove(id) {
            self.maybe_complete_any_join(ctx);
            return;
        }
        let member = self.members.get(id.as_str());
        // A member with a parked request gets a new deadline with its response.
        if member.is_none_or(Member::has_satisfied_heartbeat) {
            return;
        }
        self.remove(id.as_str(), ctx);
        ctx.event(GroupEvent::Removed {
            member: id.clone(),
            reason: "the member's session timed out".to_owned(),
        });
        if self.state == ClassicState::PreparingRebalance {
            self.maybe_complete_any_join(ctx);
        } else {
            self.rebalance_or_complete("a member's session timed out".to_owned(), ctx);
        }
    }

    /// Like `maybe_complete_join`, but also ends an initial phase. Used after a member expires.
    fn maybe_complete_any_join(&mut self, ctx: &mut CallContext<'_>) {
        if self.state == ClassicState::PreparingRebalance && self.has_all_joined() {
            self.complete_join(ctx);
        }
    }

    /// Removes a member or pending member. Its parked requests get `UNKNOWN_MEMBER_ID (25)`.
    pub(super) fn remove(&mut self, id: &str, ctx: &mut CallContext<'_>) {
        let id = MemberId::from(id);
        self.reject_parked(&id, GroupError::UnknownMemberId, "".into(), ctx);
        self.members.remove(id.as_str());
        if self.leader.as_ref() == Some(&id) {
            self.leader = self.members.oldest(|_| true).cloned();
        }
        self.pending.remove(&id);
        self.pending_sync.remove(&id);
        self.timers.cancel(TimerKey::Session(id));
    }

    /// Rejects a member's parked requests with `error`. A JoinGroup response carries the given ID.
    pub(super) fn reject_parked(
        &mut self,
        id: &MemberId,
        error: GroupError,
        response_id: Arc<str>,
        ctx: &mut CallContext<'_>,
    ) {
        if let Some(token) = self.members.set_parked_join(id.as_str(), None) {
            let rejection = JoinRejected {
                error,
                member_id: response_id,
            };
            ctx.response(DelayedResponse::Join(token, Err(rejection)));
        }
        let member = self.members.get_mut(id.as_str());
        if let Some(token) = member.and_then(|member| member.parked_sync.take()) {
            ctx.response(DelayedResponse::Sync(token, Err(error)));
        }
    }

    /// Responds to every parked SyncGroup. With `error`, it also clears all assignments.
    pub(super) fn propagate_assignment(
        &mut self,
        error: Option<GroupError>,
        ctx: &mut CallContext<'_>,
    ) {
        for id in self.members.ids() {
            if error.is_some() {
                self.members.assign(id.as_str(), bytes::Bytes::new());
            }
            let Some(member) = self.members.get_mut(id.as_str()) else {
                continue;
            };
            let Some(token) = member.parked_sync.take() else {
                continue;
            };
            let reply: SyncReply = match error {
                Some(error) => Err(error),
                None => Ok(self.sync_response(id.as_str())),
            };
            ctx.response(DelayedResponse::Sync(token, reply));
            self.restart_session(id.as_str(), ctx.now);
        }
    }

    /// Restarts a member's session timeout.
    pub(super) fn restart_session(&mut self, id: &str, now: Now) {
        if let Some(member) = self.members.get(id) {
            let key = TimerKey::Session(member.id.clone());
            self.timers.set(key, now.mono_ms, member.session_timeout_ms);
        }
    }
}
