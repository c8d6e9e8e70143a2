//! The APIs of streams groups (KIP-1071).

pub(super) mod describe;
pub(super) mod heartbeat;
mod request;

use kafka_protocol::error::ResponseError;

use super::shared::config_resource::Rejection;
use crate::broker::Broker;

fn check_enabled(broker: &Broker) -> Result<(), Rejection> {
    let reason = "Streams groups need streams.version=1, and a release with them on every broker.";
    let disabled = || Rejection::new(ResponseError::UnsupportedVersion, reason);
    broker
        .has_streams_groups()
        .then_some(())
        .ok_or_else(disabled)
}
