//! One connection shared by many transactional IDs, each running transactions in sequence.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, ProduceRequest};
use kafka_protocol::protocol::Request;

use super::engine::{Limits, Peer};
use super::produce::{Schedule, next_sequence};
use super::report::Tally;
use super::wire::Wire;
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::ops::check;
use crate::raw::txn::{self, Dialect, Session};
use crate::raw::{decode_response, encode_request};

/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, NOT_ENOUGH_REPLICAS
/// (which a version 1 Produce gets while the coordinator is busy), CONCURRENT_TRANSACTIONS.
const RETRIABLE: [i16; 5] = [14, 15, 16, 19, txn::CONCURRENT];

/// The parameters shared by all transactions of a run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) topic: String,
    pub(super) dialect: Dialect,
    /// The records of a batch.
    pub(super) records: Vec<Record>,
    /// The batches of a transaction, all for one partition.
    pub(super) batches: usize,
    pub(super) partitions: i32,
    /// How far an ID's partition advances after each transaction. Needs version 2.
    pub(super) rotation: i32,
    /// Backoff after a retriable error.
    pub(super) retry: Duration,
}

impl Plan {
    /// Of one transaction.
    fn value_bytes(&self) -> u64 {
        let values = self.records.iter().filter_map(|it| it.value.as_ref());
        (values.map(Bytes::len).sum::<usize>() * self.batches) as u64
    }
}

/// Where an id is in its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Between two transactions.
    Idle,
    Add,
    Produce,
    End,
}

/// A transactional id.
#[derive(Debug)]
pub(super) struct Id {
    name: String,
    session: Session,
    /// It writes to one partition in each epoch, so it has one sequence.
    partition: i32,
    sequence: i32,
    /// The batches that the transaction has written.
    batches: usize,
    step: Step,
    /// The latency start time of the transaction.
    since: Instant,
    /// When to retry the current step; `None` while a request is in flight or the ID is idle.
    retry_at: Option<Instant>,
    schedule: Option<Schedule>,
}

impl Id {
    pub(super) fn new(
        name: String,
        session: Session,
        partition: i32,
        since: Instant,
        schedule: Option<Schedule>,
    ) -> Self {
        Self {
            name,
            session,
            partition,
            sequence: 0,
            batches: 0,
            step: Step::Idle,
            since,
            retry_at: None,
            schedule,
        }
    }

    /// The latency start time for a transaction that begins now; `None` if none is due.
    fn take_due(&mut self, now: Instant, limits: &Limits, issued: u64) -> Option<Instant> {
        let Some(schedule) = &mut self.schedule else {
            return (!limits.is_over(now, issued)).then_some(now);
        };
        // A transaction that was due before the end runs even if late: skipping it would hide a
        // stall.
        let due = schedule.next;
        if due > now || limits.is_over(due, issued) {
            return None;
        }
        schedule.next += schedule.interval;
        Some(due)
    }

    /// The request of the present step.
    fn request(&self, plan: &Plan, correlation_id: i32) -> Result<Bytes> {
        let Self {
            name,
            session,
            partition,
            ..
        } = self;
        let dialect = plan.dialect;
        match self.step {
            Step::Idle => bail!("{name} is at rest"),
            Step::Add => {
                let request = txn::add_request(name, *session, &plan.topic, *partition);
                encode_request(&request, txn::ADD_VERSION, correlation_id)
            }
            Step::Produce => {
                let batch = BatchSpec {
                    producer_id: session.0,
                    producer_epoch: session.1,
                    base_sequence: self.sequence,
                    attributes: txn::TRANSACTIONAL,
                    records: plan.records.clone(),
                    ..BatchSpec::default()
                };
                let batch = batch.build();
                let request = txn::produce_request(name, &plan.topic, *partition, batch);
                encode_request(&request, dialect.produce_version(), correlation_id)
            }
            Step::End => {
                let request = txn::end_request(name, *session, true);
                encode_request(&request, dialect.end_version(), correlation_id)
            }
        }
    }

    /// Handles the response to the current step and returns its error code.
    fn handle_response(&mut self, plan: &Plan, frame: Bytes) -> Result<i16> {
        match self.step {
            Step::Idle => bail!("{} awaited no response", self.name),
            Step::Add => {
                let response = decode::<AddPartitionsToTxnRequest>(frame, txn::ADD_VERSION)?;
                let topic = response.results_by_topic_v3_and_below.first();
                let first = topic.and_then(|topic| topic.results_by_partition.first());
                Ok(first.context("no partition")?.partition_error_code)
            }
            Step::Produce => {
                let version = plan.dialect.produce_version();
                let response = decode::<ProduceRequest>(frame, version)?;
                let topic = response.responses.first();
                let first = topic.and_then(|topic| topic.partition_responses.first());
                let code = first.context("no partition")?.error_code;
                if code == 0 {
                    let records = i32::try_from(plan.records.len())?;
                    self.sequence = next_sequence(self.sequence, records);
                    self.batches += 1;
                }
                Ok(code)
            }
            Step::End => {
                let version = plan.dialect.end_version();
                let response = decode::<EndTxnRequest>(frame, version)?;
                if plan.dialect == Dialect::V2 && response.error_code == 0 {
                    self.session = (response.producer_id.0, response.producer_epoch);
                    self.sequence = 0;
                    self.partition = (self.partition + plan.rotation) % plan.partitions;
                }
                Ok(response.error_code)
            }
        }
    }
}

fn decode<R: Request>(frame: Bytes, version: i16) -> Result<R::Response> {
    Ok(decode_response::<R>(frame, version)?.1)
}

/// A connection with its transactional ids.
#[derive(Debug)]
pub(super) struct Transactor {
    wire: Wire,
    plan: Arc<Plan>,
    ids: Vec<Id>,
    /// Indexes into `ids` of the in-flight requests, oldest first.
    in_flight: VecDeque<usize>,
    /// Correlation ID of the oldest in-flight request.
    oldest: i32,
}

impl Transactor {
    /// A connection to `address`.
    pub(super) fn connect(address: &str, plan: Arc<Plan>, ids: Vec<Id>) -> Result<Self> {
        Ok(Self {
            wire: Wire::connect(address)?,
            plan,
            in_flight: VecDeque::with_capacity(ids.len()),
            ids,
            oldest: 0,
        })
    }

    /// Queues the request of an id's step.
    fn queue(&mut self, index: usize) -> Result<()> {
        let waiting = i32::try_from(self.in_flight.len())?;
        let request = self.ids[index].request(&self.plan, self.oldest.wrapping_add(waiting))?;
        let mut glue = self.wire.buffer();
        glue.clear();
        glue.extend_from_slice(&request);
        self.wire.queue(glue);
        self.in_flight.push_back(index);
        Ok(())
    }
}

impl Peer for Transactor {
    fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    fn send(&mut self, now: Instant, limits: &Limits, tally: &mut Tally) -> Result<()> {
        for index in 0..self.ids.len() {
            let id = &mut self.ids[index];
            if id.step == Step::Idle {
                let Some(since) = id.take_due(now, limits, tally.issued_bytes) else {
                    continue;
                };
                tally.issued_bytes += self.plan.value_bytes();
                id.since = since;
                id.batches = 0;
                id.step = match self.plan.dialect {
                    Dialect::V1 => Step::Add,
                    Dialect::V2 => Step::Produce,
                };
            } else if id.retry_at.is_none_or(|retry_at| retry_at > now) {
                continue;
            }
            id.retry_at = None;
            self.queue(index)?;
        }
        self.wire.flush(&[], &[])
    }

    fn on_response(&mut self, frame: Range<usize>, now: Instant, tally: &mut Tally) -> Result<()> {
        let frame = Bytes::copy_from_slice(self.wire.frame(frame));
        let index = self
            .in_flight
            .pop_front()
            .context("a response with no request in flight")?;
        let correlation_id = super::response::correlation_id(&frame)?;
        if correlation_id != self.oldest {
            bail!(
                "expected the response to {}, got that to {correlation_id}",
                self.oldest
            );
        }
        self.oldest = self.oldest.wrapping_add(1);
        let id = &mut self.ids[index];
        let code = id.handle_response(&self.plan, frame)?;
        if RETRIABLE.contains(&code) {
            id.retry_at = Some(now + self.plan.retry);
            tally.retries += 1;
            return Ok(());
        }
        check(code, &format!("{:?} of {}", id.step, id.name))?;
        id.step = match id.step {
            Step::Idle | Step::End => {
                let records = self.plan.records.len() * id.batches;
                tally.count(now, id.since, 0, records as u64);
                id.step = Step::Idle;
                return Ok(());
            }
            Step::Add => Step::Produce,
            Step::Produce if id.batches < self.plan.batches => Step::Produce,
            Step::Produce => Step::End,
        };
        self.queue(index)
    }

    fn due(&self) -> Option<Instant> {
        let due = self.ids.iter().filter_map(|id| match id.step {
            Step::Idle => id.schedule.map(|schedule| schedule.next),
            _ => id.retry_at,
        });
        due.min()
    }

    fn is_done(&self, now: Instant, limits: &Limits, tally: &Tally) -> bool {
        self.ids.iter().all(|id| {
            let next = id.schedule.map_or(now, |schedule| schedule.next);
            id.step == Step::Idle && limits.is_over(next, tally.issued_bytes)
        })
    }
}
