//! Finds a group's coordinator for the group service: the group ID hashes to a slot, and the
//! controller assigns each slot to a broker.

use std::sync::Arc;

use super::ClusterNode;
use crate::service::groups::{GroupRouting, Route};
use crate::service::metadata::view::ClusterView;

impl GroupRouting for ClusterNode {
    fn is_current(&self) -> bool {
        Self::is_current(self)
    }

    fn cluster(&self) -> Option<Arc<ClusterView>> {
        Some(self.view())
    }

    fn route(&self, group: &str) -> Route {
        match self.view().assignment.group_slot(group) {
            Some((slot, owner)) if owner.broker == self.broker() => Route::Here {
                slot,
                epoch: owner.epoch,
            },
            Some((_, owner)) => Route::Broker(owner.broker),
            None => Route::Nobody,
        }
    }
}
