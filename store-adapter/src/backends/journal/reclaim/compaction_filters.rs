//! Applies each partition log's [`CompactionFilter`] to a journal file as it is rewritten. The file
//! stores each batch in a frame, whose header has its own offset range.
//!
//! A log's frames cover its offsets without gaps, even after batches are removed: the next
//! surviving frame is extended back over the removed offsets. If no filtered batch follows in the
//! file, the last removed batch stays as a *filler*, with no producer and no records. Reads and gap
//! checks therefore find exactly one frame for every offset.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::copy_frames::{FrameSink, copy_live_frames};
use super::read_windows::Window;
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::format::frame::Frame;
use crate::ids::LogId;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::store::{CompactionFilter, Retained, StoredBatch};

/// One log's filter and its progress through the file.
#[derive(Debug)]
struct LogFilter {
    filter: Arc<dyn CompactionFilter>,
    /// Batches that end at or after this offset are copied unfiltered. With `None`, transactional
    /// batches are, because the last stable offset may be at any of them.
    upto: Option<i64>,
    /// A frame that covers the current run of removed batches, and the last one's header.
    removed_run: Option<(Frame, BatchHeader)>,
    bytes_before: u64,
    bytes_after: u64,
    changed: bool,
}

/// The filters for one file, by log.
#[derive(Debug, Default)]
pub(super) struct LogFilters(BTreeMap<LogId, LogFilter>);

impl LogFilters {
    /// Builds the set from each log's filter and the offset at which filtering stops.
    pub(super) fn of(
        logs: impl Iterator<Item = (LogId, Arc<dyn CompactionFilter>, Option<i64>)>,
    ) -> Self {
        let filters = logs.map(|(log, filter, upto)| (log, LogFilter::new(filter, upto)));
        Self(filters.collect())
    }

    /// Filters one chunk of input into `out`. Fails with the ID of a file that does not match its
    /// index.
    pub(super) fn apply(
        &mut self,
        window: Window<'_>,
        out: &mut dyn FrameSink,
    ) -> Result<(), FileId> {
        for (live, extent, bytes) in window.extents {
            let log_filter = self.0.get_mut(&live.log);
            let mut sink = FilteringSink {
                filter: log_filter,
                out,
            };
            copy_live_frames(&bytes, extent, live, &mut sink).ok_or(live.file)?;
        }
        Ok(())
    }

    /// Ends the file: writes a filler for each log whose last batches were removed.
    pub(super) fn finish(&mut self, out: &mut dyn FrameSink) {
        for log_filter in self.0.values_mut() {
            log_filter.write_filler(out);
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

    /// Whether every filter's compaction should continue (`stands`).
    pub(super) fn none_cancelled(&self) -> bool {
        self.0.values().all(|log_filter| log_filter.filter.stands())
    }

    /// Whether any filter has removed or changed a batch so far.
    pub(super) fn any_changed(&self) -> bool {
        self.0.values().any(|log_filter| log_filter.changed)
    }

    /// Each log with its bytes before and after filtering.
    pub(super) fn bytes(&self) -> impl Iterator<Item = (LogId, u64, u64)> {
        let filters = self.0.iter();
        filters.map(|(log, log_filter)| (*log, log_filter.bytes_before, log_filter.bytes_after))
    }
}

/// Passes one log's frames to `out`, through the log's filter if it has one.
struct FilteringSink<'a> {
    filter: Option<&'a mut LogFilter>,
    out: &'a mut dyn FrameSink,
}

impl FrameSink for FilteringSink<'_> {
    fn accept(&mut self, frame: &Frame, batch: &Bytes) {
        match &mut self.filter {
            Some(log_filter) => log_filter.apply(frame, batch, self.out),
            None => self.out.accept(frame, batch),
        }
    }
}

impl LogFilter {
    fn new(filter: Arc<dyn CompactionFilter>, upto: Option<i64>) -> Self {
        Self {
            filter,
            upto,
            removed_run: None,
            bytes_before: 0,
            bytes_after: 0,
            changed: false,
        }
    }

    fn apply(&mut self, frame: &Frame, batch: &Bytes, out: &mut dyn FrameSink) {
        let header = BatchHeader::read(batch).ok();
        let is_filtered = |header: &BatchHeader| match self.upto {
            Some(upto) => frame.last() < upto,
            None => !header.is_transactional(),
        };
        let Some(header) = header.filter(is_filtered) else {
            // End the removed range here: a read that is limited to this offset must still reach
            // it.
            self.write_filler(out);
            out.accept(frame, batch);
            return;
        };
        self.bytes_before += frame.len();
        let stored = StoredBatch {
            bytes: batch.clone(),
            base_offset: header.base_offset,
            last_offset: frame.last(),
            append_ms: frame.append_ms,
        };
        // `sift` returns the part of the batch to keep.
        match self.filter.sift(&stored) {
            Retained::Whole => {
                self.bytes_after += frame.len();
                self.put(frame, batch, out);
            }
            Retained::Batch(retained) => {
                self.changed = true;
                let frame = resized(frame, &retained);
                self.bytes_after += frame.len();
                self.put(&frame, &retained, out);
            }
            Retained::Nothing => {
                self.removed_run = Some((self.cover_removed(frame, out), header));
            }
        }
    }

    /// Writes a frame, extended over the removed batches before it.
    fn put(&mut self, frame: &Frame, batch: &Bytes, out: &mut dyn FrameSink) {
        let frame = self.cover_removed(frame, out);
        out.accept(&frame, batch);
    }

    /// Extends `frame` over the removed batches before it, or writes a filler for them if the
    /// offset delta would overflow `u32`.
    fn cover_removed(&mut self, frame: &Frame, out: &mut dyn FrameSink) -> Frame {
        let Some((Frame { base, .. }, _)) = self.removed_run else {
            return *frame;
        };
        let Ok(last_delta) = u32::try_from(frame.last().saturating_sub(base)) else {
            self.write_filler(out);
            return *frame;
        };
        self.removed_run = None;
        self.changed = true;
        Frame {
            base,
            last_delta,
            ..*frame
        }
    }

    /// Ends a run of removed batches with a filler, which is its last batch without records.
    fn write_filler(&mut self, out: &mut dyn FrameSink) {
        let Some((frame, header)) = self.removed_run.take() else {
            return;
        };
        let empty_batch = filler(&header);
        // Replacing a filler with the same filler is no change.
        self.changed |= BatchHeader::read(&empty_batch) != Ok(header);
        let filler_frame = resized(&frame, &empty_batch);
        self.bytes_after += filler_frame.len();
        out.accept(&filler_frame, &empty_batch);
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
    use crate::backends::journal::format::frame::{Kind, NO_LOG};
    use crate::record::batch::Batch;

    #[derive(Debug)]
    struct OnlyTransactions;

    impl CompactionFilter for OnlyTransactions {
        fn sift(&self, batch: &StoredBatch) -> Retained {
            let stays = BatchHeader::read(&batch.bytes).unwrap().is_transactional();
            if stays {
                Retained::Whole
            } else {
                Retained::Nothing
            }
        }
    }

    impl FrameSink for Vec<(i64, i64)> {
        fn accept(&mut self, frame: &Frame, _batch: &Bytes) {
            self.push((frame.base, frame.last()));
        }
    }

    /// Filters frames given as (offset count, attributes), and returns the output's offset ranges.
    fn filtered_ranges(upto: Option<i64>, frames: &[(u32, i16)]) -> Vec<(i64, i64)> {
        let mut log_filter = LogFilter::new(Arc::new(OnlyTransactions), upto);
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
            log_filter.apply(&frame, Batch::assemble(header, &[]).bytes(), &mut out);
            base = frame.last() + 1;
        }
        log_filter.write_filler(&mut out);
        out
    }

    #[test]
    fn offset_delta_overflow_leaves_no_gap() {
        let frames = [(1_000_000_000, 0), (3_500_000_000, 0), (5, 0)];
        let expected = [(0, 999_999_999), (1_000_000_000, 4_500_000_004)];
        assert_eq!(filtered_ranges(Some(i64::MAX), &frames), expected);
    }

    #[test]
    fn removed_range_never_extends_into_a_possibly_open_transaction() {
        let frames = [(5, 0), (5, 0), (1, 0x10)];
        assert_eq!(filtered_ranges(None, &frames), [(0, 9), (10, 10)]);
        assert_eq!(filtered_ranges(Some(11), &frames), [(0, 10)]);
    }
}
