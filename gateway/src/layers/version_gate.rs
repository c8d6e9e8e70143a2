//! Rejects unsupported API keys and versions before the request body is parsed.
//!
//! As in Kafka, the connection is closed, with one exception. An ApiVersions request of an unknown
//! or negative version gets `UNSUPPORTED_VERSION (35)` in a v0 response that lists only
//! ApiVersions, so that a newer client can retry with a lower version (KIP-511).

use std::future::{Future, Ready, ready};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use kafka_protocol::messages::ApiKey;
use tower::{Layer, Service};

use crate::handlers::api_versions;
use crate::layers::request::{Ordered, RawRequest};
use crate::protocol::api::{ApiResponse, CloseReason, Staged, api_table};

const API_VERSIONS: i16 = ApiKey::ApiVersions as i16;

/// Rejects unsupported API keys and versions.
#[derive(Debug, Clone)]
pub struct VersionGateLayer {
    /// Supported versions, indexed by API key.
    supported: Arc<[Option<RangeInclusive<i16>>]>,
}

impl VersionGateLayer {
    /// Accepts the keys and versions in the API table.
    pub fn new() -> Self {
        let table = api_table();
        let last = table.iter().map(|api| api.key).max().unwrap_or(0);
        let supported = (0..=last)
            .map(|key| {
                let row = table.iter().find(|api| api.key == key);
                row.map(|api| api.versions.clone())
            })
            .collect();
        Self { supported }
    }
}

impl Default for VersionGateLayer {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> Layer<S> for VersionGateLayer {
    type Service = VersionGate<S>;
    fn layer(&self, inner: S) -> VersionGate<S> {
        VersionGate {
            inner,
            supported: Arc::clone(&self.supported),
        }
    }
}

/// The service of [`VersionGateLayer`].
#[derive(Debug, Clone)]
pub struct VersionGate<S> {
    inner: S,
    supported: Arc<[Option<RangeInclusive<i16>>]>,
}

impl<S> VersionGate<S> {
    fn supported_versions(&self, key: i16) -> Option<&RangeInclusive<i16>> {
        self.supported.get(usize::try_from(key).ok()?)?.as_ref()
    }

    /// The response to send (`Ok`) or the reason to close (`Err`); `None` lets the request through.
    fn rejection<R: From<ApiResponse>>(
        &self,
        request: &RawRequest,
    ) -> Option<Result<Ordered<R>, CloseReason>> {
        let (key, version) = (request.key, request.version);
        match self.supported_versions(key) {
            None => Some(Err(CloseReason::UnsupportedKey(key))),
            Some(versions) if versions.contains(&version) => None,
            Some(_) if key == API_VERSIONS => {
                let response = ApiResponse::ApiVersions(Box::new(
                    api_versions::unsupported_version_response(),
                ));
                let staged = Staged::Now(response.into());
                Some(Ok(Ordered::of(staged, 0, request.correlation_id)))
            }
            Some(_) => Some(Err(CloseReason::UnsupportedVersion { key, version })),
        }
    }
}

impl<S, R> Service<RawRequest> for VersionGate<S>
where
    S: Service<RawRequest, Response = Ordered<R>, Error: From<CloseReason>>,
    S::Future: Future<Output = Result<Ordered<R>, S::Error>>,
    R: From<ApiResponse>,
{
    type Response = Ordered<R>;
    type Error = S::Error;
    type Future = Either<Ready<Result<Ordered<R>, S::Error>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: RawRequest) -> Self::Future {
        match self.rejection(&request) {
            Some(outcome) => Either::Left(ready(outcome.map_err(S::Error::from))),
            None => Either::Right(self.inner.call(request)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tower_test::mock;

    use super::*;
    use crate::layers::testing::{raw, silent};

    #[tokio::test]
    async fn supported_version_is_passed_on() {
        let (mut stack, mut handle) =
            mock::spawn_layer::<RawRequest, Ordered, _>(VersionGateLayer::new());
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        let outcome = stack.call(raw(0, 3));
        let (inner, reply) = handle.next_request().await.unwrap();
        assert_eq!((inner.key, inner.version), (0, 3));
        reply.send_response(silent());
        assert!(matches!(outcome.await.unwrap().answer, Staged::Silent));
    }

    #[tokio::test]
    async fn unsupported_key_or_version_closes_the_connection() {
        let (mut stack, mut handle) =
            mock::spawn_layer::<RawRequest, Ordered, _>(VersionGateLayer::new());
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        // Produce v0-2 are advertised for old librdkafka versions, but still rejected.
        for (key, version) in [(0, 2), (0, 14), (1, 3), (3, 14), (22, 6), (3, -1)] {
            let error = stack.call(raw(key, version)).await.unwrap_err();
            assert_eq!(
                *error.downcast::<CloseReason>().unwrap(),
                CloseReason::UnsupportedVersion { key, version }
            );
        }
        for key in [9999, -1, 4, 52, 56, i16::MIN, i16::MAX] {
            let error = stack.call(raw(key, 0)).await.unwrap_err();
            assert_eq!(
                *error.downcast::<CloseReason>().unwrap(),
                CloseReason::UnsupportedKey(key)
            );
        }
    }

    #[tokio::test]
    async fn unsupported_api_versions_request_gets_a_v0_error_response() {
        let (mut stack, mut handle) =
            mock::spawn_layer::<RawRequest, Ordered, _>(VersionGateLayer::new());
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        for version in [6, 99, -1] {
            let ordered = stack.call(raw(18, version)).await.unwrap();
            assert_eq!(ordered.version, 0);
            assert_eq!(ordered.correlation_id, 7);
            let Staged::Now(ApiResponse::ApiVersions(response)) = ordered.answer else {
                panic!("not an ApiVersions answer");
            };
            assert_eq!(response.error_code, 35);
            let keys: Vec<_> = response
                .api_keys
                .iter()
                .map(|api| (api.api_key, api.min_version, api.max_version))
                .collect();
            assert_eq!(keys, [(18, 0, 5)]);
        }
    }
}
