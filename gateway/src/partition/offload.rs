//! Chooses the thread that validates a batch, so that decompression does not stall other requests.
//! Small batches are decompressed on the async worker. Large ones, and all that are recompressed,
//! run on blocking threads, a few at a time.

use std::sync::Arc;

use store_adapter::compression::{Compression, CompressionError, DECOMPRESSED_MAX};
use tokio::sync::oneshot;

use super::Partition;
use super::validate::{
    self, InvalidRecord, SingleBatch, TopicRules, ValidateError, ValidatedBatch,
};

/// The total size to which the batches of one request may decompress on the async worker.
pub const DECOMPRESSED_ON_WORKER_MAX: usize = 1 << 20;
/// A usual compression ratio. A batch that would exceed the worker's budget at this ratio goes
/// straight to a thread, so that its start is not decompressed twice.
const USUAL_RATIO: usize = 4;

impl Partition {
    /// Validates a batch like [`validate::batch`]. `budget` is the number of bytes that may still
    /// be decompressed on the async worker, and is reduced by this batch.
    ///
    /// # Errors
    /// Returns the first check that the batch fails.
    pub async fn validate_batch(
        &self,
        batch: &SingleBatch,
        rules: &TopicRules,
        now_ms: i64,
        budget: &mut usize,
    ) -> Result<ValidatedBatch, ValidateError> {
        if batch.bytes().len() <= *budget / USUAL_RATIO {
            match validate::batch_within(batch.clone(), rules, None, now_ms, budget) {
                Err(error) if is_over_budget(&error) => {}
                verdict => return verdict,
            }
        }
        self.validate_on_thread(batch, rules, None, now_ms).await
    }

    /// Runs [`validate::batch`] on a blocking thread, and recompresses if `recompress` is given.
    pub(crate) async fn validate_on_thread(
        &self,
        batch: &SingleBatch,
        rules: &TopicRules,
        recompress: Option<Compression>,
        now_ms: i64,
    ) -> Result<ValidatedBatch, ValidateError> {
        let (batch, rules) = (batch.clone(), rules.clone());
        let validate = move || {
            validate::batch_within(batch, &rules, recompress, now_ms, &mut { DECOMPRESSED_MAX })
        };
        let fallback = validate.clone();
        self.on_thread(validate).await.unwrap_or_else(fallback)
    }

    /// Runs work that decompresses on a blocking thread; `None` if none could be started.
    pub(crate) async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // `unpacking` limits concurrent decompression across all partitions.
        let permit = Arc::clone(&self.deps.unpacking).acquire_owned().await;
        let (sender, outcome) = oneshot::channel();
        let task = Box::pin(async move {
            let outcome = work();
            drop(permit);
            // The request may have been dropped.
            sender.send(outcome).unwrap_or_default();
        });
        self.deps.env.runtime.spawn_job("validate", task);
        outcome.await.ok()
    }
}

/// Whether validation failed in decompression (`Packed`) only because the async worker's budget ran
/// out.
fn is_over_budget(error: &ValidateError) -> bool {
    let ValidateError::InvalidRecord(InvalidRecord::Packed(reason)) = error else {
        return false;
    };
    matches!(reason, CompressionError::TooLarge { max } if *max < DECOMPRESSED_MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use store_adapter::memory::MemoryStore;

    use super::super::testing::{NO_PRODUCER, header, lead_with_manual_io};
    use super::*;

    /// A batch of one record with a value of `len` zeros.
    fn compressed(len: usize) -> SingleBatch {
        let varint = |value: usize| {
            let groups = [0, 7, 14, 21].map(|shift| ((value << 1) >> shift).to_le_bytes()[0]);
            [
                groups[0] | 0x80,
                groups[1] | 0x80,
                groups[2] | 0x80,
                groups[3] | 0x80,
                0,
            ]
        };
        let mut record = [&varint(len + 10)[..], &[0, 0, 0, 1], &varint(len)].concat();
        record.resize(record.len() + len + 1, 0);
        let batch = Compression::new(4).batch(header(0, NO_PRODUCER), &record.into());
        validate::single_batch(Some(batch.unwrap().bytes()), 11).unwrap()
    }

    #[tokio::test]
    async fn batches_past_the_budget_of_the_worker_are_validated_on_a_thread() {
        let (partition, io_tasks) = lead_with_manual_io(Arc::new(MemoryStore::new())).await;
        let rules = TopicRules {
            timestamp_after_max_ms: i64::MAX,
            ..TopicRules::default()
        };
        let mut budget = DECOMPRESSED_ON_WORKER_MAX;
        for _ in 0..16 {
            let batch = compressed(64_000);
            let verdict = partition
                .validate_batch(&batch, &rules, 0, &mut budget)
                .now_or_never();
            verdict.unwrap().unwrap();
        }
        assert!(io_tasks.take().is_empty());
        let too_large = InvalidRecord::Packed(CompressionError::TooLarge { max: 64 << 20 });
        for (len, error) in [
            (64_000, None),
            (3 << 20, None),
            (64 << 20, Some(too_large.into())),
        ] {
            let batch = compressed(len);
            let mut verdict = Box::pin(partition.validate_batch(&batch, &rules, 0, &mut budget));
            assert!(verdict.as_mut().now_or_never().is_none());
            for task in io_tasks.take() {
                task.now_or_never().unwrap();
            }
            assert_eq!(verdict.now_or_never().unwrap().err(), error);
        }
    }
}
