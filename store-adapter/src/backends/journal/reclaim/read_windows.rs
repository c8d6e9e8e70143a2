//! Reads the live data of closed files for a rewrite, reading each byte about once.
//!
//! An extent is a byte range that holds one log's batches, interleaved with those of other logs.
//! The extents of concurrently written logs thus overlap, and reading log by log would read a file
//! with fifty such logs fifty times. Instead, this module reads a few MiB (a *window*) and returns
//! its extents grouped by log, which also improves the locality of the rewritten file.

use std::ops::Range;

use bytes::Bytes;

use super::copy_frames::LiveExtents;
use crate::backends::journal::files::Files;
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
    pub(super) read: u64,
}

/// The extents still to be read, sorted by file and position.
#[derive(Debug)]
pub(super) struct Windows<'a>(std::vec::IntoIter<(&'a LiveExtents, &'a Extent)>);

impl<'a> Windows<'a> {
    pub(super) fn of(live: impl Iterator<Item = &'a LiveExtents>) -> Self {
        let each = |one: &'a LiveExtents| one.extents.iter().map(move |extent| (one, extent));
        let mut extents: Vec<_> = live.flat_map(each).collect();
        extents.sort_unstable_by_key(|(one, extent)| (one.file, extent.position));
        Self(extents.into_iter())
    }

    /// Reads the next window. An extent's data is short if the file ends inside it.
    pub(super) async fn next(&mut self, files: &Files) -> Result<Option<Window<'a>>, VolumeError> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (mut extents, mut read) = (Vec::new(), 0);
        while read < WINDOW_BYTES
            && let Some((file, part, count)) = self.plan_read(WINDOW_BYTES - read)
        {
            let (file, len) = (files.handle(file).await?, part.end - part.start);
            let bytes = file.read_at(part.start, size(len)).await?;
            read += len;
            let at = |position: u64| size(position - part.start).min(bytes.len());
            for (one, extent) in self.0.by_ref().take(count) {
                let own = bytes.slice(at(extent.position)..at(extent.end()));
                extents.push((one, extent, own));
            }
        }
        extents.sort_by_key(|(one, ..)| one.log);
        Ok((!extents.is_empty()).then_some(Window { extents, read }))
    }

    /// Plans the next read, of up to about `bytes`. Returns its file, range and number of extents.
    fn plan_read(&self, bytes: u64) -> Option<(FileId, Range<u64>, usize)> {
        let ((first, extent), rest) = self.0.as_slice().split_first()?;
        let mut part = extent.position..extent.end();
        let near = rest.iter().take_while(|(one, extent)| {
            let fits = part.end - part.start < bytes;
            fits && one.file == first.file && extent.extend_range(&mut part, GAP_MAX).is_some()
        });
        let count = 1 + near.count();
        Some((first.file, part, count))
    }
}
