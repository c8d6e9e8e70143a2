//! Groups with the consumer protocol (KIP-848).

mod configs;
mod durability;
mod members;
mod migration;
mod offsets;

use std::sync::{Arc, Weak};

use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::wait_until;
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use parking_lot::Mutex;
use uuid::Uuid;

pub(crate) use self::offsets::txn_commit;
use crate::groups::{connect, group_id};
use crate::kit::{Target, text};

const SETTINGS: [(&str, &str); 4] = [
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.consumer.min.session.timeout.ms", "1000"),
    ("group.consumer.min.heartbeat.interval.ms", "100"),
    ("group.consumer.max.size", "3"),
];

fn shared() -> Arc<Target> {
    static SHARED: Mutex<Weak<Target>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    shared.upgrade().unwrap_or_else(|| {
        let started = Arc::new(Target::start(&SETTINGS));
        *shared = Arc::downgrade(&started);
        started
    })
}

/// A group, and a topic of the same name with four partitions.
struct Group {
    client: RawClient,
    name: &'static str,
    topic: Uuid,
}

/// The client-side state of a member.
#[derive(Debug, Clone, Default)]
struct Member {
    id: &'static str,
    instance: Option<&'static str>,
    epoch: i32,
    owned: Vec<i32>,
}

fn member(id: &'static str) -> Member {
    Member {
        id,
        ..Member::default()
    }
}

impl Group {
    async fn new(target: &Target, name: &'static str) -> Self {
        let mut client = connect(target, name).await;
        let topic = create(&mut client, name, 4).await;
        Self {
            client,
            name,
            topic,
        }
    }

    /// A heartbeat that omits every optional field, meaning that nothing changed.
    fn minimal_request(&self, member: &Member) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group_id(self.name))
            .with_member_id(text(member.id))
            .with_instance_id(member.instance.map(text))
            .with_member_epoch(member.epoch)
    }

    /// A heartbeat with the subscription and owned partitions. At epoch 0 it is a join.
    fn full_request(&self, member: &Member) -> ConsumerGroupHeartbeatRequest {
        let owned = TopicPartitions::default().with_topic_id(self.topic);
        let owned = owned.with_partitions(member.owned.clone());
        self.minimal_request(member)
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(Some(vec![ops::topic_name(self.name)]))
            .with_topic_partitions(Some(if member.owned.is_empty() {
                vec![]
            } else {
                vec![owned]
            }))
    }

    async fn send(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        self.client.call(&request, 1).await.unwrap()
    }

    async fn heartbeat_code(&mut self, member: &Member) -> i16 {
        self.send(self.full_request(member)).await.error_code
    }

    /// Sends a request that must succeed, and applies the returned epoch and assignment to
    /// `member`.
    async fn send_and_apply(
        &mut self,
        member: &mut Member,
        request: ConsumerGroupHeartbeatRequest,
    ) {
        let response = self.send(request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        member.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            member.owned = topics.flat_map(|it| it.partitions).collect();
            member.owned.sort_unstable();
        }
    }

    async fn heartbeat(&mut self, member: &mut Member) {
        self.send_and_apply(member, self.full_request(member)).await;
    }

    /// Lets the members join and reconcile until they have all partitions.
    async fn settle(&mut self, members: &mut [&mut Member]) {
        wait_until("a stable group", async || {
            for member in &mut *members {
                self.heartbeat(member).await;
            }
            let owned: usize = members.iter().map(|it| it.owned.len()).sum();
            owned == 4 && self.describe().await.group_state.as_str() == "Stable"
        })
        .await;
    }

    async fn leave(&mut self, member: &Member, epoch: i32) {
        let left = self
            .send(self.minimal_request(member).with_member_epoch(epoch))
            .await;
        assert_eq!((left.error_code, left.member_epoch), (0, epoch));
    }

    async fn describe(&mut self) -> DescribedGroup {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id(self.name)]);
        self.client
            .call(&request, 1)
            .await
            .unwrap()
            .groups
            .remove(0)
    }
}

pub(crate) async fn create(client: &mut RawClient, topic: &str, partitions: i32) -> Uuid {
    ops::create_topic(client, topic, partitions, &[])
        .await
        .unwrap();
    ops::metadata(client, topic).await.unwrap().topics[0].topic_id
}
