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

use super::shared::led;
use crate::broker::{Broker, Confirmed};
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
        let mut confirmed = Confirmed::new();
        for topic in request.topics {
            let mut answered = OffsetForLeaderTopicResult::default();
            for asked in &topic.partitions {
                let found = one(&broker, &mut confirmed, &topic.topic, asked).await;
                let mut result = EpochEndOffset::default();
                result.partition = asked.partition;
                let end = found.unwrap_or_else(|code| {
                    result.error_code = code.code();
                    EpochEnd::UNKNOWN
                });
                result.leader_epoch = end.epoch;
                result.end_offset = end.end_offset;
                answered.partitions.push(result);
            }
            answered.topic = topic.topic;
            response.topics.push(answered);
        }
        ApiResponse::OffsetForLeaderEpoch(Box::new(response))
    }))
}

async fn one(
    broker: &Broker,
    confirmed: &mut Confirmed,
    topic: &TopicName,
    asked: &OffsetForLeaderPartition,
) -> Result<EpochEnd, ResponseError> {
    let partition = led::partition(broker, topic, asked.partition, confirmed).await?;
    partition
        .check_leader_epoch(asked.current_leader_epoch)
        .map_err(|error| error_code::read(&error))?;
    let end = partition.end_of_epoch(asked.leader_epoch).await;
    end.map_err(|error| error_code::read(&error))
}
