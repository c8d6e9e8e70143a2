//! Streams groups (KIP-1071).

mod members;
mod operations;

use std::sync::{Arc, Weak};

use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::wait_until;
use gateway_formats::messages::streams_group_describe_response::DescribedGroup;
use gateway_formats::messages::streams_group_heartbeat_request::{
    Endpoint, KeyValue, Subtopology, TaskIds, TopicInfo, Topology,
};
use gateway_formats::messages::{
    StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest as Request,
    StreamsGroupHeartbeatResponse as Response, streams_group_heartbeat_response as response,
};
use parking_lot::Mutex;

use crate::groups::{connect, group_id};
use crate::kit::{Target, text};

const SETTINGS: [(&str, &str); 4] = [
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.num.standby.replicas", "1"),
    ("group.streams.max.size", "3"),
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

/// Subtopology 0 repartitions the topic `name`, and subtopology 1 keeps state.
pub(crate) fn topology(name: &str) -> Topology {
    let info = |suffix, policy| TopicInfo {
        name: ops::topic_name(&format!("{name}-{suffix}")),
        topic_configs: vec![KeyValue {
            key: text("cleanup.policy"),
            value: text(policy),
        }],
        ..TopicInfo::default()
    };
    let repartition = info("repartition", "delete");
    let first = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![ops::topic_name(name)],
        repartition_sink_topics: vec![repartition.name.clone()],
        ..Subtopology::default()
    };
    let second = Subtopology {
        subtopology_id: text("1"),
        repartition_source_topics: vec![repartition],
        state_changelog_topics: vec![info("changelog", "compact")],
        ..Subtopology::default()
    };
    Topology {
        epoch: 0,
        subtopologies: vec![first, second],
    }
}

/// A group, and its source topic of the same name with two partitions.
struct Group {
    client: RawClient,
    name: &'static str,
}

/// The client-side state of a member. Its process is named by the first letter of its ID.
#[derive(Debug, Clone, Default, PartialEq)]
struct Member {
    id: &'static str,
    instance: Option<&'static str>,
    epoch: i32,
    /// Task IDs, such as `0_1`.
    active: Vec<String>,
    standby: Vec<String>,
    has_endpoint: bool,
    endpoint_epoch: i32,
}

fn member(id: &'static str) -> Member {
    Member {
        id,
        ..Member::default()
    }
}

fn statuses(response: &Response) -> Vec<i8> {
    let all = response.status.iter().flatten();
    all.map(|it| it.status_code).collect()
}

impl Member {
    fn request(&self, group: &str) -> Request {
        let ids = |tasks: &[String]| {
            let ids = tasks.chunk_by(|a, b| a[..1] == b[..1]).map(|all| TaskIds {
                subtopology_id: text(&all[0][..1]),
                partitions: all.iter().map(|it| it[2..].parse().unwrap()).collect(),
            });
            Some(ids.collect())
        };
        let is_join = self.epoch == 0;
        Request {
            group_id: group_id(group),
            member_id: text(self.id),
            member_epoch: self.epoch,
            instance_id: self.instance.map(text),
            endpoint_information_epoch: self.endpoint_epoch,
            rebalance_timeout_ms: 60_000,
            topology: is_join.then(|| topology(group)),
            process_id: is_join.then(|| text(&self.id[..1])),
            user_endpoint: (is_join && self.has_endpoint).then(|| Endpoint {
                host: text(&self.id[..1]),
                port: 50_000,
            }),
            active_tasks: ids(&self.active),
            standby_tasks: ids(&self.standby),
            warmup_tasks: ids(&[]),
            ..Request::default()
        }
    }

    fn apply(&mut self, response: &Response) {
        assert_eq!(response.error_code, 0, "{response:?}");
        let update = |own: &mut Vec<String>, given: &Option<Vec<response::TaskIds>>| {
            let Some(given) = given else { return };
            own.clear();
            for it in given {
                own.extend((it.partitions.iter()).map(|n| format!("{}_{n}", it.subtopology_id)));
            }
            own.sort();
        };
        update(&mut self.active, &response.active_tasks);
        update(&mut self.standby, &response.standby_tasks);
        self.epoch = response.member_epoch;
        self.endpoint_epoch = response.endpoint_information_epoch;
    }
}

impl Group {
    async fn new(target: &Target, name: &'static str) -> Self {
        let mut client = connect(target, name).await;
        ops::create_topic(&mut client, name, 2, &[]).await.unwrap();
        Self { client, name }
    }

    async fn send(&mut self, request: &Request) -> Response {
        self.client.call(request, 1).await.unwrap()
    }

    async fn heartbeat(&mut self, member: &mut Member) -> Response {
        let response = self.send(&member.request(self.name)).await;
        member.apply(&response);
        response
    }

    async fn leave(&mut self, member: &Member, epoch: i32) {
        let mut request = member.request(self.name);
        request.member_epoch = epoch;
        assert_eq!(self.send(&request).await.member_epoch, epoch);
    }

    /// Lets the members join and reconcile, and confirm their tasks.
    async fn settle(&mut self, members: &mut [&mut Member]) {
        wait_until("a stable group", async || {
            let mut is_quiet = true;
            for member in &mut *members {
                is_quiet &= self.heartbeat(member).await.active_tasks.is_none();
            }
            is_quiet && self.describe().await.group_state.as_str() == "Stable"
        })
        .await;
    }

    async fn describe(&mut self) -> DescribedGroup {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![group_id(self.name)],
            ..StreamsGroupDescribeRequest::default()
        };
        self.client
            .call(&request, 1)
            .await
            .unwrap()
            .groups
            .remove(0)
    }
}
