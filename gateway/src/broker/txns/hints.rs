//! Wake-up hints between brokers. Brokers exchange transaction markers and fenced producer epochs
//! through shared files, which they poll. Polling alone completes every transaction; a hint after
//! each write makes that take milliseconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::Fence;
use coordinator::service::txns::{FenceSink, MarkerQueue, PortFuture, TxnPorts};
use coordinator::volume::format::MarkerQueueFile;
use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerEpoch};
use tokio::sync::Notify;

use crate::broker::link::PeerLink;
use crate::broker::link::message::Hint;

/// Signals that make a periodic transaction task run now. A signal during a run causes one more.
#[derive(Debug, Default)]
pub(crate) struct Wakeups {
    /// Polls for markers that other brokers queued for this one.
    pub(crate) markers: Arc<Notify>,
    /// Polls for confirmations of the markers that this broker queued.
    pub(crate) confirmations: Arc<Notify>,
    /// Polls for producer epochs that other brokers fenced.
    pub(crate) fences: Arc<Notify>,
    /// Completes prepared transactions.
    pub(crate) reconcile: Arc<Notify>,
    /// When each poll of other brokers' files last succeeded, by the monotonic clock.
    pub(crate) last_polls: Mutex<BTreeMap<&'static str, Duration>>,
}

/// Wraps the coordinator's interfaces to send a hint after each write that another broker polls
/// for.
pub(crate) fn with_hints(ports: TxnPorts, link: &PeerLink) -> TxnPorts {
    TxnPorts {
        queue: Arc::new(WithHints(link.clone(), ports.queue)),
        fences: Arc::new(WithHints(link.clone(), ports.fences)),
        ..ports
    }
}

/// The link that sends the hints, and the wrapped interface.
#[derive(Debug)]
struct WithHints<T: ?Sized>(PeerLink, Arc<T>);

impl MarkerQueue for WithHints<dyn MarkerQueue> {
    fn enqueue(
        &self,
        to: BrokerId,
        epoch: ProducerEpoch,
        entry: MarkerQueueFile,
    ) -> PortFuture<'_> {
        Box::pin(async move {
            self.1.enqueue(to, epoch, entry).await?;
            self.0.hint(to, Hint::Queue);
            Ok(())
        })
    }
}

impl FenceSink for WithHints<dyn FenceSink> {
    fn ready(&self) -> PortFuture<'_> {
        self.1.ready()
    }

    fn publish(&self, fences: Vec<Fence>) -> PortFuture<'_> {
        Box::pin(async move {
            self.1.publish(fences).await?;
            self.0.hint_all(Hint::Fences);
            Ok(())
        })
    }
}
