//! Validates the member and its epoch in the offset commits and fetches of a KIP-848 consumer
//! group, so that a former owner of a partition cannot overwrite its offset.

use super::{ConsumerError, ConsumerGroup, Member};
use crate::machine::group::GroupError;
use crate::machine::group::classic::Caller;
use crate::machine::group::offsets::NewOffset;

impl ConsumerGroup {
    /// Validates an OffsetCommit. `has_epoch` is true if its version carries a member epoch.
    pub(crate) fn check_commit(
        &self,
        (member_id, epoch): (&str, i32),
        has_epoch: bool,
        offsets: &[NewOffset],
    ) -> Result<(), ConsumerError> {
        // An empty group accepts commits from non-members, such as admin clients.
        if epoch < 0 && self.roster.members.is_empty() {
            return Ok(());
        }
        let member = self.member(member_id)?;
        if !has_epoch && !member.is_classic() {
            return Err(ConsumerError::CommitWithoutEpoch);
        }
        // A heartbeat can overtake a commit, so an older epoch is valid for the partitions that the
        // member has held since that epoch (KIP-1251).
        let held_since_epoch = |it| member.owned_since(&it).is_some_and(|since| since <= epoch);
        let application = self.roster.application.as_ref();
        let is_valid =
            |it: &NewOffset| match application.map(|app| app.claim_on(&it.topic, it.partition)) {
                // Whatever its epoch, a member commits only for the tasks that it runs.
                Some(Some(claim)) => held_since_epoch(claim),
                Some(None) => epoch == member.epoch,
                None => epoch == member.epoch || held_since_epoch((it.topic_id, it.partition)),
            };
        if epoch <= member.epoch && offsets.iter().all(is_valid) {
            return Ok(());
        }
        Err(stale_epoch_error(member))
    }

    /// Validates a TxnOffsetCommit. A producer that names no member is not checked.
    pub(crate) fn check_txn_commit(
        &self,
        caller: Caller<'_>,
        epoch: i32,
        offsets: &[NewOffset],
    ) -> Result<(), GroupError> {
        if epoch == -1 && caller.member_id.is_empty() && caller.instance_id.is_none() {
            return Ok(());
        }
        (self.check_commit((caller.member_id, epoch), true, offsets))
            .map_err(ConsumerError::into_classic)
    }

    /// Validates an OffsetFetch.
    pub(crate) fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ConsumerError> {
        let member = self.member(member_id)?;
        (epoch == member.epoch)
            .then_some(())
            .ok_or_else(|| stale_epoch_error(member))
    }

    fn member(&self, id: &str) -> Result<&Member, GroupError> {
        Ok(self
            .roster
            .members
            .get(id)
            .ok_or(GroupError::UnknownMemberId)?)
    }
}

fn stale_epoch_error(member: &Member) -> ConsumerError {
    if member.is_classic() {
        GroupError::IllegalGeneration.into()
    } else {
        ConsumerError::StaleMemberEpoch
    }
}
