//! Chooses the rack for partitions that move together. In order of precedence: a rack needs a
//! broker and room, a shard returns to the rack that it had to leave, each topic has as many
//! partitions in every rack, and the racks' loads are even.
//!
//! Room and spread count partitions, not load. Clients' assignors count partitions too, and the
//! load of a rack-aware producer would follow every move. See
//! `docs/decisions/0053-racks-are-filled-by-count.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::BrokerId;

/// A rack has room while its brokers lead at most this many times the average. The survivor of two
/// brokers stays below that.
const ROOM: usize = 2;
/// A move that only evens out the load must leave its target lighter by this factor.
const MARGIN: f64 = 0.8;

/// The racks that placement follows. It is empty without rack locality.
#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) racks: BTreeMap<BrokerId, Arc<str>>,
    /// The racks that shards have left for lack of room.
    pub(super) homes: BTreeMap<usize, Arc<str>>,
}

impl Layout {
    /// A broker of the rack that a shard will return to.
    pub(super) fn home_broker(&self, shard: usize) -> Option<BrokerId> {
        let home = self.homes.get(&shard)?;
        Some(*self.racks.iter().find(|it| it.1 == home)?.0)
    }
}

/// A topic's partitions among those that move together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    /// The topic's position among the topics.
    pub(super) topic: usize,
    pub(super) partitions: usize,
    /// Their weight, if all of the topic's partitions had the same.
    pub(super) weight: f64,
}

#[derive(Debug, Clone, Default)]
struct Rack {
    /// The partitions that it has room for; `None` if none of its brokers receives work.
    room: Option<usize>,
    partitions: usize,
    weight: f64,
    /// Its partitions of each topic.
    topics: Vec<usize>,
}

impl Rack {
    fn fits(&self, partitions: usize) -> bool {
        let fits = |room| self.partitions == 0 || self.partitions + partitions <= room;
        self.room.is_some_and(fits)
    }
}

/// The partitions in each rack. Racks are identified by position.
#[derive(Debug)]
pub(super) struct RackScales<'a> {
    names: Vec<&'a str>,
    by_broker: BTreeMap<BrokerId, usize>,
    racks: Vec<Rack>,
}

impl<'a> RackScales<'a> {
    /// Empty scales for a cluster with so many topics and partitions.
    pub(super) fn new(
        layout: &'a Layout,
        receivers: &[BrokerId],
        topics: usize,
        partitions: usize,
    ) -> Self {
        let names: BTreeSet<&str> = layout.racks.values().map(|it| &**it).collect();
        let mut scales = Self {
            names: Vec::from_iter(names),
            by_broker: BTreeMap::new(),
            racks: Vec::new(),
        };
        let brokers = layout.racks.iter();
        let brokers = brokers.filter_map(|(id, name)| Some((*id, scales.named(name)?)));
        scales.by_broker = brokers.collect();
        let rack = |at| {
            let own = receivers.iter().filter(|it| scales.of(**it) == Some(at));
            let own = own.count();
            Rack {
                room: (own > 0).then(|| (ROOM * partitions * own).div_ceil(receivers.len())),
                topics: vec![0; topics],
                ..Rack::default()
            }
        };
        scales.racks = (0..scales.names.len()).map(rack).collect();
        scales
    }

    pub(super) fn named(&self, name: &str) -> Option<usize> {
        self.names.binary_search(&name).ok()
    }

    pub(super) fn of(&self, broker: BrokerId) -> Option<usize> {
        self.by_broker.get(&broker).copied()
    }

    /// Whether a broker's rack has more partitions than it has room for.
    pub(super) fn is_overfull(&self, broker: BrokerId) -> bool {
        let rack = self.of(broker).map(|at| &self.racks[at]);
        rack.is_some_and(|it| it.partitions > it.room.unwrap_or(0))
    }

    pub(super) fn add(&mut self, part: Part, broker: BrokerId) {
        if let Some(rack) = self.of(broker).map(|at| &mut self.racks[at]) {
            rack.partitions += part.partitions;
            rack.topics[part.topic] += part.partitions;
            rack.weight += part.weight;
        }
    }

    pub(super) fn remove(&mut self, part: Part, broker: BrokerId) {
        if let Some(rack) = self.of(broker).map(|at| &mut self.racks[at]) {
            rack.partitions -= part.partitions;
            rack.topics[part.topic] -= part.partitions;
            rack.weight -= part.weight;
        }
    }

    /// The rack for `parts`; `None` without racks.
    pub(super) fn choose(
        &self,
        parts: &(impl Iterator<Item = Part> + Clone),
        origin: Origin,
    ) -> Option<usize> {
        let size: usize = parts.clone().map(|it| it.partitions).sum();
        let own = origin.owner.and_then(|it| self.of(it));
        let fits = |at: &usize| Some(*at) != own && self.racks[*at].fits(size);
        if let Some(home) = origin.home.filter(fits) {
            return Some(home);
        }
        // How many partitions of the same topics they meet in a rack, and the weight there.
        let cost = |at: usize| {
            let rack = &self.racks[at];
            let others =
                |it: Part| rack.topics[it.topic] - usize::from(Some(at) == own) * it.partitions;
            let met: usize = parts.clone().map(|it| it.partitions * others(it)).sum();
            (met, rack.weight)
        };
        let open = (0..self.racks.len()).filter(|at| self.racks[*at].room.is_some());
        let best = open.filter(|at| Some(*at) != own).min_by_key(|at| {
            let (met, weight) = cost(*at);
            (!fits(at), met, weight.max(0.0).to_bits())
        });
        let Some((own, room)) = own.and_then(|at| Some((at, self.racks[at].room?))) else {
            return best;
        };
        let better = best.filter(fits).filter(|best| {
            let (met, load) = cost(*best);
            let (own_met, own_load) = cost(own);
            let weight: f64 = parts.clone().map(|it| it.weight).sum();
            let pays = met < own_met || (met == own_met && load + weight < MARGIN * own_load);
            self.racks[own].partitions - size >= room || (pays && !origin.is_settled)
        });
        better.or(Some(own))
    }
}

/// Where partitions are before a move.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Origin {
    pub(super) owner: Option<BrokerId>,
    /// They leave the owner's rack only for their home, or if they must.
    pub(super) is_settled: bool,
    pub(super) home: Option<usize>,
}
