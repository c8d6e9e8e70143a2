//! DescribeGroups (key 15), versions 0 to 6. v3 adds authorized operations, and v4 group instance
//! IDs. An unknown group is shown as `Dead`; from v6 it also gets `GROUP_ID_NOT_FOUND (69)`.
//!
//! Difference from Kafka: a duplicate group gets only one result.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::machine::group::classic::{ClassicDescription, DescribedMember};
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use kafka_protocol::protocol::StrBytes;

use super::shared::operations;
use super::{stage_within_budget, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> Staged<AnyResponse> {
    let version = context.version;
    let with_operations = request.include_authorized_operations;
    let mut seen = BTreeSet::new();
    let mut groups = request.groups;
    groups.retain(|group| seen.insert(group.clone()));
    // The closure may run again: a large response is dropped, and rebuilt when it can be sent.
    stage_within_budget(broker, context, move |broker| {
        let groups = groups.iter();
        let described = groups.map(|group| describe_group(broker, group, version, with_operations));
        let response = DescribeGroupsResponse::default().with_groups(described.collect());
        AnyResponse::DescribeGroups(Box::new(response.into()))
    })
}

fn describe_group(
    broker: &Broker,
    group: &GroupId,
    version: i16,
    with_operations: bool,
) -> DescribedGroup {
    let mut described = match broker.groups().describe(group) {
        Ok(Some(described)) => described_group(described),
        Ok(None) => missing(broker, group, version),
        Err(error) => DescribedGroup::default().with_error_code(error_code::group(error).code()),
    };
    described.group_id = group.clone();
    if with_operations && described.error_code == 0 {
        described.authorized_operations = operations::GROUP;
    }
    described
}

fn missing(broker: &Broker, group: &str, version: i16) -> DescribedGroup {
    let dead = DescribedGroup::default().with_group_state(text("Dead"));
    if version < 6 {
        return dead;
    }
    let error = GroupError::GroupIdNotFound;
    dead.with_error_code(error_code::group(error).code())
        .with_error_message(Some(not_found_message(broker, group, "classic")))
}

/// The message of `GROUP_ID_NOT_FOUND (69)` for a request that expects a group of type `expected`.
/// Kafka's tools print it as it is, so it names the group.
pub(super) fn not_found_message(broker: &Broker, group: &str, expected: &str) -> StrBytes {
    let cell = broker.groups().cell(group);
    if cell.is_none_or(|cell| cell.lock().is_missing()) {
        format!("Group {group} not found.").into()
    } else {
        format!("Group {group} is not a {expected} group.").into()
    }
}

fn described_group(group: ClassicDescription) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(GroupId::default())
        .with_group_state(text(group.state.name()))
        .with_protocol_type(text(group.protocol_type.as_deref().unwrap_or_default()))
        .with_protocol_data(text(group.protocol_name.as_deref().unwrap_or_default()))
        .with_members(group.members.into_iter().map(member).collect())
}

fn member(member: DescribedMember) -> DescribedGroupMember {
    DescribedGroupMember::default()
        .with_member_id(text(member.member_id.as_str()))
        .with_group_instance_id(member.instance_id.as_deref().map(text))
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_member_metadata(member.metadata)
        .with_member_assignment(member.assignment)
}
