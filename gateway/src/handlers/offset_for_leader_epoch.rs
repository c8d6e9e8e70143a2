//! OffsetForLeaderEpoch (key 23), versions 2 to 4: the end offset of a leader epoch, which
//! consumers use to detect log truncation.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName,
};

use super::shared::leadership;
use crate::broker::{Broker, OwnershipChecks};
use crate::handlers::error_code;
use crate::partition::EpochEnd;
use crate::protocol::api::{ApiResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> Staged<ApiResponse> {
    let broker = broker.clone();
    Staged::Later(Box::pin(async move {
        let mut response = OffsetForLeaderEpochResponse::default();
        let mut checks = OwnershipChecks::new();
        for topic in request.topics {
            let mut topic_result = OffsetForLeaderTopicResult::default();
            for requested in &topic.partitions {
                let found = epoch_end(&broker, &mut checks, &topic.topic, requested).await;
                let mut result = EpochEndOffset::default();
                result.partition = requested.partition;
                let end = found.unwrap_or_else(|code| {
                    result.error_code = code.code();
                    EpochEnd::UNKNOWN
                });
                result.leader_epoch = end.epoch;
                result.end_offset = end.end_offset;
                topic_result.partitions.push(result);
            }
            topic_result.topic = topic.topic;
            response.topics.push(topic_result);
        }
        ApiResponse::OffsetForLeaderEpoch(Box::new(response))
    }))
}

/// Confirms on shared storage that this broker still leads, because a replaced leader's end offset
/// is stale. `checks` caches that confirmation for each shard.
async fn epoch_end(
    broker: &Broker,
    checks: &mut OwnershipChecks,
    topic: &TopicName,
    requested: &OffsetForLeaderPartition,
) -> Result<EpochEnd, ResponseError> {
    let partition =
        leadership::confirmed_partition(broker, topic, requested.partition, checks).await?;
    partition
        .check_leader_epoch(requested.current_leader_epoch)
        .map_err(|error| error_code::read(&error))?;
    let end = partition.end_of_epoch(requested.leader_epoch).await;
    end.map_err(|error| error_code::read(&error))
}
