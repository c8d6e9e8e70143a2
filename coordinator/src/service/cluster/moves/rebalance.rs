//! Plans a rebalance. Whole shards move first, because that copies nothing. Single partitions then
//! even out the rest, and surplus shards are emptied.

use std::cmp::Reverse;

use store_adapter::ids::BrokerId;

use super::draft::Draft;
use super::{Facts, Loads, MoveError, Plan, Rebalance, Step};
use crate::service::cluster::candidates::Candidates;
use crate::service::cluster::racks::Origin;
use crate::service::cluster::shard_owners::{self, Demand};
use crate::service::cluster::weights::{PASSES_MAX, Scales, Weighed, weigh};
use crate::service::metadata::view::{Topic, TopicIndex};

impl Draft<'_> {
    /// `quota` is the number of shards that a broker should use.
    pub(super) fn rebalance(
        &mut self,
        options: Rebalance,
        demand: &Demand,
        facts: &Facts,
        quota: usize,
    ) -> Result<Plan, MoveError> {
        let size = |log| facts.sizes.get(&log).copied().unwrap_or(0);
        let mut plan = Plan::default();
        self.unpin(|_| options.unpin);
        if self.topics.moves().next().is_some() {
            self.edit_moves(|it| it.throttle = options.throttle.or(it.throttle));
            plan.steps.extend(self.topics.moves().map(|(log, it)| Step {
                log,
                to: it.broker,
                bytes: Some(size(log)),
            }));
            return Ok(plan);
        }
        let unpinned = options.unpin.then(|| self.topics.without_locations());
        let topics = unpinned.as_ref().unwrap_or(self.topics);
        self.note_pins(|_| !options.unpin);
        let mut owners: Vec<_> = self.shards.iter().map(|it| Some(it.broker)).collect();
        shard_owners::assign(&mut owners, self.candidates, topics, demand, usize::MAX);
        for (shard, owner) in owners.into_iter().flatten().enumerate() {
            if self.shards[shard].broker != owner && self.shards[shard].partitions > 0 {
                self.hand_over(shard, owner);
            }
        }
        let partitions = weigh(topics, &demand.loads);
        let destinations = self.spread(&partitions);
        if facts.is_remote {
            let mut bytes = vec![0; self.shards.len()];
            for it in &partitions {
                bytes[it.shard] += size(it.log);
            }
            self.plan_merges(&bytes, quota);
        }
        for (it, to) in partitions.iter().zip(destinations) {
            let target = if to == self.shards[it.shard].broker {
                self.merges.get(&it.shard).copied()
            } else {
                Some(self.target(it.shard, to))
            };
            if let Some(target) = target {
                self.start(it.log, target)?.throttle = options.throttle;
            }
            if target.is_some() || self.handovers.contains_key(&it.shard) {
                plan.steps.push(Step {
                    log: it.log,
                    to,
                    bytes: target.map(|_| size(it.log)),
                });
            }
        }
        Ok(plan)
    }

    /// The broker of each partition.
    fn spread(&self, partitions: &[Weighed<'_>]) -> Vec<BrokerId> {
        let mut scales = Scales::new(self.candidates, self.topics);
        let mut brokers: Vec<_> = partitions
            .iter()
            .map(|it| self.shards[it.shard].broker)
            .collect();
        for (it, broker) in partitions.iter().zip(&brokers) {
            scales.shift(&[it.share], None, Some(*broker));
        }
        let mut free: Vec<_> = (0..partitions.len()).collect();
        free.retain(|n| {
            partitions[*n].location.pin().is_none() && self.candidates.is_free(Some(brokers[*n]))
        });
        // The heaviest come first. Among equals, the topics take turns.
        free.sort_by_cached_key(|n| {
            (
                Reverse(partitions[*n].share.weight.to_bits()),
                partitions[*n].log.partition.reverse_bits(),
            )
        });
        for _ in 0..PASSES_MAX {
            let mut has_moved = false;
            for &n in &free {
                let (shares, from) = (&[partitions[n].share], Some(brokers[n]));
                let origin = Origin {
                    owner: from,
                    ..Origin::default()
                };
                if let Some(to) = scales.better_owner(shares, origin) {
                    scales.shift(shares, from, Some(to));
                    (brokers[n], has_moved) = (to, true);
                }
            }
            if !has_moved {
                break;
            }
        }
        brokers
    }

    /// Each broker keeps its `quota` largest shards.
    fn plan_merges(&mut self, bytes: &[u64], quota: usize) {
        let brokers = &self.candidates.receivers;
        let mut used: Vec<_> = (0..bytes.len())
            .filter(|it| self.shards[*it].partitions > 0)
            .collect();
        // A rebalance adds shards itself, which should not call for the next.
        if used.len() <= (quota + 1) * brokers.len() {
            return;
        }
        used.sort_by_key(|it| Reverse(bytes[*it]));
        for broker in brokers {
            let own = used
                .iter()
                .copied()
                .filter(|it| self.shards[*it].stays_on(*broker));
            let surplus = own.clone().skip(quota);
            self.merges.extend(surplus.zip(own.take(quota).cycle()));
        }
    }
}

/// Plans a rebalance without a controller, for a benchmark. `owners` is by shard.
pub fn plan(
    topics: Vec<Topic>,
    owners: &[BrokerId],
    receivers: Vec<BrokerId>,
    loads: Loads,
) -> Result<Plan, MoveError> {
    plan_in_racks(topics, owners, receivers, &[], loads)
}

/// The same, with brokers that take turns in `racks`.
pub fn plan_in_racks(
    topics: Vec<Topic>,
    owners: &[BrokerId],
    receivers: Vec<BrokerId>,
    racks: &[&str],
    loads: Loads,
) -> Result<Plan, MoveError> {
    let mut index = TopicIndex::default();
    for topic in topics {
        index.insert(topic.into());
    }
    let mut candidates = Candidates {
        receivers,
        ..Candidates::default()
    };
    let racks = racks.iter().cycle().map(|it| (*it).into());
    candidates.layout.racks = candidates.receivers.iter().copied().zip(racks).collect();
    let demand = Demand {
        loads,
        ..Demand::default()
    };
    Draft::new(&index, &candidates, owners).rebalance(
        Rebalance::default(),
        &demand,
        &Facts::default(),
        1,
    )
}
