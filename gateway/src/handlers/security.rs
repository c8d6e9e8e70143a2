//! Fixed responses. The authentication layer serves SASL exchanges, so a SASL request that reaches
//! a handler is outside one and is rejected.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;

use super::text;
use crate::protocol::api::{AnyResponse, Staged};

const ILLEGAL: ResponseError = ResponseError::IllegalSaslState;

/// SaslHandshake (key 17).
pub(crate) fn handshake() -> Staged<AnyResponse> {
    let response = kp::SaslHandshakeResponse::default().with_error_code(ILLEGAL.code());
    Staged::Now(AnyResponse::SaslHandshake(Box::new(response)))
}

/// SaslAuthenticate (key 36).
pub(crate) fn authenticate() -> Staged<AnyResponse> {
    let response = kp::SaslAuthenticateResponse::default()
        .with_error_code(ILLEGAL.code())
        .with_error_message(Some(text("No SASL exchange is in progress.")));
    Staged::Now(AnyResponse::SaslAuthenticate(Box::new(response)))
}
