//! ConsumerGroupHeartbeat (key 68), versions 0 and 1. v1 adds regex subscriptions and
//! client-generated member IDs.
//!
//! The response is sent once the epoch and assignment in it are durable (INV-G3).

use std::sync::Arc;

use coordinator::machine::acl::Operation::Describe;
use coordinator::machine::acl::Resource::Topic;
use coordinator::machine::group::GroupError;
use coordinator::machine::group::consumer::{
    Assignor, ConsumerError, Heartbeat, HeartbeatReply, Partitions, ResolvedRegex, by_topic,
};
use coordinator::service::groups::PendingWrite;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot;

use super::join_group::client_host;
use super::shared::config_resource::Rejection;
use super::{error_code, shared_text, text};
use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::re2;

/// Maximum number of topic names in a subscription.
const NAMES_MAX: usize = 1 << 16;

pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> Staged<AnyResponse> {
    // The KIP-848 protocol is disabled while the feature `group.version` is 0.
    if !broker.has_consumer_groups() {
        let disabled = ConsumerGroupHeartbeatResponse::default();
        let disabled = disabled.with_error_code(error_code::NO_CONSUMER_PROTOCOL.code());
        return Staged::Now(AnyResponse::ConsumerGroupHeartbeat(Box::new(disabled)));
    }
    let (member_id, reply, pending) = match apply_heartbeat(broker, context, request).await {
        Ok(decided) => decided,
        Err(rejection) => return Staged::Now(response(Err(rejection))),
    };
    let (broker, group) = (broker.clone(), shared_text(&request.group_id));
    Staged::Later(Box::pin(async move {
        let mut outcome = pending.durable().await;
        if outcome.is_ok() && reply.assignment.is_some() {
            // Only a write checks that this broker is still the coordinator. This heartbeat may
            // have written nothing, and a replaced coordinator would return a stale assignment.
            outcome = broker.confirm_coordinator(&group).await;
        }
        response(
            outcome
                .map(|()| (member_id, reply))
                .map_err(|it| to_rejection(&it.into())),
        )
    }))
}

/// Returns the member ID, the reply, and the write to await before sending the reply.
async fn apply_heartbeat(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<(Arc<str>, HeartbeatReply, PendingWrite), Rejection> {
    if let Some(reason) = validation_error(request, context.version) {
        return Err(Rejection::new(ResponseError::InvalidRequest, reason));
    }
    let mut heartbeat = parse_heartbeat(broker, context, request)?;
    loop {
        match broker
            .groups()
            .consumer_heartbeat(&request.group_id, &heartbeat)
        {
            Ok((reply, pending)) => return Ok((heartbeat.member_id, reply, pending)),
            // The group needs the topics that match this regex; find them and retry.
            Err(ConsumerError::Unresolved(regex)) => {
                heartbeat.resolved = Some(resolve_regex(broker, context, regex).await?);
            }
            Err(error) => return Err(to_rejection(&error)),
        }
    }
}

fn validation_error(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let (epoch, names) = (request.member_epoch, &request.subscribed_topic_names);
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    // Epoch 0 joins the group, -1 leaves it, and -2 is a static member's temporary leave.
    Some(match epoch {
        _ if is_blank(&request.member_id) && (version >= 1 || epoch != 0) => {
            "MemberId must not be empty."
        }
        _ if is_blank(&request.group_id) => "GroupId must not be empty.",
        _ if request.instance_id.as_ref().is_some_and(is_blank) => "InstanceId must not be empty.",
        _ if request.rack_id.as_ref().is_some_and(is_blank) => "RackId must not be empty.",
        _ if names.as_ref().is_some_and(|it| it.len() > NAMES_MAX) => {
            "A subscription must not name more than 65536 topics."
        }
        0 if request.rebalance_timeout_ms == -1 => "A join must have RebalanceTimeoutMs.",
        0 if !owns_nothing => "A join must have an empty list of TopicPartitions.",
        0 if names.is_none() && request.subscribed_topic_regex.is_none() => {
            "A join must have SubscribedTopicNames or SubscribedTopicRegex."
        }
        -2 if request.instance_id.is_none() => "MemberEpoch -2 requires an InstanceId.",
        ..-2 => "MemberEpoch is invalid.",
        _ => return None,
    })
}

fn parse_heartbeat(
    broker: &Broker,
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<Heartbeat, Rejection> {
    let mut heartbeat = Heartbeat::default();
    if let Some(name) = &request.server_assignor {
        let allowed = &broker.groups().consumer_config().assignors;
        heartbeat.assignor = Assignor::named(name).filter(|it| allowed.contains(it));
        if heartbeat.assignor.is_none() {
            let names: Vec<_> = allowed.iter().map(|it| it.name()).collect();
            let (name, names) = (name.as_str(), names.join(", "));
            let reason = format!("The assignor {name:.100} is not supported. Use one of: {names}.");
            return Err(Rejection::new(ResponseError::UnsupportedAssignor, reason));
        }
    }
    heartbeat.member_id = match request.member_id.as_str() {
        "" => broker.env().uuid().to_string().into(),
        id => id.into(),
    };
    heartbeat.epoch = request.member_epoch;
    heartbeat.instance_id = request.instance_id.as_ref().map(shared_text);
    heartbeat.rack_id = request.rack_id.as_ref().map(shared_text);
    heartbeat.client_id = context.client_id.as_deref().unwrap_or_default().into();
    heartbeat.client_host = client_host(context);
    heartbeat.rebalance_timeout_ms = request.rebalance_timeout_ms.try_into().ok();
    let names = request.subscribed_topic_names.as_ref();
    heartbeat.names = names.map(|names| names.iter().map(|name| shared_text(name)).collect());
    heartbeat.regex = request.subscribed_topic_regex.as_ref().map(shared_text);
    heartbeat.owned = request.topic_partitions.as_ref().map(|topics| {
        let owned = topics.iter();
        (owned.flat_map(|it| it.partitions.iter().map(|number| (it.topic_id, *number)))).collect()
    });
    Ok(heartbeat)
}

/// Finds the topics that match the regex and that the client may describe. Matching can be slow, so
/// it runs on a separate thread.
async fn resolve_regex(
    broker: &Arc<Broker>,
    context: &RequestContext,
    regex: Arc<str>,
) -> Result<ResolvedRegex, Rejection> {
    let (groups, access) = (broker.groups().clone(), broker.access(context));
    let (done, resolved) = oneshot::channel();
    let task = async move {
        let matched = re2::compile(&regex).map(|compiled| {
            groups.resolve_regex(regex, |name| {
                compiled.is_match(name) && access.allows(Describe, Topic, name)
            })
        });
        drop(done.send(matched));
    };
    broker
        .env()
        .runtime
        .spawn_job("group-regex", Box::pin(task));
    let resolved = resolved.await;
    let resolved =
        resolved.map_err(|_| to_rejection(&GroupError::CoordinatorNotAvailable.into()))?;
    let reason = "SubscribedTopicRegex is not a valid RE2 pattern, or is too large.";
    resolved.ok_or_else(|| Rejection::new(ResponseError::InvalidRegularExpression, reason))
}

pub(super) fn to_rejection(error: &ConsumerError) -> Rejection {
    Rejection::new(error_code::consumer(error), error.to_string())
}

fn response(outcome: Result<(Arc<str>, HeartbeatReply), Rejection>) -> AnyResponse {
    let mut response = ConsumerGroupHeartbeatResponse::default();
    match outcome {
        Ok((member_id, reply)) => {
            response.member_id = Some(text(&member_id));
            response.member_epoch = reply.epoch;
            response.heartbeat_interval_ms = reply.interval_ms.try_into().unwrap_or(i32::MAX);
            response.assignment = reply.assignment.map(assignment);
        }
        Err(rejection) => {
            response.error_code = rejection.code.code();
            response.error_message = Some(StrBytes::from_string(rejection.message));
        }
    }
    AnyResponse::ConsumerGroupHeartbeat(Box::new(response))
}

fn assignment(partitions: Partitions) -> Assignment {
    let topics = by_topic(partitions).into_iter().map(|(id, numbers)| {
        TopicPartitions::default()
            .with_topic_id(id)
            .with_partitions(numbers)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
