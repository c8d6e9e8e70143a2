//! Clients that start and stop their tasks late, under lost responses, pauses, topic changes and
//! restarts: no task runs twice, no process has a task twice, and the group converges.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::tests::{counting, flat, join};
use super::*;
use crate::machine::group::GroupError;
use crate::machine::group::consumer::tests::{Cluster, at, seeded};
use crate::machine::group::consumer::{CallContext, ConsumerConfig};

/// Clients 0 and 1 are static, and get a new process when they restart.
const CLIENTS: usize = 5;
const TOPICS: [&str; 3] = ["words", "by-word", "counts"];

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The client, and whether it gets the response.
    Heartbeat(usize, bool),
    /// The client starts on the last assignment that it received, or finishes doing so.
    Work(usize),
    Leave(usize),
    Partitions(u32),
    Standbys(u32),
    Wait(u64),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..CLIENTS, prop::bool::weighted(0.85))
            .prop_map(|(n, delivered)| Step::Heartbeat(n, delivered)),
        14 => (0..CLIENTS).prop_map(Step::Work),
        2 => (0..CLIENTS).prop_map(Step::Leave),
        1 => (0..7_u32).prop_map(Step::Partitions),
        1 => (0..3_u32).prop_map(Step::Standbys),
        4 => prop_oneof![9 => 0..3000_u64, 1 => 0..50_000_u64].prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

#[derive(Debug, Default)]
struct Client {
    incarnation: u32,
    epoch: i32,
    received: Tasks,
    /// The assignment that it is moving to. It may already run those tasks.
    starting: Option<Tasks>,
    running: Tasks,
    /// As in Kafka's client, an unchanged list of tasks is not sent again.
    reported: Option<Tasks>,
}

impl Client {
    fn id(&self, n: usize) -> String {
        format!("{n}-{}", self.incarnation)
    }

    fn process(&self, n: usize) -> String {
        match n {
            0 | 1 => self.id(n),
            _ => (n / 2).to_string(),
        }
    }

    fn request(&mut self, n: usize) -> StreamsHeartbeat {
        let mut request = join(&self.id(n), &self.process(n));
        request.member.instance_id = (n < 2).then(|| n.to_string().into());
        request.member.epoch = self.epoch;
        if self.epoch != 0 {
            request.topology = None;
            request.process_id = None;
            let earlier = self.reported.replace(self.running.clone());
            request.owned = self
                .reported
                .clone()
                .filter(|it| Some(it) != earlier.as_ref());
        }
        request
    }

    fn reset(&mut self, incarnation: u32) {
        *self = Self {
            incarnation,
            ..Self::default()
        };
    }

    fn tasks(&self, pick: impl Fn(&Tasks) -> Vec<String>) -> BTreeSet<String> {
        let all = self.starting.iter().chain([&self.running]);
        all.flat_map(pick).collect()
    }
}

struct Model {
    group: ConsumerGroup,
    cluster: Cluster,
    config: ConsumerConfig,
    clients: [Client; CLIENTS],
    ms: u64,
}

impl Model {
    fn apply(&mut self, step: Step) {
        match step {
            Step::Partitions(count) => TOPICS.iter().for_each(|it| self.cluster.set(it, count)),
            Step::Standbys(count) => self.config.streams.numbers[3].0 = count,
            Step::Wait(ms) => self.ms += ms,
            _ => {}
        }
        let ctx = &mut CallContext::new(&self.config, &self.cluster, at(self.ms));
        let group = &mut self.group;
        group.on_deadline(ctx);
        match step {
            Step::Heartbeat(n, is_delivered) => {
                let client = &mut self.clients[n];
                match group.streams_heartbeat(&client.request(n), ctx) {
                    _ if !is_delivered => client.reported = None,
                    Ok(reply) => {
                        if let Some(endpoints) = &reply.endpoints {
                            let listed =
                                endpoints.iter().flat_map(|it| flat(&it.partitions.active));
                            let listed: BTreeSet<_> = listed.collect();
                            for topic in &TOPICS[..2] {
                                let count = self.cluster.topics.get(*topic).map_or(0, |it| it.1);
                                assert!(
                                    (0..count).all(|n| listed.contains(&format!("{topic}_{n}")))
                                );
                            }
                        }
                        client.epoch = reply.epoch;
                        client.received = reply.tasks.unwrap_or_else(|| client.received.clone());
                    }
                    // Lost responses alone never fence a member.
                    Err(error) => {
                        assert_eq!(error, GroupError::UnknownMemberId.into());
                        client.reset(client.incarnation);
                    }
                }
            }
            Step::Work(n) => {
                let client = &mut self.clients[n];
                match client.starting.take() {
                    Some(tasks) => client.running = tasks,
                    None => client.starting = Some(client.received.clone()),
                }
            }
            Step::Leave(n) => {
                let mut request = self.clients[n].request(n);
                request.member.epoch = if n < 2 { -2 } else { -1 };
                drop(group.streams_heartbeat(&request, ctx));
                self.clients[n].reset(self.clients[n].incarnation + 1);
            }
            Step::Restart => {
                *group = ConsumerGroup::restore(group.roster.clone(), None, ctx);
                self.clients.iter_mut().for_each(|it| it.reported = None);
            }
            _ => {}
        }
        let mut active = BTreeSet::new();
        let mut local = BTreeSet::new();
        for (n, client) in self.clients.iter().enumerate() {
            // A client that was removed cannot commit.
            if self.group.roster.members.contains_key(&*client.id(n)) {
                for task in client.tasks(|it| flat(&it.active)) {
                    assert!(active.insert(task), "a task is active in two members");
                }
                for task in client.tasks(|it| [flat(&it.active), flat(&it.standby)].concat()) {
                    assert!(
                        local.insert((client.process(n), task)),
                        "a process has a task twice"
                    );
                }
            }
        }
    }

    fn round(&mut self) {
        self.apply(Step::Wait(1000));
        for n in 0..CLIENTS {
            for step in [Step::Heartbeat(n, true), Step::Work(n), Step::Work(n)] {
                self.apply(step);
            }
        }
    }
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn no_task_runs_twice_and_the_group_converges(steps in prop::collection::vec(step(), 1..250)) {
        let group = ConsumerGroup::with_topology(counting(), at(0));
        let (cluster, config, clients) = Default::default();
        let mut model = Model { group, cluster, config, clients, ms: 0 };
        for step in [Step::Partitions(4), Step::Standbys(1)].into_iter().chain(steps) {
            model.apply(step);
        }
        (0..14).for_each(|_| model.round());
        let before = model.group.roster.clone();
        model.apply(Step::Restart);
        model.round();
        prop_assert!(Arc::ptr_eq(&before, &model.group.roster), "an idle group was changed");
        let partitions = model.cluster.topics.get("words").map_or(0, |it| it.1 as usize);
        prop_assert_eq!(before.state(), if partitions > 0 { "Stable" } else { "NotReady" });
        let active = model.clients.each_ref().map(|it| flat(&it.running.active).len());
        prop_assert_eq!(active.iter().sum::<usize>(), 2 * partitions);
        prop_assert!(active.iter().all(|a| active.iter().all(|b| a.abs_diff(*b) <= 1)));
        let standbys = model.clients.iter().map(|it| flat(&it.running.standby).len());
        let replicas = model.config.streams.numbers[3].0 as usize;
        prop_assert_eq!(standbys.sum::<usize>(), replicas * partitions);
    }
}
