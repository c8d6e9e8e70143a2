//! ACL checks for the topic and record APIs. `authorize_each!` removes denied topics from the
//! request; its last two arguments name the response's list and fill in each error entry.

use coordinator::machine::acl::Operation::{
    Alter, ClusterAction, Delete, Describe, DescribeConfigs, Read, Write,
};
use coordinator::machine::acl::Resource::{Topic, TransactionalId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{self as kp, TopicName};
use uuid::Uuid;

use super::ruling::{AclResult, Check, Ruling};
use crate::partition::validate::{Peek, peek};

const DENIED: ResponseError = ResponseError::TopicAuthorizationFailed;

/// An unknown ID is rejected here: its topic could appear before the handler runs, unauthorized.
fn name_of(c: &Check<'_>, id: Uuid) -> Result<TopicName, ResponseError> {
    let topic = c.broker.listed_topic_by_id(id);
    let name = topic.map(|it| it.name().into());
    name.ok_or(ResponseError::UnknownTopicId)
}

pub(super) fn produce(
    c: &Check<'_>,
    request: &mut kp::ProduceRequest,
) -> Result<Ruling, ResponseError> {
    let partitions = request.topic_data.iter().flat_map(|it| &it.partition_data);
    let mut records = partitions.filter_map(|it| it.records.as_deref());
    if let Some(id) = &request.transactional_id
        && records.any(|it| matches!(peek(it), Peek::Transactional { .. }))
    {
        c.need(Write, TransactionalId, id)?;
    }
    let ruling = authorize_each!(
        request.topic_data,
        |it| match c.version {
            13.. => c.need(Write, Topic, &name_of(c, it.topic_id)?),
            _ => c.need(Write, Topic, &it.name),
        },
        Produce.responses,
        |result, code| {
            let indexes = it.partition_data.iter().map(|it| it.index);
            partitions!(result.partition_responses, index = indexes, code);
            for partition in &mut result.partition_responses {
                partition.base_offset = -1;
            }
            (result.name, result.topic_id) = (it.name, it.topic_id);
        }
    );
    match ruling {
        // With acks=0 there is no response to carry the per-topic errors.
        Ruling::Respond(_) if request.acks == 0 => Err(DENIED),
        ruling => Ok(ruling),
    }
}

pub(super) fn list_offsets(c: &Check<'_>, request: &mut kp::ListOffsetsRequest) -> Ruling {
    authorize_each!(
        request.topics,
        |it| c.need(Describe, Topic, &it.name),
        ListOffsets.topics,
        |result, code| {
            let indexes = it.partitions.iter().map(|it| it.partition_index);
            partitions!(result.partitions, partition_index = indexes, code);
            result.name = it.name;
        }
    )
}

pub(super) fn leader_epochs(
    c: &Check<'_>,
    request: &mut kp::OffsetForLeaderEpochRequest,
) -> Ruling {
    if c.access.allows_on_cluster(ClusterAction) {
        return Ruling::Pass;
    }
    authorize_each!(
        request.topics,
        |it| c.need(Describe, Topic, &it.topic),
        OffsetForLeaderEpoch.topics,
        |result, code| {
            let indexes = it.partitions.iter().map(|it| it.partition);
            partitions!(result.partitions, partition = indexes, code);
            result.topic = it.topic;
        }
    )
}

/// Configs that make a topic a mirror also require cluster administration (`need_to_set`). Without
/// DescribeConfigs, the handler's response is edited to hide the new topic's settings.
pub(super) fn create(c: &Check<'_>, request: &mut kp::CreateTopicsRequest) -> Ruling {
    let ruling = authorize_each!(
        request.topics,
        |it| (c
            .access
            .authorize_create(&it.name)
            .then_some(())
            .ok_or(DENIED))
        .and_then(|()| c.need_to_set(it.configs.iter().map(|it| &it.name))),
        CreateTopics.topics,
        |result, code| (result.name, result.error_code, result.error_message) =
            (it.name, code, None)
    );
    let (access, has_configs) = (c.access.clone(), c.version >= 5);
    ruling.amend_first(amend!(CreateTopics, |body| for it in &mut body.topics {
        if has_configs && it.error_code == 0 && !access.allows(DescribeConfigs, Topic, &it.name) {
            (it.topic_config_error_code, it.configs) = (DENIED.code(), Some(Vec::new()));
            (it.num_partitions, it.replication_factor) = (-1, -1);
        }
    }))
}

/// A client that may describe a topic may learn that it does not exist.
fn may_delete(c: &Check<'_>, name: &TopicName) -> AclResult {
    let is_missing =
        c.access.allows(Describe, Topic, name) && c.broker.topic_by_name(name).is_none();
    if is_missing && !c.access.allows(Delete, Topic, name) {
        return Err(ResponseError::UnknownTopicOrPartition);
    }
    c.need(Delete, Topic, name)?;
    c.need(Describe, Topic, name)
}

pub(super) fn delete(c: &Check<'_>, request: &mut kp::DeleteTopicsRequest) -> Ruling {
    if c.access.allows_on_cluster(Delete) {
        Ruling::Pass
    } else if c.version < 6 {
        authorize_each!(
            request.topic_names,
            |it| may_delete(c, it),
            DeleteTopics.responses,
            |result, code| (result.name, result.error_code) = (Some(it), code)
        )
    } else {
        authorize_each!(
            request.topics,
            |it| match &it.name {
                Some(name) => may_delete(c, name),
                None => c.need(Delete, Topic, &name_of(c, it.topic_id)?),
            },
            DeleteTopics.responses,
            |result, code| {
                (result.name, result.topic_id, result.error_code) = (it.name, it.topic_id, code);
            }
        )
    }
}

pub(super) fn delete_records(c: &Check<'_>, request: &mut kp::DeleteRecordsRequest) -> Ruling {
    authorize_each!(
        request.topics,
        |it| c.need(Delete, Topic, &it.name),
        DeleteRecords.topics,
        |result, code| {
            let indexes = it.partitions.iter().map(|it| it.partition_index);
            partitions!(result.partitions, partition_index = indexes, code);
            for partition in &mut result.partitions {
                partition.low_watermark = -1;
            }
            result.name = it.name;
        }
    )
}

pub(super) fn create_partitions(
    c: &Check<'_>,
    request: &mut kp::CreatePartitionsRequest,
) -> Ruling {
    authorize_each!(
        request.topics,
        |it| c.need(Alter, Topic, &it.name),
        CreatePartitions.results,
        |result, code| (result.name, result.error_code) = (it.name, code)
    )
}

pub(super) fn producers(c: &Check<'_>, request: &mut kp::DescribeProducersRequest) -> Ruling {
    authorize_each!(
        request.topics,
        |it| c.need(Read, Topic, &it.name),
        DescribeProducers.topics,
        |result, code| {
            partitions!(
                result.partitions,
                partition_index = it.partition_indexes,
                code
            );
            result.name = it.name;
        }
    )
}
