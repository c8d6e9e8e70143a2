//! Extracts one log's batches from a buffer read from a journal file, and tracks a read's progress.
//!
//! The file interleaves many partition logs, with one batch per frame. The byte ranges (extents)
//! from the index are only a hint (`INV-S4`): the position, log, offset and checksum of every
//! extracted frame are verified. Frames of other logs are skipped without verification.

use std::time::Duration;

use bytes::Bytes;

use super::reader::ReadRange;
use super::zero_copy::{OpenFile, VerifiedFrame, ZERO_COPY_RUN_MIN};
use crate::backends::journal::format::extents::{Extent, SPAN_MAX};
use crate::backends::journal::format::file_header::Seed;
use crate::backends::journal::format::frame::{
    self, Check, FRAME_HEADER_BYTES, FRAME_HEADER_LEN, Frame, Kind,
};
use crate::ids::LogId;
use crate::store::{Bounds, FetchedBatch, StoredBatch};

/// The batches that a read has collected so far, and its limits.
pub(crate) struct ReadState {
    pub(crate) batches: Vec<FetchedBatch>,
    pub(crate) bytes: usize,
    pub(crate) max_bytes: usize,
    /// The offset that the next batch must hold.
    pub(crate) next: i64,
    /// The end offset, exclusive. Lowered to `next` to end the read.
    pub(crate) upto: i64,
    /// Read-ahead has been requested up to this offset.
    pub(crate) prefetched_upto: i64,
    /// Whether `max_bytes` also applies to the first batch.
    pub(crate) is_strict_limit: bool,
    /// Number of retries because a file was rewritten or deleted during the read.
    pub(crate) retries: u32,
    /// The current time, if the caller accepts file ranges (zero-copy) in place of bytes.
    pub(crate) zero_copy: Option<Duration>,
    /// The large frames verified in the last buffer, by position. Later reads can zero-copy them.
    pub(crate) verified_frames: Vec<(u64, VerifiedFrame)>,
}

impl ReadState {
    /// Starts a read of `range` in a log with these bounds.
    pub(crate) fn new(range: ReadRange, bounds: Bounds) -> Self {
        Self {
            batches: Vec::new(),
            bytes: 0,
            max_bytes: range.max_bytes,
            next: range.from,
            upto: range.upto.min(bounds.end),
            prefetched_upto: 0,
            is_strict_limit: range.is_strict_limit,
            retries: 0,
            zero_copy: range.zero_copy,
            verified_frames: Vec::new(),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        let enough = self.bytes >= self.max_bytes && !self.batches.is_empty();
        enough || self.next >= self.upto
    }

    /// Whether a batch of `len` bytes would exceed the byte limit.
    fn exceeds_limit(&self, len: usize) -> bool {
        let over = self.bytes.saturating_add(len) > self.max_bytes;
        over && (self.is_strict_limit || !self.batches.is_empty())
    }

    /// Whether the index alone shows that `extent` is a single batch that exceeds the byte limit.
    pub(crate) fn is_too_large(&self, extent: &Extent) -> bool {
        let batch = extent.span.saturating_sub(FRAME_HEADER_BYTES);
        // Only an extent with a single frame can be longer than `SPAN_MAX` bytes.
        u64::from(extent.span) > SPAN_MAX && self.exceeds_limit(batch as usize)
    }

    /// Adds a batch of `len` bytes. If it exceeds a limit, ends the read and returns `false`.
    pub(super) fn push(&mut self, base_offset: i64, len: usize, batch: FetchedBatch) -> bool {
        if self.exceeds_limit(len) || base_offset >= self.upto {
            self.upto = self.next;
            return false;
        }
        self.bytes = self.bytes.saturating_add(len);
        self.next = batch.last_offset().saturating_add(1);
        self.batches.push(batch);
        true
    }

    /// Adds consecutive recently verified batches as file ranges, if there are enough to justify
    /// zero-copy. Returns whether it added a batch or ended the read.
    pub(crate) fn push_ranges(
        &mut self,
        log: LogId,
        handle: &OpenFile,
        extents: &[Extent],
    ) -> bool {
        let before = (self.batches.len(), self.upto);
        let zero_copy = self.can_zero_copy(log, handle, extents);
        for extent in extents.iter().take_while(|_| zero_copy) {
            let is_next = (extent.base..=extent.last).contains(&self.next);
            if self.is_full() || !is_next || extent.last >= self.upto {
                break;
            }
            let verified = self
                .zero_copy
                .and_then(|now| handle.verified_range(log, extent, now));
            let Some(range) = verified else {
                break;
            };
            let last_offset = extent.last;
            let batch = FetchedBatch::File { range, last_offset };
            if !self.push(extent.base, batch_len(extent), batch) {
                break;
            }
        }
        before != (self.batches.len(), self.upto)
    }

    /// Whether `extents` starts with [`ZERO_COPY_RUN_MIN`] bytes or more that can be sent without a
    /// read.
    pub(crate) fn can_zero_copy(&self, log: LogId, handle: &OpenFile, extents: &[Extent]) -> bool {
        let Some(now) = self.zero_copy else {
            return false;
        };
        let budget = self.max_bytes.saturating_sub(self.bytes);
        let mut run_bytes = 0_usize;
        for extent in extents {
            let new_total = run_bytes.saturating_add(batch_len(extent));
            let fits = run_bytes == 0 || new_total <= budget;
            let in_limits = fits && extent.last < self.upto;
            if !in_limits || handle.verified_range(log, extent, now).is_none() {
                return false;
            }
            run_bytes = new_total;
            if run_bytes >= ZERO_COPY_RUN_MIN {
                return true;
            }
        }
        false
    }
}

/// Size in bytes of the batch in a single-frame extent.
fn batch_len(extent: &Extent) -> usize {
    extent.span.saturating_sub(FRAME_HEADER_BYTES) as usize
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
            let (base, len) = (batch.base_offset, batch.bytes.len());
            let added = state.push(base, len, FetchedBatch::Read(batch));
            if let Some(now) = state.zero_copy.filter(|_| added) {
                state
                    .verified_frames
                    .extend(self.verified_frame(frame_start, now));
            }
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

    /// The file position and verification record of the frame at `at`, if it suits zero-copy.
    fn verified_frame(&self, at: usize, now: Duration) -> Option<(u64, VerifiedFrame)> {
        let (frame, _) = Frame::decode(self.bytes.get(at..)?)?;
        Some((self.position + at as u64, VerifiedFrame::of(&frame, now)?))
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
        let start = at + FRAME_HEADER_LEN;
        let end = start + frame.payload_len as usize;
        if end > self.bytes.len() {
            return None;
        }
        let bytes = self.bytes.slice(start..end);
        // The frame may also cover compacted offsets before its batch, so use the batch's own base.
        let base_offset = i64::from_be_bytes(*bytes.first_chunk::<8>()?);
        Some(StoredBatch {
            bytes,
            base_offset,
            last_offset: frame.last(),
            append_ms: frame.append_ms,
        })
    }
}
