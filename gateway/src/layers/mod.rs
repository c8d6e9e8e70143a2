//! The tower layers of the request stack, one per file. A concern that applies to every request
//! belongs here; `stack.rs` sets their order.
//!
//! Their futures are named and `Unpin`, because the innermost one is boxed: no layer allocates,
//! except when an injected fault fires, a quota applies or the ACLs change a response.

pub mod admit;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub mod dispatch;
pub(crate) mod faults;
pub mod guard_decode;
pub mod observe;
pub(crate) mod record_client;
mod rejection;
pub(crate) mod request;
pub mod rescue;
pub(crate) mod throttle;
pub mod version_gate;

#[cfg(test)]
pub(crate) mod testing {
    //! Helpers for the tests of the layers.

    use std::sync::{Arc, OnceLock};
    use std::time::Duration;

    use bytes::Bytes;

    use crate::layers::request::{Ordered, RawRequest};
    use crate::protocol::api::{ConnectionContext, Staged};
    use crate::protocol::turns::Turns;

    /// A request with correlation id 7 and no body.
    pub(crate) fn raw(key: i16, version: i16) -> RawRequest {
        RawRequest {
            connection: Arc::new(ConnectionContext {
                id: 1,
                peer: None,
                local: None,
                listener: 0,
                software: OnceLock::new(),
                turns: Turns::default(),
            }),
            key,
            version,
            correlation_id: 7,
            frame: Bytes::new(),
            received: Duration::ZERO,
            admitted: crate::protocol::admitted::RequestMemory::default(),
        }
    }

    /// A first-stage result without a response.
    pub(crate) fn silent() -> Ordered {
        Ordered::new(Staged::Silent, 0, 7)
    }
}
