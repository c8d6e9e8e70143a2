//! The copy step of rewriting a journal file without its obsolete batches. Each batch is in a frame
//! whose checksum depends on its position, so live frames are verified and then encoded again.

use bytes::{BufMut, Bytes, BytesMut};

use crate::backends::journal::files::{JournalFiles, path, read_footer};
use crate::backends::journal::format::extents::{Extent, FileIndex};
use crate::backends::journal::format::file_header::{FILE_HEADER_LEN, FileHeader, FileId, Seed};
use crate::backends::journal::format::frame::{
    self, BATCH_PREFIX_LEN, Check, FRAME_HEADER_LEN, Frame, Kind, NO_LOG,
};
use crate::backends::journal::format::payload::CommitPayload;
use crate::backends::journal::write::group_commit::footer_frame;
use crate::ids::LogId;
use crate::volume::VolumeError;

/// The byte ranges (extents) of one file that hold a log's batches from its log start offset,
/// `start`, on. Frames of other logs may be in between.
#[derive(Debug)]
pub(super) struct LiveExtents {
    pub(super) log: LogId,
    pub(super) file: FileId,
    pub(super) start: i64,
    pub(super) extents: Vec<Extent>,
}

/// Total size of the live extents in bytes.
pub(super) fn total_bytes(live: &[LiveExtents]) -> u64 {
    let extents = live.iter().flat_map(|log| &log.extents);
    extents.map(|extent| u64::from(extent.bytes)).sum()
}

/// The data length of a closed file, excluding its footer.
pub(super) async fn data_len(files: &JournalFiles, id: FileId) -> Result<u64, VolumeError> {
    let Some(closed) = files.closed_file(id) else {
        let path = path(id).to_string();
        return Err(VolumeError::NotFound { path });
    };
    if !closed.has_footer {
        return Ok(closed.len);
    }
    let file = files.handle(id).await?;
    let footer = read_footer(&*file, id, closed.len).await?;
    Ok(footer.map_or(closed.len, |footer| footer.position))
}

/// A sink that receives each log's frames in offset order.
pub(super) trait FrameSink {
    /// Receives one frame; `batch` is its payload.
    fn accept(&mut self, frame: &Frame, batch: &Bytes);
}

/// Verifies an extent's live frames and passes them to `sink`. Returns `None` if the extent is
/// corrupt or does not match the index.
pub(super) fn copy_live_frames(
    bytes: &Bytes,
    extent: &Extent,
    live: &LiveExtents,
    sink: &mut dyn FrameSink,
) -> Option<()> {
    let seed = live.file.seed();
    let mut at = 0;
    let mut next_offset = None;
    while at < bytes.len() {
        let rest = bytes.get(at..)?;
        let (frame, _) = Frame::decode(rest)?;
        let len = FRAME_HEADER_LEN + frame.payload_len as usize;
        if len > rest.len() {
            return None;
        }
        if frame.kind == Kind::Append && frame.log == live.log {
            if next_offset.is_some_and(|next_offset| next_offset != frame.base) {
                return None;
            }
            if next_offset.is_none() && frame.base != extent.base {
                return None;
            }
            next_offset = Some(frame.last().saturating_add(1));
            if frame.last() >= live.start {
                let position = extent.position.saturating_add(at as u64);
                if !matches!(frame::check(seed, position, rest), Check::Valid(..)) {
                    return None;
                }
                sink.accept(&frame, &bytes.slice(at + FRAME_HEADER_LEN..at + len));
            }
        }
        at += len;
    }
    (next_offset == Some(extent.last.saturating_add(1))).then_some(())
}

/// Encodes a rewritten file, one group commit at a time.
#[derive(Debug)]
pub(super) struct FileEncoder {
    seed: Seed,
    /// File position at which `buffer` starts.
    pub(super) position: u64,
    pub(super) buffer: BytesMut,
    /// Bytes of file header at the start of `buffer`; zero after the first group commit.
    header_len: usize,
    /// CRC of the frame checksums in the current group commit.
    crc: u32,
    frames: u32,
    pub(super) index: FileIndex,
}

impl FrameSink for FileEncoder {
    fn accept(&mut self, frame: &Frame, batch: &Bytes) {
        self.append(frame, batch);
    }
}

impl FileEncoder {
    pub(super) fn new(header: FileHeader) -> Self {
        Self {
            seed: header.id.seed(),
            position: 0,
            buffer: BytesMut::from(&header.encode()[..]),
            header_len: FILE_HEADER_LEN,
            crc: 0,
            frames: 0,
            index: FileIndex::default(),
        }
    }

    pub(super) fn append(&mut self, frame: &Frame, batch: &[u8]) {
        let position = self.position + self.buffer.len() as u64;
        let prefix = &batch[..BATCH_PREFIX_LEN.min(batch.len())];
        let crc = frame.encode(self.seed, position, prefix, &mut self.buffer);
        self.buffer.put_slice(batch);
        self.crc = crc32c::crc32c_append(self.crc, &crc.to_be_bytes());
        self.frames += 1;
        self.index.add(frame, position);
    }

    /// The footer that follows the last group commit.
    pub(super) fn footer(&self) -> Vec<Bytes> {
        footer_frame(
            self.index.encode_footer(self.position),
            self.seed,
            self.position,
        )
    }

    /// Ends the group commit, and returns its file position and bytes.
    pub(super) fn end_commit(&mut self) -> (u64, Bytes) {
        let start = self.position;
        if self.frames > 0 {
            let payload = CommitPayload {
                crc: self.crc,
                // Only replay checks end offsets, and a rewritten file is never replayed.
                end_offsets: Vec::new(),
            };
            let payload = payload.encode();
            // A commit frame holds the group commit's start position and its number of frames.
            let commit = Frame {
                payload_len: u32::try_from(payload.len()).unwrap_or(u32::MAX),
                base: i64::try_from(start + self.header_len as u64).unwrap_or(i64::MAX),
                last_delta: self.frames,
                ..Frame::new(Kind::Commit, NO_LOG)
            };
            let position = start + self.buffer.len() as u64;
            commit.encode(self.seed, position, &payload, &mut self.buffer);
            self.buffer.put_slice(&payload);
        }
        let bytes = self.buffer.split().freeze();
        self.position += bytes.len() as u64;
        (self.header_len, self.crc, self.frames) = (0, 0, 0);
        (start, bytes)
    }
}
