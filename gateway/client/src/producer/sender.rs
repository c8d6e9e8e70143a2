//! Sends batches until they are acknowledged. Each partition has one batch in flight, and sequence
//! numbers let the broker deduplicate retries.

use std::collections::{BTreeMap, VecDeque};

use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use store_adapter::ids::Sequence;

use super::session::Session;
use crate::batch_builder::BatchBuilder;
use crate::error::{ClientError, check, check_with_message};
use crate::leaders::{Leaders, Scope};
use crate::produce::Produce;
use crate::topics::{Cluster, PartitionId};
use crate::{Client, is_retriable};

/// The last Produce version before transaction protocol 2. It still identifies topics by name.
const PRODUCE_VERSION_MAX: i16 = 11;
/// `acks=all`.
const ACKS_ALL: i16 = -1;
const LEADER_NOT_AVAILABLE: i16 = 5;
/// The batch exceeds the broker's size limit, so it is split and retried.
const MESSAGE_TOO_LARGE: i16 = 10;
/// The batch was already written, but its offset is unknown.
const DUPLICATE_SEQUENCE_NUMBER: i16 = 46;
/// The only rejections that leave the outcome of an earlier attempt unknown:
/// `OUT_OF_ORDER_SEQUENCE_NUMBER`, `INVALID_PRODUCER_EPOCH`, `INVALID_PRODUCER_ID_MAPPING`,
/// `UNKNOWN_PRODUCER_ID` and `PRODUCER_FENCED`.
const AMBIGUOUS_ERRORS: [i16; 5] = [45, 47, 49, 59, 90];

type Queues = BTreeMap<PartitionId, VecDeque<BatchBuilder>>;

/// The acknowledged records of one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AckedRecords {
    pub records: u64,
    pub first_offset: Option<i64>,
    pub last_offset: Option<i64>,
}

/// A failed send, and how far it got.
#[derive(Debug)]
pub struct SendError {
    pub reason: ClientError,
    /// The position in the input of the first record that was not acknowledged.
    pub record: u64,
    /// Whether that record is known not to have been written.
    pub is_unwritten: bool,
    /// The position of a record that the broker rejected.
    pub rejected: Option<u64>,
}

/// Sends batches to the partition leaders.
#[derive(Debug)]
pub struct Sender {
    /// The producer ID and epoch, and the transaction, if any.
    pub session: Session,
    pub leaders: Leaders,
    sequences: BTreeMap<PartitionId, Sequence>,
    acked: BTreeMap<PartitionId, AckedRecords>,
    total: u64,
}

/// The outcome of sending a batch: acknowledged, split in half, or to be retried.
enum BatchOutcome {
    Acked,
    Split,
    Retry(ClientError),
}

impl Sender {
    pub fn new(session: Session, cluster: Cluster, scope: Scope) -> Self {
        Self {
            session,
            leaders: Leaders::new(cluster, scope),
            sequences: BTreeMap::new(),
            acked: BTreeMap::new(),
            total: 0,
        }
    }

    /// What was acknowledged so far, by partition.
    pub fn acked(&self) -> &BTreeMap<PartitionId, AckedRecords> {
        &self.acked
    }

    /// The highest known offset of the records that a partition has acknowledged.
    pub fn last_offset(&self, tp: &PartitionId) -> Option<i64> {
        self.acked.get(tp)?.last_offset
    }

    /// How many records were acknowledged so far.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Ends the transaction, if there is one.
    pub async fn end(&mut self, client: &mut Client, commit: bool) -> Result<(), ClientError> {
        self.session.end(client, commit).await
    }

    /// Sends batches, by partition, until all are acknowledged.
    pub async fn send(
        &mut self,
        client: &mut Client,
        batches: BTreeMap<PartitionId, BatchBuilder>,
    ) -> Result<(), SendError> {
        let firsts = batches.values().map(BatchBuilder::first_record);
        let first = firsts.min().unwrap_or_default();
        let unsent = |(reason, topic): (_, Option<String>)| SendError {
            rejected: (batches
                .iter()
                .find(|it| Some(&it.0.topic) == topic.as_ref()))
            .map(|it| it.1.first_record()),
            reason,
            record: first,
            is_unwritten: true,
        };
        self.session
            .add_partitions(client, batches.keys())
            .await
            .map_err(unsent)?;
        let batches = batches.into_iter();
        let mut queues: Queues = batches
            .map(|(partition, batch)| (partition, VecDeque::from([batch])))
            .collect();
        let mut retry = client.retry_past_timeout();
        // Whether any attempt had an unknown outcome.
        let mut maybe_written = false;
        while !queues.is_empty() {
            let result = self
                .send_once(client, &mut queues, &mut maybe_written)
                .await;
            let reason = match result {
                Ok(None) => {
                    retry.restart();
                    continue;
                }
                Ok(Some(reason)) => reason,
                Err(unacked) => return Err(unacked),
            };
            if !retry.again().await {
                return Err(SendError {
                    reason,
                    record: first_unacked(&queues),
                    is_unwritten: !maybe_written,
                    rejected: None,
                });
            }
            self.leaders.refresh(client).await;
        }
        Ok(())
    }

    /// Sends the first queued batch of each partition once. Returns the error if a retry is needed.
    async fn send_once(
        &mut self,
        client: &mut Client,
        queues: &mut Queues,
        maybe_written: &mut bool,
    ) -> Result<Option<ClientError>, SendError> {
        let tps: Vec<_> = queues.keys().cloned().collect();
        let mut routes = self.leaders.route(&tps, |_| ());
        let mut retry_error = routes.leaderless.pop().map(|(_, reason)| reason);
        for (((), leader), tps) in routes.requests {
            let produce = Produce {
                acks: ACKS_ALL,
                transactional_id: self.session.transactional_id.as_deref(),
                version_max: PRODUCE_VERSION_MAX,
            };
            let data = |tp: &PartitionId| self.next_batch(tp, queues);
            let sent = produce.send(client, &self.leaders.cluster, &leader, &tps, data);
            let results = match sent.await {
                Ok(results) => results,
                Err(failure) if failure.is_connection_error() => {
                    *maybe_written = true;
                    retry_error = Some(failure);
                    continue;
                }
                Err(reason) => {
                    let record = first_unacked(queues);
                    let is_unwritten = !*maybe_written;
                    return Err(SendError {
                        reason,
                        record,
                        is_unwritten,
                        rejected: None,
                    });
                }
            };
            // Process every partition in the response, even after a rejection.
            let mut rejection: Option<SendError> = None;
            for (tp, result) in &results {
                match self.handle_response(tp, result, queues, maybe_written) {
                    Ok(BatchOutcome::Acked | BatchOutcome::Split) => {}
                    Ok(BatchOutcome::Retry(failure)) => retry_error = Some(failure),
                    Err(unacked) => rejection = Some(rejection.unwrap_or(unacked)),
                }
            }
            for tp in tps {
                if !results.iter().any(|it| it.0 == *tp) {
                    *maybe_written = true;
                    retry_error = Some(ClientError::Unreachable(format!(
                        "{tp} is missing from the Produce response"
                    )));
                }
            }
            queues.retain(|_, queue| !queue.is_empty());
            if let Some(rejection) = rejection {
                let others = queues.values().flatten().map(BatchBuilder::first_record);
                let record = others.min().unwrap_or(u64::MAX).min(rejection.record);
                return Err(SendError {
                    record,
                    is_unwritten: rejection.is_unwritten && !*maybe_written,
                    ..rejection
                });
            }
        }
        Ok(retry_error)
    }

    fn sequence(&self, tp: &PartitionId) -> Sequence {
        let next = self.sequences.get(tp).copied();
        next.unwrap_or(Sequence(0))
    }

    /// The first queued batch of a partition, with its sequence number.
    fn next_batch(&self, tp: &PartitionId, queues: &Queues) -> PartitionProduceData {
        let batch = queues.get(tp).and_then(VecDeque::front);
        let batch = batch.map(|it| it.build(self.session.producer, self.sequence(tp)));
        PartitionProduceData::default().with_records(batch.map(|it| it.bytes().clone()))
    }

    fn handle_response(
        &mut self,
        tp: &PartitionId,
        result: &PartitionProduceResponse,
        queues: &mut Queues,
        maybe_written: &mut bool,
    ) -> Result<BatchOutcome, SendError> {
        let Some(queue) = queues.get_mut(tp) else {
            return Ok(BatchOutcome::Acked);
        };
        let Some(batch) = queue.front() else {
            return Ok(BatchOutcome::Acked);
        };
        let code = result.error_code;
        if code == 0 || code == DUPLICATE_SEQUENCE_NUMBER {
            self.acknowledge(tp, batch.count, (code == 0).then_some(result.base_offset));
            queue.pop_front();
            return Ok(BatchOutcome::Acked);
        }
        if code == MESSAGE_TOO_LARGE
            && let Some((first_half, second_half)) = batch.halves(self.session.producer)
        {
            queue.pop_front();
            queue.push_front(second_half);
            queue.push_front(first_half);
            return Ok(BatchOutcome::Split);
        }
        let message = result.error_message.as_ref();
        let checked = check_with_message(code, message, || match rejected_record(result, batch) {
            Some(number) => format!("{tp}, record {number}"),
            None => tp.to_string(),
        });
        let Err(failure) = checked else {
            return Ok(BatchOutcome::Acked);
        };
        if is_retriable(code) {
            // Kafka may have written the batch; only a retry will show that.
            *maybe_written = true;
            return Ok(BatchOutcome::Retry(failure));
        }
        Err(SendError {
            record: batch.first_record(),
            reason: failure,
            rejected: rejected_record(result, batch).or(batch.record_number(0)),
            is_unwritten: !*maybe_written && !AMBIGUOUS_ERRORS.contains(&code),
        })
    }

    fn acknowledge(&mut self, tp: &PartitionId, count: i32, base: Option<i64>) {
        let sequence = self.sequence(tp).plus(count);
        self.sequences.insert(tp.clone(), sequence);
        let records = u64::try_from(count).unwrap_or(0);
        self.total += records;
        let acked = self.acked.entry(tp.clone()).or_default();
        acked.records += records;
        if let Some(base) = base.filter(|base| *base >= 0) {
            acked.first_offset.get_or_insert(base);
            acked.last_offset = Some(base + i64::from(count) - 1);
        }
    }
}

/// Fetches a topic's metadata. `create` creates a missing topic if the cluster allows that.
pub async fn await_topic(
    client: &mut Client,
    topic: &str,
    create: bool,
) -> Result<Cluster, ClientError> {
    let mut retry = client.retry();
    loop {
        let cluster = Cluster::load(client, Some(&[topic.to_owned()]), create).await?;
        let code = cluster
            .topics
            .get(topic)
            .map_or(0, |metadata| metadata.code);
        let leaders = cluster.leaders();
        if code == 0 && !leaders.is_empty() && leaders.len() == cluster.partitions.len() {
            return Ok(cluster);
        }
        if code != 0 && !is_retriable(code) || !retry.again().await {
            check(code, || format!("topic {topic}"))?;
            if leaders.is_empty() {
                check(LEADER_NOT_AVAILABLE, || {
                    format!("topic {topic}: no partition has a leader")
                })?;
            }
            return Ok(cluster);
        }
    }
}

/// Input position of the record that caused a batch's rejection, if the response names one.
fn rejected_record(result: &PartitionProduceResponse, batch: &BatchBuilder) -> Option<u64> {
    let first = result.record_errors.first()?;
    batch.record_number(first.batch_index)
}

fn first_unacked(queues: &Queues) -> u64 {
    let batches = queues.values().flatten();
    batches
        .map(BatchBuilder::first_record)
        .min()
        .unwrap_or_default()
}
