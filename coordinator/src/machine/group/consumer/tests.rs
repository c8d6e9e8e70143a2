//! The assignors, and rules that need a clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use uuid::Uuid;

use super::assignors::Input;
use super::locality::Locality;
use super::*;

/// The id and partition count of each topic.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) topics: BTreeMap<Arc<str>, (Uuid, u32)>,
    revision: u64,
    /// The racks in which the leaders of each topic take turns.
    racks: &'static [&'static str],
}

impl Cluster {
    pub(super) fn set_racks(&mut self, racks: &'static [&'static str]) {
        self.revision += 1;
        self.racks = racks;
    }

    /// With 0 partitions it deletes the topic.
    pub(super) fn set(&mut self, name: &str, count: u32) {
        self.revision += 1;
        let old = self.topics.remove(name).filter(|it| it.1 <= count);
        let id = old.map_or(Uuid::from_u64_pair(0, self.revision), |it| it.0);
        self.topics
            .extend((count > 0).then(|| (name.into(), (id, count))));
    }
}

impl Topics for Cluster {
    fn revision(&self) -> Revision {
        (0, self.revision)
    }

    fn find(&self, name: &str) -> Option<(Uuid, u32)> {
        self.topics.get(name).copied()
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        Some(self.topics.iter().find(|it| it.1.0 == id)?.0.clone())
    }

    fn leader_rack(&self, (_, number): Partition) -> Option<&str> {
        Some(
            self.racks[usize::try_from(number)
                .ok()?
                .checked_rem(self.racks.len())?],
        )
    }
}

/// No racks, even ones, and uneven ones.
pub(super) const LAYOUTS: [&[&str]; 4] = [
    &[],
    &["a", "b", "c"],
    &["b", "a", "a"],
    &["c", "a", "b", "a", "e"],
];

pub(super) fn at(mono_ms: u64) -> Now {
    Now {
        mono_ms,
        wall_ms: 0,
    }
}

pub(super) fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(848),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Each member is a bitmask of its subscribed topics, and its current target.
fn assign(by: Assignor, counts: &[u32], members: &[(u8, Partitions)]) -> Vec<Partitions> {
    assign_in(None, by, counts, members)
}

fn assign_in(
    locality: Option<&Locality<'_>>,
    by: Assignor,
    counts: &[u32],
    members: &[(u8, Partitions)],
) -> Vec<Partitions> {
    let (mut input, mut places) = (Input::default(), BTreeMap::new());
    for (wants, target) in members {
        let topics = (0..).zip(counts).filter(|(n, _)| wants >> n & 1 == 1);
        let topics = topics.map(|(n, count)| (Uuid::from_u128(n), *count));
        let place = *places
            .entry(wants)
            .or_insert_with(|| input.add_subscription(topics));
        input.add_member(place, target);
    }
    input.assign(by, locality)
}

fn counts() -> impl Strategy<Value = Vec<u32>> {
    prop::collection::vec(1..20_u32, 4)
}

/// No broker is in rack `d`.
fn member_racks() -> impl Strategy<Value = Vec<Option<&'static str>>> {
    let racks = prop::sample::select(&["a", "b", "c", "d"][..]);
    prop::collection::vec(prop::option::weighted(0.8, racks), 8)
}

proptest! {
    #![proptest_config(seeded(300))]

    #[test]
    fn uniform_balances_and_moves_the_minimum(
        counts in counts(),
        (old, gone, new) in (1..9_usize, 0..4_usize, 0..4_usize),
    ) {
        let before = assign(Assignor::Uniform, &counts, &vec![(15, Partitions::new()); old]);
        let mut members: Vec<_> = before.into_iter().skip(gone).map(|it| (15, it)).collect();
        members.resize((members.len() + new).max(1), (15, Partitions::new()));
        let after = assign(Assignor::Uniform, &counts, &members);
        let total = counts.iter().sum::<u32>() as usize;
        let (share, rest) = (total / members.len(), total % members.len());
        prop_assert!(after.iter().all(|it| (share..=share + 1).contains(&it.len())));
        let sizes = members.iter().map(|it| it.1.len());
        let can_stay = sizes.clone().map(|it| it.min(share)).sum::<usize>()
            + sizes.filter(|it| *it > share).count().min(rest);
        let stayed = members.iter().zip(&after).map(|(old, new)| (&old.1 & new).len());
        prop_assert_eq!(stayed.sum::<usize>(), can_stay);
    }

    #[test]
    fn uniform_balances_and_then_keeps_the_most_in_their_racks(
        counts in counts(),
        (racks, layouts) in (member_racks(), [0..4_usize, 1..4_usize]),
        (old, new) in (1..9_usize, 1..9_usize),
    ) {
        let mut cluster = Cluster::default();
        let mut targets = Vec::new();
        for (size, layout) in [old, new].into_iter().zip(layouts) {
            cluster.set_racks(LAYOUTS[layout]);
            let locality = Locality { members: racks.clone(), topics: &cluster };
            let mut members: Vec<_> = targets.into_iter().map(|it| (15, it)).collect();
            members.resize(size, (15, Partitions::new()));
            targets = assign_in(Some(&locality), Assignor::Uniform, &counts, &members);
        }
        let total = counts.iter().sum::<u32>() as usize;
        let share = total / new;
        let rest = total % new;
        prop_assert!(targets.iter().all(|it| (share..=share + 1).contains(&it.len())));
        let mut certain = 0;
        let mut more = 0;
        let mut local = 0;
        for rack in ["a", "b", "c", "d"].map(Some) {
            let is_led = |it: &&Partition| cluster.leader_rack(**it) == rack;
            let led = targets.iter().flatten().filter(is_led).count();
            let own = targets.iter().zip(&racks).filter(|it| *it.1 == rack).map(|it| it.0);
            let members = own.clone().count();
            certain += led.min(members * share);
            more += led.saturating_sub(members * share).min(members);
            local += own.flatten().filter(is_led).count();
        }
        prop_assert_eq!(local, certain + more.min(rest));
    }

    #[test]
    fn each_partition_goes_to_one_subscriber(
        counts in counts(),
        wants in prop::collection::vec((0..16_u8, 0..16_u8), 1..8),
        (racks, layout) in (member_racks(), 0..4_usize),
    ) {
        let cluster = Cluster { racks: LAYOUTS[layout], ..Cluster::default() };
        let locality = Locality { members: racks, topics: &cluster };
        let assign = |by, counts: &[_], all: &[_]| assign_in(Some(&locality), by, counts, all);
        let all = || 0..wants.len();
        for by in Assignor::ALL {
            let first: Vec<_> = wants.iter().map(|it| (it.0, Partitions::new())).collect();
            let members = wants.iter().map(|it| it.1).zip(assign(by, &counts, &first));
            let mut members: Vec<_> = members.collect();
            let after = assign(by, &counts, &members);
            for (n, count) in (0..).zip(&counts) {
                let wanting: Vec<_> = all().filter(|it| wants[*it].1 >> n & 1 == 1).collect();
                for partition in (0..).map(|it| (Uuid::from_u128(n), it)).take(*count as usize) {
                    let owners = all().filter(|it| after[*it].contains(&partition));
                    let owners: Vec<_> = owners.collect();
                    prop_assert_eq!(owners.len(), wanting.len().min(1));
                    prop_assert!(owners.iter().all(|it| wanting.contains(it)));
                    let is_fair = |it: &usize| after[owners[0]].len() <= after[*it].len() + 1;
                    prop_assert!(by == Assignor::Range || wanting.iter().all(is_fair));
                }
            }
            members.iter_mut().zip(&after).for_each(|(it, target)| it.1.clone_from(target));
            prop_assert_eq!(assign(by, &counts, &members), after);
        }
    }
}

#[test]
fn range_co_partitions() {
    let targets = assign(Assignor::Range, &[5, 5], &vec![(3, Partitions::new()); 3]);
    let shares = targets
        .into_iter()
        .map(|it| by_topic(it).into_values().collect::<Vec<_>>());
    assert_eq!(
        shares.collect::<Vec<_>>(),
        [vec![0, 1], vec![2, 3], vec![4]].map(|it| vec![it; 2])
    );
}

fn join(id: &str) -> Heartbeat {
    Heartbeat {
        member_id: id.into(),
        names: Some(["t".into()].into()),
        rebalance_timeout_ms: Some(10_000),
        owned: Some(Partitions::new()),
        ..Heartbeat::default()
    }
}

#[test]
fn members_poll_until_the_assignment_interval_has_passed() {
    let (config, mut cluster) = (ConsumerConfig::default(), Cluster::default());
    cluster.set("t", 2);
    let mut group = ConsumerGroup::new(at(0));
    let mut heartbeat = |request: Heartbeat, ms| {
        let heartbeat = group
            .heartbeat(&request, &mut CallContext::new(&config, &cluster, at(ms)))
            .unwrap();
        (heartbeat.epoch, heartbeat.interval_ms, group.roster.state())
    };
    assert_eq!(heartbeat(join("a"), 0), (2, 5000, "Stable"));
    assert_eq!(heartbeat(join("b"), 999), (2, 500, "Assigning"));
    assert_eq!(
        heartbeat(
            Heartbeat {
                epoch: 2,
                ..join("b")
            },
            1000
        ),
        (3, 500, "Reconciling")
    );
    assert_eq!(heartbeat(join("a"), 1001), (3, 5000, "Reconciling"));
    assert_eq!(
        heartbeat(
            Heartbeat {
                epoch: 3,
                ..join("b")
            },
            1002
        ),
        (3, 5000, "Stable")
    );
    let vote = |assignor| Heartbeat {
        epoch: 3,
        assignor: Some(assignor),
        ..join("b")
    };
    assert_eq!(heartbeat(vote(Assignor::Uniform), 3000).0, 3);
    assert_eq!(heartbeat(vote(Assignor::Range), 3000).0, 4);
}

#[test]
fn a_regex_is_resolved_again_after_a_change_or_the_refresh_interval() {
    let (config, mut cluster) = (ConsumerConfig::default(), Cluster::default());
    let mut group = ConsumerGroup::new(at(0));
    let mut request = Heartbeat {
        regex: Some("t.*".into()),
        ..join("a")
    };
    let mut is_due = |cluster: &Cluster, ms| {
        let mut ctx = CallContext::new(&config, cluster, at(ms));
        let Err(ConsumerError::Unresolved(regex)) = group.heartbeat(&request, &mut ctx) else {
            return false;
        };
        let (revision, names) = (cluster.revision(), Arc::default());
        request.resolved = Some(ResolvedRegex {
            regex,
            revision,
            names,
        });
        group.heartbeat(&request, &mut ctx).unwrap();
        request.resolved.take().is_some()
    };
    assert_eq!(
        [0, 599_999, 600_000].map(|ms| is_due(&cluster, ms)),
        [true, false, true]
    );
    cluster.set("t", 1);
    assert_eq!(
        [600_999, 601_000, 603_000].map(|ms| is_due(&cluster, ms)),
        [false, true, false]
    );
}

#[test]
fn targets_follow_the_racks_once_they_have_settled() {
    let config = ConsumerConfig::default();
    let mut cluster = Cluster::default();
    cluster.set("t", 2);
    let mut group = ConsumerGroup::new(at(0));
    let mut first_partitions_at = |ms, racks| {
        cluster.set_racks(racks);
        for id in ["a", "b"] {
            let request = Heartbeat {
                member_id: id.into(),
                rack_id: Some(id.into()),
                epoch: group.roster.members.get(id).map_or(0, |it| it.epoch),
                names: Some(["t".into()].into()),
                ..Heartbeat::default()
            };
            group
                .heartbeat(&request, &mut CallContext::new(&config, &cluster, at(ms)))
                .unwrap();
        }
        group.roster.members["a"].target.first().unwrap().1
    };
    first_partitions_at(0, &["a", "b"]);
    assert_eq!(first_partitions_at(2_000, &["a", "b"]), 0);
    assert_eq!(first_partitions_at(5_000, &["b", "b"]), 0);
    assert_eq!(first_partitions_at(10_000, &["b", "a"]), 0);
    assert_eq!(first_partitions_at(19_000, &["b", "a"]), 0);
    assert_eq!(first_partitions_at(20_000, &["b", "a"]), 1);
}
