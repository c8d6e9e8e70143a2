//! The tower stack that every request passes through. Start reading here.
//!
//! Layers are listed from outermost to innermost. A layer ends a request early, transforms it, or
//! wraps the inner call; all other logic is plain functions. Layers are composed statically and
//! boxed only at the entry ([`Stack`]) and at the service call. No layer may wait without a bound.
//! `poll_ready` is always ready: a connection applies backpressure by not reading.

use std::convert::Infallible;
use std::sync::Arc;

use store_adapter::runtime::Clock;
use tower::util::BoxCloneSyncService;
use tower::{ServiceBuilder, ServiceExt as _, service_fn};

use crate::broker::Broker;
use crate::layers::admit::AdmitLayer;
use crate::layers::authenticate::AuthenticateLayer;
use crate::layers::authorize::AuthorizeLayer;
use crate::layers::dispatch::{Dispatch, dispatch};
use crate::layers::faults::FaultLayer;
use crate::layers::guard_decode::{GuardDecode, GuardDecodeLayer};
use crate::layers::observe::ObserveLayer;
use crate::layers::record_client::record_client;
pub(crate) use crate::layers::request::AnyOrdered;
pub use crate::layers::request::{DecodedRequest, Ordered, RawRequest};
use crate::layers::rescue::RescueLayer;
use crate::layers::throttle::ThrottleLayer;
use crate::layers::version_gate::VersionGateLayer;
use crate::metrics::Metrics;
use crate::opened::Service;
use crate::protocol::api::{AnyRequest, ApiService};
use crate::security::Security;

/// A broker's stack: cloned per connection, shared state inside.
pub(crate) type AnyStack = BoxCloneSyncService<RawRequest, AnyOrdered, Infallible>;

/// Composes a broker's stack.
pub(crate) fn compose_for(
    broker: &Arc<Broker>,
    metrics: &Arc<Metrics>,
    clock: &Arc<dyn Clock>,
    faults: FaultLayer,
) -> AnyStack {
    let handler = Arc::clone(broker);
    let handle = move |request| {
        let broker = Arc::clone(&handler);
        dispatch(request, async move |context, it| {
            broker.call_any(&context, it).await
        })
    };
    BoxCloneSyncService::new(
        ServiceBuilder::new()
            // Outermost, so that rejections and panics are counted and timed too.
            .layer(ObserveLayer::new(Arc::clone(metrics), Arc::clone(clock)))
            // Errors and panics stop here, so they close at most their own connection.
            .layer(RescueLayer)
            // Rejects an unsupported API key or version before the body is parsed.
            .layer(VersionGateLayer::new())
            // Nothing below sees a client that has yet to authenticate, except for ApiVersions.
            .layer(AuthenticateLayer(broker.security().cloned()))
            // Keeps the request's bytes charged to the memory budget until its response is written.
            .layer(AdmitLayer)
            // Validates the frame before decoding, because the decoder trusts its input (`INV-W1`).
            .layer_fn(|inner| GuardDecode::new(inner, AnyRequest::decode))
            .map_request(record_client(Arc::clone(broker)))
            // Charges byte rate quotas, also for records that are then denied or rejected.
            .layer(ThrottleLayer::new(broker))
            // Nothing below sees a name that the ACLs deny.
            .layer(AuthorizeLayer(Arc::clone(broker)))
            .layer(faults)
            .service(service_fn(handle)),
    )
}

/// Composes the stack of `fencepost open`, which has no quotas, ACLs or faults.
pub(crate) fn compose_reader(
    service: &Arc<Service>,
    security: &Arc<Security>,
    metrics: &Arc<Metrics>,
) -> AnyStack {
    let clock = Arc::clone(&service.env.clock);
    let service = Arc::clone(service);
    let handle = move |request| {
        dispatch(request, |context, it| {
            Arc::clone(&service).call(context, it)
        })
    };
    BoxCloneSyncService::new(
        ServiceBuilder::new()
            .layer(ObserveLayer::new(Arc::clone(metrics), clock))
            .layer(RescueLayer)
            .layer(VersionGateLayer::new())
            .layer(AuthenticateLayer(Some(Arc::clone(security))))
            .layer(AdmitLayer)
            .layer_fn(|inner| GuardDecode::new(inner, AnyRequest::decode))
            .service(service_fn(handle)),
    )
}

/// The stack around an [`ApiService`].
pub type Stack = BoxCloneSyncService<RawRequest, Ordered, Infallible>;

/// Composes the layers that need no broker around `service`. Requests are neither authenticated nor
/// authorized.
pub fn compose(service: impl ApiService, metrics: &Arc<Metrics>, clock: &Arc<dyn Clock>) -> Stack {
    BoxCloneSyncService::new(
        ServiceBuilder::new()
            .layer(ObserveLayer::new(Arc::clone(metrics), Arc::clone(clock)))
            .layer(RescueLayer)
            .layer(VersionGateLayer::new())
            .layer(AdmitLayer)
            .layer(GuardDecodeLayer)
            .service(Dispatch::new(service)),
    )
}

pub(crate) fn widen(stack: Stack) -> AnyStack {
    BoxCloneSyncService::new(stack.map_response(|it| it.map(Into::into)))
}
