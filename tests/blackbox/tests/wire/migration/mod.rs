//! `assess`, `mirror`, `verify` and `fault` between Fencepost brokers. These tests run on Fencepost
//! only; `clients/migration` has those with Apache Kafka.

mod evidence;
mod faults;
mod left_out;
mod mirror;
pub(crate) mod proxy;
mod rollback;
mod search;
mod share_groups;
mod sources;
mod verify;
mod withheld;

use std::path::PathBuf;
use std::sync::Arc;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{Log, expect, expect_text};
use blackbox::raw::{RawClient, group};
use blackbox::servers::Server;
use tempfile::TempDir;

struct Node {
    gateway: Gateway,
    address: String,
    dir: TempDir,
}

impl Node {
    fn start() -> Self {
        Self::start_on(blackbox::servers::from_env())
    }

    fn start_on(server: Option<Arc<Server>>) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), server)
    }

    fn start_in(dir: TempDir, server: Option<Arc<Server>>) -> Self {
        let settings = [
            // The offsets in a fixture must not expire.
            "offsets.retention.minutes=2147483647",
            "enable.faults=true",
            "journal.reserved.bytes=0",
            "group.initial.rebalance.delay.ms=0",
        ];
        let options = GatewayOptions {
            overrides: settings.map(str::to_owned).into(),
            state: server.as_ref().and(blackbox::servers::state_from_env()),
            server,
            ..GatewayOptions::default()
        };
        let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
        Self {
            address: gateway.address(),
            gateway,
            dir,
        }
    }

    fn restart_with(&mut self, settings: impl IntoIterator<Item = String>) {
        self.gateway.stop().unwrap();
        self.gateway.options().overrides.extend(settings);
        self.gateway.restart().unwrap();
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn run(&self, arguments: &str, input: &str) -> String {
        self.gateway.command(arguments, input).unwrap()
    }

    /// Offset and value of each record.
    fn read(&self, topic: &str, isolation: &str) -> String {
        self.run(
            &format!("consume {topic} -o beginning -e -f %o:%s, --isolation {isolation}"),
            "",
        )
    }

    async fn connect(&self) -> RawClient {
        RawClient::connect(&self.address).await.unwrap()
    }

    async fn commit(&self, name: &str, topic: &str, offset: i64) {
        let client = &mut self.connect().await;
        group::commit(client, name, ("", -1), topic, &[(0, offset)])
            .await
            .unwrap();
    }

    async fn committed(&self, name: &str, topic: &str) -> i64 {
        group::committed(&mut self.connect().await, name, topic, 1)
            .await
            .unwrap()[0]
    }
}

/// Returns a source, a target, and the base `mirror` and `verify` command lines for them.
fn source_and_target() -> (Node, Node, String, String) {
    let (source, target) = (Node::start(), Node::start());
    let (from, to) = (&source.address, &target.address);
    let (mirror, verify) = (
        format!("mirror --from {from} --to {to} --quiet-time 1"),
        format!("verify {from} {to} --settle 0"),
    );
    (source, target, mirror, verify)
}

#[tokio::test]
async fn assess_gives_a_reason_for_each_finding_and_writes_nothing() {
    let source = Node::start();
    let log = Log::default().records("a=1").txn(7, "b=2");
    log.create(&source.address, "t", "-c flush.ms=5").await;
    source.commit("g", "t", 1).await;
    let assess = format!("assess {}", source.address);
    let parts = [
        "flush.ms=5 is stored but has no effect",
        "partition 0 has an open transaction from offset 1",
        "the classic protocol is supported",
        "there are no ACLs",
        "Result: works",
    ];
    expect_text(0, &assess, &parts);
    expect_text(2, &format!("{assess} --topics t,other"), &["matches other"]);
    assert!(!source.run("topic list", "").contains("other"));
    let closed = blackbox::process::free_port().unwrap();
    expect(3, &format!("assess 127.0.0.1:{}", closed.number()));
}
