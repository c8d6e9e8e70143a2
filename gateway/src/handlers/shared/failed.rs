//! Builds the response that fails every item of a controller request with one error.

use std::collections::BTreeSet;

use coordinator::service::cluster::NodeError;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::alter_client_quotas_request::EntryData;
use kafka_protocol::messages::alter_client_quotas_response::EntityData;

use crate::handlers::text;
use crate::protocol::api::{AnyRequest, AnyResponse};

/// Returns the response, or `KAFKA_STORAGE_ERROR (56)` if the change could not be stored.
pub(crate) fn or_storage_error(
    request: &AnyRequest,
    outcome: Result<AnyResponse, NodeError>,
) -> AnyResponse {
    let code = ResponseError::KafkaStorageError;
    outcome.unwrap_or_else(|error| failed(request, code, &error.to_string()))
}

/// The entity of an AlterClientQuotas entry, as its response repeats it.
pub(crate) fn quota_entity(entry: &EntryData) -> Vec<EntityData> {
    let parts = entry.entity.iter().map(|it| {
        EntityData::default()
            .with_entity_type(it.entity_type.clone())
            .with_entity_name(it.entity_name.clone())
    });
    parts.collect()
}

pub(crate) fn failed(request: &AnyRequest, error: ResponseError, reason: &str) -> AnyResponse {
    let code = error.code();
    /// A response with one failed result for each item; `fill` copies what identifies the item.
    macro_rules! failed {
        ($api:ident . $list:ident, $items:expr, |$result:ident, $item:pat_param| $fill:expr) => {{
            let mut response = AnyResponse::$api(Box::default());
            if let AnyResponse::$api(body) = &mut response {
                for $item in $items {
                    let $result = body.$list.push_mut(Default::default());
                    $fill;
                    ($result.error_code, $result.error_message) = (code, Some(text(reason)));
                }
            }
            response
        }};
    }
    match request {
        AnyRequest::CreateTopics(it) => {
            failed!(CreateTopics.topics, &it.topics, |result, item| {
                result.name = item.name.clone();
            })
        }
        AnyRequest::CreatePartitions(it) => {
            failed!(CreatePartitions.results, &it.topics, |result, item| {
                result.name = item.name.clone();
            })
        }
        AnyRequest::DeleteTopics(it) => {
            let by_name = it
                .topic_names
                .iter()
                .map(|name| (Some(name.clone()), uuid::Uuid::nil()));
            let by_id = it.topics.iter().map(|it| (it.name.clone(), it.topic_id));
            let all = by_name.chain(by_id);
            failed!(DeleteTopics.responses, all, |result, item| {
                (result.name, result.topic_id) = item;
            })
        }
        AnyRequest::AlterConfigs(it) => {
            failed!(AlterConfigs.responses, &it.resources, |result, item| {
                (result.resource_type, result.resource_name) =
                    (item.resource_type, item.resource_name.clone());
            })
        }
        AnyRequest::IncrementalAlterConfigs(it) => {
            failed!(
                IncrementalAlterConfigs.responses,
                &it.resources,
                |result, item| {
                    (result.resource_type, result.resource_name) =
                        (item.resource_type, item.resource_name.clone());
                }
            )
        }
        AnyRequest::CreateAcls(it) => failed!(CreateAcls.results, &it.creations, |result, _| {}),
        AnyRequest::DeleteAcls(it) => {
            failed!(DeleteAcls.filter_results, &it.filters, |result, _| {})
        }
        AnyRequest::AlterUserScramCredentials(it) => {
            let deleted = it.deletions.iter().map(|it| &it.name);
            let users = deleted.chain(it.upsertions.iter().map(|it| &it.name));
            let users: BTreeSet<_> = users.cloned().collect();
            failed!(AlterUserScramCredentials.results, users, |result, item| {
                result.user = item;
            })
        }
        AnyRequest::AlterClientQuotas(it) => {
            failed!(AlterClientQuotas.entries, &it.entries, |result, item| {
                result.entity = quota_entity(item);
            })
        }
        // UpdateFeatures is the only other controller API.
        _ => {
            let response = kp::UpdateFeaturesResponse::default().with_error_code(code);
            AnyResponse::UpdateFeatures(Box::new(response.with_error_message(Some(text(reason)))))
        }
    }
}
