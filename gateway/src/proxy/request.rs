//! A request on its way through the proxy's stack, and what is to happen to it.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::produce_response::TopicProduceResponse;
use kafka_protocol::protocol::StrBytes;

use super::frames::LENGTH_LEN;
use super::rewrite;
use crate::handlers::api_versions::unsupported_version_response;
use crate::protocol::api::{AnyRequest, AnyResponse, CloseReason, api_name};
use crate::protocol::wire::header::{self, PEEK_LEN, Peek};

/// A response is buffered whole, because its length precedes the addresses that change.
const FETCH_BYTES_MAX: i32 = 4 << 20;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    Relay,
    /// Relays the request, and holds its response.
    Delay(Duration),
    /// Relays the request, and closes the connection when its response arrives.
    LoseResponse,
    /// Relays the request, and shows its response to the tap.
    Watch,
    /// Relays a Produce request, and adds this result to its response.
    AddFailure(Box<TopicProduceResponse>),
    /// Sends this frame to the client instead.
    Respond(Bytes),
    Close,
}

pub(super) struct Request {
    /// With its length prefix.
    pub(super) frame: Bytes,
    pub(super) head: Peek,
    pub(super) client_id: Option<StrBytes>,
    /// `None` for an API or version that Fencepost does not support.
    pub(super) body: Option<AnyRequest>,
    /// False for Produce with `acks=0`.
    pub(super) has_response: bool,
    pub(super) action: Action,
}

impl Request {
    pub(super) fn decode(frame: Bytes) -> Result<Self> {
        let content = frame.slice(LENGTH_LEN..);
        let head = header::peek(&content).context("the request has no header")?;
        let (Peek { key, version, .. }, mut rest) = (head, content.slice(PEEK_LEN..));
        let client_id = header::client_id(&mut rest)?;
        let mut request = Self {
            frame,
            head,
            client_id,
            body: None,
            has_response: true,
            action: Action::Relay,
        };
        if rewrite::is_too_new(key, version) {
            let is_negotiation = key == ApiKey::ApiVersions as i16;
            ensure!(
                is_negotiation,
                "version {version} of {} is not supported",
                api_name(key)
            );
            request.head.version = 0;
            return request.respond(&AnyResponse::ApiVersions(Box::new(
                unsupported_version_response().into(),
            )));
        }
        let decoded = header::decode(&content)
            .and_then(|(_, body)| Ok((body.len(), AnyRequest::decode(key, version, body)?)));
        match decoded {
            Ok((len, body)) => {
                match &body {
                    AnyRequest::Produce(it) => request.has_response = it.acks != 0,
                    AnyRequest::Fetch(it) if it.max_bytes > FETCH_BYTES_MAX => {
                        request.limit_fetch(len);
                    }
                    _ => {}
                }
                request.body = Some(body);
            }
            Err(malformed @ CloseReason::Malformed(_)) => return Err(malformed.into()),
            // Before version 3, Produce starts with `acks`.
            Err(_) if key == ApiKey::Produce as i16 => {
                request.has_response = rest.try_get_i16()? != 0;
            }
            Err(_) => {}
        }
        Ok(request)
    }

    fn limit_fetch(&mut self, body_len: usize) {
        // `max_bytes` follows `replica_id` (up to version 14), `max_wait_ms` and `min_bytes`.
        let at = self.frame.len() - body_len + if self.head.version <= 14 { 12 } else { 8 };
        let mut frame = self.frame.to_vec();
        frame[at..at + 4].copy_from_slice(&FETCH_BYTES_MAX.to_be_bytes());
        self.frame = frame.into();
    }

    pub(super) fn with(self, action: Action) -> Self {
        Self { action, ..self }
    }

    pub(super) fn respond(self, response: &AnyResponse) -> Result<Self> {
        let encoded = response.encode(self.head.version, self.head.correlation_id)?;
        Ok(self.with(Action::Respond(encoded.to_vec().into())))
    }

    /// Responds with an error, or closes the connection if the request cannot have such a response.
    pub(super) fn reject(self, error: ResponseError) -> Result<Self> {
        match self
            .body
            .as_ref()
            .and_then(|it| it.rejection(self.head.version, error))
        {
            Some(response) if self.has_response => self.respond(&response),
            _ => Ok(self.with(Action::Close)),
        }
    }
}
