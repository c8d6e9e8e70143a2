//! ConsumerGroupHeartbeat (KIP-848): identifies the member, applies the request's changes to the
//! *roster* (the group's stored epochs and members), and returns the member's assignment.

use std::sync::Arc;

use super::roster::{STATIC_LEAVE_EPOCH, bytes_of};
use super::{
    BYTES_MAX, CallContext, ConsumerError, ConsumerGroup, Heartbeat, HeartbeatReply, Member,
    ResolvedRegex, Subscription,
};
use crate::machine::group::GroupError;
use crate::machine::group::classic::{Caller, GroupEvent, MemberId};

/// The heartbeat interval of a member that waits for a target, or for others to revoke partitions.
const WAITING_INTERVAL_MS: u32 = 500;
/// While topics keep changing, a regex is resolved at most this often.
const RESOLVE_INTERVAL_MS: u64 = 1000;

impl Heartbeat {
    pub(super) fn caller(&self) -> Caller<'_> {
        Caller {
            member_id: &self.member_id,
            instance_id: self.instance_id.as_deref(),
        }
    }

    /// Whether the request has all its fields set, as after an error or a lost response.
    fn is_full(&self) -> bool {
        let subscribes = self.names.is_some() || self.regex.is_some();
        subscribes && self.rebalance_timeout_ms.is_some() && self.owned.is_some()
    }

    /// Returns `old` updated with the fields that this request sets.
    pub(super) fn applied_to(&self, old: &Member) -> Member {
        let mut subscription = old.subscription.clone();
        if let Some(names) = self.names.as_ref().filter(|it| **it != subscription.names) {
            let (names, regex) = (names.clone(), subscription.regex.clone());
            subscription = Arc::new(Subscription { names, regex });
        }
        let regex = (self.regex.clone()).map(|it| Some(it).filter(|it| !it.is_empty()));
        if let Some(regex) = regex.filter(|it| *it != subscription.regex) {
            Arc::make_mut(&mut subscription).regex = regex;
        }
        Member {
            id: self.member_id.clone(),
            instance_id: self.instance_id.clone().or_else(|| old.instance_id.clone()),
            rack_id: self.rack_id.clone().or_else(|| old.rack_id.clone()),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            subscription,
            rebalance_timeout_ms: (self.rebalance_timeout_ms).unwrap_or(old.rebalance_timeout_ms),
            assignor: self.assignor.or(old.assignor),
            classic: None,
            ..old.clone()
        }
    }
}

impl ConsumerGroup {
    /// Handles a heartbeat, with which a member joins, stays or leaves.
    ///
    /// # Errors
    /// Kafka's errors in Kafka's order, then [`ConsumerError::Unresolved`].
    pub fn heartbeat(
        &mut self,
        request: &Heartbeat,
        ctx: &mut CallContext<'_>,
    ) -> Result<HeartbeatReply, ConsumerError> {
        if request.epoch < 0 {
            return self.leave(request, ctx);
        }
        self.check_size(request.caller(), ctx)?;
        let old = self.identify(request)?;
        let member = request.applied_to(old.as_deref().unwrap_or(&Member::default()));
        let resolved = self.resolution(&member, request, ctx)?;
        self.update(old.as_deref(), member, (request.epoch, resolved), ctx)?;
        let owned = request.owned.as_ref();
        let member = self.reconcile(&request.member_id, request.epoch, owned)?;
        if !member.revoking.is_empty() {
            self.start_rebalance_timeout(&member, ctx);
        }
        let request = (request.epoch, request.is_full());
        Ok(self.reply(old.as_deref(), &member, request, ctx))
    }

    /// The response to a request with `epoch` that changed `old` to `member`.
    pub(super) fn reply(
        &self,
        old: Option<&Member>,
        member: &Member,
        (epoch, needs_assignment): (i32, bool),
        ctx: &CallContext<'_>,
    ) -> HeartbeatReply {
        let knows_assignment = old.is_some_and(|old| {
            old.epoch == epoch && old.assigned.keys().eq(member.assigned.keys())
        });
        let is_waiting = self.roster.epoch > self.roster.assignment_epoch
            || (member.revoking.is_empty() && !self.roster.is_reconciled(member));
        let interval_ms = ctx
            .timing_of(self.roster.is_streams())
            .heartbeat_interval_ms;
        HeartbeatReply {
            epoch: member.epoch,
            interval_ms: if is_waiting {
                interval_ms.min(WAITING_INTERVAL_MS)
            } else {
                interval_ms
            },
            assignment: (!knows_assignment || needs_assignment)
                .then(|| member.assigned.keys().copied().collect()),
        }
    }

    pub(super) fn leave(
        &mut self,
        request: &Heartbeat,
        ctx: &mut CallContext<'_>,
    ) -> Result<HeartbeatReply, ConsumerError> {
        let mut member = Member::clone(self.find(request.caller())?);
        if request.epoch == STATIC_LEAVE_EPOCH {
            // The assignment is reserved for the next member with this instance ID.
            member.epoch = STATIC_LEAVE_EPOCH;
            member.revoking.clear();
            // Each value is the member epoch at which the partition was received.
            member.assigned.values_mut().for_each(|epoch| *epoch = 0);
            self.stop_rebalance_timeout(&member.id);
            self.put(&request.member_id, member);
        } else {
            self.remove(&member.id, "the member left the group", ctx);
        }
        Ok(HeartbeatReply {
            epoch: request.epoch,
            interval_ms: 0,
            assignment: None,
        })
    }

    pub(super) fn check_size(
        &self,
        caller: Caller<'_>,
        ctx: &CallContext<'_>,
    ) -> Result<(), ConsumerError> {
        let members = &self.roster.members;
        let is_member = members.contains_key(caller.member_id)
            || self.static_member(caller.instance_id).is_some();
        let (max_size, key) = if self.roster.is_streams() {
            (ctx.streams.max_size, "group.streams.max.size")
        } else {
            (ctx.config.max_size, "group.consumer.max.size")
        };
        if !is_member && members.len() >= max_size {
            return Err(ConsumerError::Full(key));
        }
        Ok(())
    }

    /// The member that sends the request, or that its sender replaces. `None` for a new one.
    pub(super) fn identify(
        &self,
        request: &Heartbeat,
    ) -> Result<Option<Arc<Member>>, ConsumerError> {
        if request.epoch == 0 {
            let old = self.predecessor(request.caller())?;
            let is_in_use = |it: &Arc<Member>| {
                it.id != request.member_id && it.epoch != STATIC_LEAVE_EPOCH && !it.is_classic()
            };
            if old.as_ref().is_some_and(is_in_use) {
                return Err(ConsumerError::UnreleasedInstanceId);
            }
            return Ok(old);
        }
        let member = self.find(request.caller())?;
        let mut owned = request.owned.iter().flatten();
        let missed_a_response = request.epoch < member.epoch
            && request.epoch == member.previous_epoch
            && request.owned.is_some()
            && owned.all(|it| member.owned_since(it).is_some());
        if request.epoch != member.epoch && !missed_a_response {
            return Err(ConsumerError::FencedMemberEpoch);
        }
        Ok(Some(member.clone()))
    }

    /// The member that a joining one replaces, found by instance ID or else by member ID.
    pub(super) fn predecessor(
        &self,
        caller: Caller<'_>,
    ) -> Result<Option<Arc<Member>>, GroupError> {
        let same_id = self.roster.members.get(caller.member_id);
        match (self.static_member(caller.instance_id), same_id) {
            (Some(by_instance), Some(by_id)) if by_instance.id != by_id.id => {
                Err(GroupError::FencedInstanceId)
            }
            (by_instance, by_id) => Ok(by_instance.or(by_id).cloned()),
        }
    }

    /// The topics that match the member's regex, if the caller supplied them. Fails with
    /// `Unresolved` if it did not and the last resolution is missing or out of date.
    fn resolution<'a>(
        &self,
        member: &Member,
        request: &'a Heartbeat,
        ctx: &CallContext<'_>,
    ) -> Result<Option<&'a ResolvedRegex>, ConsumerError> {
        let Some(regex) = &member.subscription.regex else {
            return Ok(None);
        };
        let supplied = request.resolved.as_ref().filter(|it| it.regex == *regex);
        let is_fresh = self
            .regex_resolved_at
            .get(regex)
            .is_some_and(|(revision, at)| {
                let age = ctx.now.mono_ms.saturating_sub(*at);
                age < ctx.config.regex_refresh_ms
                    && (*revision == ctx.topics.revision() || age < RESOLVE_INTERVAL_MS)
            });
        if supplied.is_none() && !is_fresh {
            return Err(ConsumerError::Unresolved(regex.clone()));
        }
        Ok(supplied)
    }

    /// Stores a member's fields from a request with `epoch`, and updates the target assignment.
    pub(super) fn update(
        &mut self,
        old: Option<&Member>,
        mut member: Member,
        (epoch, resolved): (i32, Option<&ResolvedRegex>),
        ctx: &mut CallContext<'_>,
    ) -> Result<(), ConsumerError> {
        let changed_regex =
            resolved.filter(|it| self.roster.regexes.get(&it.regex) != Some(&it.names));
        if old != Some(&member) || changed_regex.is_some() {
            self.check_memory_limits(old, &member, changed_regex, ctx)?;
        }
        if let Some(resolution) = resolved {
            (self.regex_resolved_at).insert(
                resolution.regex.clone(),
                (resolution.revision, ctx.now.mono_ms),
            );
        }
        if let Some(changed) = changed_regex {
            let regexes = &mut Arc::make_mut(&mut self.roster).regexes;
            let before = regexes.insert(changed.regex.clone(), changed.names.clone());
            self.bytes =
                self.bytes + bytes_of(&changed.names) - before.map_or(0, |it| bytes_of(&it));
        }
        let subscription_changed = old.is_some_and(|old| old.subscription != member.subscription);
        if subscription_changed {
            self.revoke_unsubscribed(&mut member, ctx);
        }
        if let Some(old) = old.filter(|old| old.id != member.id) {
            self.forget(&old.id);
            ctx.events.push(GroupEvent::Replaced {
                instance_id: member.instance_id.clone().unwrap_or_default(),
                old: MemberId(old.id.clone()),
                new: MemberId(member.id.clone()),
            });
        }
        self.restart_session(&member, ctx);
        let assignor_changed = old.is_some_and(|old| old.assignor != member.assignor);
        let process = |it: &Member| it.instance.as_ref().map(|it| it.process);
        let process_changed = old.is_some_and(|old| process(old) != process(&member));
        if old.is_some_and(|old| old.rack_id != member.rack_id) {
            self.revision = None;
        }
        if old != Some(&member) {
            member.previous_epoch = epoch;
            self.put(&old.map_or(&member.id, |it| &it.id).clone(), member);
        }
        if old.is_none() {
            self.bump_epoch("a member joined", ctx);
        } else if subscription_changed || changed_regex.is_some() {
            self.bump_epoch("a subscription changed", ctx);
        } else if process_changed {
            self.bump_epoch("a static member has a new process", ctx);
        } else if assignor_changed && self.preferred_assignor(ctx) != self.roster.assignor {
            self.bump_epoch("the preferred assignor changed", ctx);
        }
        self.update_targets(ctx);
        Ok(())
    }

    fn check_memory_limits(
        &self,
        old: Option<&Member>,
        member: &Member,
        changed_regex: Option<&ResolvedRegex>,
        ctx: &CallContext<'_>,
    ) -> Result<(), ConsumerError> {
        let (mut added, mut freed) = (member.bytes(), old.map_or(0, Member::bytes));
        if !self.subscriptions.contains_key(&member.subscription) {
            added += member.subscription.bytes();
        }
        if let Some(changed) = changed_regex {
            added += bytes_of(&changed.names);
            freed += (self.roster.regexes.get(&changed.regex)).map_or(0, |it| bytes_of(it));
        }
        match added.saturating_sub(freed) {
            0 => Ok(()),
            growth if self.bytes + growth > BYTES_MAX => Err(ConsumerError::Full(
                "its limit of 16 MiB for members and subscriptions",
            )),
            // The members of all groups also share one memory budget.
            growth if growth > ctx.budget_left => Err(GroupError::CoordinatorNotAvailable.into()),
            _ => Ok(()),
        }
    }
}
