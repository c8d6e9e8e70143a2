//! KIP-848 reconciliation: moves one member towards its target assignment. The member first revokes
//! the partitions outside its target, and only then gets the new epoch and partitions. The result
//! goes into `roster`, the group's stored epochs and members.

use std::sync::Arc;

use store_adapter::fault::{Flaw, has_flaw};

use super::{CallContext, ConsumerGroup, Member, Partition, PartitionEpochs, Partitions};
use crate::machine::group::GroupError;

impl ConsumerGroup {
    /// Advances a member, given the `epoch` and `owned` partitions in its request. It receives a
    /// partition only once no other member owns it (INV-G3).
    pub(super) fn reconcile(
        &mut self,
        id: &str,
        epoch: i32,
        owned: Option<&Partitions>,
    ) -> Result<Arc<Member>, GroupError> {
        let old = self.roster.members.get(id).cloned();
        let old = old.ok_or(GroupError::UnknownMemberId)?;
        // A request that omits its owned partitions acknowledges no revocation.
        let owns_any = |partitions: &PartitionEpochs| {
            partitions
                .keys()
                .any(|it| owned.is_none_or(|all| all.contains(it)))
        };
        if self.roster.is_reconciled(&old) || owns_any(&old.revoking) {
            return Ok(old);
        }
        self.stop_rebalance_timeout(&old.id);
        let mut member = Member::clone(&old);
        let to_revoke = (member.assigned).extract_if(.., |it, _| !old.target.contains(it));
        member.revoking = to_revoke.collect();
        if !owns_any(&member.revoking) {
            member.revoking.clear();
            member.epoch = self.roster.assignment_epoch;
            let is_free = |it: &Partition| {
                !self.owned_partitions.contains(it)
                    || old.owned_since(it).is_some()
                    || (old.instance.is_some() && has_flaw(Flaw::TaskNotRevoked))
            };
            for partition in &old.target {
                if is_free(partition) && old.partner_of(*partition).iter().all(is_free) {
                    member.assigned.entry(*partition).or_insert(member.epoch);
                }
            }
        }
        if member == *old {
            return Ok(old);
        }
        member.previous_epoch = epoch;
        self.put(id, member.clone());
        Ok(Arc::new(member))
    }

    /// Starts revoking the topics that a member unsubscribed from, without waiting for a new
    /// target.
    pub(super) fn revoke_unsubscribed(&self, member: &mut Member, ctx: &CallContext<'_>) {
        let is_subscribed = |(topic, _): &Partition| {
            let name = ctx.topics.name(*topic);
            name.is_some_and(|name| self.roster.covers(&member.subscription, &name))
        };
        member.target.retain(is_subscribed);
        let to_revoke = member.assigned.extract_if(.., |it, _| !is_subscribed(it));
        member.revoking.extend(to_revoke);
    }
}
