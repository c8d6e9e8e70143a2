//! Reads a partition's batches from journal files, on dedicated tasks because file calls block.
//!
//! The index gives the byte ranges (extents) that hold the batches, interleaved with those of other
//! partitions, and [`Extractor`] picks them out and verifies them. A background rewrite may move
//! batches during a read, which is then retried.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{mpsc, oneshot};

use super::errors::read_error;
use super::extract_batches::{Extractor, ReadState};
use super::offset_ranges::batch_ranges;
use super::prefetch::{prefetch_next, read_ahead};
use super::time_lookup::find;
use super::zero_copy::OpenFile;
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::embedded::queue::{Reply, respond};
use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::extents::{
    Extent, FileIndex, Location, SPAN_MAX, Segment, from_offset,
};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::shard::Log;
use crate::store::{BatchRange, Bounds, FetchedBatch, StoreError, StoredBatch};

/// Queue capacity of one reader task. When the queue is full, callers wait.
pub(crate) const JOBS_MAX: usize = 256;
/// A read takes no more extents once it has this many bytes.
const READ_MAX: u64 = 4 << 20;
/// Minimum target size of a read, in bytes.
const READ_MIN: u64 = 64 << 10;
/// Two extents share a read if at most this many bytes of other logs separate them.
pub(super) const GAP_MAX: u64 = 64 << 10;
/// Maximum number of the active file's extents considered for one read.
const EXTENTS_MAX: usize = 256;
/// Maximum number of retries when a concurrent rewrite moves the data.
pub(crate) const RETRIES_MAX: u32 = 8;

/// A range to read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadRange {
    /// The first offset to read.
    pub(crate) from: i64,
    /// Limit on the total size of the returned batches.
    pub(crate) max_bytes: usize,
    /// The end offset, exclusive.
    pub(crate) upto: i64,
    /// Whether `max_bytes` applies even to the first batch.
    pub(crate) is_strict_limit: bool,
    /// The current time, if the batches are only forwarded to a client. Large batches that were
    /// recently CRC-checked are then returned as file ranges, without a read (`INV-S4`).
    pub(crate) zero_copy: Option<Duration>,
}

/// A request to a reader task.
#[derive(Debug)]
pub(crate) enum Job {
    /// Reads the batches in a range.
    Read(Arc<Log>, ReadRange, Reply<Vec<FetchedBatch>>),
    /// Reads and discards a range, so that its fetch needs no read.
    Verify(Arc<Log>, ReadRange),
    /// Finds the first batch, from an offset on, that reaches a timestamp.
    FindTime(Arc<Log>, i64, i64, Reply<Option<StoredBatch>>),
    /// Lists offset ranges from an offset on, until they total the given number of bytes.
    BatchRanges(Arc<Log>, i64, u64, Reply<Vec<BatchRange>>),
}

/// Runs a reader task until its queue is closed.
pub(crate) async fn run(files: Arc<JournalFiles>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        match job {
            Job::Read(log, range, reply) => {
                if !reply.is_closed() {
                    let read = read(&files, &log, range).await;
                    let last = read.as_deref().ok().and_then(last_read_offset);
                    respond(reply, read);
                    prefetch_next(&files, &log, last, range.max_bytes).await;
                }
            }
            Job::Verify(log, range) => {
                // The fetch itself reports any error.
                let last = last_read_offset(&read(&files, &log, range).await.unwrap_or_default());
                prefetch_next(&files, &log, last, range.max_bytes).await;
            }
            Job::FindTime(log, from, time, reply) => {
                if !reply.is_closed() {
                    respond(reply, find(&files, &log, from, time).await);
                }
            }
            Job::BatchRanges(log, from, bytes, reply) => {
                if !reply.is_closed() {
                    respond(reply, batch_ranges(&files, &log, from, bytes).await);
                }
            }
        }
    }
}

/// The last offset of `batches`, if they end with one that had to be read.
fn last_read_offset(batches: &[FetchedBatch]) -> Option<i64> {
    let last = batches
        .last()
        .filter(|it| matches!(it, FetchedBatch::Read(_)));
    last.map(FetchedBatch::last_offset)
}

/// Sends a job and waits for its outcome.
pub(crate) async fn request<T>(
    jobs: &mpsc::Sender<Job>,
    job: impl FnOnce(Reply<T>) -> Job,
) -> Result<T, StoreError> {
    let closed = || StoreError::Offline("the store is closed".to_owned());
    let (reply, outcome) = oneshot::channel();
    jobs.send(job(reply)).await.map_err(|_| closed())?;
    outcome.await.map_err(|_| closed())?
}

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
    range: ReadRange,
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

/// The zero-copy fast path, which needs no reader task. Returns `None` unless the whole range can
/// be returned as file ranges without disk access.
pub(crate) fn try_zero_copy(
    files: &JournalFiles,
    log: &Log,
    range: ReadRange,
) -> Option<Vec<FetchedBatch>> {
    range.zero_copy?;
    let mut state = ReadState::new(range, bounds_for(log, range.from).ok()?);
    while !state.is_full() {
        let location = log.index.read().locate(state.next, EXTENTS_MAX)?;
        let index;
        let (file, extents) = match &location {
            Location::Active(file, extents) => (*file, &extents[..]),
            Location::Closed(segment) => {
                index = files.cached_index(segment.file)?;
                let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
                (segment.file, from_offset(extents, state.next))
            }
        };
        let handle = files.cached_handle(file).ok()?;
        // If no batch qualifies for zero-copy, give up, unless the next would not fit anyway.
        if !state.push_ranges(log.id, &handle, extents) {
            if !state.is_too_large(extents.first()?) {
                return None;
            }
            break;
        }
    }
    Some(state.batches)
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

/// Adds the next batches at `location` to `state`, as file ranges or with one read. Returns `Ok`
/// without progress if a rewrite has moved them, so that the caller retries.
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
    let handle = match state.zero_copy {
        Some(_) => Some(open_file(files, file).await?),
        None => None,
    };
    if let Some(opened) = &handle
        && state.push_ranges(log.id, opened, extents)
    {
        return Ok(());
    }
    let zero_copy = |rest: &[Extent]| {
        let handle = handle.as_ref();
        handle.is_some_and(|handle| state.can_zero_copy(log.id, handle, rest))
    };
    let (position, len) = match plan_read(extents, state, zero_copy) {
        ReadPlan::Read(position, len) => (position, len),
        ReadPlan::OverLimit => {
            state.upto = state.next;
            return Ok(());
        }
        ReadPlan::Missing => return Err(missing_error(log, state.next)),
    };
    let before = (state.next, state.batches.len());
    let handle = open_file(files, file).await?;
    if matches!(location, Some(Location::Closed(_))) {
        read_ahead(&*handle.file, extents, state);
    }
    let bytes = read_at(files, (file, &handle), position, len).await?;
    Extractor::new(log.id, file.seed(), position, &bytes).extract(state);
    // Record which frames (stored batches) passed their CRC, so that later reads can use zero-copy.
    handle.record_verified(state.verified_frames.drain(..));
    let (before, count) = before;
    let new = state.batches.get_mut(count..).unwrap_or_default();
    copy_if_sparse(new, bytes.len());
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

/// Copies the batches out of the `len`-byte read buffer if they use less than half of it. Slices
/// would pin the whole buffer, while callers account only for the batches' own bytes.
fn copy_if_sparse(batches: &mut [FetchedBatch], len: usize) {
    fn read(batch: &mut FetchedBatch) -> Option<&mut Bytes> {
        match batch {
            FetchedBatch::Read(batch) => Some(&mut batch.bytes),
            FetchedBatch::File { .. } => None,
        }
    }
    let used = batches.iter_mut().filter_map(read).map(|bytes| bytes.len());
    let used: usize = used.sum();
    if used >= len / 2 {
        return;
    }
    let mut copy = BytesMut::with_capacity(used);
    for bytes in batches.iter_mut().filter_map(read) {
        copy.extend_from_slice(bytes);
    }
    let mut copy = copy.freeze();
    for bytes in batches.iter_mut().filter_map(read) {
        *bytes = copy.split_to(bytes.len());
    }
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

/// Chooses the byte range to read. It ends before extents that, according to `zero_copy`, can be
/// sent straight from the file.
fn plan_read(
    extents: &[Extent],
    state: &ReadState,
    zero_copy: impl Fn(&[Extent]) -> bool,
) -> ReadPlan {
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
    for (at, extent) in extents.iter().enumerate().skip(1) {
        let far = extent.position.saturating_sub(end) > GAP_MAX;
        let new_log_bytes = log_bytes.saturating_add(extent.bytes.into());
        // An extent this large is a single batch, which is useful only if all of it fits.
        let too_large = u64::from(extent.span) > SPAN_MAX && new_log_bytes > target;
        let enough = end - first.position >= target;
        if far || too_large || enough || extent.base >= state.upto || zero_copy(&extents[at..]) {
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
