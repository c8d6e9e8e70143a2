//! Applies compaction filters ([`Sieve`]) to the frames of a journal file as it is rewritten.
//!
//! A log's frames cover its offsets without gaps, even after batches are removed: the next
//! surviving frame is extended back over the removed offsets. If no filtered batch follows in the
//! file, the last removed batch stays as a *filler*, with no producer and no records. Reads and gap
//! checks therefore find exactly one frame for every offset.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::copying::{Taker, each_needed};
use super::file::FileId;
use super::frame::Frame;
use super::windows::Window;
use crate::ids::LogId;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::store::{Left, Sieve, StoredBatch};

/// One log's filter and its progress through the file.
#[derive(Debug)]
struct Sifter {
    sieve: Arc<dyn Sieve>,
    /// Batches that end at or after this offset are copied unfiltered. With `None`, transactional
    /// batches are, because the last stable offset may be at any of them.
    upto: Option<i64>,
    /// A frame that covers the current run of removed batches, and the last one's header.
    gone: Option<(Frame, BatchHeader)>,
    bytes_before: u64,
    bytes_after: u64,
    changed: bool,
}

/// The filters for one file, by log.
#[derive(Debug, Default)]
pub(super) struct Sifters(BTreeMap<LogId, Sifter>);

impl Sifters {
    /// Builds the set from each log's filter and the offset at which filtering stops.
    pub(super) fn of(logs: impl Iterator<Item = (LogId, Arc<dyn Sieve>, Option<i64>)>) -> Self {
        let sifters = logs.map(|(log, sieve, upto)| (log, Sifter::new(sieve, upto)));
        Self(sifters.collect())
    }

    /// Filters a read window into `out`. Fails with the ID of a file that does not match its index.
    pub(super) fn take(&mut self, window: Window<'_>, out: &mut dyn Taker) -> Result<(), FileId> {
        for (needed, extent, bytes) in window.extents {
            let sifter = self.0.get_mut(&needed.log);
            let mut before = Before { sifter, out };
            each_needed(&bytes, extent, needed, &mut before).ok_or(needed.file)?;
        }
        Ok(())
    }

    /// Ends the file: writes a filler for each log whose last batches were removed.
    pub(super) fn end(&mut self, out: &mut dyn Taker) {
        for sifter in self.0.values_mut() {
            sifter.end(out);
        }
    }

    /// Whether no log has a filter.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `log` has a filter.
    pub(super) fn has(&self, log: LogId) -> bool {
        self.0.contains_key(&log)
    }

    /// Whether no filter has been cancelled.
    pub(super) fn stand(&self) -> bool {
        self.0.values().all(|sifter| sifter.sieve.stands())
    }

    /// Whether any filter has removed or changed a batch so far.
    pub(super) fn change_something(&self) -> bool {
        self.0.values().any(|sifter| sifter.changed)
    }

    /// Each log with its bytes before and after filtering.
    pub(super) fn bytes(&self) -> impl Iterator<Item = (LogId, u64, u64)> {
        let sifters = self.0.iter();
        sifters.map(|(log, sifter)| (*log, sifter.bytes_before, sifter.bytes_after))
    }
}

/// Passes one log's frames to `out`, through the log's filter if it has one.
struct Before<'a> {
    sifter: Option<&'a mut Sifter>,
    out: &'a mut dyn Taker,
}

impl Taker for Before<'_> {
    fn take(&mut self, frame: &Frame, batch: &Bytes) {
        match &mut self.sifter {
            Some(sifter) => sifter.take(frame, batch, self.out),
            None => self.out.take(frame, batch),
        }
    }
}

impl Sifter {
    fn new(sieve: Arc<dyn Sieve>, upto: Option<i64>) -> Self {
        Self {
            sieve,
            upto,
            gone: None,
            bytes_before: 0,
            bytes_after: 0,
            changed: false,
        }
    }

    fn take(&mut self, frame: &Frame, batch: &Bytes, out: &mut dyn Taker) {
        let header = BatchHeader::read(batch).ok();
        let is_sifted = |header: &BatchHeader| match self.upto {
            Some(upto) => frame.last() < upto,
            None => !header.is_transactional(),
        };
        let Some(header) = header.filter(is_sifted) else {
            // End the removed range here: a read that is limited to this offset must still reach
            // it.
            self.end(out);
            out.take(frame, batch);
            return;
        };
        self.bytes_before += frame.len();
        let stored = StoredBatch {
            bytes: batch.clone(),
            base_offset: header.base_offset,
            last_offset: frame.last(),
            append_ms: frame.append_ms,
        };
        match self.sieve.sift(&stored) {
            Left::Whole => {
                self.bytes_after += frame.len();
                self.put(frame, batch, out);
            }
            Left::Batch(left) => {
                self.changed = true;
                let frame = resized(frame, &left);
                self.bytes_after += frame.len();
                self.put(&frame, &left, out);
            }
            Left::Nothing => {
                self.gone = Some((self.widened(frame, out), header));
            }
        }
    }

    /// Writes a frame, extended over the removed batches before it.
    fn put(&mut self, frame: &Frame, batch: &Bytes, out: &mut dyn Taker) {
        let frame = self.widened(frame, out);
        out.take(&frame, batch);
    }

    /// Extends `frame` over the removed batches before it, or writes a filler for them if the
    /// offset delta would overflow `u32`.
    fn widened(&mut self, frame: &Frame, out: &mut dyn Taker) -> Frame {
        let Some((Frame { base, .. }, _)) = self.gone else {
            return *frame;
        };
        let Ok(last_delta) = u32::try_from(frame.last().saturating_sub(base)) else {
            self.end(out);
            return *frame;
        };
        self.gone = None;
        self.changed = true;
        Frame {
            base,
            last_delta,
            ..*frame
        }
    }

    /// Ends a run of removed batches with a filler, which is its last batch without records.
    fn end(&mut self, out: &mut dyn Taker) {
        let Some((frame, header)) = self.gone.take() else {
            return;
        };
        let left = filler(&header);
        self.changed |= BatchHeader::read(&left) != Ok(header);
        let whole = resized(&frame, &left);
        self.bytes_after += whole.len();
        out.take(&whole, &left);
    }
}

/// Updates the frame's length and timestamp for a replacement batch.
fn resized(frame: &Frame, batch: &Bytes) -> Frame {
    let time = BatchHeader::read(batch).map(|header| header.max_timestamp);
    Frame {
        payload_len: u32::try_from(batch.len()).unwrap_or(u32::MAX),
        max_timestamp: time.unwrap_or(frame.max_timestamp),
        ..*frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backends::journal::frame::{Kind, NO_LOG};
    use crate::record::batch::Batch;

    #[derive(Debug)]
    struct OnlyTransactions;

    impl Sieve for OnlyTransactions {
        fn sift(&self, batch: &StoredBatch) -> Left {
            let stays = BatchHeader::read(&batch.bytes).unwrap().is_transactional();
            if stays { Left::Whole } else { Left::Nothing }
        }
    }

    impl Taker for Vec<(i64, i64)> {
        fn take(&mut self, frame: &Frame, _batch: &Bytes) {
            self.push((frame.base, frame.last()));
        }
    }

    /// Filters frames given as (offset count, attributes), and returns the output's offset ranges.
    fn left(upto: Option<i64>, frames: &[(u32, i16)]) -> Vec<(i64, i64)> {
        let mut sifter = Sifter::new(Arc::new(OnlyTransactions), upto);
        let (mut out, mut base) = (Vec::new(), 0);
        for &(offsets, attributes) in frames {
            let frame = Frame {
                base,
                last_delta: offsets - 1,
                ..Frame::new(Kind::Append, NO_LOG)
            };
            let header = BatchHeader {
                base_offset: frame.last(),
                attributes,
                ..crate::record::samples::header(1)
            };
            sifter.take(&frame, Batch::assemble(header, &[]).bytes(), &mut out);
            base = frame.last() + 1;
        }
        sifter.end(&mut out);
        out
    }

    #[test]
    fn more_offsets_than_one_frame_answers_for_leave_no_hole() {
        let frames = [(1_000_000_000, 0), (3_500_000_000, 0), (5, 0)];
        let expected = [(0, 999_999_999), (1_000_000_000, 4_500_000_004)];
        assert_eq!(left(Some(i64::MAX), &frames), expected);
    }

    #[test]
    fn no_gap_reaches_into_a_transaction_that_may_be_open() {
        let frames = [(5, 0), (5, 0), (1, 0x10)];
        assert_eq!(left(None, &frames), [(0, 9), (10, 10)]);
        assert_eq!(left(Some(11), &frames), [(0, 10)]);
    }
}
