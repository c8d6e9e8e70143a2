//! Online migration between classic groups and consumer groups (KIP-848). Members keep their IDs
//! and partitions. A `Roster` holds a consumer group's epochs and members.

use std::sync::Arc;

use super::classic_members::existing_partitions;
use super::{BYTES_MAX, CallContext, ClassicMember, ConsumerError, ConsumerGroup, Member, Roster};
use crate::machine::group::classic::{ClassicGroup, Generation, StoredMember};
use crate::machine::group::subscription;

impl ConsumerGroup {
    /// Upgrades a classic group. Its generation becomes the group, assignment and member epochs.
    pub(crate) fn from_classic(
        from: &ClassicGroup,
        ctx: &CallContext<'_>,
    ) -> Result<Self, ConsumerError> {
        let reject = ConsumerError::Classic;
        let mut group = Self::new(ctx.now);
        if from.members().next().is_none() {
            return Ok(group);
        } else if !ctx.config.may_upgrade {
            return Err(reject("group.consumer.migration.policy forbids an upgrade"));
        } else if !from.uses_consumer_protocol() {
            return Err(reject("its members are not consumers"));
        }
        let epoch = from.generation().max(1);
        group.roster = Arc::new(Roster::with_epoch(epoch));
        let (mut members, mut assignments, mut owned) = (Vec::new(), Vec::new(), Vec::new());
        for (stored, protocols) in from.members() {
            let classic = ClassicMember {
                session_timeout_ms: stored.session_timeout_ms,
                protocols: protocols.to_vec(),
            };
            // librdkafka copies a sticky member's own user data into its assignment, and never
            // reads it there.
            let is_sticky = protocols.iter().any(|it| &*it.name == "cooperative-sticky");
            let assigned = subscription::partitions_without_user_data(&stored.assignment)
                .or_else(|| subscription::partitions(&stored.assignment).filter(|_| is_sticky));
            let unknown = reject("its assignor uses user data or an unknown format");
            let ((member, owns), assigned) =
                classic.into_member(ctx).zip(assigned).ok_or(unknown)?;
            assignments.push((members.len(), existing_partitions(assigned, ctx)));
            owned.push((members.len(), owns));
            members.push(Member {
                id: stored.id,
                instance_id: stored.instance_id,
                client_id: stored.client_id,
                client_host: stored.client_host,
                rebalance_timeout_ms: stored.rebalance_timeout_ms,
                epoch,
                previous_epoch: epoch,
                ..member
            });
        }
        // During a cooperative rebalance, a member may still own partitions that are unassigned.
        // Each partition goes to the first member that lists it, so assignments take precedence.
        for (index, partitions) in assignments.into_iter().chain(owned) {
            for partition in partitions
                .into_iter()
                .filter(|it| group.owned_partitions.insert(*it))
            {
                members[index].target.insert(partition);
                members[index].assigned.insert(partition, epoch);
            }
        }
        for member in members {
            group.restart_session(&member, ctx);
            group.put(&member.id.clone(), member);
        }
        if group.roster.members.len() > ctx.config.max_size || group.bytes > BYTES_MAX {
            return Err(reject("it is too large for a consumer group"));
        }
        Ok(group)
    }

    /// The generation for a downgrade to a classic group, once only classic members are left.
    pub(crate) fn to_classic_generation(
        &self,
        max_size: usize,
        ctx: &CallContext<'_>,
    ) -> Option<Generation> {
        let members = &self.roster.members;
        if !ctx.config.may_downgrade
            || self.classic_members < members.len()
            || members.len() > max_size
        {
            return None;
        }
        let leader = members.values().next()?;
        let protocol = self.common_protocol(leader.protocols())?;
        let members = members.values().map(|member| {
            let chosen = member.protocols().iter().find(|it| it.name == *protocol)?;
            Some(StoredMember {
                id: member.id.clone(),
                instance_id: member.instance_id.clone(),
                replaced_id: None,
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                session_timeout_ms: member.classic.as_ref()?.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                metadata: chosen.metadata.clone(),
                assignment: member.classic_assignment(ctx),
            })
        });
        Some(Generation {
            number: self.roster.assignment_epoch,
            protocol_name: Some(protocol.clone()),
            leader: Some(leader.id.clone()),
            members: members.collect::<Option<_>>()?,
        })
    }
}
