//! Fenced removal of many files whose names may be reused (`INV-V1`).
//!
//! An unlink cannot be fenced, but a rename fails once its target directory is gone. The owner
//! creates a *trash* directory in its area, checks ownership, and renames the files into it. A new
//! owner removes every trash directory that it finds, as it does with temp files. A former owner's
//! rename therefore completes before the takeover does, or never.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;

use super::area::{mark_name, trash_epoch};
use super::claim::TempFile;
use super::{Area, Claim, OwnedError, remove_if_exists};
use crate::volume::{DirEntry, Volume, VolumeError, VolumePath};

/// How often the removal of a trash directory may fail although it has no files.
const REMOVE_TRIES: u32 = 3;

impl Area {
    /// The path of the mark that records that this area's owner has written `target`.
    pub fn mark_path(self, target: &VolumePath) -> VolumePath {
        self.dir().join(&mark_name(target).name)
    }
}

impl Claim {
    /// Durably removes existing, obsolete files, in any order. Remove their marks in an earlier
    /// call. Whatever the outcome, no removal takes effect after this claim's next read or write.
    ///
    /// # Errors
    /// `Stale` if the area has another owner. After any error, some files may remain.
    pub async fn remove_all(&self, paths: &[VolumePath]) -> Result<(), OwnedError> {
        if paths.is_empty() {
            return Ok(());
        }
        self.remove_leftover().await?;
        // Some of the files may be marks.
        self.marked_targets.lock().clear();
        if let Some(database) = self.volume().database() {
            let remove = |path| self.change_guarded(database, path, None);
            return join_all(paths.iter().map(remove))
                .await
                .into_iter()
                .collect();
        }
        let epoch = self.area().epoch_text(self.epoch());
        let name = format!("r-{epoch}-{:016x}", self.files.random.next_u64());
        let path = self.area().dir().join(&name);
        let moved = self.move_all(paths, &path).await;
        self.discard(&TempFile { name, path }).await;
        moved
    }

    async fn move_all(&self, paths: &[VolumePath], trash: &VolumePath) -> Result<(), OwnedError> {
        let created = self.volume().create_dir_all(trash).await;
        created.map_err(OwnedError::NotApplied)?;
        self.check().await?;
        for (number, path) in paths.iter().enumerate() {
            let target = trash.join(&number.to_string());
            let moved = self.volume().rename(path, &target).await;
            moved.map_err(OwnedError::MaybeApplied)?;
        }
        let dirs: BTreeSet<_> = paths.iter().map(VolumePath::parent).collect();
        for dir in dirs {
            let synced = self.files.sync_dir(&dir).await;
            synced.map_err(OwnedError::MaybeApplied)?;
        }
        Ok(())
    }

    /// Removes the trash directories of earlier owners. `names` must have been listed after this
    /// owner recorded itself.
    pub(super) async fn sweep_trash(&self, names: &[DirEntry]) -> Result<(), OwnedError> {
        for DirEntry { name, .. } in names {
            if trash_epoch(name).is_some_and(|epoch| epoch <= self.epoch()) {
                let removed = remove_temp(self.volume(), &self.area().dir().join(name)).await;
                removed.map_err(OwnedError::NotApplied)?;
            }
        }
        Ok(())
    }
}

/// Removes a temp file, or a trash directory that its owner may still be filling.
pub(super) async fn remove_temp(
    volume: &Arc<dyn Volume>,
    path: &VolumePath,
) -> Result<(), VolumeError> {
    if trash_epoch(path.file_name()).is_none() {
        return remove_if_exists(volume, path).await;
    }
    let (probe, mut failures) = (path.join("probe"), 0);
    loop {
        // The probe makes the listing fresh. It is optional, because the disk may be full.
        drop(volume.create_new(&probe).await);
        remove_if_exists(volume, &probe).await?;
        let names = match volume.list(path).await {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names?,
        };
        let mut has_removed = false;
        for entry in names {
            has_removed |= volume.remove(&path.join(&entry.name)).await.is_ok();
        }
        failures += u32::from(!has_removed);
        match volume.remove_dir(path).await {
            Err(error) if error.is_not_found() => return Ok(()),
            Err(_) if failures < REMOVE_TRIES => {}
            outcome => return outcome,
        }
    }
}
