//! Decides, without I/O, which S3 objects can be deleted even if another broker is taking over.
//!
//! A checkpoint lists the objects in use. It is *confirmed* if no newer owner existed after it was
//! stored. Every later owner then starts from it or from a newer one, so an older object that it
//! omits is never needed again. Object IDs are ordered by age.

use std::collections::BTreeMap;

use super::format::ObjectId;

#[derive(Debug, Default)]
pub(super) struct Garbage {
    /// The data objects to delete, each with the first checkpoint that omits it.
    unreferenced: BTreeMap<ObjectId, ObjectId>,
    /// This owner's newest checkpoint that is stored.
    last_stored: Option<ObjectId>,
    last_confirmed: Option<ObjectId>,
}

impl Garbage {
    pub(super) fn add(
        &mut self,
        objects: impl IntoIterator<Item = ObjectId>,
        checkpoint: ObjectId,
    ) {
        self.unreferenced
            .extend(objects.into_iter().map(|id| (id, checkpoint)));
    }

    pub(super) fn record_stored(&mut self, checkpoint: ObjectId) {
        self.last_stored = Some(checkpoint);
    }

    pub(super) fn unconfirmed(&self) -> Option<ObjectId> {
        self.last_stored
            .filter(|_| self.last_stored != self.last_confirmed)
    }

    pub(super) fn confirm(&mut self, checkpoint: ObjectId) {
        self.last_confirmed = Some(checkpoint);
    }

    pub(super) fn has_confirmed(&self) -> bool {
        self.last_confirmed.is_some()
    }

    pub(super) fn deletable(&self) -> impl Iterator<Item = ObjectId> {
        let dead = self.unreferenced.iter();
        dead.filter(|(_, since)| Some(**since) <= self.last_confirmed)
            .map(|(id, _)| *id)
    }

    pub(super) fn record_deleted(&mut self, objects: &[ObjectId]) {
        for id in objects {
            self.unreferenced.remove(id);
        }
    }

    /// Whether the confirmed checkpoint also omits an object that is unused now. Objects in
    /// `unreferenced` are excluded, because that checkpoint may still refer to them.
    pub(super) fn is_orphan(&self, unused: ObjectId) -> bool {
        Some(unused) < self.last_confirmed && !self.unreferenced.contains_key(&unused)
    }
}
