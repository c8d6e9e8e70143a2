//! The request stack: the page to read first.
//!
//! Outer to inner, one push a line. A layer either ends the request early, changes it, or brackets
//! what is inside; everything else is a function. Layers are composed statically and boxed at two
//! seams: the entry ([`Stack`]) and the call of the service. No layer may wait for anything
//! unbounded, and `poll_ready` is always ready: back-pressure is the reader that stops reading.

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
pub use crate::layers::request::{DecodedRequest, Ordered, RawRequest};
use crate::layers::rescue::RescueLayer;
use crate::layers::version_gate::VersionGateLayer;
use crate::metrics::Metrics;
use crate::protocol::api::ApiService;

/// The composed stack: cloned per connection, shared state inside.
pub type Stack = BoxCloneSyncService<RawRequest, Ordered, Infallible>;

/// Composes the stack around `service`.
pub fn compose(service: impl ApiService, metrics: &Arc<Metrics>, clock: &Arc<dyn Clock>) -> Stack {
    guarded(service, metrics, clock, (None, FaultLayer(None)))
}

/// The same with the security settings of a broker, and its injected faults.
pub(crate) fn guarded(
    service: impl ApiService,
    metrics: &Arc<Metrics>,
    clock: &Arc<dyn Clock>,
    (broker, faults): (Option<&Arc<Broker>>, FaultLayer),
) -> Stack {
    BoxCloneSyncService::new(
        ServiceBuilder::new()
            // Outermost, so that refusals and panics are counted and timed too.
            .layer(ObserveLayer::new(Arc::clone(metrics), Arc::clone(clock)))
            // Nothing below can end more than its own connection: errors and panics stop here.
            .layer(RescueLayer)
            // No byte of a body is looked at for a key or version that is not offered.
            .layer(VersionGateLayer::new())
            // Nothing below sees a client that has yet to authenticate, except for ApiVersions.
            .layer(AuthenticateLayer(
                broker.and_then(|it| it.security()).cloned(),
            ))
            // The bytes were admitted by the reader; from here on the answer holds them.
            .layer(AdmitLayer)
            // The guard walks every byte before the decoder does: the decoder trusts its input.
            .layer(GuardDecodeLayer)
            // Nothing below sees a name that the ACLs deny.
            .layer(AuthorizeLayer(broker.cloned()))
            .layer(faults)
            .service(Dispatch::new(service)),
    )
}
