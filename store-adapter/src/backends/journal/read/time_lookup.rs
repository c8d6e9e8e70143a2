//! Finds a log's first batch at or after a timestamp, for ListOffsets. The index has the largest
//! timestamp of each file and of each byte range (extent) in it, so only candidate extents are
//! read.

use super::extract_batches::{Extractor, ReadState};
use super::reader::{RETRIES_MAX, corrupt_error, has_left, index_of, open_file, read_at};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::{Location, from_offset};
use crate::backends::journal::shard::Log;
use crate::store::{FetchedBatch, StoreError, StoredBatch};

/// The first batch from offset `from` on that has a timestamp of at least `timestamp`.
pub(super) async fn find(
    files: &JournalFiles,
    log: &Log,
    from: i64,
    timestamp: i64,
) -> Result<Option<StoredBatch>, StoreError> {
    log.check()?;
    let bounds = *log.bounds.borrow();
    let mut next = bounds.start.max(from);
    let mut retries = 0;
    while next < bounds.end {
        let Some(location) = log.index.read().locate_time(next, timestamp) else {
            return Ok(None);
        };
        let can_retry = retries < RETRIES_MAX;
        let search = find_in(
            files,
            log,
            &location,
            (next..bounds.end, timestamp),
            can_retry,
        )
        .await;
        match search {
            Ok(Search::Finished(found)) => return Ok(found),
            Ok(Search::ContinueFrom(offset)) => next = offset,
            Ok(Search::Moved) => retries += 1,
            // Retention or a merge removed the file meanwhile.
            Err(_) if can_retry && has_left(log, Some(&location)) => {
                retries += 1;
                next = next.max(log.bounds.borrow().start);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The result of a timestamp search in one [`Location`].
enum Search {
    /// The search is finished, with or without a match.
    Finished(Option<StoredBatch>),
    /// No match so far; continue from this offset.
    ContinueFrom(i64),
    /// A concurrent rewrite moved the data; retry.
    Moved,
}

/// Searches the first candidate extent at `location`. `can_retry` means that retries remain.
async fn find_in(
    files: &JournalFiles,
    log: &Log,
    location: &Location,
    (offsets, timestamp): (std::ops::Range<i64>, i64),
    can_retry: bool,
) -> Result<Search, StoreError> {
    // A file's version counts its rewrites, so it is 0 for the active file.
    let (file, version, extent) = match location {
        Location::Active(file, extents) => (*file, 0, extents.first().copied()),
        Location::Closed(segment) => {
            let (version, index) = index_of(files, log, segment.file).await?;
            let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
            let mut later = from_offset(extents, offsets.start).iter();
            let found = later
                .find(|extent| extent.max_timestamp >= timestamp)
                .copied();
            if found.is_none() {
                return Ok(Search::ContinueFrom(segment.last.saturating_add(1)));
            }
            (segment.file, version, found)
        }
    };
    let Some(extent) = extent else {
        return Ok(Search::Finished(None));
    };
    let len = usize::try_from(extent.span).unwrap_or(usize::MAX);
    let handle = open_file(files, file).await?;
    let bytes = read_at(files, (file, &handle), extent.position, len).await?;
    let mut state = ReadState {
        batches: Vec::new(),
        bytes: 0,
        max_bytes: usize::MAX,
        next: offsets.start.max(extent.base),
        upto: offsets.end.min(extent.last.saturating_add(1)),
        is_strict_limit: false,
        retries: 0,
    };
    // Collects this log's batches from the bytes, and advances `state.next` past them.
    let extractor = Extractor::new(log.id, file.seed(), extent.position, &bytes);
    extractor.extract(&mut state);
    if state.next < state.upto {
        // A batch is missing. That is corruption, unless the file was or is being rewritten (the
        // version and the flag), or the log start offset has passed the batch.
        if files.version(file) != (version, false) && can_retry {
            return Ok(Search::Moved);
        }
        let start = log.bounds.borrow().start;
        if state.next < start {
            return Ok(Search::ContinueFrom(start));
        }
        return Err(corrupt_error(files, file, extent.position, state.next));
    }
    let mut read = state.batches.into_iter().filter_map(FetchedBatch::read);
    let found = read.find(|batch| {
        let header = crate::record::batch::BatchHeader::read(&batch.bytes);
        header.is_ok_and(|header| header.has_timestamp_from(timestamp))
    });
    Ok(match found {
        None => Search::ContinueFrom(state.next),
        found => Search::Finished(found),
    })
}
