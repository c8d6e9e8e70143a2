//! The quota file, on one broker and in a cluster.

use std::fs;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::process::{cache_dir, repository};
use blackbox::raw::RawClient;
use blackbox::wallclock::wait_briefly;

use super::{all, alter, record, set, write};
use crate::kit::{Target, skipped_on_kafka};

const QUOTA: &str = "client-id producer_byte_rate=1";

async fn connect(broker: &Gateway) -> RawClient {
    RawClient::connect(broker.address()).await.unwrap()
}

#[tokio::test]
async fn quotas_survive_a_kill() {
    let target = Target::start(&[]);
    set(&mut target.connect().await, QUOTA).await;
    target.kill_and_restart();
    let client = &mut target.with_topic("t", 1).await;
    assert_eq!(all(client).await, [QUOTA]);
    assert!(write(client, 1_000).await > 0);
}

#[tokio::test]
async fn lost_file_stops_startup_and_the_fixture_opens() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    set(&mut connect(&broker).await, QUOTA).await;
    let file = dir.path().join("data/__cluster/security/quotas.json");
    fs::remove_file(&file).unwrap();
    assert_eq!(alter(&mut connect(&broker).await, &[QUOTA]).await, [56]);
    assert_eq!(all(&mut connect(&broker).await).await, [QUOTA]);
    broker.stop().unwrap();
    assert!(broker.restart().is_err());
    fs::copy(
        repository().join("tests/fixtures/security-1/quotas.json"),
        file,
    )
    .unwrap();
    broker.restart().unwrap();
    let expected = ["producer_byte_rate=1024", "request_percentage=12.5"];
    let expected = expected.map(|it| format!("user=alice,client-id {it}"));
    assert_eq!(all(&mut connect(&broker).await).await, expected);
    let log = broker.log().unwrap();
    let warnings: Vec<_> = log
        .lines()
        .filter(|it| it.contains("quota has no effect"))
        .collect();
    assert!(
        matches!(warnings[..], [it] if it.contains("request_percentage")),
        "{log}"
    );
}

#[tokio::test]
async fn quotas_reach_every_broker_and_outlive_the_controller() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let options = |_| GatewayOptions::default();
    let mut cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
    let controller = cluster.controller().unwrap();
    let client = &mut connect(&cluster.brokers[(controller + 1) % 3]).await;
    assert_eq!(alter(client, &[QUOTA]).await, [0]);
    for broker in cluster.running() {
        let response = connect(broker).await.call(&record(1_000), 9).await.unwrap();
        assert!(response.throttle_time_ms > 0);
    }
    cluster.kill(controller).unwrap();
    cluster.await_takeover().unwrap();
    let second = "user consumer_byte_rate=2";
    assert_eq!(alter(client, &[second]).await, [0]);
    for broker in cluster.running() {
        assert_eq!(all(&mut connect(broker).await).await, [QUOTA, second]);
    }
}

#[tokio::test]
#[ignore = "stage upgrade: needs the released binary"]
async fn quotas_wait_for_the_upgrade_and_survive_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let released = GatewayOptions {
        binary: Some(cache_dir().join("released/fencepost-48de67d")),
        ..GatewayOptions::default()
    };
    let current = GatewayOptions {
        args: ["--broker-id", "1"].map(str::to_owned).into(),
        ..GatewayOptions::default()
    };
    let mut old = Gateway::start(&data, &released).unwrap();
    let mut new = Gateway::start(&data, &current).unwrap();
    let client = &mut connect(&new).await;
    assert_eq!(alter(client, &[QUOTA]).await, [35]);
    old.stop().unwrap();
    wait_briefly("the upgrade", async || alter(client, &[QUOTA]).await == [0]).await;
    new.stop().unwrap();
    old.restart().unwrap();
    old.command("topic create t -p 1", "").unwrap();
    assert_eq!(write(&mut connect(&old).await, 1_000).await, 0);
    new.restart().unwrap();
    assert_eq!(all(&mut connect(&new).await).await, [QUOTA]);
}
