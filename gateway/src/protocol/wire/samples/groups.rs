//! Random valid requests of the group APIs, as test input for the request decoder.

use kafka_protocol::messages as kp;

use super::Rng;

pub(super) fn join_group(version: i16, rng: &mut Rng) -> kp::JoinGroupRequest {
    let protocols = rng.list(4, |rng| {
        kp::join_group_request::JoinGroupRequestProtocol::default()
            .with_name(rng.text())
            .with_metadata(rng.bytes(50))
    });
    let mut request = kp::JoinGroupRequest::default()
        .with_group_id(rng.text().into())
        .with_session_timeout_ms(rng.i32())
        .with_member_id(rng.text())
        .with_protocol_type(rng.text())
        .with_protocols(protocols);
    if version >= 1 {
        request.rebalance_timeout_ms = rng.i32();
    }
    if version >= 5 {
        request.group_instance_id = rng.maybe_text();
    }
    if version >= 8 {
        request.reason = rng.maybe_text();
    }
    request
}

pub(super) fn heartbeat(version: i16, rng: &mut Rng) -> kp::HeartbeatRequest {
    let mut request = kp::HeartbeatRequest::default()
        .with_group_id(rng.text().into())
        .with_generation_id(rng.i32())
        .with_member_id(rng.text());
    if version >= 3 {
        request.group_instance_id = rng.maybe_text();
    }
    request
}

pub(super) fn leave_group(version: i16, rng: &mut Rng) -> kp::LeaveGroupRequest {
    let request = kp::LeaveGroupRequest::default().with_group_id(rng.text().into());
    if version < 3 {
        return request.with_member_id(rng.text());
    }
    request.with_members(rng.list(4, |rng| {
        let member = kp::leave_group_request::MemberIdentity::default()
            .with_member_id(rng.text())
            .with_group_instance_id(rng.maybe_text());
        if version >= 5 {
            member.with_reason(rng.maybe_text())
        } else {
            member
        }
    }))
}

pub(super) fn sync_group(version: i16, rng: &mut Rng) -> kp::SyncGroupRequest {
    let assignments = rng.list(4, |rng| {
        kp::sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(rng.text())
            .with_assignment(rng.bytes(50))
    });
    let mut request = kp::SyncGroupRequest::default()
        .with_group_id(rng.text().into())
        .with_generation_id(rng.i32())
        .with_member_id(rng.text())
        .with_assignments(assignments);
    if version >= 3 {
        request.group_instance_id = rng.maybe_text();
    }
    if version >= 5 {
        request.protocol_type = rng.maybe_text();
        request.protocol_name = rng.maybe_text();
    }
    request
}

pub(super) fn describe_groups(version: i16, rng: &mut Rng) -> kp::DescribeGroupsRequest {
    let request =
        kp::DescribeGroupsRequest::default().with_groups(rng.list(4, |rng| rng.text().into()));
    if version >= 3 {
        request.with_include_authorized_operations(rng.chance())
    } else {
        request
    }
}

pub(super) fn list_groups(version: i16, rng: &mut Rng) -> kp::ListGroupsRequest {
    let mut request = kp::ListGroupsRequest::default();
    if version >= 4 {
        request.states_filter = rng.list(4, Rng::text);
    }
    if version >= 5 {
        request.types_filter = rng.list(4, Rng::text);
    }
    request
}

pub(super) fn delete_groups(rng: &mut Rng) -> kp::DeleteGroupsRequest {
    kp::DeleteGroupsRequest::default().with_groups_names(rng.list(4, |rng| rng.text().into()))
}

pub(super) fn consumer_group_heartbeat(
    version: i16,
    rng: &mut Rng,
) -> kp::ConsumerGroupHeartbeatRequest {
    let partitions = rng.list(4, |rng| {
        kp::consumer_group_heartbeat_request::TopicPartitions::default()
            .with_topic_id(uuid::Uuid::from_u128(rng.i32().unsigned_abs().into()))
            .with_partitions(rng.list(4, Rng::i32))
    });
    let names = rng.list(4, |rng| rng.text().into());
    let mut request = kp::ConsumerGroupHeartbeatRequest::default()
        .with_group_id(rng.text().into())
        .with_member_id(rng.text())
        .with_member_epoch(rng.i32())
        .with_instance_id(rng.maybe_text())
        .with_rack_id(rng.maybe_text())
        .with_rebalance_timeout_ms(rng.i32())
        .with_subscribed_topic_names(rng.chance().then_some(names))
        .with_server_assignor(rng.maybe_text())
        .with_topic_partitions(rng.chance().then_some(partitions));
    if version >= 1 {
        request.subscribed_topic_regex = rng.maybe_text();
    }
    request
}

pub(super) fn consumer_group_describe(rng: &mut Rng) -> kp::ConsumerGroupDescribeRequest {
    kp::ConsumerGroupDescribeRequest::default()
        .with_group_ids(rng.list(4, |rng| rng.text().into()))
        .with_include_authorized_operations(rng.chance())
}
