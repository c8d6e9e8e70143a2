//! The APIs of share groups (KIP-932).
#![allow(clippy::default_trait_access, reason = "the types have long paths")]

pub(super) mod members;
pub(super) mod offsets;
mod poll;
pub(super) mod session;

use std::sync::Arc;

use coordinator::machine::acl::{Operation, Resource};
use coordinator::machine::group::consumer::Partition as Key;
use coordinator::machine::group::share::ShareGroup;
use kafka_protocol::error::ResponseError;

use super::error_code;
use crate::broker::{Broker, HostedTopic};
use crate::partition::Partition;
use crate::security::Access;

fn require(condition: bool, error: ResponseError) -> Result<(), ResponseError> {
    condition.then_some(()).ok_or(error)
}

fn code_of<T>(result: &Result<T, ResponseError>) -> i16 {
    result.as_ref().err().map_or(0, ResponseError::code)
}

fn check_enabled(broker: &Broker) -> Result<(), ResponseError> {
    require(broker.has_share_groups(), ResponseError::UnsupportedVersion)
}

fn is_member_id(id: &str) -> bool {
    (1..=36).contains(&id.encode_utf16().count())
}

fn authorize_topic(access: &Access, operation: Operation, name: &str) -> Result<(), ResponseError> {
    let is_allowed = access.authorize(operation, Resource::Topic, name);
    require(is_allowed, ResponseError::TopicAuthorizationFailed)
}

/// A group that the client may describe; `None` unless it is a share group.
fn find_group(
    broker: &Broker,
    access: &Access,
    id: &str,
) -> Result<Option<Arc<ShareGroup>>, ResponseError> {
    check_enabled(broker)?;
    let is_allowed = access.authorize(Operation::Describe, Resource::Group, id);
    require(is_allowed, ResponseError::GroupAuthorizationFailed)?;
    require(!id.is_empty(), ResponseError::InvalidGroupId)?;
    broker.groups().share_group(id).map_err(error_code::group)
}

/// A partition that this broker leads and the client may read.
fn find_log(
    broker: &Broker,
    access: &Access,
    (id, number): Key,
) -> Result<(Arc<HostedTopic>, Arc<Partition>), ResponseError> {
    let topic = broker
        .topic_by_id(id)
        .ok_or(ResponseError::UnknownTopicId)?;
    authorize_topic(access, Operation::Read, &topic.name)?;
    let log = topic
        .partition(number)
        .ok_or(ResponseError::UnknownTopicOrPartition)?;
    require(broker.is_current(), ResponseError::NotLeaderOrFollower)?;
    Ok((
        topic,
        log.map_err(|it| error_code::unavailable_partition(&it))?,
    ))
}
