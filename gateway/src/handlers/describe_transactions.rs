//! DescribeTransactions (key 65), version 0.
//!
//! There is no `__consumer_offsets` topic, but as in Kafka, a group in the transaction appears as
//! the partition of it that the group ID hashes to. While other brokers have markers to write, a
//! transaction appears as prepared, with the pending partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::txn::{self, TxnError, TxnView};
use coordinator::slot_hash::fnv1a32;
use coordinator::volume::format::GROUP_SLOTS;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId, TopicName,
    TransactionalId,
};

use super::text;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, Staged};

/// The topic in which Kafka stores group offsets.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

pub(crate) fn handle(
    broker: &Arc<Broker>,
    request: &DescribeTransactionsRequest,
) -> Staged<AnyResponse> {
    let describe_id = |id: &TransactionalId| {
        let mut state = match describe(broker, id) {
            Ok(found) => transaction_state(found),
            Err(code) => TransactionState::default().with_error_code(code.code()),
        };
        state.transactional_id = TransactionalId(text(id));
        state
    };
    // Skip duplicate IDs, which could inflate the response.
    let mut seen = BTreeSet::new();
    let ids = request.transactional_ids.iter();
    let states = ids.filter(|id| seen.insert(*id)).map(describe_id).collect();
    let response = DescribeTransactionsResponse::default().with_transaction_states(states);
    Staged::Now(AnyResponse::DescribeTransactions(Box::new(response)))
}

fn describe(broker: &Broker, id: &str) -> Result<TxnView, ResponseError> {
    if id.is_empty() {
        return Err(error_code::txn(TxnError::InvalidRequest));
    }
    let entry = broker.txns().describe(id).map_err(error_code::txn)?;
    let entry = entry.ok_or(ResponseError::TransactionalIdNotFound)?;
    Ok(txn::view_of(&entry))
}

fn transaction_state(transaction_state: TxnView) -> TransactionState {
    let mut topics: BTreeMap<Arc<str>, BTreeSet<i32>> = transaction_state.partitions;
    for group in &transaction_state.groups {
        let partition = fnv1a32(group.as_bytes()) % GROUP_SLOTS;
        let partitions = topics.entry(Arc::from(OFFSETS_TOPIC)).or_default();
        partitions.insert(i32::try_from(partition).unwrap_or(0));
    }
    let topics = topics.into_iter().map(|(topic, partitions)| {
        TopicData::default()
            .with_topic(TopicName(text(&topic)))
            .with_partitions(partitions.into_iter().collect())
    });
    TransactionState::default()
        .with_transaction_state(text(transaction_state.state.name()))
        .with_transaction_timeout_ms(transaction_state.timeout_ms)
        .with_transaction_start_time_ms(transaction_state.start_ms.unwrap_or(-1))
        .with_producer_id(ProducerId(transaction_state.pid.0))
        .with_producer_epoch(transaction_state.epoch.0)
        .with_topics(topics.collect())
}
