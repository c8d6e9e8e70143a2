//! StreamsGroupDescribe (key 89), versions 0 and 1. v1 adds the assignor's name. Like Kafka without
//! a plugin, it stores no topology descriptions (KIP-1331).
//!
//! Difference from Kafka: a duplicate group gets only one result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::acl::Operation::Describe;
use coordinator::machine::acl::Resource::{Group, Topic};
use coordinator::machine::group::consumer::Member;
use coordinator::machine::group::consumer::streams::{
    ASSIGNOR, Application, InternalTopic, Numbers, STREAMS, StreamsGroup, TaskOffsets, Tasks,
};
use gateway_formats::messages::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
    streams_group_describe_response as wire,
};
use kafka_protocol::error::ResponseError;

use super::check_enabled;
use crate::broker::Broker;
use crate::handlers::consumer_group_heartbeat::to_rejection;
use crate::handlers::describe_groups::not_found_message;
use crate::handlers::shared::config_resource::Rejection;
use crate::handlers::shared::operations;
use crate::handlers::{stage_within_budget, text};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::security::Access;

/// The `TopologyDescriptionStatus` of a description that was requested.
const NOT_STORED: i8 = 1;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: StreamsGroupDescribeRequest,
) -> Staged<AnyResponse> {
    let access = broker.access(context);
    let mut seen = BTreeSet::new();
    request.group_ids.retain(|it| seen.insert(it.clone()));
    stage_within_budget(broker, context, move |broker| {
        let groups = request.group_ids.iter().map(|id| {
            let mut group = wire::DescribedGroup::default();
            match find(broker, &access, id) {
                Ok(found) => {
                    group = described(&found);
                    if request.include_authorized_operations {
                        group.authorized_operations =
                            access.operations(operations::GROUP, Group, id);
                    }
                    if request.include_topology_description {
                        group.topology_description_status = NOT_STORED;
                    }
                }
                Err(it) => {
                    group.error_code = it.code.code();
                    group.error_message = Some(it.message.into());
                }
            }
            group.group_id = id.clone();
            group
        });
        let response = StreamsGroupDescribeResponse {
            groups: groups.collect(),
            ..Default::default()
        };
        AnyResponse::StreamsGroupDescribe(Box::new(response.into()))
    })
}

fn find(broker: &Broker, access: &Access, id: &str) -> Result<StreamsGroup, Rejection> {
    check_enabled(broker)?;
    if !access.authorize(Describe, Group, id) {
        let reason = "The client is not authorized to describe the group.";
        return Err(Rejection::new(
            ResponseError::GroupAuthorizationFailed,
            reason,
        ));
    }
    let found = broker.groups().streams_group(id);
    let group = found
        .map_err(|it| to_rejection(&it.into()))?
        .ok_or_else(|| {
            let reason = not_found_message(broker, id, STREAMS);
            Rejection::new(ResponseError::GroupIdNotFound, reason.as_str())
        })?;
    let topology = &group.application.topology;
    if !topology
        .topics()
        .all(|it| access.authorize(Describe, Topic, it))
    {
        let reason = "The group uses topics that the client is not authorized to describe.";
        return Err(Rejection::new(
            ResponseError::TopicAuthorizationFailed,
            reason,
        ));
    }
    Ok(group)
}

fn described(group: &StreamsGroup) -> wire::DescribedGroup {
    let members = group.roster.members.values();
    wire::DescribedGroup {
        group_state: text(group.roster.state()),
        group_epoch: group.roster.epoch,
        assignment_epoch: group.roster.assignment_epoch,
        topology: Some(topology(&group.application)),
        members: members.map(|it| member(group, it)).collect(),
        assignor_name: Some(ASSIGNOR.into()),
        ..Default::default()
    }
}

fn topology(application: &Application) -> wire::Topology {
    let names = |all: &[Arc<str>]| all.iter().map(|it| text(it).into()).collect();
    let info = |topic: &InternalTopic| wire::TopicInfo {
        name: text(&topic.name).into(),
        partitions: (application.partition_count(&topic.name))
            .map_or(topic.partitions, u32::cast_signed),
        replication_factor: topic.replication_factor,
        topic_configs: pairs(&topic.configs),
    };
    let subtopologies = application.topology.subtopologies().iter();
    let subtopologies = subtopologies.map(|it| wire::Subtopology {
        subtopology_id: text(&it.id),
        source_topics: names(&it.sources),
        repartition_sink_topics: names(&it.repartition_sinks),
        state_changelog_topics: it.changelogs.iter().map(info).collect(),
        repartition_source_topics: it.repartition_sources.iter().map(info).collect(),
    });
    wire::Topology {
        epoch: application.topology.epoch(),
        subtopologies: Some(subtopologies.collect()),
    }
}

fn member(group: &StreamsGroup, member: &Member) -> wire::Member {
    let application = &group.application;
    let instance = member.instance.clone().unwrap_or_default();
    let report = group.reports.get(&member.id).cloned().unwrap_or_default();
    let offsets = |all: &TaskOffsets| {
        let offsets = all.iter().filter_map(|(&(index, partition), &offset)| {
            Some(wire::TaskOffset {
                subtopology_id: text(&application.topology.subtopologies().get(index)?.id),
                partition,
                offset,
            })
        });
        offsets.collect()
    };
    wire::Member {
        member_id: text(&member.id),
        member_epoch: member.epoch,
        instance_id: member.instance_id.as_deref().map(text),
        rack_id: member.rack_id.as_deref().map(text),
        client_id: text(&member.client_id),
        client_host: text(&member.client_host),
        topology_epoch: instance.topology_epoch,
        process_id: text(&instance.process_id),
        user_endpoint: instance.endpoint.as_ref().map(|it| wire::Endpoint {
            host: text(&it.host),
            port: it.port,
        }),
        client_tags: pairs(&instance.client_tags),
        task_offsets: offsets(&report.offsets),
        task_end_offsets: offsets(&report.end_offsets),
        assignment: assignment(&application.assigned(member)),
        target_assignment: assignment(&application.target(member)),
        is_classic: false,
    }
}

fn assignment(tasks: &Tasks) -> wire::Assignment {
    let ids = |tasks: &Numbers| {
        let ids = tasks.iter().map(|(id, numbers)| wire::TaskIds {
            subtopology_id: text(id),
            partitions: numbers.clone(),
        });
        ids.collect()
    };
    wire::Assignment {
        active_tasks: ids(&tasks.active),
        standby_tasks: ids(&tasks.standby),
        warmup_tasks: Vec::new(),
    }
}

fn pairs(all: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<wire::KeyValue> {
    let pairs = all.iter().map(|(key, value)| wire::KeyValue {
        key: text(key),
        value: text(value),
    });
    pairs.collect()
}
