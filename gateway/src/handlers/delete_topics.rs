//! DeleteTopics (key 20), versions 1 to 6. v5 adds error messages, and v6 deletion by ID.
//!
//! The response is sent once the deletion is durably recorded; disk space is reclaimed later. A
//! topic that appears twice, even once by name and once by ID, gets `INVALID_REQUEST (42)`. If
//! `delete.topic.enable` is false, every topic gets `TOPIC_DELETION_DISABLED (73)`, or
//! `INVALID_REQUEST (42)` before v3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// A topic by name or by id.
type TopicRef = (Option<TopicName>, Uuid);

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> Staged<AnyResponse> {
    let (broker, version) = (broker.clone(), context.version);
    let supports_ids = version >= 6;
    Staged::Later(Box::pin(async move {
        let requested: Vec<TopicRef> = if supports_ids {
            request
                .topics
                .into_iter()
                .map(|topic| (topic.name, topic.topic_id))
                .collect()
        } else {
            request
                .topic_names
                .into_iter()
                .map(|name| (Some(name), Uuid::nil()))
                .collect()
        };
        let mut response = DeleteTopicsResponse::default();
        let requested = deduplicate(requested);
        if !broker.config().delete_topics {
            let disabled = requested
                .into_iter()
                .map(|(topic_ref, _)| disabled(topic_ref, version));
            response.responses = disabled.collect();
            return AnyResponse::DeleteTopics(Box::new(response));
        }
        let duplicates = name_and_id_duplicates(&broker, &requested);
        for ((name, id), occurrences) in requested {
            let result = match duplicates.get(&(name.clone(), id)) {
                _ if occurrences > 1 => rejected(name, id, "Duplicate topic name or id."),
                Some(Duplicate::Name(id)) => {
                    rejected(name, *id, "Topic specified by both name and id.")
                }
                // The entry with the topic's name gets the result.
                Some(Duplicate::Id) => continue,
                None => delete_topic(&broker, name, id).await,
            };
            response.responses.push(result);
        }
        AnyResponse::DeleteTopics(Box::new(response))
    }))
}

/// One of the two entries of a topic that is requested both by name and by ID.
enum Duplicate {
    /// The entry with the name; holds the topic's ID.
    Name(Uuid),
    /// The entry with the ID.
    Id,
}

fn name_and_id_duplicates(
    broker: &Broker,
    requested: &[(TopicRef, usize)],
) -> BTreeMap<TopicRef, Duplicate> {
    let ids = requested
        .iter()
        .filter(|((name, id), _)| name.is_none() && !id.is_nil());
    let ids: BTreeSet<Uuid> = ids.map(|((_, id), _)| *id).collect();
    let mut duplicates = BTreeMap::new();
    if ids.is_empty() {
        return duplicates;
    }
    for ((name, id), occurrences) in requested {
        let (Some(topic_name), true, 1) = (name, id.is_nil(), occurrences) else {
            continue;
        };
        let found = broker.find_topic(topic_name).ok().map(|topic| topic.id);
        if let Some(found) = found.filter(|found| ids.contains(found)) {
            duplicates.insert((name.clone(), *id), Duplicate::Name(found));
            duplicates.insert((None, found), Duplicate::Id);
        }
    }
    duplicates
}

/// The result while topic deletion is disabled.
fn disabled((name, id): TopicRef, version: i16) -> DeletableTopicResult {
    let mut result = DeletableTopicResult::default();
    result.name = name;
    result.topic_id = id;
    let code = if version >= 3 {
        ResponseError::TopicDeletionDisabled
    } else {
        ResponseError::InvalidRequest
    };
    result.error_code = code.code();
    result.error_message = None;
    result
}

/// The distinct entries in request order, each with its number of occurrences.
fn deduplicate(requested: Vec<TopicRef>) -> Vec<(TopicRef, usize)> {
    let mut occurrences = BTreeMap::new();
    for topic_ref in &requested {
        *occurrences.entry(topic_ref.clone()).or_insert(0_usize) += 1;
    }
    let first_occurrence = |topic_ref: TopicRef| {
        occurrences
            .remove(&topic_ref)
            .map(|occurrences| (topic_ref, occurrences))
    };
    requested.into_iter().filter_map(first_occurrence).collect()
}

/// The result for a duplicate topic. As in Kafka, it gets one result and is not deleted.
fn rejected(name: Option<TopicName>, id: Uuid, reason: &'static str) -> DeletableTopicResult {
    let mut result = DeletableTopicResult::default();
    result.name = name;
    result.topic_id = id;
    result.error_code = ResponseError::InvalidRequest.code();
    result.error_message = Some(StrBytes::from_static_str(reason));
    result
}

async fn delete_topic(
    broker: &Arc<Broker>,
    name: Option<TopicName>,
    id: Uuid,
) -> DeletableTopicResult {
    let mut result = DeletableTopicResult::default();
    result.topic_id = id;
    let found = match (&name, id.is_nil()) {
        (Some(name), true) => offsets_topic::to_change(broker, name),
        (None, false) => offsets_topic::to_change_by_id(broker, id),
        _ => Err(ResponseError::InvalidRequest),
    };
    result.name = name;
    let outcome = match found {
        Ok(topic) => {
            result.name = Some(TopicName(topic.name.clone()));
            result.topic_id = topic.id;
            broker
                .delete_topic(topic.id)
                .await
                .map_err(|error| error_code::topic(&error))
        }
        Err(code) => Err(code),
    };
    if let Err(code) = outcome {
        result.error_code = code.code();
        result.error_message = Some(match code {
            ResponseError::InvalidTopicException => offsets_topic::READ_ONLY.into(),
            _ => code.to_string().into(),
        });
    }
    result
}
