//! Cluster membership: this broker's settings, the other members, and compatibility checks. Brokers
//! form a cluster by registering in the same data directory (the volume).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use store_adapter::ids::BrokerId;

use super::config::{HEARTBEAT_INTERVAL, NodeConfig};
use crate::volume::format::{
    Health, Listener, MemberInfo, RackSettings, Registration, StoreReport,
};

/// The version of the protocol between brokers.
pub const PEER_VERSION: u16 = 1;
/// The highest version that this broker supports. Later versions only add requests and files, so
/// the handshake keeps [`PEER_VERSION`], which older brokers require.
pub(super) const PEER_VERSION_MAX: u16 = 9;
/// Internal: the first version whose brokers coordinate streams groups.
#[doc(hidden)]
pub const STREAMS_PEER_VERSION: u16 = 9;
/// Internal: the feature that is finalized before the first streams group forms.
#[doc(hidden)]
pub const STREAMS_VERSION: &str = "streams.version";
/// Internal: the first version whose brokers write dead letters.
#[doc(hidden)]
pub const DEAD_LETTERS_PEER_VERSION: u16 = 8;
/// The first version whose brokers move partitions between shards.
pub const MOVES_PEER_VERSION: u16 = 6;
/// The first version whose brokers read a [`StoreReport`].
pub(super) const STORE_REPORTS: u16 = 3;
/// The first version whose brokers accept a member with other listener names.
const UNEQUAL_LISTENERS: u16 = 3;

/// The store that a broker publishes once archiving has started. Every release that lacks the
/// archive then finds itself incompatible.
pub(super) const ARCHIVED_STORE: &str = "postgres with --archive";

/// The key with which the brokers of a cluster authenticate each other.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(super) [u8; 32]);

impl Secret {
    /// `bytes` must come from a secure source of randomness.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The key.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// How a broker takes part in a cluster.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Membership {
    /// Identifies the store. All members must have the same.
    pub store: String,
    /// The setting that prevents this broker from sharing the volume, if any.
    pub exclusive: Option<String>,
    /// The defaults that decide which records are deleted. All members must have the same, because
    /// any of them may come to own the only copy.
    pub retention: String,
    /// `broker.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `broker.session.timeout.ms`.
    pub session_timeout: Duration,
    /// `auto.leader.rebalance.enable`.
    pub rebalance: bool,
    /// Whether reading the volume costs requests to a file server. If so, the broker polls only
    /// once per heartbeat while the cluster is idle.
    pub polls_sparingly: bool,
    /// Becomes the cluster's secret if this broker is the one to create it.
    pub new_secret: Secret,
    /// Internal: the location of its archive.
    #[doc(hidden)]
    pub archive: Option<String>,
    /// Internal: this broker has no certificate for its peer port.
    #[doc(hidden)]
    pub lacks_tls: bool,
    /// Internal: its rack.
    #[doc(hidden)]
    pub rack: RackSettings,
}

impl Membership {
    /// The defaults.
    pub fn new(store: &str, new_secret: Secret) -> Self {
        Self {
            store: store.to_owned(),
            exclusive: None,
            retention: String::new(),
            heartbeat_interval: HEARTBEAT_INTERVAL,
            session_timeout: Duration::from_millis(3500),
            rebalance: true,
            polls_sparingly: false,
            new_secret,
            archive: None,
            lacks_tls: false,
            rack: RackSettings::default(),
        }
    }

    /// The settings that this broker publishes in its registration.
    pub(super) fn info(&self, config: &NodeConfig) -> MemberInfo {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        MemberInfo {
            store: self.store.clone(),
            exclusive: self.exclusive.clone(),
            retention: self.retention.clone(),
            shards: config.shards,
            heartbeat_ms: ms(self.heartbeat_interval),
            session_ms: ms(self.session_timeout),
            peer_versions: (PEER_VERSION..=PEER_VERSION_MAX).collect(),
            peer: None,
            draining: false,
            archive: self.archive.clone(),
            lacks_tls: self.lacks_tls,
            store_report: StoreReport::default(),
            rack: self.rack.clone(),
        }
    }
}

/// A registered broker, as this one sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The broker ID.
    pub id: BrokerId,
    /// Identifies its process: increases each time this broker ID starts.
    pub instance: u64,
    /// `None` until a heartbeat is seen or the session times out.
    pub health: Option<Health>,
    /// Its advertised listeners.
    pub listeners: Vec<Listener>,
    /// HOST:PORT for other brokers, once it listens for them.
    pub peer: Option<String>,
    /// The version of its software.
    pub version: String,
    /// Internal: the location of its archive.
    #[doc(hidden)]
    pub archive: Option<String>,
    /// Internal: it has no certificate for its peer port.
    #[doc(hidden)]
    pub lacks_tls: bool,
    /// Internal: its access to the store.
    #[doc(hidden)]
    pub store: StoreReport,
    pub(super) rack: RackSettings,
    /// The highest peer protocol version that it supports.
    pub(super) peer_version: u16,
    /// Its [`NodeConfig::shards`].
    pub(super) shards: u32,
    /// Why it cannot be in one cluster with this broker.
    pub(super) incompatibility: Option<String>,
}

impl Member {
    /// Internal: whether it can join a cluster, but lacks this version of the peer protocol.
    #[doc(hidden)]
    pub fn is_older_than(&self, peer_version: u16) -> bool {
        (1..peer_version).contains(&self.peer_version)
    }

    /// Whether the broker is known to be running.
    pub fn is_live(&self) -> bool {
        matches!(self.health, Some(Health::Alive | Health::Draining))
    }
}

/// Why a broker with these settings cannot join the one that registered as `other`.
pub(super) fn incompatibility(
    own: &MemberInfo,
    listeners: &[Listener],
    other: &Registration,
) -> Option<String> {
    let names = |listeners: &[Listener]| {
        let names: BTreeSet<&str> = listeners.iter().map(|one| one.name.as_str()).collect();
        Vec::from_iter(names).join(", ")
    };
    let Some(theirs) = other.member() else {
        return Some("it was started without cluster support; upgrade it first".to_owned());
    };
    let (own_names, their_names) = (names(listeners), names(&other.listeners));
    let is_common = |version| theirs.peer_versions.contains(version);
    let is_shared = |own: &Listener| other.listeners.iter().any(|it| it.name == own.name);
    let listener_remedy = if theirs
        .peer_versions
        .iter()
        .any(|it| *it >= UNEQUAL_LISTENERS)
    {
        let remedy = "add a new listener to all brokers before you remove the old one";
        (!listeners.iter().any(is_shared)).then_some(remedy)
    } else {
        Some("upgrade all brokers before you add or remove a listener")
    };
    Some(if let Some(setting) = &own.exclusive {
        format!("this broker uses {setting}, which allows only one broker on a data directory")
    } else if let Some(setting) = &theirs.exclusive {
        format!("it uses {setting}, which allows only one broker on a data directory")
    } else if own.store != theirs.store && (own.archive.is_none() || theirs.archive.is_none()) {
        let (own, theirs) = (&own.store, &theirs.store);
        format!("its store is {theirs}, but this broker's is {own}; use the same --store")
    } else if own.retention != theirs.retention {
        let (own, theirs) = (&own.retention, &theirs.retention);
        format!(
            "it has {theirs}, but this broker has {own}; use the same values on all brokers, and \
             change them with `kafka-configs.sh --entity-type brokers --entity-default`"
        )
    } else if let Some(remedy) = listener_remedy.filter(|_| own_names != their_names) {
        format!(
            "its listeners are named {their_names}, but this broker's are named {own_names}; \
             {remedy}"
        )
    } else if !own.peer_versions.iter().any(is_common) {
        let version = &other.version;
        format!("its version, {version}, shares no peer protocol version with this one")
    } else {
        return None;
    })
}

/// The registered brokers and election state, as published by the heartbeat task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// Every registered broker, including this one, by id.
    pub members: Vec<Member>,
    /// The election number with which this broker should try to claim the controller role.
    pub(super) claim_number: Option<u64>,
    /// The live controller, if this broker cannot be in its cluster.
    pub(super) rejected_by: Option<Member>,
}
