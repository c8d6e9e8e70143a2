//! AlterPartitionReassignments (key 45), versions 0 and 1.
//!
//! A single partition cannot be moved, because it shares a journal (a shard) with others. A valid
//! replica list that includes its leader is accepted and changes nothing; any other gets
//! `INVALID_REPLICA_ASSIGNMENT (39)`. A cancellation always gets `NO_REASSIGNMENT_IN_PROGRESS
//! (85)`. From v1, a request can forbid a list whose length is not the reported replication factor.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::protocol::api::{ApiResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
) -> Staged<ApiResponse> {
    let mut response = AlterPartitionReassignmentsResponse::default();
    response.allow_replication_factor_change = request.allow_replication_factor_change;
    response.error_message = None;
    for topic in &request.topics {
        let mut topic_response = ReassignableTopicResponse::default();
        topic_response.name = topic.name.clone();
        for reassignment in &topic.partitions {
            let mut result = ReassignablePartitionResponse::default();
            result.partition_index = reassignment.partition_index;
            result.error_message = None;
            let may_resize = request.allow_replication_factor_change;
            let checked = check_reassignment(broker, &topic.name, reassignment, may_resize);
            if let Err((code, reason)) = checked {
                result.error_code = code.code();
                result.error_message = Some(StrBytes::from_string(reason));
            }
            topic_response.partitions.push(result);
        }
        response.responses.push(topic_response);
    }
    Staged::Now(ApiResponse::AlterPartitionReassignments(Box::new(response)))
}

fn check_reassignment(
    broker: &Broker,
    topic: &TopicName,
    reassignment: &ReassignablePartition,
    may_resize: bool,
) -> Result<(), (ResponseError, String)> {
    let found = broker
        .topic_by_name(topic)
        .and_then(|topic| topic.any_partition(reassignment.partition_index).cloned());
    let Some(partition) = found else {
        let reason = "The topic or partition does not exist.".to_owned();
        return Err((ResponseError::UnknownTopicOrPartition, reason));
    };
    let routing = broker.routing();
    let (leader, _) = routing.leader(&partition);
    let factor = routing.replication_factor();
    match reassignment.replicas.as_deref() {
        None => {
            let reason = "No partition reassignment is in progress.".to_owned();
            Err((ResponseError::NoReassignmentInProgress, reason))
        }
        // `can_place` only validates the list: distinct, known brokers, at least one of them live.
        Some(ids) if !routing.can_place(ids) => Err((
            ResponseError::InvalidReplicaAssignment,
            routing.placement_error(),
        )),
        Some(ids) if !may_resize && ids.len() != factor => {
            let requested = ids.len();
            let reason = format!("The replication factor is changed from {factor} to {requested}");
            Err((ResponseError::InvalidReplicationFactor, reason))
        }
        Some(ids) if ids.contains(&leader) => Ok(()),
        Some(_) => {
            let reason = "Partitions move only with their shard, and cannot be reassigned.";
            Err((ResponseError::InvalidReplicaAssignment, reason.to_owned()))
        }
    }
}
