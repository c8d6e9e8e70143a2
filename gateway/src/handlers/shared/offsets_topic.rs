//! Reads a partition of `__consumer_offsets`, and keeps other requests away from that topic.

use std::sync::Arc;

use coordinator::machine::group::offsets::OffsetLog;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::broker::{Broker, HostedTopic, ListedTopic};
use crate::handlers::error_code;

/// The message for an attempt to change it.
pub(crate) const READ_ONLY: &str = "__consumer_offsets is a read-only view of the groups' offsets.";

fn stored(topic: ListedTopic) -> Result<Arc<HostedTopic>, ResponseError> {
    match topic {
        ListedTopic::Stored(topic) => Ok(topic),
        // Clients would retry if it were unknown, because Metadata lists it.
        ListedTopic::Offsets(_) => Err(ResponseError::InvalidTopicException),
    }
}

/// Finds a topic for a request that changes it.
pub(crate) fn to_change(
    broker: &Broker,
    name: &StrBytes,
) -> Result<Arc<HostedTopic>, ResponseError> {
    stored(broker.listed_topic(name).map_err(error_code::no_topic)?)
}

pub(crate) fn to_change_by_id(
    broker: &Broker,
    id: Uuid,
) -> Result<Arc<HostedTopic>, ResponseError> {
    stored(
        broker
            .listed_topic_by_id(id)
            .ok_or(ResponseError::UnknownTopicId)?,
    )
}

/// The group slot that a partition shows.
pub(crate) fn slot(broker: &Broker, partition: i32) -> Result<u32, ResponseError> {
    let topic = broker
        .offsets_topic()
        .filter(|it| it.has_partition(partition));
    (topic.map(|_| partition.cast_unsigned())).ok_or(ResponseError::UnknownTopicOrPartition)
}

/// Checks on the volume that this broker still leads a partition (INV-V2).
pub(crate) async fn confirm(broker: &Broker, partition: i32) -> Result<(), ResponseError> {
    let confirmed = broker.confirm_group_slot(slot(broker, partition)?).await;
    confirmed.map_err(|_| ResponseError::NotLeaderOrFollower)
}

/// Fails with the one retriable error that every client knows, also while groups are loading.
pub(crate) async fn read<R>(
    broker: &Broker,
    partition: i32,
    read: impl FnOnce(&OffsetLog) -> R,
) -> Result<R, ResponseError> {
    // The first read of a partition visits every group.
    tokio::task::consume_budget().await;
    let found = broker
        .groups()
        .read_offset_log(slot(broker, partition)?, read);
    found.map_err(|_| ResponseError::NotLeaderOrFollower)
}
