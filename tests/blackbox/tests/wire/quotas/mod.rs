//! Client quotas. A quota of one byte per second mutes a connection for longer than any test runs.

mod admin;
mod buffers;
mod state;
mod throttling;

use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::wait_briefly;
use kafka_protocol::messages::alter_client_quotas_request::EntryData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, DescribeClientQuotasRequest, ProduceRequest,
};

use crate::kit::{P, text};

/// Parses `user=ann,client-id key=1 removed_key`. An entity type without a name is the default.
fn entry(line: &str) -> EntryData {
    fn split(word: &str) -> (&str, Option<&str>) {
        word.split_once('=')
            .map_or((word, None), |it| (it.0, Some(it.1)))
    }
    let (mut entry, (entity, ops)) = (EntryData::default(), line.split_once(' ').unwrap());
    for (kind, name) in entity.split_terminator(',').map(split) {
        fill!(entry; entity[entity_type = text(kind), entity_name = name.map(text)]);
    }
    for (key, value) in ops.split(' ').map(split) {
        fill!(entry; ops[key = text(key), remove = value.is_none(),
            value = value.map_or(0.0, |it| it.parse().unwrap())]);
    }
    entry
}

fn alteration(lines: &[&str]) -> AlterClientQuotasRequest {
    request!(AlterClientQuotasRequest: entries = lines.iter().copied().map(entry).collect())
}

/// The error codes, sorted.
async fn alter(client: &mut RawClient, lines: &[&str]) -> Vec<i16> {
    let results = client.call(&alteration(lines), 1).await.unwrap().entries;
    let mut codes: Vec<_> = results.iter().map(|it| it.error_code).collect();
    codes.sort_unstable();
    codes
}

/// A sorted line for each value, in the notation of [`entry`]; or the error code.
async fn describe(
    client: &mut RawClient,
    filter: &DescribeClientQuotasRequest,
) -> Result<Vec<String>, i16> {
    let (response, mut lines) = (client.call(filter, 1).await.unwrap(), Vec::new());
    for mut entry in response.entries.ok_or(response.error_code)? {
        entry
            .entity
            .sort_by(|a, b| b.entity_type.cmp(&a.entity_type));
        let parts = entry.entity.iter().map(|it| match &it.entity_name {
            Some(name) => format!("{}={name}", it.entity_type),
            None => it.entity_type.to_string(),
        });
        let entity = parts.collect::<Vec<_>>().join(",");
        assert!(!entry.values.is_empty(), "{entity}");
        lines.extend(
            entry
                .values
                .iter()
                .map(|it| format!("{entity} {}={}", it.key, it.value)),
        );
    }
    lines.sort();
    Ok(lines)
}

async fn all(client: &mut RawClient) -> Vec<String> {
    describe(client, &DescribeClientQuotasRequest::default())
        .await
        .unwrap()
}

/// Sets one value, and waits until it is described.
async fn set(client: &mut RawClient, line: &str) {
    assert_eq!(alter(client, &[line]).await, [0], "{line}");
    wait_briefly(line, async || all(client).await.iter().any(|it| it == line)).await;
}

/// One record of this size for the topic `t`.
fn record(bytes: usize) -> ProduceRequest {
    let mut spec = P(-1, -1, -1, 0).spec();
    spec.records = vec![Record::value(vec![b'x'; bytes])];
    ops::produce_request("t", 0, spec.build())
}

/// Writes [`record`], and returns the throttle time.
async fn write(client: &mut RawClient, bytes: usize) -> i32 {
    let response = client.call(&record(bytes), 9).await.unwrap();
    assert_eq!(crate::kit::codes(&response), [0]);
    response.throttle_time_ms
}
