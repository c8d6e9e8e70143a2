//! OffsetFetch (key 9), versions 1 to 9. v2 adds fetching all partitions and a group-level error,
//! v5 leader epochs, v7 `require_stable`, v8 batched groups and v9 member epochs.
//!
//! A missing offset is -1, not an error. With `require_stable`, a partition with an offset in an
//! open transaction gets `UNSTABLE_OFFSET_COMMIT (88)`. An unreadable group gets
//! `COORDINATOR_LOAD_IN_PROGRESS (14)`, which every client retries.
//!
//! Difference from Kafka: in v2 to v7, a group-level error is repeated on every partition. Some
//! clients (aiokafka 0.14) check only there, and treat an omitted partition as having no offset, so
//! they would consume everything again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::service::groups::{FetchedOffset, FetchedTopic, TopicPartitions};
use futures_util::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::{build_within_budget, shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The offset of an unstable partition from v8 on. If librdkafka's assignment changes while it
/// retries, it reads Kafka's -1 as "no offset", applies `auto.offset.reset`, and so repeats or
/// skips records. -1000 is librdkafka's value for "fetch the committed offset". Other clients check
/// only the error code.
const UNSTABLE_OFFSET: i64 = -1000;

/// One partition's offset, leader epoch, metadata and error code.
type OffsetFields = (i64, i32, StrBytes, i16);

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> Staged<AnyResponse> {
    let (broker, version) = (broker.clone(), context.version);
    Staged::Later(Box::pin(async move {
        let unconfirmed = unconfirmed_groups(&broker, version, &request).await;
        // A large response is dropped, and built again once the memory budget has space for it.
        build_within_budget(&broker, version, |broker| {
            let response = if version >= 8 {
                batched_response(broker, &unconfirmed, &request)
            } else {
                single_group_response(broker, &unconfirmed, version, &request)
            };
            AnyResponse::OffsetFetch(Box::new(response.into()))
        })
        .await
    }))
}

/// The groups that this broker cannot confirm it still coordinates. Their offsets may be stale
/// (INV-V2).
type UnconfirmedGroups = BTreeMap<StrBytes, GroupError>;

async fn unconfirmed_groups(
    broker: &Broker,
    version: i16,
    request: &OffsetFetchRequest,
) -> UnconfirmedGroups {
    let batched = request.groups.iter().map(|group| &group.group_id);
    // Groups that hash to the same slot share a coordinator, so one check covers them all.
    let mut by_slot = BTreeMap::<_, Vec<_>>::new();
    for group in batched.chain((version < 8).then_some(&request.group_id)) {
        by_slot
            .entry(broker.offsets().owned_slot(group))
            .or_default()
            .push(&group.0);
    }
    let checks = join_all(
        by_slot
            .values()
            .map(|groups| broker.confirm_coordinator(groups[0])),
    )
    .await;
    let failed = by_slot
        .into_values()
        .zip(checks)
        .filter_map(|(groups, check)| Some((groups, check.err()?)));
    failed
        .flat_map(|(groups, error)| groups.into_iter().map(move |it| (it.clone(), error)))
        .collect()
}

fn fetch(
    broker: &Broker,
    unconfirmed: &UnconfirmedGroups,
    group: &StrBytes,
    requested: Option<&[TopicPartitions]>,
    require_stable: bool,
) -> Result<Vec<FetchedTopic>, GroupError> {
    match unconfirmed.get(group) {
        Some(error) => Err(*error),
        None => broker.offsets().fetch(group, requested, require_stable),
    }
}

/// Builds the response from v8, for several groups.
fn batched_response(
    broker: &Broker,
    unconfirmed: &UnconfirmedGroups,
    request: &OffsetFetchRequest,
) -> OffsetFetchResponse {
    let mut seen = BTreeSet::new();
    let groups = request.groups.iter().map(|group| {
        if seen.insert(&group.group_id) {
            return batched_group(broker, unconfirmed, group, request.require_stable);
        }
        // Rejecting duplicates keeps a small request from causing a huge response.
        OffsetFetchResponseGroup::default()
            .with_group_id(group.group_id.clone())
            .with_error_code(ResponseError::InvalidRequest.code())
    });
    OffsetFetchResponse::default().with_groups(groups.collect())
}

/// Builds the response up to v7, for one group.
fn single_group_response(
    broker: &Broker,
    unconfirmed: &UnconfirmedGroups,
    version: i16,
    request: &OffsetFetchRequest,
) -> OffsetFetchResponse {
    let requested = request.topics.as_ref().map(|topics| {
        let topic = topics
            .iter()
            .map(|topic| (&topic.name, &topic.partition_indexes));
        requested_partitions(topic)
    });
    let fetched = fetch(
        broker,
        unconfirmed,
        &request.group_id,
        requested.as_deref(),
        request.require_stable,
    );
    let code = fetched.as_ref().err().map_or(0, |error| code(*error));
    let topics = fetched.unwrap_or_else(|_| without_offsets(requested.unwrap_or_default()));
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|(index, fetched)| {
            let (offset, leader_epoch, metadata, partition_code) = offset_fields(fetched);
            OffsetFetchResponsePartition::default()
                .with_partition_index(*index)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(leader_epoch)
                .with_metadata(Some(metadata))
                .with_error_code(if partition_code != 0 {
                    partition_code
                } else {
                    code
                })
        });
        OffsetFetchResponseTopic::default()
            .with_name(TopicName(text(&topic.topic)))
            .with_partitions(partitions.collect())
    });
    let response = OffsetFetchResponse::default().with_topics(topics.collect());
    response.with_error_code(if version >= 2 { code } else { 0 })
}

fn batched_group(
    broker: &Broker,
    unconfirmed: &UnconfirmedGroups,
    group: &OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let requested = group.topics.as_ref().map(|topics| {
        let topic = topics
            .iter()
            .map(|topic| (&topic.name, &topic.partition_indexes));
        requested_partitions(topic)
    });
    let fetched = fetch(
        broker,
        unconfirmed,
        &group.group_id,
        requested.as_deref(),
        require_stable,
    );
    let response = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
    // Admin clients send no member ID, and skip the member check.
    let member = group.member_id.as_deref().unwrap_or_default();
    if fetched.is_ok()
        && (!member.is_empty() || group.member_epoch >= 0)
        && let Err(error) =
            (broker.groups()).check_fetch(&group.group_id, member, group.member_epoch)
    {
        return response.with_error_code(error_code::consumer(&error).code());
    }
    match fetched {
        Ok(topics) => response.with_topics(topics.iter().map(batched_topic).collect()),
        Err(error) => response.with_error_code(code(error)),
    }
}

fn batched_topic(topic: &FetchedTopic) -> OffsetFetchResponseTopics {
    let partitions = topic.partitions.iter().map(|(index, fetched)| {
        let (offset, leader_epoch, metadata, code) = offset_fields(fetched);
        let is_unstable = *fetched == FetchedOffset::Unstable;
        OffsetFetchResponsePartitions::default()
            .with_partition_index(*index)
            .with_committed_offset(if is_unstable { UNSTABLE_OFFSET } else { offset })
            .with_committed_leader_epoch(leader_epoch)
            .with_metadata(Some(metadata))
            .with_error_code(code)
    });
    OffsetFetchResponseTopics::default()
        .with_name(TopicName(text(&topic.topic)))
        .with_partitions(partitions.collect())
}

/// The requested partitions without duplicates, which could inflate the response.
fn requested_partitions<'a>(
    topics: impl Iterator<Item = (&'a TopicName, &'a Vec<i32>)>,
) -> Vec<TopicPartitions> {
    let mut seen = BTreeSet::new();
    let topic = |(name, partitions): (&'a TopicName, &'a Vec<i32>)| TopicPartitions {
        topic: shared_text(name),
        partitions: partitions
            .iter()
            .copied()
            .filter(|number| seen.insert((name, *number)))
            .collect(),
    };
    topics.map(topic).collect()
}

fn without_offsets(requested: Vec<TopicPartitions>) -> Vec<FetchedTopic> {
    let none = |number| (number, FetchedOffset::None);
    let topic = |requested: TopicPartitions| FetchedTopic {
        topic: requested.topic,
        partitions: requested.partitions.into_iter().map(none).collect(),
    };
    requested.into_iter().map(topic).collect()
}

fn offset_fields(fetched: &FetchedOffset) -> OffsetFields {
    match fetched {
        FetchedOffset::Committed {
            offset,
            leader_epoch,
            metadata,
        } => (*offset, *leader_epoch, text(metadata), 0),
        FetchedOffset::None => (-1, -1, StrBytes::default(), 0),
        FetchedOffset::Unstable => {
            let code = ResponseError::UnstableOffsetCommit.code();
            (-1, -1, StrBytes::default(), code)
        }
    }
}

/// The group-level error code. `COORDINATOR_NOT_AVAILABLE (15)` is fatal to some consumers here;
/// all handle `COORDINATOR_LOAD_IN_PROGRESS (14)` and `NOT_COORDINATOR (16)`.
fn code(error: GroupError) -> i16 {
    let code = match error {
        GroupError::CoordinatorNotAvailable => ResponseError::CoordinatorLoadInProgress,
        error => error_code::group(error),
    };
    code.code()
}
