//! OffsetDelete (key 47), version 0. The response is sent once the deletion is durable.
//!
//! An empty group ID gets `INVALID_GROUP_ID (24)`, an unknown group `GROUP_ID_NOT_FOUND (69)`, and
//! a group whose members are not consumers `NON_EMPTY_GROUP (68)`. A topic that a member subscribes
//! to gets `GROUP_SUBSCRIBED_TO_TOPIC (86)`.

use std::sync::Arc;

use coordinator::service::groups::TopicPartitions;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse, TopicName};

use super::{shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const UNKNOWN: ResponseError = ResponseError::UnknownTopicOrPartition;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: &OffsetDeleteRequest,
) -> Staged<AnyResponse> {
    let mut unknown = Vec::new();
    let mut known = Vec::new();
    for topic in &request.topics {
        let listed = broker.listed_topic(&topic.name);
        let exists = |index: &i32| listed.as_ref().is_ok_and(|it| it.has_partition(*index));
        let requested = topic
            .partitions
            .iter()
            .map(|requested| requested.partition_index);
        let (existing, missing): (Vec<i32>, Vec<i32>) = requested.partition(exists);
        let topic: Arc<str> = shared_text(&topic.name);
        for (list, partitions) in [(&mut known, existing), (&mut unknown, missing)] {
            if !partitions.is_empty() {
                let topic = Arc::clone(&topic);
                list.push(TopicPartitions { topic, partitions });
            }
        }
    }
    let mut results: Vec<OffsetDeleteResponseTopic> = unknown
        .iter()
        .map(|topic| entry(topic, UNKNOWN.code()))
        .collect();
    let (outcomes, write) = match broker.offsets().delete(&request.group_id, &known) {
        Ok(deleted) => deleted,
        Err(error) => {
            return Staged::Now(build_response(Vec::new(), error_code::group(error).code()));
        }
    };
    for (topic, outcome) in known.iter().zip(outcomes) {
        let code = outcome
            .err()
            .map_or(0, |error| error_code::group(error).code());
        results.push(entry(topic, code));
    }
    Staged::Later(Box::pin(async move {
        match write.durable().await {
            Ok(()) => build_response(results, 0),
            Err(error) => build_response(Vec::new(), error_code::group(error).code()),
        }
    }))
}

fn entry(topic: &TopicPartitions, code: i16) -> OffsetDeleteResponseTopic {
    let partitions = topic.partitions.iter().map(|index| {
        OffsetDeleteResponsePartition::default()
            .with_partition_index(*index)
            .with_error_code(code)
    });
    OffsetDeleteResponseTopic::default()
        .with_name(TopicName(text(&topic.topic)))
        .with_partitions(partitions.collect())
}

fn build_response(topics: Vec<OffsetDeleteResponseTopic>, code: i16) -> AnyResponse {
    let response = OffsetDeleteResponse::default()
        .with_error_code(code)
        .with_topics(topics);
    AnyResponse::OffsetDelete(Box::new(response))
}
