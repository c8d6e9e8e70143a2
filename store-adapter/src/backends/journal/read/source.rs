//! The file that holds a log's next offset, and the log's byte ranges (extents) in it.

use std::borrow::Cow;
use std::sync::Arc;

use super::zero_copy::OpenFile;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::{Extent, FileIndex, from_offset};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::shard::Log;

/// Limit on the extents of the active file that are copied for one pass.
const COPIED_MAX: usize = 32_768;

/// A log with at most this many bytes left is nearly read.
const NEARLY_READ_BYTES: u64 = 64 << 10;

/// Whether a consumer at `offset` has nearly caught up with the log.
pub(super) fn is_nearly_read(log: &Log, offset: i64) -> bool {
    let index = log.index.read();
    let closed = index.segments.at_offset(offset);
    let active = from_offset(&index.active, offset).iter();
    let mut sizes =
        (closed.map(|it| it.bytes_from(offset))).chain(active.map(|it| it.bytes.into()));
    let left = sizes.try_fold(NEARLY_READ_BYTES, u64::checked_sub);
    left.is_some()
}

/// A file, as one log's index knows it. During a roll, logs disagree on whether it is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(super) file: FileId,
    is_closed: bool,
}

impl Place {
    /// Where `offset` is, or else the next one.
    pub(super) fn of(log: &Log, offset: i64) -> Option<Self> {
        let index = log.index.read();
        let closed = index.segments.at_offset(offset).next().map(|it| it.file);
        Some(Self {
            file: closed.or(index.active_file)?,
            is_closed: closed.is_some(),
        })
    }
}

/// An open file, with its index if it is closed.
#[derive(Debug)]
pub(crate) struct Source {
    pub(super) file: FileId,
    pub(super) handle: Arc<OpenFile>,
    index: Option<Arc<FileIndex>>,
}

impl Source {
    /// Does no I/O.
    pub(super) fn cached(files: &JournalFiles, place: Place) -> Option<Self> {
        let file = place.file;
        let index = if place.is_closed {
            Some(files.cached_index(file)?)
        } else {
            None
        };
        Some(Self {
            file,
            handle: files.cached_handle(file).ok()?,
            index,
        })
    }

    pub(super) async fn open(files: &JournalFiles, place: Place) -> Option<Self> {
        let file = place.file;
        let index = if place.is_closed {
            Some(files.index(file).await.ok()?)
        } else {
            None
        };
        Some(Self {
            file,
            handle: files.open_file(file).await.ok()?,
            index,
        })
    }

    /// The log's extents from the one that holds `offset`, for a pass over this many `logs`. Of the
    /// active file, it returns only the first ones.
    pub(super) fn extents(&self, log: &Log, offset: i64, logs: usize) -> Cow<'_, [Extent]> {
        if let Some(index) = &self.index {
            let all = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
            return from_offset(all, offset).into();
        }
        let index = log.index.read();
        let extents = from_offset(&index.active, offset).iter();
        let extents = extents.take_while(|_| index.active_file == Some(self.file));
        let count = (COPIED_MAX / logs).clamp(16, 256);
        extents.take(count).copied().collect()
    }
}
