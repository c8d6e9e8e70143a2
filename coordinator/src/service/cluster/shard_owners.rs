//! Chooses the owner of each shard, as a pure function. In order of precedence: the shards of a
//! move share an owner, an operator's choice holds while its broker lives, topics span the racks,
//! and the load is even.

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::ids::BrokerId;

use super::candidates::Candidates;
use super::racks::Origin;
use super::weights::{Loads, PASSES_MAX, Scales, Share, weigh, weight};
use crate::service::metadata::view::TopicIndex;

/// What the controller knows beyond its files.
#[derive(Debug, Default)]
pub(super) struct Demand {
    pub(super) loads: Loads,
    /// Shards that an operator has sent to a broker.
    pub(super) handovers: BTreeMap<usize, BrokerId>,
}

impl Demand {
    /// After an assignment is written, keeps the handovers that must wait for a move.
    pub(super) fn settle(&mut self, topics: &TopicIndex) {
        let linked: BTreeSet<usize> = links(topics).into_iter().flatten().collect();
        self.handovers.retain(|shard, _| linked.contains(shard));
        for (_, it) in topics.moves().filter(|it| !it.1.cancelled) {
            self.handovers.insert(it.shard.0 as usize, it.broker);
        }
    }
}

/// The source and the target shard of each move.
pub(super) fn links(topics: &TopicIndex) -> BTreeSet<[usize; 2]> {
    let links = topics
        .moves()
        .filter_map(|(log, it)| Some([topics.shard_of(log)?, it.shard]));
    links.map(|it| it.map(|shard| shard.0 as usize)).collect()
}

#[derive(Debug, Clone, Default)]
struct Shard {
    shares: Vec<Share>,
    pin: Option<BrokerId>,
    is_linked: bool,
    home: Option<usize>,
}

/// Gives every shard an owner, and moves at most `steps` others to even out the load. Returns
/// the shards that were moved off a broker whose rack had no room.
pub(super) fn assign(
    owners: &mut [Option<BrokerId>],
    candidates: &Candidates,
    topics: &TopicIndex,
    demand: &Demand,
    mut steps: usize,
) -> BTreeSet<usize> {
    let mut displaced = BTreeSet::new();
    let links = links(topics);
    let has_owners = owners
        .iter()
        .all(|it| it.is_some_and(|id| candidates.receivers.contains(&id)));
    if has_owners && steps == 0 && links.is_empty() && demand.handovers.is_empty() {
        return displaced;
    }
    for (shard, broker) in &demand.handovers {
        if let Some(owner) = owners.get_mut(*shard)
            && candidates.receivers.contains(broker)
        {
            *owner = Some(*broker);
        }
    }
    let mut scales = Scales::new(candidates, topics);
    let mut shards = weigh_shards(&mut scales, owners, topics, &demand.loads);
    for shard in links.iter().flatten() {
        shards[*shard].is_linked = true;
    }
    let (empty, mut used): (Vec<_>, Vec<_>) =
        (0..owners.len()).partition(|it| shards[*it].shares.is_empty() && !shards[*it].is_linked);
    used.retain(|it| candidates.is_free(owners[*it]));
    for (shard, home) in &candidates.layout.homes {
        shards[*shard].home = scales.racks.named(home);
    }
    // While some are away, a move of others between racks would leave topics uneven later.
    let awaits_return = (shards.iter()).any(|it| it.home.is_some() && it.pin.is_none());
    // Shards return to their rack before others take their place. Otherwise the heaviest come
    // first, so that the light ones can even out the rest.
    used.sort_by_cached_key(|it| {
        (
            shards[*it].home.is_none(),
            !weight(&shards[*it].shares).abs().to_bits(),
        )
    });
    // The first pass places only the shards that have lost their owner.
    for pass in 0..=PASSES_MAX {
        let before = steps;
        for &number in &used {
            let (shard, owner) = (&mut shards[number], owners[number]);
            let is_orphan = scales.position(owner).is_none();
            if !is_orphan && (pass == 0 || steps == 0 || shard.is_linked) {
                continue;
            }
            let is_settled = is_orphan || (awaits_return && shard.home.is_none());
            let origin = Origin {
                owner,
                is_settled,
                home: shard.home,
            };
            let to = shard
                .pin
                .or_else(|| scales.better_owner(&shard.shares, origin));
            if to.is_some() && to != owner {
                if owner.is_some_and(|it| scales.racks.is_overfull(it)) {
                    displaced.insert(number);
                }
                scales.shift(&shard.shares, owner, to);
                owners[number] = to;
                shard
                    .home
                    .take_if(|it| to.and_then(|to| scales.racks.of(to)) == Some(*it));
                steps -= usize::from(!is_orphan);
            }
        }
        if pass > 0 && steps == before {
            break;
        }
    }
    join(owners, &links);
    candidates.assign(owners, empty.into_iter(), steps);
    displaced
}

/// A partition that is moving already counts for its destination.
fn weigh_shards(
    scales: &mut Scales<'_>,
    owners: &[Option<BrokerId>],
    topics: &TopicIndex,
    loads: &Loads,
) -> Vec<Shard> {
    let mut shards = vec![Shard::default(); owners.len()];
    for it in weigh(topics, loads) {
        if let Some(moving) = &it.location.moving {
            scales.shift(&[it.share], None, Some(moving.broker));
            continue;
        }
        let shard = &mut shards[it.shard];
        shard.pin = shard.pin.or(it
            .location
            .pin()
            .filter(|id| scales.position(Some(*id)).is_some()));
        match shard.shares.last_mut() {
            Some(last) if last.part.topic == it.share.part.topic => last.add(it.share),
            _ => shard.shares.push(it.share),
        }
    }
    for (shard, owner) in shards.iter().zip(owners) {
        scales.shift(&shard.shares, None, *owner);
    }
    shards
}

/// Gives each set of linked shards to the owner of a source among them.
fn join(owners: &mut [Option<BrokerId>], links: &BTreeSet<[usize; 2]>) {
    let mut roots: Vec<usize> = (0..owners.len()).collect();
    for &[source, target] in links {
        let (kept, merged) = (roots[source], roots[target]);
        roots
            .iter_mut()
            .filter(|it| **it == merged)
            .for_each(|it| *it = kept);
    }
    for (shard, root) in roots.into_iter().enumerate() {
        owners[shard] = owners[root];
    }
}
