//! Validates batches that need decompression or recompression, before any of the request is queued.

use std::collections::BTreeMap;

use super::{Place, Unordered};
use crate::partition::UNPACKED_ON_WORKER_MAX;
use crate::partition::validate::{self, Valid, ValidateError};

/// The result of validating a batch.
pub(super) type Verdict = Result<Valid, ValidateError>;

/// Validation results by position in the request.
pub(super) type Judged = BTreeMap<Place, Verdict>;

impl Unordered {
    /// Stores the validation results. The connection reads no further request until this completes.
    pub(super) async fn judge(&mut self) {
        if self.whole.is_some() {
            return;
        }
        let mut judged = Judged::new();
        let mut room = UNPACKED_ON_WORKER_MAX;
        let topics = self.request.topic_data.iter().zip(&self.hosted);
        for (t, (topic, hosted)) in topics.enumerate() {
            let Ok(hosted) = hosted else { continue };
            let rules = &hosted.rules;
            for (p, data) in topic.partition_data.iter().enumerate() {
                let records = data.records.as_ref();
                let single = validate::single_batch(records, self.context.version);
                let (Ok(single), Some(partition)) = (single, hosted.any_partition(data.index))
                else {
                    continue;
                };
                let recompress = hosted.compression.filter(|to| to.codec != single.codec());
                let decompress = single.is_compressed() && rules.look_inside();
                if !(decompress || recompress.is_some()) || self.duplicates.contains(&(t, p)) {
                    continue;
                }
                let now_ms = self.broker.env().clock.wall_ms();
                let verdict = if recompress.is_some() {
                    partition
                        .validate_on_thread(&single, rules, recompress, now_ms)
                        .await
                } else {
                    partition
                        .judge_batch(&single, rules, now_ms, &mut room)
                        .await
                };
                judged.insert((t, p), verdict);
            }
        }
        self.judged = judged;
    }
}
