//! A transactional producer that runs a series of sessions, each with several transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProduceRequest, ProducerId, TransactionalId, TxnOffsetCommitRequest,
    WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::super::clients::{Client, Target};
use super::super::history::{RecordId, TopicPartition};
use super::super::net::Connection;
use super::describe::ClientTxn;
use super::{Intent, RETRIABLE, TXN_BIT, TxnLedger, name};
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::ops::topic_name;

/// Transactional bit of a batch's attributes.
const TRANSACTIONAL: i16 = 0x10;
/// Codes that end a session because another one began or the transaction timed out:
/// INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, INVALID_PRODUCER_ID_MAPPING and PRODUCER_FENCED.
const FENCED: [i16; 4] = [47, 48, 49, 90];
const INVALID_TXN_STATE: i16 = 48;
const UNKNOWN_PRODUCER_ID: i16 = 59;
const UNKNOWN_SERVER_ERROR: i16 = -1;
/// The last epoch that is handed out.
const EPOCH_LAST: i16 = 32_766;
/// The percentage of acknowledged commits that an administrator then tries to abort.
const ADMIN_ABORT_PERCENT: u64 = 30;
/// The percentage of steps after which a client checks its transaction over HTTP.
const HTTP_CHECK_PERCENT: u64 = 20;
/// The percentage of version 1 transactions that are aborted with unacknowledged batches.
const ABANDON_PERCENT: u64 = 12;

/// One client of one transactional id; others may have the same id.
#[derive(Clone)]
pub(crate) struct Transactor {
    pub(crate) client: Client,
    pub(crate) ledger: Arc<TxnLedger>,
    /// Number of the transactional id.
    pub(crate) id: u32,
    /// Topic of its records and its group's offsets.
    pub(crate) target: Target,
    /// The number of transactions to begin.
    pub(crate) total: u32,
    /// `transaction.timeout.ms`.
    pub(crate) timeout_ms: i32,
    /// Longest pause between two steps, ms.
    pub(crate) think_ms: u64,
}

/// The session is over: another one began, or the transaction timed out.
struct Fenced;

struct Session {
    producer: (i64, i16),
    /// Whether it uses transaction protocol version 2, where every transaction bumps the epoch.
    tv2: bool,
    next: BTreeMap<TopicPartition, i32>,
    /// Partitions whose next sequence number belongs to an aborted batch.
    reused: BTreeSet<TopicPartition>,
    /// A batch got UNKNOWN_PRODUCER_ID: the client must abort and raise its epoch.
    must_bump: bool,
    /// First offsets of the open transaction, as they were acknowledged.
    acked: BTreeMap<TopicPartition, i64>,
    /// Whether the offset of the group is staged in it.
    offset: bool,
    /// As in real clients, the leader and the coordinator have separate connections.
    leader: Connection,
    coordinator: Connection,
}

impl Session {
    fn connection(&mut self, api: &str) -> &mut Connection {
        if api == "Produce" {
            &mut self.leader
        } else {
            &mut self.coordinator
        }
    }
}

impl Transactor {
    /// Runs all transactions. The last one may be left open.
    pub(crate) async fn run(self) {
        let mut left = self.total;
        while left > 0 {
            let mut session = self.session().await;
            while left > 0 {
                left -= 1;
                self.client.history.record_progress();
                if self.transaction(&mut session).await.is_err() {
                    // Give the session that fenced this one time to work.
                    self.client.pause(0, 200).await;
                    break;
                }
                if self.client.world.chance(10) {
                    break;
                }
            }
        }
    }

    fn transactional_id(&self) -> TransactionalId {
        TransactionalId(StrBytes::from_string(name(self.id)))
    }

    async fn think(&self) {
        if self.think_ms > 0 {
            self.client.pause(0, self.think_ms).await;
        }
    }

    /// Retries a request until the response is not retriable, switching brokers after each attempt.
    async fn call_with_retry<R>(
        &self,
        api: &str,
        session: &mut Session,
        request: impl Fn(&Session) -> (ApiRequest, i16),
        extract: impl Fn(ApiResponse) -> Option<(i16, R)>,
    ) -> (i16, R) {
        loop {
            let (request, version) = request(session);
            let found = self
                .client
                .call(session.connection(api), request, version)
                .await;
            let found = found.map(&extract);
            let code = found
                .as_ref()
                .map(|found| found.as_ref().map(|found| found.0));
            let (id, server) = (self.id, session.connection(api).server);
            let note = format!(
                "{api} v{version} of {id} {:?}: {code:?} by {server}",
                session.producer
            );
            self.client.world.note(&note);
            match found {
                Some(Some((code, _))) if is_retriable(code) => self.client.pause(1, 40).await,
                Some(Some(found)) => return found,
                Some(None) => self
                    .client
                    .history
                    .violation("a response to another request"),
                None => {}
            }
            *session.connection(api) = self.client.connect_elsewhere(Some(server)).await;
        }
    }

    async fn session(&self) -> Session {
        let mut session = Session {
            producer: (-1, -1),
            tv2: self.client.world.chance(50),
            next: BTreeMap::new(),
            reused: BTreeSet::new(),
            must_bump: false,
            acked: BTreeMap::new(),
            offset: false,
            leader: self.client.connect().await,
            coordinator: self.client.connect().await,
        };
        loop {
            let (code, producer) = self.init(&mut session, (-1, -1)).await;
            if code == 0 {
                self.ledger.session(&self.client, self.id, producer);
                session.producer = producer;
                return session;
            }
            let message = format!("InitProducerId of {} returned {code}", self.id);
            self.client.history.violation(&message);
            self.client.pause(10, 50).await;
        }
    }

    async fn init(&self, session: &mut Session, claimed: (i64, i16)) -> (i16, (i64, i16)) {
        let version = if session.tv2 { 5 } else { 4 };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(self.timeout_ms)
            .with_producer_id(ProducerId(claimed.0))
            .with_producer_epoch(claimed.1);
        let request = |_: &Session| {
            let request = Box::new(request.clone());
            (ApiRequest::InitProducerId(request), version)
        };
        let extract = |extract| match extract {
            ApiResponse::InitProducerId(a) => {
                Some((a.error_code, (a.producer_id.0, a.producer_epoch)))
            }
            _ => None,
        };
        self.call_with_retry("InitProducerId", session, request, extract)
            .await
    }

    /// Runs one transaction: records, perhaps an offset commit, and usually EndTxn.
    async fn transaction(&self, session: &mut Session) -> Result<(), Fenced> {
        let number = self.ledger.begin(self.id);
        (session.acked, session.offset) = (BTreeMap::new(), false);
        let world = &self.client.world;
        world.note(&format!("txn {number} of {:?} begins", session.producer));
        if !session.tv2 && world.chance(ABANDON_PERCENT) {
            return self.abandon(session, number).await;
        }
        let mut may_commit = true;
        let batches = world.small(5);
        for _ in 0..batches {
            let tp = (self.target.id, world.small(self.target.partitions));
            if !session.tv2 {
                self.add_partition(session, tp).await?;
            }
            self.produce(session, number, tp).await?;
            self.check_over_http(session, session.producer, None).await;
            self.think().await;
            if session.must_bump || world.chance(4) {
                may_commit = false;
                break;
            }
        }
        let with_offset = batches == 0 || world.chance(40);
        if with_offset && may_commit {
            self.send_offset(session, number).await?;
            self.check_over_http(session, session.producer, None).await;
            self.think().await;
        }
        match world.below(100) {
            // Disappear, so that the next session or the timeout aborts the transaction.
            0..12 => {
                self.client.pause(0, 300).await;
                Err(Fenced)
            }
            12..85 if may_commit => self.end(session, number, Intent::Commit).await,
            _ => self.end(session, number, Intent::Abort).await,
        }
    }

    /// Aborts without having seen the responses to its batches, and like librdkafka gives their
    /// sequence numbers to the next records.
    async fn abandon(&self, session: &mut Session, number: u32) -> Result<(), Fenced> {
        let world = &self.client.world;
        let tp = (self.target.id, world.small(self.target.partitions));
        self.add_partition(session, tp).await?;
        let first = session.next.get(&tp).copied().unwrap_or(0);
        for _ in 0..=world.small(3) {
            self.produce(session, number, tp).await?;
        }
        session.next.insert(tp, first);
        session.reused.insert(tp);
        self.end(session, number, Intent::Abort).await
    }

    /// Sometimes checks the transaction's HTTP description against what this client knows.
    async fn check_over_http(&self, session: &Session, records: (i64, i16), ended: Option<Intent>) {
        if !self.client.world.chance(HTTP_CHECK_PERCENT) {
            return;
        }
        let own = ClientTxn {
            id: self.id,
            records,
            session: session.producer,
            acked: session.acked.clone(),
            offset: session.offset,
            ended,
        };
        own.check(&self.client, &self.ledger, &self.target).await;
    }

    /// An administrator mistakes a committed transaction for a hanging one, and tries to abort it.
    /// That must be rejected or have no effect. Runs only when markers may still be queued.
    async fn try_admin_abort(&self, session: &Session, records: (i64, i16)) {
        if !self.ledger.queues_markers || !self.client.world.chance(ADMIN_ABORT_PERCENT) {
            return;
        }
        let topic = WritableTxnMarkerTopic::default()
            .with_name(topic_name(&self.target.name))
            .with_partition_indexes(session.acked.keys().map(|tp| tp.1).collect());
        let marker = WritableTxnMarker::default()
            .with_producer_id(ProducerId(records.0))
            .with_producer_epoch(records.1)
            .with_transaction_result(false)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let request = ApiRequest::WriteTxnMarkers(Box::new(request));
        let response = self.client.call(&session.leader, request, 1).await;
        let note = format!("{records:?} of {} is to be aborted: {response:?}", self.id);
        self.client.world.note(&note);
    }

    /// Ends the session on any error code, and reports a violation unless the code means fencing.
    fn check_code(&self, api: &str, code: i16) -> Result<(), Fenced> {
        if code == 0 {
            return Ok(());
        }
        if !FENCED.contains(&code) {
            let message = format!("{api} of {} returned {code}", self.id);
            self.client.history.violation(&message);
        }
        Err(Fenced)
    }

    async fn add_partition(&self, session: &mut Session, tp: TopicPartition) -> Result<(), Fenced> {
        let request = |session: &Session| {
            let topic = AddPartitionsToTxnTopic::default()
                .with_name(topic_name(&self.target.name))
                .with_partitions(vec![tp.1]);
            let request = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(self.transactional_id())
                .with_v3_and_below_producer_id(ProducerId(session.producer.0))
                .with_v3_and_below_producer_epoch(session.producer.1)
                .with_v3_and_below_topics(vec![topic]);
            (ApiRequest::AddPartitionsToTxn(Box::new(request)), 3)
        };
        let extract = |extract| match extract {
            ApiResponse::AddPartitionsToTxn(response) => {
                let topic = response.results_by_topic_v3_and_below.first();
                let partition = topic.and_then(|topic| topic.results_by_partition.first());
                partition.map(|partition| (partition.partition_error_code, ()))
            }
            _ => None,
        };
        let (code, ()) = self
            .call_with_retry("AddPartitionsToTxn", session, request, extract)
            .await;
        self.check_code("AddPartitionsToTxn", code)
    }

    async fn produce(
        &self,
        session: &mut Session,
        number: u32,
        tp: TopicPartition,
    ) -> Result<(), Fenced> {
        let world = &self.client.world;
        let count = 1 + world.small(3);
        let base = *session.next.entry(tp).or_insert(0);
        // Records carry the producer's sequence numbers, which only increase within a transaction.
        let record = |n: i32| RecordId {
            session: TXN_BIT | number,
            tp,
            sequence: base + n,
        };
        let records: Vec<RecordId> = (0..count).map(record).collect();
        let spec = BatchSpec {
            producer_id: session.producer.0,
            producer_epoch: session.producer.1,
            base_sequence: base,
            attributes: TRANSACTIONAL,
            timestamp_ms: self.client.env.clock.wall_ms(),
            records: records
                .iter()
                .map(|r| Record::value(r.payload(20)))
                .collect(),
        };
        let bytes = spec.build();
        let (by_id, tv2) = (world.chance(50), session.tv2);
        let request = |_: &Session| {
            let data = PartitionProduceData::default()
                .with_index(tp.1)
                .with_records(Some(bytes.clone()));
            let topic = TopicProduceData::default().with_partition_data(vec![data]);
            let (topic, version) = match (tv2, by_id) {
                (true, true) => (topic.with_topic_id(self.target.id), 13),
                (true, false) => (topic.with_name(topic_name(&self.target.name)), 12),
                (false, _) => (topic.with_name(topic_name(&self.target.name)), 11),
            };
            let request = ProduceRequest::default()
                .with_transactional_id(Some(self.transactional_id()))
                .with_acks(-1)
                .with_timeout_ms(30_000)
                .with_topic_data(vec![topic]);
            (ApiRequest::Produce(Box::new(request)), version)
        };
        let extract = |extract| match extract {
            ApiResponse::Produce(response) => {
                let topic = response.responses.first();
                let partition = topic.and_then(|topic| topic.partition_responses.first());
                partition.map(|partition| (partition.error_code, partition.base_offset))
            }
            _ => None,
        };
        let (code, offset) = self
            .call_with_retry("Produce", session, request, extract)
            .await;
        if code == UNKNOWN_PRODUCER_ID && session.reused.contains(&tp) {
            session.must_bump = true;
            return Ok(());
        }
        self.check_code("Produce", code)?;
        session.next.insert(tp, base + count);
        session.acked.entry(tp).or_insert(offset);
        for (offset, record) in (offset..).zip(&records) {
            self.client.history.seen(tp, offset, *record);
        }
        self.ledger.change(number, |txn| txn.acked.extend(records));
        Ok(())
    }

    /// The group's offset becomes this transaction's number, if it commits.
    async fn send_offset(&self, session: &mut Session, number: u32) -> Result<(), Fenced> {
        let group = GroupId(StrBytes::from_string(name(self.id)));
        if !session.tv2 {
            let request = |session: &Session| {
                let request = AddOffsetsToTxnRequest::default()
                    .with_transactional_id(self.transactional_id())
                    .with_producer_id(ProducerId(session.producer.0))
                    .with_producer_epoch(session.producer.1)
                    .with_group_id(group.clone());
                (ApiRequest::AddOffsetsToTxn(Box::new(request)), 3)
            };
            let extract = |extract| match extract {
                ApiResponse::AddOffsetsToTxn(response) => Some((response.error_code, ())),
                _ => None,
            };
            let (code, ()) = self
                .call_with_retry("AddOffsetsToTxn", session, request, extract)
                .await;
            self.check_code("AddOffsetsToTxn", code)?;
        }
        let request = |session: &Session| {
            let partition = TxnOffsetCommitRequestPartition::default()
                .with_committed_offset(i64::from(number))
                .with_committed_leader_epoch(-1)
                .with_committed_metadata(Some(StrBytes::default()));
            let topic = TxnOffsetCommitRequestTopic::default()
                .with_name(topic_name(&self.target.name))
                .with_partitions(vec![partition]);
            let request = TxnOffsetCommitRequest::default()
                .with_transactional_id(self.transactional_id())
                .with_group_id(group.clone())
                .with_producer_id(ProducerId(session.producer.0))
                .with_producer_epoch(session.producer.1)
                .with_topics(vec![topic]);
            let version = if session.tv2 { 5 } else { 3 };
            (ApiRequest::TxnOffsetCommit(Box::new(request)), version)
        };
        let extract = |extract| match extract {
            ApiResponse::TxnOffsetCommit(response) => {
                let topic = response.topics.first();
                let partition = topic.and_then(|topic| topic.partitions.first());
                partition.map(|partition| (partition.error_code, ()))
            }
            _ => None,
        };
        let (code, ()) = self
            .call_with_retry("TxnOffsetCommit", session, request, extract)
            .await;
        self.check_code("TxnOffsetCommit", code)?;
        session.offset = true;
        self.ledger.change(number, |txn| txn.offset_acked = true);
        Ok(())
    }

    async fn end(&self, session: &mut Session, number: u32, intent: Intent) -> Result<(), Fenced> {
        self.ledger.change(number, |txn| txn.intent = intent);
        let request = |session: &Session| {
            let request = EndTxnRequest::default()
                .with_transactional_id(self.transactional_id())
                .with_producer_id(ProducerId(session.producer.0))
                .with_producer_epoch(session.producer.1)
                .with_committed(intent == Intent::Commit);
            let version = if session.tv2 { 5 } else { 3 };
            (ApiRequest::EndTxn(Box::new(request)), version)
        };
        let extract = |extract| match extract {
            ApiResponse::EndTxn(a) => Some((a.error_code, (a.producer_id.0, a.producer_epoch))),
            _ => None,
        };
        let (code, producer) = self
            .call_with_retry("EndTxn", session, request, extract)
            .await;
        let world = &self.client.world;
        world.note(&format!("txn {number} {intent:?}: {code} {producer:?}"));
        if code == INVALID_TXN_STATE {
            // The transaction timed out or was empty. It must never be committed.
            self.ledger.change(number, |txn| txn.end_rejected = true);
        }
        self.check_code("EndTxn", code)?;
        self.ledger.change(number, |txn| txn.end_acked = true);
        let records = session.producer;
        if session.tv2 {
            self.ledger.rotated(&self.client, self.id, producer.0);
            session.producer = producer;
            session.next.clear();
        }
        self.check_over_http(session, records, Some(intent)).await;
        if intent == Intent::Commit {
            self.try_admin_abort(session, records).await;
        }
        if session.must_bump || (!session.tv2 && world.chance(20)) {
            // Bump the epoch, as a producer does after losing track of its sequences (KIP-360).
            let claimed = session.producer;
            let (code, producer) = self.init(session, claimed).await;
            if code == UNKNOWN_SERVER_ERROR && claimed.1 == EPOCH_LAST - 1 {
                // The response that carried the last epoch was lost. Kafka returns the same error.
                return Err(Fenced);
            }
            self.check_code("InitProducerId of a session", code)?;
            self.ledger.rotated(&self.client, self.id, producer.0);
            session.producer = producer;
            session.next.clear();
            session.reused.clear();
            session.must_bump = false;
        }
        Ok(())
    }
}

fn is_retriable(code: i16) -> bool {
    let retriable = ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable());
    RETRIABLE.contains(&code) || retriable
}
