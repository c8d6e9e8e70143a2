//! The heartbeats of the members in `consumers`, when they form a streams group. Each member is a
//! process, and the task of a partition has a standby.

use gateway::api::{AnyRequest, AnyResponse};
use gateway_formats::messages::StreamsGroupHeartbeatRequest;
use gateway_formats::messages::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TopicInfo, Topology,
};
use gateway_formats::messages::streams_group_heartbeat_response as response;

use super::consumers::{Consumer, GROUP, Reply};
use super::{Connection, REBALANCE_MS, group_id, text, topic_name};

/// The settings of every broker.
pub(crate) const SETTINGS: [(&str, &str); 7] = [
    ("group.streams.session.timeout.ms", "400"),
    ("group.streams.min.session.timeout.ms", "400"),
    ("group.streams.heartbeat.interval.ms", "50"),
    ("group.streams.min.heartbeat.interval.ms", "50"),
    ("group.streams.assignment.interval.ms", "30"),
    ("group.streams.initial.rebalance.delay.ms", "30"),
    ("group.streams.num.standby.replicas", "1"),
];

/// A table whose source topic is also its changelog.
fn topology(topic: &str) -> Topology {
    let changelog = TopicInfo {
        name: topic_name(topic),
        ..TopicInfo::default()
    };
    let subtopology = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![topic_name(topic)],
        state_changelog_topics: vec![changelog],
        ..Subtopology::default()
    };
    Topology {
        epoch: 0,
        subtopologies: vec![subtopology],
    }
}

impl Consumer {
    pub(super) async fn streams_heartbeat(
        &mut self,
        connection: &Connection,
        epoch: i32,
    ) -> Option<Reply> {
        let ids = |partitions: &[i32]| {
            let ids = (epoch > 0).then(|| TaskIds {
                subtopology_id: text("0"),
                partitions: partitions.to_vec(),
            });
            Some(Vec::from_iter(ids))
        };
        let request = StreamsGroupHeartbeatRequest {
            group_id: group_id(GROUP),
            member_id: self.member.id.clone(),
            member_epoch: epoch,
            instance_id: self.is_static().then(|| text("static")),
            rebalance_timeout_ms: REBALANCE_MS,
            topology: (epoch == 0).then(|| topology(&self.context.target.name)),
            process_id: Some(text(&self.context.number.to_string())),
            active_tasks: ids(&self.owned),
            standby_tasks: ids(&self.standby),
            warmup_tasks: Some(Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let request = AnyRequest::StreamsGroupHeartbeat(Box::new(request));
        let wait = connection.send_any(request, 1).await.ok()?;
        let AnyResponse::StreamsGroupHeartbeat(it) =
            self.context.client.await_response(wait).await?
        else {
            return None;
        };
        let numbers = |ids: Vec<response::TaskIds>| ids.into_iter().flat_map(|it| it.partitions);
        if let Some(standby) = it.standby_tasks {
            self.standby = numbers(standby).collect();
        }
        Some(Reply {
            code: it.error_code,
            epoch: it.member_epoch,
            given: it.active_tasks.map(|it| numbers(it).collect()),
        })
    }
}
