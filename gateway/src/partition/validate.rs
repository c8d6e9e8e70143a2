//! What a batch must be before it is classified and queued: `ProduceRequest.validateRecords`,
//! `UnifiedLog.analyzeAndValidateRecords` and `LogValidator` of Kafka, as pure functions.
//!
//! Every record is checked, compressed ones after decompression: real clients write wrong headers.
//! Only `validate=header` trusts the header of a compressed batch. Where Kafka fails without a good
//! reason, this refuses: undefined codecs, offset deltas that are not 0, 1, 2 and so on, producer
//! fields that contradict each other.

mod packed;
mod records;

use bytes::Bytes;
use store_adapter::batch::{Batch, BatchError, BatchHeader, HEADER_LEN};
use store_adapter::blob::{Batches, BlobError, single_batch as split};
use store_adapter::compression::{Compression, UNPACKED_MAX, UnpackError, unpack};
use store_adapter::records::RecordError;

use self::records::RecordCheck;
pub use crate::config::{TimestampType, TopicRules};

/// First version of Produce that has zstd.
const ZSTD_FROM: i16 = 7;
/// zstd is the last codec that is defined.
const CODEC_MAX: u8 = 4;

/// What is wrong with a batch as a whole.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    /// The records are null.
    #[error("records are null")]
    Null,
    /// Not exactly one whole batch of magic 2.
    #[error("{0}")]
    Blob(BlobError),
    /// A client's batch starts at offset 0.
    #[error("the batch's base offset must be 0, but is {0}")]
    BaseOffset(i64),
    /// A client cannot write control batches.
    #[error("clients cannot write control batches")]
    Control,
    /// The count is not positive, or is not the offset range.
    #[error("invalid record count {count} for last offset delta {last_offset_delta}")]
    Count {
        /// Count of the header.
        count: i32,
        /// Last offset delta of the header.
        last_offset_delta: i32,
    },
    /// A compression codec that is not defined.
    #[error("unknown compression codec {0}")]
    Codec(u8),
    /// Producer id, epoch, sequence and transactional bit contradict each other.
    #[error("inconsistent producer id, epoch, sequence and attributes")]
    ProducerFields,
    /// A compressed batch with records but without a byte of them.
    #[error("compressed batch contains no records")]
    NoRecords,
    /// Compressed records that do not start as their codec requires.
    #[error(
        "the records do not match the batch's compression codec (lz4 requires independent blocks)"
    )]
    Foreign,
    /// Compressed records that can't be unpacked.
    #[error("{0}")]
    Packed(UnpackError),
    /// A record that does not decode.
    #[error("{0}")]
    Record(RecordError),
    /// A record whose offset does not follow the one before it.
    #[error("record {index} has offset delta {offset_delta}, expected {index}")]
    OffsetDelta {
        /// Index of the record.
        index: i32,
        /// What it says.
        offset_delta: i32,
    },
}

/// One record of a batch that is refused because of its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefusedRecord {
    /// Index of the record in the batch.
    pub index: i32,
    /// Why.
    pub why: RecordRefusal,
}

/// Why a single record is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordRefusal {
    /// A topic that is compacted needs keys.
    #[error("a compacted topic cannot accept a record without a key")]
    NullKey,
    /// Too far in the past or in the future.
    #[error("timestamp {0} is too far from the broker's time")]
    Timestamp(i64),
    /// Only the log sets LogAppendTime.
    #[error("a producer cannot set timestamp type LogAppendTime")]
    TimestampType,
}

/// Why a batch is refused. Reasons, never numbers: `error_code` maps them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidateError {
    /// The batch breaks a rule as a whole.
    #[error("invalid record: {0}")]
    InvalidRecord(InvalidRecord),
    /// Records without key for a compacted topic, and no other fault.
    #[error("{} record(s) failed validation", .0.len())]
    InvalidRecords(Vec<RefusedRecord>),
    /// At least one timestamp is refused.
    #[error("invalid timestamp")]
    InvalidTimestamp(Vec<RefusedRecord>),
    /// The bytes are damaged: length, magic or CRC.
    #[error("corrupt batch: {0}")]
    Corrupt(CorruptBatch),
    /// Larger than `max.message.bytes`: bytes of the batch as sent, and what the topic allows.
    #[error("batch of {0} bytes exceeds max.message.bytes ({1})")]
    TooLarge(usize, i64),
    /// Larger than `segment.bytes`: the same.
    #[error("batch of {0} bytes exceeds segment.bytes ({1})")]
    LargerThanSegment(usize, i64),
    /// A codec that this version of Produce does not have.
    #[error("zstd compression requires Produce v7 or later")]
    UnsupportedCompression,
}

/// How a batch is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CorruptBatch {
    /// Length field or magic.
    #[error("{0}")]
    Blob(BlobError),
    /// The header does not fit, or the CRC does not match.
    #[error("{0}")]
    Batch(BatchError),
}

impl ValidateError {
    /// The records that are named one by one: index and message.
    pub fn record_errors(&self) -> impl Iterator<Item = (i32, String)> + '_ {
        let records: &[RefusedRecord] = match self {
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
    fn from(why: InvalidRecord) -> Self {
        Self::InvalidRecord(why)
    }
}

impl From<UnpackError> for InvalidRecord {
    fn from(error: UnpackError) -> Self {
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

/// What the records of one partition mean for the whole request, before any partition is looked
/// up: Kafka reads the first batch of each for the transactional bit and fails the request when it
/// cannot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peek {
    /// A length or a magic that no batch has: every partition of the request is refused.
    Corrupt,
    /// A transactional batch; both are -1 if it has no producer.
    Transactional {
        /// Producer id.
        producer_id: i64,
        /// Producer epoch.
        producer_epoch: i16,
    },
    /// Anything else.
    Plain,
}

/// Looks at the first batch of a partition's records.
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

/// The one batch that a partition was sent, its CRC not yet checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Single(Bytes);

impl Single {
    /// Whether it belongs to a transaction of a producer. Without a producer id the transactional
    /// bit is a contradiction, which [`batch`] refuses.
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

/// Finds the one batch in the records of a partition, for a Produce of `version`. Shares bytes.
pub fn single_batch(records: Option<&Bytes>, version: i16) -> Result<Single, ValidateError> {
    let records = records.ok_or(InvalidRecord::Null)?;
    let batch = split(records, version >= ZSTD_FROM)?;
    Ok(Single(records.slice_ref(batch)))
}

/// A batch that may be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Valid {
    /// The batch, with timestamps as the topic wants them; the bytes as sent if it wants nothing.
    pub batch: Batch,
    /// The append time if the log sets timestamps.
    pub log_append_time: Option<i64>,
}

/// Checks a batch against the rules of its topic. The first check that fails decides.
pub fn batch(single: Single, rules: &TopicRules, now_ms: i64) -> Result<Valid, ValidateError> {
    batch_within(single, rules, None, now_ms, &mut { UNPACKED_MAX })
}

/// The same, and recompresses the batch if `recompress` is given. Its records may decompress to at
/// most `budget` bytes, which are subtracted from it.
pub(super) fn batch_within(
    single: Single,
    rules: &TopicRules,
    recompress: Option<Compression>,
    now_ms: i64,
    budget: &mut usize,
) -> Result<Valid, ValidateError> {
    let Single(bytes) = single;
    let header = BatchHeader::read(&bytes)?;
    if header.base_offset != 0 {
        return Err(InvalidRecord::BaseOffset(header.base_offset).into());
    }
    check_size(&bytes, rules)?;
    let mut batch = Batch::parse(bytes)?;
    check_header(&batch)?;
    let check = RecordCheck::new(rules, &header, now_ms);
    let records = batch.bytes().slice(HEADER_LEN..);
    if !packed::may_be(header.compression(), &records) {
        return Err(InvalidRecord::Foreign.into());
    }
    let max_timestamp = match recompress {
        Some(compression) => {
            let plain = unpack(&header, &records, *budget).map_err(InvalidRecord::Packed)?;
            let max_timestamp = check.plain(&plain)?;
            let recompressed = compression.batch(header, &plain);
            batch = recompressed.map_err(InvalidRecord::Packed)?;
            check_size(batch.bytes(), rules)?;
            max_timestamp
        }
        None if header.compression() == 0 => check.plain(&records)?,
        None if rules.look_inside() => check.compressed(&records, budget)?,
        None => check.header_only()?,
    };
    let (len, max) = (batch.bytes().len(), rules.retention.segment_bytes);
    if i64::try_from(len).is_ok_and(|len| len > max) {
        return Err(ValidateError::LargerThanSegment(len, max));
    }
    Ok(match rules.timestamp_type {
        TimestampType::CreateTime => Valid {
            batch: batch.with_create_time(max_timestamp),
            log_append_time: None,
        },
        TimestampType::LogAppendTime => Valid {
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
    let agree = match header.producer_id.0 {
        -1 => !header.is_transactional(),
        id => id >= 0 && header.producer_epoch.0 >= 0 && header.base_sequence.0 >= 0,
    };
    if agree {
        Ok(())
    } else {
        Err(InvalidRecord::ProducerFields)
    }
}

#[cfg(test)]
mod tests;
