//! Seeded searches for a placement that breaks a promise of rack locality.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LogId, ShardId};
use uuid::Uuid;

use super::super::balance::spread_partitions;
use super::super::candidates::Candidates;
use super::super::liveness::tests::member;
use super::super::moves::{Load, Loads, plan_in_racks};
use super::super::placement::{Inputs, next_owners};
use super::super::shard_owners::Demand;
use super::super::{Member, Racks, Topic, TopicIndex};
use crate::volume::format::{AssignmentFile, Health};

const RACKS: [&str; 3] = ["a", "b", "c"];

#[derive(Default)]
struct Cluster {
    members: Vec<Member>,
    topics: TopicIndex,
    demand: Demand,
    file: Option<AssignmentFile>,
}

impl Cluster {
    /// Racks with so many brokers, and topics of random sizes and loads.
    fn new(sizes: &[usize], rng: &mut fastrand::Rng) -> Self {
        let mut cluster = Self::default();
        let racks = RACKS.iter().zip(sizes);
        for (id, rack) in (0..).zip(racks.flat_map(|(rack, size)| vec![*rack; *size])) {
            let settings = &mut cluster
                .members
                .push_mut(member(id, Some(Health::Alive)))
                .rack;
            settings.name = Some(rack.to_owned());
            settings.locality = true;
        }
        cluster.step(false);
        for _ in 0..rng.u8(2..8) {
            cluster.create([3, 6, 12, 13, 50][rng.usize(..5)]);
        }
        cluster.shake(rng);
        cluster.balance();
        cluster
    }

    fn owners(&self) -> Vec<BrokerId> {
        let shards = self.file.iter().flat_map(|it| &it.shards);
        shards.map(|it| it.broker).collect()
    }

    fn create(&mut self, partitions: u32) {
        let file = self.file.as_ref().unwrap();
        let layout = Candidates::new(&file.brokers, &file.shards, &self.members).layout;
        let owners = self.owners();
        let weights = self.topics.partitions_by_shard(owners.len());
        let mut topic = topic(self.topics.len(), Vec::new());
        spread_partitions(
            &owners,
            &weights,
            None,
            &layout,
            &mut topic.shards,
            partitions,
        );
        self.topics.insert(Arc::new(topic));
    }

    /// Gives every partition another load.
    fn shake(&mut self, rng: &mut fastrand::Rng) {
        for topic in self.topics.iter() {
            let rate = [0.0, 1e4, 1e7][rng.usize(..3)];
            for partition in 0..topic.partitions() {
                let load = Load {
                    bytes: rate * rng.f64().powi(4),
                    requests: 0.0,
                };
                self.demand.loads.insert(
                    LogId {
                        topic: topic.id,
                        partition,
                    },
                    load,
                );
            }
        }
    }

    /// Returns whether a shard has moved.
    fn step(&mut self, balance: bool) -> bool {
        let inputs = Inputs {
            controller: BrokerId(0),
            members: &self.members,
            is_shared: true,
            balance,
            controller_epoch: 1,
            now_ms: 0,
            txn_slots: 1,
            group_slots: 1,
            topics: &self.topics,
            demand: &self.demand,
        };
        let before = self.owners();
        self.file = Some(next_owners(self.file.as_ref(), &inputs));
        before != self.owners()
    }

    fn balance(&mut self) {
        assert!((0..300).any(|_| !self.step(true)), "balancing does not end");
    }

    fn set(&mut self, id: usize, health: Health) {
        self.members[id].health = Some(health);
        self.step(false);
        let alive = |id: &BrokerId| {
            self.members[usize::try_from(id.0).unwrap()].health == Some(Health::Alive)
        };
        assert!(self.owners().iter().all(alive));
    }

    /// Each topic's partitions in each rack.
    fn counts(&self) -> Vec<[usize; 3]> {
        let owners = self.owners();
        let count = |topic: &Topic, rack| {
            let brokers = topic.shards.iter().map(|it| owners[it.0 as usize].0);
            let members = brokers.map(|it| &self.members[usize::try_from(it).unwrap()]);
            members
                .filter(|it| it.rack.name.as_deref() == Some(rack))
                .count()
        };
        let topics = self.topics.iter();
        topics.map(|it| RACKS.map(|rack| count(it, rack))).collect()
    }

    fn is_spread(&self) -> bool {
        self.counts().into_iter().all(is_even)
    }
}

fn topic(number: usize, shards: Vec<ShardId>) -> Topic {
    Topic {
        id: Uuid::from_u128(number as u128),
        name: number.to_string().into(),
        shards,
        configs: BTreeMap::new(),
    }
}

fn is_even(counts: [usize; 3]) -> bool {
    counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1
}

#[test]
fn topics_stay_spread_through_changes_of_load_and_rolling_restarts() {
    for seed in 0..120 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let sizes = [[1, 1, 1], [2, 2, 2], [1, 2, 2], [2, 3, 4]][rng.usize(..4)];
        let mut cluster = Cluster::new(&sizes, rng);
        assert!(cluster.is_spread(), "seed {seed}: {:?}", cluster.counts());
        for id in 0..cluster.members.len() {
            cluster.set(id, Health::Dead);
            if rng.bool() {
                cluster.balance();
            }
            if sizes == [1, 1, 1] {
                cluster.create([3, 6, 12][rng.usize(..3)]);
            }
            cluster.set(id, Health::Alive);
            cluster.shake(rng);
            for _ in 0..rng.u8(..6) {
                cluster.step(true);
            }
        }
        cluster.balance();
        assert!(cluster.is_spread(), "seed {seed}: {:?}", cluster.counts());
    }
}

#[test]
fn the_work_of_a_stopped_broker_stays_in_its_rack() {
    for seed in 0..100 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(&[[2, 2, 2], [3, 3, 2]][rng.usize(..2)], rng);
        let before = cluster.counts();
        cluster.set(rng.usize(..6), Health::Dead);
        cluster.balance();
        assert_eq!(cluster.counts(), before, "seed {seed}");
    }
}

#[test]
fn the_last_broker_of_a_rack_is_not_overloaded() {
    for seed in 0..50 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(&[5, 5, 5], rng);
        cluster.create(300);
        (0..4).for_each(|id| cluster.set(id, Health::Dead));
        cluster.balance();
        cluster.create(300);
        let own: usize = cluster.counts().iter().map(|it| it[0]).sum();
        let average = cluster.topics.partitions() / 11;
        assert!(
            (average..=2 * average + 15).contains(&own),
            "seed {seed}: {own} of {average}"
        );
    }
}

#[test]
fn a_producer_that_follows_the_leaders_of_its_rack_moves_nothing_between_racks() {
    let mut cluster = Cluster::new(&[2, 2, 2], &mut fastrand::Rng::with_seed(1));
    cluster.create(12);
    let racks = |it: &Cluster| it.owners().iter().map(|it| it.0 / 2).collect::<Vec<_>>();
    let topic = cluster.topics.iter().last().unwrap().clone();
    let before = racks(&cluster);
    cluster.demand.loads.clear();
    for (partition, shard) in (0..).zip(&topic.shards) {
        let bytes = if before[shard.0 as usize] == 0 {
            1e8
        } else {
            0.0
        };
        cluster.demand.loads.insert(
            LogId {
                topic: topic.id,
                partition,
            },
            Load {
                bytes,
                requests: 0.0,
            },
        );
    }
    cluster.balance();
    assert!(
        topic
            .shards
            .iter()
            .all(|it| racks(&cluster)[it.0 as usize] == before[it.0 as usize])
    );
}

#[test]
fn a_rebalance_spreads_each_topic_over_uneven_racks() {
    for seed in 0..100 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let brokers = rng.i32(3..9);
        let owners: Vec<_> = (0..12).map(|_| BrokerId(rng.i32(0..brokers))).collect();
        let used = rng.u32(1..=12);
        let mut shards = || {
            (0..rng.u8(6..40))
                .map(|_| ShardId(rng.u32(..used)))
                .collect()
        };
        let topics: Vec<_> = (0..5).map(|n| topic(n, shards())).collect();
        let receivers = (0..brokers).map(BrokerId).collect();
        let plan = plan_in_racks(topics.clone(), &owners, receivers, &RACKS, Loads::new());
        let moved: BTreeMap<_, _> = plan
            .unwrap()
            .steps
            .iter()
            .map(|it| (it.log, it.to))
            .collect();
        for topic in topics {
            let mut counts = [0; 3];
            for (partition, shard) in (0..).zip(&topic.shards) {
                let leader = moved.get(&LogId {
                    topic: topic.id,
                    partition,
                });
                counts[usize::try_from(leader.unwrap_or(&owners[shard.0 as usize]).0 % 3)
                    .unwrap()] += 1;
            }
            assert!(is_even(counts), "seed {seed}: {counts:?}");
        }
    }
}

#[test]
fn racks_take_effect_only_on_all_live_brokers() {
    let mut cluster = Cluster::new(&[1, 1, 1], &mut fastrand::Rng::with_seed(0));
    let state = |cluster: &mut Cluster| {
        cluster.step(false);
        let racks = Racks::new(&cluster.file.as_ref().unwrap().brokers);
        let found = [racks.of(BrokerId(0)), racks.locality_of(BrokerId(0))];
        (
            found.map(|it| it.is_some()),
            racks.warning().map(|it| it.contains("brokers [2]")),
        )
    };
    assert_eq!(state(&mut cluster), ([true, true], None));
    cluster.members[2].rack.locality = false;
    assert_eq!(state(&mut cluster), ([true, false], Some(true)));
    cluster.members[2].rack.name = None;
    assert_eq!(state(&mut cluster), ([false, false], Some(true)));
    cluster.members[2].health = Some(Health::Dead);
    assert_eq!(state(&mut cluster), ([true, true], None));
}
