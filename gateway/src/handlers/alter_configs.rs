//! AlterConfigs (key 33), versions 0 to 2: replaces all configs of a resource. Kafka deprecates it
//! in favor of IncrementalAlterConfigs.
//!
//! The new configs take effect before the response is sent.

use std::sync::Arc;

use kafka_protocol::messages::AlterConfigsRequest;
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;

use super::shared::config_resource::{self, Change, Rejection, alter_each};
use super::shared::mirror;
use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> Staged<AnyResponse> {
    alter_each!(AlterConfigs, broker, context, request, alter_resource)
}

async fn alter_resource(
    broker: &Broker,
    context: &RequestContext,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Rejection> {
    let entries = resource.configs.iter();
    // The configs of a mirror topic (a copy from another cluster) need an extra permission.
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
