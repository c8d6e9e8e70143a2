//! Reads the live data of closed files for a rewrite, reading each byte about once.
//!
//! An extent is a byte range that holds one log's batches, interleaved with those of other logs.
//! The extents of concurrently written logs thus overlap, and reading log by log would read a file
//! with fifty such logs fifty times. Instead, this module reads a part of the file (a *stripe*) and
//! returns its extents grouped by log, so that each log has one run of batches in the rewritten
//! stripe. It reads and returns a few MiB (a *window*) at a time.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::copy_frames::LiveExtents;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::Extent;
use crate::backends::journal::format::file_header::FileId;
use crate::volume::VolumeError;

/// A window takes no more extents once it has this many bytes.
pub(super) const WINDOW_BYTES: u64 = 4 << 20;
/// The stripe of a rewrite that packs its file. Others have that of one window.
pub(super) const STRIPE_BYTES: u64 = 32 << 20;
/// Two extents share a read if the gap between them is at most this many bytes.
const GAP_MAX: u64 = 16 << 10;

/// An extent with its log and its data.
type Loaded<'a> = (&'a LiveExtents, &'a Extent, Bytes);

/// Extents with their data, sorted by log and offset.
#[derive(Debug)]
pub(super) struct Window<'a> {
    pub(super) extents: Vec<Loaded<'a>>,
    /// Bytes read from files for this window.
    pub(super) bytes_read: u64,
}

/// The extents that have not been returned.
#[derive(Debug)]
pub(super) struct Windows<'a> {
    /// Sorted by file and position.
    unread: std::vec::IntoIter<(&'a LiveExtents, &'a Extent)>,
    stripe_bytes: u64,
    stripe: VecDeque<Loaded<'a>>,
    /// The bytes that `stripe` still lacks. At 0, it is sorted and is being returned.
    missing_bytes: u64,
}

impl<'a> Windows<'a> {
    pub(super) fn of(live: impl Iterator<Item = &'a LiveExtents>, stripe_bytes: u64) -> Self {
        let extents_of = |log: &'a LiveExtents| log.extents.iter().map(move |extent| (log, extent));
        let mut extents: Vec<_> = live.flat_map(extents_of).collect();
        extents.sort_unstable_by_key(|(log, extent)| (log.file, extent.position));
        Self {
            unread: extents.into_iter(),
            stripe_bytes,
            stripe: VecDeque::new(),
            missing_bytes: 0,
        }
    }

    /// The next window, which has no extents until its stripe is complete.
    pub(super) async fn next(
        &mut self,
        files: &JournalFiles,
    ) -> Result<Option<Window<'a>>, VolumeError> {
        if self.stripe.is_empty() {
            self.missing_bytes = self.stripe_bytes;
        }
        let mut bytes_read = 0;
        if self.missing_bytes > 0 {
            bytes_read = self.read(files).await?;
            self.missing_bytes = self.missing_bytes.saturating_sub(bytes_read);
            if self.missing_bytes == 0 || self.unread.len() == 0 {
                self.missing_bytes = 0;
                self.stripe.make_contiguous().sort_by_key(|it| it.0.log);
            }
        }
        if self.stripe.is_empty() {
            return Ok(None);
        }
        let mut extents = Vec::new();
        let mut bytes = 0;
        while self.missing_bytes == 0
            && bytes < WINDOW_BYTES
            && let Some(loaded) = self.stripe.pop_front()
        {
            bytes += u64::from(loaded.1.bytes);
            extents.push(loaded);
        }
        Ok(Some(Window {
            extents,
            bytes_read,
        }))
    }

    /// Adds a window to the stripe, and returns the bytes read. An extent's data is short if the
    /// file ends inside it.
    async fn read(&mut self, files: &JournalFiles) -> Result<u64, VolumeError> {
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let mut bytes_read = 0;
        while bytes_read < WINDOW_BYTES
            && let Some((file, range, count)) = self.plan_read(WINDOW_BYTES - bytes_read)
        {
            let (file, len) = (files.handle(file).await?, range.end - range.start);
            let bytes = file.read_at(range.start, to_usize(len)).await?;
            bytes_read += len;
            let buffer_index = |position: u64| to_usize(position - range.start).min(bytes.len());
            for (log, extent) in self.unread.by_ref().take(count) {
                let data = bytes.slice(buffer_index(extent.position)..buffer_index(extent.end()));
                self.stripe.push_back((log, extent, data));
            }
        }
        Ok(bytes_read)
    }

    /// Plans the next read, of up to about `bytes`. Returns its file, range and number of extents.
    fn plan_read(&self, bytes: u64) -> Option<(FileId, Range<u64>, usize)> {
        let ((first, extent), rest) = self.unread.as_slice().split_first()?;
        let mut range = extent.position..extent.end();
        let near = rest.iter().take_while(|(log, extent)| {
            let fits = range.end - range.start < bytes;
            fits && log.file == first.file && extent.extend_range(&mut range, GAP_MAX).is_some()
        });
        let count = 1 + near.count();
        Some((first.file, range, count))
    }
}
