//! The request and response types that pass between the layers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::observe::Timing;
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged};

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
pub struct DecodedRequest {
    /// The header fields and connection state, for the handler.
    pub context: RequestContext,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The body.
    pub request: ApiRequest,
}

/// A request whose effects are now ordered among those of its connection, so that the next request
/// can be read. Holds what the connection's writer needs to send the response.
#[derive(Debug)]
pub struct Ordered {
    /// The response, a future for it, or the decision to send none.
    pub answer: Staged<ApiResponse>,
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
        Self {
            answer,
            version,
            correlation_id,
            admitted: RequestMemory::default(),
            timing: None,
        }
    }
}
