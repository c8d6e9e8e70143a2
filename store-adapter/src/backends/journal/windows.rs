//! Goes through what is needed of closed files, and reads each byte about once.
//!
//! The extents of logs that were written side by side overlap: log by log, a file of fifty such
//! logs would be read fifty times. So a few MiB are read, a *window*, and its extents are handed
//! out log by log: what is written of them lies closer together than it did.

use std::ops::Range;

use bytes::Bytes;

use super::copying::Needed;
use super::extents::Extent;
use super::file::FileId;
use super::files::Files;
use crate::volume::VolumeError;

/// Bytes after which a window takes no further extent.
const WINDOW_BYTES: u64 = 4 << 20;
/// Bytes that nobody needs between two extents that are read along with them.
const GAP_MAX: u64 = 16 << 10;

/// Some extents with their bytes, in order of logs and offsets.
#[derive(Debug)]
pub(super) struct Window<'a> {
    pub(super) extents: Vec<(&'a Needed, &'a Extent, Bytes)>,
    /// Bytes that were read for them.
    pub(super) read: u64,
}

/// The extents that are still to be read, in order of files and positions.
#[derive(Debug)]
pub(super) struct Windows<'a>(std::vec::IntoIter<(&'a Needed, &'a Extent)>);

impl<'a> Windows<'a> {
    pub(super) fn of(needed: impl Iterator<Item = &'a Needed>) -> Self {
        let each = |one: &'a Needed| one.extents.iter().map(move |extent| (one, extent));
        let mut extents: Vec<_> = needed.flat_map(each).collect();
        extents.sort_unstable_by_key(|(one, extent)| (one.file, extent.position));
        Self(extents.into_iter())
    }

    /// Reads the next one. Of an extent in which its file ends there are fewer bytes.
    pub(super) async fn next(&mut self, files: &Files) -> Result<Option<Window<'a>>, VolumeError> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (mut extents, mut read) = (Vec::new(), 0);
        while read < WINDOW_BYTES
            && let Some((file, part, count)) = self.part(WINDOW_BYTES - read)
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

    /// The next read, of about `bytes` at most, and how many extents lie in it.
    fn part(&self, bytes: u64) -> Option<(FileId, Range<u64>, usize)> {
        let ((first, extent), rest) = self.0.as_slice().split_first()?;
        let mut part = extent.position..extent.end();
        let near = rest.iter().take_while(|(one, extent)| {
            let room = part.end - part.start < bytes;
            room && one.file == first.file && extent.widen(&mut part, GAP_MAX).is_some()
        });
        let count = 1 + near.count();
        Some((first.file, part, count))
    }
}
