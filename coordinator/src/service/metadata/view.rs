//! Immutable snapshots of the topics and their assignment to brokers, published together so that a
//! request sees consistent metadata. A broker leads the partitions of its shards (shared journals),
//! and coordinates the group IDs and transactional IDs that hash to its slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LeaderEpoch, LogId, ShardId};
use uuid::Uuid;

use super::racks::Racks;
use super::settings::{BrokerConfigs, FinalizedFeatures};
use super::topic_dirs::SuffixedDirs;
use super::topic_name::normalize;
use crate::slot_hash::fnv1a32;
use crate::volume::format::{
    AssignmentFile, BrokerEntry, Health, Location, Locations, Move, SlotEntry,
};

/// A topic, identified by its ID. A topic recreated under the same name is a different topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// Topic id (KIP-516).
    pub id: Uuid,
    /// The topic name.
    pub name: Arc<str>,
    /// The shard of each partition.
    pub shards: Vec<ShardId>,
    /// Configs that were set, under their Kafka names.
    pub configs: BTreeMap<String, String>,
}

impl Topic {
    /// Number of partitions, at least 1.
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    /// The shard of a partition.
    pub fn shard(&self, partition: u32) -> Option<ShardId> {
        self.shards.get(usize::try_from(partition).ok()?).copied()
    }
}

/// Every topic, by name and by id.
#[derive(Debug, Clone, Default)]
pub struct TopicIndex {
    by_name: BTreeMap<Arc<str>, Arc<Topic>>,
    by_id: BTreeMap<Uuid, Arc<Topic>>,
    /// Names grouped by their form with `.` replaced by `_`, in which they would collide as metric
    /// names. An older volume may have several per group.
    by_normalized_name: BTreeMap<String, BTreeSet<Arc<str>>>,
    locations: BTreeMap<Uuid, Arc<Locations>>,
    corrupt: BTreeSet<String>,
    deleted: BTreeSet<Uuid>,
    /// Topic directories with a `+N` suffix, which keeps apart names that differ only in case.
    pub(in crate::service) dirs: SuffixedDirs,
}

impl TopicIndex {
    /// Looks up a topic by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name)
    }

    /// Looks up a topic by ID.
    pub fn by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    /// Every topic, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.values()
    }

    /// How many topics there are.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no topics.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Whether a topic with this name exists but has corrupt files. Requests for it get a retriable
    /// error.
    pub fn is_corrupt(&self, name: &str) -> bool {
        self.corrupt.contains(name)
    }

    /// The names of topics with corrupt files.
    pub fn corrupt_names(&self) -> impl Iterator<Item = &str> {
        self.corrupt.iter().map(String::as_str)
    }

    /// Whether a tombstone proves that this topic was deleted. An ID that is neither in the index
    /// nor deleted belongs to a topic with corrupt files, or its tombstone has expired.
    pub fn is_deleted(&self, id: Uuid) -> bool {
        self.deleted.contains(&id)
    }

    pub(in crate::service) fn deleted(&self) -> impl ExactSizeIterator<Item = Uuid> {
        self.deleted.iter().copied()
    }

    /// The number of partitions in each of the first `count` shards.
    pub fn partitions_by_shard(&self, count: usize) -> Vec<usize> {
        let mut counts = vec![0; count];
        for shard in self.iter().flat_map(|topic| &topic.shards) {
            let count = usize::try_from(shard.0)
                .ok()
                .and_then(|n| counts.get_mut(n));
            if let Some(count) = count {
                *count += 1;
            }
        }
        counts
    }

    /// Internal: the generation, pin and move of a partition.
    #[doc(hidden)]
    pub fn location(&self, log: LogId) -> &Location {
        let found = self
            .locations
            .get(&log.topic)
            .and_then(|it| it.get(&log.partition));
        found.unwrap_or(Location::ORIGINAL)
    }

    /// Internal: the partitions that are pinned, or have ever begun to move.
    #[doc(hidden)]
    pub fn locations(&self) -> impl Iterator<Item = (LogId, &Location)> {
        self.locations.iter().flat_map(|(&topic, all)| {
            all.iter()
                .map(move |(&partition, it)| (LogId { topic, partition }, it))
        })
    }

    /// Internal: the moves in progress.
    #[doc(hidden)]
    pub fn moves(&self) -> impl Iterator<Item = (LogId, &Move)> {
        self.locations()
            .filter_map(|(log, it)| Some((log, it.moving.as_ref()?)))
    }

    /// Internal: the shard of a partition.
    #[doc(hidden)]
    pub fn shard_of(&self, log: LogId) -> Option<ShardId> {
        self.by_id(log.topic)?.shard(log.partition)
    }

    pub(in crate::service) fn without_locations(&self) -> Self {
        Self {
            locations: BTreeMap::new(),
            ..self.clone()
        }
    }

    pub(in crate::service) fn locations_of(&self, topic: Uuid) -> Locations {
        self.locations
            .get(&topic)
            .map(|it| (**it).clone())
            .unwrap_or_default()
    }

    pub(in crate::service) fn set_locations(&mut self, topic: Uuid, locations: Locations) {
        if locations.is_empty() {
            self.locations.remove(&topic);
        } else {
            self.locations.insert(topic, Arc::new(locations));
        }
    }

    /// Returns this name if the topic exists, otherwise an existing name that collides with it.
    pub(in crate::service) fn colliding_name(&self, name: &str) -> Option<&Arc<str>> {
        let names = self.by_normalized_name.get(&normalize(name))?;
        names.get(name).or_else(|| names.first())
    }

    pub(in crate::service) fn insert(&mut self, topic: Arc<Topic>) {
        let names = self
            .by_normalized_name
            .entry(normalize(&topic.name))
            .or_default();
        names.insert(topic.name.clone());
        self.by_id.insert(topic.id, topic.clone());
        self.by_name.insert(topic.name.clone(), topic);
    }

    pub(in crate::service) fn remove(&mut self, topic: &Topic) {
        self.by_id.remove(&topic.id);
        self.locations.remove(&topic.id);
        self.by_name.remove(&topic.name);
        let normalized = normalize(&topic.name);
        if let Some(names) = self.by_normalized_name.get_mut(&normalized) {
            names.remove(&topic.name);
            if names.is_empty() {
                self.by_normalized_name.remove(&normalized);
            }
        }
    }

    pub(in crate::service) fn set_corrupt(&mut self, name: &str, is_corrupt: bool) {
        if is_corrupt {
            self.corrupt.insert(name.to_owned());
        } else {
            self.corrupt.remove(name);
        }
    }

    pub(in crate::service) fn set_deleted(&mut self, id: Uuid) {
        self.deleted.insert(id);
    }

    pub(in crate::service) fn forget_deleted(&mut self, id: Uuid) {
        self.deleted.remove(&id);
    }

    pub(in crate::service) fn partitions(&self) -> usize {
        self.by_name.values().map(|topic| topic.shards.len()).sum()
    }
}

/// The owner of a partition, slot or shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ownership {
    /// The owner.
    pub broker: BrokerId,
    /// Increases with every change of owner.
    pub epoch: u32,
}

impl Ownership {
    /// The epoch as a leader epoch.
    pub fn leader_epoch(self) -> LeaderEpoch {
        LeaderEpoch(self.epoch)
    }
}

/// The owner of every partition, slot and shard. Readers only ever move to a higher (controller
/// epoch, version).
#[derive(Debug, Clone)]
pub struct Assignment {
    /// Increases with every new controller.
    pub controller_epoch: u64,
    /// Increases with every write.
    pub version: u64,
    /// The broker that wrote this assignment.
    pub controller: BrokerId,
    /// Every broker, including dead ones, ordered by ID.
    pub brokers: Vec<BrokerEntry>,
    /// Transaction slots.
    pub txn_slots: Vec<Ownership>,
    /// Group slots.
    pub group_slots: Vec<Ownership>,
    /// Shards.
    pub shards: Vec<Ownership>,
    /// Internal: the racks of `brokers`.
    #[doc(hidden)]
    pub racks: Racks,
    leaders: BTreeMap<Arc<str>, BTreeMap<u32, Ownership>>,
    /// Whether the cluster has ever had several brokers at once.
    pub(in crate::service) is_shared: bool,
}

impl Assignment {
    pub(in crate::service) fn new(
        file: &AssignmentFile,
        topics: &TopicIndex,
        is_shared: bool,
    ) -> Self {
        let mut leaders: BTreeMap<Arc<str>, BTreeMap<u32, Ownership>> = BTreeMap::new();
        for entry in &file.partitions {
            let owner = Ownership {
                broker: entry.broker,
                epoch: entry.epoch,
            };
            if let Some(partitions) = leaders.get_mut(entry.topic.as_str()) {
                partitions.insert(entry.partition, owner);
            } else {
                let known = topics.get(&entry.topic).map(|topic| topic.name.clone());
                let name = known.unwrap_or_else(|| entry.topic.as_str().into());
                leaders.insert(name, BTreeMap::from([(entry.partition, owner)]));
            }
        }
        Self {
            controller_epoch: file.controller_epoch,
            version: file.assignment_version,
            controller: file.controller,
            brokers: file.brokers.clone(),
            txn_slots: ownerships(&file.txn_slots),
            group_slots: ownerships(&file.group_slots),
            shards: ownerships(&file.shards),
            racks: Racks::new(&file.brokers),
            leaders,
            is_shared,
        }
    }

    /// Orders assignments from older to newer.
    pub(in crate::service) fn epoch_and_version(&self) -> (u64, u64) {
        (self.controller_epoch, self.version)
    }

    /// Whether it lists this process as a live broker. `instance` grows with each restart.
    #[doc(hidden)]
    pub fn lists_as_live(&self, broker: BrokerId, instance: u64) -> bool {
        self.brokers.iter().any(|entry| {
            entry.id == broker && entry.instance() == Some(instance) && entry.health != Health::Dead
        })
    }

    /// The leader of a partition, by topic name.
    pub fn leader(&self, topic: &str, partition: u32) -> Option<Ownership> {
        self.leaders.get(topic)?.get(&partition).copied()
    }

    /// A group's slot and that slot's owner.
    pub fn group_slot(&self, group: &str) -> Option<(u32, Ownership)> {
        slot_of(group, &self.group_slots)
    }

    /// A transactional ID's slot and that slot's owner.
    pub fn txn_slot(&self, id: &str) -> Option<(u32, Ownership)> {
        slot_of(id, &self.txn_slots)
    }

    /// The owner of a shard.
    pub fn shard(&self, shard: ShardId) -> Option<Ownership> {
        self.shards.get(usize::try_from(shard.0).ok()?).copied()
    }
}

fn slot_of(name: &str, slots: &[Ownership]) -> Option<(u32, Ownership)> {
    let slot = fnv1a32(name.as_bytes()).checked_rem(u32::try_from(slots.len()).ok()?)?;
    Some((slot, *slots.get(usize::try_from(slot).ok()?)?))
}

fn ownerships(slots: &[SlotEntry]) -> Vec<Ownership> {
    let owner = |entry: &SlotEntry| Ownership {
        broker: entry.broker,
        epoch: entry.epoch,
    };
    slots.iter().map(owner).collect()
}

/// A consistent snapshot of the cluster's metadata.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// The cluster's id.
    pub cluster_id: Arc<str>,
    /// The features that are finalized.
    pub features: Arc<FinalizedFeatures>,
    /// Dynamic broker configs.
    pub broker_configs: Arc<BrokerConfigs>,
    /// The topics.
    pub topics: Arc<TopicIndex>,
    /// The owners of partitions, slots and shards.
    pub assignment: Arc<Assignment>,
}

impl ClusterView {
    /// A placeholder until the first assignment is known. No handle ever exposes it.
    pub(in crate::service) fn unassigned(this_broker: BrokerId) -> Self {
        let assignment = Assignment {
            controller_epoch: 0,
            version: 0,
            controller: this_broker,
            brokers: Vec::new(),
            txn_slots: Vec::new(),
            group_slots: Vec::new(),
            shards: Vec::new(),
            racks: Racks::default(),
            leaders: BTreeMap::new(),
            is_shared: false,
        };
        Self {
            cluster_id: "".into(),
            features: Arc::default(),
            broker_configs: Arc::default(),
            topics: Arc::default(),
            assignment: Arc::new(assignment),
        }
    }

    /// The leader of a partition; `None` if it does not exist.
    pub fn leader(&self, log: LogId) -> Option<Ownership> {
        let topic = self.topics.by_id(log.topic)?;
        self.assignment.leader(&topic.name, log.partition)
    }
}
