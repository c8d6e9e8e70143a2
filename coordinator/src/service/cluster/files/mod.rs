//! The state files on the brokers' shared volume, with one module per kind. They all use [`Files`]
//! to read and replace files, and to quarantine and report corrupt ones. Writing a file requires a
//! [`Claim`]: proof of ownership, which becomes stale when another process takes the file over.

pub(super) mod block;
mod failure;
pub(super) mod fences;
mod group_names;
pub(super) mod groups;
pub(super) mod leftovers;
pub(super) mod partitions;
pub(super) mod queues;
pub(super) mod topics;
pub(super) mod txns;

use std::sync::Arc;

use store_adapter::ids::BrokerId;
use store_adapter::runtime::Clock;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::sum::with_checksum;
use store_adapter::volume::{DirEntry, Volume, VolumeError, VolumePath};

use super::corruption::{CorruptFile, CorruptionLog, Quarantine, QuarantineError};
use crate::volume::format::{self, Format};

/// Retries for creating a probe file while other tasks create and remove the same one.
const PROBE_TRIES: u32 = 8;

/// Maximum size of a store JSON file that is copied to quarantine, in bytes.
const STORE_JSON_MAX: u64 = 8 << 20;

/// The volume as the cluster service uses it.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub(super) volume: Arc<dyn Volume>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) corruption_log: Arc<CorruptionLog>,
    pub(super) broker: BrokerId,
    /// See `ClusterFile::id_floor`. It changes only while no broker runs.
    pub(super) id_floor: i64,
}

impl Files {
    /// How many files to use at once. The calls of a file system block, so they gain nothing.
    pub(super) fn concurrency(&self) -> usize {
        self.volume.database().map_or(1, |_| 1024)
    }

    /// Reads an owned file; `None` if it was never written. A file that fails to parse is copied to
    /// quarantine, reported, and returned as `Damaged` (`INV-V1`).
    pub(super) async fn read<T: Format>(
        &self,
        claim: &Claim,
        path: &VolumePath,
    ) -> Result<Option<T>, OwnedError> {
        self.decode(path, claim.read(path, T::LEN_MAX).await).await
    }

    /// The second half of [`Files::read`].
    async fn decode<T: Format>(
        &self,
        path: &VolumePath,
        read: Result<Option<bytes::Bytes>, OwnedError>,
    ) -> Result<Option<T>, OwnedError> {
        let bytes = match read {
            Ok(None) => return Ok(None),
            Ok(Some(bytes)) => bytes,
            Err(OwnedError::Damaged {
                path: corrupt_path,
                why: reason,
            }) => {
                self.report(corrupt_path.clone(), reason.clone(), None);
                return Err(OwnedError::Damaged {
                    path: corrupt_path,
                    why: reason,
                });
            }
            Err(error) => return Err(error),
        };
        match format::decode(&bytes) {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(self
                .report_corrupt(path, error.to_string(), Some(bytes))
                .await),
        }
    }

    /// Reports a corrupt file and copies `bytes` to quarantine.
    pub(super) async fn report_corrupt(
        &self,
        path: &VolumePath,
        reason: String,
        bytes: Option<bytes::Bytes>,
    ) -> OwnedError {
        let copy = match bytes {
            None => None,
            Some(bytes) => match self.quarantine(path, bytes).await {
                Ok(copy) => Some(copy.to_string()),
                Err(error) => {
                    tracing::warn!(%error, %path, "failed to copy a corrupt file to quarantine");
                    None
                }
            },
        };
        self.report(path.to_string(), reason.clone(), copy);
        let path = path.to_string();
        OwnedError::Damaged { path, why: reason }
    }

    /// Reports a corrupt file that belongs to the log store. Only JSON files are copied to
    /// quarantine, because journals are too large.
    pub(super) async fn report_corrupt_store_file(&self, path: &str, reason: String) {
        let root = VolumePath::root();
        let path = path.split('/').fold(root, |dir, name| dir.join(name));
        let bytes = if path.file_name().strip_suffix(".json").is_some() {
            match self.volume.read(&path, STORE_JSON_MAX).await {
                Ok(bytes) => Some(bytes).filter(|bytes| !bytes.is_empty()),
                Err(error) => {
                    tracing::warn!(%error, "failed to copy a corrupt file to quarantine");
                    None
                }
            }
        } else {
            None
        };
        // The caller already has this error from the store.
        let _reported: OwnedError = self.report_corrupt(&path, reason, bytes).await;
    }

    async fn quarantine(
        &self,
        path: &VolumePath,
        bytes: bytes::Bytes,
    ) -> Result<VolumePath, QuarantineError> {
        let quarantine = Quarantine {
            volume: &self.volume,
            broker: self.broker,
            now_ms: self.clock.wall_ms(),
        };
        quarantine.copy(&self.corruption_log, path, bytes).await
    }

    fn report(&self, path: String, reason: String, copy: Option<String>) {
        self.corruption_log.report(CorruptFile {
            path,
            why: reason,
            copy,
            found_ms: self.clock.wall_ms(),
        });
    }

    /// Replaces an owned file. Its directory must exist.
    pub(super) async fn replace<T: Format>(
        &self,
        claim: &Claim,
        path: &VolumePath,
        value: &T,
    ) -> Result<(), OwnedError> {
        claim.replace(path, encode(path, value)?).await
    }

    /// Lists `dir`, bypassing a network file system's cache by creating a probe file first. A file
    /// that is missing from the result therefore does not exist.
    pub(super) async fn list_uncached(
        &self,
        dir: &VolumePath,
    ) -> Result<Vec<DirEntry>, VolumeError> {
        let mut names = self.list_with_probes(dir).await?;
        names.retain(|entry| !entry.name.starts_with('~'));
        Ok(names)
    }

    /// Like [`Files::list_uncached`], but includes the probe files of other brokers.
    async fn list_with_probes(&self, dir: &VolumePath) -> Result<Vec<DirEntry>, VolumeError> {
        if self.volume.database().is_some() {
            return self.volume.list(dir).await;
        }
        // Each broker uses one fixed name, so the next probe removes a file left by a crash.
        let name = format!("~probe-{}", self.broker.name());
        let probe = dir.join(&name);
        let mut tries = 0;
        while let Err(error) = self.volume.create_new(&probe).await {
            if !matches!(error, VolumeError::AlreadyExists { .. }) || tries == PROBE_TRIES {
                return Err(error);
            }
            tries += 1;
            self.remove_if_exists(&probe).await?;
        }
        let mut names = self.volume.list(dir).await?;
        self.remove_if_exists(&probe).await?;
        names.retain(|entry| entry.name != name);
        Ok(names)
    }

    /// Removes a file without a claim. A missing file is not an error.
    pub(super) async fn remove_if_exists(&self, path: &VolumePath) -> Result<(), VolumeError> {
        match self.volume.remove(path).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Encodes `value` for the file at `path` and appends the checksum.
fn encode<T: Format>(path: &VolumePath, value: &T) -> Result<bytes::Bytes, OwnedError> {
    let json = format::encode(value).map_err(|error| OwnedError::Damaged {
        path: path.to_string(),
        why: error.to_string(),
    })?;
    Ok(with_checksum(&json))
}
