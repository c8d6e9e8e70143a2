//! The in-memory indexes that map offsets to file positions, and the file footer that stores them.
//!
//! A journal file interleaves the batches of many partition logs, each batch in its own frame. An
//! *extent* is a byte range that starts and ends with a frame of one log; frames of other logs may
//! be in between. It grows while its offsets are consecutive and it stays within [`SPAN_MAX`]
//! bytes, so a log has at most one extent per 64 KiB of a file unless its batches are larger or its
//! timestamps jump ahead.
//!
//! The footer is a frame whose payload has these parts (sizes in bytes):
//!
//! - The number of logs (4).
//! - For each log, in ID order: topic ID, partition, number of extents (4), and the extents.
//! - Each extent is: position (8), span (4), the log's own bytes (4), base offset (8), last offset
//!   (8), largest timestamp (8).
//! - A trailer, by which the footer is found from the end of the file: the footer frame's position
//!   (8) and the magic `FPFOOT02`.
//!
//! Footers with the older magic `FPFOOTER` lack the log's own bytes, so the span is used instead.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::file_header::FileId;
use super::frame::{FRAME_HEADER_BYTES, Frame, Kind};
use super::payload::{get_log, put_log};
use crate::backends::journal::read::segment_list::Segments;
use crate::backends::journal::recovery::scanner::ScannedCommit;
use crate::ids::LogId;
use crate::store::{BatchRange, Size};

/// Maximum span of an extent with more than one frame, in bytes.
pub(crate) const SPAN_MAX: u64 = 64 << 10;
/// Size of the trailer that ends a footer: its position and the magic.
pub(crate) const TRAILER_LEN: usize = 16;

/// A batch whose timestamp is more than this far ahead starts a new extent, because retention
/// deletes only whole extents.
const JUMP_MAX_MS: i64 = 600_000;

const FOOTER_MAGIC: &[u8; 8] = b"FPFOOT02";
const OLD_FOOTER_MAGIC: &[u8; 8] = b"FPFOOTER";
const EXTENT_LEN: usize = 40;
const OLD_EXTENT_LEN: usize = 36;

/// A byte range of a file that holds consecutive batches of one log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The position of the first frame.
    pub(crate) position: u64,
    /// Bytes from `position` to the end of the last frame, including frames of other logs.
    pub(crate) span: u32,
    /// Bytes of this log's frames only.
    pub(crate) bytes: u32,
    /// First offset.
    pub(crate) base: i64,
    /// Last offset.
    pub(crate) last: i64,
    /// Largest timestamp in ms. A batch without a timestamp contributes its append time.
    pub(crate) max_timestamp: i64,
}

impl Extent {
    /// The extent of one append frame.
    pub(crate) fn of(frame: &Frame, position: u64) -> Self {
        let len = FRAME_HEADER_BYTES.saturating_add(frame.payload_len);
        Self {
            position,
            span: len,
            bytes: len,
            base: frame.base,
            last: frame.last(),
            max_timestamp: match frame.max_timestamp {
                ..0 => frame.append_ms,
                time => time,
            },
        }
    }

    /// The position after the last frame.
    pub(crate) fn end(&self) -> u64 {
        self.position.saturating_add(u64::from(self.span))
    }

    /// An upper bound on the size of its batches, which is exact for a single one.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.bytes.saturating_sub(FRAME_HEADER_BYTES) as usize
    }

    /// Whether it is known to be a single batch of more than `bytes`.
    pub(crate) fn is_batch_over(&self, bytes: usize) -> bool {
        u64::from(self.span) > SPAN_MAX && self.batch_bytes() > bytes
    }

    /// Extends `range` to cover this extent, if the extent starts inside it or at most `gap` bytes
    /// after it. Returns the number of bytes added.
    pub(crate) fn extend_range(&self, range: &mut Range<u64>, gap: u64) -> Option<u64> {
        let near = (range.start..=range.end.saturating_add(gap)).contains(&self.position);
        let added = near.then(|| self.end().saturating_sub(range.end))?;
        range.end += added;
        Some(added)
    }

    /// The extent's offsets, size and timestamp, for retention decisions.
    pub(crate) fn batch_range(&self) -> BatchRange {
        BatchRange {
            base: self.base,
            last: self.last,
            bytes: u64::from(self.bytes),
            max_timestamp: self.max_timestamp,
        }
    }

    /// Merges `next` into this extent if its offsets are consecutive and the limits allow it.
    fn try_merge(&mut self, next: &Self) -> bool {
        let span = next.end().saturating_sub(self.position);
        let time_jumped = next.max_timestamp.saturating_sub(self.max_timestamp) > JUMP_MAX_MS;
        if next.base != self.last.saturating_add(1) || span > SPAN_MAX || time_jumped {
            return false;
        }
        self.span = u32::try_from(span).unwrap_or(u32::MAX);
        self.bytes = self.bytes.saturating_add(next.bytes);
        self.last = next.last;
        self.max_timestamp = self.max_timestamp.max(next.max_timestamp);
        true
    }
}

/// Appends `extent`, merging it with the last one if possible.
pub(crate) fn push(extents: &mut Vec<Extent>, extent: Extent) {
    let merged = extents
        .last_mut()
        .is_some_and(|last| last.try_merge(&extent));
    if !merged {
        extents.push(extent);
    }
}

/// The index of one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FileIndex {
    /// Extents per log, in order of position.
    pub(crate) logs: BTreeMap<LogId, Vec<Extent>>,
}

impl FileIndex {
    /// Indexes an append frame.
    pub(crate) fn add(&mut self, frame: &Frame, position: u64) {
        let extents = self.logs.entry(frame.log).or_default();
        push(extents, Extent::of(frame, position));
    }

    /// Indexes a group commit. A delete frame drops the earlier extents of its log.
    pub(crate) fn add_commit(&mut self, commit: &ScannedCommit) {
        for scanned in &commit.frames {
            match scanned.frame.kind {
                Kind::Append => self.add(&scanned.frame, scanned.position),
                Kind::Delete => drop(self.logs.remove(&scanned.frame.log)),
                _ => {}
            }
        }
    }

    /// The total number of extents over all logs.
    pub(crate) fn extent_count(&self) -> usize {
        self.logs.values().map(Vec::len).sum()
    }

    /// The payload of the footer frame at `position`.
    pub(crate) fn encode_footer(&self, position: u64) -> Bytes {
        // Each log takes 24 bytes for its ID and extent count, and the log count takes 4.
        let len = self.logs.len() * 24 + self.extent_count() * EXTENT_LEN + 4 + TRAILER_LEN;
        let mut out = BytesMut::with_capacity(len);
        self.encode(&mut out);
        out.put_u64(position);
        out.put_slice(FOOTER_MAGIC);
        out.freeze()
    }

    /// Appends the index to `out`, without the trailer.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32(u32::try_from(self.logs.len()).unwrap_or(u32::MAX));
        for (log, extents) in &self.logs {
            put_log(out, *log);
            out.put_u32(u32::try_from(extents.len()).unwrap_or(u32::MAX));
            for extent in extents {
                out.put_u64(extent.position);
                out.put_u32(extent.span);
                out.put_u32(extent.bytes);
                out.put_i64(extent.base);
                out.put_i64(extent.last);
                out.put_i64(extent.max_timestamp);
            }
        }
    }

    /// Decodes a footer frame's payload. The caller must have verified the frame's checksum.
    pub(crate) fn decode_footer(payload: &[u8]) -> Option<Self> {
        let body = payload.len().checked_sub(TRAILER_LEN)?;
        let old_format = payload.ends_with(OLD_FOOTER_MAGIC);
        Self::decode_version(&payload[..body], old_format)
    }

    /// Decodes an index that fills `bytes` exactly. Allocation is bounded by the input's size.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::decode_version(bytes, false)
    }

    fn decode_version(mut bytes: &[u8], old_format: bool) -> Option<Self> {
        let len = if old_format {
            OLD_EXTENT_LEN
        } else {
            EXTENT_LEN
        };
        let mut logs = BTreeMap::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            let log = get_log(&mut bytes)?;
            let count = bytes.try_get_u32().ok()? as usize;
            if bytes.len() / len < count {
                return None;
            }
            let extents = (0..count).map(|_| get_extent(&mut bytes, old_format));
            logs.insert(log, extents.collect::<Option<Vec<Extent>>>()?);
        }
        bytes.is_empty().then_some(Self { logs })
    }
}

fn get_extent(bytes: &mut &[u8], old_format: bool) -> Option<Extent> {
    let position = bytes.try_get_u64().ok()?;
    let span = bytes.try_get_u32().ok()?;
    Some(Extent {
        position,
        span,
        bytes: if old_format {
            span
        } else {
            bytes.try_get_u32().ok()?
        },
        base: bytes.try_get_i64().ok()?,
        last: bytes.try_get_i64().ok()?,
        max_timestamp: bytes.try_get_i64().ok()?,
    })
}

/// The footer frame's position, if the file's last [`TRAILER_LEN`] bytes are a valid trailer.
pub(crate) fn footer_position(trailer: &[u8]) -> Option<u64> {
    let (mut position, magic) = trailer.split_last_chunk::<8>()?;
    let known = magic == FOOTER_MAGIC || magic == OLD_FOOTER_MAGIC;
    position.try_get_u64().ok().filter(|_| known)
}

/// A summary of one log's batches in one closed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The file.
    pub(crate) file: FileId,
    /// The log's first offset in the file.
    pub(crate) base: i64,
    /// The log's last offset in the file.
    pub(crate) last: i64,
    /// The largest timestamp, in ms.
    pub(crate) max_timestamp: i64,
    /// Total bytes of the log's frames in the file.
    pub(crate) bytes: u64,
}

impl Segment {
    /// Estimates the bytes at or after offset `start`, in proportion to the offsets.
    pub(crate) fn bytes_from(&self, start: i64) -> u64 {
        if start <= self.base {
            return self.bytes;
        }
        let count = |from: i64| u128::try_from(self.last.saturating_sub(from) + 1).unwrap_or(0);
        let share = u128::from(self.bytes) * count(start) / count(self.base).max(1);
        u64::try_from(share).unwrap_or(self.bytes)
    }

    /// The summary of `extents` of `file`; `None` when there are none.
    pub(crate) fn of(file: FileId, extents: &[Extent]) -> Option<Self> {
        Some(Self {
            file,
            base: extents.first()?.base,
            last: extents.last()?.last,
            max_timestamp: extents.iter().map(|e| e.max_timestamp).max()?,
            bytes: extents.iter().map(|e| u64::from(e.bytes)).sum(),
        })
    }
}

/// The index of one log: summaries for closed files, and extents for the active file.
#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    /// One summary per closed file, in offset order.
    pub(crate) segments: Segments,
    /// Extents in the active file, which is the one being written.
    pub(crate) active: Vec<Extent>,
    /// The active file, or `None` while it holds no batch of this log.
    pub(crate) active_file: Option<FileId>,
}

/// The file in which a search by offset or timestamp continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    /// In a closed file.
    Closed(Segment),
    /// In the active file, with the extents from the matching one on.
    Active(FileId, Vec<Extent>),
}

impl LogIndex {
    /// Locates the batch that contains `offset`, or else the next one. Copies at most `max`
    /// extents.
    pub(crate) fn locate(&self, offset: i64, max: usize) -> Option<Location> {
        if let Some(segment) = self.segments.at_offset(offset).next() {
            return Some(Location::Closed(segment));
        }
        let extents = from_offset(&self.active, offset);
        let limited = &extents[..extents.len().min(max)];
        let file = self.active_file.filter(|_| !limited.is_empty())?;
        Some(Location::Active(file, limited.to_vec()))
    }

    /// The first location at or after `offset` that may hold a timestamp of at least `time`.
    pub(crate) fn locate_time(&self, offset: i64, time: i64) -> Option<Location> {
        let mut segments = self.segments.at_offset(offset);
        if let Some(segment) = segments.find(|s| s.max_timestamp >= time) {
            return Some(Location::Closed(segment));
        }
        let extents = from_offset(&self.active, offset);
        let found = extents.iter().find(|e| e.max_timestamp >= time)?;
        Some(Location::Active(self.active_file?, vec![*found]))
    }

    /// Indexes an append frame of the active file `file`.
    pub(crate) fn add(&mut self, file: FileId, frame: &Frame, position: u64) {
        self.active_file = Some(file);
        push(&mut self.active, Extent::of(frame, position));
    }

    /// Summarizes the active file when it is closed. Returns whether it holds batches of this log.
    pub(crate) fn close_active(&mut self) -> bool {
        let extents = std::mem::take(&mut self.active);
        let file = self.active_file.take();
        match file.and_then(|file| Segment::of(file, &extents)) {
            Some(segment) => {
                self.segments.push(segment);
                true
            }
            None => false,
        }
    }

    /// Drops the entries that end before `start`. Returns the closed files that the log no longer
    /// needs.
    pub(crate) fn drop_below(&mut self, start: i64) -> Vec<FileId> {
        let files = self.segments.drop_below(start);
        let obsolete = self.active.partition_point(|e| e.last < start);
        self.active.drain(..obsolete);
        files
    }

    /// During a roll, a closed file may still be the active file of some logs.
    pub(crate) fn uses(&self, id: FileId) -> bool {
        self.active_file == Some(id) || self.has(id)
    }

    /// Whether the closed file `id` holds batches of this log.
    pub(crate) fn has(&self, id: FileId) -> bool {
        self.segment(id).is_some()
    }

    /// The log's segment in the closed file `id`. Relies on file order matching offset order.
    pub(crate) fn segment(&self, id: FileId) -> Option<Segment> {
        self.segments.in_file(id)
    }

    /// Records that the consecutive `files` were merged into the first, by replacing their segments
    /// with `merged`. Does nothing unless the last of those segments ends at the same offset as
    /// `merged`. Returns the files of the replaced segments.
    pub(crate) fn merge(&mut self, files: &[FileId], merged: Segment) -> Vec<FileId> {
        let mut replaced = Vec::new();
        let is_merged = |segment: &Segment| files.contains(&segment.file);
        self.segments.edit(|segments| {
            let last = segments.iter().rev().find(|segment| is_merged(segment));
            if last.is_some_and(|last| last.last == merged.last) {
                let first = segments.iter().position(is_merged).unwrap_or(0);
                replaced.extend(
                    segments
                        .extract_if(.., |it| is_merged(it))
                        .map(|it| it.file),
                );
                segments.insert(first, merged);
            }
        });
        replaced
    }

    /// Lists the log from offset `from` on: one range per closed file, and one per extent of the
    /// active file.
    pub(crate) fn coarse_ranges(&self, from: i64) -> Vec<BatchRange> {
        let segments = self.segments.at_offset(from).map(|segment| BatchRange {
            base: segment.base,
            last: segment.last,
            bytes: segment.bytes,
            max_timestamp: segment.max_timestamp,
        });
        let active = from_offset(&self.active, from).iter();
        segments.chain(active.map(Extent::batch_range)).collect()
    }

    /// Estimates the log's size from offset `start` on.
    pub(crate) fn bytes_from(&self, start: i64) -> u64 {
        let segments = self
            .segments
            .iter()
            .map(|segment| segment.bytes_from(start));
        let active = from_offset(&self.active, start).iter();
        segments.sum::<u64>() + active.map(|extent| u64::from(extent.bytes)).sum::<u64>()
    }

    /// The log's size from `start` on, without I/O. If `start` is in the middle of a closed file,
    /// counting begins after that file, because only its index has the exact size.
    pub(crate) fn size_from(&self, start: i64) -> Size {
        let partial = self.segments.iter().take_while(|it| it.base < start).last();
        let from = partial.map_or(start, |partial| start.max(partial.last.saturating_add(1)));
        let whole = self.segments.iter().filter(|segment| segment.base >= from);
        let active = from_offset(&self.active, from).iter();
        let bytes = whole.map(|segment| segment.bytes).sum::<u64>()
            + active.map(|extent| u64::from(extent.bytes)).sum::<u64>();
        Size { bytes, from }
    }

    /// Drops segments whose batches an earlier file also holds. This happens if the process stopped
    /// after merging files and before deleting the originals.
    pub(crate) fn drop_merged(&mut self) {
        let mut end = None;
        let is_new = |segment: &Segment| {
            let extends = end.is_none_or(|end| segment.last > end);
            end = end.max(Some(segment.last));
            extends
        };
        self.segments.edit(|segments| segments.retain(is_new));
    }

    /// The first offset in `start..end` that the index does not cover, if any.
    pub(crate) fn first_gap(&self, start: i64, end: i64) -> Option<i64> {
        let segments = self.segments.iter().map(|s| (s.base, s.last));
        let active = self.active.iter().map(|e| (e.base, e.last));
        let mut next = start;
        for (base, last) in segments.chain(active) {
            if base > next {
                break;
            }
            next = next.max(last.saturating_add(1));
        }
        (next < end).then_some(next)
    }
}

/// The extents from the first one that ends at or after `offset`.
pub(crate) fn from_offset(extents: &[Extent], offset: i64) -> &[Extent] {
    &extents[extents.partition_point(|e| e.last < offset)..]
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn extent(position: u64, span: u32, base: i64, last: i64) -> Extent {
        Extent {
            position,
            span,
            bytes: span,
            base,
            last,
            max_timestamp: base,
        }
    }

    #[test]
    fn only_consecutive_extents_within_64_kib_are_merged() {
        let mut extents = Vec::new();
        push(&mut extents, extent(64, 1000, 0, 9));
        push(&mut extents, extent(2000, 1000, 10, 19));
        assert_eq!(
            extents,
            [Extent {
                max_timestamp: 10,
                bytes: 2000,
                ..extent(64, 2936, 0, 19)
            }]
        );
        push(&mut extents, extent(4000, 1000, 21, 21));
        push(&mut extents, extent(4000 + 65_000, 1000, 22, 22));
        assert_eq!(extents.len(), 3);
        let later = Extent {
            max_timestamp: 23 + JUMP_MAX_MS,
            ..extent(70_000, 1000, 23, 23)
        };
        push(&mut extents, later);
        assert_eq!(extents.len(), 4);
        push(&mut extents, extent(71_000, 1000, 24, 24));
        assert_eq!(extents.len(), 4);
    }

    #[test]
    fn old_footer_format_is_decoded() {
        let log = LogId {
            topic: Uuid::from_u128(7),
            partition: 3,
        };
        let mut old = BytesMut::new();
        old.put_u32(1);
        put_log(&mut old, log);
        old.put_u32(1);
        old.put_u64(64);
        old.put_u32(100);
        for number in [5, 9, 5] {
            old.put_i64(number);
        }
        old.put_u64(777);
        old.put_slice(b"FPFOOTER");
        let index = FileIndex::decode_footer(&old).unwrap();
        assert_eq!(index.logs[&log], [extent(64, 100, 5, 9)]);
        assert_eq!(footer_position(&old[old.len() - TRAILER_LEN..]), Some(777));
    }

    #[test]
    fn size_excludes_a_partly_trimmed_segment() {
        let mut index = LogIndex {
            active: vec![extent(64, 10, 10, 19)],
            active_file: None,
            ..LogIndex::default()
        };
        index.segments.push(Segment {
            bytes: 1000,
            ..Segment::of(file(), &[extent(64, 10, 0, 9)]).unwrap()
        });
        let size = |start| {
            let size = index.size_from(start);
            (size.from, size.bytes)
        };
        assert_eq!(size(0), (0, 1010));
        // A start offset in the middle of the closed file excludes that file.
        assert_eq!(size(5), (10, 10));
        assert_eq!(size(10), (10, 10));
        assert_eq!(size(20), (20, 0));
    }

    fn file() -> FileId {
        FileId {
            shard: crate::ids::ShardId(0),
            epoch: crate::ids::OwnerEpoch::single(1),
            seq: 0,
        }
    }

    #[test]
    fn footer_round_trips_and_invalid_bytes_are_rejected() {
        let mut index = FileIndex::default();
        let log = |partition| LogId {
            topic: Uuid::from_u128(7),
            partition,
        };
        index.logs.insert(log(0), vec![extent(64, 100, 0, 4)]);
        index.logs.insert(
            log(1),
            vec![extent(164, 100, 5, 9), extent(1 << 20, 9, 10, 10)],
        );
        let footer = index.encode_footer(777);
        assert_eq!(FileIndex::decode_footer(&footer), Some(index));
        assert_eq!(
            footer_position(&footer[footer.len() - TRAILER_LEN..]),
            Some(777)
        );
        for len in 0..footer.len() - 1 {
            assert_eq!(FileIndex::decode_footer(&footer[..len]), None, "{len}");
        }
        assert_eq!(FileIndex::decode(&[0xff; 64]), None);
    }

    #[test]
    fn merge_replaces_segments_with_one_in_the_first_file() {
        let segment = |seq, base, last| Segment {
            file: FileId { seq, ..file() },
            ..Segment::of(file(), &[extent(64, 10, base, last)]).unwrap()
        };
        let files = [1, 2, 3].map(|seq| FileId { seq, ..file() });
        let segments = |index: &LogIndex| index.segments.iter().collect::<Vec<_>>();
        let index = |segments: &[Segment]| {
            let mut index = LogIndex::default();
            index.segments.edit(|all| all.extend(segments));
            index
        };
        let all = [
            segment(0, 0, 4),
            segment(1, 5, 9),
            segment(3, 10, 14),
            segment(4, 15, 19),
        ];
        let merged = segment(1, 5, 14);
        let mut found = index(&all);
        found.merge(&files, merged);
        assert_eq!(segments(&found), [all[0], merged, all[3]]);
        // The log has no segment in the first file, or in any of them.
        let mut found = index(&all[2..]);
        found.merge(&files, segment(1, 10, 14));
        assert_eq!(segments(&found), [segment(1, 10, 14), all[3]]);
        let mut found = index(&all[3..]);
        found.merge(&files, merged);
        assert_eq!(segments(&found), [all[3]]);
        // The files hold more batches than were merged.
        let mut found = index(&all);
        found.merge(&files, segment(1, 5, 13));
        assert_eq!(segments(&found), all);
        // The process stopped before it deleted the merged files.
        let mut found = index(&[all[0], merged, all[2], all[3]]);
        found.drop_merged();
        assert_eq!(segments(&found), [all[0], merged, all[3]]);
    }

    #[test]
    fn a_gap_is_the_first_offset_in_no_extent() {
        let index = LogIndex {
            active: vec![extent(64, 10, 0, 9), extent(74, 10, 12, 19)],
            ..LogIndex::default()
        };
        assert_eq!(index.first_gap(0, 20), Some(10));
        assert_eq!(index.first_gap(12, 20), None);
        assert_eq!(index.first_gap(5, 10), None);
        assert_eq!(index.first_gap(15, 25), Some(20));
        assert_eq!(index.first_gap(20, 20), None);
    }
}
