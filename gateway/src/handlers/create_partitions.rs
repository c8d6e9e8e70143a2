//! CreatePartitions (key 37), versions 0 to 3: increases a topic's partition count.
//!
//! The response is sent once the new partitions are durable and served. A manual assignment must
//! name live brokers, or those that `virtual.replicas` simulates, but does not affect placement. A
//! duplicate topic gets one result, `INVALID_REQUEST (42)`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

type Rejection = (ResponseError, String);

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: CreatePartitionsRequest,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    Staged::Later(Box::pin(async move {
        let mut occurrences = BTreeMap::new();
        for topic in &request.topics {
            *occurrences.entry(topic.name.clone()).or_insert(0_usize) += 1;
        }
        let mut response = CreatePartitionsResponse::default();
        for requested in &request.topics {
            let outcome = match occurrences.remove(&requested.name) {
                None => continue,
                Some(1) => grow(&broker, requested, request.validate_only).await,
                Some(_) => Err((
                    ResponseError::InvalidRequest,
                    "Duplicate topic name.".to_owned(),
                )),
            };
            let mut result = CreatePartitionsTopicResult::default();
            result.name = requested.name.clone();
            result.error_message = None;
            if let Err((code, message)) = outcome {
                result.error_code = code.code();
                result.error_message = Some(StrBytes::from_string(message));
            }
            response.results.push(result);
        }
        AnyResponse::CreatePartitions(Box::new(response))
    }))
}

async fn grow(
    broker: &Broker,
    requested: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), Rejection> {
    if broker.is_offsets_topic(&requested.name) {
        return Err((
            ResponseError::InvalidTopicException,
            offsets_topic::READ_ONLY.to_owned(),
        ));
    }
    let topic = broker.topic_by_name(&requested.name).ok_or_else(|| {
        let message = "This server does not host this topic-partition.".to_owned();
        (ResponseError::UnknownTopicOrPartition, message)
    })?;
    // A negative count is rejected like any count that is too low.
    let total = u32::try_from(requested.count).unwrap_or(0);
    let reject = |error| (error_code::topic(&error), error.to_string());
    // Validate only (`true`), so that an invalid count is reported before an invalid assignment.
    broker
        .add_partitions(topic.id, total, true)
        .await
        .map_err(reject)?;
    if let Some(assignments) = &requested.assignments {
        let current = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        check_assignments(broker, assignments, total.saturating_sub(current))?;
    }
    if validate_only {
        return Ok(());
    }
    broker
        .add_partitions(topic.id, total, false)
        .await
        .map_err(reject)
}

fn check_assignments(
    broker: &Broker,
    assignments: &[CreatePartitionsAssignment],
    added_count: u32,
) -> Result<(), Rejection> {
    let reject = |message: String| Err((ResponseError::InvalidReplicaAssignment, message));
    if u32::try_from(assignments.len()) != Ok(added_count) {
        let given = assignments.len();
        return reject(format!(
            "Attempted to add {added_count} partition(s), but {given} assignment(s) were specified."
        ));
    }
    let is_valid = assignments
        .iter()
        .all(|one| broker.routing().can_place(&one.broker_ids));
    if is_valid {
        return Ok(());
    }
    reject(broker.routing().placement_error())
}
