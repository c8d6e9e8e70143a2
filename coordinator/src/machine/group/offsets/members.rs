//! Prepares writes of a group's membership, which shares a file with its offsets.

use std::sync::Arc;

use super::{Change, Membership, OffsetBook, OffsetTable, PrepareError};
use crate::machine::group::classic::Generation;
use crate::machine::group::consumer::Roster;
use crate::machine::group::share::ShareGroup;

impl OffsetBook {
    /// Prepares a record that the group exists, even without offsets, so that after a restart its
    /// members are unknown members of an existing group. Returns `None` if that is already recorded
    /// or cannot be recorded now.
    pub fn record_existence(&mut self, membership: &Membership) -> Option<Change> {
        if !self.working.deleted && membership.is_recorded_in(&self.working) {
            return None;
        }
        let change = self.prepare(|table| {
            table.deleted = false;
            membership.record_in(table);
            Ok(())
        });
        change.ok()
    }

    /// Prepares a write of the membership summary, so that the time when the group became empty
    /// survives a restart. Returns `None` if it is unchanged, the group has no offsets, or it
    /// cannot be recorded now.
    pub fn record_membership(&mut self, membership: &Membership) -> Option<Change> {
        let is_empty = self.working.deleted || self.working.has_no_offsets();
        if is_empty || membership.is_recorded_in(&self.working) {
            return None;
        }
        let change = self.prepare(|table| {
            membership.record_in(table);
            Ok(())
        });
        change.ok()
    }

    /// Prepares a write of a completed generation, unless it is already stored or the group does
    /// not exist.
    pub(crate) fn record_generation(&mut self, generation: &Arc<Generation>, members: &Membership) {
        if self.working.is_group_absent() || self.working.generation.as_ref() == Some(generation) {
            return;
        }
        let change = self.prepare_bounded(members.bytes(), |table| {
            members.record_in(table);
            (table.generation, table.roster) = (Some(generation.clone()), None);
        });
        // While the file is out of sync no SyncGroup succeeds, and the next one retries this.
        change.map(drop).unwrap_or_default();
    }

    /// Prepares a write of a consumer group's epochs and members, its `roster`. Returns the change
    /// that a response must wait for. An empty roster does not recreate a deleted group.
    pub(crate) fn record_roster(
        &mut self,
        roster: &Arc<Roster>,
        members: &Membership,
    ) -> Result<Change, PrepareError> {
        let has = |it: &OffsetTable| it.roster.as_ref().is_some_and(|it| Arc::ptr_eq(it, roster));
        if self.is_in_sync() && has(&self.durable) {
            return Ok(self.last_completed);
        }
        if has(&self.working) || (roster.members.is_empty() && self.working.is_group_absent()) {
            return self.last_change();
        }
        self.prepare_bounded(members.bytes(), |table| {
            table.deleted = false;
            members.record_in(table);
            (table.generation, table.roster) = (None, Some(roster.clone()));
        })
    }

    /// Prepares a write of a share group, unless it is unchanged.
    pub(crate) fn record_share(&mut self, group: Arc<ShareGroup>) -> Result<Change, PrepareError> {
        if self
            .working
            .share
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, &group))
        {
            return self.last_change();
        }
        self.prepare_bounded(0, |table| {
            table.deleted = false;
            table.set_share(group);
        })
    }
}
