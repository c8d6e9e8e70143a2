//! Decides, without I/O, which S3 objects can be deleted even if another broker is taking over.
//!
//! A checkpoint lists the objects in use. It is *confirmed* if no newer owner existed after it was
//! stored. Every later owner then starts from it or from a newer one, so an older object that it
//! omits is never needed again. Object IDs are ordered by age.

use std::collections::BTreeMap;

use super::format::Id;

#[derive(Debug, Default)]
pub(super) struct Garbage {
    /// The data objects to delete, each with the first checkpoint that omits it.
    dead: BTreeMap<Id, Id>,
    /// This owner's newest checkpoint that is stored.
    stored: Option<Id>,
    confirmed: Option<Id>,
}

impl Garbage {
    pub(super) fn add(&mut self, objects: impl IntoIterator<Item = Id>, checkpoint: Id) {
        self.dead
            .extend(objects.into_iter().map(|id| (id, checkpoint)));
    }

    pub(super) fn record_stored(&mut self, checkpoint: Id) {
        self.stored = Some(checkpoint);
    }

    pub(super) fn unconfirmed(&self) -> Option<Id> {
        self.stored.filter(|_| self.stored != self.confirmed)
    }

    pub(super) fn confirm(&mut self, checkpoint: Id) {
        self.confirmed = Some(checkpoint);
    }

    pub(super) fn has_confirmed(&self) -> bool {
        self.confirmed.is_some()
    }

    pub(super) fn deletable(&self) -> impl Iterator<Item = Id> {
        let dead = self.dead.iter();
        dead.filter(|(_, since)| Some(**since) <= self.confirmed)
            .map(|(id, _)| *id)
    }

    pub(super) fn record_deleted(&mut self, objects: &[Id]) {
        for id in objects {
            self.dead.remove(id);
        }
    }

    /// Whether the confirmed checkpoint also omits an object that is unused now. Objects in
    /// `unreferenced` are excluded, because that checkpoint may still refer to them.
    pub(super) fn is_orphan(&self, unused: Id) -> bool {
        Some(unused) < self.confirmed && !self.dead.contains_key(&unused)
    }
}
