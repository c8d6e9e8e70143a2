//! Share groups (KIP-932).

mod admin;
pub(crate) mod codec;
mod console;
mod consumer;
mod dead_letters;
mod durability;
mod log;
mod members;
mod records;
pub(crate) mod releases;
mod sessions;

use std::sync::{Arc, Weak};

use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::wait_briefly;
use kafka_protocol::messages::share_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use uuid::Uuid;

use self::codec::Flags;
use crate::compaction::FAST_CLEANER;
use crate::consumer_groups::create;
use crate::groups::connect;
use crate::kit::{Target, on_kafka, plain};
use crate::security::{codes, n};

const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

const RESET: &str = "share.auto.offset.reset";
const LOCK: &str = "share.record.lock.duration.ms";
const LIMIT: &str = "share.delivery.count.limit";
const WINDOW: &str = "share.partition.max.record.locks";

fn start(extra: &[(&str, &str)]) -> Target {
    let mut settings = vec![
        ("group.share.assignment.interval.ms", "0"),
        ("group.share.min.session.timeout.ms", "1000"),
        ("group.share.min.heartbeat.interval.ms", "100"),
        ("group.share.min.record.lock.duration.ms", "1000"),
        ("group.share.max.size", "3"),
    ];
    if on_kafka() {
        settings.push(("share.coordinator.state.topic.num.partitions", "1"));
    }
    Target::start(&[&settings, extra].concat())
}

fn shared() -> Arc<Target> {
    static SHARED: Mutex<Weak<Target>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    shared.upgrade().unwrap_or_else(|| {
        let started = Arc::new(start(&FAST_CLEANER));
        *shared = Arc::downgrade(&started);
        started
    })
}

async fn call<R: Request>(
    client: &mut RawClient,
    request: &R,
    version: i16,
    flags: Flags,
) -> (R::Response, Vec<i64>) {
    let frame = codec::encode(request, version, flags);
    client.send_frame(&frame).await.unwrap();
    codec::decode::<R>(&client.receive_frame().await.unwrap().unwrap(), version)
}

/// A group, a topic of the same name, and the partition under test.
pub(crate) struct Group {
    /// Connected to the coordinator.
    client: RawClient,
    bootstrap: String,
    name: &'static str,
    topic: Uuid,
    partition: i32,
}

impl Group {
    /// Creates only the topic.
    async fn missing(target: &Target, name: &'static str, partitions: i32) -> Self {
        let mut client = connect(target, name).await;
        Self {
            topic: create(&mut client, name, partitions).await,
            client,
            bootstrap: target.address().to_owned(),
            name,
            partition: 0,
        }
    }

    /// A group with the member `a`, before the first of these batches in its only partition.
    pub(crate) async fn new(target: &Target, name: &'static str, batches: &[usize]) -> Self {
        let mut group = Self::missing(target, name, 1).await;
        group.set(RESET, "earliest").await;
        group.join("a").await;
        group.produce(batches).await;
        group
    }

    async fn leader(&self) -> RawClient {
        let role = Role::Partition(self.name, self.partition);
        route::connect(&self.bootstrap, role).await.unwrap()
    }

    async fn produce(&self, batches: &[usize]) {
        let mut leader = self.leader().await;
        for count in batches {
            let sent = ops::produce(&mut leader, self.name, self.partition, plain(*count));
            assert_eq!(sent.await.unwrap().error_code, 0);
        }
    }

    async fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.client.call(request, version).await.unwrap()
    }

    /// The only error code anywhere in the response, or 0.
    async fn code<R: Request<Response: std::fmt::Debug>>(&mut self, request: &R, v: i16) -> i16 {
        let response = self.call(request, v).await;
        let mut codes = codes(&response);
        assert!(codes.len() <= 1, "{response:?}");
        codes.pop().unwrap_or(0)
    }

    /// Has the subscription only at epoch 0.
    fn heartbeat_request(&self, member: &str, epoch: i32) -> ShareGroupHeartbeatRequest {
        request!(ShareGroupHeartbeatRequest: group_id = n(self.name), member_id = n(member),
            member_epoch = epoch, subscribed_topic_names = (epoch == 0).then(|| vec![n(self.name)]))
    }

    async fn heartbeat(&mut self, member: &str, epoch: i32) -> ShareGroupHeartbeatResponse {
        self.call(&self.heartbeat_request(member, epoch), 1).await
    }

    /// Returns the member's epoch once it has partitions. Kafka assigns them only after it has
    /// initialized their state.
    async fn join(&mut self, member: &str) -> i32 {
        let mut epoch = 0;
        wait_briefly("an assignment", async || {
            let response = self.heartbeat(member, epoch).await;
            assert_eq!(response.error_code, 0);
            epoch = response.member_epoch;
            !assigned(&response).is_empty()
        })
        .await;
        epoch
    }

    async fn leave(&mut self, member: &str) {
        let left = self.heartbeat(member, -1).await;
        assert_eq!((left.error_code, left.member_epoch), (0, -1));
    }

    async fn describe(&mut self) -> DescribedGroup {
        let request = request!(ShareGroupDescribeRequest: group_ids = vec![n(self.name)]);
        self.call(&request, 1).await.groups.remove(0)
    }

    async fn try_set(&mut self, key: &str, value: &str) -> i16 {
        let request = request!(IncrementalAlterConfigsRequest: resources[resource_type = 32,
            resource_name = n(self.name), configs[name = n(key), value = n(value)]]);
        self.code(&request, 1).await
    }

    async fn set(&mut self, key: &str, value: &str) {
        assert_eq!(self.try_set(key, value).await, 0, "{key}={value}");
        wait_briefly(key, async || self.config(key).await == value).await;
    }

    async fn config(&mut self, key: &str) -> String {
        let request = request!(DescribeConfigsRequest: resources[resource_type = 32,
            resource_name = n(self.name), configuration_keys = Some(vec![n(key)])]);
        let config = self.call(&request, 4).await.results[0].configs.remove(0);
        config.value.unwrap().to_string()
    }

    /// The start offset and the lag.
    async fn progress(&mut self) -> (i64, i64) {
        let request = request!(DescribeShareGroupOffsetsRequest: groups[group_id = n(self.name),
            topics?[topic_name = n(self.name), partitions = vec![self.partition]]]);
        let (response, lags) = call(&mut self.client, &request, 1, Flags::default()).await;
        assert_eq!(codes(&response), [0_i16; 0], "{}", self.name);
        (
            response.groups[0].topics[0].partitions[0].start_offset,
            lags[0],
        )
    }

    async fn await_lag(&mut self, lag: i64) {
        wait_briefly("the lag", async || self.progress().await.1 == lag).await;
    }

    async fn reset(&mut self, offset: i64) -> i16 {
        let request = request!(AlterShareGroupOffsetsRequest: group_id = n(self.name),
            topics[topic_name = n(self.name),
                partitions[partition_index = self.partition, start_offset = offset]]);
        self.code(&request, 0).await
    }

    async fn delete_offsets(&mut self, topic: &str) -> i16 {
        let request = request!(DeleteShareGroupOffsetsRequest: group_id = n(self.name),
            topics[topic_name = n(topic)]);
        self.code(&request, 0).await
    }
}

fn assigned(response: &ShareGroupHeartbeatResponse) -> Vec<i32> {
    let topics = response
        .assignment
        .iter()
        .flat_map(|it| &it.topic_partitions);
    topics.flat_map(|it| it.partitions.clone()).collect()
}
