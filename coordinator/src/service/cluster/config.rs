//! The settings with which a broker creates or joins a cluster.

use std::time::Duration;

use store_adapter::ids::BrokerId;

use crate::service::metadata::settings::Levels;
use crate::volume::format::Listener;

/// The default interval between heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A broker's startup settings.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The broker ID (`node.id`).
    pub broker_id: BrokerId,
    /// The addresses advertised to clients (`advertised.listeners`).
    pub listeners: Vec<Listener>,
    /// Version of the software.
    pub version: String,
    /// Minimum number of shards (journals that partitions share) in the embedded store, at least 1.
    /// The count never decreases.
    pub shards: u32,
    /// Initial feature levels. Levels that the cluster has already finalized take precedence.
    pub features: Levels,
    /// Whether `assignment.json`, which lists leaders and coordinators, is managed externally. If
    /// so, the broker rereads it at every heartbeat, never modifies it, and rejects topic changes.
    /// If no assignment exists yet, the broker writes the first one as a single broker would.
    pub assigned: bool,
}
