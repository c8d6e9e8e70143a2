//! Lets a mount stand for a volume in a database, so that the simulation covers guarded changes.

use bytes::Bytes;

use super::tree::FileRef;
use super::{MemoryVolume, Step, StepOp, unit_result};
use crate::volume::{Database, VolumeFuture, VolumePath};

impl MemoryVolume {
    /// This mount, with the guarantees of a [`Database`]. It must have no stale caches.
    #[doc(hidden)]
    pub fn into_database(mut self) -> Self {
        self.is_database = true;
        self
    }
}

impl Database for MemoryVolume {
    /// The hook sees a rename. Its source exists only during the step, so it cannot run late.
    fn replace_if<'a>(
        &'a self,
        guard: &'a VolumePath,
        expected: Bytes,
        target: &'a VolumePath,
        content: Option<Bytes>,
    ) -> VolumeFuture<'a, bool> {
        let source = target.parent().join("~guarded");
        let step = Step {
            to: Some(target.clone()),
            ..Step::new(StepOp::Rename, &source)
        };
        Box::pin(self.step(step, unit_result, move |tree, limit| {
            if !(tree.file(guard)).is_ok_and(|file| file.lock().read(0, usize::MAX) == expected) {
                return Ok(false);
            }
            if let Some(content) = content {
                let file = FileRef::default();
                tree.link(&file, &source)?;
                let written = tree.write(target, &file, 0, &[content], limit);
                file.lock().sync();
                if let Err(error) = written.and_then(|()| tree.rename(&source, target)) {
                    return tree.remove(&source).and(Err(error));
                }
            } else {
                tree.remove(target)?;
            }
            tree.sync_dir(&target.parent()).map(|()| true)
        }))
    }
}
