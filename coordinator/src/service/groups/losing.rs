//! Slots that another process has: nothing is known of their groups any more.

use super::slots::Phase;
use super::{GroupCell, GroupError, Groups, Route};

impl Groups {
    /// Another process has the slot: who waits on a group of it is sent away, and nothing that was
    /// known of its groups is answered or listed.
    pub(super) fn lose(&self, slot: u32) {
        // First, so that nobody makes a cell behind this.
        self.shared.slots.set(slot, Phase::Lost);
        for cell in self.cells() {
            let kept = matches!(self.route(cell.id()), Route::Here { slot: other, .. }
                if other != slot);
            if !kept {
                self.send_away(&cell);
            }
        }
    }

    /// Another process has the group.
    pub(super) fn send_away(&self, cell: &GroupCell) {
        let mut state = cell.lock();
        state.offsets.lost();
        state.abandoned = true;
        drop(state);
        let (group, told) = (&**cell.id(), GroupError::NotCoordinator);
        // The group may have a newer cell by now.
        let dropped = self.drop_cell(group, told, |state| {
            state.abandoned.then_some(()).ok_or(told)
        });
        if dropped.is_ok() {
            tracing::debug!(group, "unloaded a group that another process owns");
        }
    }
}
