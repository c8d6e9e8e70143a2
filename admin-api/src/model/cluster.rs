//! JSON responses about the brokers that share a data directory (the volume): their health, their
//! configs, and the shards and slots that each owns. A slot corresponds to a partition of
//! `__transaction_state` or `__consumer_offsets`.

use std::collections::BTreeMap;

use coordinator::service::cluster::{Assignment, Member, Ownership};
use coordinator::volume::format::Health;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Source;
use crate::fault::Fault;
use crate::views::{ArchiveUsage, ClusterViews, ConfigEntry, FetchedBytes, PollStatus};

/// A broker that has registered on the volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterMember {
    /// Broker id.
    pub(crate) broker: i32,
    /// `alive`, `draining`, `dead`, or `unknown` until a heartbeat is seen.
    pub(crate) state: String,
    /// Number of the broker's process. It grows with every start.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<u64>,
    /// Software version.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    /// Advertised `HOST:PORT` by listener name.
    pub(crate) listeners: BTreeMap<String, String>,
    /// `HOST:PORT` on which it listens for other brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
    /// Its `broker.rack`, if every live broker has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rack: Option<String>,
    /// Why the responding broker cannot reach this one, if it cannot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreachable: Option<String>,
    /// The transaction slots that it owns.
    pub(crate) txn_slots: Vec<u32>,
    /// The group slots that it owns.
    pub(crate) group_slots: Vec<u32>,
    /// The shards that it owns.
    pub(crate) shards: Vec<u32>,
    /// Number of partitions that it leads.
    pub(crate) partitions: usize,
}

/// A set of partitions that have one leader and move together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Shard {
    /// Shard number.
    pub(crate) shard: u32,
    /// Id of the owning broker.
    pub(crate) broker: i32,
    /// Grows with every change of the owner.
    pub(crate) epoch: u32,
    /// Number of partitions.
    pub(crate) partitions: usize,
}

/// The brokers on a volume, and what each of them owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cluster {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Cluster id.
    pub(crate) cluster_id: String,
    /// Id of the broker that wrote the assignment.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) controller: Option<i32>,
    /// Grows with every new controller.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) controller_epoch: Option<u64>,
    /// Grows with every change of the assignment.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) assignment_version: Option<u64>,
    /// Every registered broker, by id.
    pub(crate) members: Vec<ClusterMember>,
    /// Every shard, by number.
    pub(crate) shards: Vec<Shard>,
    /// Slots and shards whose owner is draining or dead, such as `shard-3` or `txn-slot-17`.
    pub(crate) pending_moves: Vec<String>,
    /// Human-readable remarks on the placement.
    pub(crate) notes: Vec<String>,
}

impl Cluster {
    /// A cluster that is known only through the Kafka protocol.
    pub(crate) fn polled(source: Source, poll: &PollStatus) -> Self {
        let members = poll.brokers.iter().map(|(id, (address, partitions))| {
            let unreachable = poll.unreachable.get(id).cloned();
            ClusterMember {
                broker: *id,
                state: if unreachable.is_some() {
                    "unknown"
                } else {
                    "alive"
                }
                .to_owned(),
                listeners: [("kafka".to_owned(), address.clone())].into(),
                unreachable,
                partitions: *partitions,
                ..ClusterMember::default()
            }
        });
        Self {
            source,
            cluster_id: poll.cluster_id.clone(),
            controller: None,
            controller_epoch: None,
            assignment_version: None,
            members: members.collect(),
            shards: Vec::new(),
            pending_moves: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(crate) fn of(source: Source, views: &dyn ClusterViews) -> Self {
        let (view, roster) = (views.node().view(), views.node().roster().borrow().clone());
        let (assignment, unreachable) = (&view.assignment, views.unreachable());
        let partition_counts = view.topics.partitions_by_shard(assignment.shards.len());
        let shards = (0..).zip(&assignment.shards).zip(partition_counts);
        let shards = shards.map(|((shard, owner), partitions)| Shard {
            shard,
            broker: owner.broker.0,
            epoch: owner.epoch,
            partitions,
        });
        let shards: Vec<Shard> = shards.collect();
        // A broker that was forgotten keeps its registration.
        let listed = roster
            .members
            .iter()
            .filter(|it| it.is_live() || assignment.brokers.iter().any(|entry| entry.id == it.id));
        let members = listed.map(|member| ClusterMember {
            unreachable: unreachable.get(&member.id.0).cloned(),
            ..ClusterMember::of(member, assignment, &shards)
        });
        let members: Vec<_> = members.collect();
        let (alive, leaving): (Vec<_>, Vec<_>) = members.iter().partition(|m| m.state == "alive");
        let total: usize = shards.iter().map(|shard| shard.partitions).sum();
        // Such a shard alone exceeds a broker's fair share, even with one partition fewer.
        let is_oversized =
            |shard: &&Shard| (shard.partitions.saturating_sub(1)) * alive.len() > total;
        let notes = shards.iter().filter(is_oversized).map(|shard| {
            format!(
                "Shard {} holds {} of {total} partitions. They move together, until \
                 `fencepost cluster rebalance` spreads them over the brokers.",
                shard.shard, shard.partitions
            )
        });
        Self {
            source,
            cluster_id: view.cluster_id.to_string(),
            controller: Some(assignment.controller.0),
            controller_epoch: Some(assignment.controller_epoch),
            assignment_version: Some(assignment.version),
            pending_moves: leaving
                .into_iter()
                .flat_map(ClusterMember::slot_and_shard_names)
                .collect(),
            notes: notes
                .chain(assignment.racks.warning().map(str::to_owned))
                .collect(),
            members,
            shards,
        }
    }
}

impl ClusterMember {
    fn of(member: &Member, assignment: &Assignment, shards: &[Shard]) -> Self {
        let owned_numbers = |owners: &[Ownership]| {
            let matching = (0..)
                .zip(owners)
                .filter(|(_, owner)| owner.broker == member.id);
            matching.map(|(number, _)| number).collect()
        };
        let state = match member.health {
            Some(Health::Alive) => "alive",
            Some(Health::Draining) => "draining",
            Some(Health::Dead) => "dead",
            None => "unknown",
        };
        let listeners = member.listeners.iter().map(|listener| {
            let (host, port) = (&listener.host, listener.port);
            let address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            (listener.name.clone(), address)
        });
        let owned_shards = shards.iter().filter(|shard| shard.broker == member.id.0);
        Self {
            broker: member.id.0,
            state: state.to_owned(),
            instance: Some(member.instance),
            version: Some(member.version.clone()),
            listeners: listeners.collect(),
            peer: member.peer.clone(),
            rack: assignment.racks.of(member.id).map(ToString::to_string),
            unreachable: None,
            txn_slots: owned_numbers(&assignment.txn_slots),
            group_slots: owned_numbers(&assignment.group_slots),
            shards: owned_numbers(&assignment.shards),
            partitions: owned_shards.map(|shard| shard.partitions).sum(),
        }
    }

    fn slot_and_shard_names(&self) -> impl Iterator<Item = String> {
        let kinds = [
            ("shard", &self.shards),
            ("txn-slot", &self.txn_slots),
            ("group-slot", &self.group_slots),
        ];
        let kinds = kinds.into_iter();
        kinds.flat_map(|(kind, numbers)| numbers.iter().map(move |n| format!("{kind}-{n}")))
    }
}

/// The configuration of the responding broker.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// The configs, ordered by key.
    pub(crate) configs: Vec<ConfigEntry>,
}

/// A readiness check that has failed or is degraded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CheckResult {
    /// Name of the check, as in `/readyz`.
    pub(crate) name: String,
    /// True if the broker is not ready because of it, false if it is only degraded.
    pub(crate) failed: bool,
    /// What is wrong.
    pub(crate) reason: String,
}

/// The health of one broker.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerHealth {
    /// Broker id.
    pub(crate) broker: i32,
    /// Empty if the broker is healthy.
    pub(crate) problems: Vec<CheckResult>,
    /// Its active injected faults.
    pub(crate) faults: Vec<Fault>,
    /// Present if the broker has an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<ArchiveUsage>,
    /// Absent for a broker of an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fetched_bytes: Option<FetchedBytes>,
    /// How durable an acknowledged write is. Present if the store is in PostgreSQL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) durability: Option<String>,
}

/// The health of all live brokers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterHealth {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// The brokers that responded, ordered by id.
    pub(crate) brokers: Vec<BrokerHealth>,
    /// Live brokers that did not respond in time.
    pub(crate) missing_brokers: Vec<i32>,
}
