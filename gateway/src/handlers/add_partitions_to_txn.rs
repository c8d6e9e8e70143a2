//! AddPartitionsToTxn (key 24), versions 0 to 5. From v2 fencing is `PRODUCER_FENCED (90)` instead
//! of `INVALID_PRODUCER_EPOCH (47)`. v4 and v5 are for brokers: they batch transactions, and can
//! verify partitions without adding them.
//!
//! If any partition gets `UNKNOWN_TOPIC_OR_PARTITION (3)`, nothing is added and the others get
//! `OPERATION_NOT_ATTEMPTED (55)`.

use std::sync::Arc;

use coordinator::machine::txn::{
    AddKind, AddResult, Client, RequestedPartition, Session, TopicPartitions, TxnError,
    partitions_of,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, TopicName, TransactionalId,
};

use super::shared::txn_request;
use super::{shared_text, text};
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

/// One transaction's part of the request.
struct TxnRequest {
    id: Arc<str>,
    /// The producer ID and epoch.
    session: Session,
    kind: RequestKind,
    topics: Vec<AddPartitionsToTxnTopic>,
}

/// The sender and purpose of the request.
#[derive(Clone, Copy)]
enum RequestKind {
    /// A client adds partitions, with this API version.
    Client(i16),
    /// A broker adds partitions implicitly for a client's Produce request (KIP-890).
    Add,
    /// A broker verifies that the partitions are in the transaction.
    Verify,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> Staged<AnyResponse> {
    let (broker, client) = (broker.clone(), txn_request::client(context));
    if context.version < 4 {
        let (pid, epoch) = (
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
        );
        let txn = TxnRequest {
            id: txn_request::shared_id(&request.v3_and_below_transactional_id),
            session: txn_request::session(pid, epoch),
            kind: RequestKind::Client(context.version),
            topics: request.v3_and_below_topics,
        };
        // `start` queues the state change before the connection's next request is read.
        return txn_request::start(async move {
            let topics = results(&broker, &txn, &client).await;
            let response =
                AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics);
            AnyResponse::AddPartitionsToTxn(Box::new(response))
        });
    }
    if !txn_request::is_cluster_admin(&broker, context) {
        let code = ResponseError::ClusterAuthorizationFailed.code();
        let response = AddPartitionsToTxnResponse::default().with_error_code(code);
        return Staged::Now(AnyResponse::AddPartitionsToTxn(Box::new(response)));
    }
    txn_request::start(async move {
        let mut response = AddPartitionsToTxnResponse::default();
        for transaction in request.transactions {
            let (pid, epoch) = (transaction.producer_id, transaction.producer_epoch);
            let txn = TxnRequest {
                id: txn_request::shared_id(&transaction.transactional_id),
                session: txn_request::session(pid, epoch),
                kind: if transaction.verify_only {
                    RequestKind::Verify
                } else {
                    RequestKind::Add
                },
                topics: transaction.topics,
            };
            let topics = results(&broker, &txn, &client).await;
            let result = AddPartitionsToTxnResult::default()
                .with_transactional_id(TransactionalId(text(&txn.id)))
                .with_topic_results(topics);
            response.results_by_transaction.push(result);
        }
        AnyResponse::AddPartitionsToTxn(Box::new(response))
    })
}

async fn results(
    broker: &Broker,
    txn: &TxnRequest,
    client: &Client,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = &txn.topics;
    let partitions: Vec<RequestedPartition> = topics
        .iter()
        .flat_map(|topic| resolve_partitions(broker, topic))
        .collect();
    if partitions.iter().any(|one| one.topic_id.is_none()) {
        let missing = partitions_of(partitions.iter().filter(|one| one.topic_id.is_none()));
        let code = |topic: &str, partition| {
            if contains(&missing, topic, partition) {
                ResponseError::UnknownTopicOrPartition.code()
            } else {
                ResponseError::OperationNotAttempted.code()
            }
        };
        return topic_results(topics, code);
    }
    // A mirror topic is a read-only copy of another cluster's topic.
    let is_read_only = |topic: &str| {
        let hosted = broker.topic_by_name(&text(topic));
        hosted.is_some_and(|it| it.is_mirror) || broker.is_offsets_topic(topic)
    };
    if topics.iter().any(|topic| is_read_only(&topic.name)) {
        return topic_results(topics, |topic, _| {
            if is_read_only(topic) {
                ResponseError::PolicyViolation.code()
            } else {
                ResponseError::OperationNotAttempted.code()
            }
        });
    }
    match add_or_verify(broker, txn, client, &partitions).await {
        Ok(missing) => topic_results(topics, |topic, partition| {
            if contains(&missing, topic, partition) {
                ResponseError::TransactionAbortable.code()
            } else {
                0
            }
        }),
        Err(error) => {
            let code = match txn.kind {
                RequestKind::Client(_) => error_code::txn(error),
                RequestKind::Add | RequestKind::Verify => error_code::inter_broker_txn(error),
            };
            topic_results(topics, |_, _| code.code())
        }
    }
}

/// Adds or verifies the partitions, and returns those that are not in the transaction.
async fn add_or_verify(
    broker: &Broker,
    txn: &TxnRequest,
    client: &Client,
    partitions: &[RequestedPartition],
) -> Result<TopicPartitions, TxnError> {
    let (id, session, txns) = (&txn.id, txn.session, broker.txns());
    if id.is_empty() {
        return Err(TxnError::InvalidRequest);
    }
    let (add_kind, client) = match txn.kind {
        RequestKind::Verify => {
            let verified = txns.verify_partitions(id, session, partitions).await?;
            return Ok(verified.missing);
        }
        RequestKind::Client(version) => (AddKind::Client(version), Some(client)),
        // The sender is a broker, so it is not recorded as the transaction's client.
        RequestKind::Add => (AddKind::Implicit, None),
    };
    let added = txns.add_partitions(id, session, partitions, add_kind, client);
    match added.await? {
        AddResult::InTxn(_) => Ok(TopicPartitions::new()),
        AddResult::Missing(missing) => Ok(missing),
    }
}

/// Resolves one topic's partitions. `topic_id` is `None` for a partition that does not exist.
fn resolve_partitions<'a>(
    broker: &Broker,
    topic: &'a AddPartitionsToTxnTopic,
) -> impl Iterator<Item = RequestedPartition> + use<'a> {
    let hosted_topic = broker.topic_by_name(&topic.name);
    let name = shared_text(&topic.name);
    topic.partitions.iter().map(move |partition| {
        let hosted_topic = hosted_topic.as_ref();
        let hosted_topic =
            hosted_topic.filter(|hosted_topic| hosted_topic.any_partition(*partition).is_some());
        RequestedPartition {
            topic: name.clone(),
            topic_id: hosted_topic.map(|hosted_topic| hosted_topic.id),
            partition: *partition,
        }
    })
}

fn contains(partitions: &TopicPartitions, topic: &str, partition: i32) -> bool {
    let known = partitions.get(topic);
    known.is_some_and(|known| known.contains(&partition))
}

/// One result for each partition of the request.
fn topic_results(
    topics: &[AddPartitionsToTxnTopic],
    code: impl Fn(&str, i32) -> i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*partition)
                .with_partition_error_code(code(&topic.name, *partition))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(TopicName(text(&topic.name)))
            .with_results_by_partition(partitions.collect())
    });
    topics.collect()
}
