//! Requests of a transactional producer, at fixed versions for either transaction protocol.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ProduceRequest, ProduceResponse, ProducerId, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;

use super::RawClient;
use super::ops::{self, check, topic_name};

/// A producer id and its epoch.
pub type Session = (i64, i16);

/// The attribute of a transactional batch.
pub const TRANSACTIONAL: i16 = 0x10;
/// Version of InitProducerId that is sent.
pub const INIT_VERSION: i16 = 4;
/// Version of AddPartitionsToTxn for [`add_request`].
pub const ADD_VERSION: i16 = 3;
/// CONCURRENT_TRANSACTIONS: the previous transaction is still completing.
pub const CONCURRENT: i16 = 51;
/// Retriable errors of a transactional Produce, which the leader verifies with the coordinator:
/// NOT_ENOUGH_REPLICAS and CONCURRENT_TRANSACTIONS.
pub const PRODUCE_RETRIABLE: [i16; 2] = [19, CONCURRENT];
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, and
/// CONCURRENT_TRANSACTIONS.
const RETRIABLE: [i16; 4] = [14, 15, 16, CONCURRENT];
/// Maximum number of InitProducerId requests that [`init_producer_ids`] has in flight.
const WINDOW: usize = 64;

/// The transaction protocol version that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// AddPartitionsToTxn adds partitions, and the epoch is kept (`transaction.version` 0 and 1).
    V1,
    /// Produce adds partitions, and EndTxn bumps the epoch (`transaction.version` 2).
    V2,
}

impl Dialect {
    /// Version of Produce.
    pub fn produce_version(self) -> i16 {
        match self {
            Self::V1 => 11,
            Self::V2 => 12,
        }
    }

    /// Version of EndTxn.
    pub fn end_version(self) -> i16 {
        match self {
            Self::V1 => 3,
            Self::V2 => 5,
        }
    }
}

fn id_of(id: &str) -> TransactionalId {
    TransactionalId(StrBytes::from_string(id.to_owned()))
}

/// An InitProducerId without a current producer ID or epoch, for [`INIT_VERSION`].
pub fn init_request(id: &str, timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(id_of(id)))
        .with_transaction_timeout_ms(timeout_ms)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1)
}

/// An AddPartitionsToTxn of one partition, for [`ADD_VERSION`].
pub fn add_request(
    id: &str,
    session: Session,
    topic: &str,
    partition: i32,
) -> AddPartitionsToTxnRequest {
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id_of(id))
        .with_v3_and_below_producer_id(ProducerId(session.0))
        .with_v3_and_below_producer_epoch(session.1)
        .with_v3_and_below_topics(vec![topic])
}

/// A Produce request of one transactional batch.
pub fn produce_request(id: &str, topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    ops::produce_request(topic, partition, batch).with_transactional_id(Some(id_of(id)))
}

/// Sends a Produce v12 for one partition. Like a client, it repeats the request while the leader
/// times out on the coordinator, for which a slow disk is enough.
pub async fn produce(client: &mut RawClient, request: &ProduceRequest) -> Result<()> {
    let code = |it: &ProduceResponse| it.responses[0].partition_responses[0].error_code;
    let is_final = |it: &ProduceResponse| !PRODUCE_RETRIABLE.contains(&code(it));
    let version = Dialect::V2.produce_version();
    check(
        code(&client.call_until(request, version, is_final).await),
        "Produce",
    )
}

/// An EndTxn, for either dialect.
pub fn end_request(id: &str, session: Session, commit: bool) -> EndTxnRequest {
    EndTxnRequest::default()
        .with_transactional_id(id_of(id))
        .with_producer_id(ProducerId(session.0))
        .with_producer_epoch(session.1)
        .with_committed(commit)
}

/// Waits until the transactional ID has a coordinator. Apache Kafka creates `__transaction_state`
/// on the first request. Tries at most 600 times, 100 ms apart.
pub async fn await_coordinator(client: &mut RawClient, id: &str) -> Result<()> {
    let mut ticker = tokio::time::interval(Duration::from_millis(100));
    let mut last = 0;
    for _ in 0..600 {
        ticker.tick().await;
        let request = FindCoordinatorRequest::default()
            .with_key(StrBytes::from_string(id.to_owned()))
            .with_key_type(1);
        last = client.call(&request, 2).await?.error_code;
        if last == 0 {
            return Ok(());
        }
    }
    bail!("no coordinator for {id}: {last}")
}

/// Sends InitProducerId for each ID and returns the sessions in order. Retries retriable errors at
/// most 600 times, 50 ms apart.
pub async fn init_producer_ids(
    client: &mut RawClient,
    ids: &[String],
    timeout_ms: i32,
) -> Result<Vec<Session>> {
    let mut sessions = vec![None; ids.len()];
    let mut left: Vec<usize> = (0..ids.len()).collect();
    let mut ticker = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..600 {
        if left.is_empty() {
            let sessions: Option<Vec<Session>> = sessions.into_iter().collect();
            return sessions.context("a session is missing");
        }
        ticker.tick().await;
        let mut to_retry = Vec::new();
        let mut sent = 0;
        for (received, &index) in left.iter().enumerate() {
            for &next in left.iter().skip(sent).take(received + WINDOW - sent) {
                let request = init_request(&ids[next], timeout_ms);
                client.send(&request, INIT_VERSION).await?;
                sent += 1;
            }
            let (_, response) = client
                .receive::<InitProducerIdRequest>(INIT_VERSION)
                .await?;
            if RETRIABLE.contains(&response.error_code) {
                to_retry.push(index);
                continue;
            }
            check(response.error_code, "InitProducerId")?;
            sessions[index] = Some((response.producer_id.0, response.producer_epoch));
        }
        left = to_retry;
    }
    bail!("InitProducerId kept asking for a retry")
}
