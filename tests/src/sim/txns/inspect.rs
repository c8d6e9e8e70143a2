//! Checks that the Kafka inspection APIs and the admin API agree with the logs, once all
//! transactions are complete.

use std::collections::BTreeSet;

use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, ListTransactionsRequest, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::Value;

use super::super::check::Failure;
use super::super::clients::{Client, Target};
use super::super::net::Connection;
use super::check::TRIES;
use super::{Intent, RETRIABLE, TxnLedger, describe, name};
use crate::raw::ops::topic_name;

/// States with no open transaction and no pending markers.
const IDLE_STATES: [&str; 3] = ["Empty", "CompleteCommit", "CompleteAbort"];
/// All other states.
const ACTIVE_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// Inspects every transactional ID and partition.
pub(super) async fn inspect(
    client: &Client,
    ledger: &TxnLedger,
    target: &Target,
    ids: u32,
) -> Result<(), Failure> {
    let connection = client.connect().await;
    for id in 0..ids {
        let state = await_idle(client, &connection, id).await?;
        let committed =
            |txn: &super::Txn| txn.id == id && txn.intent == Intent::Commit && !txn.end_rejected;
        let mut all = (1..).map_while(|number| ledger.get(number));
        if state.as_deref() == Some("CompleteCommit") && !all.any(|txn| committed(&txn)) {
            let message = format!("{} is shown as committed, and never was", name(id));
            client.history.violation(&message);
        }
    }
    let listed = list(client, &connection, &[]).await?;
    if let Some(lost) = ledger.initialized_ids().difference(&listed).next() {
        let message = format!("{lost} is not listed");
        client.history.violation(&message);
    }
    let open = list(client, &connection, &ACTIVE_STATES).await?;
    if !open.is_empty() {
        let message = format!("{open:?} are listed as open, and described as ended");
        client.history.violation(&message);
    }
    check_producers(client, &connection, target).await?;
    for id in 0..ids {
        check_http_matches_wire(client, ledger, &connection, id).await?;
    }
    check_http_list(client, &connection, &listed).await?;
    for partition in 0..target.partitions {
        check_lso_at_end(client, &connection, target, partition).await?;
    }
    Ok(())
}

/// Checks that HTTP and DescribeTransactions describe an ID identically.
async fn check_http_matches_wire(
    client: &Client,
    ledger: &TxnLedger,
    connection: &Connection,
    id: u32,
) -> Result<(), Failure> {
    if !ledger.is_initialized(id) {
        return Ok(());
    }
    for _ in 0..TRIES {
        if describe::compare(client, ledger, connection, id).await || client.history.failed() {
            return Ok(());
        }
        client.pause(100, 100).await;
    }
    Err(format!("{} is never shown over HTTP", name(id)))
}

async fn http(client: &Client, connection: &Connection, path: &str) -> Result<Value, Failure> {
    let response = client.net.http(&client.env, connection.server, path).await;
    match response {
        Some((200, body)) => Ok(body),
        response => Err(format!("{path} returned {response:?}")),
    }
}

/// Checks that HTTP lists exactly the IDs that ListTransactions does.
async fn check_http_list(
    client: &Client,
    connection: &Connection,
    listed: &BTreeSet<String>,
) -> Result<(), Failure> {
    let body = http(client, connection, "/api/v1/transactions?page_size=1000").await?;
    let ids = body["transactions"].as_array().into_iter().flatten();
    let ids = ids.filter_map(|one| one["transactionalId"].as_str());
    let ids: BTreeSet<String> = ids.map(str::to_owned).collect();
    if ids != *listed || body["matched"] != listed.len() {
        let message = format!("{listed:?} are listed on the wire, over HTTP {body}");
        client.history.violation(&message);
    }
    Ok(())
}

/// Checks that HTTP reports no open transaction, and a last stable offset at the high watermark.
async fn check_lso_at_end(
    client: &Client,
    connection: &Connection,
    target: &Target,
    partition: i32,
) -> Result<(), Failure> {
    let path = format!("/api/v1/topics/{}/partitions/{partition}", target.name);
    let lso = http(client, connection, &format!("{path}/lso")).await?;
    if lso["heldBack"] != 0
        || lso["openCount"] != 0
        || lso["holder"] != Value::Null
        || lso["lastStableOffset"] != lso["highWatermark"]
    {
        let message = format!("partition {partition} is shown as held back: {lso}");
        client.history.violation(&message);
    }
    let open = http(client, connection, &format!("{path}/producers?open=true")).await?;
    if open["matched"] != 0 {
        let message = format!("partition {partition} is shown with open transactions: {open}");
        client.history.violation(&message);
    }
    Ok(())
}

/// Waits until an ID has no open transaction, and returns its state; `None` for an unknown ID.
async fn await_idle(
    client: &Client,
    connection: &Connection,
    id: u32,
) -> Result<Option<String>, Failure> {
    let mut last = String::new();
    for _ in 0..TRIES {
        let txn_id = TransactionalId(StrBytes::from_string(name(id)));
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![txn_id]);
        let request = ApiRequest::DescribeTransactions(Box::new(request));
        let Some(ApiResponse::DescribeTransactions(response)) =
            client.call(connection, request, 0).await
        else {
            return Err("no response to DescribeTransactions".to_owned());
        };
        let state = response.transaction_states.first();
        let state = state.ok_or("an empty response to DescribeTransactions")?;
        match state.error_code {
            0 if IDLE_STATES.contains(&state.transaction_state.as_str()) => {
                return Ok(Some(state.transaction_state.to_string()));
            }
            0 => {}
            // TRANSACTIONAL_ID_NOT_FOUND
            105 => return Ok(None),
            code if RETRIABLE.contains(&code) => {}
            code => return Err(format!("DescribeTransactions of {id}: {code}")),
        }
        last = format!("{state:?}");
        client.pause(100, 100).await;
    }
    Err(format!("{} is never at rest: {last}", name(id)))
}

async fn list(
    client: &Client,
    connection: &Connection,
    states: &[&'static str],
) -> Result<BTreeSet<String>, Failure> {
    for _ in 0..TRIES {
        let states = states.iter().map(|state| StrBytes::from_static_str(state));
        let request = ListTransactionsRequest::default()
            .with_state_filters(states.collect())
            .with_duration_filter(-1);
        let request = ApiRequest::ListTransactions(Box::new(request));
        let Some(ApiResponse::ListTransactions(response)) =
            client.call(connection, request, 1).await
        else {
            return Err("no response to ListTransactions".to_owned());
        };
        match response.error_code {
            0 => {
                let ids = response.transaction_states.iter();
                return Ok(ids.map(|one| one.transactional_id.0.to_string()).collect());
            }
            code if RETRIABLE.contains(&code) => client.pause(100, 100).await,
            code => return Err(format!("ListTransactions: {code}")),
        }
    }
    Err("ListTransactions never succeeded".to_owned())
}

/// Checks that DescribeProducers reports no open transaction.
async fn check_producers(
    client: &Client,
    connection: &Connection,
    target: &Target,
) -> Result<(), Failure> {
    let topic = TopicRequest::default()
        .with_name(topic_name(&target.name))
        .with_partition_indexes((0..target.partitions).collect());
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let request = ApiRequest::DescribeProducers(Box::new(request));
    let Some(ApiResponse::DescribeProducers(response)) = client.call(connection, request, 0).await
    else {
        return Err("no response to DescribeProducers".to_owned());
    };
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        let mut producers = partition.active_producers.iter();
        let open = producers.find(|producer| producer.current_txn_start_offset >= 0);
        if partition.error_code != 0 || open.is_some() {
            let message = format!(
                "partition {} is shown with {open:?}",
                partition.partition_index
            );
            client.history.violation(&message);
        }
    }
    Ok(())
}
