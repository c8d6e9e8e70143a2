//! CreateTopics (key 19), versions 2 to 7. From v4, -1 selects the defaults. v5 returns the topic's
//! configs, and v7 its ID. A duplicate name gets one result, `INVALID_REQUEST (42)`.
//!
//! Differences from Kafka: any replication factor is accepted, and the response reports 1 (or
//! `virtual.replicas`). Configs are not returned for a request with more than 64 topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::StrBytes;

use super::describe_configs::effective_configs;
use super::describe_quorum::METADATA_TOPIC;
use super::shared::config_resource::Rejection;
use super::shared::mirror;
use crate::broker::{Broker, NewTopic, TopicError};
use crate::config::topic_config::keys::INTERNAL_KEYS;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// Above this many topics, the response omits configs, which would make it many times larger.
const TOPICS_WITH_CONFIGS_MAX: usize = 64;
/// The `ConfigSource` of a value that the topic sets.
const SET_ON_TOPIC: i8 = 1;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> Staged<AnyResponse> {
    let (broker, context) = (broker.clone(), context.clone());
    let with_configs = context.version >= 5 && request.topics.len() <= TOPICS_WITH_CONFIGS_MAX;
    Staged::Later(Box::pin(async move {
        let mut occurrences = BTreeMap::new();
        for topic in &request.topics {
            *occurrences.entry(topic.name.clone()).or_insert(0_usize) += 1;
        }
        let (mut response, mut valid) = (CreateTopicsResponse::default(), Vec::new());
        for topic in request.topics {
            let name = topic.name.clone();
            let outcome = match occurrences.remove(&name) {
                None => continue,
                Some(1) => prepare(&broker, &context, &topic, with_configs).map(|(new, result)| {
                    valid.extend((!request.validate_only).then_some((response.topics.len(), new)));
                    result
                }),
                Some(_) => Err(Rejection::new(
                    ResponseError::InvalidRequest,
                    "Duplicate topic name.",
                )),
            };
            let mut result = outcome.unwrap_or_else(rejected);
            result.name = name;
            response.topics.push(result);
        }
        let (indexes, new): (Vec<_>, _) = valid.into_iter().unzip();
        for (index, created) in indexes.into_iter().zip(broker.create_topics(new).await) {
            let result = &mut response.topics[index];
            match created {
                Ok(id) => result.topic_id = id,
                Err(error) => *result = rejected(rejection(&error)).with_name(result.name.clone()),
            }
        }
        AnyResponse::CreateTopics(Box::new(response))
    }))
}

fn rejected(rejection: Rejection) -> CreatableTopicResult {
    let mut result = CreatableTopicResult::default();
    result.error_code = rejection.code.code();
    result.error_message = Some(StrBytes::from_string(rejection.message));
    result.num_partitions = -1;
    result.replication_factor = -1;
    result.configs = Some(Vec::new());
    result
}

fn rejection(error: &TopicError) -> Rejection {
    Rejection::new(error_code::topic(error), error.to_string())
}

/// Checks a topic, and returns it with the result of its creation, except for the ID.
fn prepare(
    broker: &Arc<Broker>,
    context: &RequestContext,
    requested: &CreatableTopic,
    with_configs: bool,
) -> Result<(NewTopic, CreatableTopicResult), Rejection> {
    let reject = |error| rejection(&error);
    // Configs that make the topic a mirror of another cluster's topic need extra authorization.
    mirror::authorize_configs(
        broker,
        context,
        requested.configs.iter().map(|one| &one.name),
    )?;
    // In Kafka's order: the name, the configs, the partitions.
    match broker.check_topic_name(&requested.name) {
        Err(error @ TopicError::InvalidName(_)) if requested.name.as_str() == METADATA_TOPIC => {
            return Err(Rejection::new(
                ResponseError::InvalidRequest,
                error.to_string(),
            ));
        }
        checked => checked.map_err(reject)?,
    }
    let configs = configs(requested)?;
    broker.check_topic_configs(&configs).map_err(reject)?;
    let partitions = partitions(broker, requested)?;
    let mut effective = Vec::new();
    if with_configs {
        effective = effective_configs(broker, &configs);
        // As in DescribeConfigs, an internal config is returned only if it is set.
        let if_set = |name| Some((name, configs.get(name)?.clone(), SET_ON_TOPIC));
        effective.extend(INTERNAL_KEYS.iter().filter_map(|key| if_set(key.name)));
    }
    let topic = NewTopic {
        name: requested.name.to_string(),
        partitions,
        configs,
    };
    broker.check_topic(&topic).map_err(reject)?;
    let mut result = CreatableTopicResult::default();

    result.num_partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    result.replication_factor =
        i16::try_from(broker.routing().replication_factor()).unwrap_or(i16::MAX);
    // The crate's default is an empty message; Kafka sends none.
    result.error_message = None;
    result.configs = Some(effective.into_iter().map(config).collect());
    Ok((topic, result))
}

fn config((name, value, source): (&'static str, String, i8)) -> CreatableTopicConfigs {
    let mut config = CreatableTopicConfigs::default();
    config.name = StrBytes::from_static_str(name);
    config.value = Some(StrBytes::from_string(value));
    config.config_source = source;
    config
}

/// The configs by name. Null values are rejected; for a duplicate name, the last value wins.
fn configs(requested: &CreatableTopic) -> Result<BTreeMap<String, String>, Rejection> {
    let mut configs = BTreeMap::new();
    let mut null_keys = Vec::new();
    for config in &requested.configs {
        match &config.value {
            None => null_keys.push(config.name.as_str()),
            Some(value) => {
                configs.insert(config.name.to_string(), value.to_string());
            }
        }
    }
    if null_keys.is_empty() {
        return Ok(configs);
    }
    let names = null_keys.join(", ");
    let message = format!("Null value not supported for topic configs: {names}");
    Err(Rejection::new(ResponseError::InvalidConfig, message))
}

/// The partition count: explicit, the default, or that of a manual assignment.
fn partitions(broker: &Broker, requested: &CreatableTopic) -> Result<u32, Rejection> {
    if requested.assignments.is_empty() {
        return match requested.num_partitions {
            -1 => Ok(broker.config().num_partitions),
            n if n > 0 => Ok(n.unsigned_abs()),
            _ => Err(Rejection::new(
                ResponseError::InvalidPartitions,
                "Number of partitions was set to an invalid non-positive value.",
            )),
        };
    }
    if requested.num_partitions != -1 || requested.replication_factor != -1 {
        return Err(Rejection::new(
            ResponseError::InvalidRequest,
            "With a manual assignment, the partition count and replication factor must be -1.",
        ));
    }
    let mut indices: Vec<i32> = requested
        .assignments
        .iter()
        .map(|a| a.partition_index)
        .collect();
    indices.sort_unstable();
    let consecutive = indices
        .iter()
        .zip(0_i32..)
        .all(|(index, wanted)| *index == wanted);
    if !consecutive {
        return Err(Rejection::new(
            ResponseError::InvalidReplicaAssignment,
            "Partitions must be numbered consecutively, starting at 0.",
        ));
    }
    // The broker IDs are only validated. They do not affect where partitions are placed.
    let is_valid = requested
        .assignments
        .iter()
        .all(|a| broker.routing().can_place(&a.broker_ids));
    if !is_valid {
        return Err(Rejection::new(
            ResponseError::InvalidReplicaAssignment,
            broker.routing().placement_error(),
        ));
    }
    Ok(u32::try_from(indices.len()).unwrap_or(u32::MAX))
}
