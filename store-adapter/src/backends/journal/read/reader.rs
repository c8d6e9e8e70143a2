//! Reads one log's batches, and reports why one is missing. It serves offline inspection, and the
//! reads that a [shared pass](super::together) could not finish.
//!
//! The index gives the byte ranges (extents) that hold the batches, interleaved with those of other
//! partitions, and [`Extractor`] picks them out and verifies them. A background rewrite may move
//! batches during a read, which is then retried.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::errors::read_error;
use super::extract_batches::{Extractor, ReadState};
use super::scan::copy_if_sparse;
use super::zero_copy::OpenFile;
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::extents::{
    Extent, FileIndex, Location, SPAN_MAX, Segment, from_offset,
};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::shard::Log;
use crate::store::{Bounds, FetchedBatch, ReadParams, StoreError};

/// A read takes no more extents once it has this many bytes.
const READ_MAX: u64 = 4 << 20;
/// Minimum target size of a read, in bytes.
const READ_MIN: u64 = 64 << 10;
/// Two extents share a read if at most this many bytes of other logs separate them.
const GAP_MAX: u64 = 64 << 10;
/// Maximum number of the active file's extents considered for one read.
const EXTENTS_MAX: usize = 256;
/// Maximum number of retries when a concurrent rewrite moves the data.
pub(crate) const RETRIES_MAX: u32 = 8;

/// Returns the log's start and end offsets, or `OutOfRange` if `from` is outside them.
pub(crate) fn bounds_for(log: &Log, from: i64) -> Result<Bounds, StoreError> {
    log.check()?;
    let bounds = *log.bounds.borrow();
    if from < bounds.start || from > bounds.end {
        return Err(StoreError::OutOfRange {
            start: bounds.start,
            end: bounds.end,
        });
    }
    Ok(bounds)
}

pub(crate) async fn read(
    files: &JournalFiles,
    log: &Log,
    range: ReadParams,
) -> Result<Vec<FetchedBatch>, StoreError> {
    let mut state = ReadState::new(range, bounds_for(log, range.from)?);
    while !state.is_full() {
        match read_more(files, log, &mut state).await {
            Ok(()) => {}
            // Return the batches read before the error.
            Err(_) if !state.batches.is_empty() => break,
            Err(error) => {
                // The log start offset may have advanced meanwhile.
                bounds_for(log, range.from)?;
                return Err(error);
            }
        }
    }
    Ok(state.batches)
}

async fn read_more(
    files: &JournalFiles,
    log: &Log,
    state: &mut ReadState,
) -> Result<(), StoreError> {
    let location = log.index.read().locate(state.next, EXTENTS_MAX);
    let outcome = read_from(files, log, state, location.as_ref()).await;
    if outcome.is_err() && state.retries < RETRIES_MAX && has_left(log, location.as_ref()) {
        // The data was deleted or moved to another file meanwhile.
        bounds_for(log, state.next)?;
        state.retries += 1;
        return Ok(());
    }
    outcome
}

/// Whether the log has left the file of `location` since it was looked up.
pub(crate) fn has_left(log: &Log, location: Option<&Location>) -> bool {
    location.is_some_and(
        |(Location::Active(file, _) | Location::Closed(Segment { file, .. }))| {
            !log.index.read().uses(*file)
        },
    )
}

/// Adds the next batches at `location` to `state`, with one read. Returns `Ok` without
/// progress if a rewrite has moved them, so that the caller retries.
async fn read_from(
    files: &JournalFiles,
    log: &Log,
    state: &mut ReadState,
    location: Option<&Location>,
) -> Result<(), StoreError> {
    let index;
    let (file, version, extents) = match location {
        // The active file has never been rewritten, so its version is 0.
        Some(Location::Active(file, extents)) => (*file, 0, &extents[..]),
        Some(Location::Closed(segment)) if segment.base <= state.next => {
            let (version, found) = index_of(files, log, segment.file).await?;
            index = found;
            let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
            (segment.file, version, from_offset(extents, state.next))
        }
        _ => return Err(missing_error(log, state.next)),
    };
    let (position, len) = match plan_read(extents, state) {
        ReadPlan::Read(position, len) => (position, len),
        ReadPlan::OverLimit => {
            state.end();
            return Ok(());
        }
        ReadPlan::Missing => return Err(missing_error(log, state.next)),
    };
    let before = (state.next, state.batches.len());
    let handle = open_file(files, file).await?;
    let bytes = read_at(files, (file, &handle), position, len).await?;
    Extractor::new(log.id, file.seed(), position, &bytes).extract(state);
    let (before, count) = before;
    let new = state.batches.get_mut(count..).unwrap_or_default();
    copy_if_sparse(new.iter_mut(), &bytes);
    if state.next == before && !state.is_full() {
        // A rewrite omits batches below the log start offset, which may have advanced.
        bounds_for(log, state.next)?;
        // The file is unchanged and is not being replaced, so the batch is missing.
        if files.version(file) == (version, false) {
            return Err(corrupt_error(files, file, position, state.next));
        }
        // The file was rewritten, so the batch has moved.
        state.retries += 1;
        if state.retries > RETRIES_MAX {
            // After a replacement with an unknown outcome, readers keep the old handle,
            // so the batch cannot have moved.
            return Err(if files.is_in_doubt(file) {
                corrupt_error(files, file, position, state.next)
            } else {
                rewriting_error(file)
            });
        }
    }
    Ok(())
}

/// Returns a closed file's version, which changes with each rewrite, and the matching index.
pub(crate) async fn index_of(
    files: &JournalFiles,
    log: &Log,
    file: FileId,
) -> Result<(u32, Arc<FileIndex>), StoreError> {
    for _ in 0..RETRIES_MAX {
        let (version, _) = files.version(file);
        let index = files.index(file).await;
        let index = match index {
            Ok(index) => index,
            Err(error) => return Err(read_error(files, file, &error).await),
        };
        if !index.logs.contains_key(&log.id) && !log.index.read().uses(file) {
            break;
        }
        if files.version(file).0 == version {
            return Ok((version, index));
        }
    }
    Err(rewriting_error(file))
}

fn rewriting_error(file: FileId) -> StoreError {
    StoreError::Unavailable(format!("{}: the file is being rewritten", path(file)))
}

/// The part of a file to read.
enum ReadPlan {
    /// Read at this position, with this length.
    Read(u64, usize),
    /// Read nothing, because the next batch exceeds the size limit.
    OverLimit,
    /// The index has no usable extent.
    Missing,
}

/// Chooses the byte range to read.
fn plan_read(extents: &[Extent], state: &ReadState) -> ReadPlan {
    let Some(first) = extents.first() else {
        return ReadPlan::Missing;
    };
    if state.is_too_large(first) {
        return ReadPlan::OverLimit;
    }
    let target = state.max_bytes.saturating_sub(state.bytes) as u64;
    let target = target.clamp(READ_MIN, READ_MAX);
    let mut end = first.end();
    let mut log_bytes = u64::from(first.bytes);
    for extent in &extents[1..] {
        let far = extent.position.saturating_sub(end) > GAP_MAX;
        let new_log_bytes = log_bytes.saturating_add(extent.bytes.into());
        // An extent this large is a single batch, which is useful only if all of it fits.
        let too_large = u64::from(extent.span) > SPAN_MAX && new_log_bytes > target;
        let enough = end - first.position >= target;
        if far || too_large || enough || extent.base >= state.upto {
            break;
        }
        end = extent.end();
        log_bytes = new_log_bytes;
    }
    match usize::try_from(end.saturating_sub(first.position)) {
        Ok(len) => ReadPlan::Read(first.position, len),
        Err(_) => ReadPlan::Missing,
    }
}

pub(super) async fn open_file(
    files: &JournalFiles,
    file: FileId,
) -> Result<Arc<OpenFile>, StoreError> {
    match files.open_file(file).await {
        Ok(handle) => Ok(handle),
        Err(error) => Err(read_error(files, file, &error).await),
    }
}

pub(super) async fn read_at(
    files: &JournalFiles,
    (file, handle): (FileId, &OpenFile),
    position: u64,
    len: usize,
) -> Result<Bytes, StoreError> {
    let read = handle.file.read_at(position, len);
    files
        .counters()
        .read_bytes
        .fetch_add(len as u64, Ordering::Relaxed);
    match read.await {
        Ok(bytes) => Ok(bytes),
        Err(error) => Err(read_error(files, file, &error).await),
    }
}

/// The base offset of the first intact batch that starts after `offset`, in closed files only.
pub(crate) async fn next_intact_offset(
    files: &JournalFiles,
    log: &Log,
    offset: i64,
) -> Option<i64> {
    let segments = log.index.read().segments.clone();
    for segment in segments.at_offset(offset.saturating_add(1)) {
        let Ok((_, index)) = index_of(files, log, segment.file).await else {
            continue;
        };
        let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
        for extent in extents.iter().filter(|extent| extent.last > offset) {
            let len = usize::try_from(extent.span).unwrap_or(usize::MAX);
            let read = async {
                let handle = open_file(files, segment.file).await?;
                read_at(files, (segment.file, &handle), extent.position, len).await
            };
            let Ok(bytes) = read.await else {
                continue;
            };
            let extractor = Extractor::new(log.id, segment.file.seed(), extent.position, &bytes);
            if let Some(found) = extractor.next_intact_offset(offset) {
                return Some(found);
            }
        }
    }
    None
}

pub(crate) fn missing_error(log: &Log, offset: i64) -> StoreError {
    StoreError::Corrupt {
        path: journal_dir(log.shard.id).to_string(),
        why: format!("the index has no entry for offset {offset} of {}", log.id),
    }
}

pub(super) fn corrupt_error(
    files: &JournalFiles,
    file: FileId,
    position: u64,
    offset: i64,
) -> StoreError {
    // Every read of this batch fails here, so log only once per file.
    if files.mark_corrupt(file) {
        tracing::error!(path = %path(file), position, offset, "a stored batch is corrupt");
    }
    StoreError::Corrupt {
        path: path(file).to_string(),
        why: format!("the batch that contains offset {offset} is corrupt near byte {position}"),
    }
}
