//! The console and its admin API. These tests run on Fencepost only.

mod api;
mod download;
pub(crate) mod events;
mod inspect;
mod on_call;
mod outcomes;
mod pages;
mod search;
mod sign_in;

use std::process::Stdio;
use std::time::Duration;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http::{self, Response};
use blackbox::migration::{command, spec};
use blackbox::process::{Process, read_line};
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, group, ops, txn};
use blackbox::wallclock::poll_until;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{ProducerId, TxnOffsetCommitRequest};
use serde_json::Value;
use tempfile::TempDir;

use crate::groups::group_id;
use crate::kit::now_ms;
use crate::txn_apis::{self, Session};

const UNVERIFIED: &str = "transaction.partition.verification.enable=false";
const PATIENCE: Duration = Duration::from_mins(1);

fn options(settings: &[&str]) -> GatewayOptions {
    let common = [
        "journal.reserved.bytes=0",
        "group.initial.rebalance.delay.ms=0",
    ];
    GatewayOptions {
        overrides: common
            .iter()
            .chain(settings)
            .map(ToString::to_string)
            .collect(),
        ..GatewayOptions::default()
    }
}

/// A broker with a topic `t` of two partitions.
struct Console {
    gateway: Gateway,
    /// The other brokers of a cluster.
    peers: Vec<Gateway>,
    /// `fencepost console`, if it serves `admin`.
    inspector: Option<Process>,
    admin: String,
    client: RawClient,
    dir: TempDir,
}

impl Console {
    async fn start(settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let gateway = Gateway::start(&dir.path().join("data"), &options(settings)).unwrap();
        Self::new(vec![gateway], dir).await
    }

    /// Starts three brokers, which do not take over from a dead one during a test.
    async fn start_cluster(settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let timing = [
            "broker.heartbeat.interval.ms=200",
            "broker.session.timeout.ms=120000",
        ];
        let settings = [settings, &timing].concat();
        let cluster = Cluster::start(&dir.path().join("data"), |_| options(&settings));
        Self::new(cluster.unwrap().brokers, dir).await
    }

    async fn new(mut brokers: Vec<Gateway>, dir: TempDir) -> Self {
        let gateway = brokers.remove(0);
        let mut client = RawClient::connect(gateway.address()).await.unwrap();
        ops::create_topic(&mut client, "t", 2, &[]).await.unwrap();
        let coordinator = route::connect(&gateway.address(), Role::Group("g")).await;
        group::await_coordinator(&mut coordinator.unwrap(), "g")
            .await
            .unwrap();
        Self {
            admin: gateway.admin_address(),
            gateway,
            peers: brokers,
            inspector: None,
            client,
            dir,
        }
    }

    /// Starts `fencepost console`, and sends later HTTP requests to it.
    fn inspect(&mut self, bootstrap: &str, flags: &str) {
        let common = "--admin-listen 127.0.0.1:0 --print-addresses --poll-interval-ms 100";
        let mut console = command(&format!("console -b {bootstrap} {common} {flags}"));
        console.stdout(Stdio::piped()).stderr(Stdio::null());
        let process = Process::new(console.spawn().unwrap());
        let stdout = self.inspector.insert(process).child().stdout.as_mut();
        let line = read_line(stdout.unwrap(), PATIENCE).unwrap();
        let addresses: Value = serde_json::from_str(&line).unwrap();
        self.admin = addresses["admin"].as_str().unwrap().into();
    }

    #[track_caller]
    fn await_response(&self, path: &str, is_wanted: impl Fn(&Response) -> bool) -> Response {
        let mut last = None;
        let is_done = || is_wanted(last.insert(self.get(path)));
        assert!(
            poll_until(PATIENCE, Duration::from_millis(50), is_done),
            "{path}: {last:?}"
        );
        last.unwrap()
    }

    #[track_caller]
    fn await_text(&self, path: &str, text: &str) -> Response {
        self.await_response(path, |it| it.body.contains(text))
    }

    /// Waits until responses reflect all earlier changes.
    #[track_caller]
    fn await_poll(&self) {
        let now = Some(now_ms());
        self.await_response("/api/v1/topics", |it| it.json()["asOfMs"].as_i64() > now);
    }

    /// Posts `body`, by default with the reason `test`, and expects `status`.
    #[track_caller]
    fn post(&self, path: &str, mut body: Value, status: u16) -> Value {
        if body["reason"].is_null() {
            body["reason"] = "test".into();
        }
        let (path, body) = (format!("/api/v1/{path}"), body.to_string());
        let response = http::call(&self.admin, "POST", &path, Some(&body), &[]).unwrap();
        assert_eq!(response.status, status, "{path} {body}: {}", response.body);
        response.json()
    }

    async fn connect(&self, role: Role<'_>) -> RawClient {
        route::connect(&self.gateway.address(), role).await.unwrap()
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
        let leader = &mut self.connect(Role::Partition("t", what.0)).await;
        let responses = txn_apis::produce(leader, &request, version).await;
        assert_eq!(responses[0].error_code, 0);
    }

    /// Begins a session, and a transaction with these records on partition 0.
    async fn open_txn(&mut self, id: &str, records: &str) -> Session {
        let session = txn_apis::new_session(&mut self.connect(Role::Txn(id)).await, id).await;
        self.write(id, session, 0, records).await;
        session
    }

    async fn end(&mut self, id: &str, session: Session, commit: bool) -> Session {
        let coordinator = &mut self.connect(Role::Txn(id)).await;
        let (code, pid, epoch) = txn_apis::end(coordinator, id, session, commit, 5).await;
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
        let mut coordinator = self.connect(Role::Group(group)).await;
        let response = coordinator.call(&request, 5).await.unwrap();
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    }

    async fn commit(&mut self, name: &str, offset: i64) {
        let coordinator = &mut self.connect(Role::Group(name)).await;
        let committed = group::commit(coordinator, name, ("", -1), "t", &[(0, offset)]).await;
        committed.unwrap();
    }
}

/// One field of each element, as a JSON array.
pub(crate) fn pluck(list: &Value, field: &str) -> Value {
    let items = list.as_array().unwrap_or_else(|| panic!("{list}")).iter();
    items.map(|it| it[field].clone()).collect()
}
