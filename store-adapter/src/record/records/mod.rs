//! Zero-copy iteration over the records of a batch, with the checks of Kafka's `DefaultRecord`. A
//! compressed batch is either decompressed first, or streamed by [`walk`].

mod stream;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::stream::walk;
use crate::record::batch::{BatchHeader, HEADER_LEN};
use crate::record::compression::{DECOMPRESSED_MAX, decompress};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::max_timestamp_offset as first_of_largest;

/// Minimum size of a record: length, attributes, two deltas, two lengths, header count.
const RECORD_MIN: usize = 7;

/// Maximum size of a 64-bit varint.
const VARLONG_MAX: usize = 10;

/// What is wrong with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// The batch is compressed, and must be decompressed first.
    #[error("the batch is compressed")]
    Compressed,
    /// The count of the batch header is negative, or more than its bytes can hold.
    #[error("record count {0} is negative or too large for the batch")]
    Count(i32),
    /// The record's length is negative or goes beyond the batch.
    #[error("record length is negative or extends past the end of the batch")]
    Length,
    /// A field goes beyond the record.
    #[error("a field extends past the end of the record")]
    Field,
    /// A varint of too many bytes.
    #[error("varint is too long")]
    Varint,
    /// The number of headers is negative or more than the record can hold.
    #[error("header count is negative or too large for the record")]
    HeaderCount,
    /// A header without key.
    #[error("header key is null")]
    HeaderKey,
    /// Extra bytes follow a record's last field or the batch's last record.
    #[error("unexpected trailing bytes")]
    LeftOver,
}

/// An invalid record and its position in the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("record {index}: {fault}")]
pub struct RecordError {
    /// Index of the record in its batch, from 0.
    pub index: i32,
    /// What is wrong.
    pub fault: RecordFault,
}

/// One record, pointing into its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Offset minus the batch's base offset.
    pub offset_delta: i32,
    /// Timestamp, ms: the batch's append time if the log sets timestamps.
    pub timestamp: i64,
    /// Key; `None` is null.
    pub key: Option<&'a [u8]>,
    /// Value; `None` is null.
    pub value: Option<&'a [u8]>,
    headers_count: i32,
    headers: &'a [u8],
    /// Timestamp minus the batch's base timestamp.
    timestamp_delta: i64,
    /// The whole record, its length included.
    encoded: &'a [u8],
    /// The bytes after the timestamp delta.
    after_timestamp: &'a [u8],
}

impl<'a> Record<'a> {
    /// Appends the encoded record, with `delta_shift` ms added to its timestamp delta to match a
    /// new base timestamp.
    pub(crate) fn put(&self, delta_shift: i64, out: &mut BytesMut) {
        if delta_shift == 0 {
            out.put_slice(self.encoded);
            return;
        }
        let mut timestamp = BytesMut::with_capacity(VARLONG_MAX);
        put_varlong(
            self.timestamp_delta.wrapping_add(delta_shift),
            &mut timestamp,
        );
        let len = 1 + timestamp.len() + self.after_timestamp.len();
        put_varlong(i64::try_from(len).unwrap_or(i64::MAX), out);
        out.put_u8(0); // attributes: no bit is used
        out.put_slice(&timestamp);
        out.put_slice(self.after_timestamp);
    }

    /// The headers in order, duplicates included: key and value. Keys are bytes as sent.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut input = Input(self.headers);
        // The headers were validated when the record was parsed, so neither step fails.
        (0..self.headers_count).map_while(move |_| {
            let key = input.header_key().ok()?;
            let value = input.nullable().ok()?;
            Some((key, value))
        })
    }
}

/// An iterator over the records of a batch. It yields the count declared in the header, and stops
/// after the first error. Bytes after the last record are an error.
#[derive(Debug, Clone)]
pub struct Records<'a> {
    input: Input<'a>,
    index: i32,
    count: i32,
    base_timestamp: i64,
    append_time: Option<i64>,
}

impl<'a> Records<'a> {
    /// Iterates over an uncompressed batch. `records` is everything after its header.
    pub fn new(header: &BatchHeader, records: &'a [u8]) -> Result<Self, RecordError> {
        if header.compression() != 0 {
            let fault = RecordFault::Compressed;
            return Err(RecordError { index: 0, fault });
        }
        Self::decompressed(header, records)
    }

    /// Like [`Records::new`], but ignores the codec: `records` must already be decompressed.
    pub fn decompressed(header: &BatchHeader, records: &'a [u8]) -> Result<Self, RecordError> {
        let reject = |fault| Err(RecordError { index: 0, fault });
        let count = header.records_count;
        let fits = usize::try_from(count).is_ok_and(|count| count <= records.len() / RECORD_MIN);
        if !fits {
            return reject(RecordFault::Count(count));
        }
        Ok(Self {
            input: Input(records),
            index: 0,
            count,
            base_timestamp: header.base_timestamp,
            append_time: header.is_log_append_time().then_some(header.max_timestamp),
        })
    }

    fn record(&mut self) -> Result<Record<'a>, RecordFault> {
        let before = self.input.0;
        let length = self.input.varint()?;
        let length = usize::try_from(length).map_err(|_| RecordFault::Length)?;
        let mut input = Input(self.input.take(length).map_err(|_| RecordFault::Length)?);
        let encoded_len = before.len() - self.input.0.len();
        let encoded = before.get(..encoded_len).unwrap_or_default();
        input.take(1)?; // attributes: no bit is used
        let timestamp_delta = input.varlong()?;
        let after_timestamp = input.0;
        let offset_delta = input.varint()?;
        let key = input.nullable()?;
        let value = input.nullable()?;
        let headers_count = input.varint()?;
        let headers = input.0;
        input.headers(headers_count)?;
        if !input.0.is_empty() {
            return Err(RecordFault::LeftOver);
        }
        // Wraps, as it does for every client that reads it.
        let timestamp = self.base_timestamp.wrapping_add(timestamp_delta);
        Ok(Record {
            offset_delta,
            timestamp: self.append_time.unwrap_or(timestamp),
            key,
            value,
            headers_count,
            headers,
            timestamp_delta,
            encoded,
            after_timestamp,
        })
    }

    fn stop(&mut self) {
        self.index = self.count;
        self.input = Input(&[]);
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let index = self.index;
        let outcome = if index < self.count {
            self.index += 1;
            self.record()
        } else if self.input.0.is_empty() {
            return None;
        } else {
            Err(RecordFault::LeftOver)
        };
        if outcome.is_err() {
            self.stop();
        }
        Some(outcome.map_err(|fault| RecordError { index, fault }))
    }
}

/// The offset and timestamp of the first record of a stored batch with an offset of at least `from`
/// and a timestamp of at least `timestamp_ms`; `None` if there is none.
///
/// If the batch cannot be decompressed, only its base and maximum timestamps are known. The result
/// is then the base offset or `from`, whichever is higher, so no match is skipped.
pub fn first_at_or_after(batch: &Bytes, timestamp_ms: i64, from: i64) -> Option<(i64, i64)> {
    let header = BatchHeader::read(batch).ok()?;
    if header.max_timestamp < timestamp_ms && header.compression() != 0 {
        return None;
    }
    let is_match = |(_, timestamp): &(i64, i64)| *timestamp >= timestamp_ms;
    if let Some(entry) = log_append_time_match(&header, from) {
        return entry.filter(is_match);
    }
    let Some(records) = decompress_records(&header, batch) else {
        let first_fits = header.base_timestamp >= timestamp_ms && from <= header.base_offset;
        let timestamp = if first_fits {
            header.base_timestamp
        } else {
            header.max_timestamp
        };
        return Some((header.base_offset.max(from), timestamp));
    };
    let mut entries = timestamped_offsets(&header, &records, from)?;
    entries.find(is_match)
}

/// The offset and timestamp of the first record with the largest timestamp, among those of a stored
/// batch at or after `from`; `None` if there is none. If the batch cannot be decompressed, the
/// result comes from its header.
pub fn max_timestamp_offset(batch: &Bytes, from: i64) -> Option<(i64, i64)> {
    let header = BatchHeader::read(batch).ok()?;
    if let Some(entry) = log_append_time_match(&header, from) {
        return entry;
    }
    let Some(records) = decompress_records(&header, batch) else {
        return Some((header.base_offset.max(from), header.max_timestamp));
    };
    let entries = timestamped_offsets(&header, &records, from)?;
    entries.reduce(|best, entry| if entry.1 > best.1 { entry } else { best })
}

/// With LogAppendTime, all records share one timestamp: returns the first at or after `from`, if
/// any. The outer `None` means CreateTime.
#[allow(
    clippy::option_option,
    reason = "outer: LogAppendTime; inner: a record matches"
)]
fn log_append_time_match(header: &BatchHeader, from: i64) -> Option<Option<(i64, i64)>> {
    let last = header
        .base_offset
        .saturating_add(header.last_offset_delta.into());
    let entry = (header.base_offset.max(from), header.max_timestamp);
    header
        .is_log_append_time()
        .then(|| (from <= last).then_some(entry))
}

fn decompress_records(header: &BatchHeader, batch: &Bytes) -> Option<Bytes> {
    decompress(header, &batch.slice(HEADER_LEN..), DECOMPRESSED_MAX).ok()
}

/// Offsets and timestamps of the records from `from` on.
fn timestamped_offsets<'a>(
    header: &BatchHeader,
    records: &'a [u8],
    from: i64,
) -> Option<impl Iterator<Item = (i64, i64)> + use<'a>> {
    let base = header.base_offset;
    let records = Records::decompressed(header, records).ok()?;
    let entry = move |record: Record<'_>| {
        let offset = base.saturating_add(record.offset_delta.into());
        (offset, record.timestamp)
    };
    let all = records.map_while(Result::ok).map(entry);
    Some(all.filter(move |(offset, _)| *offset >= from))
}

/// Writes a zigzag varint. The encoding is the same for 32-bit and 64-bit values.
pub(crate) fn put_varlong(value: i64, out: &mut impl BufMut) {
    let mut zigzag = (value << 1).cast_unsigned() ^ (value >> 63).cast_unsigned();
    while zigzag >= 0x80 {
        out.put_u8(zigzag.to_le_bytes()[0] | 0x80);
        zigzag >>= 7;
    }
    out.put_u8(zigzag.to_le_bytes()[0]);
}

/// Takes a zigzag varint from the start of `bytes`.
pub(crate) fn get_varlong(bytes: &mut &[u8]) -> Option<i64> {
    let mut input = Input(bytes);
    let value = input.varlong().ok()?;
    *bytes = input.0;
    Some(value)
}

/// The unread input.
#[derive(Debug, Clone, Copy)]
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], RecordFault> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(RecordFault::Field)?;
        self.0 = rest;
        Ok(taken)
    }

    /// An unsigned varint of at most `bytes_max` bytes.
    #[inline]
    fn unsigned(&mut self, bytes_max: usize) -> Result<u64, RecordFault> {
        let mut value = 0_u64;
        for (index, byte) in self.0.iter().take(bytes_max).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 {
                self.0 = self.0.get(index + 1..).unwrap_or_default();
                return Ok(value);
            }
        }
        Err(if self.0.len() < bytes_max {
            RecordFault::Field
        } else {
            RecordFault::Varint
        })
    }

    /// A zigzag varint of 32 bits; higher bits are dropped, as Kafka does.
    #[inline]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        #[allow(clippy::cast_possible_truncation, reason = "higher bits are dropped")]
        let value = self.unsigned(5)? as u32;
        Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    /// A zigzag varint of 64 bits.
    #[inline]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        let value = self.unsigned(10)?;
        Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    /// Length-prefixed bytes; any negative length is null.
    #[inline]
    fn nullable(&mut self) -> Result<Option<&'a [u8]>, RecordFault> {
        match usize::try_from(self.varint()?) {
            Ok(len) => self.take(len).map(Some),
            Err(_) => Ok(None),
        }
    }

    fn header_key(&mut self) -> Result<&'a [u8], RecordFault> {
        let len = usize::try_from(self.varint()?).map_err(|_| RecordFault::HeaderKey)?;
        self.take(len)
    }

    fn headers(&mut self, count: i32) -> Result<(), RecordFault> {
        // A header needs at least two bytes: the lengths of its key and value.
        let fits = usize::try_from(count).is_ok_and(|count| count <= self.0.len() / 2);
        if !fits {
            return Err(RecordFault::HeaderCount);
        }
        for _ in 0..count {
            self.header_key()?;
            self.nullable()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
