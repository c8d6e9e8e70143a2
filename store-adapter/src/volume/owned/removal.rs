//! Deleting a target whose name may be reused (`INV-V1`).
//!
//! An unlink cannot be fenced: a file server may execute it arbitrarily late, even after a new
//! owner has rewritten the target. The owner therefore first writes an *intent*, the owned file
//! `x-<epoch>-<target>`. A fenced owner cannot create one, and a new owner finds them all because
//! it lists the area after its second sweep. The intent is durably removed once the unlink has
//! returned. Only then may the target be written again.
//!
//! If a new owner finds an intent, or the outcome of an unlink is unknown, the unlink may still be
//! in flight. The target is then *condemned* by the owned file `c-<target>`: it is never read or
//! written again. That file is never removed, so this owner and all later ones use another name.
//!
//! Only the names of these two files matter. Their content is for operators, and its corruption has
//! no effect.

use bytes::Bytes;

use super::area::{condemned, condemned_name, intended, intent_name, mark_name, target_name};
use super::claim::MARK_LEN_MAX;
use super::{Claim, OwnedError, remove_if_there};
use crate::fault::{Fault, planted};
use crate::volume::{DirEntry, VolumeError, VolumePath};

impl Claim {
    /// Whether `target` is permanently unusable, because an unlink of it may still be in flight.
    ///
    /// # Errors
    /// As for [`Claim::put`], if the condemnation could not be recorded.
    pub async fn is_condemned(&self, target: &VolumePath) -> Result<bool, OwnedError> {
        let doubtful = self.doubtful.lock().contains(target);
        if doubtful {
            self.condemn(target).await?;
        }
        let condemned = self.condemned.lock();
        Ok(!condemned.is_empty() && condemned.contains(&target_name(target)))
    }

    /// Unlinks `target` and its mark, so that it reads as never written. Its content must be
    /// obsolete, and no other operation on it may run concurrently. It may be written again after
    /// this returns `Ok`.
    ///
    /// # Errors
    /// `Stale`: the area has another owner, and nothing was unlinked. `NotApplied`: nothing was
    /// unlinked. `MaybeApplied`: call [`Claim::is_condemned`] before using the target.
    pub async fn remove(&self, target: &VolumePath) -> Result<(), OwnedError> {
        let epoch = self.area().epoch_text(self.epoch());
        let name = intent_name(&epoch, &target_name(target));
        let intent = self.area().dir().join(&name);
        if !planted(Fault::RemovalNotAnnounced) {
            match self.put(&intent, text_of(target)).await {
                Err(OwnedError::MaybeApplied(error)) => return Err(self.doubt(target, error)),
                announced => announced?,
            }
        }
        let unlinked = async {
            self.unlink(target).await?;
            remove_if_there(self.volume(), &intent).await?;
            self.files.sync_dir(&self.area().dir()).await
        };
        unlinked.await.map_err(|error| self.doubt(target, error))
    }

    fn doubt(&self, target: &VolumePath, error: VolumeError) -> OwnedError {
        self.doubtful.lock().insert(target.clone());
        OwnedError::MaybeApplied(error)
    }

    /// Removes the mark before the target, so that a crash never makes the target look lost.
    pub(super) async fn unlink(&self, target: &VolumePath) -> Result<(), VolumeError> {
        self.marked.lock().remove(target);
        if let Some(spare) = self.take_spare(target) {
            self.discard(&spare).await;
        }
        let dir = self.area().dir();
        remove_if_there(self.volume(), &dir.join(&mark_name(target).name)).await?;
        self.files.sync_dir(&dir).await?;
        remove_if_there(self.volume(), target).await?;
        self.files.sync_dir(&target.parent()).await
    }

    async fn condemn(&self, target: &VolumePath) -> Result<(), OwnedError> {
        self.record(&target_name(target), text_of(target)).await?;
        self.doubtful.lock().remove(target);
        Ok(())
    }

    async fn record(&self, target: &str, inside: Bytes) -> Result<(), OwnedError> {
        let record = self.area().dir().join(&condemned_name(target));
        self.put(&record, inside).await?;
        self.condemned.lock().insert(target.to_owned());
        Ok(())
    }

    /// Loads the condemned targets and condemns every target that has an intent. `names` must have
    /// been listed after the second sweep.
    pub(super) async fn note_condemned(&self, names: &[DirEntry]) -> Result<(), OwnedError> {
        let condemned = names.iter().filter_map(|entry| condemned(&entry.name));
        self.condemned.lock().extend(condemned.map(str::to_owned));
        for entry in names {
            let Some(target) = intended(&entry.name) else {
                continue;
            };
            if self.condemned.lock().contains(target) {
                continue;
            }
            let intent = self.area().dir().join(&entry.name);
            match self.volume().read(&intent, MARK_LEN_MAX).await {
                Ok(inside) => self.record(target, inside).await?,
                // The previous owner removed the intent, so its unlink has completed.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(OwnedError::NotApplied(error)),
            }
        }
        Ok(())
    }
}

fn text_of(target: &VolumePath) -> Bytes {
    Bytes::copy_from_slice(target.as_str().as_bytes())
}
