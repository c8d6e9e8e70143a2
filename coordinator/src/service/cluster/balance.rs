//! Spreads things of equal weight over the brokers: hash slots of group IDs or transactional IDs,
//! empty shards, and new partitions. A move interrupts clients, so an area (a slot or shard) keeps
//! its owner unless the owner is gone or the counts are uneven.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use store_adapter::ids::{BrokerId, ShardId};
use uuid::Uuid;

use super::racks::{Layout, Origin, Part, RackScales};

/// Gives each of the `free` areas that lacks an eligible owner to the broker with the fewest areas,
/// then moves at most `moves` of them. Changes nothing if no broker is eligible.
pub(super) fn assign_owners(
    owners: &mut [Option<BrokerId>],
    free: &[usize],
    eligible: &[BrokerId],
    moves: usize,
) {
    let count = |id: BrokerId| owners.iter().filter(|it| **it == Some(id)).count();
    let mut counts: BTreeMap<_, _> = eligible.iter().map(|id| (*id, count(*id))).collect();
    let mut orphans = free.to_vec();
    orphans.retain(|area| owners[*area].is_none_or(|id| !eligible.contains(&id)));
    let (mut orphans, mut moves) = (orphans.into_iter(), 0..moves);
    while let Some((&to, &fewest)) = counts.iter().min_by_key(|it| it.1) {
        let Some(area) = orphans.next().or_else(|| {
            moves.next()?;
            let crowded = free
                .iter()
                .filter_map(|it| Some((*counts.get(&owners[*it]?)?, *it)));
            crowded
                .max()
                .and_then(|(most, area)| (most > fewest + 1).then_some(area))
        }) else {
            return;
        };
        if let Some(count) = owners[area].replace(to).and_then(|id| counts.get_mut(&id)) {
            *count -= 1;
        }
        counts.insert(to, fewest + 1);
    }
}

/// Extends a topic's `shards` to `total` partitions, round-robin over `count` shards, starting at
/// one that is derived from the topic ID.
pub(super) fn rotate_partitions(topic: Uuid, count: usize, shards: &mut Vec<ShardId>, total: u32) {
    let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
    let (id_prefix, ..) = topic.as_fields();
    let rest = (0..total).skip(shards.len());
    shards.extend(rest.map(|n| ShardId((id_prefix % count + n % count) % count)));
}

/// Extends a topic's `shards` to `total` partitions. New partitions rotate over the racks and their
/// brokers, and each goes to its broker's emptiest shard. `weights` are the shards' partition
/// counts. With a `quota`, a broker uses only so many of its shards.
pub(super) fn spread_partitions(
    owners: &[BrokerId],
    weights: &[usize],
    quota: Option<usize>,
    layout: &Layout,
    shards: &mut Vec<ShardId>,
    total: u32,
) {
    /// A broker's partitions of this topic, all its partitions, and its shards by weight.
    type BrokerLoad = (usize, usize, Vec<(usize, ShardId)>);
    let mut brokers: BTreeMap<BrokerId, BrokerLoad> = BTreeMap::new();
    // The topic is to be even once every shard is back in its rack.
    let owners = owners.iter().enumerate();
    let owners = owners.map(|(shard, owner)| layout.home_broker(shard).unwrap_or(*owner));
    for ((shard, owner), weight) in (0..).map(ShardId).zip(owners).zip(weights) {
        let (topic_partitions, total_partitions, owned_shards) = brokers.entry(owner).or_default();
        *topic_partitions += shards.iter().filter(|used| **used == shard).count();
        *total_partitions += weight;
        owned_shards.push((*weight, shard));
    }
    let added = usize::try_from(total)
        .unwrap_or(0)
        .saturating_sub(shards.len());
    let ids: Vec<_> = brokers.keys().copied().collect();
    // All other topics count as a second one.
    let mut racks = RackScales::new(layout, &ids, 2, weights.iter().sum::<usize>() + added);
    let part = |topic, partitions: usize| Part {
        topic,
        partitions,
        weight: u32::try_from(partitions).map_or(f64::MAX, f64::from),
    };
    for (id, (own, all, owned_shards)) in &mut brokers {
        racks.add(part(0, *own), *id);
        racks.add(part(1, all.saturating_sub(*own)), *id);
        owned_shards.sort_by_key(|it| Reverse(it.0));
        owned_shards.truncate(quota.unwrap_or(usize::MAX));
    }
    for _ in 0..added {
        let rack = racks.choose(&std::iter::once(part(0, 1)), Origin::default());
        let in_rack = brokers.iter_mut().filter(|it| racks.of(*it.0) == rack);
        let next = in_rack.min_by_key(|(_, next)| (next.0, next.1));
        let Some((id, (topic_partitions, total_partitions, owned_shards))) = next else {
            return;
        };
        racks.add(part(0, 1), *id);
        (*topic_partitions, *total_partitions) = (*topic_partitions + 1, *total_partitions + 1);
        if let Some((weight, shard)) = owned_shards.iter_mut().min() {
            *weight += 1;
            shards.push(*shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(owners: &[i32], eligible: &[i32], moves: usize) -> Vec<i32> {
        let mut owners: Vec<_> = owners.iter().map(|id| Some(BrokerId(*id))).collect();
        let eligible: Vec<_> = eligible.iter().copied().map(BrokerId).collect();
        let free: Vec<_> = (0..owners.len()).collect();
        assign_owners(&mut owners, &free, &eligible, moves);
        owners.iter().map(|owner| owner.unwrap().0).collect()
    }

    #[test]
    fn only_areas_of_dead_broker_move() {
        let before = [0, 1, 2, 0, 1, 2];
        assert_eq!(placed(&before, &[0, 2], 0), [0, 0, 2, 0, 2, 2]);
        assert_eq!(placed(&before, &[], 9), before);
    }

    #[test]
    fn new_broker_gets_even_share_with_minimal_moves() {
        let before: Vec<i32> = (0..50).map(|slot| slot % 2).collect();
        let after = placed(&before, &[0, 1, 2], usize::MAX);
        let moved = before.iter().zip(&after).filter(|(old, new)| old != new);
        assert_eq!(moved.map(|(_, new)| *new).collect::<Vec<_>>(), [2; 16]);
    }

    #[test]
    fn new_partitions_rotate_over_brokers_and_then_their_shards() {
        let (owners, mut shards) = ([0, 0, 1, 1].map(BrokerId), vec![ShardId(2)]);
        spread_partitions(
            &owners,
            &[100, 0, 1, 0],
            None,
            &Layout::default(),
            &mut shards,
            5,
        );
        assert_eq!(shards, [2, 1, 3, 1, 2].map(ShardId));
    }
}
