//! JoinGroup in a classic group: admits a new, rejoining or static member, and decides whether to
//! rebalance. A request that must wait for the join phase to end is *parked*: the caller gets a
//! token now, and the response with that token later.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::TimerKey;
use super::member::Member;
use super::protocol::reason_for_log;
use super::{
    CallContext, Caller, ClassicConfig, ClassicGroup, ClassicState, DelayedResponse, Effects,
    GroupEvent, Join, JoinRejected, JoinReply, JoinSuccess, JoinedMember, MemberId,
    NEW_MEMBER_JOIN_TIMEOUT_MS, Outcome, Protocol,
};
use crate::machine::group::{GroupError, Now};

impl ClassicGroup {
    /// Handles JoinGroup. `new_id` generates the unique suffix of a new member ID. The caller has
    /// already validated the group ID and session timeout.
    pub fn join(
        &mut self,
        config: &ClassicConfig,
        mut join: Join,
        new_id: &mut dyn FnMut() -> String,
        now: Now,
    ) -> (Outcome<JoinReply>, Effects) {
        dedup_protocols(&mut join.protocols);
        let mut ctx = CallContext::new(config, now);
        let outcome = self.handle_join(&join, new_id, &mut ctx);
        (outcome, ctx.effects)
    }

    fn handle_join(
        &mut self,
        join: &Join,
        new_id: &mut dyn FnMut() -> String,
        ctx: &mut CallContext<'_>,
    ) -> Outcome<JoinReply> {
        let is_new = join.member_id.is_empty();
        if !self.accepts(&join.member_id, ctx.config) {
            self.remove(&join.member_id, ctx);
            self.maybe_complete_join(ctx);
            return reject(GroupError::GroupMaxSizeReached, "");
        }
        // A new member has no ID yet, so these rejections carry an empty one.
        if self.state == ClassicState::Dead {
            return reject(GroupError::CoordinatorNotAvailable, &join.member_id);
        }
        if !self.supports(join) {
            return reject(GroupError::InconsistentGroupProtocol, &join.member_id);
        }
        // An existing member stays until its session expires: it may rejoin with its old metadata.
        if !self.fits(join, ctx.config) {
            return reject(GroupError::GroupMaxSizeReached, "");
        }
        if is_new {
            self.join_new(join, new_id, ctx)
        } else {
            self.join_existing(join, ctx)
        }
    }

    /// Whether `group.max.size` admits the member. During a join phase only members that have
    /// rejoined count, so an oversized group rejects the last ones to rejoin.
    fn accepts(&self, member_id: &str, config: &ClassicConfig) -> bool {
        match self.state {
            ClassicState::Empty | ClassicState::Dead => true,
            ClassicState::PreparingRebalance => {
                let member = self.members.get(member_id);
                member.is_some_and(Member::is_awaiting_join)
                    || self.members.parked_join_count() < config.max_size
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                self.members.contains(member_id) || self.members.len() < config.max_size
            }
        }
    }

    /// Whether the group stays within its memory limit after this join.
    fn fits(&self, join: &Join, config: &ClassicConfig) -> bool {
        let growth = self.join_growth(join);
        growth == 0 || self.members.bytes().saturating_add(growth) <= config.bytes_max
    }

    /// The approximate number of bytes that this join adds.
    pub fn join_growth(&self, join: &Join) -> usize {
        let instance = join.instance_id.as_ref();
        let before = self.members.get(&join.member_id).or_else(|| {
            let id = self.members.by_instance(instance?)?;
            self.members.get(id.as_str())
        });
        let before = before.map_or(0, Member::joined_bytes);
        Member::bytes_of(join).saturating_sub(before)
    }

    fn supports(&self, join: &Join) -> bool {
        if self.state == ClassicState::Empty {
            return !join.protocol_type.is_empty() && !join.protocols.is_empty();
        }
        self.protocol_type.as_ref() == Some(&join.protocol_type)
            && self.members.support_any(&join.protocols)
    }

    fn join_new(
        &mut self,
        join: &Join,
        new_id: &mut dyn FnMut() -> String,
        ctx: &mut CallContext<'_>,
    ) -> Outcome<JoinReply> {
        let prefix = join.instance_id.as_ref().unwrap_or(&join.client_id);
        let id = MemberId(format!("{prefix}-{}", new_id()).into());
        let old_id = join.instance_id.as_ref();
        let old_id = old_id.and_then(|instance| self.members.by_instance(instance).cloned());
        if let Some(old) = old_id {
            return self.replace_static(join, &old, &id, ctx);
        }
        if join.instance_id.is_none() && join.requires_member_id {
            // KIP-394: issue the ID now, and add the member when it rejoins with that ID.
            let key = TimerKey::Session(id.clone());
            self.timers
                .set(key, ctx.now.mono_ms, join.session_timeout_ms);
            let reply = reject(GroupError::MemberIdRequired, id.as_str());
            self.pending.insert(id);
            // Issued but unused IDs are limited; drop the oldest beyond the limit.
            while let Some(oldest) = self.pending.evict() {
                self.timers.cancel(TimerKey::Session(oldest));
            }
            return reply;
        }
        self.add(id, join, ctx)
    }

    fn join_existing(&mut self, join: &Join, ctx: &mut CallContext<'_>) -> Outcome<JoinReply> {
        let id = MemberId(Arc::clone(&join.member_id));
        if self.pending.contains(&id) {
            // Pending IDs are issued only to dynamic members.
            if join.instance_id.is_some() {
                return reject(GroupError::UnknownMemberId, id.as_str());
            }
            return self.add(id, join, ctx);
        }
        let caller = Caller {
            member_id: &join.member_id,
            instance_id: join.instance_id.as_deref(),
        };
        if let Err(error) = self.validate(caller) {
            return reject(error, id.as_str());
        }
        let member = self.members.get(id.as_str());
        let is_unchanged = member.is_some_and(|member| member.matches(&join.protocols));
        let is_leader = self.leader.as_ref() == Some(&id);
        match self.state {
            ClassicState::PreparingRebalance => self.rejoin(&id, join, "a member rejoined", ctx),
            // The member missed the response, so send it again.
            ClassicState::CompletingRebalance if is_unchanged => {
                Outcome::Now(Ok(self.join_response(&id, is_leader)))
            }
            // The leader may need a rebalance for a change that is not in any member's metadata.
            ClassicState::Stable if is_leader => self.rejoin(&id, join, "the leader rejoined", ctx),
            ClassicState::Stable if is_unchanged => {
                Outcome::Now(Ok(self.join_response(&id, false)))
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                self.rejoin(&id, join, "a member's metadata changed", ctx)
            }
            ClassicState::Empty | ClassicState::Dead => {
                reject(GroupError::UnknownMemberId, id.as_str())
            }
        }
    }

    fn add(&mut self, id: MemberId, join: &Join, ctx: &mut CallContext<'_>) -> Outcome<JoinReply> {
        if self.members.is_empty() {
            self.protocol_type = Some(Arc::clone(&join.protocol_type));
        }
        if self.state == ClassicState::PreparingRebalance {
            // Extends the initial rebalance delay, if it is running.
            self.new_member_added = true;
        }
        self.pending.remove(&id);
        self.leader.get_or_insert_with(|| id.clone());
        self.members.insert(Member::new(id.clone(), join));
        let token = self.new_token();
        self.members.set_parked_join(id.as_str(), Some(token));
        let key = TimerKey::Session(id);
        self.timers
            .set(key, ctx.now.mono_ms, NEW_MEMBER_JOIN_TIMEOUT_MS);
        let reason = reason_for_log(join.reason.as_deref());
        self.rebalance_or_complete(format!("a new member joined: {reason}"), ctx);
        Outcome::Parked(token)
    }

    fn rejoin(
        &mut self,
        id: &MemberId,
        join: &Join,
        trigger: &str,
        ctx: &mut CallContext<'_>,
    ) -> Outcome<JoinReply> {
        let token = self.park_join(id, join, ctx);
        let reason = reason_for_log(join.reason.as_deref());
        self.rebalance_or_complete(format!("{trigger}: {reason}"), ctx);
        Outcome::Parked(token)
    }

    /// Parks a member's JoinGroup, and rejects any earlier one that is still pending (INV-G1).
    fn park_join(&mut self, id: &MemberId, join: &Join, ctx: &mut CallContext<'_>) -> super::Token {
        self.members.update(id.as_str(), join);
        let token = self.new_token();
        if let Some(old) = self.members.set_parked_join(id.as_str(), Some(token)) {
            let rejection = JoinRejected {
                error: GroupError::RebalanceInProgress,
                member_id: Arc::clone(&id.0),
            };
            ctx.response(DelayedResponse::Join(old, Err(rejection)));
        }
        token
    }

    /// Gives a static member that rejoined without a member ID a new one, fencing the old
    /// (KIP-345).
    fn replace_static(
        &mut self,
        join: &Join,
        old: &MemberId,
        new: &MemberId,
        ctx: &mut CallContext<'_>,
    ) -> Outcome<JoinReply> {
        self.reject_parked(old, GroupError::FencedInstanceId, Arc::clone(&old.0), ctx);
        self.timers.cancel(TimerKey::Session(old.clone()));
        self.members.rename(old.as_str(), new);
        if self.pending_sync.remove(old) {
            self.pending_sync.insert(new.clone());
        }
        let old_leader = self.leader.clone();
        if old_leader.as_ref() == Some(old) {
            self.leader = Some(new.clone());
        }
        if let Some(member) = self.members.get_mut(new.as_str()) {
            // It receives its ID immediately, or from a rebalance that waits for it.
            member.is_new = false;
        }
        ctx.event(GroupEvent::Replaced {
            instance_id: join.instance_id.clone().unwrap_or_default(),
            old: old.clone(),
            new: new.clone(),
        });
        if self.state == ClassicState::Stable {
            self.members.update(new.as_str(), join);
            let elected = self.members.elect_protocol(self.leader.as_ref());
            if self.protocol_name == elected {
                self.restart_session(new.as_str(), ctx.now);
                // Update the generation to be persisted, so that it has the new member ID.
                self.record_completed();
                return Outcome::Now(Ok(self.static_rejoin_response(join, new, old_leader)));
            }
        }
        let token = self.park_join(new, join, ctx);
        self.restart_session(new.as_str(), ctx.now);
        self.rebalance_or_complete("a static member rejoined".to_owned(), ctx);
        Outcome::Parked(token)
    }

    /// The response to a static member that rejoined without causing a rebalance. Clients before v9
    /// cannot be told to skip the assignment, so they get the old leader ID and do not assign.
    fn static_rejoin_response(
        &self,
        join: &Join,
        id: &MemberId,
        old_leader: Option<MemberId>,
    ) -> JoinSuccess {
        let is_leader = self.leader.as_ref() == Some(id);
        if join.supports_skip_assignment {
            return JoinSuccess {
                skip_assignment: is_leader,
                ..self.join_response(id, is_leader)
            };
        }
        let response = self.join_response(id, false);
        JoinSuccess {
            leader: old_leader.unwrap_or_else(|| "".into()),
            ..response
        }
    }

    /// The JoinGroup response for the current generation.
    pub(super) fn join_response(&self, id: &MemberId, with_members: bool) -> JoinSuccess {
        let protocol = self.protocol_name.as_deref();
        let members = self.members.iter().map(|member| JoinedMember {
            member_id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        });
        JoinSuccess {
            member_id: id.clone(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            leader: self.leader.clone().unwrap_or_else(|| "".into()),
            skip_assignment: false,
            members: if with_members {
                members.collect()
            } else {
                Vec::new()
            },
        }
    }
}

fn reject(error: GroupError, member_id: &str) -> Outcome<JoinReply> {
    Outcome::Now(Err(JoinRejected {
        error,
        member_id: member_id.into(),
    }))
}

/// Removes protocols with duplicate names, keeping the first.
fn dedup_protocols(protocols: &mut Vec<Protocol>) {
    let mut seen = BTreeSet::new();
    protocols.retain(|protocol| seen.insert(Arc::clone(&protocol.name)));
}
