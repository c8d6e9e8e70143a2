//! Computes the next assignment from the previous one, as a pure function.
//!
//! [`Candidates`] picks an owner for each slot (a hash bucket of group IDs or transactional IDs)
//! and each shard (a journal that partitions share). A slot's owner coordinates its IDs, and a
//! shard's owner leads its partitions. Every change of owner increments the epoch, and so does a
//! partition's move to another shard.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LogId, ShardId};

use super::candidates::Candidates;
use super::membership::Member;
use super::racks::Layout;
use super::shard_owners::{self, Demand};
use crate::service::metadata::view::{Topic, TopicIndex};
use crate::volume::format::{
    AssignmentFile, BrokerEntry, Extra, Health, PartitionEntry, Role, SlotEntry, rfc3339,
};

/// Epoch of a slot or shard that never had an owner. 0 is the lowest coordinator epoch, which
/// markers of older volumes carry.
const FIRST_SLOT_EPOCH: u32 = 1;
/// Epoch of a new partition, as in Kafka.
const FIRST_LEADER_EPOCH: u32 = 0;

/// Shards per live broker of a cluster, so that the load of a dead broker can be divided.
const SHARDS_PER_BROKER: usize = 4;

/// The inputs of the next assignment.
#[derive(Debug)]
pub(super) struct Inputs<'a> {
    /// The controller.
    pub(super) controller: BrokerId,
    /// The registered brokers. Any other is dead.
    pub(super) members: &'a [Member],
    /// Whether the cluster has ever had several brokers at once.
    pub(super) is_shared: bool,
    /// Whether to rebalance, which may move any number of slots but only one shard.
    pub(super) balance: bool,
    /// The controller's epoch; higher than every earlier one.
    pub(super) controller_epoch: u64,
    /// Wall-clock time, ms.
    pub(super) now_ms: i64,
    /// Transaction slots of the cluster.
    pub(super) txn_slots: u32,
    /// Group slots of the cluster.
    pub(super) group_slots: u32,
    /// Every topic.
    pub(super) topics: &'a TopicIndex,
    pub(super) demand: &'a Demand,
}

/// The next assignment without its [`partitions`], which take most of the time.
pub(super) fn next_owners(old: Option<&AssignmentFile>, inputs: &Inputs<'_>) -> AssignmentFile {
    let timestamp = rfc3339(inputs.now_ms);
    let brokers = brokers(old.map_or(&[], |old| &old.brokers), inputs, &timestamp);
    let old_shards = old.map_or(&[][..], |old| &old.shards);
    let candidates = Candidates::new(&brokers, old_shards, inputs.members);
    let steps = usize::from(inputs.balance);
    let slots = |old: Option<&Vec<SlotEntry>>, count: u32| {
        let old = old.map_or(&[][..], Vec::as_slice);
        let mut owners = present_owners(old, count);
        let count = owners.len();
        candidates.assign(&mut owners, 0..count, steps * count);
        next_slots(old, &owners, inputs.controller)
    };
    let shards = next_shards(old_shards, &candidates, inputs);
    AssignmentFile {
        controller_epoch: inputs.controller_epoch,
        assignment_version: old.map_or(0, |old| old.assignment_version) + 1,
        generated_at: timestamp,
        controller: inputs.controller,
        partitions: Vec::new(),
        txn_slots: slots(old.map(|old| &old.txn_slots), inputs.txn_slots),
        group_slots: slots(old.map(|old| &old.group_slots), inputs.group_slots),
        brokers,
        shards,
        // Preserve the JSON fields that this version does not recognize.
        extra: old.map(|old| old.extra.clone()).unwrap_or_default(),
    }
}

/// The owners of at least `count` slots or shards.
fn present_owners(old: &[SlotEntry], count: u32) -> Vec<Option<BrokerId>> {
    let count = old.len().max(usize::try_from(count).unwrap_or(0));
    (0..count).map(|n| Some(old.get(n)?.broker)).collect()
}

fn next_shards(old: &[SlotEntry], candidates: &Candidates, inputs: &Inputs<'_>) -> Vec<SlotEntry> {
    let Inputs { topics, demand, .. } = inputs;
    let mut owners = present_owners(old, shard_count(inputs));
    let displaced = shard_owners::assign(
        &mut owners,
        candidates,
        topics,
        demand,
        inputs.balance.into(),
    );
    let mut shards = next_slots(old, &owners, inputs.controller);
    let Layout { racks, homes } = &candidates.layout;
    let sizes = LazyCell::new(|| topics.partitions_by_shard(owners.len()));
    for (n, (old, next)) in old.iter().zip(&mut shards).enumerate() {
        let left = racks.get(&old.broker).filter(|_| displaced.contains(&n));
        let is_away = |home: &&Arc<str>| racks.get(&next.broker).is_some_and(|it| it != *home);
        let home = homes.get(&n).or(left).filter(is_away);
        // An empty shard has no home, and neither has one that an operator has placed.
        let home = home.filter(|_| sizes[n] > 0 && !demand.handovers.contains_key(&n));
        next.set_home_rack(home.map(|it| &**it));
    }
    shards
}

/// The shards that each broker would have in a new cluster of these members.
pub(super) fn shards_per_broker(members: &[Member]) -> usize {
    let live = members.iter().filter(|member| member.is_live());
    let configured = live
        .clone()
        .map(|member| member.shards as usize)
        .max()
        .unwrap_or(0);
    configured
        .div_ceil(live.count().max(1))
        .max(SHARDS_PER_BROKER)
}

/// The number of shards needed, including any that existing topics still use.
fn shard_count(inputs: &Inputs<'_>) -> u32 {
    let used = inputs.topics.iter().flat_map(|topic| &topic.shards);
    let used = used.chain(inputs.topics.moves().map(|it| &it.1.shard));
    let used = used.map(|shard| shard.0.saturating_add(1)).max();
    let live = || inputs.members.iter().filter(|member| member.is_live());
    let configured = live().map(|member| member.shards).max();
    let cluster_min = Some(live().count()).filter(|live| *live > 1);
    let cluster_min = cluster_min.and_then(|live| u32::try_from(live * SHARDS_PER_BROKER).ok());
    used.max(configured).max(cluster_min).unwrap_or(0).max(1)
}

/// Every broker that was ever listed. One whose health is not known yet keeps its entry.
fn brokers(old: &[BrokerEntry], inputs: &Inputs<'_>, timestamp: &str) -> Vec<BrokerEntry> {
    let mut brokers: BTreeMap<BrokerId, BrokerEntry> = BTreeMap::new();
    for entry in old {
        let mut entry = entry.clone();
        let member = inputs.members.iter().find(|member| member.id == entry.id);
        if member.is_none_or(|member| member.health.is_some()) {
            // The next loop overwrites this for live members.
            entry.health = Health::Dead;
        }
        brokers.insert(entry.id, entry);
    }
    for member in inputs.members {
        let is_listed = member.is_live() || member.id == inputs.controller;
        let Some(health) = member.health.filter(|_| is_listed) else {
            continue;
        };
        let old = brokers.remove(&member.id);
        let mut entry = BrokerEntry {
            id: member.id,
            health,
            last_seen: timestamp.into(),
            listeners: member.listeners.clone(),
            extra: old.map(|old| old.extra).unwrap_or_default(),
        };
        // Record which process is admitted. The instance number increases with each restart.
        entry.set_instance(inputs.is_shared.then_some(member.instance));
        entry.set_rack(&member.rack);
        brokers.insert(member.id, entry);
    }
    brokers.into_values().collect()
}

/// Builds the slot or shard entries for `owners`. If no broker is alive, an entry keeps its last
/// owner and a new one goes to `controller`.
fn next_slots(
    old: &[SlotEntry],
    owners: &[Option<BrokerId>],
    controller: BrokerId,
) -> Vec<SlotEntry> {
    let mut previous = old.iter();
    let slot = |(slot, owner): (u32, &Option<BrokerId>)| {
        let previous = previous.next();
        let broker = owner.unwrap_or(controller);
        let epoch = previous.map_or(FIRST_SLOT_EPOCH, |old| {
            old.epoch.saturating_add((old.broker != broker).into())
        });
        SlotEntry {
            slot,
            broker,
            epoch,
            extra: previous.map(|old| old.extra.clone()).unwrap_or_default(),
        }
    };
    (0..).zip(owners).map(slot).collect()
}

pub(super) fn partitions(
    old: Option<&AssignmentFile>,
    shards: &[SlotEntry],
    topics: &TopicIndex,
) -> Vec<PartitionEntry> {
    let old = old.map_or(&[][..], |old| &old.partitions);
    let previous: BTreeMap<(&str, u32), &PartitionEntry> = old
        .iter()
        .map(|entry| ((entry.topic.as_str(), entry.partition), entry))
        .collect();
    let entry = |topic: &Topic, partition: u32, shard: ShardId| {
        let (name, topic) = (&*topic.name, topic.id);
        let generation = topics.location(LogId { topic, partition }).generation;
        let previous = previous.get(&(name, partition));
        let owner = shards.get(usize::try_from(shard.0).ok()?)?.broker;
        let epoch = previous.map_or(FIRST_LEADER_EPOCH, |old| {
            let has_moved = old.broker != owner || old.generation() != generation;
            old.epoch.saturating_add(has_moved.into())
        });
        let entry = PartitionEntry {
            topic: name.to_owned(),
            partition,
            broker: owner,
            epoch,
            role: Role::Leader,
            extra: previous.map_or_else(Extra::new, |old| old.extra.clone()),
        };
        Some(entry.with_generation(generation))
    };
    let mut entries: Vec<PartitionEntry> = Vec::with_capacity(topics.partitions());
    for topic in topics.iter() {
        let numbered = (0..).zip(&topic.shards);
        entries.extend(numbered.filter_map(|(n, shard)| entry(topic, n, *shard)));
    }
    // A corrupt topic's partitions are unknown, so keep its entries until it is repaired.
    let corrupt = old.iter().filter(|old| topics.is_corrupt(&old.topic));
    entries.extend(corrupt.cloned());
    entries.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    entries
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::liveness::tests::member;
    use super::*;

    fn topics(list: &[(&str, &[u32])]) -> TopicIndex {
        let mut index = TopicIndex::default();
        for (n, (name, shards)) in (1..).zip(list) {
            index.insert(Arc::new(Topic {
                id: Uuid::from_u128(n),
                name: (*name).into(),
                shards: shards.iter().copied().map(ShardId).collect(),
                configs: BTreeMap::new(),
            }));
        }
        index
    }

    fn inputs(topics: &TopicIndex, controller: i32, epoch: u64) -> Inputs<'_> {
        Inputs {
            controller: BrokerId(controller),
            members: vec![member(controller, Some(Health::Alive))].leak(),
            is_shared: false,
            balance: false,
            controller_epoch: epoch,
            now_ms: 0,
            txn_slots: 50,
            group_slots: 50,
            demand: Box::leak(Box::default()),
            topics,
        }
    }

    fn next(old: Option<&AssignmentFile>, inputs: &Inputs<'_>) -> AssignmentFile {
        let mut next = next_owners(old, inputs);
        next.partitions = partitions(old, &next.shards, inputs.topics);
        next
    }

    fn owners(slots: &[SlotEntry]) -> Vec<(i32, u32)> {
        slots.iter().map(|s| (s.broker.0, s.epoch)).collect()
    }

    #[test]
    fn single_broker_keeps_all_areas_across_restart() {
        let topics = topics(&[("a", &[0, 1]), ("b", &[0])]);
        let first_epoch = next(None, &inputs(&topics, 3, 1));
        assert_eq!(first_epoch.assignment_version, 1);
        assert_eq!(owners(&first_epoch.shards), [(3, 1), (3, 1)]);
        assert_eq!(
            (first_epoch.txn_slots.len(), first_epoch.group_slots.len()),
            (50, 50)
        );
        let second = next(Some(&first_epoch), &inputs(&topics, 3, 2));
        assert_eq!((second.controller_epoch, second.assignment_version), (2, 2));
        assert_eq!(second.partitions, first_epoch.partitions);
        assert_eq!(second.shards, first_epoch.shards);
        let keys: Vec<_> = first_epoch
            .partitions
            .iter()
            .map(|p| (p.topic.as_str(), p.partition, p.broker.0, p.epoch))
            .collect();
        assert_eq!(keys, [("a", 0, 3, 0), ("a", 1, 3, 0), ("b", 0, 3, 0)]);
    }

    #[test]
    fn takeover_moves_all_areas_with_higher_epochs() {
        let topics = topics(&[("a", &[0])]);
        let first_epoch = next(None, &inputs(&topics, 0, 1));
        let second = next(Some(&first_epoch), &inputs(&topics, 1, 2));
        assert_eq!(owners(&second.shards), [(1, 2), (1, 2)]);
        assert_eq!(second.partitions[0].epoch, 1);
        let health: Vec<_> = second.brokers.iter().map(|b| (b.id.0, b.health)).collect();
        assert_eq!(health, [(0, Health::Dead), (1, Health::Alive)]);
    }

    #[test]
    fn stopped_broker_keeps_its_areas_and_epochs() {
        let topics = topics(&[("a", &[0])]);
        let first_epoch = next(None, &inputs(&topics, 0, 1));
        let stopped = Inputs {
            members: &[member(0, Some(Health::Dead))],
            ..inputs(&topics, 0, 1)
        };
        let second = next(Some(&first_epoch), &stopped);
        assert_eq!(second.shards, first_epoch.shards);
        assert_eq!(second.partitions, first_epoch.partitions);
    }

    #[test]
    fn shards_never_shrink() {
        let none = topics(&[]);
        let with = topics(&[("a", &[4])]);
        let first_epoch = next(None, &inputs(&with, 0, 1));
        assert_eq!(first_epoch.shards.len(), 5);
        let second = next(Some(&first_epoch), &inputs(&none, 0, 2));
        assert_eq!(second.shards.len(), 5);
        assert!(second.partitions.is_empty());
    }

    #[test]
    fn corrupt_topic_keeps_its_partition_entries() {
        let intact = topics(&[("a", &[0]), ("b", &[0])]);
        let first_epoch = next(None, &inputs(&intact, 0, 1));
        let mut corrupt = topics(&[("b", &[0])]);
        corrupt.set_corrupt("a", true);
        let second = next(Some(&first_epoch), &inputs(&corrupt, 0, 2));
        assert_eq!(second.partitions, first_epoch.partitions);
    }

    #[test]
    fn second_broker_gets_new_shards_then_those_of_draining_broker() {
        use Health::{Alive, Draining};
        let topics = topics(&[("a", &[0, 0, 0])]);
        let with = |old: &AssignmentFile, health: [Option<Health>; 2]| {
            let members = [member(0, health[0]), member(1, health[1])];
            let inputs = Inputs {
                members: &members,
                ..inputs(&topics, 0, 1)
            };
            next(Some(old), &inputs)
        };
        let single = next(None, &inputs(&topics, 0, 1));
        assert_eq!(with(&single, [Some(Alive), None]).brokers.len(), 1);
        let joined = with(&single, [Some(Alive), Some(Alive)]);
        let brokers: Vec<i32> = joined.shards.iter().map(|shard| shard.broker.0).collect();
        assert_eq!(brokers, [0, 0, 1, 1, 0, 1, 0, 1]);
        assert_eq!(joined.txn_slots, single.txn_slots);
        assert_eq!(with(&joined, [Some(Alive), None]).shards, joined.shards);
        let drained = with(&joined, [Some(Draining), Some(Alive)]);
        assert_eq!(owners(&drained.txn_slots), [(1, 2); 50]);
        let leaders = drained.partitions.iter().map(|p| (p.broker.0, p.epoch));
        assert_eq!(leaders.collect::<Vec<_>>(), [(1, 1); 3]);
    }
}
