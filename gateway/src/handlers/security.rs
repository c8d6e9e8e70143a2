//! Fixed responses. The authentication layer serves SASL exchanges, so a SASL request that reaches
//! a handler is outside one and is rejected.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;

use super::text;
use crate::protocol::api::{ApiResponse, Staged};

const ILLEGAL: ResponseError = ResponseError::IllegalSaslState;

/// SaslHandshake (key 17).
pub(crate) fn handshake() -> Staged<ApiResponse> {
    let response = kp::SaslHandshakeResponse::default().with_error_code(ILLEGAL.code());
    Staged::Now(ApiResponse::SaslHandshake(Box::new(response)))
}

/// SaslAuthenticate (key 36).
pub(crate) fn authenticate() -> Staged<ApiResponse> {
    let response = kp::SaslAuthenticateResponse::default()
        .with_error_code(ILLEGAL.code())
        .with_error_message(Some(text("No SASL exchange is in progress.")));
    Staged::Now(ApiResponse::SaslAuthenticate(Box::new(response)))
}
