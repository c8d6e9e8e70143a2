//! The brokers, leaders and replicas that are reported to clients.
//!
//! A partition has one copy, in storage that all brokers share. Its reported replicas are the
//! leader and up to two other live brokers. With rack locality these are in the leader's rack,
//! because clients' assignors take any replica's rack for the partition's. For clients that require
//! more, the list is padded with *virtual* brokers: IDs that no broker uses (`virtual.replicas`).

use std::sync::Arc;

use coordinator::service::cluster::{ClusterNode, ClusterView};
use coordinator::volume::format::{BrokerEntry, Health, Listener};
use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::{self, LogId};

use super::{Broker, ListedTopic};
use crate::partition::Partition;

/// Live brokers among a partition's reported replicas.
const LIVE_REPLICAS_MAX: usize = 3;

/// Why metadata names no leader for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderError {
    /// The partition's storage is offline.
    Offline,
    /// The leader lacks the client's listener.
    NoListener,
}

/// What clients are told about a partition. Brokers share storage, so the replicas after the leader
/// are only nominal.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) index: i32,
    pub(crate) leader: BrokerId,
    pub(crate) epoch: i32,
    pub(crate) replicas: Vec<BrokerId>,
    /// Why the client cannot use the leader.
    pub(crate) error: Option<LeaderError>,
}

/// A snapshot of the cluster's metadata.
#[derive(Debug)]
pub(crate) struct Routing<'a> {
    broker: &'a Broker,
    /// `None` for a broker without a volume, which leads and coordinates everything itself.
    view: Option<Arc<ClusterView>>,
    /// Sorted, and never empty.
    live_ids: Vec<BrokerId>,
}

impl Broker {
    /// Whether a client is in this broker's rack; `None` if either has none.
    pub(crate) fn is_in_rack(&self, client_rack: &str) -> Option<bool> {
        let view = self.node().filter(|_| !client_rack.is_empty())?.view();
        Some(**view.assignment.racks.of(self.id())? == *client_rack)
    }

    pub(crate) fn routing(&self) -> Routing<'_> {
        let view = self.node().map(ClusterNode::view);
        let entries = view.iter().flat_map(|view| &view.assignment.brokers);
        let live = entries.filter(|entry| entry.health != Health::Dead);
        let mut live: Vec<_> = live.map(|entry| BrokerId(entry.id.0)).collect();
        if live.is_empty() {
            live.push(BrokerId(self.id().0));
        }
        Routing {
            broker: self,
            view,
            live_ids: live,
        }
    }
}

impl Routing<'_> {
    fn local_id(&self) -> BrokerId {
        BrokerId(self.broker.id().0)
    }

    fn entry(&self, id: BrokerId) -> Option<&BrokerEntry> {
        let brokers = &self.view.as_ref()?.assignment.brokers;
        brokers.iter().find(|entry| entry.id.0 == id.0)
    }

    /// Whether the cluster has or had a broker with this id.
    pub(crate) fn is_known_broker(&self, id: BrokerId) -> bool {
        id == self.local_id() || self.entry(id).is_some()
    }

    /// A broker's address on the listener whose name matches local listener number `listener`.
    pub(crate) fn address(&self, id: BrokerId, listener: usize) -> Option<(StrBytes, i32)> {
        if id == self.local_id() {
            return Some(self.broker.address(listener));
        }
        let remote = self.remote_listener(id, listener)?;
        Some((
            StrBytes::from_string(remote.host.clone()),
            remote.port.into(),
        ))
    }

    pub(crate) fn rack(&self, id: BrokerId) -> Option<StrBytes> {
        let racks = &self.view.as_ref()?.assignment.racks;
        let rack = racks.of(ids::BrokerId(id.0))?;
        Some(StrBytes::from_string(rack.to_string()))
    }

    /// The same for all brokers without rack locality.
    fn locality(&self, id: BrokerId) -> Option<&Arc<str>> {
        let racks = &self.view.as_ref()?.assignment.racks;
        racks.locality_of(ids::BrokerId(id.0))
    }

    fn remote_listener(&self, id: BrokerId, listener: usize) -> Option<&Listener> {
        let name = &self.entry(self.local_id())?.listeners.get(listener)?.name;
        self.entry(id)?.listeners.iter().find(|l| l.name == *name)
    }

    /// Brokers have different listeners during a rolling restart that adds or removes one.
    fn lacks_listener(&self, id: BrokerId, listener: usize) -> bool {
        id != self.local_id() && self.remote_listener(id, listener).is_none()
    }

    /// A partition as a client of `listener` sees it; `None` if it does not exist.
    pub(crate) fn leadership(
        &self,
        topic: &ListedTopic,
        index: usize,
        listener: usize,
    ) -> Option<Leadership> {
        let mut is_offline = false;
        let (leader, epoch, replicas) = match topic {
            ListedTopic::Stored(topic) => {
                let partition = topic.partitions.get(index)?;
                let (leader, epoch) = self.leader(partition);
                // A former leader keeps its error until it has closed the shard.
                is_offline = leader == self.local_id() && partition.storage_error().is_some();
                (leader, epoch, self.replicas(partition.id(), leader))
            }
            ListedTopic::Offsets(_) => {
                let owner = self.view.as_ref()?.assignment.group_slots.get(index)?;
                let leader = BrokerId(owner.broker.0);
                (
                    leader,
                    owner.epoch.try_into().unwrap_or(i32::MAX),
                    self.default_replicas(leader),
                )
            }
        };
        let no_listener = self
            .lacks_listener(leader, listener)
            .then_some(LeaderError::NoListener);
        Some(Leadership {
            index: index.try_into().ok()?,
            leader,
            epoch,
            replicas,
            error: no_listener.or(is_offline.then_some(LeaderError::Offline)),
        })
    }

    /// The live brokers with their addresses.
    pub(crate) fn brokers(&self, listener: usize) -> Vec<(BrokerId, StrBytes, i32)> {
        let located = self.live_ids.iter().filter_map(|id| {
            let (host, port) = self.address(*id, listener)?;
            Some((*id, host, port))
        });
        located.collect()
    }

    /// The brokers that have joined the cluster and are now down. Kafka calls them fenced.
    pub(crate) fn fenced_ids(&self) -> impl Iterator<Item = BrokerId> {
        let entries = self.view.iter().flat_map(|view| &view.assignment.brokers);
        let ids = entries.map(|entry| BrokerId(entry.id.0));
        ids.filter(|id| !self.live_ids.contains(id))
    }

    pub(crate) fn controller(&self) -> BrokerId {
        let view = self.view.as_ref();
        view.map_or(self.local_id(), |view| {
            BrokerId(view.assignment.controller.0)
        })
    }

    /// The broker that clients should send topic and config changes to. Any live one with their
    /// listener will do.
    pub(crate) fn admin_target(&self, listener: usize) -> BrokerId {
        let preferred = [self.controller(), self.local_id(), self.live_ids[0]];
        let is_usable = |id: &_| self.live_ids.contains(id) && !self.lacks_listener(*id, listener);
        let live = preferred.into_iter().find(is_usable);
        live.unwrap_or(self.local_id())
    }

    /// The leader of a partition, and its epoch.
    pub(crate) fn leader(&self, partition: &Partition) -> (BrokerId, i32) {
        let owner = self.view.as_ref().and_then(|v| v.leader(partition.id()));
        let (id, epoch) = owner.map_or((self.local_id(), partition.epoch().0), |owner| {
            (BrokerId(owner.broker.0), owner.epoch)
        });
        (id, i32::try_from(epoch).unwrap_or(i32::MAX))
    }

    pub(crate) fn group_coordinator(&self, group: &str) -> Option<BrokerId> {
        // `group_slot` and `txn_slot` return the slot's number and its owner.
        self.live_owner(|view| Some(view.assignment.group_slot(group)?.1.broker.0))
    }

    pub(crate) fn txn_coordinator(&self, id: &str) -> Option<BrokerId> {
        self.live_owner(|view| Some(view.assignment.txn_slot(id)?.1.broker.0))
    }

    fn live_owner(&self, find_owner: impl FnOnce(&ClusterView) -> Option<i32>) -> Option<BrokerId> {
        let Some(view) = &self.view else {
            return Some(self.local_id());
        };
        find_owner(view)
            .map(BrokerId)
            .filter(|id| self.live_ids.contains(id))
    }

    /// The fewest replicas that a partition reports by default.
    pub(crate) fn replication_factor(&self) -> usize {
        let configured = usize::from(self.broker.config().virtual_replicas);
        configured.max(self.live_replicas_min())
    }

    fn live_replicas_min(&self) -> usize {
        let counts = self
            .live_ids
            .iter()
            .map(|it| self.live_replicas(*it).count());
        counts.min().unwrap_or(1)
    }

    /// The replicas that a reassignment has named, while they are valid, or else the defaults.
    pub(crate) fn replicas(&self, log: LogId, leader: BrokerId) -> Vec<BrokerId> {
        let named = self
            .view
            .iter()
            .flat_map(|it| &it.topics.location(log).replicas);
        let named: Vec<_> = named.map(|it| BrokerId(it.0)).collect();
        if named.first() == Some(&leader) && self.can_place(&named) {
            named
        } else {
            self.default_replicas(leader)
        }
    }

    /// Live brokers, and then virtual ones, which Metadata does not list as brokers.
    fn default_replicas(&self, leader: BrokerId) -> Vec<BrokerId> {
        let mut replicas: Vec<_> = self.live_replicas(leader).collect();
        let configured = usize::from(self.broker.config().virtual_replicas);
        replicas.extend(
            self.unused_ids()
                .take(configured.saturating_sub(replicas.len())),
        );
        replicas
    }

    /// `leader`, and the next live brokers by ID.
    fn live_replicas(&self, leader: BrokerId) -> impl Iterator<Item = BrokerId> {
        let rack = self.locality(leader);
        let (lower, higher) = self
            .live_ids
            .split_at(self.live_ids.partition_point(|id| *id < leader));
        let others = higher
            .iter()
            .chain(lower)
            .copied()
            .filter(move |id| *id != leader && self.locality(*id) == rack);
        [leader].into_iter().chain(others).take(LIVE_REPLICAS_MAX)
    }

    fn unused_ids(&self) -> impl Iterator<Item = BrokerId> {
        let ids = (self.live_ids[0].0..i32::MAX).map(BrokerId);
        ids.filter(|id| !self.is_known_broker(*id))
    }

    /// Whether a requested replica assignment is valid: distinct brokers, live or virtual, with at
    /// least one live.
    pub(crate) fn can_place(&self, requested: &[BrokerId]) -> bool {
        let known: Vec<_> = self
            .live_ids
            .iter()
            .copied()
            .chain(self.virtual_ids())
            .collect();
        // The client controls the length, so check it before the quadratic comparison.
        requested.len() <= known.len()
            && requested.iter().any(|id| self.live_ids.contains(id))
            && (0..)
                .zip(requested)
                .all(|(n, id)| known.contains(id) && !requested[..n].contains(id))
    }

    fn virtual_ids(&self) -> impl Iterator<Item = BrokerId> {
        let configured = usize::from(self.broker.config().virtual_replicas);
        let missing = (configured > 1).then(|| configured.saturating_sub(self.live_replicas_min()));
        self.unused_ids().take(missing.unwrap_or(0))
    }

    /// The error message for an assignment that [`can_place`](Self::can_place) rejects.
    pub(crate) fn placement_error(&self) -> String {
        match (&self.live_ids[..], self.virtual_ids().last()) {
            ([only], None) => {
                format!(
                    "Each partition must have exactly one replica, on broker {}.",
                    only.0
                )
            }
            ([only], Some(last)) => format!(
                "Each partition must have a replica on broker {}. Any other replicas must be on \
                 distinct virtual brokers with ids up to {}.",
                only.0, last.0
            ),
            (live, _) => {
                let ids: Vec<i32> = live.iter().map(|id| id.0).collect();
                format!("The replicas of a partition must be distinct live brokers from {ids:?}.")
            }
        }
    }
}
