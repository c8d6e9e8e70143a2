//! Reads the live data of closed files for a rewrite, reading each byte about once.
//!
//! An extent is a byte range that holds one log's batches, interleaved with those of other logs.
//! The extents of concurrently written logs thus overlap, and reading log by log would read a file
//! with fifty such logs fifty times. Instead, this module reads a few MiB (a *window*) and returns
//! its extents grouped by log, which also improves the locality of the rewritten file.

use std::ops::Range;

use bytes::Bytes;

use super::copy_frames::LiveExtents;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::Extent;
use crate::backends::journal::format::file_header::FileId;
use crate::volume::VolumeError;

/// A window takes no more extents once it has this many bytes.
const WINDOW_BYTES: u64 = 4 << 20;
/// Two extents share a read if the gap between them is at most this many bytes.
const GAP_MAX: u64 = 16 << 10;

/// Extents with their data, sorted by log and offset.
#[derive(Debug)]
pub(super) struct Window<'a> {
    pub(super) extents: Vec<(&'a LiveExtents, &'a Extent, Bytes)>,
    /// Bytes read from files for this window.
    pub(super) bytes_read: u64,
}

/// The extents still to be read, sorted by file and position.
#[derive(Debug)]
pub(super) struct Windows<'a>(std::vec::IntoIter<(&'a LiveExtents, &'a Extent)>);

impl<'a> Windows<'a> {
    pub(super) fn of(live: impl Iterator<Item = &'a LiveExtents>) -> Self {
        let extents_of = |log: &'a LiveExtents| log.extents.iter().map(move |extent| (log, extent));
        let mut extents: Vec<_> = live.flat_map(extents_of).collect();
        extents.sort_unstable_by_key(|(log, extent)| (log.file, extent.position));
        Self(extents.into_iter())
    }

    /// Reads the next window. An extent's data is short if the file ends inside it.
    pub(super) async fn next(
        &mut self,
        files: &JournalFiles,
    ) -> Result<Option<Window<'a>>, VolumeError> {
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (mut extents, mut bytes_read) = (Vec::new(), 0);
        while bytes_read < WINDOW_BYTES
            && let Some((file, range, count)) = self.plan_read(WINDOW_BYTES - bytes_read)
        {
            let (file, len) = (files.handle(file).await?, range.end - range.start);
            let bytes = file.read_at(range.start, to_usize(len)).await?;
            bytes_read += len;
            let buffer_index = |position: u64| to_usize(position - range.start).min(bytes.len());
            for (log, extent) in self.0.by_ref().take(count) {
                let data = bytes.slice(buffer_index(extent.position)..buffer_index(extent.end()));
                extents.push((log, extent, data));
            }
        }
        extents.sort_by_key(|(log, ..)| log.log);
        Ok((!extents.is_empty()).then_some(Window {
            extents,
            bytes_read,
        }))
    }

    /// Plans the next read, of up to about `bytes`. Returns its file, range and number of extents.
    fn plan_read(&self, bytes: u64) -> Option<(FileId, Range<u64>, usize)> {
        let ((first, extent), rest) = self.0.as_slice().split_first()?;
        let mut range = extent.position..extent.end();
        let near = rest.iter().take_while(|(log, extent)| {
            let fits = range.end - range.start < bytes;
            fits && log.file == first.file && extent.extend_range(&mut range, GAP_MAX).is_some()
        });
        let count = 1 + near.count();
        Some((first.file, range, count))
    }
}
