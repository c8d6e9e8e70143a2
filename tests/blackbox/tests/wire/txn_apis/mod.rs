//! Wire tests of the transaction coordinator's APIs, and request helpers that other tests share.

mod add_to_txn;
mod describe_and_list;
mod end_txn;
mod epoch_exhaustion;
mod features;
mod init_producer_id;
pub(crate) mod markers;
mod timeouts;
mod tools;
mod txn_offset_commit;

pub(crate) use blackbox::raw::txn::{PRODUCE_RETRIABLE, end_request};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::retry;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, DescribeTransactionsRequest,
    InitProducerIdRequest, ProduceRequest, ProducerId, TransactionalId,
};

use crate::groups::group_id;
use crate::kit::{Target, partition_responses, text};

/// Retriable coordinator errors: `COORDINATOR_LOAD_IN_PROGRESS (14)`, `COORDINATOR_NOT_AVAILABLE
/// (15)`, `NOT_COORDINATOR (16)` and `CONCURRENT_TRANSACTIONS (51)`.
const RETRIABLE: [i16; 4] = [14, 15, 16, 51];

/// A producer id and epoch.
pub(crate) type Session = (i64, i16);

pub(crate) fn id_of(id: &str) -> TransactionalId {
    TransactionalId(text(id))
}

/// Connects and waits until `id` has a coordinator. Kafka creates `__transaction_state` on the
/// first FindCoordinator.
pub(crate) async fn connect(target: &Target, id: &str) -> RawClient {
    let mut client = target.connect().await;
    blackbox::raw::txn::await_coordinator(&mut client, id)
        .await
        .unwrap();
    let code = async || describe(&mut client, id).await.error_code;
    retry(code, |code| !RETRIABLE.contains(code)).await;
    client
}

/// An InitProducerId request with the maximum transaction timeout, so that the transactions of slow
/// tests do not time out.
pub(crate) fn init_request(id: &str, current: Session) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(id_of(id)))
        .with_transaction_timeout_ms(900_000)
        .with_producer_id(ProducerId(current.0))
        .with_producer_epoch(current.1)
}

/// Sends InitProducerId with retries. Returns the error code, producer ID and epoch.
async fn init(client: &mut RawClient, id: &str, current: Session, v: i16) -> (i16, i64, i16) {
    init_with(client, &init_request(id, current), v).await
}

pub(crate) async fn init_with(
    client: &mut RawClient,
    request: &InitProducerIdRequest,
    v: i16,
) -> (i16, i64, i16) {
    let call = client.call_until(request, v, |it| !RETRIABLE.contains(&it.error_code));
    let it = call.await;
    (it.error_code, it.producer_id.0, it.producer_epoch)
}

/// Starts a new session: sends InitProducerId without a current producer ID or epoch.
pub(crate) async fn new_session(client: &mut RawClient, id: &str) -> Session {
    let (code, pid, epoch) = init(client, id, (-1, -1), 4).await;
    assert_eq!(code, 0, "{id}");
    (pid, epoch)
}

/// The topics and partitions of an AddPartitionsToTxn.
fn topics(to_add: &[(&str, &[i32])]) -> Vec<AddPartitionsToTxnTopic> {
    let topics = to_add.iter().map(|(topic, partitions)| {
        AddPartitionsToTxnTopic::default()
            .with_name(ops::topic_name(topic))
            .with_partitions(partitions.to_vec())
    });
    topics.collect()
}

/// Sends one AddPartitionsToTxn (up to v3). Returns the error codes, sorted by topic and partition.
pub(crate) async fn add_once(
    client: &mut RawClient,
    id: &str,
    session: Session,
    to_add: &[(&str, &[i32])],
    v: i16,
) -> Vec<i16> {
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id_of(id))
        .with_v3_and_below_producer_id(ProducerId(session.0))
        .with_v3_and_below_producer_epoch(session.1)
        .with_v3_and_below_topics(topics(to_add));
    let response = client.call(&request, v).await.unwrap();
    let mut topics = response.results_by_topic_v3_and_below;
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    for topic in &mut topics {
        topic
            .results_by_partition
            .sort_by_key(|partition| partition.partition_index);
    }
    let partitions = topics.iter().flat_map(|topic| &topic.results_by_partition);
    partitions.map(|p| p.partition_error_code).collect()
}

/// Like `add_once`, but retries on retriable errors.
pub(crate) async fn add(
    client: &mut RawClient,
    id: &str,
    session: Session,
    to_add: &[(&str, &[i32])],
    v: i16,
) -> Vec<i16> {
    let send = async || add_once(client, id, session, to_add, v).await;
    retry(send, |codes| !codes.iter().any(|it| RETRIABLE.contains(it))).await
}

/// Sends a transactional Produce with retries, and returns the partition responses. A retry is
/// safe, because the broker deduplicates batches that it has already appended.
pub(crate) async fn produce(
    client: &mut RawClient,
    request: &ProduceRequest,
    v: i16,
) -> Vec<PartitionProduceResponse> {
    let send = async || partition_responses(&client.call(request, v).await.unwrap());
    let is_final = |it: &PartitionProduceResponse| !PRODUCE_RETRIABLE.contains(&it.error_code);
    retry(send, |responses| responses.iter().all(is_final)).await
}

/// Like `add_group_once`, but retries on retriable errors.
pub(crate) async fn add_group(
    client: &mut RawClient,
    id: &str,
    session: Session,
    group: &str,
    v: i16,
) -> i16 {
    let send = async || add_group_once(client, id, session, group, v).await;
    retry(send, |code| !RETRIABLE.contains(code)).await
}

/// Sends one AddOffsetsToTxn, and returns the error code.
pub(crate) async fn add_group_once(
    client: &mut RawClient,
    id: &str,
    session: Session,
    group: &str,
    v: i16,
) -> i16 {
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id_of(id))
        .with_producer_id(ProducerId(session.0))
        .with_producer_epoch(session.1)
        .with_group_id(group_id(group));
    client.call(&request, v).await.unwrap().error_code
}

/// Sends EndTxn with retries. Returns the error code, producer ID and epoch.
pub(crate) async fn end(
    client: &mut RawClient,
    id: &str,
    session: Session,
    commit: bool,
    v: i16,
) -> (i16, i64, i16) {
    let request = end_request(id, session, commit);
    let call = client.call_until(&request, v, |it| !RETRIABLE.contains(&it.error_code));
    let it = call.await;
    (it.error_code, it.producer_id.0, it.producer_epoch)
}

/// Sends DescribeTransactions for one ID.
pub(crate) async fn describe(client: &mut RawClient, id: &str) -> TransactionState {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id_of(id)]);
    let mut response = client.call(&request, 0).await.unwrap();
    assert_eq!(response.transaction_states.len(), 1);
    response.transaction_states.remove(0)
}

/// Waits until `id` is in `state`. Kafka completes a transaction after it responds to EndTxn.
pub(crate) async fn await_state(client: &mut RawClient, id: &str, state: &str) -> TransactionState {
    let is_there = |it: &TransactionState| it.error_code == 0 && *it.transaction_state == *state;
    // A longer wait would also succeed through a transaction timeout.
    let wait = retry(async || describe(client, id).await, is_there);
    tokio::time::timeout(std::time::Duration::from_secs(45), wait)
        .await
        .expect(state)
}

/// The topics and partitions of a described transaction, sorted.
pub(crate) fn partitions_of(described: &TransactionState) -> Vec<(String, Vec<i32>)> {
    let topics = described.topics.iter();
    let mut topics: Vec<_> = topics
        .map(|topic| (topic.topic.to_string(), topic.partitions.clone()))
        .collect();
    for (_, partitions) in &mut topics {
        partitions.sort_unstable();
    }
    topics.sort();
    topics
}
