//! Clients of both protocols under random joins, lost responses, pauses, topic changes and
//! restarts: no partition has two owners, and the group converges.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes};
use proptest::prelude::*;

use super::tests::{Cluster, LAYOUTS, at, seeded};
use super::*;
use crate::machine::group::classic::{Join, Protocol, Sync};
use crate::machine::group::subscription;

const TOPICS: [&str; 3] = ["a", "b", "c"];
/// Clients 0 and 1 are static. The last is a cooperative classic one.
const CLIENTS: usize = 5;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The client, and whether it gets the response.
    Heartbeat(usize, bool),
    Subscribe(usize, u8),
    Leave(usize),
    Topic(usize, u32),
    Racks(usize),
    Wait(u64),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..CLIENTS, prop::bool::weighted(0.8))
            .prop_map(|(n, delivered)| Step::Heartbeat(n, delivered)),
        2 => (0..CLIENTS, 0..8_u8).prop_map(|(n, topics)| Step::Subscribe(n, topics)),
        2 => (0..CLIENTS - 1).prop_map(Step::Leave),
        1 => (0..3_usize, 0..7_u32).prop_map(|(n, count)| Step::Topic(n, count)),
        3 => prop_oneof![5 => 0..2000_u64, 1 => 0..50_000_u64].prop_map(Step::Wait),
        1 => (0..LAYOUTS.len()).prop_map(Step::Racks),
        1 => Just(Step::Restart),
    ]
}

#[derive(Debug, Default)]
struct Client {
    incarnation: u32,
    epoch: i32,
    /// A bit for each topic that it does not want.
    skips: u8,
    owned: Partitions,
    needs_full_request: bool,
}

impl Client {
    fn names(&self) -> TopicNames {
        let wanted = (0..).zip(TOPICS).filter(|(n, _)| self.skips >> n & 1 == 0);
        wanted.map(|(_, name)| name.into()).collect()
    }

    fn id(&self, n: usize) -> Arc<str> {
        format!("{n}-{}", self.incarnation).into()
    }

    fn request(&self, n: usize) -> Heartbeat {
        let is_full = self.needs_full_request || self.epoch == 0;
        Heartbeat {
            member_id: self.id(n),
            instance_id: (n < 2).then(|| n.to_string().into()),
            rack_id: [Some("a"), Some("b"), Some("a"), None][n].map(Arc::from),
            epoch: self.epoch,
            rebalance_timeout_ms: is_full.then_some(20_000),
            names: Some(self.names()),
            owned: Some(self.owned.clone()),
            ..Heartbeat::default()
        }
    }

    fn heartbeat(
        &mut self,
        n: usize,
        is_delivered: bool,
        group: &mut ConsumerGroup,
        ctx: &mut CallContext<'_>,
    ) {
        let outcome = group.heartbeat(&self.request(n), ctx);
        self.needs_full_request = !is_delivered;
        match outcome {
            _ if !is_delivered => {}
            Ok(reply) => {
                self.epoch = reply.epoch;
                self.owned = reply.assignment.unwrap_or_else(|| self.owned.clone());
            }
            // Lost responses alone never fence a member.
            Err(error) => {
                assert_eq!(error, GroupError::UnknownMemberId.into());
                (self.epoch, self.owned) = (0, Partitions::new());
            }
        }
    }

    fn classic_heartbeat(
        &mut self,
        is_delivered: bool,
        group: &mut ConsumerGroup,
        ctx: &mut CallContext<'_>,
    ) {
        let id = self.id(CLIENTS - 1);
        let caller = Caller {
            member_id: &id,
            instance_id: None,
        };
        match group.classic_heartbeat(caller, self.epoch, ctx) {
            Ok(()) if !self.needs_full_request => return,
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
                metadata: self.metadata(ctx),
            }],
            requires_member_id: true,
            supports_skip_assignment: true,
            reason: None,
        };
        self.epoch = group
            .classic_join(&join, String::new, ctx)
            .unwrap()
            .generation;
        self.needs_full_request = !is_delivered;
        if is_delivered {
            let (generation, assignments) = (self.epoch, Vec::new());
            let sync = Sync {
                caller,
                generation,
                protocol_type: None,
                protocol_name: None,
                assignments,
            };
            let assignment = group.classic_sync(&sync, ctx).unwrap().assignment;
            let named = subscription::partitions_without_user_data(&assignment).unwrap();
            self.owned = classic_members::existing_partitions(named, ctx);
        }
    }

    /// A subscription of version 1.
    fn metadata(&self, ctx: &CallContext<'_>) -> Bytes {
        let mut bytes = vec![0, 1];
        bytes.put_u32(self.names().len().try_into().unwrap());
        for name in self.names() {
            bytes.extend([0, 1, name.as_bytes()[0]]);
        }
        bytes.put_i32(-1);
        let owned = subscription::encode_assignment(&[], &by_name(self.owned.clone(), ctx.topics));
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
    fn apply(&mut self, step: Step) {
        let config = ConsumerConfig::default();
        match step {
            Step::Topic(n, count) => self.cluster.set(TOPICS[n], count),
            Step::Racks(n) => self.cluster.set_racks(LAYOUTS[n]),
            Step::Wait(ms) => self.ms += ms,
            _ => {}
        }
        let (group, ctx) = (
            &mut self.group,
            &mut CallContext::new(&config, &self.cluster, at(self.ms)),
        );
        group.on_deadline(ctx);
        match step {
            Step::Heartbeat(n, delivered) if n < CLIENTS - 1 => {
                self.clients[n].heartbeat(n, delivered, group, ctx);
            }
            Step::Heartbeat(n, delivered) => {
                self.clients[n].classic_heartbeat(delivered, group, ctx);
            }
            Step::Subscribe(n, skips) => {
                (self.clients[n].skips, self.clients[n].needs_full_request) = (skips, true);
            }
            Step::Leave(n) => {
                let client = &mut self.clients[n];
                let epoch = if n < 2 { -2 } else { -1 };
                drop(group.heartbeat(
                    &Heartbeat {
                        epoch,
                        ..client.request(n)
                    },
                    ctx,
                ));
                (client.incarnation, client.epoch, client.owned) =
                    (client.incarnation + 1, 0, Partitions::new());
            }
            Step::Restart => *group = ConsumerGroup::restore(group.roster.clone(), None, ctx),
            Step::Topic(..) | Step::Racks(_) | Step::Wait(_) => {}
        }
        let again = ConsumerGroup::restore(group.roster.clone(), None, ctx);
        let derived = |it: &ConsumerGroup| {
            let maps = (
                it.owned_partitions.clone(),
                it.by_instance.clone(),
                it.subscriptions.clone(),
            );
            (maps, it.classic_members, it.bytes)
        };
        assert_eq!(derived(group), derived(&again));
        let held = group
            .roster
            .members
            .values()
            .flat_map(|it| it.owned_partitions());
        assert_eq!(
            held.count(),
            group.owned_partitions.len(),
            "a partition has two owners"
        );
        for (n, client) in self.clients.iter().enumerate() {
            // A client uses no partition that the coordinator could assign to another member.
            if let Some(member) = group.roster.members.get(&client.id(n)) {
                let mut used = client
                    .owned
                    .iter()
                    .filter(|it| self.cluster.name(it.0).is_some());
                assert!(
                    used.all(|it| member.owned_since(it).is_some()),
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
            model.apply(step);
        }
        for _ in 0..18 {
            model.apply(Step::Wait(1000));
            (0..CLIENTS).for_each(|n| model.apply(Step::Heartbeat(n, true)));
        }
        let before = model.group.roster.clone();
        (0..CLIENTS).for_each(|n| model.apply(Step::Heartbeat(n, true)));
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
