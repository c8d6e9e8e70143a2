//! Load balancing for the controller. The unit of ownership is an area: a shard (a journal that
//! many partitions share), or a hash slot of group IDs or transactional IDs. A move interrupts
//! clients, so an area keeps its owner unless the owner is gone or the load is uneven.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use store_adapter::ids::{BrokerId, ShardId};

/// A broker's (partition count, area count).
type Load = (usize, usize);

/// Assigns every area without an eligible owner to the least loaded broker, then makes at most
/// `moves` moves to even out the load. `weights` holds each area's partition count, which is 0 for
/// slots. Changes nothing if no broker is eligible.
pub(super) fn assign_owners(
    owners: &mut [Option<BrokerId>],
    weights: &[usize],
    eligible: &[BrokerId],
    moves: usize,
) {
    let weight = |area: usize| weights.get(area).copied().unwrap_or(0);
    let mut loads: BTreeMap<BrokerId, Load> = eligible.iter().map(|id| (*id, (0, 0))).collect();
    let mut orphans = Vec::new();
    for (area, owner) in owners.iter().enumerate() {
        match owner.and_then(|owner| loads.get_mut(&owner)) {
            Some(load) => *load = (load.0 + weight(area), load.1 + 1),
            None => orphans.push(area),
        }
    }
    // Place the heaviest first, so that the light ones can even out the rest.
    orphans.sort_by_key(|area| Reverse(weight(*area)));
    let mut orphans = orphans.into_iter();
    let mut moves = 0..moves;
    while let Some(area) = orphans.next().or_else(|| {
        moves.next()?;
        best_move(owners, &weight, &loads)
    }) {
        let Some((to, _)) = least_loaded(&loads, weight(area)) else {
            return;
        };
        if let Some(load) = owners[area].and_then(|from| loads.get_mut(&from)) {
            *load = (load.0 - weight(area), load.1 - 1);
        }
        let load = loads.entry(to).or_default();
        *load = (load.0 + weight(area), load.1 + 1);
        owners[area] = Some(to);
    }
}

/// The broker that should get an area of this weight.
fn least_loaded(loads: &BTreeMap<BrokerId, Load>, weight: usize) -> Option<(BrokerId, Load)> {
    let loads = loads.iter().map(|(id, load)| (*id, *load));
    loads.min_by_key(|(_, (partitions, areas))| (if weight > 0 { *partitions } else { 0 }, *areas))
}

/// The area whose move evens out the load most. Partitions come first, and a difference of less
/// than a tenth is not worth a takeover.
fn best_move(
    owners: &[Option<BrokerId>],
    weight: &impl Fn(usize) -> usize,
    loads: &BTreeMap<BrokerId, Load>,
) -> Option<usize> {
    // (partition gain, area gain). The first is half the drop in the sum of squared loads.
    let gain = |area: usize| {
        let weight = weight(area);
        let (from, (_, to)) = (loads.get(&owners[area]?)?, least_loaded(loads, weight)?);
        if weight == 0 {
            return (from.1 > to.1 + 1).then(|| (0, from.1 - to.1));
        }
        let gap = from.0 - to.0;
        (weight < gap && gap * 10 > from.0).then(|| (weight * (gap - weight), 0))
    };
    let gains = (0..owners.len()).filter_map(|area| Some((gain(area)?, area)));
    gains.max().map(|(_, area)| area)
}

/// Extends a topic's `shards` to `total` partitions. New partitions rotate over the brokers, and
/// each goes to its broker's emptiest shard. `weights` holds each shard's partition count.
pub(super) fn spread_partitions(
    owners: &[BrokerId],
    weights: &[usize],
    shards: &mut Vec<ShardId>,
    total: u32,
) {
    /// A broker's partitions of this topic, all its partitions, and its shards by weight.
    type BrokerLoad = (usize, usize, Vec<(usize, ShardId)>);
    let mut brokers: BTreeMap<BrokerId, BrokerLoad> = BTreeMap::new();
    for ((shard, owner), weight) in (0..).map(ShardId).zip(owners).zip(weights) {
        let (topic_partitions, total_partitions, owned_shards) = brokers.entry(*owner).or_default();
        *topic_partitions += shards.iter().filter(|used| **used == shard).count();
        *total_partitions += weight;
        owned_shards.push((*weight, shard));
    }
    for _ in shards.len()..usize::try_from(total).unwrap_or(0) {
        let next = brokers.values_mut().min_by_key(|next| (next.0, next.1));
        let Some((topic_partitions, total_partitions, owned_shards)) = next else {
            return;
        };
        (*topic_partitions, *total_partitions) = (*topic_partitions + 1, *total_partitions + 1);
        if let Some((weight, shard)) = owned_shards.iter_mut().min() {
            *weight += 1;
            shards.push(*shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn placed(owners: &[i32], weights: &[usize], eligible: &[i32], moves: usize) -> Vec<i32> {
        let mut owners: Vec<_> = owners.iter().map(|id| Some(BrokerId(*id))).collect();
        let eligible: Vec<_> = eligible.iter().copied().map(BrokerId).collect();
        assign_owners(&mut owners, weights, &eligible, moves);
        owners.iter().map(|owner| owner.unwrap().0).collect()
    }

    #[test]
    fn only_areas_of_dead_broker_move() {
        let before = [0, 1, 2, 0, 1, 2];
        assert_eq!(placed(&before, &[], &[0, 2], 0), [0, 0, 2, 0, 2, 2]);
        assert_eq!(
            placed(&before, &[9, 5, 1, 0, 3, 1], &[0, 2], 0),
            [0, 2, 2, 0, 2, 2]
        );
        assert_eq!(placed(&before, &[], &[], 9), before);
    }

    #[test]
    fn new_broker_gets_even_share_with_minimal_moves() {
        let before: Vec<i32> = (0..50).map(|slot| slot % 2).collect();
        let after = placed(&before, &[], &[0, 1, 2], usize::MAX);
        let moved = before.iter().zip(&after).filter(|(old, new)| old != new);
        assert_eq!(moved.map(|(_, new)| *new).collect::<Vec<_>>(), [2; 16]);
        // One shard cannot be split.
        assert_eq!(placed(&[0, 1], &[1000, 0], &[0, 1], 9), [0, 1]);
    }

    #[test]
    fn new_partitions_rotate_over_brokers_and_then_their_shards() {
        let (owners, mut shards) = ([0, 0, 1, 1].map(BrokerId), vec![ShardId(2)]);
        spread_partitions(&owners, &[100, 0, 1, 0], &mut shards, 5);
        assert_eq!(shards, [2, 1, 3, 1, 2].map(ShardId));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn balancing_converges(areas in prop::collection::vec((0..4_i32, 0..20_usize), 1..16)) {
            let (owners, weights): (Vec<_>, Vec<_>) = areas.into_iter().unzip();
            let settled = placed(&owners, &weights, &[0, 1, 2], 100);
            prop_assert!(!settled.contains(&3));
            prop_assert_eq!(placed(&settled, &weights, &[0, 1, 2], 1), settled);
        }
    }
}
