//! The result of reading one journal file during recovery.

use std::collections::BTreeMap;

use super::extents::{FileIndex, LogIndex, Segment};
use super::file::FileId;
use super::files::{Closed, Files, journal_dir, path};
use super::index::{Anchor, IndexStore, keep_file};
use super::keeper::apply;
use crate::ids::{LogId, ShardId};
use crate::store::StoreError;

/// The state that recovery found in one file.
#[derive(Debug)]
pub(crate) struct Read {
    /// The file's ID.
    pub(crate) id: FileId,
    /// The file's length and whether it has a footer, for readers.
    pub(crate) closed: Closed,
    /// The position at which the data ends, excluding the footer.
    pub(crate) data_end: u64,
    /// The log sequence number (LSN) at the end of the data.
    pub(crate) end_lsn: u64,
    /// The LSN of position 0.
    pub(super) first_lsn: u64,
    /// The byte range that may not be durable yet: the last group commit, or the footer.
    pub(crate) unsynced: Option<(u64, u64)>,
    /// The positions of the file's batches. [`Read::settle`] takes this.
    pub(super) index: FileIndex,
    /// Size in bytes of an incomplete write at the end of the file.
    pub(crate) torn_bytes: u64,
    /// The last commit frame, if the file has no footer and its index should be stored locally.
    pub(super) keep: Option<Anchor>,
    /// Whether the file is corrupt. A corrupt file is never deleted.
    pub(crate) damaged: bool,
}

impl Read {
    /// Logs the corruption and marks the file. This alone takes no log offline.
    pub(crate) fn found_damaged(&mut self, what: &str) {
        tracing::error!(path = %path(self.id), "journal file is corrupt: {what}");
        self.damaged = true;
        self.keep = None;
    }

    /// Registers the file and its index with `files`, and adds a summary per log to `logs`. Only
    /// the summaries are certain to stay in memory, because the full indexes have no size bound.
    pub(crate) fn settle(&mut self, files: &Files, logs: &mut BTreeMap<LogId, LogIndex>) {
        let index = std::mem::take(&mut self.index);
        for (log, extents) in &index.logs {
            if let Some(segment) = Segment::of(self.id, extents) {
                logs.entry(*log).or_default().sealed.push(segment);
            }
        }
        files.add(self.id, self.closed, Some(index));
    }

    /// Saves the index of a file without a footer in the local index. Call before [`Read::settle`].
    pub(crate) fn keep_index(&self, local: &dyn IndexStore) {
        if let Some(anchor) = self.keep {
            apply(local, &[keep_file(self.id, anchor, &self.index)]);
        }
    }
}

/// The error for a log with batches missing from `offset` on. It names the corrupt file that held
/// them, or else the files on either side of the gap.
pub(crate) fn hole(shard: ShardId, reads: &[Read], log: &LogIndex, offset: i64) -> StoreError {
    let is_before = |segment: &Segment| segment.base <= offset;
    let before = log
        .sealed
        .iter()
        .take_while(is_before)
        .last()
        .map(|it| it.file);
    let behind = log
        .sealed
        .iter()
        .find(|it| !is_before(it))
        .map(|it| it.file);
    let is_around = |id: FileId| Some(id) >= before && behind.is_none_or(|behind| id <= behind);
    let why = format!("batches are missing starting at offset {offset}");
    let (path, why) =
        if let Some(read) = reads.iter().find(|read| read.damaged && is_around(read.id)) {
            (path(read.id), why)
        } else {
            let before = before.map_or_else(|| "the first".to_owned(), FileId::name);
            let behind = behind.map_or_else(|| "the last".to_owned(), FileId::name);
            let cause = format!("a journal file from {before} to {behind} is missing or truncated");
            (journal_dir(shard), format!("{why}: {cause}"))
        };
    StoreError::Corrupt {
        path: path.to_string(),
        why,
    }
}
