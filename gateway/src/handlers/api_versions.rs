//! ApiVersions (key 18), v0-v5. From v5 a client may name the cluster and broker that it expects.
//!
//! The response is built from the handler list and the feature table. From v3 the request has the
//! client's software name and version, which are kept for the connection. A value outside Kafka's
//! pattern gets `INVALID_REQUEST (42)` with no API keys, and the connection stays usable. v0 to v3
//! omit supported features that start at level 0 (KAFKA-17492). The response header is always v0.

use gateway_formats::messages;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::protocol::api::{AnyResponse, ApiInfo, RequestContext, Staged, api_table};
use crate::protocol::features::Features;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{build_response as answer, unsupported_version_response as step_down};

pub(crate) fn handle(
    broker: &Broker,
    context: &RequestContext,
    request: messages::ApiVersionsRequest,
) -> Staged<AnyResponse> {
    let features = broker.features();
    let response = respond_as(
        &broker.cluster_id(),
        broker.id().0,
        context,
        request,
        &features,
    );
    Staged::Now(AnyResponse::ApiVersions(Box::new(response.into())))
}

/// The response of this node of this cluster, which the client may not have expected.
pub(crate) fn respond_as(
    cluster_id: &str,
    node_id: i32,
    context: &RequestContext,
    mut request: messages::ApiVersionsRequest,
    features: &Features,
) -> ApiVersionsResponse {
    let error = match (request.cluster_id.take(), request.node_id) {
        (None, -1) => None,
        (None, _) | (_, -1) => Some(ResponseError::InvalidRequest),
        (Some(cluster), node) if cluster.as_str() == cluster_id && node == node_id => None,
        _ => Some(ResponseError::RebootstrapRequired),
    };
    let response = build_response(context, &request.into(), features);
    match error.filter(|_| response.error_code == 0) {
        Some(error) => ApiVersionsResponse::default().with_error_code(error.code()),
        None => response,
    }
}

/// Builds the response, and records the client's software name for the connection.
pub fn build_response(
    context: &RequestContext,
    request: &ApiVersionsRequest,
    features: &Features,
) -> ApiVersionsResponse {
    if context.version >= 3 {
        let name = &request.client_software_name;
        let version = &request.client_software_version;
        if !is_software_name(name) || !is_software_name(version) {
            return ApiVersionsResponse::default()
                .with_error_code(ResponseError::InvalidRequest.code());
        }
        // The first request's values are kept, as copies so that its buffer can be freed.
        context.connection.software.get_or_init(|| {
            let copy = |s: &StrBytes| StrBytes::from_string(s.as_str().to_owned());
            (copy(name), copy(version))
        });
    }
    let response =
        ApiVersionsResponse::default().with_api_keys(api_table().iter().map(advertised).collect());
    with_features(response, context.version, features)
}

/// The response to an unsupported version (KIP-511). It lists only this API, and is encoded as v0.
pub fn unsupported_version_response() -> ApiVersionsResponse {
    let own_key = ApiKey::ApiVersions as i16;
    let rows = api_table().into_iter().filter(|api| api.key == own_key);
    ApiVersionsResponse::default()
        .with_error_code(ResponseError::UnsupportedVersion.code())
        .with_api_keys(rows.map(|api| advertised(&api)).collect())
}

fn advertised(api: &ApiInfo) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key)
        .with_min_version(api.advertised_min)
        .with_max_version(*api.versions.end())
}

fn with_features(
    response: ApiVersionsResponse,
    version: i16,
    features: &Features,
) -> ApiVersionsResponse {
    let supported = features
        .table
        .iter()
        .filter(|feature| version >= 4 || feature.min > 0)
        .map(|feature| {
            SupportedFeatureKey::default()
                .with_name(StrBytes::from_static_str(feature.name))
                .with_min_version(feature.min)
                .with_max_version(feature.max)
        });
    let finalized = features
        .table
        .iter()
        .filter(|feature| feature.finalized > 0)
        .map(|feature| {
            FinalizedFeatureKey::default()
                .with_name(StrBytes::from_static_str(feature.name))
                .with_min_version_level(feature.finalized)
                .with_max_version_level(feature.finalized)
        });
    response
        .with_supported_features(supported.collect())
        .with_finalized_features_epoch(features.epoch)
        .with_finalized_features(finalized.collect())
}

/// Kafka's pattern `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_software_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    let alphanumeric = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let inner = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    alphanumeric(bytes.first()) && alphanumeric(bytes.last()) && bytes.iter().all(inner)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};
    use std::time::Duration;

    use super::*;
    use crate::protocol::api::ConnectionContext;
    use crate::protocol::features::Feature;
    use crate::protocol::turns::Turns;

    fn context(version: i16) -> RequestContext {
        RequestContext {
            admitted: crate::protocol::admitted::RequestMemory::default(),
            connection: Arc::new(ConnectionContext {
                id: 1,
                peer: None,
                local: None,
                listener: 0,
                software: OnceLock::new(),
                turns: Turns::default(),
            }),
            version,
            client_id: None,
            received: Duration::ZERO,
        }
    }

    fn request(name: &str, version: &str) -> ApiVersionsRequest {
        ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_string(name.to_owned()))
            .with_client_software_version(StrBytes::from_string(version.to_owned()))
    }

    #[test]
    fn api_keys_are_sorted_and_produce_advertises_v0() {
        let response = build_response(&context(0), &request("", ""), &Features::default());
        assert_eq!(response.error_code, 0);
        let keys: Vec<i16> = response.api_keys.iter().map(|api| api.api_key).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:?}");
        let produce = &response.api_keys[0];
        assert_eq!(
            (produce.api_key, produce.min_version, produce.max_version),
            (0, 0, 13)
        );
    }

    #[test]
    fn client_software_name_is_validated_from_v3() {
        for (name, version, code) in [
            ("apache-kafka-java", "4.3.1", 0),
            ("a", "1", 0),
            ("", "1", 42),
            ("a", "", 42),
            ("-a", "1", 42),
            ("a", "1.", 42),
            ("a b", "1", 42),
            ("\u{fc}", "1", 42),
        ] {
            let ctx = context(3);
            let response = build_response(&ctx, &request(name, version), &Features::default());
            assert_eq!(response.error_code, code, "{name:?} {version:?}");
            assert_eq!(response.api_keys.is_empty(), code != 0);
            assert_eq!(ctx.connection.software.get().is_some(), code == 0);
        }
        let old = context(2);
        assert_eq!(
            build_response(&old, &request("", ""), &Features::default()).error_code,
            0
        );
        assert!(old.connection.software.get().is_none());
    }

    #[test]
    fn features_are_filtered_by_request_version_and_level() {
        let feature = |name, min, finalized| Feature {
            name,
            min,
            max: 2,
            finalized,
        };
        let features = Features {
            table: vec![feature("a", 0, 2), feature("b", 1, 0), feature("c", 1, 1)],
            epoch: 4,
        };
        let names = |version| {
            let response = build_response(&context(version), &request("n", "1"), &features);
            assert_eq!(response.finalized_features_epoch, 4);
            let supported: Vec<_> = response
                .supported_features
                .iter()
                .map(|f| f.name.to_string())
                .collect();
            let finalized: Vec<_> = response
                .finalized_features
                .iter()
                .map(|f| f.name.to_string())
                .collect();
            (supported, finalized)
        };
        let own = |list: &[&str]| list.iter().map(|&s| s.to_owned()).collect::<Vec<_>>();
        assert_eq!(names(3), (own(&["b", "c"]), own(&["a", "c"])));
        assert_eq!(names(4), (own(&["a", "b", "c"]), own(&["a", "c"])));
    }

    #[test]
    fn features_epoch_is_set_without_finalized_features() {
        let response = build_response(&context(4), &request("n", "1"), &Features::default());
        assert_eq!(response.finalized_features_epoch, 0);
        assert!(response.finalized_features.is_empty());
    }
}
