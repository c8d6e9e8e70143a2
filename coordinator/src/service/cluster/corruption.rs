//! Tracks corrupt state files for operators, and copies them to a quarantine directory so that
//! their content survives a repair (`INV-V1`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use store_adapter::volume::{Volume, VolumeError, VolumePath};

use crate::volume::layout;

/// Maximum reports, and maximum quarantine copies. Further corruption is only logged.
const CORRUPT_FILES_MAX: usize = 1000;

/// A corrupt file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptFile {
    /// The file.
    pub path: String,
    /// What is wrong with it.
    pub why: String,
    /// The path of the quarantine copy; `None` if there was nothing to copy or copying failed.
    pub copy: Option<String>,
    /// When it was found, ms since the Unix epoch.
    pub found_ms: i64,
}

/// A failed write of coordinator state.
#[derive(Debug)]
pub(super) struct WriteFailure {
    pub(super) path: VolumePath,
    pub(super) cause: String,
    pub(super) at: Duration,
}

/// The corrupt files found since this process started, by path.
#[derive(Debug, Default)]
pub struct CorruptionLog {
    by_path: Mutex<BTreeMap<String, CorruptFile>>,
    /// Serializes copies to quarantine.
    copy_lock: tokio::sync::Mutex<()>,
    /// The latest write of coordinator state that failed.
    pub(super) write_failure: Mutex<Option<WriteFailure>>,
}

impl CorruptionLog {
    /// Every corrupt file, ordered by path.
    pub fn list(&self) -> Vec<CorruptFile> {
        self.by_path.lock().values().cloned().collect()
    }

    /// The number of corrupt files.
    pub fn len(&self) -> usize {
        self.by_path.lock().len()
    }

    /// Whether no corruption was found.
    pub fn is_empty(&self) -> bool {
        self.by_path.lock().is_empty()
    }

    /// Records and logs a corrupt file, unless it is already recorded with the same reason.
    pub(super) fn report(&self, file: CorruptFile) {
        let mut by_path = self.by_path.lock();
        let known_reason = by_path
            .get(&file.path)
            .map(|recorded_file| &recorded_file.why);
        if known_reason == Some(&file.why) {
            return;
        }
        tracing::error!(
            path = %file.path,
            why = %file.why,
            copy = file.copy.as_deref().unwrap_or("none"),
            "found a corrupt file on the volume"
        );
        if known_reason.is_some() || by_path.len() < CORRUPT_FILES_MAX {
            by_path.insert(file.path.clone(), file);
        }
    }
}

/// Why a corrupt file was not copied to quarantine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum QuarantineError {
    /// The quarantine directory has reached its limit.
    #[error(
        "{dir} has reached its limit of {CORRUPT_FILES_MAX} copies; delete those you do not need"
    )]
    TooMany {
        /// The directory of the copies.
        dir: String,
    },
    /// A volume operation failed.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// Copies corrupt files to the quarantine directory.
#[derive(Debug)]
pub(super) struct Quarantine<'a> {
    pub(super) volume: &'a Arc<dyn Volume>,
    pub(super) broker: BrokerId,
    /// Distinguishes the temporary files of this broker's processes.
    pub(super) now_ms: i64,
}

impl Quarantine<'_> {
    /// Copies the corrupt `bytes` of `path`, once per path and content. The copy gets its final
    /// name only after it is complete and synced.
    pub(super) async fn copy(
        &self,
        log: &CorruptionLog,
        path: &VolumePath,
        bytes: Bytes,
    ) -> Result<VolumePath, QuarantineError> {
        // A concurrent copy's temporary file would be mistaken for a crash leftover and removed.
        let _one_at_a_time = log.copy_lock.lock().await;
        let dir = layout::quarantine_dir();
        self.volume.create_dir_all(&dir).await?;
        let copy = dir.join(&layout::quarantine_name(path, fnv1a64(&bytes)));
        let mut names = self.volume.list(&dir).await?;
        let temp_prefix = format!("~copy-{}-", self.broker.name());
        for leftover in names
            .iter()
            .filter(|entry| entry.name.starts_with(&temp_prefix))
        {
            remove_if_exists(self.volume, &dir.join(&leftover.name)).await?;
        }
        names.retain(|entry| !entry.name.starts_with('~'));
        if self.is_complete(&copy, &bytes).await? {
            return Ok(copy);
        }
        if names.len() >= CORRUPT_FILES_MAX {
            let dir = dir.to_string();
            return Err(QuarantineError::TooMany { dir });
        }
        let temporary = dir.join(&format!("{temp_prefix}{}", self.now_ms));
        let moved = match self.write(&temporary, bytes).await {
            Ok(()) => self.volume.rename(&temporary, &copy).await,
            Err(error) => Err(error),
        };
        if let Err(error) = moved {
            if let Err(error) = remove_if_exists(self.volume, &temporary).await {
                tracing::debug!(%error, "failed to remove a temporary quarantine file");
            }
            return Err(error.into());
        }
        self.volume.sync_dir(&dir).await?;
        Ok(copy)
    }

    /// Whether a complete copy exists. An older release may have left a partial one.
    async fn is_complete(&self, copy: &VolumePath, bytes: &Bytes) -> Result<bool, VolumeError> {
        let len = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        match self.volume.read(copy, len).await {
            Ok(found) => Ok(found == *bytes),
            Err(VolumeError::NotFound { .. } | VolumeError::TooLarge { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, path: &VolumePath, bytes: Bytes) -> Result<(), VolumeError> {
        let file = self.volume.create_new(path).await?;
        file.write_at(0, &[bytes]).await?;
        file.sync_data().await
    }
}

async fn remove_if_exists(volume: &Arc<dyn Volume>, path: &VolumePath) -> Result<(), VolumeError> {
    match volume.remove(path).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// 64-bit FNV-1a, to give different contents different file names. It need not be secure.
fn fnv1a64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use store_adapter::volume::MemoryVolume;

    use super::*;

    #[test]
    fn fnv_matches_published_test_vectors() {
        assert_eq!(fnv1a64(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a64(b"a"), 0xaf63_dc4c_8601_ec8c);
    }

    async fn copy_to_quarantine(
        volume: &Arc<dyn Volume>,
        now_ms: i64,
        path: &VolumePath,
    ) -> Result<VolumePath, QuarantineError> {
        let quarantine = Quarantine {
            volume,
            broker: BrokerId(0),
            now_ms,
        };
        let bytes = Bytes::from_static(b"{\"damaged\": ");
        quarantine
            .copy(&CorruptionLog::default(), path, bytes)
            .await
    }

    /// The name and content of every file in quarantine.
    async fn quarantined_files(volume: &Arc<dyn Volume>) -> Vec<(String, Bytes)> {
        let dir = layout::quarantine_dir();
        let mut files = Vec::new();
        for entry in volume.list(&dir).await.unwrap() {
            let bytes = volume.read(&dir.join(&entry.name), 100).await.unwrap();
            files.push((entry.name, bytes));
        }
        files
    }

    #[tokio::test]
    async fn copy_gets_final_name_only_when_complete() {
        let memory = MemoryVolume::new();
        let volume: Arc<dyn Volume> = Arc::new(memory.clone());
        let path = VolumePath::root().join("t").join("f");
        volume
            .create_dir_all(&layout::quarantine_dir())
            .await
            .unwrap();
        // The file can be created, but there is no space for its content.
        memory.set_total(0);
        let full = copy_to_quarantine(&volume, 1, &path).await.unwrap_err();
        assert!(matches!(
            full,
            QuarantineError::Volume(VolumeError::NoSpace { .. })
        ));
        assert!(quarantined_files(&volume).await.is_empty());
        memory.set_total(1 << 20);
        // Left by a process that crashed during a copy.
        let leftover = layout::quarantine_dir().join("~copy-kaas-0-1");
        volume.create_new(&leftover).await.unwrap();
        let copy = copy_to_quarantine(&volume, 2, &path).await.unwrap();
        let complete = [(
            copy.file_name().to_owned(),
            Bytes::from_static(b"{\"damaged\": "),
        )];
        assert_eq!(quarantined_files(&volume).await, complete);
        assert_eq!(copy_to_quarantine(&volume, 3, &path).await.unwrap(), copy);
        // A partial copy left by an older release is replaced.
        volume.remove(&copy).await.unwrap();
        volume.create_new(&copy).await.unwrap();
        assert_eq!(copy_to_quarantine(&volume, 4, &path).await.unwrap(), copy);
        assert_eq!(quarantined_files(&volume).await, complete);
    }

    #[tokio::test]
    async fn copy_limit_has_its_own_error() {
        let memory = MemoryVolume::new();
        let volume: Arc<dyn Volume> = Arc::new(memory.clone());
        let path = |n: usize| VolumePath::root().join(&format!("f{n}"));
        for n in 0..CORRUPT_FILES_MAX {
            copy_to_quarantine(&volume, 1, &path(n)).await.unwrap();
        }
        let error = copy_to_quarantine(&volume, 1, &path(CORRUPT_FILES_MAX))
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "__cluster/quarantine has reached its limit of 1000 copies; delete those you do not \
             need"
        );
        // A file that already has a copy is not affected by the limit.
        copy_to_quarantine(&volume, 1, &path(0)).await.unwrap();
    }

    #[test]
    fn reports_are_bounded_and_kept_once_per_path() {
        let log = CorruptionLog::default();
        let corrupt_file = |n: usize, why: &str| CorruptFile {
            path: format!("p{n}"),
            why: why.into(),
            copy: None,
            found_ms: 0,
        };
        for n in 0..CORRUPT_FILES_MAX + 5 {
            log.report(corrupt_file(n, "x"));
        }
        assert_eq!(log.len(), CORRUPT_FILES_MAX);
        log.report(corrupt_file(1, "y"));
        assert_eq!(log.len(), CORRUPT_FILES_MAX);
        assert!(log.list().iter().any(|d| d.why == "y"));
    }
}
