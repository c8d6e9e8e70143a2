//! Produce (key 0), versions 3 to 13.
//!
//! v3 adds the transactional ID, v5 the log start offset, v8 record errors, v10 the current leader
//! with `NOT_LEADER_OR_FOLLOWER (6)`, v12 transaction protocol version 2, and v13 topic IDs. Checks
//! run in Kafka's order (`KafkaApis.handleProduceRequest`, `ReplicaManager.handleProduceAppend`,
//! `UnifiedLog`).
//!
//! Differences from Kafka: acks=1 waits for the same commit as acks=all. Null records, undecodable
//! records and gaps in offset deltas get `INVALID_RECORD (87)`. So does a partition listed twice in
//! one request, and none of its batches is appended.
//!
//! A transaction's first batch on a partition is queued only after verification with the
//! coordinator (KIP-890), which waits at most 100 ms. Meanwhile, other producers' transactional
//! requests on the connection proceed, and later non-transactional batches wait.

mod compressed;
mod leader;
mod request_checks;
mod responses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::TopicProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use store_adapter::batch::BatchHeader;
use store_adapter::runtime::BoxFuture;
use tokio::sync::oneshot;

use self::compressed::{Validation, Validations};
use self::request_checks::BatchKinds;
use self::responses::{appended, failed, rejected};
use crate::broker::txns::{self, Precheck, TxnBatch, Verification, VerifyRequest};
use crate::broker::{Broker, HostedTopic};
use crate::handlers::error_code;
use crate::handlers::shared::offsets_topic;
use crate::partition::validate::{self, ValidateError};
use crate::partition::{AppendError, AppendInfo, AppendTicket, Partition, TxnStart};
use crate::protocol::api::{AnyResponse, CloseReason, RequestContext, Staged};
use crate::protocol::turns::{Key, Keys, Turn};

/// A partition's position in the request and response: indexes into the topic and partition arrays.
type Position = (usize, usize);

/// Minimum wait for a commit. In Kafka, `timeout_ms` bounds only the wait for replicas: the
/// leader's own append completes even if the timeout is zero or negative.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Whether a partition's batch was rejected or passed to the log. `ticket` yields the result.
enum Outcome {
    Rejected(Rejection),
    Appending {
        ticket: AppendTicket,
        timestamp: Timestamp,
        partition: Arc<Partition>,
    },
}

/// Why a batch is rejected without being queued.
enum Rejection {
    Code(ResponseError),
    /// The validation error, and the log start offset if the response reports it.
    Invalid(ValidateError, Option<i64>),
}

/// Determines `log_append_time_ms` in a successful response.
#[derive(Clone, Copy)]
enum Timestamp {
    Create,
    LogAppend(i64),
}

/// A request whose batches are not yet queued.
struct PendingAppend {
    broker: Arc<Broker>,
    context: RequestContext,
    request: ProduceRequest,
    /// An error that rejects every partition of the request.
    request_error: Option<ResponseError>,
    topics: Vec<Result<Arc<HostedTopic>, ResponseError>>,
    duplicates: BTreeSet<Position>,
    /// Validation results for the batches that needed decompression or recompression.
    validations: Validations,
}

/// Validates, verifies, deduplicates and queues the batches in connection order. The returned
/// [`Staged`] waits for their commits, while the connection reads its next request.
pub(crate) async fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: ProduceRequest,
) -> Staged<AnyResponse> {
    let (request_error, batches) = match request_checks::classify(&request) {
        Ok(batches) => (None, batches),
        Err(code) => (Some(code), BatchKinds::default()),
    };
    // While a request on this connection awaits verification, it locks its `keys`: its
    // transactional ID and producer, and `OtherBatches` if it also has non-transactional batches.
    let locks = &context.connection.turns;
    let keys = batches.keys(&request);
    let ready = if batches.has_non_transactional {
        // Non-transactional batches must be appended after all earlier batches of the connection.
        locks.wait_idle().await
    } else {
        let with_others = || keys.iter().cloned().chain([Key::OtherBatches]).collect();
        locks.wait_unlocked(with_others).await
    };
    if let Err(reason) = ready {
        return Staged::Close(reason);
    }
    let mut pending = PendingAppend {
        broker: broker.clone(),
        context: context.clone(),
        request_error,
        topics: find_topics(broker, context, &request.topic_data),
        duplicates: duplicate_partitions(&request.topic_data),
        request,
        validations: Validations::new(),
    };
    pending.validate_compressed().await;
    if batches.producer.is_none() {
        // No batch is transactional, so there is nothing to verify.
        return pending.enqueue_now(&BTreeMap::new());
    }
    let (positions, candidates) = pending.candidates();
    match txns::precheck(broker, context.version, candidates) {
        Precheck::Resolved(verified) => {
            pending.enqueue_now(&positions.into_iter().zip(verified).collect())
        }
        // With acks=0 an error closes the connection, which must happen before the next request.
        Precheck::NeedsCoordinator(verification) if pending.request.acks == 0 => {
            let verified = pending.verify(positions, verification).await;
            pending.enqueue_now(&verified)
        }
        Precheck::NeedsCoordinator(verification) => {
            pending.verify_and_enqueue(keys, positions, verification)
        }
    }
}

impl PendingAppend {
    /// Queues or rejects each partition's batch.
    fn enqueue(&mut self, verified: &BTreeMap<Position, Verification>) -> Vec<(Position, Outcome)> {
        let mut validated = std::mem::take(&mut self.validations);
        let mut outcomes = Vec::new();
        for (t, (topic, hosted_topic)) in
            self.request.topic_data.iter().zip(&self.topics).enumerate()
        {
            for (p, data) in topic.partition_data.iter().enumerate() {
                let reject = |code| Outcome::Rejected(Rejection::Code(code));
                let outcome = match (self.request_error, hosted_topic) {
                    (Some(code), _) => reject(code),
                    (None, Err(code)) => reject(*code),
                    (None, Ok(_)) if self.duplicates.contains(&(t, p)) => {
                        reject(ResponseError::InvalidRecord)
                    }
                    (None, Ok(hosted_topic)) => {
                        let validated = validated.remove(&(t, p));
                        self.append(hosted_topic, data, verified.get(&(t, p)), validated)
                    }
                };
                outcomes.push(((t, p), outcome));
            }
        }
        outcomes
    }

    fn enqueue_now(mut self, verified: &BTreeMap<Position, Verification>) -> Staged<AnyResponse> {
        let outcomes = self.enqueue(verified);
        if self.request.acks == 0 {
            return unacknowledged(outcomes, self.context.version);
        }
        let response = PendingResponse::new(&self);
        Staged::Later(Box::pin(response.complete(outcomes)))
    }

    /// Queues the batches after transaction verification: inline if the result is ready, otherwise
    /// in a separate task. Neither later requests nor a disconnect affect it (`INV-W2`).
    fn verify_and_enqueue(
        mut self,
        keys: Keys,
        positions: Vec<Position>,
        verification: VerifyRequest,
    ) -> Staged<AnyResponse> {
        let response = PendingResponse::new(&self);
        let runtime = self.broker.env().runtime.clone();
        let connection = self.context.connection.clone();
        let mut queueing: BoxFuture<'static, _> = Box::pin(async move {
            let verified = self.verify(positions, verification).await;
            self.enqueue(&verified)
        });
        if let Some(outcomes) = (&mut queueing).now_or_never() {
            return Staged::Later(Box::pin(response.complete(outcomes)));
        }
        let key_lock = Turn::lock(&connection, keys);
        let (done, wait) = oneshot::channel();
        let task = async move {
            let outcomes = queueing.await;
            drop(key_lock);
            if done.send(outcomes).is_err() {
                tracing::trace!("produce request was dropped before its response");
            }
        };
        drop(runtime.spawn("produce-verified", Box::pin(task)));
        Staged::Later(Box::pin(async move {
            // If the task ended without a result, every partition reports an unknown outcome.
            let outcomes = wait.await.unwrap_or_default();
            response.complete(outcomes).await
        }))
    }

    async fn verify(
        &self,
        positions: Vec<Position>,
        verification: VerifyRequest,
    ) -> BTreeMap<Position, Verification> {
        let id = self.request.transactional_id.as_ref();
        let id = id.map_or("", |id| id.as_str());
        let verified = verification.send(&self.broker, &self.context, id).await;
        positions.into_iter().zip(verified).collect()
    }

    /// The batches that may open a transaction on their partition.
    fn candidates(&self) -> (Vec<Position>, Vec<TxnBatch>) {
        let (mut positions, mut candidates) = (Vec::new(), Vec::new());
        for (t, (topic, hosted_topic)) in
            self.request.topic_data.iter().zip(&self.topics).enumerate()
        {
            let Ok(hosted_topic) = hosted_topic else {
                continue;
            };
            for (p, data) in topic.partition_data.iter().enumerate() {
                let batch = validate::single_batch(data.records.as_ref(), self.context.version);
                let batch = batch.ok().filter(validate::SingleBatch::is_transactional);
                let header = batch.and_then(|batch| BatchHeader::read(batch.bytes()).ok());
                let partition = hosted_topic.any_partition(data.index);
                if let (Some(header), Some(partition), false) =
                    (header, partition, self.duplicates.contains(&(t, p)))
                {
                    positions.push((t, p));
                    candidates.push(TxnBatch {
                        topic: hosted_topic.clone(),
                        partition: partition.clone(),
                        header,
                    });
                }
            }
        }
        (positions, candidates)
    }

    fn append(
        &self,
        hosted_topic: &HostedTopic,
        data: &PartitionProduceData,
        verified: Option<&Verification>,
        validated: Option<Validation>,
    ) -> Outcome {
        let version = self.context.version;
        let reject = |code| Outcome::Rejected(Rejection::Code(code));
        // Include partitions that are not serving: they must remember the batches they reject.
        let Some(partition) = hosted_topic.any_partition(data.index) else {
            return reject(ResponseError::UnknownTopicOrPartition);
        };
        let records = match validate::single_batch(data.records.as_ref(), version) {
            Ok(records) => records,
            Err(error) => return Outcome::Rejected(Rejection::Invalid(error, None)),
        };
        // `TxnStart::None` lets a batch continue an open transaction, but not open one.
        let txn_start = match verified.map_or(Ok(TxnStart::None), Verification::txn_start) {
            Ok(txn_start) => txn_start,
            Err(reason) => return reject(error_code::unverified(reason, version)),
        };
        if !matches!(self.request.acks, -1..=1) {
            return reject(ResponseError::InvalidRequiredAcks);
        }
        let now_ms = self.broker.env().clock.wall_ms();
        // Keeps the request's bytes charged to the memory budget while the batch is queued.
        let request_memory = self.context.admitted.clone();
        let validate_now = || validate::batch(records, &hosted_topic.rules, now_ms);
        match validated.unwrap_or_else(validate_now) {
            // A broker that has lost contact with its cluster may have been replaced. It records
            // the rejection, so that the producer's later batches cannot overtake the retry.
            Ok(valid) if !self.broker.is_current() => {
                partition.record_unwritten(valid.batch.header());
                reject(ResponseError::NotLeaderOrFollower)
            }
            Ok(valid) => match partition.produce(&valid.batch, txn_start, request_memory) {
                Ok(ticket) => Outcome::Appending {
                    ticket,
                    timestamp: valid
                        .log_append_time
                        .map_or(Timestamp::Create, Timestamp::LogAppend),
                    partition: partition.clone(),
                },
                // The producer reused the sequence numbers of an aborted batch.
                Err(_) => reject(error_code::SEQUENCE_REUSED),
            },
            Err(error) => {
                let has_log_start = error_code::validate_has_log_start(&error);
                let log_start = has_log_start.then(|| partition.visible().log_start);
                Outcome::Rejected(Rejection::Invalid(error, log_start))
            }
        }
    }
}

/// Resolves the request's topics, in request order. Rejects read-only mirrors.
fn find_topics(
    broker: &Broker,
    context: &RequestContext,
    topics: &[TopicProduceData],
) -> Vec<Result<Arc<HostedTopic>, ResponseError>> {
    let by_id = context.version >= 13;
    let find = |topic: &TopicProduceData| {
        if by_id {
            offsets_topic::to_change_by_id(broker, topic.topic_id)
        } else {
            offsets_topic::to_change(broker, &topic.name)
        }
    };
    let writable = |hosted_topic: Arc<HostedTopic>| {
        (!hosted_topic.is_mirror)
            .then_some(hosted_topic)
            .ok_or(ResponseError::PolicyViolation)
    };
    topics.iter().map(|topic| writable(find(topic)?)).collect()
}

/// Positions of the partitions that are listed more than once.
fn duplicate_partitions(topics: &[TopicProduceData]) -> BTreeSet<Position> {
    let mut first = BTreeMap::new();
    let mut duplicates = BTreeSet::new();
    for (t, topic) in topics.iter().enumerate() {
        for (p, data) in topic.partition_data.iter().enumerate() {
            let key = (topic.topic_id, topic.name.as_str(), data.index);
            if let Some(position) = first.insert(key, (t, p)) {
                duplicates.insert(position);
                duplicates.insert((t, p));
            }
        }
    }
    duplicates
}

/// Handles acks=0, which has no response. A failure on any partition closes the connection, either
/// immediately or when its commit fails.
fn unacknowledged(outcomes: Vec<(Position, Outcome)>, version: i16) -> Staged<AnyResponse> {
    let close = move |code: ResponseError| CloseReason::UnacknowledgedError(code.code());
    let mut queued = Vec::new();
    for (_, outcome) in outcomes {
        let code = match outcome {
            Outcome::Rejected(Rejection::Code(code)) => code,
            Outcome::Rejected(Rejection::Invalid(error, _)) => error_code::validate(&error),
            Outcome::Appending { ticket, .. } => match ticket {
                AppendTicket::Ready(Ok(_)) => continue,
                AppendTicket::Ready(Err(error)) => error_code::append(&error, version),
                AppendTicket::Queued(_) => {
                    queued.push(ticket);
                    continue;
                }
            },
        };
        return Staged::Close(close(code));
    }
    if queued.is_empty() {
        return Staged::Silent;
    }
    // `Unsaid` sends no response, but lets a failed write close the connection.
    Staged::Unsaid(Box::pin(async move {
        for ticket in queued {
            if let Err(error) = ticket.outcome().await {
                return Some(close(error_code::append(&error, version)));
            }
        }
        None
    }))
}

/// A response whose partition results are still pending.
struct PendingResponse {
    broker: Arc<Broker>,
    version: i16,
    listener: usize,
    timeout: Duration,
    response: ProduceResponse,
}

impl PendingResponse {
    /// Initializes every partition with the error for an unknown outcome.
    fn new(pending: &PendingAppend) -> Self {
        let version = pending.context.version;
        let unknown = failed(error_code::append(&AppendError::Uncertain, version), None);
        let mut response = ProduceResponse::default();
        for topic in &pending.request.topic_data {
            let mut topic_response = TopicProduceResponse::default();
            topic_response.name = topic.name.clone();
            topic_response.topic_id = topic.topic_id;
            topic_response.partition_responses = topic
                .partition_data
                .iter()
                .map(|data| unknown.clone().with_index(data.index))
                .collect();
            response.responses.push(topic_response);
        }
        let timeout_ms = u64::try_from(pending.request.timeout_ms).unwrap_or(0);
        Self {
            broker: pending.broker.clone(),
            version,
            listener: pending.context.connection.listener,
            timeout: Duration::from_millis(timeout_ms).max(COMMIT_TIMEOUT_MIN),
            response,
        }
    }

    /// Waits for the commits and fills in each partition's result.
    async fn complete(mut self, outcomes: Vec<(Position, Outcome)>) -> AnyResponse {
        let mut deadline = Some(self.broker.env().clock.sleep(self.timeout));
        for ((t, p), outcome) in outcomes {
            let result = match outcome {
                Outcome::Rejected(rejection) => rejected(rejection),
                Outcome::Appending {
                    ticket,
                    timestamp,
                    partition,
                } => {
                    let outcome = await_append(ticket, &mut deadline).await;
                    let is_not_leader = outcome == Err(AppendError::NotLeader);
                    let mut result = appended(outcome, timestamp, &partition, self.version);
                    if is_not_leader {
                        leader::set_current_leader(
                            &mut result,
                            self.broker.routing().leader(&partition),
                        );
                    }
                    result
                }
            };
            let topic = self.response.responses.get_mut(t);
            let entry = topic.and_then(|topic| topic.partition_responses.get_mut(p));
            if let Some(entry) = entry {
                let index = entry.index;
                *entry = result;
                entry.index = index;
            }
        }
        let broker = &self.broker;
        leader::set_endpoints(&mut self.response, |id| {
            broker.routing().address(id, self.listener)
        });
        for node in &mut self.response.node_endpoints {
            node.rack = broker.routing().rack(node.node_id);
        }
        AnyResponse::Produce(Box::new(self.response))
    }
}

/// Waits for the append's result, or returns `TimedOut` after `deadline`. A timeout does not cancel
/// the append.
async fn await_append(
    ticket: AppendTicket,
    deadline: &mut Option<BoxFuture<'static, ()>>,
) -> Result<AppendInfo, AppendError> {
    let outcome = Box::pin(ticket.outcome());
    match deadline.take() {
        Some(timer) => match futures_util::future::select(outcome, timer).await {
            futures_util::future::Either::Left((outcome, timer)) => {
                *deadline = Some(timer);
                outcome
            }
            futures_util::future::Either::Right(_) => Err(AppendError::TimedOut),
        },
        None => outcome.now_or_never().unwrap_or(Err(AppendError::TimedOut)),
    }
}
