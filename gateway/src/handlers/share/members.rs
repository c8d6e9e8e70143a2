//! ShareGroupHeartbeat (key 76) and ShareGroupDescribe (key 77), version 1.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::acl::{Operation, Resource};
use coordinator::machine::group::consumer::{Heartbeat, HeartbeatReply, by_topic};
use coordinator::machine::group::share::ShareGroup;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::share_group_describe_response::DescribedGroup;

use super::{authorize_topic, check_enabled, code_of, find_group, is_member_id};
use crate::broker::Broker;
use crate::handlers::consumer_group_heartbeat::to_rejection;
use crate::handlers::describe_groups::not_found_message;
use crate::handlers::join_group::client_host;
use crate::handlers::shared::config_resource::Rejection;
use crate::handlers::shared::operations;
use crate::handlers::{shared_text, stage_within_budget, text};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::security::Access;

pub(crate) fn heartbeat(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &kp::ShareGroupHeartbeatRequest,
) -> Staged<AnyResponse> {
    let mut heartbeat = Heartbeat::default();
    (heartbeat.member_id, heartbeat.epoch) =
        (shared_text(&request.member_id), request.member_epoch);
    heartbeat.rack_id = request.rack_id.as_ref().map(shared_text);
    heartbeat.client_id = context.client_id.as_deref().unwrap_or_default().into();
    heartbeat.client_host = client_host(context);
    let names = request.subscribed_topic_names.as_ref();
    heartbeat.names = names.map(|names| names.iter().map(|it| shared_text(it)).collect());
    let (broker, group) = (broker.clone(), shared_text(&request.group_id));
    Staged::Later(Box::pin(async move {
        let mut response = kp::ShareGroupHeartbeatResponse::default();
        match apply(&broker, &group, &heartbeat).await {
            Ok(reply) => {
                (response.member_id, response.member_epoch) =
                    (Some(text(&heartbeat.member_id)), reply.epoch);
                response.heartbeat_interval_ms = reply.interval_ms.try_into().unwrap_or(i32::MAX);
                if let Some(partitions) = reply.assignment {
                    let topics = &mut response.assignment.get_or_insert_default().topic_partitions;
                    for entry in by_topic(partitions) {
                        let topic = topics.push_mut(Default::default());
                        (topic.topic_id, topic.partitions) = entry;
                    }
                }
            }
            Err(it) => {
                (response.error_code, response.error_message) =
                    (it.code.code(), Some(it.message.into()));
            }
        }
        AnyResponse::ShareGroupHeartbeat(Box::new(response))
    }))
}

async fn apply(
    broker: &Broker,
    group: &str,
    request: &Heartbeat,
) -> Result<HeartbeatReply, Rejection> {
    let reason = "Share groups need share.version=1, and a release with them on every broker.";
    check_enabled(broker).map_err(|code| Rejection::new(code, reason))?;
    if let Some(reason) = validation_error(group, request) {
        return Err(Rejection::new(ResponseError::InvalidRequest, reason));
    }
    let prepared = broker.groups().share_heartbeat(group, request);
    let (reply, write) = prepared.map_err(|it| match to_rejection(&it) {
        it if it.code != ResponseError::GroupIdNotFound => it,
        it => Rejection::new(it.code, "The group is missing or is not a share group."),
    })?;
    write
        .durable()
        .await
        .map_err(|it| to_rejection(&it.into()))?;
    Ok(reply)
}

fn validation_error(group: &str, request: &Heartbeat) -> Option<&'static str> {
    let is_blank = |text: &str| text.trim().is_empty();
    Some(match request.epoch {
        _ if !is_member_id(&request.member_id) => "MemberId must have 1 to 36 characters.",
        _ if is_blank(group) => "GroupId must not be empty.",
        _ if request.rack_id.as_deref().is_some_and(is_blank) => "RackId must not be empty.",
        0 if request.names.as_ref().is_none_or(BTreeSet::is_empty) => {
            "A join must have SubscribedTopicNames."
        }
        ..=-2 => "MemberEpoch is invalid.",
        _ => return None,
    })
}

pub(crate) fn describe(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: kp::ShareGroupDescribeRequest,
) -> Staged<AnyResponse> {
    let (access, mut seen) = (broker.access(context), BTreeSet::new());
    request.group_ids.retain(|it| seen.insert(it.clone()));
    stage_within_budget(broker, context, move |broker| {
        let groups = request.group_ids.iter().map(|id| {
            let found = described(broker, &access, id);
            let code = code_of(&found);
            let mut group = found.unwrap_or_default().with_error_code(code);
            if code == ResponseError::GroupIdNotFound.code() {
                group.error_message = Some(not_found_message(broker, id, "share"));
            }
            if request.include_authorized_operations && code == 0 {
                group.authorized_operations =
                    access.operations(operations::GROUP, Resource::Group, id);
            }
            group.with_group_id(id.clone())
        });
        let response = kp::ShareGroupDescribeResponse::default().with_groups(groups.collect());
        AnyResponse::ShareGroupDescribe(Box::new(response.into()))
    })
}

fn described(broker: &Broker, access: &Access, id: &str) -> Result<DescribedGroup, ResponseError> {
    let share = find_group(broker, access, id)?.ok_or(ResponseError::GroupIdNotFound)?;
    let mut group = DescribedGroup::default();
    (group.group_state, group.assignor_name) = (text(share.state()), text(ShareGroup::ASSIGNOR));
    (group.group_epoch, group.assignment_epoch) = (share.epoch, share.epoch);
    for (id, stored) in share.members.iter() {
        let member = group.members.push_mut(Default::default());
        (member.member_id, member.member_epoch) = (text(id), stored.epoch);
        (member.client_id, member.client_host) =
            (text(&stored.client_id), text(&stored.client_host));
        member.rack_id = stored.rack_id.as_deref().map(text);
        member.subscribed_topic_names = stored.topics.iter().map(|it| text(it).into()).collect();
        for (id, partitions) in by_topic(share.assignment(id)) {
            let Some(topic) = broker.topic_by_id(id) else {
                continue;
            };
            authorize_topic(access, Operation::Describe, &topic.name)?;
            let entry = member
                .assignment
                .topic_partitions
                .push_mut(Default::default());
            (entry.topic_id, entry.topic_name) = (id, topic.name.clone().into());
            entry.partitions = partitions;
        }
    }
    Ok(group)
}
