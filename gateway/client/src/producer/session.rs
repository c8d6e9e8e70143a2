//! The producer ID and transaction of the command-line producer: InitProducerId, AddPartitionsToTxn
//! and EndTxn. Without a transactional ID, the producer is only idempotent.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    InitProducerIdResponse, TopicName, TransactionalId, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::Request;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use crate::batch_builder::Producer;
use crate::error::{ClientError, check};
use crate::topics::{PartitionId, str_bytes};
use crate::{Client, CoordinatorKey, is_retriable};

/// The last AddPartitionsToTxn version for clients. Newer versions are for brokers.
const ADD_PARTITIONS_VERSION_MAX: i16 = 3;
/// The last EndTxn version that keeps the producer epoch.
pub const END_TXN_VERSION_MAX: i16 = 4;
/// The last TxnOffsetCommit version before transaction protocol 2.
const TXN_OFFSET_COMMIT_VERSION_MAX: i16 = 4;
const OPERATION_NOT_ATTEMPTED: i16 = 55;

/// A producer with an assigned ID and epoch.
#[derive(Debug)]
pub struct Session {
    pub producer: Producer,
    pub transactional_id: Option<String>,
    /// Whether EndTxn is retried after a connection error. The lost request could still arrive,
    /// and would then end a later transaction of the same epoch.
    pub retries_end: bool,
    /// Partitions added to the transaction.
    txn_partitions: BTreeSet<PartitionId>,
    /// Whether a group was added to the transaction.
    has_offsets: bool,
}

impl Session {
    /// Initializes the producer. `transaction` is a transactional ID and a timeout in milliseconds.
    pub async fn begin(
        client: &mut Client,
        transaction: Option<(&str, i32)>,
    ) -> Result<Self, ClientError> {
        let response = match transaction {
            Some((id, timeout_ms)) => {
                let build = |_| {
                    InitProducerIdRequest::default()
                        .with_transactional_id(Some(TransactionalId(str_bytes(id))))
                        .with_transaction_timeout_ms(timeout_ms)
                        .with_producer_id((-1).into())
                        .with_producer_epoch(-1)
                };
                let code = |response: &InitProducerIdResponse| response.error_code;
                call_with_retries(client, id, i16::MAX, build, code).await?
            }
            None => init_idempotent(client).await?,
        };
        check(response.error_code, || match transaction {
            Some((id, _)) => format!("transactional ID {id}"),
            None => "failed to get a producer ID".to_owned(),
        })?;
        Ok(Self {
            producer: Producer {
                id: ProducerId(response.producer_id.0),
                epoch: ProducerEpoch(response.producer_epoch),
                is_transactional: transaction.is_some(),
            },
            transactional_id: transaction.map(|(id, _)| id.to_owned()),
            retries_end: true,
            txn_partitions: BTreeSet::new(),
            has_offsets: false,
        })
    }

    /// Initializes a transactional producer with a timeout of a minute, or less if the cluster's
    /// `transaction.max.timeout.ms` requires that.
    pub async fn begin_transactional(client: &mut Client, id: &str) -> Result<Self, ClientError> {
        let mut timeouts_ms = [60_000, 30_000, 15_000, 10_000, 5_000, 2_000, 1_000].into_iter();
        loop {
            match Self::begin(client, timeouts_ms.next().map(|it| (id, it))).await {
                Err(it)
                    if it.is(ResponseError::InvalidTransactionTimeout) && timeouts_ms.len() > 0 => {
                }
                result => return result,
            }
        }
    }

    /// Puts partitions into the transaction, if there is one and they are not in it yet. The error
    /// has the topic that was rejected, if any.
    pub async fn add_partitions(
        &mut self,
        client: &mut Client,
        partitions: impl IntoIterator<Item = &PartitionId>,
    ) -> Result<(), (ClientError, Option<String>)> {
        let Some(id) = &self.transactional_id else {
            return Ok(());
        };
        let new = partitions
            .into_iter()
            .filter(|p| !self.txn_partitions.contains(*p));
        let new: Vec<PartitionId> = new.cloned().collect();
        if new.is_empty() {
            return Ok(());
        }
        let topics = new.chunk_by(|a, b| a.topic == b.topic).map(|tps| {
            AddPartitionsToTxnTopic::default()
                .with_name(TopicName(str_bytes(&tps[0].topic)))
                .with_partitions(tps.iter().map(|tp| tp.partition).collect())
        });
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(str_bytes(id)))
            .with_v3_and_below_producer_id(self.producer.id.0.into())
            .with_v3_and_below_producer_epoch(self.producer.epoch.0)
            .with_v3_and_below_topics(topics.collect());
        let code = |response: &_| first_error(response).map_or(0, |it| it.0);
        let build = |_| request.clone();
        let response = call_with_retries(client, id, ADD_PARTITIONS_VERSION_MAX, build, code).await;
        if let Some((code, topic)) = first_error(&response.map_err(|it| (it, None))?) {
            let context = || format!("failed to add partitions to transaction {id}");
            check(code, context).map_err(|it| (it, Some(topic.to_string())))?;
        }
        self.txn_partitions.extend(new);
        Ok(())
    }

    /// Adds sorted (partition, offset, metadata) entries of a group to the transaction. The
    /// coordinator does not check whether the group has members.
    pub async fn send_offsets(
        &mut self,
        client: &mut Client,
        group: &str,
        offsets: &[(&PartitionId, i64, &str)],
    ) -> Result<(), ClientError> {
        let id = self.transactional_id.as_deref().unwrap_or_default();
        let context = || format!("failed to commit the offsets of group {group}");
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(TransactionalId(str_bytes(id)))
            .with_producer_id(self.producer.id.0.into())
            .with_producer_epoch(self.producer.epoch.0)
            .with_group_id(str_bytes(group).into());
        let code = |response: &AddOffsetsToTxnResponse| response.error_code;
        let response = call_with_retries(client, id, i16::MAX, |_| request.clone(), code).await?;
        check(response.error_code, context)?;
        self.has_offsets = true;
        let topics = offsets
            .chunk_by(|a, b| a.0.topic == b.0.topic)
            .map(|offsets| {
                let partitions = offsets.iter().map(|(tp, offset, metadata)| {
                    TxnOffsetCommitRequestPartition::default()
                        .with_partition_index(tp.partition)
                        .with_committed_offset(*offset)
                        .with_committed_metadata(Some(str_bytes(metadata)))
                });
                TxnOffsetCommitRequestTopic::default()
                    .with_name(TopicName(str_bytes(&offsets[0].0.topic)))
                    .with_partitions(partitions.collect())
            });
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(request.transactional_id)
            .with_producer_id(request.producer_id)
            .with_producer_epoch(request.producer_epoch)
            .with_group_id(request.group_id)
            .with_topics(topics.collect());
        let code = |response: &TxnOffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|it| &it.partitions);
            let mut codes = partitions.map(|it| it.error_code);
            codes.find(|code| *code != 0).unwrap_or(0)
        };
        let (key, build) = (CoordinatorKey::Group(group), |_| request.clone());
        let response = client
            .call_coordinator_with_max_version(key, TXN_OFFSET_COMMIT_VERSION_MAX, build, code)
            .await?;
        check(code(&response), context)
    }

    /// Ends the transaction, if there is one with records or offsets.
    pub async fn end(&mut self, client: &mut Client, commit: bool) -> Result<(), ClientError> {
        let Some(id) = &self.transactional_id else {
            return Ok(());
        };
        if self.txn_partitions.is_empty() && !self.has_offsets {
            return Ok(());
        }
        let build = |_| {
            EndTxnRequest::default()
                .with_transactional_id(TransactionalId(str_bytes(id)))
                .with_producer_id(self.producer.id.0.into())
                .with_producer_epoch(self.producer.epoch.0)
                .with_committed(commit)
        };
        let code = |response: &EndTxnResponse| response.error_code;
        let response = if self.retries_end {
            call_with_retries(client, id, END_TXN_VERSION_MAX, build, code).await?
        } else {
            let key = CoordinatorKey::Transaction(id);
            client
                .call_coordinator_with_max_version(key, END_TXN_VERSION_MAX, build, code)
                .await?
        };
        self.txn_partitions.clear();
        self.has_offsets = false;
        check(response.error_code, || {
            format!("failed to end transaction {id}")
        })
    }
}

/// The first error that is not just a consequence of another partition's, with its topic.
fn first_error(response: &AddPartitionsToTxnResponse) -> Option<(i16, &TopicName)> {
    let codes = (response.results_by_topic_v3_and_below.iter()).flat_map(|topic| {
        (topic.results_by_partition.iter()).map(|it| (it.partition_error_code, &topic.name))
    });
    let errors = codes.filter(|it| it.0 != 0);
    errors.min_by_key(|it| it.0 == OPERATION_NOT_ATTEMPTED)
}

/// Sends an idempotent request to the coordinator of `id`, retrying while it is unreachable.
async fn call_with_retries<R: Request>(
    client: &mut Client,
    id: &str,
    max_version: i16,
    build: impl Fn(i16) -> R,
    code: impl Fn(&R::Response) -> i16,
) -> Result<R::Response, ClientError> {
    let mut retry = client.retry_past_timeout();
    loop {
        let key = CoordinatorKey::Transaction(id);
        let response = client
            .call_coordinator_with_max_version(key, max_version, &build, &code)
            .await;
        match response {
            Err(failure) if failure.is_connection_error() && retry.again().await => {}
            response => return response,
        }
    }
}

/// Requests a new producer ID, retrying on transient errors.
async fn init_idempotent(client: &mut Client) -> Result<InitProducerIdResponse, ClientError> {
    let mut retry = client.retry();
    loop {
        let build = |_| {
            InitProducerIdRequest::default()
                .with_transactional_id(None)
                .with_transaction_timeout_ms(i32::MAX)
                .with_producer_id((-1).into())
                .with_producer_epoch(-1)
        };
        let response = client.call(None, build).await?;
        if !is_retriable(response.error_code) || !retry.again().await {
            return Ok(response);
        }
    }
}
