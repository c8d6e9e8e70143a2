//! Checks, during the run, how the admin API and DescribeTransactions describe transactions.
//!
//! Any observer can check that an initialized ID is known, that its state never goes backwards, and
//! that both APIs agree. The transaction's own client checks the rest, unless it has been fenced.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::slot_hash::fnv1a32;
use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use serde::Deserialize;
use serde_json::Value;

use super::super::clients::{Client, Target};
use super::super::history::TopicPartition;
use super::super::net::{Connection, Resource};
use super::{Intent, RETRIABLE, TxnLedger, name};

/// The progress of an ID: the sequence number of its last transaction, and that one's stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Progress {
    seq: u64,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Step {
    #[default]
    Open,
    /// Prepare or Complete. Complete is derived from Prepare, so recovery may go back to Prepare.
    Decided,
    /// A new session has begun.
    Over,
}

/// Partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Partitions {
    topic: String,
    partitions: Vec<i32>,
}

/// A partition as its leader sees it.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartitionState {
    partition: i32,
    open: bool,
    first_offset: Option<i64>,
    last_stable_offset: i64,
}

/// A transactional id as HTTP shows it.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TxnDescription {
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    txn_seq: u64,
    timeout_ms: i32,
    start_ms: Option<i64>,
    partitions: Vec<Partitions>,
    groups: Vec<String>,
    partition_states: Vec<PartitionState>,
}

impl TxnDescription {
    /// Producer id and epoch.
    pub(super) fn producer(&self) -> (i64, i16) {
        (self.producer_id, self.producer_epoch)
    }

    /// The decision of the last transaction, if it has one.
    fn decided(&self) -> Option<Intent> {
        match self.state.as_str() {
            "PrepareCommit" | "CompleteCommit" => Some(Intent::Commit),
            "PrepareAbort" | "CompleteAbort" => Some(Intent::Abort),
            _ => None,
        }
    }

    fn progress(&self) -> Progress {
        let step = match (self.state.as_str(), self.decided()) {
            ("Ongoing", _) => Step::Open,
            (_, Some(_)) => Step::Decided,
            (_, None) => Step::Over,
        };
        Progress {
            seq: self.txn_seq,
            step,
        }
    }

    /// The topics and partitions as DescribeTransactions lists them.
    fn topics(&self) -> BTreeMap<String, BTreeSet<i32>> {
        let mut topics: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        for one in &self.partitions {
            let numbers = topics.entry(one.topic.clone()).or_default();
            numbers.extend(&one.partitions);
        }
        for group in &self.groups {
            let slots = topics.entry("__consumer_offsets".to_owned()).or_default();
            slots.insert(i32::try_from(fnv1a32(group.as_bytes()) % 50).unwrap_or(0));
        }
        topics
    }

    fn matches_wire(&self, wire: &TransactionState) -> bool {
        let topics = wire.topics.iter().map(|topic| {
            let numbers: BTreeSet<i32> = topic.partitions.iter().copied().collect();
            (topic.topic.to_string(), numbers)
        });
        wire.transaction_state.as_str() == self.state
            && (wire.producer_id.0, wire.producer_epoch) == self.producer()
            && wire.transaction_timeout_ms == self.timeout_ms
            && wire.transaction_start_time_ms == self.start_ms.unwrap_or(-1)
            && topics.collect::<BTreeMap<_, _>>() == self.topics()
    }

    /// Whether two descriptions show the same state.
    fn is_unchanged(&self, other: &Self) -> bool {
        (&self.state, self.producer(), self.txn_seq, self.start_ms)
            == (
                &other.state,
                other.producer(),
                other.txn_seq,
                other.start_ms,
            )
            && self.topics() == other.topics()
    }
}

fn resource(id: u32) -> Resource {
    Resource::Txn(name(id))
}

/// Describes an ID over HTTP. `None` if there is no response or the status is 503, and `Some(None)`
/// if the ID is unknown.
async fn describe_http(client: &Client, server: u64, id: u32) -> Option<Option<TxnDescription>> {
    let path = format!("/api/v1/transactions/{}", name(id));
    let (status, body) = client.net.http(&client.env, server, &path).await?;
    let brief =
        |described: &TxnDescription| format!("{} {:?}", described.state, described.producer());
    let described = match status {
        200 => serde_json::from_value(body).map(Some),
        404 => Ok(None),
        503 => return None,
        _ => Err(serde::de::Error::custom(format!("{status}: {body}"))),
    };
    match described {
        Ok(described) => {
            let summary = described.as_ref().map(brief);
            let note = format!("HTTP of {id}: {summary:?} by {server}");
            client.world.note(&note);
            Some(described)
        }
        Err(error) => {
            client.history.violation(&format!("HTTP of {id}: {error}"));
            None
        }
    }
}

/// Describes an ID at its coordinator, and runs the checks that any observer can. `None` if there
/// is no description, or the coordinator changed during the request.
pub(super) async fn check_description(
    client: &Client,
    ledger: &TxnLedger,
    id: u32,
) -> Option<(u64, TxnDescription)> {
    let server = client.net.owner(&resource(id))?;
    let (known, before) = (ledger.is_initialized(id), ledger.progress(id));
    let described = describe_http(client, server, id).await?;
    if !client.net.is_owner(server, &resource(id)) {
        return None;
    }
    let Some(described) = described else {
        if known {
            let message = format!("HTTP reports that there is no {}", name(id));
            client.history.violation(&message);
        }
        return None;
    };
    let (progress, decided) = (described.progress(), described.decided());
    let decision_changed =
        progress == before.0 && before.1.is_some_and(|intent| decided != Some(intent));
    if progress < before.0 || decision_changed {
        let message = format!(
            "{} was shown as {before:?}, and now is {described:?}",
            name(id)
        );
        client.history.violation(&message);
    }
    ledger.record_progress(id, (progress, decided));
    if decided == Some(Intent::Commit) && !ledger.may_commit(id) {
        let message = format!("{} is shown as committed, and never was", name(id));
        client.history.violation(&message);
    }
    Some((server, described))
}

/// Checks that HTTP and DescribeTransactions agree if the state did not change in between. Returns
/// whether they could be compared.
pub(super) async fn compare(
    client: &Client,
    ledger: &TxnLedger,
    connection: &Connection,
    id: u32,
) -> bool {
    let Some((server, before)) = check_description(client, ledger, id).await else {
        return false;
    };
    if server != connection.server {
        return false;
    }
    let Some(wire) = describe_wire(client, connection, id).await else {
        return false;
    };
    let Some(Some(after)) = describe_http(client, server, id).await else {
        return false;
    };
    let same = before.is_unchanged(&after) && client.net.is_owner(server, &resource(id));
    if same && !after.matches_wire(&wire) {
        let message = format!("{} is {after:?} over HTTP, on the wire {wire:?}", name(id));
        client.history.violation(&message);
    }
    same
}

async fn describe_wire(
    client: &Client,
    connection: &Connection,
    id: u32,
) -> Option<TransactionState> {
    let txn_id = TransactionalId(StrBytes::from_string(name(id)));
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![txn_id]);
    let request = ApiRequest::DescribeTransactions(Box::new(request));
    match client.call(connection, request, 0).await? {
        ApiResponse::DescribeTransactions(response) => {
            let state = response.transaction_states.into_iter().next()?;
            (!RETRIABLE.contains(&state.error_code)).then_some(state)
        }
        _ => None,
    }
}

/// A transaction as its own client knows it.
#[derive(Debug, Clone)]
pub(super) struct ClientTxn {
    /// Number of the transactional id.
    pub(super) id: u32,
    /// Producer id and epoch of its records.
    pub(super) records: (i64, i16),
    /// The session's current producer ID and epoch.
    pub(super) session: (i64, i16),
    /// The first offset on each partition, as it was acknowledged.
    pub(super) acked: BTreeMap<TopicPartition, i64>,
    /// Whether the offset of its group is staged.
    pub(super) offset: bool,
    /// The acknowledged outcome; `None` while the transaction is open.
    pub(super) ended: Option<Intent>,
}

impl ClientTxn {
    /// Checks the HTTP description against what the client knows.
    pub(super) async fn check(&self, client: &Client, ledger: &TxnLedger, target: &Target) {
        let Some((server, described)) = check_description(client, ledger, self.id).await else {
            return;
        };
        // Another session or a timeout has fenced this one.
        if described.producer() != self.session {
            return;
        }
        let wrong = match self.ended {
            None => self.open_mismatch(client, server, &described, target),
            Some(intent) if described.decided() != Some(intent) => Some("its end was acknowledged"),
            Some(_) => None,
        };
        if let Some(why) = wrong {
            let message = format!("{why}: {self:?} is shown as {described:?}");
            client.history.violation(&message);
        }
        if described.state.starts_with("Complete") && self.ended.is_some() {
            self.check_complete(client, target).await;
        }
    }

    /// Returns how the description contradicts the open transaction, if it does.
    fn open_mismatch(
        &self,
        client: &Client,
        server: u64,
        described: &TxnDescription,
        target: &Target,
    ) -> Option<&'static str> {
        let topics = described.topics();
        let has = |tp: &TopicPartition| {
            let numbers = topics.get(&target.name);
            numbers.is_some_and(|numbers| numbers.contains(&tp.1))
        };
        if described.state != "Ongoing" {
            return Some("it is open");
        }
        if !self.acked.keys().all(has)
            || (self.offset && !described.groups.contains(&name(self.id)))
        {
            return Some("it has more to end");
        }
        let wrong = |state: &PartitionState| {
            let tp = (target.id, state.partition);
            let first = self.acked.get(&tp);
            let trusted = client.net.is_owner(server, &Resource::Partition(tp));
            first.is_some_and(|first| {
                let right = state.open && state.first_offset == Some(*first);
                trusted && !(right && state.last_stable_offset <= *first)
            })
        };
        let wrong = described.partition_states.iter().any(wrong);
        wrong.then_some("its records are held back")
    }

    /// Checks that a transaction described as complete is open on none of its partitions.
    async fn check_complete(&self, client: &Client, target: &Target) {
        for tp in self.acked.keys() {
            let resource = Resource::Partition(*tp);
            let Some(server) = client.net.owner(&resource) else {
                continue;
            };
            let path = format!("/api/v1/topics/{}/partitions/{}/lso", target.name, tp.1);
            let response = client.net.http(&client.env, server, &path).await;
            let Some((200, body)) = response else {
                continue;
            };
            if client.net.is_owner(server, &resource) && self.is_open_in(&body) {
                let message = format!("{self:?} is shown as complete, and is open: {body}");
                client.history.violation(&message);
            }
        }
    }

    fn is_open_in(&self, lso: &Value) -> bool {
        let open = lso["openTransactions"].as_array();
        open.into_iter().flatten().any(|one| {
            one["producerId"] == self.records.0
                && one["producerEpoch"].as_i64() <= Some(self.records.1.into())
        })
    }
}
