//! Decodes a frame: parses the header, validates the body against its schema, and only then runs
//! the decoder, which trusts the lengths in its input (`INV-W1`).
//!
//! A malformed frame closes the connection, as in Kafka. An outer layer has checked the version.

use std::future::{Future, Ready, ready};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::Either;
use tower::{Layer, Service};

use crate::layers::request::{DecodedRequest, Ordered, RawRequest};
use crate::protocol::api::{ApiRequest, CloseReason, RequestContext};
use crate::protocol::wire::{codec, header};

/// Validates and decodes request frames.
#[derive(Debug, Clone, Copy)]
pub struct GuardDecodeLayer;

impl<S> Layer<S> for GuardDecodeLayer {
    type Service = GuardDecode<S>;
    fn layer(&self, inner: S) -> GuardDecode<S> {
        GuardDecode::new(inner, codec::decode)
    }
}

/// The service of [`GuardDecodeLayer`].
#[derive(Debug, Clone)]
pub struct GuardDecode<S, Q = ApiRequest> {
    inner: S,
    decode_body: DecodeBody<Q>,
}

/// Takes a request's key, version and body.
type DecodeBody<Q> = fn(i16, i16, Bytes) -> Result<Q, CloseReason>;

impl<S, Q> GuardDecode<S, Q> {
    pub(crate) fn new(inner: S, decode_body: DecodeBody<Q>) -> Self {
        Self { inner, decode_body }
    }
}

impl<S, Q, R> Service<RawRequest> for GuardDecode<S, Q>
where
    S: Service<DecodedRequest<Q>, Response = Ordered<R>, Error: From<CloseReason>>,
    S::Future: Future<Output = Result<Ordered<R>, S::Error>>,
{
    type Response = Ordered<R>;
    type Error = S::Error;
    type Future = Either<Ready<Result<Ordered<R>, S::Error>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, raw: RawRequest) -> Self::Future {
        match decode(raw, self.decode_body) {
            Ok(request) => Either::Right(self.inner.call(request)),
            Err(reason) => Either::Left(ready(Err(reason.into()))),
        }
    }
}

pub(super) fn decode<Q>(
    raw: RawRequest,
    decode_body: DecodeBody<Q>,
) -> Result<DecodedRequest<Q>, CloseReason> {
    let (header, body) = header::decode(&raw.frame)?;
    let request = decode_body(header.key, header.version, body)?;
    Ok(DecodedRequest {
        context: RequestContext {
            connection: raw.connection,
            version: header.version,
            client_id: header.client_id,
            received: raw.received,
            // The frame's share of the request memory limit, which the decoded request keeps.
            admitted: raw.admitted,
        },
        correlation_id: header.correlation_id,
        request,
    })
}

#[cfg(test)]
mod tests {
    use tower_test::mock;

    use super::*;
    use crate::layers::testing::{raw, silent};
    use crate::protocol::api::Staged;

    #[tokio::test]
    async fn valid_frame_is_decoded() {
        let (mut stack, mut handle) =
            mock::spawn_layer::<DecodedRequest, Ordered, _>(GuardDecodeLayer);
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        let mut request = raw(3, 1);
        // Metadata v1 from client "me", with an empty topic list.
        request.frame = Bytes::from_static(b"\0\x03\0\x01\0\0\0\x07\0\x02me\0\0\0\0");
        let outcome = stack.call(request);
        let (decoded, reply) = handle.next_request().await.unwrap();
        assert_eq!(decoded.correlation_id, 7);
        assert_eq!(decoded.context.client_id.as_deref(), Some("me"));
        assert!(matches!(decoded.request, ApiRequest::Metadata(_)));
        reply.send_response(silent());
        assert!(matches!(outcome.await.unwrap().answer, Staged::Silent));
    }

    #[tokio::test]
    async fn malformed_frame_is_rejected() {
        let (mut stack, mut handle) =
            mock::spawn_layer::<DecodedRequest, Ordered, _>(GuardDecodeLayer);
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        for frame in [
            &b"\0\x03\0\x01\0\0\0\x07"[..],
            b"\0\x03\0\x01\0\0\0\x07\0\x09me",
            b"\0\x03\0\x01\0\0\0\x07\0\x02me\x7f\xff\xff\xff",
            b"\0\x03\0\x01\0\0\0\x07\0\x02me\0\0\0\x01\0\x09x",
        ] {
            let mut request = raw(3, 1);
            request.frame = Bytes::from_static(frame);
            let error = stack.call(request).await.unwrap_err();
            let reason = error.downcast::<CloseReason>().unwrap();
            assert!(matches!(*reason, CloseReason::Malformed(_)), "{reason}");
        }
    }
}
