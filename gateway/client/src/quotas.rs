//! Reads and sets client quotas.

use kafka_protocol::messages::alter_client_quotas_request::{self as alter, OpData};
use kafka_protocol::messages::describe_client_quotas_response::EntryData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use kafka_protocol::protocol::StrBytes;

use super::Client;
use super::error::{ClientError, check_with_message};

/// Entities in one request.
const ENTITIES_MAX: usize = 1_000;

/// Every entity that has quotas.
pub async fn list(client: &mut Client) -> Result<Vec<EntryData>, ClientError> {
    let request = DescribeClientQuotasRequest::default();
    let response = client.call(None, |_| request).await?;
    let context = || "DescribeClientQuotas".to_owned();
    check_with_message(
        response.error_code,
        response.error_message.as_ref(),
        context,
    )?;
    Ok(response.entries.unwrap_or_default())
}

fn entity_name<'a>(parts: impl Iterator<Item = (&'a StrBytes, Option<&'a str>)>) -> String {
    let parts = parts.map(|(kind, name)| match name {
        Some(name) => format!("{kind} {name:?}"),
        None => format!("the default {kind}"),
    });
    let mut parts: Vec<_> = parts.collect();
    parts.sort_unstable();
    parts.join(" and ")
}

/// Describes each quota of an entity, as in `producer_byte_rate=1024 of user "ann"`.
pub fn describe(entry: &EntryData) -> impl Iterator<Item = String> {
    let parts = entry.entity.iter();
    let name = entity_name(parts.map(|it| (&it.entity_type, it.entity_name.as_deref())));
    let values = entry.values.iter();
    values.map(move |it| format!("{}={} of {name}", it.key, it.value))
}

/// Sets quotas. Returns an error for each entity that the broker rejects.
pub async fn set(client: &mut Client, all: &[EntryData]) -> Result<Vec<ClientError>, ClientError> {
    let change = |entry: &EntryData| {
        let entity = entry.entity.iter().map(|it| {
            alter::EntityData::default()
                .with_entity_type(it.entity_type.clone())
                .with_entity_name(it.entity_name.clone())
        });
        let values = entry.values.iter();
        let ops = values.map(|it| {
            OpData::default()
                .with_key(it.key.clone())
                .with_value(it.value)
        });
        alter::EntryData::default()
            .with_entity(entity.collect())
            .with_ops(ops.collect())
    };
    let mut rejected = Vec::new();
    for entries in all.chunks(ENTITIES_MAX) {
        let entries = entries.iter().map(change).collect();
        let request = AlterClientQuotasRequest::default().with_entries(entries);
        for result in client.call(None, |_| request).await?.entries {
            let parts = result.entity.iter();
            let name = entity_name(parts.map(|it| (&it.entity_type, it.entity_name.as_deref())));
            let code = result.error_code;
            let message = result.error_message.as_ref();
            rejected
                .extend(check_with_message(code, message, || format!("quotas of {name}")).err());
        }
    }
    Ok(rejected)
}
