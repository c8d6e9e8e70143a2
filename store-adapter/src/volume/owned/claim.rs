//! Fenced reads and writes by the owner of an *area*, a set of shared files (*targets*).
//!
//! A write creates a temp file, checks ownership, and renames the file over its target. A new owner
//! unlinks (*sweeps*) older temp files, so a former owner's rename fails. A *mark* file records
//! that a target was written, to distinguish a lost target from one that never existed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::area::temp_file_epoch;
use super::trash::remove_temp;
use super::{Area, CurrentOwner, OwnedError, OwnedFiles, remove_if_exists};
use crate::fault::{Fault, planted};
use crate::ids::OwnerEpoch;
use crate::volume::{DirEntry, Volume, VolumeError, VolumeFile, VolumePath};

/// How many nonces are tried for one temp file.
const NONCE_TRIES: u32 = 16;

/// The owner's handle to an area. Different targets may be replaced concurrently, but replaces of
/// one target must not overlap.
#[derive(Debug)]
pub struct Claim {
    pub(super) files: OwnedFiles,
    area: Area,
    owner: CurrentOwner,
    /// The path of `current.json`, and its content while this epoch is the owner.
    current: (VolumePath, Option<Bytes>),
    /// Targets whose mark is durable.
    pub(super) marked_targets: Mutex<BTreeSet<VolumePath>>,
    /// Names of targets that must never be used again, because an unlink may still be in flight.
    pub(super) condemned_names: Mutex<BTreeSet<String>>,
    /// Targets whose removal has an unknown outcome. They are condemned before their next use.
    pub(super) uncertain_removals: Mutex<BTreeSet<VolumePath>>,
    /// Temp files whose rename or unlink failed. A file server may still execute such a rename, so
    /// they are unlinked before any other read or write.
    leftover_temps: Mutex<BTreeSet<VolumePath>>,
    /// Replaced files that wait to be overwritten, each with its target, oldest first.
    pub(super) spares: Mutex<VecDeque<(VolumePath, TempFile)>>,
}

/// A temporary file or trash directory of the area.
#[derive(Debug)]
pub(super) struct TempFile {
    pub(super) name: String,
    pub(super) path: VolumePath,
}

/// A replace in progress: see [`Claim::begin`].
#[derive(Debug)]
pub struct Draft {
    temp: TempFile,
    file: Arc<dyn VolumeFile>,
}

impl Draft {
    /// The temporary file to write the new content to.
    pub fn file(&self) -> &Arc<dyn VolumeFile> {
        &self.file
    }
}

impl Claim {
    pub(super) fn new(files: OwnedFiles, area: Area, owner: CurrentOwner) -> Self {
        Self {
            files,
            area,
            owner,
            current: (super::current_path(area), owner.encode(area).ok()),
            marked_targets: Mutex::default(),
            condemned_names: Mutex::default(),
            uncertain_removals: Mutex::default(),
            leftover_temps: Mutex::default(),
            spares: Mutex::default(),
        }
    }

    /// The area.
    pub fn area(&self) -> Area {
        self.area
    }

    /// The owner epoch.
    pub fn epoch(&self) -> OwnerEpoch {
        self.owner.epoch
    }

    /// The owner.
    pub fn owner(&self) -> CurrentOwner {
        self.owner
    }

    /// The volume.
    pub fn volume(&self) -> &Arc<dyn Volume> {
        self.files.volume()
    }

    /// Checks that this epoch still owns the area, by reopening `current.json`.
    ///
    /// # Errors
    /// `Stale` if another epoch owns it, `NotApplied` if the file cannot be read, `Damaged` if it
    /// is corrupt or missing.
    pub async fn check(&self) -> Result<(), OwnedError> {
        let (path, expected) = &self.current;
        let read = self.volume().read(path, super::CURRENT_MAX).await;
        if matches!((&read, expected), (Ok(found), Some(expected)) if found == expected) {
            return Ok(());
        }
        let owner = super::parse_owner(path, read);
        if matches!(owner, Ok(None) | Err(OwnedError::Damaged { .. })) {
            // A write without a spare reports the corruption too, which causes a new takeover.
            self.spares.lock().clear();
        }
        match owner? {
            Some(owner) if (owner.epoch, owner.broker) == (self.epoch(), self.owner.broker) => {
                Ok(())
            }
            Some(_) => Err(OwnedError::Stale),
            None => Err(OwnedError::Damaged {
                path: path.to_string(),
                why: "the ownership file disappeared after the takeover".to_owned(),
            }),
        }
    }

    /// Begins a replace whose content is written incrementally. The temp file is created before the
    /// ownership check, so that a new owner's sweep finds it. End the replace with
    /// [`Claim::finish`] or [`Claim::abandon`].
    ///
    /// # Errors
    /// `Stale`: the area has another owner. `NotApplied`: nothing happened.
    pub async fn begin(&self) -> Result<Draft, OwnedError> {
        self.draft(false).await
    }

    /// Like [`Claim::begin`], for a file that other operating system users may not read.
    ///
    /// # Errors
    /// As for [`Claim::begin`].
    pub async fn begin_private(&self) -> Result<Draft, OwnedError> {
        self.draft(true).await
    }

    async fn draft(&self, is_private: bool) -> Result<Draft, OwnedError> {
        self.remove_leftover().await?;
        let (temp, file) = self.new_temp_file(is_private).await?;
        match self.check().await {
            Ok(()) => Ok(Draft { temp, file }),
            Err(error) => {
                self.discard(&temp).await;
                Err(error)
            }
        }
    }

    /// Durably replaces `target` with the content of `draft`. The target gets no mark, so it may be
    /// unlinked later.
    ///
    /// # Errors
    /// As for [`Claim::replace`].
    pub async fn finish(&self, draft: Draft, target: &VolumePath) -> Result<(), OwnedError> {
        // `planted` is true only in tests that check that a missing sync is detected.
        if !planted(Fault::DraftNotSynced)
            && let Err(error) = draft.file.sync_data().await
        {
            self.discard(&draft.temp).await;
            return Err(OwnedError::NotApplied(error));
        }
        drop(draft.file);
        self.rename(&draft.temp, target).await
    }

    /// Cancels a replace and removes its temporary file.
    pub async fn abandon(&self, draft: Draft) {
        self.discard(&draft.temp).await;
    }

    /// Atomically and durably replaces the content of `target`, whose directory must exist. Update
    /// memory, run effects and respond only after this returns `Ok`.
    ///
    /// # Errors
    /// `Stale`: the area has another owner. `NotApplied`: nothing changed. `MaybeApplied`: read the
    /// target again before relying on it.
    pub async fn replace(&self, target: &VolumePath, bytes: Bytes) -> Result<(), OwnedError> {
        self.put(target, bytes).await?;
        self.mark(target, OwnedError::MaybeApplied).await
    }

    /// Like [`Claim::replace`], for a file that others may later rename or unlink. It gets no mark,
    /// so its absence is not reported as data loss. Do not read it with [`Claim::read`].
    ///
    /// # Errors
    /// As for [`Claim::replace`].
    pub async fn put(&self, target: &VolumePath, bytes: Bytes) -> Result<(), OwnedError> {
        self.remove_leftover().await?;
        if let Some(database) = self.volume().database() {
            return self.change_guarded(database, target, Some(bytes)).await;
        }
        let (temp, file) = self.new_temp_file(false).await?;
        if let Err(error) = self.check_and_write(file, bytes).await {
            self.discard(&temp).await;
            return Err(error);
        }
        self.rename(&temp, target).await
    }

    /// Renames the temp file over the target and syncs the target's directory.
    async fn rename(&self, temp: &TempFile, target: &VolumePath) -> Result<(), OwnedError> {
        if let Err(error) = self.volume().rename(&temp.path, target).await {
            // `NotFound` means that a new owner swept the temp file, that the rename succeeded but
            // its response was lost, or that the target's directory is missing.
            if error.is_not_found() && self.check().await == Err(OwnedError::Stale) {
                return Err(OwnedError::Stale);
            }
            return Err(self.rename_failed(temp, error).await);
        }
        let synced = self.files.sync_dir(&target.parent()).await;
        synced.map_err(OwnedError::MaybeApplied)
    }

    /// Checks ownership, then writes and syncs the temp file. The temp file must exist before the
    /// check, so that a new owner's sweep finds it (`INV-V1`). Closes the file, which must not be
    /// open when it is renamed.
    pub(super) async fn check_and_write(
        &self,
        file: Arc<dyn VolumeFile>,
        bytes: Bytes,
    ) -> Result<(), OwnedError> {
        self.check().await?;
        let wrote = file.write_at(0, &[bytes]).await;
        wrote.map_err(OwnedError::NotApplied)?;
        file.sync_data().await.map_err(OwnedError::NotApplied)
    }

    /// Reads `target`, up to `max` bytes; `None` if it was never written. Syncs the file and its
    /// directory, so that the caller never acts on data that a power loss could undo.
    ///
    /// # Errors
    /// `Damaged` if it was written but is missing, empty or too large; `NotApplied` if it cannot be
    /// read.
    pub async fn read(&self, target: &VolumePath, max: u64) -> Result<Option<Bytes>, OwnedError> {
        self.remove_leftover().await?;
        let mut found = self.read_file(target, max).await?;
        if found.is_none() && self.is_listed(&target.parent(), target.file_name()).await? {
            // The listing has the file, so the failed lookup was stale.
            found = self.read_file(target, max).await?;
            if found.is_none() {
                let path = target.to_string();
                return Err(OwnedError::NotApplied(VolumeError::NotFound { path }));
            }
        }
        let reason = match found {
            Some(bytes) if !bytes.is_empty() => {
                self.mark(target, OwnedError::NotApplied).await?;
                return Ok(Some(bytes));
            }
            Some(_) => "the file was written earlier but is now empty",
            None => "the file was written earlier but is now missing",
        };
        if self.is_marked(target).await? {
            return Err(corrupt(target, reason));
        }
        Ok(None)
    }

    /// Reads and syncs `target`; `None` if the lookup did not find it.
    async fn read_file(&self, target: &VolumePath, max: u64) -> Result<Option<Bytes>, OwnedError> {
        // The outer error is an I/O failure, and the inner one is corruption.
        let read = async {
            let file = match self.volume().open(target).await {
                Ok(file) => file,
                Err(error) if error.is_not_found() => return Ok(Ok(None)),
                Err(error) => return Err(error),
            };
            let len = file.size().await?;
            if len > max {
                return Ok(Err(corrupt(
                    target,
                    &format!("the file is {len} bytes, which exceeds the limit of {max}"),
                )));
            }
            let bytes = file
                .read_at(0, usize::try_from(len).unwrap_or(usize::MAX))
                .await?;
            file.sync_data().await?;
            self.files.sync_dir(&target.parent()).await?;
            Ok(Ok(Some(bytes)))
        };
        read.await.map_err(OwnedError::NotApplied)?
    }

    /// Whether `dir` contains `name`. Creating a probe file first makes the listing fresh, so a
    /// negative result is reliable too. Creates the directory if it is missing.
    pub(super) async fn is_listed(&self, dir: &VolumePath, name: &str) -> Result<bool, OwnedError> {
        let probe_and_list = async {
            if self.volume().database().is_some() {
                // The caller's failed lookup cannot have been stale.
                return self.volume().create_dir_all(dir).await.map(|()| false);
            }
            if self.volume().is_local()
                && let Ok(names) = self.volume().list(dir).await
            {
                return Ok(names.iter().any(|entry| entry.name == name));
            }
            // Named like a temp file, so that a takeover sweeps a probe left in an area by a crash.
            let probe = dir.join(&self.temp_file_name());
            match self.volume().create_new(&probe).await {
                Err(error) if error.is_not_found() => {
                    self.volume().create_dir_all(dir).await?;
                    self.volume().create_new(&probe).await?;
                }
                outcome => drop(outcome?),
            }
            let names = self.volume().list(dir).await?;
            if *dir == self.area.dir() {
                remove_if_exists(self.volume(), &probe).await?;
            } else {
                self.remove_probes(dir, &names).await?;
            }
            Ok(names.iter().any(|entry| entry.name == name))
        };
        probe_and_list.await.map_err(OwnedError::NotApplied)
    }

    /// Removes all probe files from a directory outside the area, including those left by crashes.
    /// This is safe for another owner's probe, because only its creation matters.
    async fn remove_probes(&self, dir: &VolumePath, names: &[DirEntry]) -> Result<(), VolumeError> {
        for entry in names {
            if temp_file_epoch(&entry.name).is_some() {
                remove_if_exists(self.volume(), &dir.join(&entry.name)).await?;
            }
        }
        Ok(())
    }

    /// Unlinks `target` and its mark without the fencing of [`Claim::remove`]. Use it only for
    /// obsolete files whose name is never reused: a late unlink by a fenced owner is then harmless.
    ///
    /// # Errors
    /// `MaybeApplied` on any failure; retry.
    pub async fn remove_unfenced(&self, target: &VolumePath) -> Result<(), OwnedError> {
        if self.volume().database().is_some() {
            return self.remove(target).await;
        }
        self.unlink(target).await.map_err(OwnedError::MaybeApplied)
    }

    fn temp_file_name(&self) -> String {
        let epoch = self.area.epoch_text(self.owner.epoch);
        format!("t-{epoch}-{:016x}", self.files.random.next_u64())
    }

    /// Creates a temp file under a new name, so that a rename that a file server has delayed cannot
    /// pick it up.
    pub(super) async fn new_temp_file(
        &self,
        is_private: bool,
    ) -> Result<(TempFile, Arc<dyn VolumeFile>), OwnedError> {
        let mut tries = 0;
        loop {
            let name = self.temp_file_name();
            let path = self.area.dir().join(&name);
            let temp = TempFile { name, path };
            let created = if is_private {
                self.volume().create_private(&temp.path).await
            } else {
                self.volume().create_new(&temp.path).await
            };
            match created {
                Ok(file) => return Ok((temp, file)),
                Err(VolumeError::AlreadyExists { .. }) if tries < NONCE_TRIES => tries += 1,
                Err(error) => {
                    self.discard(&temp).await;
                    return Err(OwnedError::NotApplied(error));
                }
            }
        }
    }

    /// Classifies a failed rename. If the temp file can still be unlinked, the rename did not
    /// happen and never will.
    pub(super) async fn rename_failed(&self, temp: &TempFile, error: VolumeError) -> OwnedError {
        match self.volume().remove(&temp.path).await {
            Ok(()) => OwnedError::NotApplied(error),
            Err(remove_error) => {
                if !remove_error.is_not_found() {
                    self.leftover_temps.lock().insert(temp.path.clone());
                }
                OwnedError::MaybeApplied(error)
            }
        }
    }

    /// Unlinks a temp file that will not be renamed, now or before the next read or write.
    pub(super) async fn discard(&self, temp: &TempFile) {
        if let Err(error) = remove_temp(self.volume(), &temp.path).await {
            tracing::debug!(%error, "failed to remove a temporary file; will retry");
            self.leftover_temps.lock().insert(temp.path.clone());
        }
    }

    /// Unlinks the leftover temp files. Every operation does this first, so there is at most one
    /// leftover per concurrent call.
    pub(super) async fn remove_leftover(&self) -> Result<(), OwnedError> {
        loop {
            let Some(path) = self.leftover_temps.lock().first().cloned() else {
                return Ok(());
            };
            let removed = remove_temp(self.volume(), &path).await;
            removed.map_err(OwnedError::NotApplied)?;
            self.leftover_temps.lock().remove(&path);
        }
    }
}

fn corrupt(path: &VolumePath, reason: &str) -> OwnedError {
    OwnedError::Damaged {
        path: path.to_string(),
        why: reason.to_owned(),
    }
}
