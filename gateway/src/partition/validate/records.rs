//! Per-record validation: offsets, timestamps and keys.

use store_adapter::batch::BatchHeader;
use store_adapter::records::{Record, Records, walk};

use super::{InvalidRecord, RecordRejection, RejectedRecord, ValidateError};
use crate::config::{TimestampType, TopicRules};

const NO_TIMESTAMP: i64 = -1;
/// The most record errors in one response. A batch may claim more records than its bytes can hold.
const RECORD_ERRORS_MAX: usize = 65_536;

/// Validates the records of one batch and collects their errors.
pub(super) struct RecordCheck<'a> {
    rules: &'a TopicRules,
    header: BatchHeader,
    max_timestamp: i64,
    now_ms: i64,
    /// The producer set the LogAppendTime attribute.
    claims_append_time: bool,
    rejected: Vec<RejectedRecord>,
    timestamp_rejected: bool,
}

impl<'a> RecordCheck<'a> {
    pub(super) fn new(rules: &'a TopicRules, header: &BatchHeader, now_ms: i64) -> Self {
        Self {
            rules,
            // Clear the LogAppendTime bit, so that the records' own timestamps are checked.
            header: BatchHeader {
                attributes: header.attributes & !0x08,
                ..*header
            },
            max_timestamp: NO_TIMESTAMP,
            now_ms,
            claims_append_time: header.is_log_append_time(),
            rejected: Vec::new(),
            timestamp_rejected: false,
        }
    }

    /// Checks uncompressed records. Returns the largest timestamp, -1 if there is none.
    pub(super) fn uncompressed(mut self, records: &[u8]) -> Result<i64, ValidateError> {
        let records =
            Records::decompressed(&self.header, records).map_err(InvalidRecord::Record)?;
        for (index, record) in (0..).zip(records) {
            self.record(index, &record.map_err(InvalidRecord::Record)?)?;
        }
        self.finish()
    }

    /// Like [`Self::uncompressed`], for compressed records. Subtracts their decompressed size from
    /// `budget`.
    pub(super) fn compressed(
        mut self,
        records: &[u8],
        budget: &mut usize,
    ) -> Result<i64, ValidateError> {
        let header = self.header;
        // A batch that fails has used an unknown part of the budget.
        let max = std::mem::take(budget);
        *budget = max
            - walk(&header, records, max, |index, record| {
                self.record(index, record)
            })?;
        self.finish()
    }

    #[inline]
    fn record(&mut self, index: i32, record: &Record<'_>) -> Result<(), InvalidRecord> {
        if record.offset_delta != index {
            return Err(InvalidRecord::OffsetDelta {
                index,
                offset_delta: record.offset_delta,
            });
        }
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
        if self.rules.compact && record.key.is_none() {
            self.reject(index, RecordRejection::NullKey);
        } else if let Some(reason) = self.timestamp(record.timestamp) {
            self.reject(index, reason);
        }
        Ok(())
    }

    /// Checks a compressed batch by its header, which has the first and largest timestamps but no
    /// keys.
    pub(super) fn header_only(mut self) -> Result<i64, ValidateError> {
        let header = self.header;
        self.max_timestamp = header.max_timestamp;
        match self.timestamp(header.max_timestamp) {
            Some(RecordRejection::TimestampType) => {
                // The timestamp type applies to every record.
                for index in 0..header.records_count {
                    self.reject(index, RecordRejection::TimestampType);
                    if self.rejected.len() == RECORD_ERRORS_MAX {
                        break;
                    }
                }
            }
            // The header does not show which record has the largest timestamp.
            Some(_) => self.timestamp_rejected = true,
            None => {
                if let Some(reason) = self.timestamp(header.base_timestamp) {
                    self.reject(0, reason);
                }
            }
        }
        self.finish()
    }

    fn timestamp(&self, timestamp: i64) -> Option<RecordRejection> {
        let create_time = self.rules.timestamp_type == TimestampType::CreateTime;
        if !create_time || timestamp == NO_TIMESTAMP {
            return self
                .claims_append_time
                .then_some(RecordRejection::TimestampType);
        }
        let age = self.now_ms.saturating_sub(timestamp);
        let ahead = timestamp.saturating_sub(self.now_ms);
        let out_of_range =
            age > self.rules.timestamp_before_max_ms || ahead > self.rules.timestamp_after_max_ms;
        out_of_range.then_some(RecordRejection::Timestamp(timestamp))
    }

    fn reject(&mut self, index: i32, reason: RecordRejection) {
        self.timestamp_rejected |= reason != RecordRejection::NullKey;
        if self.rejected.len() < RECORD_ERRORS_MAX {
            self.rejected.push(RejectedRecord { index, why: reason });
        }
    }

    fn finish(self) -> Result<i64, ValidateError> {
        if self.timestamp_rejected {
            Err(ValidateError::InvalidTimestamp(self.rejected))
        } else if self.rejected.is_empty() {
            Ok(self.max_timestamp)
        } else {
            Err(ValidateError::InvalidRecords(self.rejected))
        }
    }
}
