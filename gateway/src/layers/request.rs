//! The request and response types that pass between the layers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::observe::Timing;
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{
    AnyRequest, AnyResponse, ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged,
};

/// What a broker's own stack carries. The defaults of these types lack the later APIs.
pub(crate) type AnyDecoded = DecodedRequest<AnyRequest>;
pub(crate) type AnyOrdered = Ordered<AnyResponse>;

/// A complete frame, of which only the fixed header fields have been parsed.
#[derive(Debug)]
pub struct RawRequest {
    /// The connection.
    pub connection: Arc<ConnectionContext>,
    /// API key, not yet validated.
    pub key: i16,
    /// Request version, not yet validated.
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The header and body, without the length prefix.
    pub frame: Bytes,
    /// When the frame's last byte arrived, on the monotonic clock.
    pub received: Duration,
    /// The frame's share of the request memory budget.
    pub admitted: RequestMemory,
}

/// A request between decoding and dispatch.
#[derive(Debug)]
pub struct DecodedRequest<Q = ApiRequest> {
    /// The header fields and connection state, for the handler.
    pub context: RequestContext,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The body.
    pub request: Q,
}

/// A request whose effects are now ordered among those of its connection, so that the next request
/// can be read. Holds what the connection's writer needs to send the response.
#[derive(Debug)]
pub struct Ordered<R = ApiResponse> {
    /// The response, a future for it, or the decision to send none.
    pub answer: Staged<R>,
    /// Version in which the response is encoded; not always the request's version (KIP-511).
    pub version: i16,
    /// Correlation id of the request.
    pub correlation_id: i32,
    /// The request's share of the memory budget, released once the response is written.
    pub admitted: RequestMemory,
    /// The latency timer, stopped when the response is ready.
    pub timing: Option<Timing>,
}

impl Ordered {
    /// Creates a result with no memory share and no timer; outer layers add those.
    pub fn new(answer: Staged<ApiResponse>, version: i16, correlation_id: i32) -> Self {
        Self::of(answer, version, correlation_id)
    }
}

impl<R> Ordered<R> {
    /// [`Ordered::new`] for any type of response.
    pub(crate) fn of(answer: Staged<R>, version: i16, correlation_id: i32) -> Self {
        Self {
            answer,
            version,
            correlation_id,
            admitted: RequestMemory::default(),
            timing: None,
        }
    }

    pub(crate) fn map<S: Send + 'static>(
        self,
        convert: impl FnOnce(R) -> S + Send + 'static,
    ) -> Ordered<S>
    where
        R: Send + 'static,
    {
        Ordered {
            answer: self.answer.map(convert),
            version: self.version,
            correlation_id: self.correlation_id,
            admitted: self.admitted,
            timing: self.timing,
        }
    }
}
