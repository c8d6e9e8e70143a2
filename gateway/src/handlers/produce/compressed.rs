//! Validates batches that need decompression or recompression, before any of the request is queued.

use std::collections::BTreeMap;

use super::{PendingAppend, Position};
use crate::partition::DECOMPRESSED_ON_WORKER_MAX;
use crate::partition::validate::{self, ValidateError, ValidatedBatch};

/// The result of validating a batch.
pub(super) type Validation = Result<ValidatedBatch, ValidateError>;

/// Validation results by position in the request.
pub(super) type Validations = BTreeMap<Position, Validation>;

impl PendingAppend {
    /// Stores the validation results. The connection reads no further request until this completes.
    pub(super) async fn validate_compressed(&mut self) {
        if self.request_error.is_some() {
            return;
        }
        let mut validated = Validations::new();
        // Bytes that may be decompressed on this async worker before a blocking thread takes over.
        let mut inline_budget = DECOMPRESSED_ON_WORKER_MAX;
        let topics = self.request.topic_data.iter().zip(&self.topics);
        for (t, (topic, hosted_topic)) in topics.enumerate() {
            let Ok(hosted_topic) = hosted_topic else {
                continue;
            };
            let rules = &hosted_topic.rules;
            for (p, data) in topic.partition_data.iter().enumerate() {
                let records = data.records.as_ref();
                let batch = validate::single_batch(records, self.context.version);
                let (Ok(batch), Some(partition)) = (batch, hosted_topic.any_partition(data.index))
                else {
                    continue;
                };
                let recompress = hosted_topic
                    .compression
                    .filter(|to| to.codec != batch.codec());
                let decompress = batch.is_compressed() && rules.must_decompress();
                // `duplicates` holds the partitions that the request lists twice, which are
                // rejected.
                if !(decompress || recompress.is_some()) || self.duplicates.contains(&(t, p)) {
                    continue;
                }
                let now_ms = self.broker.env().clock.wall_ms();
                let validation = if recompress.is_some() {
                    partition
                        .validate_on_thread(&batch, rules, recompress, now_ms)
                        .await
                } else {
                    partition
                        .validate_batch(&batch, rules, now_ms, &mut inline_budget)
                        .await
                };
                validated.insert((t, p), validation);
            }
        }
        self.validations = validated;
    }
}
