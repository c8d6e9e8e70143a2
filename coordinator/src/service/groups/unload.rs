//! Unloads groups when another process takes over their slot (hash bucket of group IDs), so that
//! their clients look up the new coordinator. A *cell* holds one loaded group's state under a lock.

use super::slots::Phase;
use super::{GroupCell, GroupError, Groups, Route};

impl Groups {
    /// Gives up a slot whose files another process has claimed. It stays lost until it is assigned
    /// at a new epoch.
    pub(super) fn unload_fenced_slot(&self, slot: u32) {
        tracing::info!(slot, "another process has taken over this group slot");
        self.unload_slot(slot);
    }

    /// Gives up a slot. Its groups are no longer served or listed, and their pending requests fail
    /// with `NOT_COORDINATOR (16)` (INV-G1).
    pub(super) fn unload_slot(&self, slot: u32) {
        // Do this first, so that no request creates a group after the scan below.
        self.shared.slots.set_phase(slot, Phase::Lost);
        for cell in self.cells() {
            let is_still_owned = matches!(self.route(cell.id()), Route::Here { slot: other, .. }
                if other != slot);
            if !is_still_owned {
                self.unload_moved_group(&cell);
            }
        }
    }

    /// Unloads a group that another process owns, and fails its pending requests.
    pub(super) fn unload_moved_group(&self, cell: &GroupCell) {
        let mut state = cell.lock();
        state.offsets.on_ownership_lost();
        state.ownership_lost = true;
        drop(state);
        let (group, error) = (&**cell.id(), GroupError::NotCoordinator);
        // The group may have been loaded again by now, and that copy must stay.
        let dropped = self.drop_cell(group, error, |state| {
            state.ownership_lost.then_some(()).ok_or(error)
        });
        if dropped.is_ok() {
            tracing::debug!(group, "unloaded a group that another process owns");
        }
    }
}
