//! ListOffsets (key 2), versions 1 to 10.
//!
//! v2 adds the isolation level, v4 leader epochs, v5 `OFFSET_NOT_AVAILABLE (78)`, v7 the max
//! timestamp query, v8 the earliest local offset, and v9 the latest tiered offset, which is -1
//! unless records are archived.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::group::offsets::OffsetLog;
use futures_util::StreamExt as _;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};

use super::shared::leadership;
use crate::broker::{Broker, OwnershipChecks};
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::partition::{Isolation, ListedOffset, Partition};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const MAX_TIMESTAMP: i64 = -3;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    let version = context.version;
    Staged::Later(Box::pin(async move {
        let isolation = Isolation::from_wire(request.isolation_level);
        let mut seen = BTreeSet::new();
        let mut duplicates = BTreeSet::new();
        for topic in &request.topics {
            for partition in &topic.partitions {
                if !seen.insert((topic.name.clone(), partition.partition_index)) {
                    duplicates.insert((topic.name.clone(), partition.partition_index));
                }
            }
        }
        let (mut checks, mut lookups) = (OwnershipChecks::new(), Vec::new());
        for topic in &request.topics {
            for requested in &topic.partitions {
                let index = requested.partition_index;
                let lookup = if duplicates.contains(&(topic.name.clone(), index)) {
                    Err(ResponseError::InvalidRequest)
                } else if broker.is_offsets_topic(&topic.name) {
                    of_offsets_topic(&broker, requested).await.map(Lookup::Done)
                } else {
                    let found =
                        find_partition(&broker, &mut checks, &topic.name, requested, version);
                    found.await.map(|it| Lookup::In(it, requested.timestamp))
                };
                lookups.push((index, lookup));
            }
        }
        let mut entries =
            broker.concurrently(lookups.into_iter().map(|(index, lookup)| async move {
                let outcome = match lookup {
                    Ok(Lookup::In(partition, timestamp)) => {
                        offset_for_timestamp(&partition, timestamp, isolation, version).await
                    }
                    Ok(Lookup::Done(listed)) => Ok(listed),
                    Err(code) => Err(code),
                };
                entry(index, outcome, version)
            }));
        let mut response = ListOffsetsResponse::default();
        for topic in request.topics {
            let partitions = entries
                .by_ref()
                .take(topic.partitions.len())
                .collect()
                .await;
            response.topics.push(
                ListOffsetsTopicResponse::default()
                    .with_name(topic.name)
                    .with_partitions(partitions),
            );
        }
        AnyResponse::ListOffsets(Box::new(response))
    }))
}

enum Lookup {
    /// The partition and the timestamp to look up.
    In(Arc<Partition>, i64),
    Done(ListedOffset),
}

/// Its records have no leader epoch, so clients do not look for a truncation.
async fn of_offsets_topic(
    broker: &Broker,
    requested: &ListOffsetsPartition,
) -> Result<ListedOffset, ResponseError> {
    offsets_topic::confirm(broker, requested.partition_index).await?;
    let at = |offset, timestamp| ListedOffset {
        offset,
        timestamp,
        leader_epoch: -1,
    };
    let find = |log: &OffsetLog| {
        let mut records = log.read(0).map(|(offset, it)| at(offset, it.timestamp_ms));
        match requested.timestamp {
            LATEST => Some(at(log.end(), -1)),
            EARLIEST | EARLIEST_LOCAL => Some(at(0, -1)),
            MAX_TIMESTAMP => records.max_by_key(|it| it.timestamp),
            // Without a result for every partition, Kafbat UI walks through the gap from 0 on.
            0 if log.end() == 0 => Some(at(0, 0)),
            from @ 0.. => records.find(|it| it.timestamp >= from),
            _ => None,
        }
    };
    let found = offsets_topic::read(broker, requested.partition_index, find).await?;
    Ok(found.unwrap_or(ListedOffset::NONE))
}

async fn find_partition(
    broker: &Broker,
    checks: &mut OwnershipChecks,
    topic: &TopicName,
    requested: &ListOffsetsPartition,
    version: i16,
) -> Result<Arc<Partition>, ResponseError> {
    // A replaced leader's offsets would be stale, so confirm leadership on shared storage. `checks`
    // caches the confirmations for this request.
    let partition =
        leadership::confirmed_partition(broker, topic, requested.partition_index, checks).await?;
    let epoch = if version >= 4 {
        requested.current_leader_epoch
    } else {
        -1
    };
    partition
        .check_leader_epoch(epoch)
        .map_err(|error| error_code::read(&error))?;
    Ok(partition)
}

async fn offset_for_timestamp(
    partition: &Partition,
    timestamp: i64,
    isolation: Isolation,
    version: i16,
) -> Result<ListedOffset, ResponseError> {
    let to_code = |error| error_code::read(&error);
    match timestamp {
        LATEST => Ok(partition.latest(isolation)),
        EARLIEST => partition.earliest().await.map_err(to_code),
        MAX_TIMESTAMP if version >= 7 => partition.max_timestamp(isolation).await.map_err(to_code),
        EARLIEST_LOCAL if version >= 8 => match partition.archived_end() {
            Some(offset) => Ok(partition.with_epoch(offset).await),
            None => partition.earliest().await.map_err(to_code),
        },
        LATEST_TIERED if version >= 9 => Ok(match partition.archived_end() {
            Some(end) => partition.with_epoch(end - 1).await,
            None => ListedOffset::NONE,
        }),
        at if at >= 0 => partition
            .offset_for_timestamp(at, isolation)
            .await
            .map_err(to_code),
        _ => Err(ResponseError::UnsupportedVersion),
    }
}

fn entry(
    index: i32,
    outcome: Result<ListedOffset, ResponseError>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let mut response = ListOffsetsPartitionResponse::default();
    response.partition_index = index;
    match outcome {
        Ok(listed) => {
            response.offset = listed.offset;
            response.timestamp = listed.timestamp;
            response.leader_epoch = if version >= 4 {
                listed.leader_epoch
            } else {
                -1
            };
        }
        Err(code) => {
            response.error_code = code.code();
            response.offset = -1;
            response.timestamp = -1;
            response.leader_epoch = -1;
        }
    }
    response
}
