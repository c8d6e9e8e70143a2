//! Walks through the batches of one file. It checks each, and finds the next one after a fault.

use bytes::Bytes;
use store_adapter::batch::{Batch, BatchHeader, HEADER_LEN};

use super::files::{Entry, FileError};

const WINDOW_BYTES: u64 = 256 << 10;
/// More than Kafka accepts in a request by default.
const BATCH_BYTES_MAX: u64 = 128 << 20;
/// After this many headers with a wrong checksum, a search gives up on its file.
const CANDIDATES_MAX: u32 = 64;
const MAGIC_AT: usize = 16;
/// The smallest length field of formats v0 and v1.
const OLD_LENGTH_MIN: i32 = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("a batch is incomplete")]
    Incomplete,
    #[error("a batch is corrupt")]
    Corrupt,
    #[error("a batch has message format v0 or v1, which is not supported")]
    OldFormat,
    #[error("a batch has an offset out of order")]
    Disorder,
}

#[derive(Debug)]
pub(super) struct Batches<'a> {
    file: &'a Entry,
    /// The bytes from `window_at` on.
    window: Bytes,
    window_at: u64,
}

impl<'a> Batches<'a> {
    pub(super) fn new(file: &'a Entry) -> Self {
        Self {
            file,
            window: Bytes::new(),
            window_at: 0,
        }
    }

    /// Fewer than `len` bytes only at the end of the file.
    fn bytes(&mut self, position: u64, len: u64) -> Result<Bytes, FileError> {
        let end = self.file.len.min(position + len).max(position);
        if position < self.window_at || end > self.window_at + self.window.len() as u64 {
            // The next header comes with a large batch.
            let len = (len + HEADER_LEN as u64).max(WINDOW_BYTES);
            self.window = self.file.read(position, len)?;
            self.window_at = position;
        }
        let index = |it: u64| usize::try_from(it - self.window_at).unwrap_or(0);
        Ok(self.window.slice(index(position)..index(end)))
    }

    /// An unchecked header.
    pub(super) fn header(&mut self, position: u64) -> Result<Option<BatchHeader>, FileError> {
        Ok(BatchHeader::read(&self.bytes(position, HEADER_LEN as u64)?).ok())
    }

    pub(super) fn at(&mut self, position: u64) -> Result<Result<Batch, Fault>, FileError> {
        let start = self.bytes(position, HEADER_LEN as u64)?;
        let length = start.get(8..).and_then(<[u8]>::first_chunk);
        let length = length.map_or(0, |it| i32::from_be_bytes(*it));
        if matches!(start.get(MAGIC_AT), Some(0 | 1))
            && length >= OLD_LENGTH_MIN
            && start[MAGIC_AT - 4] | start[MAGIC_AT - 3] != 0
        {
            // Their checksum has the place of the leader epoch, which is small.
            return Ok(Err(Fault::OldFormat));
        }
        let Ok(header) = BatchHeader::read(&start) else {
            return Ok(Err(Fault::Incomplete));
        };
        Ok(match header.total_len().map(|it| it as u64) {
            Some(len) if len > self.file.len - position => Err(Fault::Incomplete),
            Some(len) if len <= BATCH_BYTES_MAX && header.magic == 2 => {
                let batch = Batch::parse(self.bytes(position, len)?).ok();
                (batch.filter(|_| header.last_offset_delta >= 0)).ok_or(Fault::Corrupt)
            }
            _ => Err(Fault::Corrupt),
        })
    }

    /// The position of the first valid batch after `position` that begins at one of these offsets.
    pub(super) fn search(
        &mut self,
        mut position: u64,
        offsets: &std::ops::Range<i64>,
    ) -> Result<Option<u64>, FileError> {
        let is_candidate = |bytes: &[u8]| {
            bytes[MAGIC_AT] == 2
                && BatchHeader::read(bytes).is_ok_and(|it| offsets.contains(&it.base_offset))
        };
        let mut candidates = 0;
        while candidates < CANDIDATES_MAX {
            let window = self.bytes(position + 1, WINDOW_BYTES)?;
            if window.len() < HEADER_LEN {
                break;
            }
            let found = window.windows(HEADER_LEN).position(is_candidate);
            position += 1 + found.unwrap_or(window.len() - HEADER_LEN) as u64;
            if found.is_some() && self.at(position)?.is_ok() {
                return Ok(Some(position));
            }
            candidates += u32::from(found.is_some());
        }
        Ok(None)
    }
}
