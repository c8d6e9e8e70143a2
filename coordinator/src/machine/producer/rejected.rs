//! Tracks each producer's earliest batch that was rejected with a retriable error.
//!
//! An unknown producer may start at any sequence. If its first batch is rejected, the next one in
//! flight could be accepted, and the retry of the first would be out of order forever. Apache Kafka
//! has that gap. Here, later batches of that epoch are rejected until the retry arrives.
//!
//! This state is not persisted: a crash closes all connections, and clients then resend their
//! unacknowledged batches in order.

use std::collections::BTreeMap;

use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};

use super::BatchMeta;

/// Limit on tracked producers. Further producers may start at any sequence, as in Kafka.
const PRODUCERS_MAX: usize = 65_536;

#[derive(Debug, Clone, Copy)]
struct FirstRejected {
    epoch: ProducerEpoch,
    seq: Sequence,
    rejected_ms: i64,
}

impl FirstRejected {
    /// Whether to keep this batch rather than `other`. A lower sequence can arrive later, if it was
    /// first sent to another broker.
    fn precedes(&self, other: Self) -> bool {
        self.epoch > other.epoch || (self.epoch == other.epoch && self.seq <= other.seq)
    }

    fn is_unexpired(&self, batch: &BatchMeta, limit_ms: i64) -> bool {
        batch.append_ms.saturating_sub(self.rejected_ms) < limit_ms
    }
}

/// For each producer, the rejected batch whose retry must come first.
#[derive(Debug, Default)]
pub(super) struct RejectedBatches(BTreeMap<ProducerId, FirstRejected>);

impl RejectedBatches {
    /// Records a rejected batch. The lowest sequence of the newest epoch is kept for `limit_ms`.
    pub(super) fn record(&mut self, batch: &BatchMeta, limit_ms: i64) {
        let first = FirstRejected {
            epoch: batch.producer_epoch,
            seq: batch.first_seq,
            rejected_ms: batch.append_ms,
        };
        let has_capacity = self.0.len() < PRODUCERS_MAX;
        match self.0.get_mut(&batch.producer_id) {
            Some(existing)
                if existing.precedes(first) && existing.is_unexpired(batch, limit_ms) => {}
            Some(existing) => *existing = first,
            None if has_capacity => {
                self.0.insert(batch.producer_id, first);
            }
            None => {}
        }
    }

    /// Restarts the producer's time limit.
    pub(super) fn renew(&mut self, batch: &BatchMeta) {
        if let Some(first) = self.0.get_mut(&batch.producer_id) {
            first.rejected_ms = batch.append_ms;
        }
    }

    /// Whether an earlier batch, rejected less than `limit_ms` ago, must come before this one.
    pub(super) fn blocks(&self, batch: &BatchMeta, limit_ms: i64) -> bool {
        self.blocking_sequence(batch, limit_ms).is_some()
    }

    /// The first sequence number of the batch that must come before this one.
    pub(super) fn blocking_sequence(&self, batch: &BatchMeta, limit_ms: i64) -> Option<Sequence> {
        let first = self.0.get(&batch.producer_id)?;
        let is_earlier = first.epoch == batch.producer_epoch && first.seq < batch.first_seq;
        (is_earlier && first.is_unexpired(batch, limit_ms)).then_some(first.seq)
    }

    /// Stops tracking the producer, because its rejected batch needs no further retry.
    pub(super) fn remove(&mut self, id: ProducerId) {
        self.0.remove(&id);
    }

    /// Drops rejections that are at least `limit_ms` old.
    pub(super) fn expire(&mut self, now_ms: i64, limit_ms: i64) {
        self.0
            .retain(|_, first| now_ms.saturating_sub(first.rejected_ms) < limit_ms);
    }
}
