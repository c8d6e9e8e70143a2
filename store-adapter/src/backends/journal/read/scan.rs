//! Reads ranges of a journal file on a reader task, and picks out the batches of several logs.
//!
//! The index is only a hint (`INV-S4`), so the checksums of every picked frame are verified. Errors
//! are not returned. The caller reads missing batches log by log, which reports them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::extract_batches::stored_batch;
use super::runs::Run;
use super::zero_copy::{OpenFile, VerifiedFrame};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::format::frame::{Check, FRAME_HEADER_LEN, Frame, Kind};
use crate::ids::LogId;
use crate::store::FetchedBatch;

/// The frames that one read needs.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) log: LogId,
    /// The caller's number for the read.
    pub(super) read: usize,
    pub(super) offsets: Range<i64>,
    /// An upper bound on the size of its batches.
    pub(super) bytes: usize,
    /// Frames elsewhere in the file may belong to another log with the same ID.
    pub(super) positions: Range<u64>,
}

/// A verified batch, or a run of them.
#[derive(Debug)]
pub(crate) struct Found {
    pub(super) read: usize,
    /// The first offset of its frame, which also covers offsets that compaction has removed.
    pub(super) covers_from: i64,
    pub(super) base_offset: i64,
    pub(super) batch: FetchedBatch,
}

/// A reader task's part of a pass.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(super) file: FileId,
    pub(super) handle: Arc<OpenFile>,
    /// Sorted by log.
    pub(super) wanted: Arc<[Wanted]>,
    /// Each starts and ends at a frame boundary.
    pub(super) chunks: Vec<Range<u64>>,
    /// The current time, if later reads may send the large batches without verifying them again.
    pub(super) zero_copy: Option<Duration>,
    /// Whether small batches are returned as [`Run`]s.
    pub(super) joins: bool,
}

impl Scan {
    /// Returns each log's batches in order.
    pub(super) async fn run(&self, files: &JournalFiles) -> Vec<Found> {
        if self.chunks.len() > 1 {
            files.cache_misses.load(&*self.handle.file, &self.chunks);
        }
        let mut found = Vec::new();
        let mut runs: Vec<_> = self.wanted.iter().map(|_| Run::default()).collect();
        for chunk in &self.chunks {
            let len = chunk.end - chunk.start;
            let counter = &files.counters().read_bytes;
            counter.fetch_add(len, Ordering::Relaxed);
            let len = usize::try_from(len).unwrap_or(usize::MAX);
            let Ok(bytes) = self.handle.file.read_at(chunk.start, len).await else {
                break;
            };
            let before = found.len();
            self.pick(chunk.start, &bytes, &mut runs, &mut found);
            let picked = found[before..].iter_mut().map(|it| &mut it.batch);
            copy_if_sparse(picked, &bytes);
        }
        let runs = runs.iter_mut().zip(self.wanted.iter());
        found.extend(runs.filter_map(|(run, wanted)| run.end(wanted)));
        found
    }

    fn pick(&self, start: u64, bytes: &Bytes, runs: &mut [Run], found: &mut Vec<Found>) {
        let seed = self.file.seed();
        let mut verified = Vec::new();
        let mut number = 0;
        let mut end = 0;
        while let Some((frame, crc)) = bytes.get(end..).and_then(Frame::decode) {
            let at = end;
            end += FRAME_HEADER_LEN + frame.payload_len as usize;
            let position = start + at as u64;
            if frame.kind == Kind::Append
                && let Some(wanted) = self.find(frame.log, &mut number)
                && wanted.positions.contains(&position)
                && frame.last() >= wanted.offsets.start
                && let Check::Valid(..) = frame.check(crc, seed, position, &bytes[at..])
                && let batch = &bytes[at + FRAME_HEADER_LEN..end]
                && let Some(base_offset) = batch.first_chunk().copied().map(i64::from_be_bytes)
            {
                let run = &mut runs[number];
                if self.joins && Run::takes(batch) && base_offset < wanted.offsets.end {
                    found.extend(run.add(wanted, frame.base..=frame.last(), base_offset, batch));
                    continue;
                }
                found.extend(run.end(wanted));
                found.extend(stored_batch(&frame, bytes, at).map(|batch| Found {
                    read: wanted.read,
                    covers_from: frame.base,
                    base_offset,
                    batch: FetchedBatch::Read(batch),
                }));
                let mark = self
                    .zero_copy
                    .and_then(|now| VerifiedFrame::of(&frame, now));
                verified.extend(mark.map(|it| (position, it)));
            }
        }
        self.handle.record_verified(verified);
    }

    /// A group commit is sorted by log, so a frame mostly has the previous one's log or the next.
    fn find(&self, log: LogId, previous: &mut usize) -> Option<&Wanted> {
        let is_at = |at: &usize| self.wanted.get(*at).is_some_and(|it| it.log == log);
        let search = || self.wanted.binary_search_by_key(&log, |it| it.log).ok();
        let likely = [*previous, *previous + 1].into_iter().find(is_at);
        *previous = likely.or_else(search)?;
        self.wanted.get(*previous)
    }
}

/// Copies the batches that are slices of `buffer` if they use less than half of it. They would pin
/// the whole buffer, while callers account only for the batches' own bytes.
pub(super) fn copy_if_sparse<'a>(
    batches: impl Iterator<Item = &'a mut FetchedBatch>,
    buffer: &Bytes,
) {
    let slices = batches.filter_map(|batch| match batch {
        FetchedBatch::Read(batch) => Some(&mut batch.bytes),
        FetchedBatch::File { .. } => None,
    });
    let is_slice = |it: &&mut Bytes| buffer.as_ptr_range().contains(&it.as_ptr());
    let slices: Vec<_> = slices.filter(is_slice).collect();
    let used: usize = slices.iter().map(|it| it.len()).sum();
    if used >= buffer.len() / 2 {
        return;
    }
    let mut copy = BytesMut::with_capacity(used);
    for slice in slices {
        copy.extend_from_slice(slice);
        *slice = copy.split().freeze();
    }
}
