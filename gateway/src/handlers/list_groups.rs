//! ListGroups (key 16), versions 0 to 5. v4 adds a state filter and v5 a type filter, both
//! case-insensitive. An unknown state or type matches nothing.

use std::sync::Arc;

use coordinator::service::groups::ListedGroup;
use kafka_protocol::messages::{
    GroupId, ListGroupsRequest, ListGroupsResponse, list_groups_response,
};
use kafka_protocol::protocol::StrBytes;

use super::{stage_within_budget, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListGroupsRequest,
) -> Staged<AnyResponse> {
    let version = context.version;
    // The list can be large, so it counts against the broker's memory budget for responses.
    stage_within_budget(broker, context, move |broker| {
        let response = list(broker, &request, version);
        AnyResponse::ListGroups(Box::new(response.into()))
    })
}

fn list(broker: &Broker, request: &ListGroupsRequest, version: i16) -> ListGroupsResponse {
    let mut response = ListGroupsResponse::default();
    match broker.groups().list() {
        Ok(groups) => {
            let wanted = groups.iter().filter(|group| {
                accepts(&request.states_filter, group.state)
                    && accepts(&request.types_filter, group.type_name())
            });
            response.groups = wanted.map(|group| listed_group(group, version)).collect();
        }
        Err(error) => response.error_code = error_code::group(error).code(),
    }
    response
}

fn accepts(filter: &[StrBytes], value: &str) -> bool {
    let mut names = filter.iter().map(|name| name.trim());
    filter.is_empty() || names.any(|name| name.eq_ignore_ascii_case(value))
}

fn listed_group(group: &ListedGroup, version: i16) -> list_groups_response::ListedGroup {
    let mut listed = list_groups_response::ListedGroup::default()
        .with_group_id(GroupId(text(&group.group)))
        .with_protocol_type(text(&group.protocol_type));
    if version >= 4 {
        listed.group_state = text(group.state);
    }
    if version >= 5 {
        listed.group_type = text(group.type_name());
    }
    listed
}
