//! DescribeCluster (key 60), versions 0 to 2. v1 adds endpoint types. v2 can request fenced
//! brokers, which are those that are down.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::StrBytes;

use super::shared::operations;
use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &DescribeClusterRequest,
) -> Staged<AnyResponse> {
    let mut response = DescribeClusterResponse::default();
    response.error_message = None;
    response.cluster_authorized_operations = operations::OMITTED;
    // Before v1 brokers are the only endpoints.
    let endpoint_type = if context.version >= 1 {
        request.endpoint_type
    } else {
        BROKERS
    };
    match endpoint_type {
        BROKERS => describe(broker, context, request, &mut response),
        CONTROLLERS => reject(
            &mut response,
            ResponseError::MismatchedEndpointType,
            "The request was sent to a broker endpoint, but it asks for a controller endpoint.",
        ),
        _ => reject(
            &mut response,
            ResponseError::UnsupportedEndpointType,
            "Unsupported endpoint type.",
        ),
    }
    Staged::Now(AnyResponse::DescribeCluster(Box::new(response)))
}

fn reject(response: &mut DescribeClusterResponse, code: ResponseError, reason: &'static str) {
    response.error_code = code.code();
    response.error_message = Some(StrBytes::from_static_str(reason));
}

fn describe(
    broker: &Broker,
    context: &RequestContext,
    request: &DescribeClusterRequest,
    response: &mut DescribeClusterResponse,
) {
    let routing = broker.routing();
    let listener = context.connection.listener;
    let to_entry = |(id, host, port)| {
        let listed = DescribeClusterBroker::default().with_broker_id(id);
        listed
            .with_host(host)
            .with_port(port)
            .with_rack(routing.rack(id))
    };
    let brokers = &mut response.brokers;
    brokers.extend(routing.brokers(listener).into_iter().map(to_entry));
    if request.include_fenced_brokers {
        brokers.extend(routing.fenced_ids().filter_map(|id| {
            let (host, port) = routing.address(id, listener)?;
            Some(to_entry((id, host, port)).with_is_fenced(true))
        }));
        brokers.sort_by_key(|listed| listed.broker_id);
    }
    response.endpoint_type = BROKERS;
    response.cluster_id = broker.cluster_id();
    // The controller if it is live, or else another broker: any one accepts admin requests.
    response.controller_id = routing.admin_target(context.connection.listener);
    if request.include_cluster_authorized_operations {
        // All operations. The authorization layer removes those that the client's ACLs deny.
        response.cluster_authorized_operations = operations::CLUSTER;
    }
}
