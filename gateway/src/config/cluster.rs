//! The settings for running several brokers on one shared data directory (the volume).

use std::time::Duration;

use coordinator::volume::format::RackSettings;

use super::listeners::host_port;
use super::{ConfigError, Endpoint, Settings, interval};

const RACK_BYTES_MAX: usize = 255;

/// The checked values of the cluster's keys.
#[derive(Debug, Clone)]
pub(crate) struct ClusterConfig {
    /// The minimum number of shards: the sets of partitions that move between brokers as a unit.
    pub(crate) shards: u32,
    /// The bind address and the advertised address for inter-broker connections.
    pub(crate) peer_listen: Option<Endpoint>,
    pub(crate) peer_advertised: Option<Endpoint>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance: bool,
    pub(crate) rack: RackSettings,
    /// Whether to accept NFS mount options with which a failover can lose records.
    pub(crate) allows_unsafe_mount: bool,
}

impl ClusterConfig {
    pub(crate) fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let endpoint = |key| match settings.get(key).value.as_str() {
            "" => Ok(None),
            text => {
                (host_port(text).map(Some)).ok_or_else(|| settings.invalid_value(key, "HOST:PORT"))
            }
        };
        let peer_advertised = endpoint("peer.advertised")?;
        if peer_advertised.as_ref().is_some_and(Endpoint::is_wildcard) {
            return Err(settings
                .invalid_value("peer.advertised", "an address that other brokers can reach"));
        }
        let heartbeat_interval = interval(settings, "broker.heartbeat.interval.ms")?;
        let session_timeout = interval(settings, "broker.session.timeout.ms")?;
        let name = settings.get("broker.rack").value;
        if name.len() > RACK_BYTES_MAX {
            return Err(settings.invalid_value("broker.rack", "a name of at most 255 bytes"));
        }
        let mut rack = RackSettings::default();
        rack.name = Some(name).filter(|it| !it.is_empty());
        rack.locality = settings.is_true("rack.locality.enable");
        Ok(Self {
            rack,
            shards: settings.number("store.shards")?,
            peer_listen: endpoint("peer.listen")?,
            peer_advertised,
            heartbeat_interval,
            // One late heartbeat must not cause a failover.
            session_timeout: session_timeout.max(3 * heartbeat_interval),
            rebalance: settings.is_true("auto.leader.rebalance.enable"),
            allows_unsafe_mount: settings.is_true("volume.allow.unsafe.mount"),
        })
    }
}

/// Locality without a rack turns it off for the whole cluster.
pub(super) fn warning(settings: &Settings) -> Option<String> {
    let lacks_rack = settings.get("broker.rack").value.is_empty();
    (lacks_rack && settings.is_true("rack.locality.enable"))
        .then(|| "rack.locality.enable has no effect, because broker.rack is not set".to_owned())
}

impl Endpoint {
    /// Whether this is a wildcard address, which binds all interfaces.
    pub(crate) fn is_wildcard(&self) -> bool {
        let address = self.host.parse::<std::net::IpAddr>();
        self.host.is_empty() || address.is_ok_and(|address| address.is_unspecified())
    }
}
