//! UpdateFeatures (key 57), versions 0 to 2. v1 adds upgrade types and `validate_only`; v2 returns
//! one result for all features.
//!
//! The new levels are durable and in effect before the response. One invalid update fails the whole
//! request with `INVALID_UPDATE_VERSION (95)`.

use std::sync::Arc;

use coordinator::service::cluster::Levels;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};
use crate::protocol::features::Features;

const UPGRADE: i8 = 1;
const UNSAFE_DOWNGRADE: i8 = 3;

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> Staged<AnyResponse> {
    let (broker, version) = (broker.clone(), context.version);
    Staged::Later(Box::pin(async move {
        let features = broker.features();
        let mut updates = request.feature_updates.iter();
        if let Some(reason) = updates.find_map(|update| validation_error(update, &features)) {
            return error_response(ResponseError::InvalidUpdateVersion, reason);
        }
        if !request.validate_only {
            let levels: Levels = request
                .feature_updates
                .iter()
                .map(|update| (update.feature.to_string(), update.max_version_level))
                .collect();
            if let Err(error) = broker.finalize_features(levels).await {
                return error_response(error_code::topic(&error), error.to_string());
            }
        }
        let mut response = UpdateFeaturesResponse::default();
        response.error_message = None;
        if version <= 1 {
            let results = request.feature_updates.iter();
            response.results = results.map(|update| success(&update.feature)).collect();
        }
        AnyResponse::UpdateFeatures(Box::new(response))
    }))
}

fn error_response(code: ResponseError, reason: String) -> AnyResponse {
    let mut response = UpdateFeaturesResponse::default();
    response.error_code = code.code();
    response.error_message = Some(StrBytes::from_string(reason));
    AnyResponse::UpdateFeatures(Box::new(response))
}

fn success(feature: &StrBytes) -> UpdatableFeatureResult {
    let mut result = UpdatableFeatureResult::default();
    // Copied, so that the response does not keep the request's buffer alive.
    result.feature = StrBytes::from_string(feature.to_string());
    result.error_message = None;
    result
}

/// The error message for an invalid update; `None` if it is valid.
fn validation_error(update: &FeatureUpdateKey, features: &Features) -> Option<String> {
    let (name, level) = (&update.feature, update.max_version_level);
    // As in Kafka, the `allow_downgrade` flag of v0 is ignored.
    let kind = update.upgrade_type;
    let reason = match features.table.iter().find(|row| *row.name == **name) {
        None => "This broker does not support the feature.".to_owned(),
        Some(_) if !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&kind) => {
            format!("Unknown upgrade type {kind}.")
        }
        Some(row) if level < row.min || level > row.max => {
            format!("Supported levels are {} to {}.", row.min, row.max)
        }
        Some(row) if level < row.finalized && kind == UPGRADE => {
            format!("An upgrade cannot lower the level from {}.", row.finalized)
        }
        Some(row) if level > row.finalized && kind != UPGRADE => {
            format!("A downgrade cannot raise the level from {}.", row.finalized)
        }
        Some(_) => return None,
    };
    Some(format!(
        "Invalid level {level} for feature {name}. {reason}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::features::Feature;

    #[test]
    fn level_change_must_match_its_upgrade_type() {
        let features = Features {
            table: vec![Feature {
                name: "f",
                min: 0,
                max: 2,
                finalized: 1,
            }],
            epoch: 0,
        };
        let rejects = |name: &str, level: i16, kind: i8| {
            let mut update = FeatureUpdateKey::default();
            update.feature = StrBytes::from_string(name.to_owned());
            update.max_version_level = level;
            update.upgrade_type = kind;
            validation_error(&update, &features).is_some()
        };
        let safe_downgrade = 2;
        for (level, kind, rejected) in [
            (2, UPGRADE, false),
            (2, safe_downgrade, true),
            (1, UPGRADE, false),
            (1, safe_downgrade, false),
            (0, UPGRADE, true),
            (0, safe_downgrade, false),
            (0, UNSAFE_DOWNGRADE, false),
            (3, UPGRADE, true),
            (-1, safe_downgrade, true),
            (1, 0, true),
            (1, 4, true),
        ] {
            assert_eq!(rejects("f", level, kind), rejected, "{level} by {kind}");
        }
        assert!(rejects("g", 1, UPGRADE));
    }
}
