//! FindCoordinator (key 10), versions 0 to 6. v1 adds key types, v4 batched keys, v6 type SHARE.
//!
//! A hash of the group ID or transactional ID selects the coordinator. The response has that
//! broker's address on the listener that the client used. An unknown coordinator or the type SHARE
//! gets `COORDINATOR_NOT_AVAILABLE (15)`, which clients retry. An unknown key type, or SHARE
//! before v6, gets `INVALID_REQUEST (42)`.
//!
//! Difference from Kafka: a duplicate key gets only one result.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use crate::broker::{Broker, Routing};
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;
const KEY_TYPE_SHARE: i8 = 2;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &FindCoordinatorRequest,
) -> Staged<AnyResponse> {
    let routing = broker.routing();
    let find = |key: &StrBytes| find(&routing, context, request.key_type, key);
    let mut response = FindCoordinatorResponse::default();
    if context.version >= 4 {
        let mut seen = BTreeSet::new();
        let keys = request.coordinator_keys.iter();
        let keys = keys.filter(|key| seen.insert(*key));
        response.coordinators = keys.map(find).collect();
    } else {
        let found = find(&request.key);
        response.node_id = found.node_id;
        response.host = found.host;
        response.port = found.port;
        response.error_code = found.error_code;
        response.error_message = found.error_message;
    }
    Staged::Now(AnyResponse::FindCoordinator(Box::new(response)))
}

fn find(
    routing: &Routing<'_>,
    context: &RequestContext,
    key_type: i8,
    key: &StrBytes,
) -> Coordinator {
    let mut coordinator = Coordinator::default().with_key(key.clone());
    let owner = match key_type {
        KEY_TYPE_GROUP => routing.group_coordinator(key),
        KEY_TYPE_TRANSACTION => routing.txn_coordinator(key),
        _ => None,
    };
    if let Some(id) = owner
        && let Some((host, port)) = routing.address(id, context.connection.listener)
    {
        let located = coordinator.with_node_id(id).with_host(host).with_port(port);
        return located.with_error_message(None);
    }
    let code = match key_type {
        KEY_TYPE_GROUP | KEY_TYPE_TRANSACTION => ResponseError::CoordinatorNotAvailable,
        KEY_TYPE_SHARE if context.version >= 6 => ResponseError::CoordinatorNotAvailable,
        _ => ResponseError::InvalidRequest,
    };
    let message = match code {
        ResponseError::InvalidRequest => "unknown coordinator key type",
        _ => "no coordinator is available for this key",
    };
    coordinator.node_id = BrokerId(-1);
    coordinator.port = -1;
    coordinator.error_code = code.code();
    coordinator.error_message = Some(StrBytes::from_static_str(message));
    coordinator
}
