//! Seeded searches for a placement that breaks a promise of the balancer or the planner.

use std::collections::BTreeSet;
use std::sync::Arc;

use store_adapter::ids::ShardId;
use uuid::Uuid;

use super::draft::Draft;
use super::*;
use crate::service::cluster::candidates::Candidates;
use crate::service::cluster::shard_owners::{self, Demand};
use crate::service::metadata::view::{Topic, TopicIndex};

#[derive(Default)]
struct Cluster {
    topics: TopicIndex,
    candidates: Candidates,
    owners: Vec<BrokerId>,
    demand: Demand,
}

impl Cluster {
    fn add_topic(
        &mut self,
        shards: impl Iterator<Item = u32>,
        mut load: impl FnMut() -> f64,
    ) -> Vec<LogId> {
        let id = Uuid::from_u128(self.topics.len() as u128);
        let topic = Topic {
            id,
            name: id.to_string().into(),
            shards: shards.map(ShardId).collect(),
            configs: BTreeMap::new(),
        };
        let count = topic.shards.iter().max().unwrap().0 as usize + 1;
        self.owners
            .resize(count.max(self.owners.len()), BrokerId(0));
        let logs: Vec<_> = (0..topic.partitions())
            .map(|partition| LogId {
                topic: id,
                partition,
            })
            .collect();
        self.demand.loads.extend(logs.iter().map(|it| {
            (
                *it,
                Load {
                    bytes: load(),
                    requests: 0.0,
                },
            )
        }));
        self.topics.insert(Arc::new(topic));
        logs
    }

    /// Returns whether an owner has changed.
    fn assign(&mut self, steps: usize) -> bool {
        let mut owners: Vec<_> = self.owners.iter().copied().map(Some).collect();
        shard_owners::assign(
            &mut owners,
            &self.candidates,
            &self.topics,
            &self.demand,
            steps,
        );
        self.demand.settle(&self.topics);
        for [source, target] in shard_owners::links(&self.topics) {
            assert_eq!(owners[source], owners[target]);
        }
        std::mem::replace(&mut self.owners, owners.into_iter().flatten().collect()) != self.owners
    }

    fn resize(&mut self, brokers: i32) {
        self.candidates.receivers = (0..brokers).map(BrokerId).collect();
        assert!((0..200).any(|_| !self.assign(1)), "balancing does not end");
    }

    fn change<T>(&mut self, decide: impl FnOnce(&mut Draft<'_>, &Demand) -> T) -> T {
        let topics = self.topics.clone();
        let mut draft = Draft::new(&topics, &self.candidates, &self.owners);
        let outcome = decide(&mut draft, &self.demand);
        for (log, location) in draft.locations {
            let (mut topic, mut all) = (
                (**self.topics.by_id(log.topic).unwrap()).clone(),
                self.topics.locations_of(log.topic),
            );
            all.insert(log.partition, location);
            if let Some(shard) = draft.arrivals.get(&log) {
                topic.shards[log.partition as usize] = *shard;
            }
            self.topics.insert(Arc::new(topic));
            self.topics.set_locations(log.topic, all);
        }
        self.owners.resize(draft.shards.len(), BrokerId(-1));
        self.demand.handovers.extend(draft.handovers);
        self.assign(0);
        outcome
    }

    fn complete_moves(&mut self) {
        self.change(|draft, _| {
            for (log, _) in draft.topics.moves() {
                draft.end(Ending {
                    copy: log.in_generation(draft.topics.location(log).attempts),
                    is_sealed: true,
                });
            }
        });
    }

    fn rebalance(&mut self, is_remote: bool) -> usize {
        let facts = Facts {
            is_remote,
            ..Facts::default()
        };
        let plan = self
            .change(|draft, demand| draft.rebalance(Rebalance::default(), demand, &facts, 4))
            .unwrap();
        self.complete_moves();
        assert!(plan.steps.iter().all(|it| self.leader(it.log) == it.to));
        plan.steps.len()
    }

    fn leader(&self, log: LogId) -> BrokerId {
        self.owners[self.topics.shard_of(log).unwrap().0 as usize]
    }

    /// The bytes of the busiest broker, as a part of all.
    fn busiest(&self) -> f64 {
        let mut bytes = BTreeMap::<_, f64>::new();
        for (log, load) in &self.demand.loads {
            *bytes.entry(self.leader(*log)).or_default() += load.bytes;
        }
        bytes.values().copied().fold(0.0, f64::max) / bytes.values().sum::<f64>()
    }
}

#[test]
fn growth_evens_out_the_load_and_then_nothing_moves() {
    for seed in 0..100 {
        let (mut rng, mut cluster) = (fastrand::Rng::with_seed(seed), Cluster::default());
        let shards = rng.u32(1..=12);
        for rate in [1e6, 0.0, 1e5] {
            cluster.add_topic((0..rng.u32(30..60)).map(|it| it % shards), || {
                rate * (0.5 + rng.f64())
            });
        }
        for brokers in [3, 6, 2] {
            cluster.resize(brokers);
            cluster.rebalance(brokers == 2);
            assert!(cluster.busiest() * f64::from(brokers) < 1.3, "seed {seed}");
            assert_eq!(cluster.rebalance(brokers == 2), 0, "seed {seed}");
        }
        let counts = cluster.topics.partitions_by_shard(cluster.owners.len());
        assert!(
            counts.iter().filter(|it| **it > 0).count() <= 10,
            "seed {seed}"
        );
        cluster.resize(2);
        let steady = cluster.demand.loads.clone();
        let moves = (0..50).filter(|_| {
            for (log, load) in &mut cluster.demand.loads {
                load.bytes = steady[log].bytes * (0.95 + rng.f64() / 10.0);
            }
            cluster.assign(1)
        });
        assert!(moves.count() <= 2, "seed {seed}");
    }
}

#[test]
fn the_balancer_spreads_a_topic_although_the_totals_are_even() {
    let mut cluster = Cluster::default();
    let topics = [0..12, 12..24].map(|shards| cluster.add_topic(shards, || 0.0));
    cluster.owners = (0..24).map(|it| BrokerId(it / 4)).collect();
    cluster.resize(6);
    for logs in topics {
        let leaders: BTreeSet<_> = logs.iter().map(|it| cluster.leader(*it)).collect();
        assert_eq!(leaders.len(), 6);
    }
}

#[test]
fn a_pin_holds_while_its_broker_lives() {
    for seed in 0..100 {
        let (mut rng, mut cluster) = (fastrand::Rng::with_seed(seed), Cluster::default());
        let logs = cluster.add_topic((0..12).map(|it| it % 4), || 1e6 * rng.f64());
        let mut pins = BTreeMap::new();
        for _ in 0..20 {
            let brokers = rng.i32(2..=4);
            cluster.resize(brokers);
            for _ in 0..2 {
                let wanted = (0..rng.u8(1..6))
                    .map(|_| (logs[rng.usize(..12)], vec![BrokerId(rng.i32(0..brokers))]));
                let mut wanted: BTreeMap<_, _> = wanted.collect();
                for (log, error) in cluster.change(|draft, _| draft.reassign(&wanted)).errors {
                    assert_eq!(error, MoveError::Moving);
                    wanted.remove(&log);
                }
                pins.extend(wanted);
            }
            cluster.complete_moves();
            cluster.rebalance(true);
            for (log, pin) in pins.iter().filter(|it| it.1[0].0 < brokers) {
                assert_eq!(cluster.leader(*log), pin[0], "seed {seed}");
            }
        }
    }
}

#[test]
fn balancing_ends_and_leaves_nothing_with_a_dead_broker() {
    for seed in 0..300 {
        let (mut rng, mut cluster) = (fastrand::Rng::with_seed(seed), Cluster::default());
        for _ in 0..rng.u8(1..4) {
            let shards: Vec<_> = (0..rng.u8(1..40)).map(|_| rng.u32(..16)).collect();
            let rate = [0.0, 1e4, 1e7][rng.usize(..3)];
            cluster.add_topic(shards.into_iter(), || rate * rng.f64());
        }
        cluster.owners.fill_with(|| BrokerId(rng.i32(0..4)));
        cluster.candidates.receivers = (0..3).map(BrokerId).collect();
        let before = cluster.owners.clone();
        cluster.assign(0);
        for (old, new) in before.iter().zip(&cluster.owners) {
            assert_eq!(old == new, old.0 != 3, "seed {seed}");
        }
        cluster.resize(3);
        assert!(!cluster.assign(usize::MAX), "seed {seed}");
    }
}

#[test]
fn the_heaviest_shard_of_a_dead_broker_goes_to_the_lightest_broker() {
    let (mut cluster, mut loads) = (Cluster::default(), [9e6, 1e6, 5e6, 1e6].into_iter());
    cluster.add_topic(0..4, || loads.next().unwrap());
    cluster.owners = [0, 1, 2, 2].map(BrokerId).into();
    cluster.resize(2);
    assert_eq!(cluster.owners, [0, 1, 1, 1].map(BrokerId));
}

#[test]
fn no_partition_moves_into_a_shard_that_is_being_emptied() {
    let mut cluster = Cluster::default();
    // Broker 1 has 20 idle shards, and broker 0 a busy one.
    cluster.add_topic(1..21, || 0.0);
    cluster.add_topic([0; 8].into_iter(), || 1e7);
    cluster.owners[1..].fill(BrokerId(1));
    cluster.candidates.receivers = vec![BrokerId(0), BrokerId(1)];
    let pins = (0..20).map(|partition| {
        let topic = Uuid::nil();
        (LogId { topic, partition }, vec![BrokerId(1)])
    });
    cluster.change(|draft, _| draft.reassign(&pins.collect()));
    let facts = Facts {
        is_remote: true,
        ..Facts::default()
    };
    cluster
        .change(|draft, demand| draft.rebalance(Rebalance::default(), demand, &facts, 4))
        .unwrap();
    let links = shard_owners::links(&cluster.topics);
    assert!(links.iter().any(|[source, _]| *source == 0));
    assert!(
        links
            .iter()
            .all(|[_, to]| links.iter().all(|it| it[0] != *to))
    );
}
