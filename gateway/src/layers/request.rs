//! What passes between the layers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::observe::Timing;
use crate::protocol::admitted::Admitted;
use crate::protocol::api::{ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged};

/// A whole frame with its header read and its body untouched.
#[derive(Debug)]
pub struct RawRequest {
    /// The connection.
    pub connection: Arc<ConnectionContext>,
    /// Api key, any value.
    pub key: i16,
    /// Request version, any value.
    pub version: i16,
    /// Echoed in the answer, any value.
    pub correlation_id: i32,
    /// The frame behind its length: header and body.
    pub frame: Bytes,
    /// When the frame was complete, on the monotonic clock.
    pub received: Duration,
    /// The bytes of the frame in the budget for requests in memory.
    pub admitted: Admitted,
}

/// A request between decoding and dispatch.
#[derive(Debug)]
pub struct DecodedRequest {
    /// What the handler knows besides the body.
    pub context: RequestContext,
    /// Echoed in the answer.
    pub correlation_id: i32,
    /// The body.
    pub request: ApiRequest,
}

/// The outcome of the first stage, with what the writer needs for the second.
#[derive(Debug)]
pub struct Ordered {
    /// The answer, or the promise of one.
    pub answer: Staged<ApiResponse>,
    /// Version in which the answer is encoded: not always that of the request (KIP-511).
    pub version: i16,
    /// Correlation id of the request.
    pub correlation_id: i32,
    /// Gives the bytes of the request back once the answer is written.
    pub admitted: Admitted,
    /// Stops the watch once the answer is there.
    pub timing: Option<Timing>,
}

impl Ordered {
    /// An outcome that holds nothing yet.
    pub fn new(answer: Staged<ApiResponse>, version: i16, correlation_id: i32) -> Self {
        Self {
            answer,
            version,
            correlation_id,
            admitted: Admitted::default(),
            timing: None,
        }
    }
}
