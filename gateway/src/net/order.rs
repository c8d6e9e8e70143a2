//! Makes a connection's requests take effect in the order in which they were sent (`INV-W2`).
//!
//! Apache Kafka reads a connection's next request only after it has responded to the last one.
//! Here, requests of some APIs *overlap*: the stack's first stage fixes the order of their effects,
//! so the next such request can start before they are durable and share their fsync. All other
//! requests are *exclusive*: one starts after all earlier requests are *settled* (their responses
//! are ready), and no later request is read until it is settled too.
//!
//! [`crate::protocol::turns`] orders overlapping requests for the same transactional ID, producer
//! or group.

use kafka_protocol::messages::ApiKey;
use tokio::sync::watch;

use crate::protocol::api::ADD_OF_BROKERS_FROM;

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
        Ok(ApiKey::AddPartitionsToTxn) => version < ADD_OF_BROKERS_FROM,
        _ => false,
    }
}

/// The reader's view of a connection's pipeline: decides when the next request may start.
#[derive(Debug)]
pub struct Line {
    /// Number of requests queued for a response so far.
    ordered: u64,
    /// Number of requests that must be settled before an exclusive request starts.
    before_alone: u64,
    /// Number of requests that must be settled before any request starts.
    before_any: u64,
    settled: watch::Receiver<u64>,
}

/// The writer's handle for counting settled requests, which [`Line`] waits on.
#[derive(Debug)]
pub struct Settled(watch::Sender<u64>);

impl Line {
    /// Creates the reader's and the writer's end for a new connection.
    pub fn new() -> (Self, Settled) {
        let (sender, settled) = watch::channel(0);
        let line = Self {
            ordered: 0,
            before_alone: 0,
            before_any: 0,
            settled,
        };
        (line, Settled(sender))
    }

    /// Whether an overlapping request may start: no exclusive request is in flight.
    pub fn is_free(&self) -> bool {
        *self.settled.borrow() >= self.before_any
    }

    /// Waits until [`Line::is_free`] holds. Returns false if the writer has ended. Cancel safe.
    pub async fn free(&mut self) -> bool {
        self.reach(self.before_any).await
    }

    /// Whether an exclusive request may start: all earlier responses are ready.
    pub fn is_settled(&self) -> bool {
        *self.settled.borrow() >= self.before_alone
    }

    /// Waits until [`Line::is_settled`] holds. Returns false if the writer has ended. Cancel safe.
    pub async fn settled(&mut self) -> bool {
        self.reach(self.before_alone).await
    }

    async fn reach(&mut self, count: u64) -> bool {
        self.settled
            .wait_for(|settled| *settled >= count)
            .await
            .is_ok()
    }

    /// Counts a request that will get a response. `later` means that the response is not ready yet.
    pub fn add(&mut self, overlaps: bool, later: bool) {
        self.ordered += 1;
        if later {
            self.before_alone = self.ordered;
            if !overlaps {
                self.before_any = self.ordered;
            }
        }
    }
}

impl Settled {
    /// Records that the next response, in request order, is ready.
    pub fn add(&self) {
        self.0.send_modify(|settled| *settled += 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn what_stands_alone_waits_and_is_waited_for() {
        let (mut line, settled) = Line::new();
        line.add(true, true);
        line.add(true, true);
        assert!(line.is_free(), "they overlap");
        assert!(!line.is_settled());
        settled.add();
        assert!(line.settled().now_or_never().is_none());
        settled.add();
        assert_eq!(line.settled().now_or_never(), Some(true));
        line.add(false, true);
        assert!(line.free().now_or_never().is_none());
        settled.add();
        assert_eq!(line.free().now_or_never(), Some(true));
        // A response that is ready immediately blocks no later request.
        line.add(false, false);
        assert!(line.is_free() && line.is_settled());
        line.add(true, true);
        drop(settled);
        assert_eq!(line.settled().now_or_never(), Some(false));
    }

    #[test]
    fn kinds_overlap_whose_effects_have_their_place_at_once() {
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
