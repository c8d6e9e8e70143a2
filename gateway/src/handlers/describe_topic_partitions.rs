//! DescribeTopicPartitions (key 75), version 0: paginated topic metadata, sorted by name.
//!
//! A page holds the requested number of partitions, at most `max.request.partition.size.limit`.
//! The response's cursor marks the start of the next page.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::acl::Operation::Describe;
use coordinator::machine::acl::Resource::Topic;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_request::Cursor as RequestCursor;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::shared::operations;
use super::stage_within_budget;
use crate::broker::{Broker, LeaderError, ListedTopic};
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::security::Access;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> Staged<AnyResponse> {
    let (access, listener) = (broker.access(context), context.connection.listener);
    // A large response is dropped, and built again once the memory budget has space for it.
    stage_within_budget(broker, context, move |broker| {
        let response = match plan(broker, &request) {
            Ok(plan) => page(broker, &plan, &access, listener),
            Err(code) => error_response(&request, code),
        };
        AnyResponse::DescribeTopicPartitions(Box::new(response.into()))
    })
}

/// The range of topics and partitions for one page.
struct PagePlan {
    /// Names from the cursor on, in order.
    names: BTreeSet<StrBytes>,
    /// Topic and partition that the page begins with.
    from: Option<(StrBytes, usize)>,
    /// Maximum partitions per page, at least 1.
    limit: usize,
    /// Whether all topics were requested. If so, missing and unauthorized topics are skipped.
    all_topics: bool,
}

fn plan(
    broker: &Broker,
    request: &DescribeTopicPartitionsRequest,
) -> Result<PagePlan, ResponseError> {
    let all_topics = request.topics.is_empty();
    let names = if all_topics {
        broker.listed_topics().map(|it| it.name()).collect()
    } else {
        request
            .topics
            .iter()
            .map(|topic| topic.name.0.clone())
            .collect()
    };
    let from = request.cursor.as_ref().map(start).transpose()?;
    let mut names: BTreeSet<StrBytes> = names;
    if let Some((first, _)) = &from {
        if !all_topics && !names.contains(first) {
            return Err(ResponseError::InvalidRequest);
        }
        names = names.split_off(first);
    }
    let page_max = broker
        .config()
        .settings
        .number("max.request.partition.size.limit");
    let limit = request
        .response_partition_limit
        .min(page_max.unwrap_or(1))
        .max(1);
    Ok(PagePlan {
        names,
        from,
        limit: usize::try_from(limit).unwrap_or(1),
        all_topics,
    })
}

fn start(cursor: &RequestCursor) -> Result<(StrBytes, usize), ResponseError> {
    let partition =
        usize::try_from(cursor.partition_index).map_err(|_| ResponseError::InvalidRequest)?;
    Ok((cursor.topic_name.0.clone(), partition))
}

/// The response to an invalid cursor. There is no top-level error code, so each topic gets it.
fn error_response(
    request: &DescribeTopicPartitionsRequest,
    code: ResponseError,
) -> DescribeTopicPartitionsResponse {
    let mut response = DescribeTopicPartitionsResponse::default();
    response.next_cursor = None;
    let topics = request.topics.iter();
    response.topics = topics
        .map(|topic| topic_error(topic.name.0.clone(), code))
        .collect();
    response
}

fn page(
    broker: &Broker,
    plan: &PagePlan,
    access: &Access,
    listener: usize,
) -> DescribeTopicPartitionsResponse {
    let mut response = DescribeTopicPartitionsResponse::default();
    response.next_cursor = None;
    let mut remaining = plan.limit;
    let is_shown = |name: &&StrBytes| !plan.all_topics || access.allows(Describe, Topic, name);
    for name in plan.names.iter().filter(is_shown) {
        if remaining == 0 {
            response.next_cursor = Some(cursor(name, 0));
            break;
        }
        if !access.authorize(Describe, Topic, name) {
            let denied = ResponseError::TopicAuthorizationFailed;
            response.topics.push(topic_error(name.clone(), denied));
            continue;
        }
        let Ok(topic) = broker.listed_topic(name) else {
            if !plan.all_topics {
                response.topics.push(unknown(broker, name));
            }
            continue;
        };
        let from = match &plan.from {
            Some((first, partition)) if first == name => *partition,
            _ => 0,
        };
        let described = describe(broker, &topic, from, remaining, listener);
        let next = from + described.partitions.len();
        remaining -= described.partitions.len();
        response.topics.push(described);
        if next < topic.partitions() {
            response.next_cursor = Some(cursor(name, next));
            break;
        }
    }
    for topic in &mut response.topics {
        let name = topic.name.as_ref().map_or("", |name| name);
        topic.topic_authorized_operations = access.operations(operations::TOPIC, Topic, name);
    }
    response
}

fn cursor(name: &StrBytes, partition: usize) -> Cursor {
    let mut cursor = Cursor::default();
    cursor.topic_name = TopicName(name.clone());
    cursor.partition_index = i32::try_from(partition).unwrap_or(i32::MAX);
    cursor
}

/// The entry for a topic that was not found. A corrupt topic gets `LEADER_NOT_AVAILABLE (5)`.
fn unknown(broker: &Broker, name: &StrBytes) -> DescribeTopicPartitionsResponseTopic {
    let code = if broker.valid_topic_name(name) {
        broker
            .find_topic(name)
            .map_or_else(error_code::no_topic_in_metadata, |_| {
                ResponseError::UnknownTopicOrPartition
            })
    } else {
        ResponseError::InvalidTopicException
    };
    topic_error(name.clone(), code)
}

fn topic_error(name: StrBytes, code: ResponseError) -> DescribeTopicPartitionsResponseTopic {
    let mut topic = DescribeTopicPartitionsResponseTopic::default();
    topic.error_code = code.code();
    topic.name = Some(TopicName(name));
    topic.topic_authorized_operations = operations::TOPIC;
    topic
}

fn describe(
    broker: &Broker,
    listed: &ListedTopic,
    from: usize,
    limit: usize,
    listener: usize,
) -> DescribeTopicPartitionsResponseTopic {
    let mut topic = DescribeTopicPartitionsResponseTopic::default();
    topic.name = Some(TopicName(listed.name()));
    topic.topic_id = listed.id();
    topic.is_internal = listed.is_internal();
    let routing = broker.routing();
    for it in (from..)
        .map_while(|n| routing.leadership(listed, n, listener))
        .take(limit)
    {
        let mut partition = DescribeTopicPartitionsResponsePartition::default();
        partition.partition_index = it.index;
        partition.leader_id = BrokerId(-1);
        partition.replica_nodes.clone_from(&it.replicas);
        partition.isr_nodes.clone_from(&it.replicas);
        // No replica can lag, so there are no eligible leader replicas outside the ISR.
        partition.eligible_leader_replicas = Some(Vec::new());
        partition.last_known_elr = Some(Vec::new());
        match it.error {
            None => (partition.leader_id, partition.leader_epoch) = (it.leader, it.epoch),
            Some(LeaderError::NoListener) => {
                // As in Kafka, this API returns no error code for it.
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
