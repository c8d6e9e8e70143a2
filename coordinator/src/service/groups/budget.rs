//! Memory budgets for the members and offsets of all groups.
//!
//! The member budget counts client-supplied names, metadata and assignments. A member with large
//! metadata holds that memory for minutes after its client disappears.
//!
//! Offsets count at their size in files, which exceeds their size in memory. Existing offsets are
//! loaded and served even over budget; only growth is rejected.
//!
//! Pending members, which have received an ID but not rejoined yet, are not counted: a flood of
//! initial joins must not lock out other clients. If there are too many, the oldest is dropped.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::{CellState, GroupCell, Groups, Reply};
use crate::machine::group::GroupError;
use crate::machine::group::classic::JoinReply;
use crate::machine::group::consumer::ConsumerGroup;
use crate::machine::group::offsets::BYTES_MAX;

/// Memory budget for the members of all groups, in bytes. A request that would exceed it gets
/// `COORDINATOR_NOT_AVAILABLE (15)`.
pub const MEMBERS_BYTES_MAX: usize = 512 << 20;

/// Budget for the offsets of all groups, in bytes. Exceeding it gives the same error.
pub const OFFSETS_BYTES_MAX: usize = 1 << 30;

/// Maximum members, across all groups, that have received an ID but not yet rejoined with it.
/// Clients normally rejoin immediately.
pub const PENDING_ALL_MAX: usize = 65_536;

/// The most recently issued member IDs as (group, member), oldest first. Most have long rejoined.
pub(super) type IssuedIds = Mutex<VecDeque<(Arc<str>, Arc<str>)>>;

impl Groups {
    /// Tracks the ID in a `MEMBER_ID_REQUIRED (79)` response, evicting the oldest at the limit.
    pub(super) fn track_issued_id(&self, group: &str, reply: &Reply<JoinReply>) {
        let Reply::Now(Err(rejection)) = reply else {
            return;
        };
        if rejection.error != GroupError::MemberIdRequired {
            return;
        }
        let oldest = {
            let mut issued = self.shared.issued_ids.lock();
            issued.push_back((group.into(), Arc::clone(&rejection.member_id)));
            let too_many = issued.len() > self.shared.config.pending_max;
            too_many.then(|| issued.pop_front()).flatten()
        };
        let Some((group, member_id)) = oldest else {
            return;
        };
        let Some(cell) = self.cell(&group) else {
            return;
        };
        let mut state = cell.lock();
        let config = &self.shared.config.classic;
        let forgotten = state.classic.forget_pending(config, &member_id, self.now());
        if let Some(effects) = forgotten {
            self.apply_decision(&cell, &mut state, effects);
            drop(state);
            self.unload_if_missing(&group);
        }
    }

    /// Whether `added_bytes` fit in the member budget. Concurrent requests may overshoot it.
    pub(super) fn fits_member_budget(&self, added_bytes: usize) -> bool {
        added_bytes <= self.member_budget_left()
    }

    pub(super) fn member_budget_left(&self) -> usize {
        let used = self.shared.members_bytes.load(Ordering::Relaxed);
        self.shared.config.members_bytes_max.saturating_sub(used)
    }

    /// Checks that `growth` fits in the offset budget. Concurrent requests may overshoot it.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorNotAvailable`] if not.
    pub(super) fn check_offset_budget(
        &self,
        growth: impl FnOnce() -> usize,
    ) -> Result<(), GroupError> {
        let used = self.shared.offsets_bytes.load(Ordering::Relaxed);
        let max = self.shared.config.offsets_bytes_max;
        if used.saturating_add(BYTES_MAX) <= max {
            // No group can grow by more than `BYTES_MAX`, so skip computing the growth.
            return Ok(());
        }
        let added_bytes = growth();
        if added_bytes == 0 || used.saturating_add(added_bytes) <= max {
            return Ok(());
        }
        Err(GroupError::CoordinatorNotAvailable)
    }

    /// Updates both budgets with the group's current size.
    pub(super) fn update_budgets(&self, cell: &GroupCell, state: &mut CellState) {
        let is_loaded = !state.is_unloaded;
        let charge = |total: &AtomicUsize, charged: &mut usize, bytes: usize| {
            let new_bytes = if is_loaded {
                bytes + cell.id().len()
            } else {
                0
            };
            let old_bytes = std::mem::replace(charged, new_bytes);
            if new_bytes > old_bytes {
                total.fetch_add(new_bytes - old_bytes, Ordering::Relaxed);
            } else if new_bytes < old_bytes {
                total.fetch_sub(old_bytes - new_bytes, Ordering::Relaxed);
            }
        };
        let consumers = state.consumer.as_ref().map_or(0, ConsumerGroup::bytes);
        let (members, offsets) = (
            state.classic.bytes() + consumers,
            state.offsets.book.bytes(),
        );
        charge(&self.shared.members_bytes, &mut state.member_bytes, members);
        charge(&self.shared.offsets_bytes, &mut state.offset_bytes, offsets);
    }
}
