//! ListConfigResources (key 74), versions 0 and 1. v0 lists only client metrics; v1 lists any type.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;

use super::shared::config_resource::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use super::{stage_within_budget, text};
use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// The supported resource types.
const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> Staged<AnyResponse> {
    let types = match context.version {
        0 => vec![CLIENT_METRICS],
        _ if request.resource_types.is_empty() => TYPES.to_vec(),
        _ => request.resource_types,
    };
    // A large response is dropped while it waits for memory, and this closure builds it again.
    stage_within_budget(broker, context, move |broker| {
        let mut response = ListConfigResourcesResponse::default();
        if types.iter().all(|kind| TYPES.contains(kind)) {
            response.config_resources = resources(broker, &types);
        } else {
            response.error_code = ResponseError::UnsupportedVersion.code();
        }
        AnyResponse::ListConfigResources(Box::new(response.into()))
    })
}

fn resources(broker: &Broker, types: &[i8]) -> Vec<ConfigResource> {
    let resource = |kind: i8, name: StrBytes| {
        let mut resource = ConfigResource::default();
        resource.resource_type = kind;
        resource.resource_name = name;
        resource
    };
    let mut resources = Vec::new();
    for kind in [BROKER_LOGGER, BROKER]
        .into_iter()
        .filter(|kind| types.contains(kind))
    {
        resources.push(resource(kind, text(&broker.id().0.to_string())));
    }
    if types.contains(&GROUP) {
        let groups = broker.configured_groups();
        resources.extend(groups.iter().map(|group| resource(GROUP, text(group))));
    }
    if types.contains(&TOPIC) {
        let topics = broker.topics();
        resources.extend(
            topics
                .iter()
                .map(|topic| resource(TOPIC, topic.name.clone())),
        );
    }
    resources
}
