//! Request budgets: how many requests in sequence, and how many bytes, an operation may cost at one
//! size and at ten times that. The counts include the broker's background requests.

mod admin;
mod partitions;
mod records;
mod state;

use std::ops::Range;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, fetch, ops};
use blackbox::servers::relay::Traffic;
use blackbox::servers::{Product, Server};
use blackbox::wallclock::{eventually, pause};
use kafka_protocol::messages::ProduceRequest;
use parking_lot::Mutex;
use serde_json::Value;

use super::Setup;

const KB: u64 = 1000;

/// A broker with its state in PostgreSQL. The budgets are for the server that has its records.
struct Site {
    broker: Gateway,
    setup: Setup,
    /// The round trip while counting. If it is too short, a busy machine cannot send concurrent
    /// requests in time. If it is too long, periodic requests add much to a long sequence.
    delay: Duration,
    overruns: Mutex<Vec<String>>,
}

impl Site {
    fn start(product: Product, overrides: &[&str]) -> Self {
        let setup = Setup::new(product);
        let mut state = setup.server.clone();
        if product == Product::Minio {
            state = Server::start(Product::Postgres).unwrap();
            state.relay.set_delay(Duration::ZERO);
        }
        let options = GatewayOptions {
            server: Some(setup.server.clone()),
            state: Some(state),
            overrides: overrides.iter().map(|it| (*it).to_owned()).collect(),
            ..GatewayOptions::default()
        };
        Self {
            broker: Gateway::start(&setup.dir.path().join("data"), &options).unwrap(),
            setup,
            delay: Duration::from_millis(if product == Product::Minio { 60 } else { 5 }),
            overruns: Mutex::default(),
        }
    }

    async fn client(&self) -> RawClient {
        RawClient::connect(&self.broker.address()).await.unwrap()
    }

    fn get(&self, path: &str) -> Value {
        let response = http::get(&self.broker.admin_address(), &format!("/api/v1/{path}")).unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        response.json()
    }

    /// Restarts the broker with empty caches, and waits for its first sweeps.
    fn restart(&mut self) {
        assert!(self.broker.stop().unwrap().success());
        self.broker.restart().unwrap();
        self.settle();
    }

    fn settle(&self) {
        eventually("the background work ends", || {
            let meter = self.setup.server.relay.meter();
            pause(Duration::from_millis(200));
            meter().in_sequence == 0
        });
    }

    /// Starts to count.
    fn meter(&self) -> impl Fn() -> Traffic + use<> {
        let relay = &self.setup.server.relay;
        relay.set_delay(self.delay);
        relay.meter()
    }

    fn check(&self, what: &str, used: Traffic, in_sequence: u64, bytes: u64) {
        let line =
            format!("{what}: {used:?}; the budget is {in_sequence} in sequence and {bytes} bytes");
        println!("{line}");
        if used.in_sequence > in_sequence || used.uploaded + used.downloaded > bytes {
            self.overruns.lock().push(line);
        }
    }

    async fn budget<T>(
        &self,
        what: &str,
        in_sequence: u64,
        bytes: u64,
        work: impl Future<Output = T>,
    ) -> T {
        let meter = self.meter();
        let outcome = Box::pin(work).await;
        self.check(what, meter(), in_sequence, bytes);
        outcome
    }

    fn page(&self, path: &str, in_sequence: u64, bytes: u64) -> Value {
        let meter = self.meter();
        let page = self.get(path);
        self.check(path, meter(), in_sequence, bytes);
        page
    }

    fn finish(self) {
        assert_eq!(*self.overruns.lock(), [""; 0]);
    }
}

/// Pipelines one request for each batch, as librdkafka does. A record's timestamp is its round.
pub(super) async fn fill(
    client: &mut RawClient,
    topic: &str,
    partitions: i32,
    rounds: Range<i64>,
    bytes: u64,
) {
    for timestamp_ms in rounds.clone() {
        let records = vec![Record {
            key: Some("".into()),
            ..Record::value(vec![b'x'; bytes.try_into().unwrap()])
        }];
        let batch = BatchSpec {
            timestamp_ms,
            records,
            ..BatchSpec::default()
        }
        .build();
        for partition in 0..partitions {
            client
                .send(&ops::produce_request(topic, partition, batch.clone()), 9)
                .await
                .unwrap();
        }
    }
    for offset in rounds.flat_map(|round| (0..partitions).map(move |_| round)) {
        let response = client.receive::<ProduceRequest>(9).await.unwrap().1;
        let result = &response.responses[0].partition_responses[0];
        assert_eq!((result.error_code, result.base_offset), (0, offset));
    }
}

/// Reads these offsets of every partition. As Java does, it asks last for those that it just got.
pub(super) async fn consume(
    client: &mut RawClient,
    topic: &str,
    partitions: i32,
    offsets: Range<i64>,
) {
    let mut positions = at(partitions, offsets.start);
    while !positions.is_empty() {
        for it in fetch::fetch(client, topic, &positions, 500, 1 << 20)
            .await
            .unwrap()
        {
            assert_eq!(it.error_code, 0);
            for batch in fetch::batches(&it.records).unwrap() {
                let index = positions
                    .iter()
                    .position(|position| position.0 == it.partition)
                    .unwrap();
                assert_eq!(positions.remove(index).1, batch.base);
                positions.push((it.partition, batch.last + 1));
            }
        }
        positions.retain(|it| it.1 < offsets.end);
    }
}

pub(super) fn at(partitions: i32, offset: i64) -> Vec<(i32, i64)> {
    (0..partitions).map(|it| (it, offset)).collect()
}
