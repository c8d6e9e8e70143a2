//! Serves classic-protocol members of a KIP-848 consumer group, so that clients can migrate one at
//! a time. There is no group leader: JoinGroup reports the owned partitions and reconciles, and
//! SyncGroup returns the result. `roster` is the group's stored epochs and members.

use std::sync::Arc;

use bytes::Bytes;

use super::roster::by_name;
use super::{
    CallContext, ClassicMember, ConsumerError, ConsumerGroup, Member, Partitions, Subscription,
};
use crate::machine::group::GroupError;
use crate::machine::group::classic::{
    Caller, Join, JoinRejected, JoinReply, JoinSuccess, LeavingMember, MemberId, Protocol, Sync,
    SyncReply, SyncSuccess,
};
use crate::machine::group::subscription::{self, ByTopic};

impl ConsumerGroup {
    /// Handles JoinGroup. `new_id` generates a new member ID.
    pub(crate) fn classic_join(
        &mut self,
        join: &Join,
        new_id: impl FnOnce() -> String,
        ctx: &mut CallContext<'_>,
    ) -> JoinReply {
        let id = if join.member_id.is_empty() {
            new_id().into()
        } else {
            join.member_id.clone()
        };
        let joined = self
            .join_as(&id, join, ctx)
            .map_err(ConsumerError::into_classic);
        let member = joined.map_err(|error| JoinRejected {
            error,
            member_id: match error {
                GroupError::MemberIdRequired => id.clone(),
                _ => join.member_id.clone(),
            },
        })?;
        Ok(JoinSuccess {
            member_id: MemberId(id),
            generation: member.epoch,
            protocol_type: Some(join.protocol_type.clone()),
            protocol_name: member.protocols().first().map(|it| it.name.clone()),
            leader: "".into(),
            skip_assignment: false,
            members: Vec::new(),
        })
    }

    fn join_as(
        &mut self,
        id: &Arc<str>,
        join: &Join,
        ctx: &mut CallContext<'_>,
    ) -> Result<Arc<Member>, ConsumerError> {
        let caller = Caller {
            member_id: id,
            instance_id: join.instance_id.as_deref(),
        };
        // A group cannot be mixed if it is a streams group, or migration is disabled both ways.
        if self.roster.is_streams() || (!ctx.config.may_upgrade && !ctx.config.may_downgrade) {
            return Err(GroupError::InconsistentGroupProtocol.into());
        }
        self.check_size(caller, ctx)?;
        let is_supported =
            &*join.protocol_type == "consumer" && self.common_protocol(&join.protocols).is_some();
        let classic = ClassicMember {
            session_timeout_ms: join.session_timeout_ms,
            protocols: join.protocols.clone(),
        };
        let parsed = classic.into_member(ctx).filter(|_| is_supported);
        let (parsed, owned) = parsed.ok_or(GroupError::InconsistentGroupProtocol)?;
        // The member that this one replaces, found by instance ID or else by member ID.
        let old = match (join.member_id.is_empty(), caller.instance_id) {
            (true, None) if join.requires_member_id => Err(GroupError::MemberIdRequired)?,
            (false, Some(_)) => Some(self.find(caller)?.clone()),
            _ => self.predecessor(caller)?,
        };
        let member = Member {
            id: id.clone(),
            instance_id: join.instance_id.clone(),
            rack_id: parsed.rack_id,
            client_id: join.client_id.clone(),
            client_host: join.client_host.clone(),
            subscription: parsed.subscription,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            assignor: None,
            classic: parsed.classic,
            ..old.as_deref().cloned().unwrap_or_default()
        };
        // A JoinGroup counts as a heartbeat with the joining epoch, 0, and no regex.
        self.update(old.as_deref(), member, (0, None), ctx)?;
        let member = self.reconcile(id, 0, Some(&owned))?;
        // The member now has a full rebalance timeout to send SyncGroup.
        self.stop_rebalance_timeout(id);
        self.start_rebalance_timeout(&member, ctx);
        Ok(member)
    }

    /// The first protocol in `candidates` that every classic member supports.
    pub(super) fn common_protocol<'a>(&self, candidates: &'a [Protocol]) -> Option<&'a Arc<str>> {
        let members = self.roster.members.values().filter(|it| it.is_classic());
        let supports =
            |member: &Member, name: &Arc<str>| member.protocols().iter().any(|it| it.name == *name);
        let mut names = candidates.iter().map(|it| &it.name);
        names.find(|name| members.clone().all(|it| supports(it, name)))
    }

    pub(crate) fn classic_sync(&mut self, sync: &Sync<'_>, ctx: &CallContext<'_>) -> SyncReply {
        let member = self.classic_member(sync.caller, sync.generation)?;
        let name = member.protocols().first().map(|it| it.name.clone());
        if sync.protocol_type.is_some_and(|it| it != "consumer")
            || sync
                .protocol_name
                .is_some_and(|it| Some(it) != name.as_deref())
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        // A member that is revoking must get its assignment, to learn which partitions to revoke.
        if member.epoch < self.roster.assignment_epoch && member.revoking.is_empty() {
            self.start_rebalance_timeout(&member, ctx);
            return Err(GroupError::RebalanceInProgress);
        }
        self.stop_rebalance_timeout(&member.id);
        self.restart_session(&member, ctx);
        Ok(SyncSuccess {
            protocol_type: Some("consumer".into()),
            protocol_name: name,
            assignment: member.classic_assignment(ctx),
        })
    }

    /// Handles Heartbeat. `REBALANCE_IN_PROGRESS (27)` makes an unreconciled member rejoin, unless
    /// it is only waiting for other members to revoke its target partitions.
    pub(crate) fn classic_heartbeat(
        &mut self,
        caller: Caller<'_>,
        generation: i32,
        ctx: &mut CallContext<'_>,
    ) -> Result<(), GroupError> {
        self.classic_member(caller, generation)?;
        self.update_targets(ctx);
        let member = self.find(caller)?.clone();
        self.restart_session(&member, ctx);
        let mut missing = (member.target.iter()).filter(|it| !member.assigned.contains_key(it));
        let is_waiting = member.epoch == self.roster.assignment_epoch
            && member.revoking.is_empty()
            && missing.any(|it| self.owned_partitions.contains(it));
        if self.roster.is_reconciled(&member) || is_waiting {
            return Ok(());
        }
        self.start_rebalance_timeout(&member, ctx);
        Err(GroupError::RebalanceInProgress)
    }

    /// Handles LeaveGroup. Operators also remove members of the consumer protocol this way.
    pub(crate) fn classic_leave(
        &mut self,
        leaving: &LeavingMember,
        ctx: &mut CallContext<'_>,
    ) -> Result<(), GroupError> {
        let (member_id, instance_id) = (&*leaving.member_id, leaving.instance_id.as_deref());
        let member = match member_id {
            "" => self
                .static_member(instance_id)
                .ok_or(GroupError::UnknownMemberId),
            _ => self.find(Caller {
                member_id,
                instance_id,
            }),
        };
        self.remove(&member?.id.clone(), "the member left the group", ctx);
        Ok(())
    }

    fn classic_member(
        &self,
        caller: Caller<'_>,
        generation: i32,
    ) -> Result<Arc<Member>, GroupError> {
        match self.find(caller)? {
            member if !member.is_classic() => Err(GroupError::UnknownMemberId),
            member if member.epoch != generation => Err(GroupError::IllegalGeneration),
            member => Ok(member.clone()),
        }
    }
}

impl ClassicMember {
    /// Builds a member and its owned partitions from the protocol metadata. Returns `None` if the
    /// metadata is not a consumer subscription.
    pub(super) fn into_member(self, ctx: &CallContext<'_>) -> Option<(Member, Partitions)> {
        let parsed = subscription::parse_subscription(&self.protocols.first()?.metadata)?;
        let names = parsed.topics.into_iter().map(Arc::from).collect();
        let member = Member {
            rack_id: parsed.rack.filter(|it| !it.is_empty()).map(Arc::from),
            subscription: Arc::new(Subscription { names, regex: None }),
            classic: Some(self),
            ..Member::default()
        };
        Some((member, existing_partitions(parsed.owned, ctx)))
    }
}

impl Member {
    pub(super) fn classic_assignment(&self, ctx: &CallContext<'_>) -> Bytes {
        let metadata = self.protocols().first().map_or(&[][..], |it| &it.metadata);
        subscription::encode_assignment(
            metadata,
            &by_name(self.assigned.keys().copied(), ctx.topics),
        )
    }
}

/// Converts topic names to IDs, dropping partitions that do not exist.
pub(super) fn existing_partitions(by_topic: ByTopic, ctx: &CallContext<'_>) -> Partitions {
    let topics = by_topic.into_iter().filter_map(|(name, numbers)| {
        let (id, count) = ctx.topics.find(&name)?;
        let exists = move |number: &i32| u32::try_from(*number).is_ok_and(|it| it < count);
        Some(numbers.into_iter().filter(exists).map(move |it| (id, it)))
    });
    topics.flatten().collect()
}
