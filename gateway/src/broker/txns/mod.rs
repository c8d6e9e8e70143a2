//! Applies the transaction coordinator's decisions on this broker: writes markers or queues them
//! for other brokers, commits or drops transactional offsets, fences old producer epochs, and
//! records history.

pub(crate) mod activity;
pub(crate) mod hints;
pub mod history;
pub mod hold;
mod markers;
mod owner_lookup;
mod queue;
mod tasks;
mod verify;

use std::sync::Arc;

use coordinator::service::fences::Fences;
use coordinator::service::producer_ids::ProducerIds;
use coordinator::service::txns::{HistorySink, TxnPorts};

pub use self::markers::LocalMarkers;
pub use self::owner_lookup::NodeOwnerLookup;
pub use self::queue::MarkerQueuePoller;
pub(crate) use self::tasks::spawn;
pub use self::tasks::start_txn_tasks;
pub(crate) use self::verify::{
    Precheck, TxnBatch, Verification, VerifyError, VerifyRequest, precheck,
};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    MarkerQueuePoller as QueuePasses, NodeOwnerLookup as NodeHomes, start_txn_tasks as start_passes,
};

/// Builds the interfaces through which the transaction coordinator acts on this broker.
pub fn ports(
    ids: Arc<ProducerIds>,
    fences: Fences,
    poller: &MarkerQueuePoller,
    history: Arc<dyn HistorySink>,
) -> TxnPorts {
    TxnPorts {
        ids,
        // Finds the broker that owns a partition or group.
        homes: poller.homes.clone(),
        markers: poller.markers.clone(),
        groups: Arc::new(poller.offsets.clone()),
        fences: Arc::new(fences),
        queue: Arc::new(poller.queues.clone()),
        history,
    }
}
