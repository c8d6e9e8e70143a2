//! Single-writer files on a shared file system, fenced without locks or clocks (`INV-V1`).
//!
//! Each file, called a *target*, belongs to an [`Area`]: a set of files owned by the broker that
//! has claimed the highest epoch for it. The owner writes every change to a temp file in the area's
//! directory, and renames it over the target. After creating the temp file and before renaming it,
//! it checks that `current.json` still names it as the owner.
//!
//! A new owner claims its epoch, records itself in `current.json`, and *sweeps* (unlinks) the temp
//! files of lower epochs both before and after that. A previous owner that still saw itself in
//! `current.json` created its temp file before the second sweep. Its rename therefore either
//! completes before the new owner reads the target, or fails for lack of a source, however late a
//! file server executes it.
//!
//! In a database, the check and the replacement are one step (`guarded`). Takeovers are the same.
//!
//! A *mark* is a file that records that a target was written. It distinguishes a lost target from
//! one that never existed.
//!
//! This module does not interpret targets, and deletes one only on request.

mod area;
mod claim;
mod dir_syncs;
mod guarded;
mod marks;
mod removal;
mod spares;
mod take_over;
mod trash;

use std::sync::Arc;

use dir_syncs::DirSyncs;

use crate::fault::{Fault, planted};
use crate::runtime::Random;
use crate::volume::{Volume, VolumeError, VolumePath};

pub use area::{Area, CurrentOwner, fnv1a128};
pub use claim::{Claim, Draft};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::CurrentOwner as PresentOwner;

/// Maximum size of `current.json` in bytes.
const CURRENT_MAX: u64 = 64 * 1024;

/// A failed read, write or takeover of owned files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OwnedError {
    /// The caller is fenced: another epoch owns the area, and earlier reads are out of date. The
    /// failed write may have taken effect; the new owner reads the outcome.
    #[error("another broker process has taken ownership of these files")]
    Stale,
    /// A file is corrupt or lost, and must not be overwritten (`INV-V1`).
    #[error("{path} is corrupt: {why}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// The operation failed and changed nothing.
    #[error("{0} (nothing was changed)")]
    NotApplied(#[source] VolumeError),
    /// The operation failed but may have taken effect. Read the target again before relying on it.
    #[error("{0} (the change may have taken effect)")]
    MaybeApplied(#[source] VolumeError),
}

/// Takes over areas of one volume.
#[derive(Debug, Clone)]
pub struct OwnedFiles {
    volume: Arc<dyn Volume>,
    random: Arc<dyn Random>,
    syncs: Arc<DirSyncs>,
}

impl OwnedFiles {
    /// Manages the owned files of `volume`. `random` generates temp file names, and must not repeat
    /// a value within one owner epoch.
    pub fn new(volume: Arc<dyn Volume>, random: Arc<dyn Random>) -> Self {
        Self {
            volume,
            random,
            syncs: Arc::default(),
        }
    }

    /// The volume.
    pub fn volume(&self) -> &Arc<dyn Volume> {
        &self.volume
    }

    /// fsyncs `dir`. Callers that arrive before the same sync begins share it.
    ///
    /// # Errors
    /// As [`Volume::sync_dir`].
    pub async fn sync_dir(&self, dir: &VolumePath) -> Result<(), VolumeError> {
        // A deliberate bug that only the simulation enables, to prove that its checks catch it.
        if planted(Fault::DirectoryNotSynced) {
            return Ok(());
        }
        self.syncs.sync(&self.volume, dir).await
    }

    /// Returns an additional handle for an area that `owner` has already taken over.
    ///
    /// # Errors
    /// `Stale` if the area has another owner or none; `NotApplied` if the owner cannot be read.
    pub async fn attach(&self, area: Area, owner: CurrentOwner) -> Result<Claim, OwnedError> {
        match self.current_owner(area).await? {
            Some(current) if current == owner => Ok(Claim::new(self.clone(), area, owner)),
            _ => Err(OwnedError::Stale),
        }
    }

    /// Reads the current owner of `area`; `None` if it never had one. The owner may change at any
    /// time, so the result alone never authorizes a write.
    ///
    /// # Errors
    /// `NotApplied` if `current.json` cannot be read, `Damaged` if it is corrupt.
    pub async fn current_owner(&self, area: Area) -> Result<Option<CurrentOwner>, OwnedError> {
        let path = current_path(area);
        parse_owner(&path, self.volume.read(&path, CURRENT_MAX).await)
    }
}

/// The owner according to a read of `current.json` at `path`.
fn parse_owner(
    path: &VolumePath,
    read: Result<bytes::Bytes, VolumeError>,
) -> Result<Option<CurrentOwner>, OwnedError> {
    let bytes = match read {
        Ok(bytes) => bytes,
        Err(VolumeError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(OwnedError::NotApplied(error)),
    };
    CurrentOwner::decode(&bytes)
        .map(Some)
        .map_err(|reason| OwnedError::Damaged {
            path: path.to_string(),
            why: reason,
        })
}

fn current_path(area: Area) -> VolumePath {
    area.dir().join("current.json")
}

/// Unlinks `path`. A missing file is not an error.
async fn remove_if_exists(volume: &Arc<dyn Volume>, path: &VolumePath) -> Result<(), VolumeError> {
    match volume.remove(path).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
