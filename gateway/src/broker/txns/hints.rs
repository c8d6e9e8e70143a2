//! Wake-up hints. The polls alone finish every transaction; hints make that take milliseconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::txn::Fence;
use coordinator::service::txns::{Done, FenceSink, MarkerQueue, TxnPorts};
use coordinator::volume::format::MarkerQueueFile;
use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerEpoch};
use tokio::sync::Notify;

use crate::broker::link::Link;
use crate::broker::link::message::Hint;

/// Makes a pass run now. A wake-up during a pass causes one more.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    pub(crate) receive: Arc<Notify>,
    pub(crate) settle: Arc<Notify>,
    pub(crate) fences: Arc<Notify>,
    pub(crate) reconcile: Arc<Notify>,
    /// When each poll of other brokers' files last succeeded, by the monotonic clock.
    pub(crate) polled: Mutex<BTreeMap<&'static str, Duration>>,
}

/// Ports that send a hint after each write that another broker waits for.
pub(crate) fn with_hints(ports: TxnPorts, link: &Link) -> TxnPorts {
    TxnPorts {
        queue: Arc::new(Hinting(link.clone(), ports.queue)),
        fences: Arc::new(Hinting(link.clone(), ports.fences)),
        ..ports
    }
}

#[derive(Debug)]
struct Hinting<T: ?Sized>(Link, Arc<T>);

impl MarkerQueue for Hinting<dyn MarkerQueue> {
    fn enqueue(&self, to: BrokerId, epoch: ProducerEpoch, entry: MarkerQueueFile) -> Done<'_> {
        Box::pin(async move {
            self.1.enqueue(to, epoch, entry).await?;
            self.0.hint(to, Hint::Queue);
            Ok(())
        })
    }
}

impl FenceSink for Hinting<dyn FenceSink> {
    fn ready(&self) -> Done<'_> {
        self.1.ready()
    }

    fn publish(&self, fences: Vec<Fence>) -> Done<'_> {
        Box::pin(async move {
            self.1.publish(fences).await?;
            self.0.hint_all(Hint::Fences);
            Ok(())
        })
    }
}
