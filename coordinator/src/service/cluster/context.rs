//! The dependencies and settings that a node's tasks share.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::local::{Host, LocalIdentity};
use store_adapter::runtime::Env;
use store_adapter::volume::Volume;

use super::config::{HEARTBEAT_INTERVAL, NodeConfig};
use super::membership::Membership;

/// The dependencies and settings that startup needs.
#[derive(Debug)]
pub(super) struct NodeContext {
    pub(super) env: Env,
    /// The data directory, which the brokers of a cluster share.
    pub(super) volume: Arc<dyn Volume>,
    /// Identifies this process, and detects other broker processes on this host.
    pub(super) host: Arc<dyn Host>,
    /// This broker's local record of the cluster ID.
    pub(super) identity: Arc<dyn LocalIdentity>,
    pub(super) config: NodeConfig,
    /// The cluster ID to use if the volume is empty; `None` for a random one.
    pub(super) new_cluster_id: Option<String>,
    /// `None` for a broker that is started without cluster support.
    pub(super) membership: Option<Membership>,
}

impl NodeContext {
    /// The membership settings; `None` if this broker cannot share the volume, because a setting
    /// forbids it (`exclusive`) or the assignment is managed externally (`assigned`).
    pub(super) fn shared_membership(&self) -> Option<&Membership> {
        let can_share = |own: &&Membership| own.exclusive.is_none() && !self.config.assigned;
        self.membership.as_ref().filter(can_share)
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        let membership = self.membership.as_ref();
        membership.map_or(HEARTBEAT_INTERVAL, |own| own.heartbeat_interval)
    }
}
