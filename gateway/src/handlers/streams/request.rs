//! Validates a StreamsGroupHeartbeat request, and converts it for the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::group::consumer::Heartbeat;
use coordinator::machine::group::consumer::streams::{
    CopartitionGroup, Endpoint, InternalTopic, Numbers, StreamsHeartbeat, Subtopology, Tasks,
    Topology,
};
use coordinator::service::cluster::validate_topic_name;
use gateway_client::topics::INTERNAL_TOPICS;
use gateway_formats::messages::{
    StreamsGroupHeartbeatRequest as Request, streams_group_heartbeat_request as wire,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

use crate::handlers::join_group::client_host;
use crate::handlers::shared::config_resource::Rejection;
use crate::handlers::shared_text;
use crate::protocol::api::RequestContext;

pub(super) fn parse(
    context: &RequestContext,
    request: &Request,
) -> Result<StreamsHeartbeat, Rejection> {
    if let Some(reason) = validation_error(request) {
        return Err(Rejection::new(ResponseError::InvalidRequest, reason));
    }
    let mut member = Heartbeat::default();
    member.member_id = shared_text(&request.member_id);
    member.epoch = request.member_epoch;
    member.instance_id = request.instance_id.as_ref().map(shared_text);
    member.rack_id = request.rack_id.as_ref().map(shared_text);
    member.client_id = context.client_id.as_deref().unwrap_or_default().into();
    member.client_host = client_host(context);
    member.rebalance_timeout_ms = request.rebalance_timeout_ms.try_into().ok();
    let invalid = |reason| Rejection::new(ResponseError::StreamsInvalidTopology, reason);
    request.topics().try_for_each(check_name).map_err(invalid)?;
    let topology = request.topology.as_ref().map(topology).transpose();
    // A warm-up task is never assigned, and is a standby to the client.
    let standby = [&request.standby_tasks, &request.warmup_tasks];
    Ok(StreamsHeartbeat {
        member,
        topology: topology.map_err(invalid)?.map(Arc::new),
        owned: request.active_tasks.as_ref().map(|active| Tasks {
            active: numbers(active),
            standby: numbers(standby.into_iter().flatten().flatten()),
        }),
        process_id: request.process_id.as_ref().map(shared_text),
        endpoint: request.user_endpoint.as_ref().map(|it| Endpoint {
            host: shared_text(&it.host),
            port: it.port,
        }),
        client_tags: request.client_tags.as_deref().map(pairs),
        offsets: request.task_offsets.as_deref().map(offsets),
        end_offsets: request.task_end_offsets.as_deref().map(offsets),
        endpoint_epoch: request.endpoint_information_epoch,
        requests_shutdown: request.shutdown_application,
    })
}

fn validation_error(request: &Request) -> Option<&'static str> {
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let tasks = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let owns_nothing = tasks
        .iter()
        .all(|it| it.as_ref().is_some_and(Vec::is_empty));
    let mut subtopologies = request.topology.iter().flat_map(|it| &it.subtopologies);
    // Epoch 0 joins the group, -1 leaves it, and -2 is a static member's temporary leave.
    Some(match request.member_epoch {
        _ if is_blank(&request.member_id) => "MemberId must not be empty.",
        _ if is_blank(&request.group_id) => "GroupId must not be empty.",
        _ if request.instance_id.as_ref().is_some_and(is_blank) => "InstanceId must not be empty.",
        _ if request.rack_id.as_ref().is_some_and(is_blank) => "RackId must not be empty.",
        _ if subtopologies.any(|it| !it.source_topic_regex.is_empty()) => {
            "Regular expressions for source topics are not supported yet."
        }
        0 if request.rebalance_timeout_ms < 0 => "A join must have RebalanceTimeoutMs.",
        0 if !owns_nothing => "A join must have empty lists of tasks.",
        0 if request.topology.is_none() => "A join must have a Topology.",
        0 => return None,
        -2 if request.instance_id.is_none() => "MemberEpoch -2 requires an InstanceId.",
        ..-2 => "MemberEpoch is invalid.",
        _ if tasks.iter().any(|it| it.is_some() != tasks[0].is_some()) => {
            "The lists of tasks must all be null, or all be present."
        }
        _ if request.topology.is_some() => "Only a join may have a Topology.",
        _ => return None,
    })
}

fn check_name(name: &TopicName) -> Result<(), String> {
    if INTERNAL_TOPICS.contains(&name.as_str()) {
        return Err(format!("A topology must not use the topic {}.", name.0));
    }
    validate_topic_name(name).map_err(|it| it.to_string())
}

fn topology(sent: &wire::Topology) -> Result<Topology, String> {
    let names = |all: &[TopicName]| all.iter().map(|it| shared_text(it)).collect();
    let subtopologies = sent.subtopologies.iter().map(|it| {
        let groups = it.copartition_groups.iter().map(|it| CopartitionGroup {
            sources: it.source_topics.clone(),
            repartition_sources: it.repartition_source_topics.clone(),
        });
        Subtopology {
            id: shared_text(&it.subtopology_id),
            sources: names(&it.source_topics),
            repartition_sources: it.repartition_source_topics.iter().map(internal).collect(),
            repartition_sinks: names(&it.repartition_sink_topics),
            changelogs: it.state_changelog_topics.iter().map(internal).collect(),
            copartition_groups: groups.collect(),
        }
    });
    Topology::new(sent.epoch, subtopologies.collect()).map_err(|it| it.to_string())
}

fn internal(topic: &wire::TopicInfo) -> InternalTopic {
    InternalTopic {
        name: shared_text(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: pairs(&topic.topic_configs),
    }
}

fn pairs(all: &[wire::KeyValue]) -> BTreeMap<Arc<str>, Arc<str>> {
    let pairs = all.iter();
    (pairs.map(|it| (shared_text(&it.key), shared_text(&it.value)))).collect()
}

fn numbers<'a>(tasks: impl IntoIterator<Item = &'a wire::TaskIds>) -> Numbers {
    let mut numbers = Numbers::new();
    for it in tasks {
        let own = numbers.entry(shared_text(&it.subtopology_id)).or_default();
        own.extend(&it.partitions);
    }
    numbers
}

fn offsets(all: &[wire::TaskOffset]) -> BTreeMap<(Arc<str>, i32), i64> {
    let offsets = all.iter();
    (offsets.map(|it| ((shared_text(&it.subtopology_id), it.partition), it.offset))).collect()
}
