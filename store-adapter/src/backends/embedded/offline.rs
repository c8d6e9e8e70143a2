//! What the inspection commands report about a stopped broker's store: its partition logs, its
//! files in the data directory (the volume), and any problems found.

use crate::ids::{LeaderEpoch, LogId};
use crate::store::{Bounds, StoreError};

/// A log's state on the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfflineLog {
    /// The log's ID.
    pub id: LogId,
    /// The topic's name at creation.
    pub name: String,
    /// The log start and end offsets.
    pub bounds: Bounds,
    /// The leader epoch that may write to the log.
    pub epoch: Option<LeaderEpoch>,
    /// The leader epoch of its last batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// Approximate size in bytes from the log start offset on.
    pub bytes: u64,
    /// The corruption error that would keep the log offline, if any.
    pub damaged: Option<StoreError>,
}

/// A journal file's state on the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfflineFile {
    /// Its path on the volume.
    pub path: String,
    /// Valid length in bytes, including the footer.
    pub bytes: u64,
    /// Whether it ends with its index, which is written when a file is closed cleanly.
    pub footer: bool,
    /// Approximate bytes of live data.
    pub needed: u64,
    /// Number of logs with live data in the file.
    pub logs: usize,
    /// Size in bytes of an incomplete write at the end of the file.
    pub torn_bytes: u64,
    /// Whether the file is corrupt.
    pub damaged: bool,
}

/// A problem found by a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The affected path on the volume.
    pub path: String,
    /// A description of the problem.
    pub what: String,
}

/// The finding for a log that cannot be read.
pub(crate) fn finding(name: &str, id: LogId, error: &StoreError) -> Finding {
    let description = match error {
        StoreError::Corrupt { path, why } => {
            return Finding {
                path: path.clone(),
                what: format!("{name}-{} ({}): {why}", id.partition, id.topic),
            };
        }
        other => other.to_string(),
    };
    Finding {
        path: "__store".to_owned(),
        what: format!("{name}-{} ({}): {description}", id.partition, id.topic),
    }
}
