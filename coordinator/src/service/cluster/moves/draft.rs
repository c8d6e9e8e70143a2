//! The changes of one order, before they are stored.

use std::collections::{BTreeMap, BTreeSet};

use store_adapter::ids::{BrokerId, LogId, ShardId};

use super::{Ending, MoveError};
use crate::service::cluster::candidates::Candidates;
use crate::service::metadata::view::TopicIndex;
use crate::volume::format::{Location, Move};

/// A broker with this many shards in use receives partitions into one of them.
const SHARDS_PER_BROKER_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(super) struct Shard {
    /// Where it is, or is going.
    pub(super) broker: BrokerId,
    /// With those that are arriving.
    pub(super) partitions: usize,
    /// The brokers that its partitions are pinned to.
    pub(super) pins: BTreeSet<BrokerId>,
}

impl Shard {
    /// Whether no pin will take it to another broker.
    pub(super) fn stays_on(&self, broker: BrokerId) -> bool {
        self.broker == broker && self.pins.iter().all(|it| *it == broker)
    }
}

#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub(super) topics: &'a TopicIndex,
    pub(super) candidates: &'a Candidates,
    pub(super) shards: Vec<Shard>,
    pub(super) locations: BTreeMap<LogId, Location>,
    /// The new shards of the partitions whose moves have completed.
    pub(super) arrivals: BTreeMap<LogId, ShardId>,
    pub(super) handovers: BTreeMap<usize, BrokerId>,
    /// For each shard to empty, the one of the same broker that takes its partitions.
    pub(super) merges: BTreeMap<usize, usize>,
    /// The target shard for each pair of source and destination broker.
    targets: BTreeMap<[BrokerId; 2], usize>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        topics: &'a TopicIndex,
        candidates: &'a Candidates,
        owners: &[BrokerId],
    ) -> Self {
        let counts = topics.partitions_by_shard(owners.len());
        let shards = owners
            .iter()
            .zip(counts)
            .map(|(&broker, partitions)| Shard {
                broker,
                partitions,
                pins: BTreeSet::new(),
            });
        let mut shards: Vec<_> = shards.collect();
        for (_, it) in topics.moves() {
            let target = &mut shards[it.shard.0 as usize];
            (target.broker, target.partitions) = (it.broker, target.partitions + 1);
        }
        Self {
            topics,
            candidates,
            shards,
            locations: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            handovers: BTreeMap::new(),
            merges: BTreeMap::new(),
            targets: BTreeMap::new(),
        }
    }

    /// Fills in [`Shard::pins`] from the partitions that keep theirs.
    pub(super) fn note_pins(&mut self, keeps: impl Fn(LogId) -> bool) {
        for (log, location) in self.topics.locations().filter(|it| keeps(it.0)) {
            if let Some(shard) = self.topics.shard_of(log) {
                self.shards[shard.0 as usize].pins.extend(location.pin());
            }
        }
    }

    pub(super) fn edit(&mut self, log: LogId) -> &mut Location {
        self.locations
            .entry(log)
            .or_insert_with(|| self.topics.location(log).clone())
    }

    pub(super) fn hand_over(&mut self, shard: usize, broker: BrokerId) {
        self.shards[shard].broker = broker;
        self.handovers.insert(shard, broker);
    }

    /// A shard in which partitions of `source` can travel to a broker. It is normally empty,
    /// because the source's broker owns it until they are copied.
    pub(super) fn target(&mut self, source: usize, to: BrokerId) -> usize {
        let (from, shards) = (self.shards[source].broker, &mut self.shards);
        *self.targets.entry([from, to]).or_insert_with(|| {
            let (empty, mut used): (Vec<_>, Vec<_>) =
                (0..shards.len()).partition(|it| shards[*it].partitions == 0);
            used.retain(|it| shards[*it].stays_on(to) && !self.merges.contains_key(it));
            let found = if used.len() < SHARDS_PER_BROKER_MAX {
                empty
                    .into_iter()
                    .min_by_key(|it| shards[*it].broker != from)
            } else {
                used.into_iter().min_by_key(|it| shards[*it].partitions)
            };
            let target = found.unwrap_or_else(|| {
                shards.push(Shard {
                    broker: to,
                    partitions: 0,
                    pins: BTreeSet::new(),
                });
                shards.len() - 1
            });
            shards[target].broker = to;
            target
        })
    }

    pub(super) fn start(&mut self, log: LogId, target: usize) -> Result<&mut Move, MoveError> {
        let exhausted = || MoveError::Rejected(format!("partition {log} has moved too often"));
        let (shard, broker) = (
            ShardId(target.try_into().unwrap_or(u32::MAX)),
            self.shards[target].broker,
        );
        self.shards[target].partitions += 1;
        let location = self.edit(log);
        location.attempts = location.attempts.checked_add(1).ok_or_else(exhausted)?;
        Ok(location.moving.insert(Move {
            shard,
            broker,
            replicas: location.replicas.clone(),
            throttle: None,
            cancelled: false,
        }))
    }

    pub(super) fn edit_moves(&mut self, edit: impl Fn(&mut Move)) {
        for (log, _) in self.topics.moves() {
            self.edit(log).moving.iter_mut().for_each(&edit);
        }
    }

    pub(super) fn unpin(&mut self, from: impl Fn(BrokerId) -> bool) {
        for (log, _) in self
            .topics
            .locations()
            .filter(|it| it.1.pin().is_some_and(&from))
        {
            self.edit(log).replicas.clear();
        }
        self.edit_moves(|it| {
            if from(it.broker) {
                it.replicas.clear();
            }
        });
    }

    /// Ignores a repeated report.
    pub(super) fn end(&mut self, ending: Ending) {
        let (log, generation) = (ending.copy.logical(), ending.copy.generation());
        let location = self.edit(log);
        if location.attempts == generation
            && let Some(ended) = location.moving.take()
            && ending.is_sealed
        {
            (location.generation, location.replicas) = (generation, ended.replicas);
            self.arrivals.insert(log, ended.shard);
            self.handovers.insert(ended.shard.0 as usize, ended.broker);
        }
    }
}
