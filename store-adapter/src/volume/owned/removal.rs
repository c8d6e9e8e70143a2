//! Deletes a file (`target`) whose name may be reused, from an *area*: a set of shared files that
//! another broker may take over at any time (`INV-V1`).
//!
//! An unlink cannot be fenced: a file server may execute it arbitrarily late, even after a new
//! owner has rewritten the target. The owner therefore first writes an *intent*, the owned file
//! `x-<epoch>-<target>`. A fenced owner cannot create one, and a new owner finds them all because
//! it lists the area after fencing is complete. The intent is durably removed once the unlink has
//! returned. Only then may the target be written again.
//!
//! If a new owner finds an intent, or the outcome of an unlink is unknown, the unlink may still be
//! in flight. The target is then *condemned* by the owned file `c-<target>`: it is never read or
//! written again. That file is never removed, so this owner and all later ones use another name.
//!
//! Only the names of these two files matter. Their content is for operators, and its corruption has
//! no effect.

use bytes::Bytes;

use super::area::{
    condemned_name, condemned_target, intent_name, intent_target, mark_name, target_name,
};
use super::marks::MARK_LEN_MAX;
use super::{Claim, OwnedError, remove_if_exists};
use crate::fault::{Fault, planted};
use crate::volume::{DirEntry, VolumeError, VolumePath};

impl Claim {
    /// Whether [`Claim::is_condemned`] may be true for any target.
    pub fn has_condemned(&self) -> bool {
        // In this order, because a name is condemned before it stops being uncertain.
        !self.uncertain_removals.lock().is_empty() || !self.condemned_names.lock().is_empty()
    }

    /// Whether `target` is permanently unusable, because an unlink of it may still be in flight.
    ///
    /// # Errors
    /// As for [`Claim::put`], if the condemnation could not be recorded.
    pub async fn is_condemned(&self, target: &VolumePath) -> Result<bool, OwnedError> {
        let is_uncertain = self.uncertain_removals.lock().contains(target);
        if is_uncertain {
            self.condemn(target).await?;
        }
        let condemned = self.condemned_names.lock();
        Ok(!condemned.is_empty() && condemned.contains(&target_name(target)))
    }

    /// Unlinks `target` and the *mark* file that records its existence, so that it reads as never
    /// written. Its content must be obsolete, and no other operation on it may run concurrently. It
    /// may be written again after this returns `Ok`.
    ///
    /// # Errors
    /// `Stale`: the area has another owner, and nothing was unlinked. `NotApplied`: nothing was
    /// unlinked. `MaybeApplied`: call [`Claim::is_condemned`] before using the target.
    pub async fn remove(&self, target: &VolumePath) -> Result<(), OwnedError> {
        if let Some(database) = self.volume().database() {
            self.marked_targets.lock().remove(target);
            let mark = self.area().dir().join(&mark_name(target).name);
            self.change_guarded(database, &mark, None).await?;
            return self.change_guarded(database, target, None).await;
        }
        let epoch = self.area().epoch_text(self.epoch());
        let name = intent_name(&epoch, &target_name(target));
        let intent = self.area().dir().join(&name);
        // Only tests skip the intent, as a deliberate bug.
        if !planted(Fault::RemovalNotAnnounced) {
            match self.put(&intent, path_bytes(target)).await {
                Err(OwnedError::MaybeApplied(error)) => {
                    return Err(self.mark_uncertain(target, error));
                }
                announced => announced?,
            }
        }
        let unlinked = async {
            self.unlink(target).await?;
            remove_if_exists(self.volume(), &intent).await?;
            self.files.sync_dir(&self.area().dir()).await
        };
        unlinked
            .await
            .map_err(|error| self.mark_uncertain(target, error))
    }

    fn mark_uncertain(&self, target: &VolumePath, error: VolumeError) -> OwnedError {
        self.uncertain_removals.lock().insert(target.clone());
        OwnedError::MaybeApplied(error)
    }

    /// Removes the mark before the target, so that a crash never makes the target look lost.
    pub(super) async fn unlink(&self, target: &VolumePath) -> Result<(), VolumeError> {
        self.marked_targets.lock().remove(target);
        // Also remove the target's previous version, if it was kept for reuse.
        if let Some(spare) = self.take_spare(target) {
            self.discard(&spare).await;
        }
        let dir = self.area().dir();
        remove_if_exists(self.volume(), &dir.join(&mark_name(target).name)).await?;
        self.files.sync_dir(&dir).await?;
        remove_if_exists(self.volume(), target).await?;
        self.files.sync_dir(&target.parent()).await
    }

    async fn condemn(&self, target: &VolumePath) -> Result<(), OwnedError> {
        self.record_condemned(&target_name(target), path_bytes(target))
            .await?;
        self.uncertain_removals.lock().remove(target);
        Ok(())
    }

    async fn record_condemned(&self, target: &str, content: Bytes) -> Result<(), OwnedError> {
        let record = self.area().dir().join(&condemned_name(target));
        self.put(&record, content).await?;
        self.condemned_names.lock().insert(target.to_owned());
        Ok(())
    }

    /// Loads the condemned targets and condemns every target that has an intent. `names` must have
    /// been listed after the takeover has fenced all earlier owners.
    pub(super) async fn load_condemned(&self, names: &[DirEntry]) -> Result<(), OwnedError> {
        let condemned = names
            .iter()
            .filter_map(|entry| condemned_target(&entry.name));
        self.condemned_names
            .lock()
            .extend(condemned.map(str::to_owned));
        for entry in names {
            let Some(target) = intent_target(&entry.name) else {
                continue;
            };
            if self.condemned_names.lock().contains(target) {
                continue;
            }
            let intent = self.area().dir().join(&entry.name);
            match self.volume().read(&intent, MARK_LEN_MAX).await {
                Ok(content) => self.record_condemned(target, content).await?,
                // The previous owner removed the intent, so its unlink has completed.
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(OwnedError::NotApplied(error)),
            }
        }
        Ok(())
    }
}

fn path_bytes(target: &VolumePath) -> Bytes {
    Bytes::copy_from_slice(target.as_str().as_bytes())
}
