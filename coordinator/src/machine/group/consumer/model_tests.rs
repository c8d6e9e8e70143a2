//! Clients of both protocols under random joins, lost responses, pauses, topic changes and
//! restarts: no partition has two owners, and the group converges.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes};
use proptest::prelude::*;

use super::tests::{Cluster, at, seeded};
use super::*;
use crate::machine::group::classic::{Join, Protocol, Sync};
use crate::machine::group::subscription;

const TOPICS: [&str; 3] = ["a", "b", "c"];
/// Clients 0 and 1 are static. The last is a cooperative classic one.
const CLIENTS: usize = 5;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The client, and whether it gets the response.
    Beat(usize, bool),
    Subscribe(usize, u8),
    Leave(usize),
    Topic(usize, u32),
    Wait(u64),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..CLIENTS, prop::bool::weighted(0.8)).prop_map(|(n, heard)| Step::Beat(n, heard)),
        2 => (0..CLIENTS, 0..8_u8).prop_map(|(n, topics)| Step::Subscribe(n, topics)),
        2 => (0..CLIENTS - 1).prop_map(Step::Leave),
        1 => (0..3_usize, 0..7_u32).prop_map(|(n, count)| Step::Topic(n, count)),
        3 => prop_oneof![5 => 0..2000_u64, 1 => 0..50_000_u64].prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

#[derive(Debug, Default)]
struct Client {
    life: u32,
    epoch: i32,
    /// A bit for each topic that it does not want.
    skips: u8,
    owned: Partitions,
    is_unsure: bool,
}

impl Client {
    fn names(&self) -> Names {
        let wanted = (0..).zip(TOPICS).filter(|(n, _)| self.skips >> n & 1 == 0);
        wanted.map(|(_, name)| name.into()).collect()
    }

    fn id(&self, n: usize) -> Arc<str> {
        format!("{n}-{}", self.life).into()
    }

    fn request(&self, n: usize) -> Heartbeat {
        let is_full = self.is_unsure || self.epoch == 0;
        Heartbeat {
            member_id: self.id(n),
            instance_id: (n < 2).then(|| n.to_string().into()),
            epoch: self.epoch,
            rebalance_timeout_ms: is_full.then_some(20_000),
            names: Some(self.names()),
            owned: Some(self.owned.clone()),
            ..Heartbeat::default()
        }
    }

    fn beat(&mut self, n: usize, is_heard: bool, group: &mut ConsumerGroup, turn: &mut Turn<'_>) {
        let outcome = group.heartbeat(&self.request(n), turn);
        self.is_unsure = !is_heard;
        match outcome {
            _ if !is_heard => {}
            Ok(beat) => {
                self.epoch = beat.epoch;
                self.owned = beat.assignment.unwrap_or_else(|| self.owned.clone());
            }
            // Lost responses alone never fence a member.
            Err(error) => {
                assert_eq!(error, GroupError::UnknownMemberId.into());
                (self.epoch, self.owned) = (0, Partitions::new());
            }
        }
    }

    fn classic_beat(&mut self, is_heard: bool, group: &mut ConsumerGroup, turn: &mut Turn<'_>) {
        let id = self.id(CLIENTS - 1);
        let caller = Caller {
            member_id: &id,
            instance_id: None,
        };
        match group.classic_heartbeat(caller, self.epoch, turn) {
            Ok(()) if !self.is_unsure => return,
            Err(GroupError::UnknownMemberId) => self.owned.clear(),
            _ => {}
        }
        let join = Join {
            member_id: id.clone(),
            instance_id: None,
            client_id: "".into(),
            client_host: "".into(),
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 20_000,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "p".into(),
                metadata: self.metadata(turn),
            }],
            requires_member_id: true,
            supports_skip_assignment: true,
            reason: None,
        };
        self.epoch = group
            .classic_join(&join, String::new, turn)
            .unwrap()
            .generation;
        self.is_unsure = !is_heard;
        if is_heard {
            let (generation, assignments) = (self.epoch, Vec::new());
            let sync = Sync {
                caller,
                generation,
                protocol_type: None,
                protocol_name: None,
                assignments,
            };
            let assignment = group.classic_sync(&sync, turn).unwrap().assignment;
            let named = subscription::plain_partitions(&assignment).unwrap();
            self.owned = classic_members::existing(named, turn);
        }
    }

    /// A subscription of version 1.
    fn metadata(&self, turn: &Turn<'_>) -> Bytes {
        let mut bytes = vec![0, 1];
        bytes.put_u32(self.names().len().try_into().unwrap());
        for name in self.names() {
            bytes.extend([0, 1, name.as_bytes()[0]]);
        }
        bytes.put_i32(-1);
        let owned = subscription::assignment(&[], &by_name(self.owned.clone(), turn.topics));
        bytes.extend(&owned[2..owned.len() - 4]);
        bytes.into()
    }
}

struct Model {
    group: ConsumerGroup,
    cluster: Cluster,
    clients: [Client; CLIENTS],
    ms: u64,
}

impl Model {
    fn take(&mut self, step: Step) {
        let config = ConsumerConfig::default();
        match step {
            Step::Topic(n, count) => self.cluster.set(TOPICS[n], count),
            Step::Wait(ms) => self.ms += ms,
            _ => {}
        }
        let (group, turn) = (
            &mut self.group,
            &mut Turn::new(&config, &self.cluster, at(self.ms)),
        );
        group.on_deadline(turn);
        match step {
            Step::Beat(n, heard) if n < CLIENTS - 1 => self.clients[n].beat(n, heard, group, turn),
            Step::Beat(n, heard) => self.clients[n].classic_beat(heard, group, turn),
            Step::Subscribe(n, skips) => {
                (self.clients[n].skips, self.clients[n].is_unsure) = (skips, true);
            }
            Step::Leave(n) => {
                let client = &mut self.clients[n];
                let epoch = if n < 2 { -2 } else { -1 };
                drop(group.heartbeat(
                    &Heartbeat {
                        epoch,
                        ..client.request(n)
                    },
                    turn,
                ));
                (client.life, client.epoch, client.owned) = (client.life + 1, 0, Partitions::new());
            }
            Step::Restart => *group = ConsumerGroup::restore(group.roster.clone(), None, turn),
            Step::Topic(..) | Step::Wait(_) => {}
        }
        let again = ConsumerGroup::restore(group.roster.clone(), None, turn);
        let derived = |it: &ConsumerGroup| {
            let maps = (
                it.held.clone(),
                it.by_instance.clone(),
                it.subscriptions.clone(),
            );
            (maps, it.classic_members, it.bytes)
        };
        assert_eq!(derived(group), derived(&again));
        let held = group.roster.members.values().flat_map(|it| it.holds());
        assert_eq!(held.count(), group.held.len(), "a partition has two owners");
        for (n, client) in self.clients.iter().enumerate() {
            // A client uses no partition that the coordinator could assign to another member.
            if let Some(member) = group.roster.members.get(&client.id(n)) {
                let mut used = client
                    .owned
                    .iter()
                    .filter(|it| self.cluster.name(it.0).is_some());
                assert!(
                    used.all(|it| member.holds_since(it).is_some()),
                    "{client:?} {member:?}"
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn no_partition_has_two_owners_and_the_group_converges(
        steps in prop::collection::vec(step(), 1..150),
    ) {
        let group = ConsumerGroup::new(at(0));
        let (cluster, clients) = Default::default();
        let mut model = Model { group, cluster, clients, ms: 0 };
        for step in [Step::Topic(0, 6), Step::Topic(1, 3)].into_iter().chain(steps) {
            model.take(step);
        }
        for _ in 0..8 {
            model.take(Step::Wait(1000));
            (0..CLIENTS).for_each(|n| model.take(Step::Beat(n, true)));
        }
        let before = model.group.roster.clone();
        (0..CLIENTS).for_each(|n| model.take(Step::Beat(n, true)));
        prop_assert!(Arc::ptr_eq(&before, &model.group.roster) && before.state() == "Stable");
        let mut owned = BTreeMap::new();
        for client in &model.clients {
            for (name, numbers) in by_name(client.owned.clone(), &model.cluster) {
                prop_assert!(client.names().contains(&name));
                *owned.entry(name).or_insert(0) += numbers.len();
            }
        }
        let wanted = model.cluster.topics.iter();
        let wanted = wanted.filter(|it| model.clients.iter().any(|by| by.names().contains(it.0)));
        prop_assert_eq!(owned, wanted.map(|(name, it)| (name.clone(), it.1 as usize)).collect());
    }
}
