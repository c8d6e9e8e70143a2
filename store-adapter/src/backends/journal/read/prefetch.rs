//! Read-ahead for a log whose batches are interleaved with those of other logs.
//!
//! The kernel reads ahead only for sequential access, so each of the log's scattered byte ranges
//! (extents) would cost a separate wait for the disk. This module prefetches them together: first
//! those of the current read and, after its response, those of the next reads.

use std::ops::Range;

use super::extract_batches::ReadState;
use super::reader::{GAP_MAX, ReadRange, try_zero_copy};
use super::zero_copy::{ZERO_COPY_BATCH_MIN, ZERO_COPY_RUN_MIN};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::{Extent, from_offset};
use crate::backends::journal::shard::Log;
use crate::store::FetchedBatch;
use crate::volume::{FileRange, VolumeFile};

/// Limit on the bytes of one prefetch.
const BYTES_MAX: u64 = 8 << 20;
/// Limit on the extents of one prefetch.
const EXTENTS_MAX: usize = 256;
/// Number of further reads of the same size to prefetch.
const READS_AHEAD: u64 = 3;
/// Limit on the bytes that are verified ahead of one fetch.
const VERIFIED_BYTES_MAX: usize = 4 << 20;

/// Prefetches the part of `extents` that this read needs, unless that has been done already.
pub(super) fn read_ahead(file: &dyn VolumeFile, extents: &[Extent], state: &mut ReadState) {
    if state.next >= state.prefetched_upto {
        state.prefetched_upto = prefetch(file, extents, state.max_bytes as u64);
    }
}

/// Prefetches the batches after offset `last` from closed files, while the client is busy. Does
/// nothing, and returns `None`, unless the first file's index is cached.
pub(super) async fn prefetch_next(
    files: &JournalFiles,
    log: &Log,
    last: Option<i64>,
    max_bytes: usize,
) -> Option<()> {
    let mut next = last?.saturating_add(1);
    let mut wanted = READS_AHEAD.saturating_mul(max_bytes as u64).min(BYTES_MAX);
    for is_first in [true, false] {
        let file = log.index.read().segments.at_offset(next).next()?.file;
        let index = if is_first {
            files.cached_index(file)?
        } else {
            files.index(file).await.ok()?
        };
        let handle = files.open_file(file).await.ok()?;
        let extents = from_offset(index.logs.get(&log.id)?, next);
        next = prefetch(&*handle.file, extents, wanted);
        // Continue in the next file only at the end of this one, and where prefetching works.
        handle
            .file
            .range(0, 0)
            .filter(|_| from_offset(extents, next).is_empty())?;
        wanted = wanted.checked_sub(extents.iter().map(|it| u64::from(it.bytes)).sum())?;
    }
    Some(())
}

/// The range that a consumer of `batches` will fetch next, if verifying it now lets that fetch use
/// zero-copy. Reading and checking then overlap with the sending of `batches`.
pub(crate) fn range_to_verify(
    files: &JournalFiles,
    log: &Log,
    range: ReadRange,
    batches: &[FetchedBatch],
) -> Option<ReadRange> {
    range.zero_copy?;
    let lens = batches.iter().map(FetchedBatch::size);
    let bytes: Option<usize> = lens
        .map(|len| (len >= ZERO_COPY_BATCH_MIN).then_some(len))
        .sum();
    bytes.filter(|bytes| *bytes >= ZERO_COPY_RUN_MIN)?;
    let next = ReadRange {
        from: batches.last()?.last_offset().saturating_add(1),
        max_bytes: range.max_bytes.min(VERIFIED_BYTES_MAX),
        ..range
    };
    log.index.read().segments.at_offset(next.from).next()?;
    try_zero_copy(files, log, next).is_none().then_some(next)
}

/// Prefetches the first `target_bytes` unless their end is cached. Returns the offset after them.
fn prefetch(file: &dyn VolumeFile, extents: &[Extent], target_bytes: u64) -> i64 {
    let (ranges, next) = scattered_ranges(extents, target_bytes);
    let ranges = ranges.into_iter().filter_map(|range| {
        file.range(range.start, usize::try_from(range.end - range.start).ok()?)
    });
    FileRange::read_ahead_if_cold(ranges);
    next
}

/// Returns the file ranges that hold the first `target_bytes` of `extents`, and the offset after
/// them. A single range is omitted, because one read covers it.
fn scattered_ranges(extents: &[Extent], target_bytes: u64) -> (Vec<Range<u64>>, i64) {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let (mut log_bytes, mut total_bytes, mut next_offset) = (0, 0, 0);
    for extent in extents.iter().take(EXTENTS_MAX) {
        if log_bytes >= target_bytes || total_bytes >= BYTES_MAX {
            break;
        }
        // Join extents that at most `GAP_MAX` bytes separate. An extent's `span` includes the
        // interleaved data of other logs, and its `bytes` do not.
        let added = ranges
            .last_mut()
            .and_then(|range| extent.extend_range(range, GAP_MAX));
        total_bytes += added.unwrap_or_else(|| {
            ranges.push(extent.position..extent.end());
            u64::from(extent.span)
        });
        log_bytes += u64::from(extent.bytes);
        next_offset = extent.last.saturating_add(1);
    }
    if ranges.len() == 1 {
        ranges.clear();
    }
    (ranges, next_offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evenly_spaced(step: u32, span: u32) -> Vec<Extent> {
        let extent = |n: u32| Extent {
            position: u64::from(n) * u64::from(step),
            span,
            bytes: span,
            base: n.into(),
            last: n.into(),
            max_timestamp: 0,
        };
        (0..1_000).map(extent).collect()
    }

    #[test]
    fn scattered_extents_are_prefetched_within_limits() {
        let ranges = vec![0..100, 500_000..500_100, 1_000_000..1_000_100];
        assert_eq!(
            scattered_ranges(&evenly_spaced(500_000, 100), 250),
            (ranges, 3)
        );
        assert_eq!(
            scattered_ranges(&evenly_spaced(200, 100), 250),
            (Vec::new(), 3)
        );
        assert_eq!(
            scattered_ranges(&evenly_spaced(500_000, 100), u64::MAX)
                .0
                .len(),
            256
        );
        assert_eq!(
            scattered_ranges(&evenly_spaced(4 << 20, 1 << 20), u64::MAX)
                .0
                .len(),
            8
        );
    }
}
