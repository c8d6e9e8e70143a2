//! Weighs partitions by their load, and finds the broker on which some of them fit best.
//!
//! The cost of a placement is the sum of the squares of each broker's weight, and of each topic's
//! weight on each broker. Every move within a rack lowers it, so balancing ends.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use store_adapter::ids::{BrokerId, LogId};

use super::candidates::Candidates;
use super::racks::{Origin, Part, RackScales};
use crate::service::metadata::view::TopicIndex;
use crate::volume::format::Location;

/// The bytes that cost as much as a request.
const REQUEST_BYTES: f64 = 1e3;
/// The weight of an idle cluster. Well below this load, only the number of partitions counts.
const IDLE_CLUSTER: f64 = 1e6;
const IDLE_PARTITION_MIN: f64 = 100.0;
/// High enough to spread a topic over brokers whose totals are already even.
const TOPIC_FACTOR: f64 = 2.0;
/// A move must pay even if its source were lighter by this factor, so that noise moves nothing.
const MARGIN: f64 = 0.9;
/// The most passes over everything that could move.
pub(super) const PASSES_MAX: usize = 8;

/// Writes and reads per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The size of their batches.
    pub bytes: f64,
    /// Their number, counted once for each partition.
    pub requests: f64,
}

/// The partitions that are not idle.
pub type Loads = BTreeMap<LogId, Load>;

/// A topic's part in the weight of something that moves as a whole.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    pub(super) part: Part,
    pub(super) weight: f64,
}

impl Share {
    /// Adds more of the same topic.
    pub(super) fn add(&mut self, other: Self) {
        self.weight += other.weight;
        self.part.weight += other.part.weight;
        self.part.partitions += other.part.partitions;
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Weighed<'a> {
    pub(super) log: LogId,
    pub(super) shard: usize,
    pub(super) share: Share,
    pub(super) location: &'a Location,
}

/// Every partition, topic by topic.
pub(super) fn weigh<'a>(topics: &'a TopicIndex, loads: &Loads) -> Vec<Weighed<'a>> {
    let count: u32 = topics.iter().map(|it| it.partitions()).sum();
    let idle = IDLE_PARTITION_MIN.max(IDLE_CLUSTER / f64::from(count));
    let mut all = Vec::with_capacity(count as usize);
    for (index, topic) in topics.iter().enumerate() {
        let first = all.len();
        all.extend((0..).zip(&topic.shards).map(|(partition, shard)| {
            let log = LogId {
                topic: topic.id,
                partition,
            };
            let load = loads
                .get(&log)
                .map_or(0.0, |it| it.bytes + REQUEST_BYTES * it.requests);
            Weighed {
                log,
                shard: shard.0 as usize,
                share: Share {
                    part: Part {
                        topic: index,
                        partitions: 1,
                        weight: 0.0,
                    },
                    weight: idle + load,
                },
                location: topics.location(log),
            }
        }));
        let total: f64 = all[first..].iter().map(|it| it.share.weight).sum();
        for it in &mut all[first..] {
            it.share.part.weight = total / f64::from(topic.partitions());
        }
    }
    all
}

pub(super) fn weight(shares: &[Share]) -> f64 {
    shares.iter().map(|it| it.weight).sum()
}

/// The weight on each broker that can receive work.
#[derive(Debug)]
pub(super) struct Scales<'a> {
    /// In order.
    brokers: &'a [BrokerId],
    totals: Vec<f64>,
    /// For each topic, the positions of its brokers and its weight there.
    topics: Vec<Vec<(usize, f64)>>,
    costs: Vec<f64>,
    pub(super) racks: RackScales<'a>,
    /// The rack of each broker.
    broker_racks: Vec<Option<usize>>,
}

impl<'a> Scales<'a> {
    pub(super) fn new(candidates: &'a Candidates, topics: &TopicIndex) -> Self {
        let brokers = &candidates.receivers;
        let racks = RackScales::new(
            &candidates.layout,
            brokers,
            topics.len(),
            topics.partitions(),
        );
        Self {
            broker_racks: brokers.iter().map(|it| racks.of(*it)).collect(),
            racks,
            brokers,
            totals: vec![0.0; brokers.len()],
            topics: vec![Vec::new(); topics.len()],
            costs: Vec::new(),
        }
    }

    pub(super) fn position(&self, broker: Option<BrokerId>) -> Option<usize> {
        self.brokers.binary_search(&broker?).ok()
    }

    pub(super) fn shift(&mut self, shares: &[Share], from: Option<BrokerId>, to: Option<BrokerId>) {
        for share in shares {
            from.inspect(|it| self.racks.remove(share.part, *it));
            to.inspect(|it| self.racks.add(share.part, *it));
        }
        for (broker, sign) in [(from, -1.0), (to, 1.0)] {
            let Some(at) = self.position(broker) else {
                continue;
            };
            for share in shares {
                let (topic, weight) = (&mut self.topics[share.part.topic], sign * share.weight);
                self.totals[at] += weight;
                match topic.binary_search_by_key(&at, |it| it.0) {
                    Ok(found) => topic[found].1 += weight,
                    Err(before) => topic.insert(before, (at, weight)),
                }
            }
        }
    }

    /// The best broker for `shares`, unless they should stay with their owner.
    /// The rack is chosen first.
    pub(super) fn better_owner(&mut self, shares: &[Share], origin: Origin) -> Option<BrokerId> {
        let position = self.position(origin.owner);
        let rack = self.racks.choose(&shares.iter().map(|it| it.part), origin);
        let total = weight(shares);
        let mut own_cost = total * total;
        self.costs.clear();
        self.costs.extend(self.totals.iter().map(|it| total * it));
        for share in shares {
            let factor = TOPIC_FACTOR * share.weight;
            own_cost += factor * share.weight;
            for (at, weight) in &self.topics[share.part.topic] {
                self.costs[*at] += factor * weight;
            }
        }
        let mut limit = position
            .filter(|at| self.broker_racks[*at] == rack)
            .map_or(f64::INFINITY, |at| MARGIN * self.costs[at] - own_cost);
        let mut best = None;
        for (at, cost) in self.costs.iter().enumerate() {
            if *cost < limit && self.broker_racks[at] == rack {
                (best, limit) = (Some(self.brokers[at]), *cost);
            }
        }
        best
    }
}
