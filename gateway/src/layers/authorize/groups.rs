//! ACL checks for the group and offset APIs. `authorize_each!` turns a request's denied items into
//! error entries of the response, and `amend!` edits a response to hide what the client may not
//! see. `access.authorize` logs a denial, while `access.allows` is silent, for filtering listings.

use std::collections::BTreeSet;

use coordinator::machine::acl::Operation::{ClusterAction, Delete, Describe, Read};
use coordinator::machine::acl::Resource::{Group, Topic, TransactionalId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;

use super::ruling::{Check, Ruling};

pub(super) fn find_coordinator(
    c: &Check<'_>,
    request: &mut kp::FindCoordinatorRequest,
) -> Result<Ruling, ResponseError> {
    let key_type = request.key_type;
    let authorize = |key: &str| match key_type {
        0 => c.need(Describe, Group, key),
        1 => c.need(Describe, TransactionalId, key),
        _ => c.need_on_cluster(ClusterAction),
    };
    if c.version < 4 {
        return authorize(&request.key).map(|()| Ruling::Pass);
    }
    Ok(authorize_each!(
        request.coordinator_keys,
        |key| authorize(key),
        FindCoordinator.coordinators,
        |result, code| {
            (result.key, result.error_code, result.error_message) = (key, code, None);
            (result.node_id, result.port) = ((-1).into(), -1);
        }
    ))
}

pub(super) fn heartbeat<'a>(
    c: &Check<'_>,
    group: &str,
    mut topics: impl Iterator<Item = &'a kp::TopicName>,
) -> Result<Ruling, ResponseError> {
    c.need(Read, Group, group)?;
    topics.try_for_each(|name| c.need(Describe, Topic, name))?;
    Ok(Ruling::Pass)
}

/// A group is hidden if one of its members has a topic that the client may not describe.
pub(super) fn consumer_describe(
    c: &Check<'_>,
    request: &mut kp::ConsumerGroupDescribeRequest,
) -> Ruling {
    let ruling = authorize_each!(
        request.group_ids,
        |id| c.need(Describe, Group, id),
        ConsumerGroupDescribe.groups,
        |result, code| (result.group_id, result.error_code) = (id, code)
    );
    let access = c.access.clone();
    let hide = move |it: &mut DescribedGroup| {
        it.authorized_operations = access.operations(it.authorized_operations, Group, &it.group_id);
        let members = it.members.iter();
        let is_allowed = (members.flat_map(|it| [&it.assignment, &it.target_assignment]))
            .flat_map(|it| &it.topic_partitions)
            .all(|it| access.authorize(Describe, Topic, &it.topic_name));
        if !is_allowed {
            *it = DescribedGroup::default()
                .with_group_id(it.group_id.clone())
                .with_error_code(ResponseError::TopicAuthorizationFailed.code());
        }
    };
    // `hide` edits the handler's response before the entries of denied groups are added.
    ruling.amend_first(amend!(ConsumerGroupDescribe, |body| body
        .groups
        .iter_mut()
        .for_each(hide)))
}

pub(super) fn describe(c: &Check<'_>, request: &mut kp::DescribeGroupsRequest) -> Ruling {
    let ruling = authorize_each!(
        request.groups,
        |id| c.need(Describe, Group, id),
        DescribeGroups.groups,
        |result, code| (result.group_id, result.error_code) = (id, code)
    );
    let access = c.access.clone();
    ruling.amend_first(amend!(DescribeGroups, |body| for it in &mut body.groups {
        it.authorized_operations = access.operations(it.authorized_operations, Group, &it.group_id);
    }))
}

pub(super) fn list(c: &Check<'_>) -> Ruling {
    if c.access.allows_on_cluster(Describe) {
        return Ruling::Pass;
    }
    let access = c.access.clone();
    Ruling::Amend(amend!(ListGroups, |body| {
        (body.groups).retain(|it| access.allows(Describe, Group, &it.group_id));
    }))
}

pub(super) fn delete(c: &Check<'_>, request: &mut kp::DeleteGroupsRequest) -> Ruling {
    authorize_each!(
        request.groups_names,
        |id| c.need(Delete, Group, id),
        DeleteGroups.results,
        |result, code| (result.group_id, result.error_code) = (id, code)
    )
}

/// Hides the offsets of denied topics: omits them if the request was for all topics, and otherwise
/// returns `TOPIC_AUTHORIZATION_FAILED (29)`.
macro_rules! hide {
    ($access:ident, $topics:expr, $is_all:expr) => {
        if $is_all {
            $topics.retain(|it| $access.allows(Describe, Topic, &it.name));
        }
        let denied = $topics.iter_mut();
        let denied = denied.filter(|it| !$access.authorize(Describe, Topic, &it.name));
        for it in denied.flat_map(|it| &mut it.partitions) {
            (it.committed_offset, it.committed_leader_epoch) = (-1, -1);
            it.metadata = Some(Default::default());
            it.error_code = ResponseError::TopicAuthorizationFailed.code();
        }
    };
}

pub(super) fn fetch_offsets(
    c: &Check<'_>,
    request: &mut kp::OffsetFetchRequest,
) -> Result<Ruling, ResponseError> {
    if c.version < 8 {
        c.need(Describe, Group, &request.group_id)?;
    }
    let ruling = authorize_each!(
        request.groups,
        |it| c.need(Describe, Group, &it.group_id),
        OffsetFetch.groups,
        |result, code| (result.group_id, result.error_code) = (it.group_id, code)
    );
    let all_topics_groups = request.groups.iter().filter(|it| it.topics.is_none());
    let all_topics_groups: BTreeSet<_> = all_topics_groups.map(|it| it.group_id.clone()).collect();
    let (access, is_all) = (c.access.clone(), request.topics.is_none());
    Ok(ruling.amend_first(amend!(OffsetFetch, |body| {
        hide!(access, body.topics, is_all);
        for group in &mut body.groups {
            hide!(
                access,
                group.topics,
                all_topics_groups.contains(&group.group_id)
            );
        }
    })))
}
