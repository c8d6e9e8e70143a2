//! Finds the broker that leads a partition or coordinates a group, so that the transaction
//! coordinator knows where to send markers and offset decisions.

use std::sync::Arc;

use coordinator::machine::txn::Destination;
use coordinator::service::cluster::{ClusterNode, ClusterView, Ownership};
use coordinator::service::txns::OwnerLookup;
use store_adapter::ids::BrokerId;
use uuid::Uuid;

/// Looks up owners in this node's view of the cluster. A topic counts as deleted only if it has a
/// tombstone: one that is merely unknown may still need its markers.
#[derive(Debug, Clone)]
pub struct NodeOwnerLookup(pub ClusterNode);

impl NodeOwnerLookup {
    fn destination(&self, owner: Option<Ownership>) -> Destination {
        match owner {
            Some(owner) if owner.broker == self.0.broker() => Destination::Here,
            Some(owner) => Destination::Broker(owner.broker),
            None => Destination::Unknown,
        }
    }

    /// Whether the topic has a tombstone.
    pub fn is_deleted(&self, topic: Uuid) -> bool {
        self.0.view().topics.is_deleted(topic)
    }

    /// This broker's ID.
    pub fn broker(&self) -> BrokerId {
        self.0.broker()
    }
}

impl OwnerLookup for NodeOwnerLookup {
    fn is_current(&self) -> bool {
        self.0.is_current()
    }

    fn partition(&self, topic: &str, id: Option<Uuid>, partition: i32) -> Destination {
        let view = self.0.view();
        let Ok(partition) = u32::try_from(partition) else {
            return Destination::Unknown;
        };
        if id.is_some_and(|id| view.topics.is_deleted(id)) {
            return Destination::Deleted;
        }
        let name = name_of(&view, topic, id);
        let owner = name.and_then(|name| view.assignment.leader(&name, partition));
        self.destination(owner)
    }

    fn group(&self, group: &str) -> Destination {
        let view = self.0.view();
        let slot = view.assignment.group_slot(group);
        self.destination(slot.map(|(_, owner)| owner))
    }
}

/// The name of a known topic, looked up by `id` if given and otherwise by name.
fn name_of(view: &ClusterView, topic: &str, id: Option<Uuid>) -> Option<Arc<str>> {
    let known = match id {
        Some(id) => view.topics.by_id(id),
        None => view.topics.get(topic),
    };
    known.map(|topic| topic.name.clone())
}
