//! IncrementalAlterConfigs (key 44), versions 0 and 1: sets or deletes single configs, and appends
//! to or subtracts from lists.
//!
//! The new configs take effect before the response is sent. Of the dynamic broker configs, only the
//! topic defaults have an effect.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::shared::config_resource::{self, Change, Rejection, alter_each};
use super::shared::mirror;
use crate::broker::Broker;
use crate::config::topic_config::ConfigOp;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> Staged<AnyResponse> {
    // Calls `alter_resource` for each resource, and collects the results into the response.
    alter_each!(
        IncrementalAlterConfigs,
        broker,
        context,
        request,
        alter_resource
    )
}

async fn alter_resource(
    broker: &Broker,
    context: &RequestContext,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Rejection> {
    let entries = resource.configs.iter();
    // The configs that make a topic a read-only copy of another cluster's need extra permission.
    mirror::authorize_configs(broker, context, entries.clone().map(|entry| &entry.name))?;
    config_resource::check_entries(entries.map(|entry| {
        let has_value = entry.config_operation == DELETE || entry.value.is_some();
        (&entry.name, has_value)
    }))?;
    let operations = resource.configs.iter().map(operation);
    let change = Change::Operations(operations.collect::<Result<_, _>>()?);
    let (kind, name) = (resource.resource_type, &resource.resource_name);
    config_resource::alter(broker, kind, name, change, validate_only).await
}

fn operation(entry: &AlterableConfig) -> Result<(String, ConfigOp), Rejection> {
    let value = entry.value.as_ref().map(ToString::to_string);
    let value = value.unwrap_or_default();
    let op = match entry.config_operation {
        SET => ConfigOp::Set(value),
        DELETE => ConfigOp::Delete,
        APPEND => ConfigOp::Append(value),
        SUBTRACT => ConfigOp::Subtract(value),
        other => {
            let message = format!("Unknown config operation {other}.");
            return Err(Rejection::new(ResponseError::InvalidRequest, message));
        }
    };
    Ok((entry.name.to_string(), op))
}
