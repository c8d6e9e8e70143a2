//! Extracts one log's batches from a buffer read from a journal file, and tracks a read's progress.
//!
//! The file interleaves many partition logs, with one batch per frame. The byte ranges (extents)
//! from the index are only a hint (`INV-S4`): the position, log, offset and checksum of every
//! extracted frame are verified. Frames of other logs are skipped without verification.

use bytes::Bytes;

use super::runs::fitting;
use crate::backends::journal::format::extents::Extent;
use crate::backends::journal::format::file_header::Seed;
use crate::backends::journal::format::frame::{self, Check, FRAME_HEADER_LEN, Frame, Kind};
use crate::ids::LogId;
use crate::store::{Bounds, FetchedBatch, ReadParams, StoredBatch};

/// The batches that a read has collected so far, and its limits.
#[derive(Debug)]
pub(crate) struct ReadState {
    pub(crate) batches: Vec<FetchedBatch>,
    pub(crate) bytes: usize,
    pub(crate) max_bytes: usize,
    /// The offset that the next batch must hold.
    pub(crate) next: i64,
    /// The end offset, exclusive. Lowered to `next` to end the read.
    pub(crate) upto: i64,
    /// Whether `max_bytes` also applies to the first batch.
    pub(crate) is_strict_limit: bool,
    /// Number of retries because a file was rewritten or deleted during the read.
    pub(crate) retries: u32,
}

impl ReadState {
    /// Starts a read of `range` in a log with these bounds.
    pub(crate) fn new(range: ReadParams, bounds: Bounds) -> Self {
        Self {
            batches: Vec::new(),
            bytes: 0,
            max_bytes: range.max_bytes,
            next: range.from,
            upto: range.upto.min(bounds.end),
            is_strict_limit: range.within,
            retries: 0,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        let enough = self.bytes >= self.max_bytes && !self.batches.is_empty();
        enough || self.next >= self.upto
    }

    /// Ends the read with the batches that it has.
    pub(super) fn end(&mut self) {
        self.upto = self.next;
    }

    /// What is left to read.
    pub(super) fn rest(&self) -> ReadParams {
        ReadParams {
            from: self.next,
            max_bytes: self.max_bytes.saturating_sub(self.bytes),
            upto: self.upto,
            within: self.is_strict_limit || !self.batches.is_empty(),
        }
    }

    /// Whether the index alone shows that `extent` is a single batch that exceeds the byte limit.
    pub(crate) fn is_too_large(&self, extent: &Extent) -> bool {
        let rest = self.rest();
        rest.within && extent.is_batch_over(rest.max_bytes)
    }

    /// Adds a batch, or what fits of a run. At a limit, ends the read and returns `false`.
    pub(super) fn push(&mut self, base_offset: i64, batch: FetchedBatch) -> bool {
        let rest = self.rest();
        let expected = self.bytes.saturating_add(batch.size());
        if base_offset < self.upto
            && let Some(batch) = fitting(batch, rest.max_bytes, rest.within)
        {
            self.bytes = self.bytes.saturating_add(batch.size());
            self.next = batch.last_offset().saturating_add(1);
            self.batches.push(batch);
        }
        if self.bytes < expected {
            self.end();
        }
        self.bytes == expected
    }
}

/// The batch of the frame at `at` in `bytes`.
pub(super) fn stored_batch(frame: &Frame, bytes: &Bytes, at: usize) -> Option<StoredBatch> {
    let start = at + FRAME_HEADER_LEN;
    let payload = start..start + frame.payload_len as usize;
    // The frame may also cover compacted offsets before its batch, so use the batch's own base.
    let base_offset = i64::from_be_bytes(*bytes.get(payload.clone())?.first_chunk()?);
    Some(StoredBatch {
        bytes: bytes.slice(payload),
        base_offset,
        last_offset: frame.last(),
        append_ms: frame.append_ms,
    })
}

/// Searches the frames of one buffer, which was read from `position` in the file.
pub(crate) struct Extractor<'a> {
    log: LogId,
    /// The file's initial CRC value, which keeps stale bytes of another file from validating.
    seed: Seed,
    position: u64,
    bytes: &'a Bytes,
}

impl<'a> Extractor<'a> {
    pub(crate) fn new(log: LogId, seed: Seed, position: u64, bytes: &'a Bytes) -> Self {
        Self {
            log,
            seed,
            position,
            bytes,
        }
    }

    /// Adds the log's batches to `state` in offset order, from the one that holds `state.next`.
    pub(crate) fn extract(&self, state: &mut ReadState) {
        let mut at = 0;
        while !state.is_full() && at < self.bytes.len() {
            let Some(frame_start) = self.find_frame(at, state.next) else {
                break;
            };
            at = frame_start + self.len_at(frame_start);
            let Some(batch) = self.batch(frame_start) else {
                break;
            };
            state.push(batch.base_offset, FetchedBatch::Read(batch));
        }
    }

    /// The base offset of the first intact batch that starts after `offset`. Checksums rule out
    /// bytes that only resemble a frame.
    pub(crate) fn next_intact_offset(&self, offset: i64) -> Option<i64> {
        let intact_base_at = |at: usize| {
            let (frame, _) = Frame::decode(self.bytes.get(at..)?)?;
            let is_later = frame.log == self.log && frame.base > offset;
            (is_later && self.frame_contains(at, frame.base)).then_some(frame.base)
        };
        (0..self.bytes.len()).find_map(intact_base_at)
    }

    /// Finds the frame that holds `offset`, at or after `at`. Falls back to a byte-by-byte search.
    fn find_frame(&self, at: usize, offset: i64) -> Option<usize> {
        self.follow_lengths(at, offset)
            .or_else(|| (at..self.bytes.len()).find(|at| self.frame_contains(*at, offset)))
    }

    /// The fast path of `find_frame`. Any corrupt frame header can make it fail.
    fn follow_lengths(&self, mut at: usize, offset: i64) -> Option<usize> {
        loop {
            let (frame, _) = Frame::decode(self.bytes.get(at..)?)?;
            if frame.kind == Kind::Append && frame.log == self.log && frame.last() >= offset {
                return self.frame_contains(at, offset).then_some(at);
            }
            at += FRAME_HEADER_LEN + frame.payload_len as usize;
        }
    }

    /// Whether an intact frame of this log starts at `at` and holds `offset`.
    fn frame_contains(&self, at: usize, offset: i64) -> bool {
        let Some(bytes) = self.bytes.get(at..) else {
            return false;
        };
        // Check the header first: it is cheaper than the checksums and rejects most positions.
        let candidate = Frame::decode(bytes).is_some_and(|(frame, _)| {
            frame.kind == Kind::Append
                && frame.log == self.log
                && (frame.base..=frame.last()).contains(&offset)
        });
        candidate
            && matches!(
                frame::check(self.seed, self.position + at as u64, bytes),
                Check::Valid(..)
            )
    }

    fn len_at(&self, at: usize) -> usize {
        let frame = self.bytes.get(at..).and_then(Frame::decode);
        frame.map_or(FRAME_HEADER_LEN, |(frame, _)| {
            FRAME_HEADER_LEN + frame.payload_len as usize
        })
    }

    fn batch(&self, at: usize) -> Option<StoredBatch> {
        let (frame, _) = Frame::decode(self.bytes.get(at..)?)?;
        stored_batch(&frame, self.bytes, at)
    }
}
