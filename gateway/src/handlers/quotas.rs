//! DescribeClientQuotas (key 48) and AlterClientQuotas (key 49), versions 0 and 1. The `throttle`
//! layer enforces the quotas.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::machine::quota::{Alteration, CLIENT_ID, Entity, IP, Quota, USER};
use coordinator::service::cluster::ClusterNode;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::messages::alter_client_quotas_request::{EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    alter_client_quotas_response as altered, describe_client_quotas_response as described,
};

use super::shared::failed::{failed, or_storage_error, quota_entity};
use super::text;
use crate::broker::Broker;
use crate::protocol::api::{AnyRequest, AnyResponse, RequestContext, Staged};

const INVALID: ResponseError = ResponseError::InvalidRequest;
/// The first peer protocol version whose brokers store and enforce quotas.
const PEER_VERSION_MIN: u16 = 2;

// The match types of a filter. `ANY` includes the default.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn check_filter(components: &[ComponentData]) -> Result<(), (ResponseError, &'static str)> {
    let mut types = BTreeSet::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() || !types.insert(kind) {
            return Err((INVALID, "The filter has an empty or repeated entity type."));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            let reason = "The entity type must be user, client-id or ip.";
            return Err((ResponseError::UnsupportedVersion, reason));
        }
        let ((EXACT, Some(_)) | (DEFAULT | ANY, None)) = (component.match_type, name(component))
        else {
            return Err((
                INVALID,
                "The match type must be 0 with a name, or 1 or 2 without.",
            ));
        };
    }
    if types.contains(IP) && types.len() > 1 {
        return Err((
            INVALID,
            "A filter cannot combine ip with another entity type.",
        ));
    }
    Ok(())
}

fn name(ComponentData { _match: name, .. }: &ComponentData) -> Option<&str> {
    name.as_deref()
}

fn matches(filter: &kp::DescribeClientQuotasRequest, entity: &Entity) -> bool {
    (!filter.strict || filter.components.len() == entity.len())
        && filter.components.iter().all(|wanted| {
            let actual = entity.get(wanted.entity_type.as_str());
            actual.is_some_and(|it| wanted.match_type == ANY || it.as_deref() == name(wanted))
        })
}

fn describe_entry(quota: &Quota) -> described::EntryData {
    let entity = quota.entity.iter().map(|(kind, name)| {
        described::EntityData::default()
            .with_entity_type(text(kind))
            .with_entity_name(name.as_deref().map(text))
    });
    let values = quota.values().map(|(key, value)| {
        described::ValueData::default()
            .with_key(text(key))
            .with_value(value)
    });
    described::EntryData::default()
        .with_entity(entity.collect())
        .with_values(values.collect())
}

pub(crate) fn describe(
    broker: &Broker,
    request: &kp::DescribeClientQuotasRequest,
) -> Staged<AnyResponse> {
    let error = check_filter(&request.components).err();
    let view = broker.node().map(ClusterNode::security);
    let all = view.iter().flat_map(|it| it.quotas.iter());
    let found = all.filter(|it| matches(request, &it.entity));
    let response = kp::DescribeClientQuotasResponse::default()
        .with_error_code(error.map_or(0, |it| it.0.code()))
        .with_error_message(error.map(|it| text(it.1)))
        .with_entries(error.is_none().then(|| found.map(describe_entry).collect()));
    Staged::Now(AnyResponse::DescribeClientQuotas(Box::new(response)))
}

/// Rejects AlterClientQuotas while an older broker runs. It would not enforce the quotas, and as
/// the controller it could not decode the forwarded request.
pub(super) fn reject_during_upgrade(broker: &Broker, request: &AnyRequest) -> Option<AnyResponse> {
    let AnyRequest::AlterClientQuotas(_) = request else {
        return None;
    };
    let old = broker.node()?.broker_older_than(PEER_VERSION_MIN)?.0;
    let reason = format!("Broker {old} does not support quotas; upgrade it first.");
    Some(failed(request, ResponseError::UnsupportedVersion, &reason))
}

fn operation(op: &OpData) -> (&str, Option<f64>) {
    (op.key.as_str(), (!op.remove).then_some(op.value))
}

/// Returns a result for each distinct entity, and the valid changes.
fn validate(entries: &[EntryData]) -> (AnyResponse, Vec<Alteration>) {
    let mut by_entity: BTreeMap<Entity, Vec<&EntryData>> = BTreeMap::new();
    for entry in entries {
        let entity = entry.entity.iter().map(|it| {
            let name = it.entity_name.as_deref().map(str::to_owned);
            (it.entity_type.to_string(), name)
        });
        by_entity.entry(entity.collect()).or_default().push(entry);
    }
    let (mut response, mut valid) = (kp::AlterClientQuotasResponse::default(), Vec::new());
    for (entity, entries) in by_entity {
        let alteration = match entries[..] {
            [only] => Alteration::new(entity, only.ops.iter().map(operation)),
            _ => Err("The entity is listed more than once.".to_owned()),
        };
        let error = alteration.map(|it| valid.push(it)).err();
        let result = altered::EntryData::default()
            .with_error_code(error.as_ref().map_or(0, |_| INVALID.code()))
            .with_error_message(error.map(Into::into))
            .with_entity(quota_entity(entries[0]));
        response.entries.push(result);
    }
    (AnyResponse::AlterClientQuotas(Box::new(response)), valid)
}

pub(crate) fn alter(
    broker: &Broker,
    context: &RequestContext,
    body: Box<kp::AlterClientQuotasRequest>,
) -> Staged<AnyResponse> {
    let (response, valid) = validate(&body.entries);
    if body.validate_only || valid.is_empty() {
        return Staged::Now(response);
    }
    let request = AnyRequest::AlterClientQuotas(body);
    let Some(node) = broker.node().cloned() else {
        let reason = "This broker cannot store quotas.";
        return Staged::Now(failed(&request, ResponseError::NotController, reason));
    };
    let peer = context.connection.peer.map(tracing::field::display);
    Staged::Later(Box::pin(async move {
        let changes: Vec<_> = valid.iter().map(ToString::to_string).collect();
        let outcome = node.change_quotas(valid).await;
        for change in changes.iter().filter(|_| outcome.is_ok()) {
            tracing::info!(peer, change, "altered client quotas");
        }
        or_storage_error(&request, outcome.map(|()| response))
    }))
}
