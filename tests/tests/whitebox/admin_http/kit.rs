//! Test helpers: an in-process broker, an HTTP client, and transactions that are left open.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blackbox::http::{self, Response};
use blackbox::wallclock::{await_eq, retry};
use coordinator::machine::txn::{AddKind, InitProducerId, RequestedPartition, Session};
use gateway::Gateway;
use gateway::admitted::RequestMemory;
use gateway::api::{ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged};
use gateway::broker::NewTopic;
use gateway::turns::Turns;
use kafka_protocol::protocol::StrBytes;
use serde_json::Value;
use store_adapter::ids::{ProducerEpoch, ProducerId};
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::ops;

/// Sends a request without blocking the runtime that serves it. A body is sent as JSON.
pub(crate) async fn http_request(
    address: &str,
    method: &str,
    path: &str,
    body: Option<&str>,
) -> Response {
    let [address, method, path] = [address, method, path].map(str::to_owned);
    let body = body.map(str::to_owned);
    let call = move || http::call(&address, &method, &path, body.as_deref(), &[]);
    tokio::task::spawn_blocking(call).await.unwrap().unwrap()
}

/// A running broker, with helpers for its admin API.
pub(crate) struct TestBroker(pub(crate) Gateway);

impl TestBroker {
    pub(crate) async fn start() -> Self {
        let builder = Gateway::builder().ephemeral().set("enable.faults", "true");
        Self(builder.start().await.unwrap()).loaded().await
    }

    /// Waits until all transaction slots and group slots are loaded.
    pub(crate) async fn loaded(self) -> Self {
        let broker = self.0.broker();
        await_eq(async || broker.txns().slots_loading(), 0).await;
        await_eq(async || broker.offsets().is_loading(), false).await;
        self
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        http_request(&self.0.addresses().admin, "GET", path, None).await
    }

    pub(crate) async fn json(&self, path: &str) -> Value {
        let response = self.get(path).await;
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.json()
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> Response {
        http_request(&self.0.addresses().admin, "POST", path, Some(body)).await
    }

    /// Polls `path` until the response satisfies `wanted`.
    pub(crate) async fn poll_until(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(async || self.json(path).await, wanted).await
    }

    pub(crate) async fn create(&self, topic: &str) {
        let new = NewTopic {
            name: topic.to_owned(),
            partitions: 1,
            configs: [].into(),
        };
        self.0.broker().create_topic(new, false).await.unwrap();
    }

    /// Sends InitProducerId with a transaction timeout that outlasts the test.
    pub(crate) async fn init(&self, id: &str) -> Session {
        self.init_for(id, 900_000).await
    }

    async fn init_for(&self, id: &str, timeout_ms: i32) -> Session {
        let request = InitProducerId {
            version: 4,
            id_is_empty: false,
            timeout_ms,
            claimed: Session {
                pid: ProducerId(-1),
                epoch: ProducerEpoch(-1),
            },
            client: None,
        };
        let txns = self.0.broker().txns();
        txns.init_producer_id(id, &request).await.unwrap()
    }

    /// Opens a transaction on partition 0 of a topic, with three records there.
    pub(crate) async fn open(&self, id: &str, topic: &str) -> Session {
        self.open_for(id, topic, 900_000).await
    }

    /// Like `open`, with the given transaction timeout.
    pub(crate) async fn open_for(&self, id: &str, topic: &str, timeout_ms: i32) -> Session {
        let session = self.init_for(id, timeout_ms).await;
        let broker = self.0.broker();
        let name = StrBytes::from_string(topic.to_owned());
        let named = RequestedPartition {
            topic: topic.into(),
            topic_id: Some(broker.topic_by_name(&name).unwrap().id),
            partition: 0,
        };
        let (class, named) = (AddKind::Client(3), [named]);
        let txns = broker.txns();
        let added = txns.add_partitions(id, session, &named, class, None).await;
        added.unwrap();
        assert_eq!(self.produce(id, session, topic).await, 0);
        session
    }

    /// Produces three records and returns the error code. Retries on `NOT_ENOUGH_REPLICAS (19)`,
    /// which a slow verification causes.
    pub(crate) async fn produce(&self, id: &str, session: Session, topic: &str) -> i16 {
        let send = async || self.produce_once(id, session, topic).await;
        retry(send, |code| *code != 19).await
    }

    async fn produce_once(&self, id: &str, session: Session, topic: &str) -> i16 {
        let broker = self.0.broker();
        let spec = BatchSpec {
            producer_id: session.pid.0,
            producer_epoch: session.epoch.0,
            base_sequence: 0,
            attributes: 0x10,
            records: ["a", "b", "c"].map(Record::value).into(),
            timestamp_ms: broker.env().clock.wall_ms(),
        };
        let mut request = ops::produce_request(topic, 0, spec.build());
        let id = StrBytes::from_string(id.to_owned());
        request.transactional_id = Some(id.into());
        let request = ApiRequest::Produce(Box::new(request));
        let context = context(9);
        produce_result(broker.call(&context, request).await).await.0
    }
}

pub(crate) fn context(version: i16) -> RequestContext {
    RequestContext {
        connection: Arc::new(ConnectionContext {
            id: 1,
            peer: None,
            local: None,
            listener: 0,
            software: OnceLock::new(),
            turns: Turns::default(),
        }),
        version,
        client_id: None,
        received: Duration::ZERO,
        admitted: RequestMemory::default(),
    }
}

/// The error code and base offset of the request's only batch.
pub(crate) async fn produce_result(staged: Staged<ApiResponse>) -> (i16, i64) {
    let Staged::Later(pending) = staged else {
        panic!("{staged:?}");
    };
    let ApiResponse::Produce(response) = pending.await else {
        panic!("unexpected response");
    };
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}
