//! AlterConfigs (key 33), versions 0 to 2: replaces all configs of a resource. Kafka deprecates it
//! in favor of IncrementalAlterConfigs.
//!
//! The new configs take effect before the response is sent.

use std::sync::Arc;

use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::shared::config_resource::{self, Change, Rejection};
use super::shared::mirror;
use crate::broker::Broker;
use crate::protocol::api::{ApiResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> Staged<ApiResponse> {
    let (broker, context) = (broker.clone(), context.clone());
    Staged::Later(Box::pin(async move {
        let named = request.resources.iter();
        let named = named.map(|one| (one.resource_type, &one.resource_name));
        let duplicates = config_resource::duplicates(named);
        let mut response = AlterConfigsResponse::default();
        for resource in request.resources {
            let mut result = AlterConfigsResourceResponse::default();
            result.resource_type = resource.resource_type;
            result.resource_name = resource.resource_name.clone();
            result.error_message = None;
            let outcome =
                if duplicates.contains(&(resource.resource_type, resource.resource_name.clone())) {
                    Err(config_resource::duplicate_error())
                } else {
                    alter_resource(&broker, &context, &resource, request.validate_only).await
                };
            if let Err(rejection) = outcome {
                result.error_code = rejection.code.code();
                result.error_message = Some(StrBytes::from_string(rejection.message));
            }
            response.responses.push(result);
        }
        ApiResponse::AlterConfigs(Box::new(response))
    }))
}

async fn alter_resource(
    broker: &Broker,
    context: &RequestContext,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Rejection> {
    let entries = resource.configs.iter();
    mirror::authorize_configs(broker, context, entries.clone().map(|entry| &entry.name))?;
    config_resource::check_entries(entries.map(|entry| (&entry.name, entry.value.is_some())))?;
    let configs = resource.configs.iter().filter_map(|entry| {
        let value = entry.value.as_ref()?;
        Some((entry.name.to_string(), value.to_string()))
    });
    let change = Change::Replace(configs.collect());
    let (kind, name) = (resource.resource_type, &resource.resource_name);
    config_resource::alter(broker, kind, name, change, validate_only).await
}
