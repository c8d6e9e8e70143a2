//! The tower stack that every request passes through. Start reading here.
//!
//! Layers are listed from outermost to innermost. A layer ends a request early, transforms it, or
//! wraps the inner call; all other logic is plain functions. Layers are composed statically and
//! boxed only at the entry ([`Stack`]) and at the service call. No layer may wait without a bound.
//! `poll_ready` is always ready: a connection applies backpressure by not reading.

use std::convert::Infallible;
use std::sync::Arc;

use store_adapter::runtime::Clock;
use tower::ServiceBuilder;
use tower::util::BoxCloneSyncService;

use crate::broker::Broker;
use crate::layers::admit::AdmitLayer;
use crate::layers::authenticate::AuthenticateLayer;
use crate::layers::authorize::AuthorizeLayer;
use crate::layers::dispatch::Dispatch;
use crate::layers::faults::FaultLayer;
use crate::layers::guard_decode::GuardDecodeLayer;
use crate::layers::observe::ObserveLayer;
use crate::layers::record_client::record_client;
pub use crate::layers::request::{DecodedRequest, Ordered, RawRequest};
use crate::layers::rescue::RescueLayer;
use crate::layers::throttle::ThrottleLayer;
use crate::layers::version_gate::VersionGateLayer;
use crate::metrics::Metrics;
use crate::protocol::api::ApiService;

/// The composed stack: cloned per connection, shared state inside.
pub type Stack = BoxCloneSyncService<RawRequest, Ordered, Infallible>;

/// Composes the stack around `service`.
pub fn compose(service: impl ApiService, metrics: &Arc<Metrics>, clock: &Arc<dyn Clock>) -> Stack {
    compose_with_security(service, metrics, clock, (None, FaultLayer(None)))
}

/// Like [`compose`], with a broker's security settings and injected faults. Without a broker,
/// requests are neither authenticated nor authorized.
pub(crate) fn compose_with_security(
    service: impl ApiService,
    metrics: &Arc<Metrics>,
    clock: &Arc<dyn Clock>,
    (broker, faults): (Option<&Arc<Broker>>, FaultLayer),
) -> Stack {
    BoxCloneSyncService::new(
        ServiceBuilder::new()
            // Outermost, so that rejections and panics are counted and timed too.
            .layer(ObserveLayer::new(Arc::clone(metrics), Arc::clone(clock)))
            // Errors and panics stop here, so they close at most their own connection.
            .layer(RescueLayer)
            // Rejects an unsupported API key or version before the body is parsed.
            .layer(VersionGateLayer::new())
            // Nothing below sees a client that has yet to authenticate, except for ApiVersions.
            .layer(AuthenticateLayer(
                broker.and_then(|it| it.security()).cloned(),
            ))
            // Keeps the request's bytes charged to the memory budget until its response is written.
            .layer(AdmitLayer)
            // Validates the frame before decoding, because the decoder trusts its input (`INV-W1`).
            .layer(GuardDecodeLayer)
            .map_request(record_client(broker.cloned()))
            // Charges byte rate quotas, also for records that are then denied or rejected.
            .layer(ThrottleLayer::new(broker))
            // Nothing below sees a name that the ACLs deny.
            .layer(AuthorizeLayer(broker.cloned()))
            .layer(faults)
            .service(Dispatch::new(service)),
    )
}
