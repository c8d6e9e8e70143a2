//! The console and its admin API. These tests run on Fencepost only.

mod api;
pub(crate) mod events;
mod pages;
mod sign_in;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http::{self, Response};
use blackbox::migration::spec;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::{RawClient, group, ops, txn};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{ProducerId, TxnOffsetCommitRequest};
use serde_json::Value;
use tempfile::TempDir;

use crate::groups::group_id;
use crate::kit::now_ms;
use crate::txn_apis::{self, Session};

/// A broker with a topic `t` of two partitions.
struct Console {
    gateway: Gateway,
    admin: String,
    client: RawClient,
    _dir: TempDir,
}

impl Console {
    async fn start(settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let common = [
            "journal.reserved.bytes=0",
            "group.initial.rebalance.delay.ms=0",
        ];
        let options = GatewayOptions {
            overrides: common
                .iter()
                .chain(settings)
                .map(ToString::to_string)
                .collect(),
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        ops::create_topic(&mut client, "t", 2, &[]).await.unwrap();
        group::await_coordinator(&mut client, "g").await.unwrap();
        Self {
            admin: gateway.admin_address(),
            gateway,
            client,
            _dir: dir,
        }
    }

    fn get(&self, path: &str) -> Response {
        http::get(&self.admin, path).unwrap()
    }

    #[track_caller]
    fn json(&self, path: &str) -> Value {
        let response = self.get(&format!("/api/v1/{path}"));
        assert_eq!(response.status, 200, "{response:?}");
        response.json()
    }

    fn submit(&self, path: &str, form: &str) -> Response {
        http::submit(&self.admin, path, form, "").unwrap()
    }

    /// Writes `key=value` records to a partition of `t` as the first batch of an epoch.
    async fn write(&mut self, id: &str, session: Session, partition: i32, records: &str) {
        self.write_with_version(12, id, session, (partition, records))
            .await;
    }

    async fn write_with_version(
        &mut self,
        version: i16,
        id: &str,
        session: Session,
        what: (i32, &str),
    ) {
        let batch = BatchSpec {
            producer_id: session.0,
            producer_epoch: session.1,
            base_sequence: 0,
            attributes: txn::TRANSACTIONAL,
            timestamp_ms: now_ms(),
            ..spec(what.1)
        };
        let request = txn::produce_request(id, "t", what.0, batch.build());
        let responses = txn_apis::produce(&mut self.client, &request, version).await;
        assert_eq!(responses[0].error_code, 0);
    }

    /// Begins a session, and a transaction with these records on partition 0.
    async fn open_txn(&mut self, id: &str, records: &str) -> Session {
        let session = txn_apis::new_session(&mut self.client, id).await;
        self.write(id, session, 0, records).await;
        session
    }

    async fn end(&mut self, id: &str, session: Session, commit: bool) -> Session {
        let (code, pid, epoch) = txn_apis::end(&mut self.client, id, session, commit, 5).await;
        assert_eq!(code, 0);
        (pid, epoch)
    }

    /// Stages offset 1 of partition 1.
    async fn stage(&mut self, id: &str, session: Session, group: &str) {
        let offset = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(1)
            .with_committed_offset(1);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(ops::topic_name("t"))
            .with_partitions(vec![offset]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(txn_apis::id_of(id))
            .with_group_id(group_id(group))
            .with_producer_id(ProducerId(session.0))
            .with_producer_epoch(session.1)
            .with_topics(vec![topic]);
        let response = self.client.call(&request, 5).await.unwrap();
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }

    async fn commit(&mut self, name: &str, offset: i64) {
        let committed = group::commit(&mut self.client, name, ("", -1), "t", &[(0, offset)]).await;
        committed.unwrap();
    }
}

/// One field of each element, as a JSON array.
pub(crate) fn pluck(list: &Value, field: &str) -> Value {
    let items = list.as_array().unwrap_or_else(|| panic!("{list}")).iter();
    items.map(|it| it[field].clone()).collect()
}
