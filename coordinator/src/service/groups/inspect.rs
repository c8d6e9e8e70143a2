//! Read-only queries on groups and their offsets, for ListGroups and the admin API.

use std::sync::Arc;

use store_adapter::ids::ProducerId;

use super::offsets::membership;
use super::{Groups, Offsets};
use crate::machine::group::consumer::streams::STREAMS;
use crate::machine::group::offsets::OffsetTable;
use crate::machine::group::{GroupError, GroupType};
use crate::machine::txn::Trace;

/// One entry of a group listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group id.
    pub group: Arc<str>,
    /// Its type. A streams group has `Consumer`; see [`ListedGroup::type_name`].
    pub group_type: GroupType,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// Such as `consumer`, or empty.
    pub protocol_type: Arc<str>,
}

impl ListedGroup {
    /// Kafka's name of its type, including `streams`.
    pub fn type_name(&self) -> &'static str {
        match self.group_type {
            GroupType::Consumer if *self.protocol_type == *STREAMS => STREAMS,
            other => other.name(),
        }
    }
}

impl Groups {
    /// Lists all groups in ID order, except those whose file is unreadable.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorLoading`] while the list would be incomplete: until this broker has
    /// found all the groups assigned to it, and has tried to read each one's file.
    pub fn list(&self) -> Result<Vec<ListedGroup>, GroupError> {
        self.check_running()?;
        if self.shared.slots.loading_count() > 0 {
            return Err(GroupError::CoordinatorLoading);
        }
        let now = self.now();
        let mut groups = Vec::new();
        // A cell holds one group's state. It is "missing" if it has no members, offsets or
        // generation.
        for cell in self.cells() {
            let mut state = cell.lock();
            if !state.offsets.check_read_attempted()? || state.is_missing() {
                continue;
            }
            // Stop waiting for the previous coordinator's members if their deadline has passed.
            state.expire_rejoin_wait(now);
            let mut protocol_type = membership(&state).protocol_type.unwrap_or_default();
            let share = &state.offsets.book.durable().share;
            let (group_type, state_name) = match (state.durable_roster(), share) {
                (_, Some(share)) => {
                    protocol_type = GroupType::Share.name().into();
                    (GroupType::Share, share.state())
                }
                (Some(roster), _) => (GroupType::Consumer, roster.state()),
                // Its first write is in flight.
                _ if state.consumer.is_some() || state.is_share() => continue,
                _ => (GroupType::Classic, state.reported_state().name()),
            };
            groups.push(ListedGroup {
                group: Arc::clone(cell.id()),
                group_type,
                state: state_name,
                protocol_type,
            });
        }
        Ok(groups)
    }

    /// When a transaction added offsets to this group and when it ended, if this broker saw it.
    /// `txn_seq` is its number within its transactional ID, and `is_active` means that its
    /// coordinator has not completed it.
    pub fn trace(&self, group: &str, pid: i64, txn_seq: u64, is_active: bool) -> Option<Trace> {
        let cell = self.cell(group)?;
        cell.lock().traces.get(ProducerId(pid), txn_seq, is_active)
    }
}

impl Offsets {
    /// A group's durable offsets, including those of open transactions. `None` if the group does
    /// not exist.
    ///
    /// # Errors
    /// As [`Offsets::fetch`].
    pub fn table(&self, group: &str) -> Result<Option<Arc<OffsetTable>>, GroupError> {
        // `false`: do not create the group.
        let table = self.shared.groups.with_cell(group, false, |state, _| {
            state.offsets.check_ready()?;
            if state.is_missing() {
                return Ok(None);
            }
            Ok(Some(state.offsets.book.durable_table()))
        })?;
        table.unwrap_or(Ok(None))
    }
}
