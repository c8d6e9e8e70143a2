//! The broker under test, Fencepost or Kafka, and the helpers that all wire tests share.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http::{self, Response};
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::Process;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};
pub(crate) use blackbox::wallclock::now_ms;
use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::differences::KNOWN_DIFFERENCES;

/// Settings of every broker of the suite, by Kafka's names.
const SETTINGS: [(&str, &str); 2] = [
    ("num.partitions", "4"),
    ("group.initial.rebalance.delay.ms", "0"),
];

/// A running broker.
pub(crate) struct Target {
    broker: Mutex<Broker>,
    address: String,
}

enum Broker {
    Fencepost(Box<Gateway>, TempDir),
    Kafka(Box<KafkaNode>),
}

/// Whether the suite runs against Apache Kafka.
pub(crate) fn on_kafka() -> bool {
    match std::env::var("FENCEPOST_WIRE_TARGET").as_deref() {
        Err(_) | Ok("fencepost") => false,
        Ok("kafka") => true,
        Ok(other) => panic!("FENCEPOST_WIRE_TARGET is {other:?}: fencepost or kafka"),
    }
}

/// Whether the current test is skipped because it is about Fencepost alone.
pub(crate) fn skipped_on_kafka() -> bool {
    let skipped = on_kafka();
    if skipped {
        blackbox::skip("does not apply to Apache Kafka");
    }
    skipped
}

/// The finalized `transaction.version` of every broker of the suite, 1 or 2.
pub(crate) fn txn_version() -> u8 {
    match std::env::var("FENCEPOST_WIRE_TXN_VERSION").as_deref() {
        Err(_) | Ok("2") => 2,
        Ok("1") => 1,
        Ok(other) => panic!("FENCEPOST_WIRE_TXN_VERSION is {other:?}: 1 or 2"),
    }
}

/// Whether the brokers of the suite move batches to an archive, a second after their append.
pub(crate) fn has_archive() -> bool {
    std::env::var("FENCEPOST_WIRE_STORE").is_ok_and(|store| store == "archive:")
}

/// The `--store` argument, if `FENCEPOST_WIRE_STORE` selects an embedded store.
fn store_arguments() -> Vec<String> {
    let store = std::env::var("FENCEPOST_WIRE_STORE").ok();
    let store = store.filter(|store| !["postgres:", "s3:", "archive:"].contains(&&**store));
    let store = store.map(|store| ["--store".to_owned(), store]);
    store.into_iter().flatten().collect()
}

/// Picks the expected value for the broker under test. `id` must be in [`KNOWN_DIFFERENCES`].
pub(crate) fn differs<T>(id: &str, kafka: T, ours: T) -> T {
    let known = KNOWN_DIFFERENCES.iter().any(|(name, _)| *name == id);
    assert!(known, "{id} is not in the list of differences");
    if on_kafka() { kafka } else { ours }
}

impl Target {
    /// The broker that tests share while at least one of them holds it.
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Target>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock();
        if let Some(running) = shared.upgrade() {
            return running;
        }
        let started = Arc::new(Self::start(&[]));
        *shared = Arc::downgrade(&started);
        started
    }

    /// A private broker for a test that checks memory or the log. Those checks skip Kafka, so it
    /// stays shared.
    pub(crate) fn exclusive() -> Arc<Self> {
        if on_kafka() {
            return Self::shared();
        }
        Arc::new(Self::start(&[]))
    }

    /// A broker for a test that expects a failed partition verification. Kafka batches concurrent
    /// verifications, and the version of a batch's first request picks `INVALID_TXN_STATE (48)` or
    /// `TRANSACTION_ABORTABLE (120)` for all of them, so it must be private.
    pub(crate) fn for_failed_verification() -> Arc<Self> {
        if on_kafka() {
            return Arc::new(Self::start(&[]));
        }
        Self::shared()
    }

    /// Starts a private broker with additional settings.
    pub(crate) fn start(settings: &[(&str, &str)]) -> Self {
        let settings: Vec<(String, String)> = SETTINGS
            .iter()
            .chain(settings)
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let broker = if on_kafka() {
            let options = OracleOptions {
                properties: settings,
                heap_mib: 512,
                transaction_version: Some(txn_version()),
                ..OracleOptions::default()
            };
            Broker::Kafka(Box::new(KafkaNode::start(&options).unwrap()))
        } else {
            let dir = tempfile::tempdir().unwrap();
            // Comes first, so that the test's own settings override it.
            let version = format!("transaction.version={}", txn_version());
            let settings = settings.iter().map(|(key, value)| format!("{key}={value}"));
            let options = GatewayOptions {
                overrides: std::iter::once(version).chain(settings).collect(),
                args: store_arguments(),
                server: blackbox::servers::from_env(),
                state: blackbox::servers::state_from_env(),
                ..GatewayOptions::default()
            };
            let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
            Broker::Fencepost(Box::new(gateway), dir)
        };
        let address = match &broker {
            Broker::Fencepost(gateway, _) => gateway.address(),
            Broker::Kafka(node) => node.address(),
        };
        Self {
            broker: Mutex::new(broker),
            address,
        }
    }

    /// The bootstrap address.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> RawClient {
        RawClient::connect(&self.address).await.unwrap()
    }

    /// Opens a connection and creates a topic.
    pub(crate) async fn with_topic(&self, topic: &str, partitions: i32) -> RawClient {
        self.with_configs(topic, partitions, &[]).await
    }

    /// Opens a connection and creates a topic with configs.
    pub(crate) async fn with_configs(
        &self,
        topic: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> RawClient {
        let mut client = self.connect().await;
        ops::create_topic(&mut client, topic, partitions, configs)
            .await
            .unwrap();
        client
    }

    /// Kills the broker with SIGKILL and restarts it on the same data and port.
    pub(crate) fn kill_and_restart(&self) {
        let mut broker = self.broker.lock();
        match &mut *broker {
            Broker::Fencepost(gateway, _) => {
                gateway.process().kill().unwrap();
                gateway.restart().unwrap();
            }
            Broker::Kafka(node) => {
                node.process().kill().unwrap();
                node.restart().unwrap();
            }
        }
    }

    /// Runs the closure on the broker's process.
    pub(crate) fn process<T>(&self, f: impl FnOnce(&mut Process) -> T) -> T {
        match &mut *self.broker.lock() {
            Broker::Fencepost(gateway, _) => f(gateway.process()),
            Broker::Kafka(node) => f(node.process()),
        }
    }

    /// Runs the closure on the gateway and its data directory. Panics on Kafka.
    pub(crate) fn gateway<T>(&self, f: impl FnOnce(&mut Gateway, PathBuf) -> T) -> T {
        match &mut *self.broker.lock() {
            Broker::Fencepost(gateway, dir) => f(gateway, dir.path().join("data")),
            Broker::Kafka(_) => panic!("a test of the gateway's own"),
        }
    }

    /// The response of our gateway's admin port to a GET.
    pub(crate) fn admin(&self, path: &str) -> Response {
        get(&self.gateway(|gateway, _| gateway.admin_address()), path)
    }

    /// Sends JSON to the admin port of our gateway; returns the status and the body.
    pub(crate) fn admin_call(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let address = self.gateway(|gateway, _| gateway.admin_address());
        let response = http::call(&address, method, path, Some(body), &[]).unwrap();
        (response.status, response.body)
    }

    /// Fails if the gateway logged a panic, or an error that contains none of `expected`.
    pub(crate) fn assert_log_clean(&self, expected: &[&str]) {
        if on_kafka() {
            return;
        }
        let log = self.gateway(|gateway, _| gateway.log().unwrap());
        for line in log.lines() {
            let known = expected.iter().any(|part| line.contains(part));
            let bad = line.contains("panicked") || (line.contains("ERROR") && !known);
            assert!(!bad, "logged: {line}");
        }
    }
}

/// The response to a GET.
pub(crate) fn get(address: &str, path: &str) -> Response {
    http::get(address, path).unwrap()
}

/// Producer id, epoch, base sequence, record count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct P(pub i64, pub i16, pub i32, pub usize);

impl P {
    /// The batch specification. Its timestamp is fixed at the first call in this process, so that
    /// equal values give equal bytes.
    pub(crate) fn spec(self) -> BatchSpec {
        static STAMP: std::sync::OnceLock<i64> = std::sync::OnceLock::new();
        let P(producer_id, producer_epoch, base_sequence, count) = self;
        BatchSpec {
            producer_id,
            producer_epoch,
            base_sequence,
            timestamp_ms: *STAMP.get_or_init(now_ms),
            records: (0..count).map(|i| Record::value(format!("v{i}"))).collect(),
            ..BatchSpec::default()
        }
    }

    /// The encoded batch.
    pub(crate) fn batch(self) -> Bytes {
        self.spec().build()
    }
}

/// A non-idempotent batch of `count` records.
pub(crate) fn plain(count: usize) -> Bytes {
    P(-1, -1, -1, count).batch()
}

/// A Produce request, acks=all, for partitions of one topic.
pub(crate) fn produce_request(topic: &str, data: &[(i32, Option<Bytes>)]) -> ProduceRequest {
    let partitions = data.iter().map(|(index, records)| {
        PartitionProduceData::default()
            .with_index(*index)
            .with_records(records.clone())
    });
    let topic = TopicProduceData::default()
        .with_name(ops::topic_name(topic))
        .with_partition_data(partitions.collect());
    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

/// Every partition's response, in order.
pub(crate) fn partition_responses(response: &ProduceResponse) -> Vec<PartitionProduceResponse> {
    let topics = response.responses.iter();
    topics
        .flat_map(|topic| topic.partition_responses.clone())
        .collect()
}

/// Every partition's error code, in order.
pub(crate) fn codes(response: &ProduceResponse) -> Vec<i16> {
    partition_responses(response)
        .iter()
        .map(|p| p.error_code)
        .collect()
}

/// Sends one batch to partition 0 and returns the code and base offset.
pub(crate) async fn produce(client: &mut RawClient, topic: &str, batch: Bytes) -> (i16, i64) {
    let response = ops::produce(client, topic, 0, batch).await.unwrap();
    (response.error_code, response.base_offset)
}

/// The latest offset of partition 0.
pub(crate) async fn end_offset(client: &mut RawClient, topic: &str) -> i64 {
    ops::list_offsets(client, topic, 1, ops::LATEST)
        .await
        .unwrap()[0]
}

/// Converts to the protocol's string type.
pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Whether the broker responds on a new connection.
pub(crate) async fn is_serving(target: &Target) -> bool {
    let mut client = target.connect().await;
    ops::api_versions(&mut client).await.is_ok()
}
