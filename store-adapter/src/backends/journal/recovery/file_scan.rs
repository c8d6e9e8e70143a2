//! The result of reading one journal file during recovery: where its valid data ends, and where
//! each partition log's batches are. A cleanly closed file stores that index in its footer.

use std::collections::BTreeMap;

use super::local_index::{CommitRef, IndexStore, put_file_index};
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::journal::files::{ClosedFile, JournalFiles, path};
use crate::backends::journal::format::extents::{FileIndex, LogIndex, Segment};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::write::housekeeping::update_local_index;
use crate::ids::{LogId, ShardId};
use crate::store::StoreError;

/// The state that recovery found in one file.
#[derive(Debug)]
pub(crate) struct FileScan {
    /// The file's ID.
    pub(crate) id: FileId,
    /// The file's length and whether it has a footer, for readers.
    pub(crate) closed: ClosedFile,
    /// The position at which the data ends, excluding the footer.
    pub(crate) data_end: u64,
    /// The log sequence number (LSN) at the end of the data.
    pub(crate) end_lsn: u64,
    /// The LSN of position 0.
    pub(super) first_lsn: u64,
    /// The byte range that may not be durable yet: the last group commit, or the footer.
    pub(crate) unsynced: Option<(u64, u64)>,
    /// The positions of the file's batches. [`FileScan::register`] takes this.
    pub(crate) index: FileIndex,
    /// Size in bytes of an incomplete write at the end of the file.
    pub(crate) torn_bytes: u64,
    /// The last group commit, if the file has no footer and its index should be stored locally. A
    /// stored index is used only if the file still ends with this commit.
    pub(super) last_commit: Option<CommitRef>,
    /// Whether the file is corrupt. A corrupt file is never deleted.
    pub(crate) corrupt: bool,
}

impl FileScan {
    /// Logs the corruption and marks the file. This alone takes no log offline.
    pub(crate) fn mark_corrupt(&mut self, reason: &str) {
        tracing::error!(path = %path(self.id), "journal file is corrupt: {reason}");
        self.corrupt = true;
        self.last_commit = None;
    }

    /// Registers the file and its index with `files`, and adds a summary per log to `logs`. Only
    /// the summaries are certain to stay in memory, because the full indexes have no size bound.
    pub(crate) fn register(&mut self, files: &JournalFiles, logs: &mut BTreeMap<LogId, LogIndex>) {
        let index = std::mem::take(&mut self.index);
        for (log, extents) in &index.logs {
            if let Some(segment) = Segment::of(self.id, extents) {
                logs.entry(*log).or_default().segments.push(segment);
            }
        }
        files.add(self.id, self.closed, Some(index));
    }

    /// Saves the index of a file without a footer in the broker's local database, so that it need
    /// not be scanned again. Call before [`FileScan::register`].
    pub(crate) fn save_index(&self, local_index: &dyn IndexStore) {
        if let Some(commit_ref) = self.last_commit {
            update_local_index(
                local_index,
                &[put_file_index(self.id, commit_ref, &self.index)],
            );
        }
    }
}

/// The error for a log with batches missing from `offset` on. It names the corrupt file that held
/// them, or else the files on either side of the gap.
pub(crate) fn gap_error(
    shard: ShardId,
    scans: &[FileScan],
    log: &LogIndex,
    offset: i64,
) -> StoreError {
    let is_before = |segment: &Segment| segment.base <= offset;
    let before = log
        .segments
        .iter()
        .take_while(is_before)
        .last()
        .map(|segment| segment.file);
    let after = log
        .segments
        .iter()
        .find(|segment| !is_before(segment))
        .map(|segment| segment.file);
    let is_around = |id: FileId| Some(id) >= before && after.is_none_or(|after| id <= after);
    let reason = format!("batches are missing starting at offset {offset}");
    let (path, reason) =
        if let Some(scan) = scans.iter().find(|scan| scan.corrupt && is_around(scan.id)) {
            (path(scan.id), reason)
        } else {
            let before = before.map_or_else(|| "the first".to_owned(), FileId::name);
            let after = after.map_or_else(|| "the last".to_owned(), FileId::name);
            let cause = format!("a journal file from {before} to {after} is missing or truncated");
            (journal_dir(shard), format!("{reason}: {cause}"))
        };
    StoreError::Corrupt {
        path: path.to_string(),
        why: reason,
    }
}
