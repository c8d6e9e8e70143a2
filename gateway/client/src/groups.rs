//! Lists and describes consumer groups, and reads and commits their offsets.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic,
};
use kafka_protocol::messages::{
    ApiKey, ConsumerGroupDescribeRequest, ConsumerProtocolAssignment, DescribeGroupsRequest,
    GroupId, ListGroupsRequest, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::Encodable as _;
use serde::Serialize;

use super::error::{ClientError, check};
use super::share_groups::{self, SHARE};
use super::streams_groups::{self, STREAMS};
use super::topics::{PartitionId, str_bytes};
use super::{Client, CoordinatorKey};

/// Returned by DescribeGroups v6 for an unknown group.
pub(super) const GROUP_ID_NOT_FOUND: i16 = 69;
/// Returned by a broker on which a type of group is turned off.
pub(super) const UNSUPPORTED_VERSION: i16 = 35;
/// The last version that identifies topics by name; later ones use topic IDs.
pub const COMMIT_VERSION_MAX: i16 = 9;

/// A group of any type as its coordinator sees it. A missing one is in state Dead.
pub async fn describe(client: &mut Client, group: &str) -> Result<DescribedGroup, ClientError> {
    let response = client
        .call_coordinator(
            CoordinatorKey::Group(group),
            |_| DescribeGroupsRequest::default().with_groups(vec![GroupId(str_bytes(group))]),
            |response| response.groups.first().map_or(0, |group| group.error_code),
        )
        .await?;
    let described = response.groups.into_iter().next();
    let missing = || ClientError::Rejected(format!("the response omits group {group}"));
    let described = described.ok_or_else(missing)?;
    if described.error_code != GROUP_ID_NOT_FOUND {
        check(described.error_code, || format!("group {group}"))?;
    }
    if described.group_state.as_str() == "Dead" {
        if let Some(found) = describe_consumer_group(client, group).await? {
            return Ok(found);
        }
        if let Some(found) = Box::pin(describe_share_group(client, group)).await? {
            return Ok(found);
        }
        if let Some(found) = Box::pin(streams_groups::describe(client, group)).await? {
            return Ok(as_classic(&found));
        }
    }
    Ok(described)
}

/// Whether a result of [`describe`] is a share group.
pub fn is_share(group: &DescribedGroup) -> bool {
    group.protocol_type.as_str() == SHARE
}

/// A share group in the form of a classic one.
async fn describe_share_group(
    client: &mut Client,
    group: &str,
) -> Result<Option<DescribedGroup>, ClientError> {
    let Some(found) = share_groups::describe(client, group).await? else {
        return Ok(None);
    };
    let members = found.members.into_iter().map(|it| {
        let topics = it.assignment.topic_partitions.into_iter();
        DescribedGroupMember::default()
            .with_member_id(it.member_id)
            .with_client_id(it.client_id)
            .with_client_host(it.client_host)
            .with_member_assignment(assignment(topics.map(|it| (it.topic_name, it.partitions))))
    });
    let described = DescribedGroup::default()
        .with_members(members.collect())
        .with_group_state(found.group_state)
        .with_protocol_type(SHARE.into())
        .with_protocol_data(found.assignor_name);
    Ok(Some(described))
}

/// A streams group in the form of a classic one. Members have the partitions of their active tasks.
fn as_classic(group: &streams_groups::StreamsGroup) -> DescribedGroup {
    let members = group.described.members.iter().map(|it| {
        DescribedGroupMember::default()
            .with_member_id(it.member_id.clone())
            .with_group_instance_id(it.instance_id.clone())
            .with_client_id(it.client_id.clone())
            .with_client_host(it.client_host.clone())
            .with_member_assignment(assignment(group.partitions(it).into_iter()))
    });
    DescribedGroup::default()
        .with_members(members.collect())
        .with_group_state(group.described.group_state.clone())
        .with_protocol_type(STREAMS.into())
        .with_protocol_data(str_bytes(group.assignor()))
}

/// Encodes a member's assignment as the classic protocol does.
pub fn assignment(topics: impl Iterator<Item = (TopicName, Vec<i32>)>) -> Bytes {
    let topics = topics.map(|(name, partitions)| {
        TopicPartition::default()
            .with_topic(name)
            .with_partitions(partitions)
    });
    let assignment =
        ConsumerProtocolAssignment::default().with_assigned_partitions(topics.collect());
    // The assignment starts with its version, 0. Encoding freshly decoded data cannot fail.
    let mut bytes = vec![0, 0];
    assignment.encode(&mut bytes, 0).unwrap_or_default();
    bytes.into()
}

/// A consumer group (KIP-848) in the form of a classic one.
async fn describe_consumer_group(
    client: &mut Client,
    group: &str,
) -> Result<Option<DescribedGroup>, ClientError> {
    let (_, coordinator) = client.coordinator(CoordinatorKey::Group(group)).await?;
    let versions = client.versions(&coordinator).await?;
    if !versions.contains_key(&(ApiKey::ConsumerGroupDescribe as i16)) {
        return Ok(None);
    }
    let response = client
        .call_coordinator(
            CoordinatorKey::Group(group),
            |_| {
                ConsumerGroupDescribeRequest::default()
                    .with_group_ids(vec![str_bytes(group).into()])
            },
            |response| response.groups.first().map_or(0, |group| group.error_code),
        )
        .await?;
    let mut groups = response.groups.into_iter();
    let Some(found) =
        groups.find(|it| !matches!(it.error_code, GROUP_ID_NOT_FOUND | UNSUPPORTED_VERSION))
    else {
        return Ok(None);
    };
    check(found.error_code, || format!("group {group}"))?;
    let members = found.members.into_iter().map(|it| {
        let topics = it.assignment.topic_partitions.into_iter();
        DescribedGroupMember::default()
            .with_member_id(it.member_id)
            .with_group_instance_id(it.instance_id)
            .with_client_id(it.client_id)
            .with_client_host(it.client_host)
            .with_member_assignment(assignment(topics.map(|it| (it.topic_name, it.partitions))))
    });
    let described = DescribedGroup::default().with_members(members.collect());
    Ok(Some(
        described
            .with_group_state(found.group_state)
            .with_protocol_data(found.assignor_name),
    ))
}

/// The topics that are assigned to the members of those groups that batched requests can describe.
/// `decode` reads the assignment of a classic member.
pub async fn batched_assignments(
    client: &mut Client,
    groups: &[GroupListing],
    decode: impl Fn(&DescribedGroup) -> Vec<String>,
) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::new();
    for batch in batches(groups) {
        let address = Some(&*batch[0].coordinator);
        let ids = |kinds: &[&str]| {
            let groups = batch.iter();
            let groups = groups.filter(|it| kinds.contains(&&*it.kind.to_lowercase()));
            groups.map(|it| GroupId(str_bytes(&it.group))).collect()
        };
        let request = DescribeGroupsRequest::default().with_groups(ids(&["", "classic"]));
        let classic = client.call(address, |_| request).await.into_iter();
        let classic = classic.flat_map(|it| it.groups);
        let classic = classic.filter(|it| it.error_code == 0);
        found.extend(classic.map(|it| (it.group_id.to_string(), decode(&it))));
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids(&["consumer"]));
        let described = client.call(address, |_| request).await.into_iter();
        let described = described.flat_map(|it| it.groups);
        for group in described.filter(|it| it.error_code == 0) {
            let members = group.members.iter();
            let topics = members.flat_map(|it| &it.assignment.topic_partitions);
            let topics = topics.map(|it| it.topic_name.to_string()).collect();
            found.insert(group.group_id.to_string(), topics);
        }
    }
    found
}

/// The groups that one request may name.
fn batches(groups: &[GroupListing]) -> impl Iterator<Item = &[GroupListing]> {
    let by_coordinator = groups.chunk_by(|a, b| a.coordinator == b.coordinator);
    by_coordinator.flat_map(|it| it.chunks(100))
}

/// An offset that a group has committed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    /// Leader epoch of the preceding record, if the group committed one.
    pub leader_epoch: Option<i32>,
    pub metadata: String,
}

/// Offsets that the group has committed. With `require_stable`, it fails if an open transaction has
/// pending offsets.
pub async fn committed_offsets(
    client: &mut Client,
    group: &str,
    require_stable: bool,
) -> Result<BTreeMap<PartitionId, CommittedOffset>, ClientError> {
    let response = client
        .call_coordinator(
            CoordinatorKey::Group(group),
            |version| {
                let request = OffsetFetchRequest::default()
                    .with_require_stable(require_stable && version >= 7);
                if version >= 8 {
                    request.with_groups(vec![all_topics_of(group)])
                } else {
                    request
                        .with_group_id(GroupId(str_bytes(group)))
                        .with_topics(None)
                }
            },
            offset_fetch_error,
        )
        .await?;
    read_offsets(group, &response)
}

/// Like [`committed_offsets`] with `require_stable`, for these partitions only.
pub async fn stable_offsets(
    client: &mut Client,
    group: &str,
    topic: &str,
    partitions: &[i32],
) -> Result<BTreeMap<PartitionId, CommittedOffset>, ClientError> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(TopicName(str_bytes(topic)))
        .with_partition_indexes(partitions.to_vec());
    let build = |version| {
        OffsetFetchRequest::default()
            .with_require_stable(version >= 7)
            .with_group_id(GroupId(str_bytes(group)))
            .with_topics(Some(vec![topic.clone()]))
    };
    // Version 8 lists groups instead.
    let key = CoordinatorKey::Group(group);
    let response = client.call_coordinator_with_max_version(key, 7, build, offset_fetch_error);
    read_offsets(group, &response.await?)
}

fn all_topics_of(group: &str) -> OffsetFetchRequestGroup {
    OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_topics(None)
        .with_member_epoch(-1)
}

/// The offsets of those groups that batched requests can read. For the others,
/// [`committed_offsets`] retries, or gives the reason.
pub async fn batched_offsets(
    client: &mut Client,
    groups: &[GroupListing],
    require_stable: bool,
) -> BTreeMap<String, BTreeMap<PartitionId, CommittedOffset>> {
    let mut found = BTreeMap::new();
    for batch in batches(groups) {
        let request = OffsetFetchRequest::default()
            .with_require_stable(require_stable)
            .with_groups(batch.iter().map(|it| all_topics_of(&it.group)).collect());
        // Before version 8, this fails to encode.
        let Ok(response) = client.call(Some(&batch[0].coordinator), |_| request).await else {
            break;
        };
        for group in response.groups {
            let name = group.group_id.to_string();
            let single = OffsetFetchResponse::default().with_groups(vec![group]);
            found.extend(read_offsets(&name, &single).map(|it| (name, it)));
        }
    }
    found
}

fn read_offsets(
    group: &str,
    response: &OffsetFetchResponse,
) -> Result<BTreeMap<PartitionId, CommittedOffset>, ClientError> {
    check(offset_fetch_error(response), || {
        format!("offsets of group {group}")
    })?;
    let mut offsets = BTreeMap::new();
    // The versions have different types with the same fields.
    macro_rules! collect_offsets {
        ($topics:expr) => {
            for topic in $topics {
                for p in &topic.partitions {
                    let tp = PartitionId::new(&topic.name, p.partition_index);
                    check(p.error_code, || format!("offset of {tp}"))?;
                    let committed = CommittedOffset {
                        offset: p.committed_offset,
                        leader_epoch: Some(p.committed_leader_epoch).filter(|epoch| *epoch >= 0),
                        metadata: p.metadata.as_deref().unwrap_or_default().to_owned(),
                    };
                    offsets.extend((committed.offset >= 0).then_some((tp, committed)));
                }
            }
        };
    }
    collect_offsets!(response.groups.iter().flat_map(|group| &group.topics));
    collect_offsets!(&response.topics);
    Ok(offsets)
}

fn offset_fetch_error(response: &OffsetFetchResponse) -> i16 {
    let group = response.groups.first().map(|group| group.error_code);
    group.unwrap_or(response.error_code)
}

/// The request of [`commit`].
pub fn commit_request<'a, 'b>(
    group: &str,
    offsets: impl IntoIterator<Item = (&'a PartitionId, i64, &'b str)>,
) -> OffsetCommitRequest {
    let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
    for (PartitionId { topic, partition }, offset, metadata) in offsets {
        topics.entry(topic).or_default().push(
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(-1)
                .with_committed_metadata(Some(str_bytes(metadata))),
        );
    }
    let topics: Vec<OffsetCommitRequestTopic> = topics
        .into_iter()
        .map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(str_bytes(name)))
                .with_partitions(partitions)
        })
        .collect();

    OffsetCommitRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_retention_time_ms(-1)
        .with_topics(topics)
}

/// The first error code among the partitions of a response, or 0.
pub fn commit_error(response: &OffsetCommitResponse) -> i16 {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut codes = partitions.map(|it| it.error_code);
    codes.find(|code| *code != 0).unwrap_or(0)
}

/// Commits (partition, offset, metadata) entries for a group without members. Returns the rejected
/// partitions with their error codes.
pub async fn commit(
    client: &mut Client,
    group: &str,
    offsets: impl IntoIterator<Item = (&PartitionId, i64, &str)>,
) -> Result<BTreeMap<PartitionId, i16>, ClientError> {
    let request = commit_request(group, offsets);
    let response = client
        .call_coordinator_with_max_version(
            CoordinatorKey::Group(group),
            COMMIT_VERSION_MAX,
            |_| request.clone(),
            commit_error,
        )
        .await?;
    let mut rejected = BTreeMap::new();
    for topic in &response.topics {
        let partitions = topic.partitions.iter().filter(|p| p.error_code != 0);
        let id = |partition| PartitionId::new(&topic.name, partition);
        rejected.extend(partitions.map(|p| (id(p.partition_index), p.error_code)));
    }
    Ok(rejected)
}

/// A group as ListGroups reports it.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupListing {
    pub group: String,
    pub state: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub protocol_type: String,
    /// The address of the broker that listed it.
    #[serde(skip)]
    coordinator: String,
}

impl GroupListing {
    pub fn is_share(&self) -> bool {
        self.kind.eq_ignore_ascii_case(SHARE)
    }
}

/// Lists the groups of every broker, because each returns only those that it coordinates.
pub async fn list(
    client: &mut Client,
    states: &[String],
    types: &[String],
) -> Result<Vec<GroupListing>, ClientError> {
    let mut rows = Vec::new();
    let words = |words: &[String]| words.iter().map(|word| str_bytes(word)).collect::<Vec<_>>();
    for broker in client.brokers().await?.into_values() {
        let mut unsupported = None;
        let response = client
            .call_when_loaded(
                &broker,
                |version| {
                    let mut request = ListGroupsRequest::default();
                    if version >= 4 {
                        request = request.with_states_filter(words(states));
                    } else if !states.is_empty() {
                        unsupported = Some("--state");
                    }
                    if version >= 5 {
                        request = request.with_types_filter(words(types));
                    } else if !types.is_empty() {
                        unsupported = Some("--type");
                    }
                    request
                },
                |response| response.error_code,
            )
            .await?;
        if let Some(flag) = unsupported {
            return Err(ClientError::Rejected(format!(
                "{broker} does not support {flag}"
            )));
        }
        check(response.error_code, || {
            format!("failed to list groups on {broker}")
        })?;
        rows.extend(response.groups.iter().map(|group| GroupListing {
            group: group.group_id.to_string(),
            state: group.group_state.to_string(),
            kind: group.group_type.to_string(),
            protocol_type: group.protocol_type.to_string(),
            coordinator: broker.clone(),
        }));
    }
    Ok(rows)
}
