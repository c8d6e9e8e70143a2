//! Validation of produced batches: Kafka's `ProduceRequest.validateRecords`,
//! `UnifiedLog.analyzeAndValidateRecords` and `LogValidator`, as pure functions.
//!
//! Every record is checked, compressed ones after decompression, because real clients write wrong
//! headers. Only the setting `validate=header` trusts the header of a compressed batch. Some input
//! that Kafka does not reject cleanly is an invalid record here: undefined codecs, non-consecutive
//! offset deltas, and inconsistent producer fields.
//!
//! A *blob* is the unparsed `records` field of one partition in a Produce request.

mod codec_magic;
mod records;

use bytes::Bytes;
use store_adapter::batch::{Batch, BatchError, BatchHeader, HEADER_LEN};
use store_adapter::blob::{Batches, BlobError, single_batch as split};
use store_adapter::compression::{Compression, CompressionError, DECOMPRESSED_MAX, decompress};
use store_adapter::records::RecordError;

use self::records::RecordCheck;
pub use crate::config::{TimestampType, TopicRules};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    RecordRejection as RecordRefusal, RejectedRecord as RefusedRecord, SingleBatch as Single,
    ValidatedBatch as Valid,
};

/// The first Produce version that supports zstd.
const ZSTD_FROM: i16 = 7;
/// zstd is the last codec that is defined.
const CODEC_MAX: u8 = 4;

/// Why a whole batch is rejected with `INVALID_RECORD (87)`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    /// The records are null.
    #[error("records are null")]
    Null,
    /// Not exactly one whole batch of magic 2.
    #[error("{0}")]
    Blob(BlobError),
    /// The base offset is not 0.
    #[error("the batch's base offset must be 0, but is {0}")]
    BaseOffset(i64),
    /// A client cannot write control batches.
    #[error("clients cannot write control batches")]
    Control,
    /// The record count is not positive, or does not match the last offset delta.
    #[error("invalid record count {count} for last offset delta {last_offset_delta}")]
    Count {
        /// The record count in the header.
        count: i32,
        /// The last offset delta in the header.
        last_offset_delta: i32,
    },
    /// A compression codec that is not defined.
    #[error("unknown compression codec {0}")]
    Codec(u8),
    /// Producer id, epoch, sequence and transactional bit contradict each other.
    #[error("inconsistent producer id, epoch, sequence and attributes")]
    ProducerFields,
    /// A compressed batch has nothing after its header.
    #[error("compressed batch contains no records")]
    NoRecords,
    /// Compressed records that do not start as their codec requires.
    #[error(
        "the records do not match the batch's compression codec (lz4 requires independent blocks)"
    )]
    Foreign,
    /// The records fail to decompress.
    #[error("{0}")]
    Packed(CompressionError),
    /// A record that does not decode.
    #[error("{0}")]
    Record(RecordError),
    /// A record whose offset does not follow the one before it.
    #[error("record {index} has offset delta {offset_delta}, expected {index}")]
    OffsetDelta {
        /// Index of the record.
        index: i32,
        /// The record's offset delta.
        offset_delta: i32,
    },
}

/// A record that caused its batch to be rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedRecord {
    /// Index of the record in the batch.
    pub index: i32,
    /// The reason for the rejection.
    pub why: RecordRejection,
}

/// Why a single record is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordRejection {
    /// The record has no key, and the topic is compacted.
    #[error("a compacted topic cannot accept a record without a key")]
    NullKey,
    /// The timestamp is too far in the past or the future.
    #[error("timestamp {0} is too far from the broker's time")]
    Timestamp(i64),
    /// Only the broker may set LogAppendTime.
    #[error("a producer cannot set timestamp type LogAppendTime")]
    TimestampType,
}

/// Why a batch is rejected. `handlers::error_code` maps these to Kafka's error codes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidateError {
    /// The batch breaks a rule as a whole.
    #[error("invalid record: {0}")]
    InvalidRecord(InvalidRecord),
    /// The only invalid records are those without a key on a compacted topic.
    #[error("{} record(s) failed validation", .0.len())]
    InvalidRecords(Vec<RejectedRecord>),
    /// At least one timestamp is invalid.
    #[error("invalid timestamp")]
    InvalidTimestamp(Vec<RejectedRecord>),
    /// The length, magic or CRC is wrong.
    #[error("corrupt batch: {0}")]
    Corrupt(CorruptBatch),
    /// The batch exceeds `max.message.bytes`. Holds its size and the limit.
    #[error("batch of {0} bytes exceeds max.message.bytes ({1})")]
    TooLarge(usize, i64),
    /// The batch exceeds `segment.bytes`. Holds its size and the limit.
    #[error("batch of {0} bytes exceeds segment.bytes ({1})")]
    LargerThanSegment(usize, i64),
    /// This Produce version does not support the codec.
    #[error("zstd compression requires Produce v7 or later")]
    UnsupportedCompression,
}

/// How a batch is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CorruptBatch {
    /// The length field or the magic is invalid.
    #[error("{0}")]
    Blob(BlobError),
    /// The header is truncated, or the CRC does not match.
    #[error("{0}")]
    Batch(BatchError),
}

impl ValidateError {
    /// The index and message of each rejected record, for the response's `record_errors`.
    pub fn record_errors(&self) -> impl Iterator<Item = (i32, String)> + '_ {
        let records: &[RejectedRecord] = match self {
            Self::InvalidRecords(records) | Self::InvalidTimestamp(records) => records,
            Self::InvalidRecord(_)
            | Self::Corrupt(_)
            | Self::TooLarge(..)
            | Self::LargerThanSegment(..)
            | Self::UnsupportedCompression => &[],
        };
        records
            .iter()
            .map(|record| (record.index, record.why.to_string()))
    }
}

impl From<InvalidRecord> for ValidateError {
    fn from(reason: InvalidRecord) -> Self {
        Self::InvalidRecord(reason)
    }
}

impl From<CompressionError> for InvalidRecord {
    fn from(error: CompressionError) -> Self {
        Self::Packed(error)
    }
}

impl From<RecordError> for InvalidRecord {
    fn from(error: RecordError) -> Self {
        Self::Record(error)
    }
}

impl From<BlobError> for ValidateError {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::BadLength(_) | BlobError::UnknownMagic(_) => {
                Self::Corrupt(CorruptBatch::Blob(error))
            }
            BlobError::Zstd => Self::UnsupportedCompression,
            BlobError::Empty
            | BlobError::Truncated
            | BlobError::OldMagic(_)
            | BlobError::NoHeader(_)
            | BlobError::SeveralBatches => Self::InvalidRecord(InvalidRecord::Blob(error)),
        }
    }
}

impl From<BatchError> for ValidateError {
    fn from(error: BatchError) -> Self {
        Self::Corrupt(CorruptBatch::Batch(error))
    }
}

/// The result of inspecting a partition's first batch, before any partition is looked up. Kafka
/// reads the transactional bit at that point, and fails the whole request if it cannot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peek {
    /// The length or magic is invalid. Every partition of the request gets `CORRUPT_MESSAGE (2)`.
    Corrupt,
    /// A transactional batch. Both fields are -1 if it has no producer.
    Transactional {
        /// Producer id.
        producer_id: i64,
        /// Producer epoch.
        producer_epoch: i16,
    },
    /// Anything else.
    Plain,
}

/// Inspects the first batch of a partition's records.
pub fn peek(records: &[u8]) -> Peek {
    match Batches::new(records).next() {
        Some(Err(_)) => Peek::Corrupt,
        Some(Ok(batch)) => match BatchHeader::read(batch) {
            Ok(header) if header.magic == 2 && header.is_transactional() => Peek::Transactional {
                producer_id: header.producer_id.0,
                producer_epoch: header.producer_epoch.0,
            },
            _ => Peek::Plain,
        },
        None => Peek::Plain,
    }
}

/// The single batch that a request holds for a partition. Its CRC is not yet checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SingleBatch(Bytes);

impl SingleBatch {
    /// Whether the batch is transactional and has a producer ID. [`batch`] rejects a transactional
    /// batch without one.
    pub fn is_transactional(&self) -> bool {
        matches!(peek(&self.0), Peek::Transactional { producer_id, .. } if producer_id >= 0)
    }

    /// Whether its records are compressed.
    pub fn is_compressed(&self) -> bool {
        self.codec() != 0
    }

    /// Its compression codec; 0 for none.
    pub(crate) fn codec(&self) -> u8 {
        BatchHeader::read(&self.0).map_or(0, |header| header.compression())
    }

    /// The batch as sent.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

/// Extracts the single batch from a partition's records in Produce `version`, without copying.
pub fn single_batch(records: Option<&Bytes>, version: i16) -> Result<SingleBatch, ValidateError> {
    let records = records.ok_or(InvalidRecord::Null)?;
    let batch = split(records, version >= ZSTD_FROM)?;
    Ok(SingleBatch(records.slice_ref(batch)))
}

/// A batch that may be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedBatch {
    /// The batch, with its timestamp fields adjusted for the topic if necessary.
    pub batch: Batch,
    /// The append time, if the topic uses LogAppendTime.
    pub log_append_time: Option<i64>,
}

/// Validates a batch against its topic's rules, and returns the first error.
pub fn batch(
    single: SingleBatch,
    rules: &TopicRules,
    now_ms: i64,
) -> Result<ValidatedBatch, ValidateError> {
    batch_within(single, rules, None, now_ms, &mut { DECOMPRESSED_MAX })
}

/// Like [`batch`], and recompresses if `recompress` is given. The records may decompress to at most
/// `budget` bytes. Without recompression, their decompressed size is subtracted from it.
pub(super) fn batch_within(
    single: SingleBatch,
    rules: &TopicRules,
    recompress: Option<Compression>,
    now_ms: i64,
    budget: &mut usize,
) -> Result<ValidatedBatch, ValidateError> {
    let SingleBatch(bytes) = single;
    let header = BatchHeader::read(&bytes)?;
    if header.base_offset != 0 {
        return Err(InvalidRecord::BaseOffset(header.base_offset).into());
    }
    check_size(&bytes, rules)?;
    let mut batch = Batch::parse(bytes)?;
    check_header(&batch)?;
    let check = RecordCheck::new(rules, &header, now_ms);
    let records = batch.bytes().slice(HEADER_LEN..);
    if !codec_magic::matches_codec(header.compression(), &records) {
        return Err(InvalidRecord::Foreign.into());
    }
    let max_timestamp = match recompress {
        Some(compression) => {
            let decompressed =
                decompress(&header, &records, *budget).map_err(InvalidRecord::Packed)?;
            let max_timestamp = check.uncompressed(&decompressed)?;
            let recompressed = compression.batch(header, &decompressed);
            batch = recompressed.map_err(InvalidRecord::Packed)?;
            check_size(batch.bytes(), rules)?;
            max_timestamp
        }
        None if header.compression() == 0 => check.uncompressed(&records)?,
        None if rules.must_decompress() => check.compressed(&records, budget)?,
        None => check.header_only()?,
    };
    let (len, max) = (batch.bytes().len(), rules.retention.segment_bytes);
    if i64::try_from(len).is_ok_and(|len| len > max) {
        return Err(ValidateError::LargerThanSegment(len, max));
    }
    Ok(match rules.timestamp_type {
        TimestampType::CreateTime => ValidatedBatch {
            batch: batch.with_create_time(max_timestamp),
            log_append_time: None,
        },
        TimestampType::LogAppendTime => ValidatedBatch {
            batch: batch.with_log_append_time(now_ms),
            log_append_time: Some(now_ms),
        },
    })
}

fn check_size(batch: &[u8], rules: &TopicRules) -> Result<(), ValidateError> {
    let (len, max) = (batch.len(), rules.max_message_bytes);
    if i64::try_from(len).is_ok_and(|len| len > max) {
        return Err(ValidateError::TooLarge(len, max));
    }
    Ok(())
}

fn check_header(batch: &Batch) -> Result<(), InvalidRecord> {
    let header = batch.header();
    if header.is_control() {
        return Err(InvalidRecord::Control);
    }
    let (count, last_offset_delta) = (header.records_count, header.last_offset_delta);
    if count <= 0 || last_offset_delta != count - 1 {
        return Err(InvalidRecord::Count {
            count,
            last_offset_delta,
        });
    }
    if header.compression() > CODEC_MAX {
        return Err(InvalidRecord::Codec(header.compression()));
    }
    if header.compression() != 0 && batch.bytes().len() == HEADER_LEN {
        return Err(InvalidRecord::NoRecords);
    }
    let is_consistent = match header.producer_id.0 {
        -1 => !header.is_transactional(),
        id => id >= 0 && header.producer_epoch.0 >= 0 && header.base_sequence.0 >= 0,
    };
    if is_consistent {
        Ok(())
    } else {
        Err(InvalidRecord::ProducerFields)
    }
}

#[cfg(test)]
mod tests;
