//! The released names of [`OffsetBook`]'s methods, so that existing callers keep compiling.

use super::{Change, Image, Membership, OffsetBook, OffsetTable, PrepareError};

#[doc(hidden)]
impl OffsetBook {
    pub fn ahead(&self) -> &OffsetTable {
        self.working()
    }

    pub fn is_settled(&self) -> bool {
        self.is_in_sync()
    }

    pub fn is_concluded(&self, change: Change) -> bool {
        self.is_completed(change)
    }

    pub fn unchanged(&self) -> Result<Change, PrepareError> {
        self.last_change()
    }

    pub fn begin(&mut self, membership: &Membership) -> Option<Change> {
        self.record_existence(membership)
    }

    pub fn note_membership(&mut self, membership: &Membership) -> Option<Change> {
        self.record_membership(membership)
    }

    pub fn written(&mut self, image: &Image) {
        self.on_write_succeeded(image);
    }

    pub fn not_written(&mut self) -> Change {
        self.on_write_failed()
    }

    pub fn maybe_written(&mut self) -> Change {
        self.on_write_uncertain()
    }

    pub fn reloaded(&mut self, table: OffsetTable) {
        self.on_read(table);
    }

    pub fn remembers(&self) -> bool {
        self.has_decisions()
    }
}
