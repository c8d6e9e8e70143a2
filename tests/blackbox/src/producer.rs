//! A transactional producer that can leave a transaction hanging.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::loadgen::{Router, TxnProducer};
use crate::migration::spec;
use crate::raw::batch::BatchSpec;
use crate::raw::ops;
use crate::raw::route::Role;
use crate::raw::txn::{self, Dialect};
use crate::wallclock::now_ms;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, GroupId, TransactionalId, TxnOffsetCommitRequest,
};
use tokio::runtime::Runtime;

/// Since Kafka 3.6, a broker otherwise rejects the write of [`Producer::hanging`].
pub const VERIFICATION: &str = "transaction.partition.verification.enable";

/// Runs a future from a thread that has no runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
    RUNTIME.block_on(future)
}

/// Writes to partition 0 of one topic.
#[derive(Debug)]
pub struct Producer {
    /// Its ID, session and connections.
    pub inner: TxnProducer,
    /// The timestamp of its records, if it is not the current time.
    pub timestamp_ms: Option<i64>,
    topic: String,
    /// The protocol of its next requests.
    pub dialect: Dialect,
    /// By topic.
    sequences: BTreeMap<String, i32>,
}

impl Producer {
    /// Fences earlier producers of this ID.
    pub fn new(address: &str, id: &str, topic: &str, dialect: Dialect) -> Self {
        Self {
            inner: block_on(TxnProducer::init(Router::new(address), id)).unwrap(),
            timestamp_ms: None,
            topic: topic.to_owned(),
            dialect,
            sequences: BTreeMap::new(),
        }
    }

    /// Commits `before` at offset 0. A delayed write then arrives at offset 2, after the marker.
    pub fn hanging(address: &str, id: &str, topic: &str) -> Self {
        let mut producer = Self::new(address, id, topic, Dialect::V1);
        producer.send("k=before");
        producer.commit().unwrap();
        // A retried commit succeeds only after the markers are written.
        producer.commit().unwrap();
        producer.write("k=late");
        producer
    }

    /// Commits `before` at offset 0, and leaves two records open from offset 2.
    pub fn slow(address: &str, id: &str, topic: &str, dialect: Dialect) -> Self {
        let mut producer = Self::new(address, id, topic, dialect);
        producer.send("k=before");
        producer.commit().unwrap();
        producer.send(r#"a={"total":12,"note":"<b>open</b>"} b={"total":30}"#);
        producer
    }

    /// Adds records such as `key=value` to the transaction.
    pub fn send(&mut self, records: &str) {
        if self.dialect == Dialect::V1 {
            self.add_partition();
        }
        self.write(records);
    }

    /// Sends only the AddPartitionsToTxn request.
    pub fn add_partition(&mut self) {
        let TxnProducer {
            router,
            id,
            session,
        } = &mut self.inner;
        let request = txn::add_request(id, *session, &self.topic, 0);
        let call = router.call(Role::Txn(id), (&request, txn::ADD_VERSION), |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
        assert_eq!(block_on(call).unwrap().0, 0);
    }

    /// Sends only the Produce request.
    pub fn write(&mut self, records: &str) {
        let TxnProducer {
            router,
            id,
            session,
        } = &mut self.inner;
        let sequence = self.sequences.entry(self.topic.clone()).or_default();
        let batch = BatchSpec {
            producer_id: session.0,
            producer_epoch: session.1,
            base_sequence: *sequence,
            attributes: txn::TRANSACTIONAL,
            timestamp_ms: self.timestamp_ms.unwrap_or_else(now_ms),
            ..spec(records)
        };
        *sequence += i32::try_from(batch.records.len()).unwrap();
        let request = txn::produce_request(id, &self.topic, 0, batch.build());
        let version = if self.dialect == Dialect::V1 { 9 } else { 12 };
        let call = router.call(Role::Partition(&self.topic, 0), (&request, version), |it| {
            it.responses[0].partition_responses[0].error_code
        });
        assert_eq!(block_on(call).unwrap().0, 0);
    }

    /// Adds an offset of partition 0 to the transaction.
    pub fn stage(&mut self, group: &str, topic: &str, offset: i64) {
        let TxnProducer {
            router,
            id,
            session,
        } = &mut self.inner;
        if self.dialect == Dialect::V1 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(TransactionalId(id.clone().into()))
                .with_group_id(GroupId(group.to_owned().into()))
                .with_producer_id(session.0.into())
                .with_producer_epoch(session.1);
            let call = router.call(Role::Txn(id), (&request, 3), |it| it.error_code);
            assert_eq!(block_on(call).unwrap().0, 0);
        }
        self.write_offset(group, topic, offset);
    }

    /// Sends only the TxnOffsetCommit request.
    pub fn write_offset(&mut self, group: &str, topic: &str, offset: i64) {
        let TxnProducer {
            router,
            id,
            session,
        } = &mut self.inner;
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(ops::topic_name(topic))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(TransactionalId(id.clone().into()))
            .with_group_id(GroupId(group.to_owned().into()))
            .with_producer_id(session.0.into())
            .with_producer_epoch(session.1)
            .with_topics(vec![topic]);
        let version = if self.dialect == Dialect::V1 { 3 } else { 5 };
        let call = router.call(Role::Group(group), (&request, version), |it| {
            it.topics[0].partitions[0].error_code
        });
        assert_eq!(block_on(call).unwrap().0, 0);
    }

    /// Writes to another topic from now on.
    pub fn switch_to(&mut self, topic: &str) {
        topic.clone_into(&mut self.topic);
    }

    /// Commits the transaction.
    pub fn commit(&mut self) -> anyhow::Result<()> {
        self.end(true)
    }

    /// Commits or aborts the transaction.
    pub fn end(&mut self, commit: bool) -> anyhow::Result<()> {
        if self.dialect == Dialect::V2 {
            self.sequences.clear();
            return block_on(self.inner.end(commit));
        }
        let TxnProducer {
            router,
            id,
            session,
        } = &mut self.inner;
        let request = txn::end_request(id, *session, commit);
        let call = router.call(Role::Txn(id), (&request, 3), |it| it.error_code);
        ops::check(block_on(call)?.0, "EndTxn")
    }
}
