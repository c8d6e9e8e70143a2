//! The interface through which the group service finds a group's coordinator.

use std::fmt::Debug;
use std::sync::Arc;

use store_adapter::ids::BrokerId;

use crate::service::metadata::view::ClusterView;

/// A group's coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// This broker.
    Here {
        /// The hash bucket of the group ID. The controller assigns whole slots to brokers.
        slot: u32,
        /// The assignment epoch at which this broker received the slot.
        epoch: u32,
    },
    /// Another broker.
    Broker(BrokerId),
    /// No broker is assigned yet.
    Nobody,
}

/// The assignment of groups to brokers.
pub trait GroupRouting: Send + Sync + Debug + 'static {
    /// Finds the coordinator of `group`.
    fn route(&self, group: &str) -> Route;
    /// False while this broker has lost contact with its cluster, so its routes may be stale.
    fn is_current(&self) -> bool {
        true
    }
    /// The topics and configs that consumer groups work with.
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        None
    }
}
