//! OffsetForLeaderEpoch (key 23), versions 2 to 4: the end offset of a leader epoch, which
//! consumers use to detect log truncation.

use std::sync::Arc;

use futures_util::StreamExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use super::shared::leadership;
use crate::broker::{Broker, OwnershipChecks};
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::partition::{EpochEnd, Partition};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    _context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    Staged::Later(Box::pin(async move {
        let (mut checks, mut lookups) = (OwnershipChecks::new(), Vec::new());
        for topic in request
            .topics
            .iter()
            .filter(|it| !broker.is_offsets_topic(&it.topic))
        {
            for requested in &topic.partitions {
                // A replaced leader's end offset is stale. `checks` caches the result by shard.
                let partition = leadership::confirmed_partition(
                    &broker,
                    &topic.topic,
                    requested.partition,
                    &mut checks,
                );
                lookups.push((partition.await, requested.clone()));
            }
        }
        let mut entries = broker.concurrently(
            lookups
                .into_iter()
                .map(|(partition, requested)| entry(partition, requested)),
        );
        let mut response = OffsetForLeaderEpochResponse::default();
        for topic in request.topics {
            let partitions = if broker.is_offsets_topic(&topic.topic) {
                topic
                    .partitions
                    .iter()
                    .map(|it| never_truncated(&broker, it))
                    .collect()
            } else {
                entries
                    .by_ref()
                    .take(topic.partitions.len())
                    .collect()
                    .await
            };
            response.topics.push(
                OffsetForLeaderTopicResult::default()
                    .with_topic(topic.topic)
                    .with_partitions(partitions),
            );
        }
        AnyResponse::OffsetForLeaderEpoch(Box::new(response))
    }))
}

/// The entry for a partition of `__consumer_offsets`.
fn never_truncated(broker: &Broker, requested: &OffsetForLeaderPartition) -> EpochEndOffset {
    let result = EpochEndOffset::default().with_partition(requested.partition);
    match offsets_topic::slot(broker, requested.partition) {
        Ok(_) => result
            .with_leader_epoch(requested.leader_epoch)
            .with_end_offset(broker.groups().offset_log_limit()),
        Err(code) => result.with_error_code(code.code()),
    }
}

async fn entry(
    partition: Result<Arc<Partition>, ResponseError>,
    requested: OffsetForLeaderPartition,
) -> EpochEndOffset {
    let found = async {
        let (partition, to_code) = (partition?, |error| error_code::read(&error));
        partition
            .check_leader_epoch(requested.current_leader_epoch)
            .map_err(to_code)?;
        partition
            .end_of_epoch(requested.leader_epoch)
            .await
            .map_err(to_code)
    };
    let mut result = EpochEndOffset::default().with_partition(requested.partition);
    let end = found.await.unwrap_or_else(|code| {
        result.error_code = code.code();
        EpochEnd::UNKNOWN
    });
    result
        .with_leader_epoch(end.epoch)
        .with_end_offset(end.end_offset)
}
