//! ConsumerGroupDescribe (key 69), versions 0 and 1. v1 adds member types.
//!
//! A classic group gets `GROUP_ID_NOT_FOUND (69)`, and clients then fall back to DescribeGroups.
//!
//! Difference from Kafka: a duplicate group gets only one result.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::group::GroupError;
use coordinator::machine::group::consumer::{Member, Partition, Roster, by_topic};
use kafka_protocol::messages::consumer_group_describe_response as kp;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};

use super::describe_groups::not_found_message;
use super::shared::operations;
use super::{error_code, stage_within_budget, text};
use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: ConsumerGroupDescribeRequest,
) -> Staged<AnyResponse> {
    let mut seen = BTreeSet::new();
    let is_enabled = broker.has_consumer_groups();
    request
        .group_ids
        .retain(|group| !is_enabled || seen.insert(group.clone()));
    // A large response waits for memory, and is then built again.
    stage_within_budget(broker, context, move |broker| {
        let groups = request.group_ids.iter().map(|id| {
            let mut group = describe_group(broker, id, is_enabled).with_group_id(id.clone());
            if request.include_authorized_operations && group.error_code == 0 {
                group.authorized_operations = operations::GROUP;
            }
            group
        });
        let response = ConsumerGroupDescribeResponse::default().with_groups(groups.collect());
        AnyResponse::ConsumerGroupDescribe(Box::new(response))
    })
}

fn describe_group(broker: &Broker, id: &str, is_enabled: bool) -> kp::DescribedGroup {
    let group = kp::DescribedGroup::default();
    if !is_enabled {
        return group.with_error_code(error_code::NO_CONSUMER_PROTOCOL.code());
    }
    let (error, reason) = match broker.groups().roster(id) {
        Ok(Some(membership)) => return described_group(broker, &membership),
        Ok(None) => (
            GroupError::GroupIdNotFound,
            not_found_message(broker, id, "consumer"),
        ),
        Err(error) => return group.with_error_code(error_code::group(error).code()),
    };
    (group.with_error_code(error_code::group(error).code())).with_error_message(Some(reason))
}

fn described_group(broker: &Broker, membership: &Roster) -> kp::DescribedGroup {
    kp::DescribedGroup::default()
        .with_group_state(text(membership.state()))
        .with_group_epoch(membership.epoch)
        .with_assignment_epoch(membership.assignment_epoch)
        .with_assignor_name(text(membership.assignor.name()))
        .with_members(
            membership
                .members
                .values()
                .map(|it| member(broker, it))
                .collect(),
        )
}

fn member(broker: &Broker, member: &Member) -> kp::Member {
    let names = member.subscription.names.iter();
    kp::Member::default()
        .with_member_id(text(&member.id))
        .with_instance_id(member.instance_id.as_deref().map(text))
        .with_rack_id(member.rack_id.as_deref().map(text))
        .with_member_epoch(member.epoch)
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_subscribed_topic_names(names.map(|name| text(name).into()).collect())
        .with_subscribed_topic_regex(Some(text(
            member.subscription.regex.as_deref().unwrap_or(""),
        )))
        .with_assignment(assignment(broker, member.owned_partitions()))
        .with_target_assignment(assignment(broker, member.target.iter().copied()))
        .with_member_type((!member.is_classic()).into())
}

/// Converts an assignment to its wire format, omitting deleted topics.
fn assignment(broker: &Broker, partitions: impl Iterator<Item = Partition>) -> kp::Assignment {
    let topics = by_topic(partitions)
        .into_iter()
        .filter_map(|(id, numbers)| {
            let topic = kp::TopicPartitions::default()
                .with_topic_id(id)
                .with_partitions(numbers);
            Some(topic.with_topic_name(broker.listed_topic_by_id(id)?.name().into()))
        });
    kp::Assignment::default().with_topic_partitions(topics.collect())
}
