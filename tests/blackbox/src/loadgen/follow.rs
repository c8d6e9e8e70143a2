//! Transactions on a cluster. Like a real client, each producer finds its leaders and coordinators,
//! and retries through failovers and outages.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::try_join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, TransactionalId, TxnOffsetCommitRequest};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until, timeout};

use super::config::Args;
use super::report::{Report, Tally};
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::route::{self, Role};
use crate::raw::txn::{self, Session};
use crate::raw::{RawClient, ops};
use crate::wallclock::now;

/// After this long, a request is sent again on a new connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Outlasts every outage, and every wait of a test.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;

/// Sends each request to the responsible broker.
#[derive(Debug)]
pub struct Router {
    bootstrap: String,
    /// By role.
    connections: BTreeMap<String, RawClient>,
    first_backoff: Duration,
    /// How long a request is retried.
    patience: Duration,
    retries: u64,
}

impl Router {
    /// The broker at `bootstrap` names the others, so it must stay up or return.
    pub fn new(bootstrap: &str) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            connections: BTreeMap::new(),
            first_backoff: Duration::from_millis(5),
            patience: Duration::from_mins(1),
            retries: 0,
        }
    }

    /// Returns the first response whose error code is not retriable, with that code.
    pub async fn call<R: Request>(
        &mut self,
        role: Role<'_>,
        (request, version): (&R, i16),
        code_of: impl Fn(&R::Response) -> i16,
    ) -> Result<(i16, R::Response)> {
        let key = format!("{role:?}");
        let (end, mut backoff) = (now() + self.patience, self.first_backoff);
        loop {
            let attempt = timeout(REQUEST_TIMEOUT, async {
                let mut client = match self.connections.remove(&key) {
                    Some(client) => client,
                    None => route::connect(&self.bootstrap, role).await?,
                };
                anyhow::Ok((client.call(request, version).await?, client))
            });
            let error = match attempt.await.context("no response").flatten() {
                Ok((response, client)) => {
                    let code = code_of(&response);
                    let error = ResponseError::try_from_code(code);
                    if code == txn::CONCURRENT || !error.is_some_and(|it| it.is_retriable()) {
                        self.connections.insert(key.clone(), client);
                        if code != txn::CONCURRENT {
                            return Ok((code, response));
                        }
                    }
                    anyhow!("{error:?}")
                }
                Err(error) => error,
            };
            if now() > end {
                return Err(error.context(format!("API {} kept failing for {key}", R::KEY)));
            }
            self.retries += 1;
            sleep(backoff).await;
            backoff = backoff.max(BACKOFF_MAX.min(backoff * 2));
        }
    }
}

/// A producer with transaction protocol version 2.
#[derive(Debug)]
pub struct TxnProducer {
    /// Its connections.
    pub router: Router,
    /// Its transactional ID, which also names its group.
    pub id: String,
    /// Its current producer ID and epoch.
    pub session: Session,
}

impl TxnProducer {
    /// Starts a new session.
    pub async fn init(mut router: Router, id: &str) -> Result<Self> {
        let request = txn::init_request(id, TRANSACTION_TIMEOUT_MS);
        let request = (&request, txn::INIT_VERSION);
        let call = router.call(Role::Txn(id), request, |it| it.error_code);
        let (code, response) = call.await?;
        ops::check(code, "InitProducerId")?;
        Ok(Self {
            router,
            id: id.to_owned(),
            session: (response.producer_id.0, response.producer_epoch),
        })
    }

    /// Writes the transaction's only batch of a partition.
    pub async fn send(&mut self, topic: &str, partition: i32, records: &[Record]) -> Result<()> {
        let batch = BatchSpec {
            producer_id: self.session.0,
            producer_epoch: self.session.1,
            base_sequence: 0,
            attributes: txn::TRANSACTIONAL,
            records: records.to_vec(),
            ..BatchSpec::default()
        };
        let request = txn::produce_request(&self.id, topic, partition, batch.build());
        let leader = Role::Partition(topic, partition);
        let call = self.router.call(leader, (&request, 12), |it| {
            it.responses[0].partition_responses[0].error_code
        });
        ops::check(call.await?.0, "Produce")
    }

    /// Adds its group's offset for partition 0 to the transaction.
    pub async fn send_offset(&mut self, topic: &str, offset: i64) -> Result<()> {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(ops::topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(TransactionalId(self.id.clone().into()))
            .with_group_id(GroupId(self.id.clone().into()))
            .with_producer_id(self.session.0.into())
            .with_producer_epoch(self.session.1)
            .with_topics(vec![topic]);
        let group = Role::Group(&self.id);
        let call = self.router.call(group, (&request, 5), |it| {
            it.topics[0].partitions[0].error_code
        });
        ops::check(call.await?.0, "TxnOffsetCommit")
    }

    /// Commits or aborts the transaction.
    pub async fn end(&mut self, commit: bool) -> Result<()> {
        let request = txn::end_request(&self.id, self.session, commit);
        let role = Role::Txn(&self.id);
        let call = self.router.call(role, (&request, 5), |it| it.error_code);
        let (code, response) = call.await?;
        ops::check(code, "EndTxn")?;
        self.session = (response.producer_id.0, response.producer_epoch);
        Ok(())
    }
}

/// Ends on time even if the cluster cannot keep up with `--rate`. The latency shows the backlog.
pub(super) async fn transact(args: &Args, ids: &[String], records: &[Record]) -> Result<Report> {
    let router = || Router {
        first_backoff: Duration::from_millis(args.retry_ms),
        patience: Duration::from_secs_f64(args.stall_seconds),
        ..Router::new(&args.bootstrap)
    };
    let producers = try_join_all(ids.iter().map(|id| TxnProducer::init(router(), id))).await?;
    let (begin, count) = (now(), u32::try_from(ids.len())?);
    let measure_from = begin + Duration::from_secs_f64(args.warmup_seconds);
    let end = measure_from + Duration::from_secs_f64(args.seconds.unwrap_or_default());
    let gap = args.rate.map(|rate| Duration::from_secs_f64(1.0 / rate));
    let tally = Mutex::new(Tally::new(measure_from)?);
    let run = async |(index, mut producer): (u32, TxnProducer)| {
        let partition = i32::try_from(index)? % args.partitions;
        for round in 0.. {
            let due = gap.map_or_else(now, |gap| begin + gap * (round * count + index));
            if due.max(now()) >= end {
                break;
            }
            if due > now() {
                sleep_until(due.into()).await;
            }
            producer.send(&args.topic, partition, records).await?;
            producer.end(true).await?;
            tally.lock().count(now(), due, 0, records.len() as u64);
        }
        tally.lock().retries += producer.router.retries;
        anyhow::Ok(())
    };
    try_join_all((0..).zip(producers).map(&run)).await?;
    Ok(tally.into_inner().report())
}
