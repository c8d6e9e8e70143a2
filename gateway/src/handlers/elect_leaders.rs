//! ElectLeaders (key 43), versions 0 to 2. v1 adds the election type.
//!
//! The partitions of a shard (one shared journal) change their leader only together, so every
//! existing partition gets `ELECTION_NOT_NEEDED (84)`. A request without a partition list gets an
//! empty response.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: &ElectLeadersRequest,
) -> Staged<AnyResponse> {
    let mut response = ElectLeadersResponse::default();
    if ![PREFERRED, UNCLEAN].contains(&request.election_type) {
        response.error_code = ResponseError::InvalidRequest.code();
    }
    for topic in request.topic_partitions.iter().flatten() {
        let mut topic_result = ReplicaElectionResult::default();
        topic_result.topic = topic.topic.clone();
        let results = topic.partitions.iter();
        topic_result.partition_result = results
            .map(|index| {
                let (code, reason) = outcome(broker, request.election_type, &topic.topic, *index);
                let mut result = PartitionResult::default();
                result.partition_id = *index;
                result.error_code = code.code();
                result.error_message = Some(StrBytes::from_static_str(reason));
                result
            })
            .collect();
        response.replica_election_results.push(topic_result);
    }
    Staged::Now(AnyResponse::ElectLeaders(Box::new(response)))
}

fn outcome(
    broker: &Broker,
    kind: i8,
    topic: &TopicName,
    index: i32,
) -> (ResponseError, &'static str) {
    if ![PREFERRED, UNCLEAN].contains(&kind) {
        return (ResponseError::InvalidRequest, "Unknown election type.");
    }
    let found = broker
        .topic_by_name(topic)
        .and_then(|topic| topic.partition(index));
    match found {
        None => (
            ResponseError::UnknownTopicOrPartition,
            "The topic or partition does not exist.",
        ),
        Some(_) => (
            ResponseError::ElectionNotNeeded,
            "Leader election is not needed: leadership moves only with the partition's shard.",
        ),
    }
}
