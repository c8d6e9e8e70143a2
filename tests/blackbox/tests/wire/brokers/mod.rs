//! Three broker processes on one data directory. These tests run on Fencepost only.

mod admin;
mod console;
mod failover;
mod fenced;
mod joining;
mod races;
mod racks;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::GatewayOptions;
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops, txn};
use serde_json::Value;
use tempfile::TempDir;

use crate::kit::{P, get};
use crate::txn_apis::{self, Session};

struct ThreeBrokers {
    cluster: Cluster,
    dir: TempDir,
}

pub(crate) fn options(_: usize) -> GatewayOptions {
    let settings = [
        "broker.heartbeat.interval.ms=400",
        "broker.session.timeout.ms=2000",
        "group.initial.rebalance.delay.ms=0",
        "journal.reserved.bytes=0",
        "enable.faults=true",
    ];
    GatewayOptions {
        overrides: settings.map(str::to_owned).into(),
        server: blackbox::servers::from_env(),
        state: blackbox::servers::state_from_env(),
        ..GatewayOptions::default()
    }
}

impl ThreeBrokers {
    /// Starts the cluster with a topic `t` that has one partition on each broker.
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
        let three = Self { cluster, dir };
        ops::create_topic(&mut three.broker(2).await, "t", 3, &[])
            .await
            .unwrap();
        three
    }

    async fn broker(&self, id: usize) -> RawClient {
        RawClient::connect(self.cluster.brokers[id].address())
            .await
            .unwrap()
    }

    async fn owner(&self, duty: Role<'_>) -> usize {
        route::find(&self.cluster.bootstrap(), duty)
            .await
            .unwrap()
            .0
    }

    async fn connect(&self, duty: Role<'_>) -> RawClient {
        self.broker(self.owner(duty).await).await
    }

    /// The partition of `t` that a broker leads.
    async fn led_by(&self, id: usize) -> i32 {
        for partition in 0..3 {
            if self.owner(Role::Partition("t", partition)).await == id {
                return partition;
            }
        }
        panic!("broker {id} leads nothing");
    }

    /// A name that broker `id` coordinates both as a transactional ID and as a group ID.
    async fn name_on(&self, id: usize) -> String {
        for name in (0..1_000).map(|n| format!("name-{n}")) {
            if (
                self.owner(Role::Txn(&name)).await,
                self.owner(Role::Group(&name)).await,
            ) == (id, id)
            {
                return name;
            }
        }
        panic!("broker {id} coordinates nothing");
    }

    /// Opens a transaction with one record on each of these partitions of `t`.
    async fn open_txn(&self, id: &str, partitions: &[i32]) -> Session {
        let session = txn_apis::new_session(&mut self.connect(Role::Txn(id)).await, id).await;
        let batch = BatchSpec {
            attributes: txn::TRANSACTIONAL,
            ..P(session.0, session.1, 0, 1).spec()
        };
        for partition in partitions {
            let mut leader = self.connect(Role::Partition("t", *partition)).await;
            let request = txn::produce_request(id, "t", *partition, batch.build());
            assert_eq!(
                txn_apis::produce(&mut leader, &request, 12).await[0].error_code,
                0
            );
        }
        session
    }

    /// Produces one batch and returns its error code and base offset. Retries on
    /// `NOT_LEADER_OR_FOLLOWER (6)`.
    async fn produce(&self, partition: i32, batch: P) -> (i16, i64) {
        for _ in 0..10_000 {
            let mut leader = self.connect(Role::Partition("t", partition)).await;
            let response = ops::produce(&mut leader, "t", partition, batch.batch())
                .await
                .unwrap();
            if response.error_code != 6 {
                return (response.error_code, response.base_offset);
            }
        }
        panic!("partition {partition} has no leader");
    }

    fn get(&self, id: usize, path: &str) -> Value {
        get(
            &self.cluster.brokers[id].admin_address(),
            &format!("/api/v1/{path}"),
        )
        .json()
    }

    fn post(&self, id: usize, path: &str, body: &str) -> (u16, Value) {
        let (address, path) = (
            self.cluster.brokers[id].admin_address(),
            format!("/api/v1/{path}"),
        );
        let response = blackbox::http::call(&address, "POST", &path, Some(body), &[]).unwrap();
        (response.status, response.json())
    }

    fn command(&self, id: usize, arguments: &str) -> String {
        self.cluster.brokers[id].command(arguments, "").unwrap()
    }
}
