//! Metadata (key 3), versions 0 to 13.
//!
//! From v1 a null topic list means all topics. v4 lets the client disable auto-creation. v8 adds
//! authorized operations for topics and, up to v10, for the cluster. v10 adds topic IDs. v12 adds
//! lookup by ID, which fails the whole request with `INVALID_REQUEST (42)` in older versions, and
//! returns a null name for an unknown ID. v13 adds a top-level error.
//!
//! Only topics requested by name are auto-created. A duplicate topic gets only one result.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::acl::Operation::Describe;
use coordinator::machine::acl::{CLUSTER, Resource};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::shared::operations;
use super::{build_within_budget, forward, stage_within_budget};
use crate::broker::{Broker, LeaderError, ListedTopic, Routing, TopicLookupError};
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::security::Access;

/// First version that can request a topic by ID, and whose responses may have a null name.
const BY_ID: i16 = 12;
/// First version whose clients know `LISTENER_NOT_FOUND (72)`.
const LISTENER_ERRORS: i16 = 6;
const DENIED: ResponseError = ResponseError::TopicAuthorizationFailed;

/// The parsed request.
#[derive(Debug, Clone)]
struct Query {
    version: i16,
    /// Without duplicates; `None` for all topics.
    topics: Option<Vec<MetadataRequestTopic>>,
    /// Index of the listener whose addresses are returned.
    listener: usize,
    /// Whether to return the client's authorized operations on the cluster.
    include_cluster_operations: bool,
    /// Whether to return the client's authorized operations on each topic.
    include_topic_operations: bool,
    /// Whether a missing topic is created.
    auto_create: bool,
    access: Access,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: MetadataRequest,
) -> Staged<AnyResponse> {
    let version = context.version;
    let may_create = version < 4 || request.allow_auto_topic_creation;
    // v0 has no null list: an empty one means all.
    let topics = request.topics;
    let topics = topics.filter(|topics| version > 0 || !topics.is_empty());
    let query = Query {
        version,
        topics: topics.map(deduplicate),
        listener: context.connection.listener,
        include_cluster_operations: request.include_cluster_authorized_operations,
        include_topic_operations: request.include_topic_authorized_operations,
        auto_create: may_create && broker.config().auto_create_topics,
        access: broker.access(context),
    };
    if version < BY_ID && query.topics.iter().flatten().any(is_by_id) {
        return Staged::Now(error_response(&query));
    }
    // Another broker may have just created a topic that this one has not seen yet.
    let may_be_stale = broker.cluster_link().is_some() && has_unknown_topic(broker, &query);
    if !may_be_stale && missing_names(broker, &query).is_empty() {
        // A large response waits for space in the response memory budget.
        return stage_within_budget(broker, context, move |broker| {
            build_response(broker, &query)
        });
    }
    let (broker, context) = (broker.clone(), context.clone());
    Staged::Later(Box::pin(async move {
        if may_be_stale {
            // Loads the controller's latest changes from the volume.
            forward::catch_up(&broker).await;
        }
        let missing = missing_names(&broker, &query);
        auto_create(&broker, &context, missing).await;
        build_within_budget(&broker, version, |broker| build_response(broker, &query)).await
    }))
}

async fn auto_create(broker: &Arc<Broker>, context: &RequestContext, names: Vec<StrBytes>) {
    // In a cluster, the controller creates the topics.
    if broker.cluster_link().is_some() && !names.is_empty() {
        return forward::auto_create(broker, context, names).await;
    }
    for name in names {
        if let Err(error) = broker.auto_create(&name).await {
            // Debug level, because every request for the topic repeats the failure.
            tracing::debug!(topic = name.as_str(), %error, "failed to auto-create topic");
        }
    }
}

fn has_unknown_topic(broker: &Broker, query: &Query) -> bool {
    query
        .topics
        .iter()
        .flatten()
        .any(|topic| match &topic.name {
            Some(name) if topic.topic_id.is_nil() => broker.listed_topic(name).is_err(),
            _ => broker.listed_topic_by_id(topic.topic_id).is_none(),
        })
}

/// Removes duplicate topics.
fn deduplicate(mut topics: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    let mut seen = BTreeSet::new();
    topics.retain(|topic| {
        let by_name = topic.topic_id.is_nil();
        let name = topic.name.clone().filter(|_| by_name);
        seen.insert((topic.topic_id, name))
    });
    topics
}

/// The missing topics that this request may auto-create.
fn missing_names(broker: &Broker, query: &Query) -> Vec<StrBytes> {
    if !query.auto_create {
        return Vec::new();
    }
    let (access, topics) = (&query.access, query.topics.iter().flatten());
    topics
        .filter(|topic| topic.topic_id.is_nil())
        .filter_map(|topic| topic.name.as_ref())
        .filter(|name| broker.find_topic(name).err() == Some(TopicLookupError::Unknown))
        .filter(|name| broker.valid_topic_name(name))
        .filter(|name| access.allows(Describe, Resource::Topic, name) && access.can_create(name))
        .map(|name| name.0.clone())
        .collect()
}

fn build_response(broker: &Broker, query: &Query) -> AnyResponse {
    let mut response = MetadataResponse::default();
    let routing = broker.routing();
    let brokers = routing.brokers(query.listener).into_iter();
    response.brokers.extend(brokers.map(|(id, host, port)| {
        let listed = MetadataResponseBroker::default().with_node_id(id);
        listed
            .with_host(host)
            .with_port(port)
            .with_rack(routing.rack(id))
    }));
    response.cluster_id = Some(broker.cluster_id());
    // The controller if it is live, or else another broker: any one accepts admin requests.
    response.controller_id = routing.admin_target(query.listener);
    response.cluster_authorized_operations = operations::OMITTED;
    if query.include_cluster_operations {
        response.cluster_authorized_operations =
            (query.access).operations(operations::CLUSTER, Resource::Cluster, CLUSTER);
    }
    response.topics = match &query.topics {
        None => {
            let topics = broker.listed_topics();
            let topics =
                topics.filter(|it| query.access.allows(Describe, Resource::Topic, &it.name()));
            topics.map(|it| describe(&routing, &it, query)).collect()
        }
        Some(topics) => {
            let topics = topics
                .iter()
                .map(|topic| topic_metadata(broker, &routing, topic, query));
            topics.collect()
        }
    };
    // Authorized operations are also returned for an unknown name, but not for an unknown ID.
    for topic in response
        .topics
        .iter_mut()
        .filter(|_| query.include_topic_operations)
    {
        let name = topic.name.as_ref().filter(|name| !name.is_empty());
        if let Some(name) = name.filter(|_| topic.error_code != DENIED.code()) {
            let allowed = (query.access).operations(operations::TOPIC, Resource::Topic, name);
            topic.topic_authorized_operations = allowed;
        }
    }
    AnyResponse::Metadata(Box::new(response.into()))
}

/// Whether the topic is requested by ID, which needs [`BY_ID`] or later.
fn is_by_id(topic: &MetadataRequestTopic) -> bool {
    topic.name.is_none() || !topic.topic_id.is_nil()
}

/// Fails every topic. As in Kafka, the response does not even list the brokers.
fn error_response(query: &Query) -> AnyResponse {
    let topics = query.topics.iter().flatten().map(|topic| {
        let name = topic.name.clone();
        topic_error(
            name,
            topic.topic_id,
            ResponseError::InvalidRequest,
            query.version,
        )
    });
    let mut response = MetadataResponse::default();
    response.topics = topics.collect();
    response.cluster_id = None;
    response.controller_id = BrokerId(-1);
    response.cluster_authorized_operations = operations::OMITTED;
    AnyResponse::Metadata(Box::new(response.into()))
}

fn topic_metadata(
    broker: &Broker,
    routing: &Routing<'_>,
    requested: &MetadataRequestTopic,
    query: &Query,
) -> MetadataResponseTopic {
    let (access, version) = (&query.access, query.version);
    let is_denied = |name: &str| !access.authorize(Describe, Resource::Topic, name);
    if !requested.topic_id.is_nil() {
        return match broker.listed_topic_by_id(requested.topic_id) {
            Some(topic) if is_denied(&topic.name()) => {
                topic_error(None, topic.id(), DENIED, version)
            }
            Some(topic) => describe(routing, &topic, query),
            None => topic_error(
                None,
                requested.topic_id,
                ResponseError::UnknownTopicId,
                version,
            ),
        };
    }
    let Some(name) = &requested.name else {
        return topic_error(None, Uuid::nil(), ResponseError::InvalidRequest, version);
    };
    let code = match broker.listed_topic(name) {
        _ if is_denied(name) => DENIED,
        Ok(topic) => return describe(routing, &topic, query),
        Err(TopicLookupError::Unknown) if query.auto_create && !access.authorize_create(name) => {
            DENIED
        }
        Err(_) if !broker.valid_topic_name(name) => ResponseError::InvalidTopicException,
        Err(reason) => error_code::no_topic_in_metadata(reason),
    };
    topic_error(Some(name.clone()), Uuid::nil(), code, version)
}

fn topic_error(
    name: Option<TopicName>,
    id: Uuid,
    code: ResponseError,
    version: i16,
) -> MetadataResponseTopic {
    let mut topic = MetadataResponseTopic::default();
    topic.error_code = code.code();
    // Versions without null names carry an empty one.
    topic.name = name.or_else(|| (version < BY_ID).then(TopicName::default));
    topic.topic_id = id;
    topic.topic_authorized_operations = operations::OMITTED;
    topic
}

fn describe(routing: &Routing<'_>, listed: &ListedTopic, query: &Query) -> MetadataResponseTopic {
    let mut topic = MetadataResponseTopic::default();
    topic.name = Some(TopicName(listed.name()));
    topic.topic_id = listed.id();
    topic.is_internal = listed.is_internal();
    topic.topic_authorized_operations = operations::OMITTED;
    for it in (0..).map_while(|n| routing.leadership(listed, n, query.listener)) {
        let mut partition = MetadataResponsePartition::default();
        partition.partition_index = it.index;
        partition.leader_id = BrokerId(-1);
        partition.replica_nodes.clone_from(&it.replicas);
        partition.isr_nodes.clone_from(&it.replicas);
        match it.error {
            None => (partition.leader_id, partition.leader_epoch) = (it.leader, it.epoch),
            Some(LeaderError::NoListener) => {
                partition.error_code = match query.version {
                    ..LISTENER_ERRORS => error_code::NO_LEADER.code(),
                    _ => ResponseError::ListenerNotFound.code(),
                };
                partition.leader_epoch = it.epoch;
                partition.offline_replicas = vec![it.leader];
            }
            Some(LeaderError::Offline) => {
                partition.error_code = error_code::NO_LEADER.code();
                partition.isr_nodes = Vec::new();
                partition.offline_replicas = it.replicas;
            }
        }
        topic.partitions.push(partition);
    }
    topic
}
