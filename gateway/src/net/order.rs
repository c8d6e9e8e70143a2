//! Makes a connection's requests take effect in the order in which they were sent (`INV-W2`).
//!
//! Apache Kafka reads a connection's next request only after it has responded to the last one.
//! Here, requests of some APIs *overlap*: once one has queued its effects in order, the next such
//! request can start before they are durable and share their fsync. All other requests are
//! *exclusive*: one starts after all earlier responses are ready, and no later request is read
//! until its own response is ready.
//!
//! Locks in [`crate::protocol::turns`] order overlapping requests for the same transactional ID,
//! producer or group.

use kafka_protocol::messages::ApiKey;
use tokio::sync::watch;

use crate::protocol::api::ADD_PARTITIONS_BATCHED_FROM;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{Pipeline as Line, ReadyCounter as Settled};

/// Whether requests of this API and version may overlap. All others are exclusive.
pub fn overlaps(key: i16, version: i16) -> bool {
    match ApiKey::try_from(key) {
        Ok(
            ApiKey::Produce
            | ApiKey::OffsetCommit
            | ApiKey::Heartbeat
            | ApiKey::InitProducerId
            | ApiKey::AddOffsetsToTxn
            | ApiKey::EndTxn
            | ApiKey::TxnOffsetCommit,
        ) => true,
        // The batched versions are the ones that brokers send, for several transactions each.
        Ok(ApiKey::AddPartitionsToTxn) => version < ADD_PARTITIONS_BATCHED_FROM,
        _ => false,
    }
}

/// The reader's view of a connection's pipeline: decides when the next request may start.
#[derive(Debug)]
pub struct Pipeline {
    /// Number of requests queued for a response so far.
    queued_count: u64,
    /// Number of responses that must be ready before an exclusive request starts.
    before_exclusive: u64,
    /// Number of responses that must be ready before any request starts.
    before_any: u64,
    ready_count: watch::Receiver<u64>,
}

/// The writer's handle for counting ready responses, which [`Pipeline`] waits on.
#[derive(Debug)]
pub struct ReadyCounter(watch::Sender<u64>);

impl Pipeline {
    /// Creates the reader's and the writer's end for a new connection.
    pub fn new() -> (Self, ReadyCounter) {
        let (sender, ready_count) = watch::channel(0);
        let pipeline = Self {
            queued_count: 0,
            before_exclusive: 0,
            before_any: 0,
            ready_count,
        };
        (pipeline, ReadyCounter(sender))
    }

    /// Whether an overlapping request may start: no exclusive request is in flight.
    pub fn can_overlap(&self) -> bool {
        *self.ready_count.borrow() >= self.before_any
    }

    /// Waits for [`Pipeline::can_overlap`]. Returns false if the writer has ended. Cancel safe.
    pub async fn wait_can_overlap(&mut self) -> bool {
        self.wait_for_count(self.before_any).await
    }

    /// Whether an exclusive request may start: all earlier responses are ready.
    pub fn is_idle(&self) -> bool {
        *self.ready_count.borrow() >= self.before_exclusive
    }

    /// Waits for [`Pipeline::is_idle`]. Returns false if the writer has ended. Cancel safe.
    pub async fn wait_idle(&mut self) -> bool {
        self.wait_for_count(self.before_exclusive).await
    }

    async fn wait_for_count(&mut self, count: u64) -> bool {
        self.ready_count
            .wait_for(|ready| *ready >= count)
            .await
            .is_ok()
    }

    /// Counts a request that will get a response. `is_pending` means that it is not ready yet.
    pub fn add(&mut self, overlaps: bool, is_pending: bool) {
        self.queued_count += 1;
        if is_pending {
            self.before_exclusive = self.queued_count;
            if !overlaps {
                self.before_any = self.queued_count;
            }
        }
    }
}

impl ReadyCounter {
    /// Records that the next response, in request order, is ready.
    pub fn add(&self) {
        self.add_many(1);
    }

    pub(super) fn add_many(&self, count: usize) {
        self.0.send_modify(|ready| *ready += count as u64);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn exclusive_request_waits_for_earlier_ones_and_blocks_later_ones() {
        let (mut pipeline, settled) = Pipeline::new();
        pipeline.add(true, true);
        pipeline.add(true, true);
        assert!(pipeline.can_overlap(), "they overlap");
        assert!(!pipeline.is_idle());
        settled.add();
        assert!(pipeline.wait_idle().now_or_never().is_none());
        settled.add();
        assert_eq!(pipeline.wait_idle().now_or_never(), Some(true));
        pipeline.add(false, true);
        assert!(pipeline.wait_can_overlap().now_or_never().is_none());
        settled.add();
        assert_eq!(pipeline.wait_can_overlap().now_or_never(), Some(true));
        // A response that is ready immediately blocks no later request.
        pipeline.add(false, false);
        assert!(pipeline.can_overlap() && pipeline.is_idle());
        pipeline.add(true, true);
        drop(settled);
        assert_eq!(pipeline.wait_idle().now_or_never(), Some(false));
    }

    #[test]
    fn only_apis_ordered_in_the_first_stage_overlap() {
        let all = crate::protocol::api::api_table();
        let some = all.iter().filter(|api| overlaps(api.key, 0));
        let names: Vec<_> = some.map(|api| api.name).collect();
        assert_eq!(
            names,
            [
                "Produce",
                "OffsetCommit",
                "Heartbeat",
                "InitProducerId",
                "AddPartitionsToTxn",
                "AddOffsetsToTxn",
                "EndTxn",
                "TxnOffsetCommit"
            ]
        );
        assert!(overlaps(24, 3) && !overlaps(24, 4) && !overlaps(-1, 0));
    }
}
