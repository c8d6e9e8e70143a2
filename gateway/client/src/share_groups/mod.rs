//! Describes share groups (KIP-932), and reads, sets and deletes their start offsets.

mod codec;

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::share_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, ShareGroupDescribeRequest,
    delete_share_group_offsets_request as delete_request,
    describe_share_group_offsets_request as describe_request,
};

use self::codec::OffsetsRequest;
use super::error::{ClientError, check, check_with_message};
use super::groups::{GROUP_ID_NOT_FOUND, UNSUPPORTED_VERSION};
use super::remote::PerPartition;
use super::topics::{PartitionId, omitted_error, str_bytes};
use super::{Client, CoordinatorKey};

/// The group type and protocol type of a share group.
pub const SHARE: &str = "share";

/// A share group's position in one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// Every earlier record is finished. While it is `None`, `share.auto.offset.reset` applies.
    pub start: Option<i64>,
    pub leader_epoch: Option<i32>,
    /// Unfinished offsets up to the end of the log; `None` if the broker does not report it.
    pub lag: Option<i64>,
}

/// `None` if the group is missing or has another type, or if the cluster has no share groups.
pub async fn describe(
    client: &mut Client,
    group: &str,
) -> Result<Option<DescribedGroup>, ClientError> {
    let key = CoordinatorKey::Group(group);
    let (_, coordinator) = client.coordinator(key).await?;
    if !client
        .supports::<ShareGroupDescribeRequest>(Some(&coordinator), 1)
        .await?
    {
        return Ok(None);
    }
    let response = client.call_coordinator(
        key,
        |_| ShareGroupDescribeRequest::default().with_group_ids(vec![str_bytes(group).into()]),
        |response| response.groups.first().map_or(0, |it| it.error_code),
    );
    let mut groups = response.await?.groups.into_iter();
    let found =
        groups.find(|it| !matches!(it.error_code, GROUP_ID_NOT_FOUND | UNSUPPORTED_VERSION));
    check(found.as_ref().map_or(0, |it| it.error_code), || {
        format!("group {group}")
    })?;
    Ok(found)
}

/// The group's position in each partition that it has used. A missing group has none.
pub async fn offsets(
    client: &mut Client,
    group: &str,
) -> Result<PerPartition<ShareOffset>, ClientError> {
    let entry = describe_request::DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(str_bytes(group).into())
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![entry]);
    let (key, build) = (CoordinatorKey::Group(group), |_| {
        OffsetsRequest(request.clone())
    });
    let response = client
        .call_coordinator(key, build, |it| it.error_code)
        .await?;
    let context = || format!("start offsets of group {group}");
    if response.error_code != GROUP_ID_NOT_FOUND {
        check(response.error_code, context)?;
    }
    let offsets = response.partitions.into_iter().map(|(tp, code, offset)| {
        let checked = check(code, || format!("{} on {tp}", context()));
        (tp, checked.map(|()| offset))
    });
    Ok(offsets.collect())
}

/// The request of [`alter_offsets`].
pub fn alter_request(
    group: &str,
    offsets: &BTreeMap<PartitionId, i64>,
) -> AlterShareGroupOffsetsRequest {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (PartitionId { topic, partition }, offset) in offsets {
        topics.entry(topic).or_default().push(
            AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(*partition)
                .with_start_offset(*offset),
        );
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(str_bytes(name).into())
            .with_partitions(partitions)
    });
    AlterShareGroupOffsetsRequest::default()
        .with_group_id(str_bytes(group).into())
        .with_topics(topics.collect())
}

/// Sets start offsets of a group without members, and creates a missing group. The broker discards
/// the states of those partitions' records. Returns the rejected partitions with their error codes.
pub async fn alter_offsets(
    client: &mut Client,
    group: &str,
    offsets: &BTreeMap<PartitionId, i64>,
) -> Result<BTreeMap<PartitionId, i16>, ClientError> {
    let (key, build) = (CoordinatorKey::Group(group), |_| {
        alter_request(group, offsets)
    });
    let response = client
        .call_coordinator(key, build, |it| it.error_code)
        .await?;
    let context = || format!("failed to set the start offsets of group {group}");
    check_with_message(
        response.error_code,
        response.error_message.as_ref(),
        context,
    )?;
    let mut codes = BTreeMap::new();
    for topic in &response.responses {
        for it in &topic.partitions {
            codes.insert(
                PartitionId::new(&topic.topic_name, it.partition_index),
                it.error_code,
            );
        }
    }
    if let Some(omitted) = offsets.keys().find(|tp| !codes.contains_key(*tp)) {
        return Err(omitted_error(omitted));
    }
    codes.retain(|_, code| *code != 0);
    Ok(codes)
}

/// Deletes the state of whole topics from a group without members. Returns each topic's error code.
pub async fn delete_offsets(
    client: &mut Client,
    group: &str,
    topics: &[String],
) -> Result<BTreeMap<String, i16>, ClientError> {
    let topics = topics.iter().map(|name| {
        delete_request::DeleteShareGroupOffsetsRequestTopic::default()
            .with_topic_name(str_bytes(name).into())
    });
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(str_bytes(group).into())
        .with_topics(topics.collect());
    let (key, build) = (CoordinatorKey::Group(group), |_| request.clone());
    let response = client
        .call_coordinator(key, build, |it| it.error_code)
        .await?;
    check(response.error_code, || format!("group {group}"))?;
    let topics = response.responses.iter();
    Ok(topics
        .map(|it| (it.topic_name.to_string(), it.error_code))
        .collect())
}
