//! The `fencepost txn` subcommands that query coordinators: `list` and `describe`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use gateway_client::topics::{Cluster, PartitionId, str_bytes};
use gateway_client::transactions::{SlotProbe, TXN_TOPIC, describe_request, slot_count};
use gateway_client::visibility::Visibility;
use gateway_client::{Client, CoordinatorKey};
use gateway_commands::output::{Columns, Failure, Row, check};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeTransactionsResponse, ListTransactionsRequest, ListTransactionsResponse, ProducerId,
};
use serde::Serialize;

use super::or_none;

const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
/// The slots to probe if the cluster does not list its transaction log. That many IDs also reach
/// every slot of a smaller log, and those of Fencepost, which has another hash.
const UNLISTED_SLOTS: u32 = 961;

/// Arguments of `fencepost txn list`.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct List {
    /// List only transactions that have been running longer than this, in milliseconds
    #[arg(long, value_name = "MS")]
    duration_filter: Option<i64>,
    /// List only transactional IDs that fully match this regular expression
    #[arg(long, value_name = "PATTERN")]
    transactional_id_pattern: Option<String>,
}

/// A transactional id, in the columns of `kafka-transactions list`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TxnListing {
    pub(super) transactional_id: String,
    coordinator: i32,
    pub(super) producer_id: i64,
    transaction_state: String,
}

impl Row for TxnListing {
    const COLUMNS: Columns<Self> = &[
        ("TRANSACTIONAL-ID", |it| it.transactional_id.clone()),
        ("COORDINATOR", |it| it.coordinator.to_string()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("TRANSACTION-STATE", |it| it.transaction_state.clone()),
    ];
}

impl List {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<TxnListing>, Failure> {
        let brokers = client.brokers().await?;
        list(client, &brokers, &self, &[]).await
    }
}

/// Why a transactional ID may be missing from the lists.
#[derive(Debug, thiserror::Error)]
pub(super) enum Gap {
    #[error("{0}")]
    Withheld(String),
    #[error("a transaction coordinator is moving or unavailable; retry later")]
    Unavailable,
}

/// Lists the transactional IDs of these producers. Also returns why an ID may be missing, if one
/// may. Retries while a coordinator is moving.
pub(super) async fn list_by_producers(
    client: &mut Client,
    producers: &[i64],
) -> Result<(Vec<TxnListing>, Option<Gap>), Failure> {
    let has_all = |rows: &[TxnListing]| {
        let is_listed = |pid: &i64| rows.iter().any(|it| it.producer_id == *pid);
        producers.iter().all(is_listed)
    };
    let brokers = client.brokers().await?;
    let rows = list(client, &brokers, &List::default(), producers).await?;
    if has_all(&rows) {
        return Ok((rows, None));
    }
    if let Some(reason) = Visibility::test_ids(client).await? {
        return Ok((rows, Some(Gap::Withheld(reason))));
    }
    let mut retry = client.retry();
    loop {
        let (rows, is_complete) = list_with_probe(client, producers).await?;
        if is_complete || has_all(&rows) {
            return Ok((rows, None));
        }
        if !retry.again().await {
            return Ok((rows, Some(Gap::Unavailable)));
        }
    }
}

/// Also returns whether every slot had a coordinator while the IDs were listed.
async fn list_with_probe(
    client: &mut Client,
    producers: &[i64],
) -> Result<(Vec<TxnListing>, bool), Failure> {
    let cluster = Cluster::load(client, Some(&[TXN_TOPIC.to_owned()]), false).await?;
    let probe = SlotProbe::new(slot_count(&cluster).unwrap_or(UNLISTED_SLOTS));
    let (mut responses, mut loaded) = (Vec::new(), BTreeSet::new());
    for address in cluster.brokers.values() {
        responses.push(client.call(Some(address), |_| probe.request()).await?);
    }
    let rows = list(client, &cluster.brokers, &List::default(), producers).await?;
    for (address, before) in cluster.brokers.values().zip(responses) {
        let after = client.call(Some(address), |_| probe.request()).await?;
        loaded.extend(probe.loaded_slots(&before, &after));
    }
    Ok((rows, probe.is_complete(&loaded)))
}

/// What the coordinators know of a transaction that is open on a partition.
pub(super) enum Standing {
    /// With its transactional ID.
    Ongoing(String),
    Committing,
    /// No coordinator will commit it.
    Abandoned,
    Unknown(Gap),
}

pub(super) async fn standing(
    client: &mut Client,
    (pid, epoch): (i64, i16),
    PartitionId { topic, partition }: &PartitionId,
) -> Result<Standing, Failure> {
    let (listings, why_missing) = list_by_producers(client, &[pid]).await?;
    if let Some(reason) = why_missing {
        return Ok(Standing::Unknown(reason));
    }
    for listing in listings {
        let state = describe(client, &listing.transactional_id).await?;
        if !is_missing(&state) {
            check(state.error_code, || {
                format!("transactional ID {}", listing.transactional_id)
            })?;
        }
        let mut topics = state.topics.iter();
        if !topics.any(|it| it.topic.as_str() == topic && it.partitions.contains(partition)) {
            continue;
        }
        match state.transaction_state.as_str() {
            // A partition rejects only a marker with an older epoch.
            "Ongoing" if state.producer_id.0 == pid && state.producer_epoch <= epoch => {
                return Ok(Standing::Ongoing(listing.transactional_id));
            }
            "PrepareCommit" => return Ok(Standing::Committing),
            _ => {}
        }
    }
    Ok(Standing::Abandoned)
}

/// Queries every broker, because each lists only the IDs that it coordinates.
async fn list(
    client: &mut Client,
    brokers: &BTreeMap<i32, String>,
    filter: &List,
    producers: &[i64],
) -> Result<Vec<TxnListing>, Failure> {
    let mut rows = Vec::new();
    for (&coordinator, address) in brokers {
        let mut unsupported = None;
        let build = |version| {
            let producers = producers.iter().map(|id| ProducerId(*id));
            let mut request =
                ListTransactionsRequest::default().with_producer_id_filters(producers.collect());
            match filter.duration_filter {
                Some(ms) if version >= 1 => request.duration_filter = ms,
                Some(_) => unsupported = Some("--duration-filter"),
                None => {}
            }
            match &filter.transactional_id_pattern {
                Some(pattern) if version >= 2 => {
                    request.transactional_id_pattern = Some(str_bytes(pattern));
                }
                Some(_) => unsupported = Some("--transactional-id-pattern"),
                None => {}
            }
            request
        };
        let code = |response: &ListTransactionsResponse| response.error_code;
        let response = client.call_when_loaded(address, build, code).await?;
        if let Some(flag) = unsupported {
            return Err(Failure::Rejected(format!(
                "{address} does not support {flag}"
            )));
        }
        check(response.error_code, || {
            format!("failed to list transactions on {address}")
        })?;
        rows.extend(response.transaction_states.iter().map(|entry| TxnListing {
            transactional_id: entry.transactional_id.to_string(),
            coordinator,
            producer_id: entry.producer_id.0,
            transaction_state: entry.transaction_state.to_string(),
        }));
    }
    rows.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok(rows)
}

/// Arguments of `fencepost txn describe`.
#[derive(Debug, Clone, Args)]
pub(super) struct Describe {
    /// Transactional ID
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    transactional_id: String,
}

/// A transaction, in the columns of `kafka-transactions describe`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TxnDescription {
    coordinator_id: i32,
    transactional_id: String,
    producer_id: i64,
    producer_epoch: i16,
    transaction_state: String,
    transaction_timeout_ms: i32,
    current_transaction_start_time_ms: Option<i64>,
    transaction_duration_ms: Option<i64>,
    topic_partitions: Vec<String>,
}

impl Row for TxnDescription {
    const COLUMNS: Columns<Self> = &[
        ("COORDINATOR-ID", |it| it.coordinator_id.to_string()),
        ("TRANSACTIONAL-ID", |it| it.transactional_id.clone()),
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("PRODUCER-EPOCH", |it| it.producer_epoch.to_string()),
        ("TRANSACTION-STATE", |it| it.transaction_state.clone()),
        ("TIMEOUT-MS", |it| it.transaction_timeout_ms.to_string()),
        ("START-TIME-MS", |it| {
            or_none(it.current_transaction_start_time_ms)
        }),
        ("DURATION-MS", |it| or_none(it.transaction_duration_ms)),
        ("TOPIC-PARTITIONS", |it| it.topic_partitions.join(",")),
    ];
}

impl Describe {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<TxnDescription>, Failure> {
        let id = &self.transactional_id;
        let (coordinator_id, _) = client.coordinator(CoordinatorKey::Transaction(id)).await?;
        let state = describe(client, id).await?;
        check(state.error_code, || format!("transactional ID {id}"))?;
        let start = state.transaction_start_time_ms;
        let start = (start >= 0).then_some(start);
        let now_ms = client.now_ms();
        Ok(vec![TxnDescription {
            coordinator_id,
            transactional_id: id.clone(),
            producer_id: state.producer_id.0,
            producer_epoch: state.producer_epoch,
            transaction_state: state.transaction_state.to_string(),
            transaction_timeout_ms: state.transaction_timeout_ms,
            current_transaction_start_time_ms: start,
            transaction_duration_ms: start.map(|start| now_ms - start),
            topic_partitions: partitions(&state),
        }])
    }
}

/// Partitions of a transaction as `topic-partition`, in order.
pub(super) fn partitions(state: &TransactionState) -> Vec<String> {
    let mut topic_partitions: Vec<(&str, i32)> = state
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|p| (topic.topic.as_str(), *p)))
        .collect();
    topic_partitions.sort_unstable();
    let names = topic_partitions.iter();
    names.map(|(topic, p)| format!("{topic}-{p}")).collect()
}

/// The coordinator's state for an ID. An unknown ID is reported in the state's error code.
pub(super) async fn describe(client: &mut Client, id: &str) -> Result<TransactionState, Failure> {
    let code = |response: &DescribeTransactionsResponse| {
        let first = response.transaction_states.first();
        first.map_or(0, |state| state.error_code)
    };
    let response = client
        .call_coordinator(
            CoordinatorKey::Transaction(id),
            |_| describe_request(&[id]),
            code,
        )
        .await?;
    let state = response.transaction_states.into_iter().next();
    state.ok_or_else(|| Failure::Rejected(format!("the response omits transactional ID {id}")))
}

/// Whether the coordinator has no such id.
pub(super) fn is_missing(state: &TransactionState) -> bool {
    state.error_code == TRANSACTIONAL_ID_NOT_FOUND
}
