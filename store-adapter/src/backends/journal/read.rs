//! What an opening reads of one journal file, and what of that it keeps.

use std::collections::BTreeMap;

use super::extents::{FileIndex, LogIndex, Segment};
use super::file::FileId;
use super::files::{Closed, Files, journal_dir, path};
use super::index::{Anchor, IndexStore, keep_file};
use super::keeper::apply;
use crate::ids::{LogId, ShardId};
use crate::store::StoreError;

/// What one file gave.
#[derive(Debug)]
pub(crate) struct Read {
    /// Which.
    pub(crate) id: FileId,
    /// As readers know it.
    pub(crate) closed: Closed,
    /// Where its data ends.
    pub(crate) data_end: u64,
    /// Lsn behind it.
    pub(crate) end_lsn: u64,
    /// Lsn of position 0.
    pub(super) first_lsn: u64,
    /// Start and end of what is not known to be durable: the last round, or the footer.
    pub(crate) unsynced: Option<(u64, u64)>,
    /// Where its batches lie, until [`Read::settle`].
    pub(super) index: FileIndex,
    /// Bytes of a torn tail.
    pub(crate) torn_bytes: u64,
    /// The last commit frame, when the index should be kept locally: there is no footer.
    pub(super) keep: Option<Anchor>,
    /// Whether something in it is not right: it is kept whatever happens.
    pub(crate) damaged: bool,
}

impl Read {
    /// Notes damage for which no log is offline.
    pub(crate) fn found_damaged(&mut self, what: &str) {
        tracing::error!(path = %path(self.id), "journal file is corrupt: {what}");
        self.damaged = true;
        self.keep = None;
    }

    /// Makes the file known to `files`, with its index, and what each log has in it to `logs`.
    /// There may be any number of files, and of batches in each: only the latter is kept for
    /// certain.
    pub(crate) fn settle(&mut self, files: &Files, logs: &mut BTreeMap<LogId, LogIndex>) {
        let index = std::mem::take(&mut self.index);
        for (log, extents) in &index.logs {
            if let Some(segment) = Segment::of(self.id, extents) {
                logs.entry(*log).or_default().sealed.push(segment);
            }
        }
        files.add(self.id, self.closed, Some(index));
    }

    /// Keeps its index locally, if it has no footer, before [`Read::settle`].
    pub(crate) fn keep_index(&self, local: &dyn IndexStore) {
        if let Some(anchor) = self.keep {
            apply(local, &[keep_file(self.id, anchor, &self.index)]);
        }
    }
}

/// What is said of a log that misses batches from `offset` on: the damaged file that had them, or
/// between which files they were.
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
