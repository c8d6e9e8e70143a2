//! StreamsGroupHeartbeat (key 88), versions 0 and 1.
//!
//! The response is sent once the epoch and tasks in it are durable (INV-G3). Missing internal
//! topics are created before it, with the client's permissions.

use std::sync::Arc;

use coordinator::machine::acl::{Operation, Resource};
use coordinator::machine::group::GroupError;
use coordinator::machine::group::consumer::ConsumerError;
use coordinator::machine::group::consumer::streams::{
    Hosted, InternalTopic, Numbers, Status, StreamsReply,
};
use coordinator::service::cluster::STREAMS_VERSION;
use gateway_formats::messages::{
    StreamsGroupHeartbeatRequest as Request, StreamsGroupHeartbeatResponse as Response,
    streams_group_heartbeat_response as wire,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{CreateTopicsRequest, UpdateFeaturesRequest};

use super::{check_enabled, request};
use crate::broker::Broker;
use crate::config::mirror::is_mirror_config;
use crate::handlers::consumer_group_heartbeat::to_rejection;
use crate::handlers::shared::config_resource::Rejection;
use crate::handlers::{call_admin, text};
use crate::protocol::api::{AnyRequest, AnyResponse, RequestContext, Staged};

/// Kafka's default of `group.streams.acceptable.recovery.lag`, which only warm-up tasks use.
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: Box<Request>,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    let context = context.clone();
    Staged::Later(Box::pin(async move {
        let response = respond(&broker, &context, &request).await;
        let response = response.unwrap_or_else(|it| Response {
            error_code: it.code.code(),
            error_message: Some(it.message.into()),
            ..Response::default()
        });
        AnyResponse::StreamsGroupHeartbeat(Box::new(response))
    }))
}

async fn respond(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &Request,
) -> Result<Response, Rejection> {
    check_enabled(broker)?;
    let group = request.group_id.as_str();
    let heartbeat = request::parse(context, request)?;
    let reject = |error: ConsumerError| match error {
        ConsumerError::Group(GroupError::GroupIdNotFound) => Rejection::new(
            ResponseError::GroupIdNotFound,
            "The group is missing or is not a streams group.",
        ),
        other => to_rejection(&other),
    };
    if request.member_epoch == 0 && !broker.has_finalized(STREAMS_VERSION) {
        finalize_feature(broker, context).await?;
    }
    let (reply, write) = (broker.groups().streams_heartbeat(group, &heartbeat)).map_err(reject)?;
    write.durable().await.map_err(|it| reject(it.into()))?;
    if request.shutdown_application {
        let client = &*heartbeat.member.client_id;
        tracing::warn!(
            group,
            client,
            "a member requested the shutdown of its application"
        );
    }
    if reply.tasks.is_some() {
        // As for consumer groups, a replaced coordinator must not return a stale assignment.
        let confirmed = broker.confirm_coordinator(group).await;
        confirmed.map_err(|it| reject(it.into()))?;
    }
    let rules = broker.groups().streams_rules(group);
    let mut response = Response {
        member_id: request.member_id.clone(),
        task_offset_interval_ms: rules.task_offset_interval_ms.cast_signed(),
        ..response(&reply)
    };
    for status in &reply.statuses {
        let mut detail = status.to_string();
        if let Status::MissingInternalTopics(topics) = status {
            if heartbeat.owned.iter().any(|it| !it.active.is_empty()) {
                tracing::warn!(group, "{detail}. They were in use, and are recreated empty");
            }
            match create_topics(broker, context, topics).await {
                // The next heartbeat gets the tasks.
                Ok(()) => response.heartbeat_interval_ms = response.heartbeat_interval_ms.min(500),
                Err(reason) => {
                    detail = format!("{detail}; {reason:.1000}");
                    response.heartbeat_interval_ms =
                        rules.timing.heartbeat_interval_ms.cast_signed();
                }
            }
        }
        response.status.get_or_insert_default().push(wire::Status {
            status_code: status_code(status),
            status_detail: detail.into(),
        });
    }
    Ok(response)
}

/// Records that the cluster uses streams groups, which keeps earlier releases out of it.
async fn finalize_feature(broker: &Arc<Broker>, context: &RequestContext) -> Result<(), Rejection> {
    let mut request = UpdateFeaturesRequest::default();
    let update = request
        .feature_updates
        .push_mut(FeatureUpdateKey::default());
    update.feature = STREAMS_VERSION.into();
    update.max_version_level = 1;
    call_admin(
        broker,
        context,
        AnyRequest::UpdateFeatures(request.into()),
        2,
    )
    .await;
    let reason = "The controller has not finalized streams.version yet.";
    let failed = || Rejection::new(ResponseError::CoordinatorLoadInProgress, reason);
    (broker.has_finalized(STREAMS_VERSION).then_some(())).ok_or_else(failed)?;
    check_enabled(broker)
}

/// Creates all the topics, or says why one of them is still missing.
async fn create_topics(
    broker: &Arc<Broker>,
    context: &RequestContext,
    topics: &[InternalTopic],
) -> Result<(), String> {
    let access = broker.access(context);
    let may_create_any = access.allows_on_cluster(Operation::Create);
    let mut request = CreateTopicsRequest::default();
    for topic in topics {
        let name = &topic.name;
        if !may_create_any && !access.authorize(Operation::Create, Resource::Topic, name) {
            return Err(format!("the client is not authorized to create {name}."));
        } else if let Some(key) = topic.configs.keys().find(|it| is_mirror_config(it)) {
            return Err(format!("{name} must not have the config {key}."));
        }
        let configs = topic.configs.iter().map(|(name, value)| {
            let config = CreatableTopicConfig::default().with_name(text(name));
            config.with_value(Some(text(value)))
        });
        let creatable = CreatableTopic::default()
            .with_name(text(name).into())
            .with_num_partitions(topic.partitions)
            .with_replication_factor(-1);
        request
            .topics
            .push(creatable.with_configs(configs.collect()));
    }
    let request = AnyRequest::CreateTopics(request.into());
    let Some(AnyResponse::CreateTopics(created)) = call_admin(broker, context, request, 4).await
    else {
        return Err("their creation did not finish.".to_owned());
    };
    // Another member may have been faster.
    let exists = [0, ResponseError::TopicAlreadyExists.code()];
    match created
        .topics
        .iter()
        .find(|it| !exists.contains(&it.error_code))
    {
        Some(failed) => Err(format!(
            "failed to create {}: {}",
            failed.name.0,
            failed.error_message.as_deref().unwrap_or_default()
        )),
        None => Ok(()),
    }
}

fn status_code(status: &Status) -> i8 {
    match status {
        Status::StaleTopology(_) => 0,
        Status::MissingSourceTopics(_) => 1,
        Status::IncorrectlyPartitioned(_) => 2,
        Status::MissingInternalTopics(_) => 3,
        Status::Shutdown => 4,
        Status::AssignmentDelayed => 5,
    }
}

fn response(reply: &StreamsReply) -> Response {
    let ids = |tasks: &Numbers| {
        let ids = tasks.iter().map(|(id, numbers)| wire::TaskIds {
            subtopology_id: text(id),
            partitions: numbers.clone(),
        });
        ids.collect()
    };
    let tasks = reply.tasks.as_ref();
    let endpoints = reply.endpoints.as_ref();
    Response {
        member_epoch: reply.epoch,
        heartbeat_interval_ms: reply.interval_ms.cast_signed(),
        acceptable_recovery_lag: ACCEPTABLE_RECOVERY_LAG,
        status: Some(Vec::new()),
        active_tasks: tasks.map(|it| ids(&it.active)),
        standby_tasks: tasks.map(|it| ids(&it.standby)),
        warmup_tasks: tasks.map(|_| Vec::new()),
        endpoint_information_epoch: reply.endpoint_epoch,
        partitions_by_user_endpoint: endpoints.map(|all| all.iter().map(hosted).collect()),
        ..Response::default()
    }
}

fn hosted(hosted: &Hosted) -> wire::EndpointToPartitions {
    let partitions = |topics: &Numbers| {
        let topics = topics.iter().map(|(name, numbers)| wire::TopicPartition {
            topic: text(name).into(),
            partitions: numbers.clone(),
        });
        topics.collect()
    };
    wire::EndpointToPartitions {
        user_endpoint: wire::Endpoint {
            host: text(&hosted.endpoint.host),
            port: hosted.endpoint.port,
        },
        active_partitions: partitions(&hosted.partitions.active),
        standby_partitions: partitions(&hosted.partitions.standby),
    }
}
