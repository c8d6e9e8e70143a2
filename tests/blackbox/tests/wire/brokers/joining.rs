//! Which brokers may join a cluster, how members route requests, and the peer port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::ops;
use blackbox::wallclock::eventually;
use serde_json::{Value, json};

use super::{ThreeBrokers, options};
use crate::kit::get;

fn read(data: &Path, name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(data.join("__cluster").join(name)).unwrap()).unwrap()
}

fn options_with(arguments: &str) -> GatewayOptions {
    let mut options = options(0);
    options.args = arguments.split_whitespace().map(str::to_owned).collect();
    options
}

#[test]
fn an_incompatible_broker_stops_before_it_registers() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut first = Gateway::start(&data, &options_with("")).unwrap();
    let other = "--override listeners=OTHER://127.0.0.1:0 \
                 --override listener.security.protocol.map=OTHER:PLAINTEXT";
    for (arguments, why) in [
        (
            "--override log.retention.ms=5",
            "it has log.retention.ms=-1 ",
        ),
        ("--store sled:?layout=kv", "this broker uses layout=kv"),
        (
            "--override flush.policy=os",
            "this broker uses flush.policy=os",
        ),
        (
            "--override cluster.id=MkU3OEVBNTcwNTJENDM2Qg",
            "its cluster id is",
        ),
        (
            other,
            "its listeners are named PLAINTEXT, but this broker's are named OTHER",
        ),
    ] {
        let error = Gateway::start(&data, &options_with(&format!("--broker-id 1 {arguments}")));
        let error = format!("{:#}", error.unwrap_err());
        assert!(error.contains(why), "{arguments}: {error}");
    }
    let error = format!(
        "{:#}",
        Gateway::start(&data, &options_with("")).unwrap_err()
    );
    assert!(error.contains("already running"), "{error}");
    for name in ["brokers/kaas-1.json", "owners/broker-1", "secret.json"] {
        assert!(!data.join("__cluster").join(name).exists(), "{name}");
    }
    assert_eq!(read(&data, "cluster.json")["version"], 1);
    first.command("produce t", "still serving\n").unwrap();
    assert!(first.stop().unwrap().success());
}

#[tokio::test]
async fn every_broker_routes_and_forwards() {
    let three = ThreeBrokers::start().await;
    let data = three.dir.path().join("data");
    assert_eq!(read(&data, "cluster.json")["version"], 2);
    let secret = std::fs::metadata(data.join("__cluster/secret.json")).unwrap();
    assert_eq!(secret.permissions().mode() & 0o777, 0o600);
    let (pid, _) = three.open_txn("open", &[0]).await;
    for id in 0..3 {
        three.led_by(id).await;
        let mut client = three.broker(id).await;
        let metadata = ops::metadata(&mut client, "t").await.unwrap();
        assert_eq!(metadata.brokers.len(), 3);
        assert_eq!(metadata.topics[0].partitions[0].replica_nodes.len(), 3);
        // A change through any broker is in effect on all of them once it is acknowledged.
        let size = (2_000 + id).to_string();
        ops::set_config(&mut client, "t", "max.message.bytes", &size)
            .await
            .unwrap();
        assert!(
            three
                .command((id + 1) % 3, "topic configs t")
                .contains(&size)
        );
        // Every reported replica describes the producers of a partition, as Kafka's tools expect.
        let describe = format!("txn describe-producers --topic t --partition 0 --broker-id {id}");
        assert!(three.command(0, &describe).contains(&pid.to_string()));
        let elsewhere = three.led_by((id + 1) % 3).await;
        let response = ops::produce(&mut client, "t", elsewhere, crate::kit::plain(1)).await;
        assert_eq!(response.unwrap().error_code, 6);
    }
    // The topic is created automatically, and the transaction spans brokers.
    let broker = &three.cluster.brokers[1];
    broker.command("produce auto", "x\n").unwrap();
    broker
        .command("topic alter auto --partitions 6", "")
        .unwrap();
    let lines: String = (0..30)
        .flat_map(|n| [format!("k{n}:"), "v\n".to_owned()])
        .collect();
    broker
        .command("produce auto -K : --txn spread", &lines)
        .unwrap();
    assert_eq!(three.command(2, "consume auto -c 31").lines().count(), 31);
    three.command(2, "topic delete auto");
    assert!(!three.command(1, "topic list").contains("auto"));
    assert_unauthenticated_peers_are_closed(&three);
    three.cluster.await_balance().unwrap();
}

fn frame(body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).unwrap();
    [&len.to_be_bytes()[..], &[0; 8], body].concat()
}

/// The first frame that broker 2 sends to broker 0.
fn hello(status: &Value) -> Vec<u8> {
    let hello = json!({
        "version": 1, "clusterId": status["clusterId"], "from": 2, "to": 0, "challenge": vec![0; 16]
    });
    frame(hello.to_string().as_bytes())
}

fn connect_to_peer_port(status: &Value) -> TcpStream {
    let stream = TcpStream::connect(status["members"][0]["peer"].as_str().unwrap()).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    stream
}

#[test]
fn idle_connections_do_not_block_the_peer_port() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let brokers = ["", "--broker-id 1"].map(|it| Gateway::start(&data, &options_with(it)).unwrap());
    let status = || get(&brokers[0].admin_address(), "/api/v1/cluster").json();
    eventually("the peer port opens", || {
        status()["members"][0]["peer"].is_string()
    });
    let status = status();
    // Each connection gets its challenge and then stalls. Together they exceed the port's limit.
    let stall = |_| {
        let mut stream = connect_to_peer_port(&status);
        stream.write_all(&hello(&status)).unwrap();
        stream.read_exact(&mut [0; 28]).expect("no challenge");
        stream
    };
    let mut idle: Vec<_> = (0..300).map(stall).collect();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
    brokers[1].command("topic create forwarded", "").unwrap();
}

fn assert_unauthenticated_peers_are_closed(three: &ThreeBrokers) {
    let status = three.cluster.status().unwrap();
    let wrong_secret = [hello(&status), frame(&[7; 32])].concat();
    // None of these connections receives more than the challenge.
    for (sent, received) in [
        (wrong_secret, 28),
        (frame(b"\"ping\""), 0),
        (vec![0xff; 4], 0),
    ] {
        let mut stream = connect_to_peer_port(&status);
        stream.write_all(&sent).unwrap();
        assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), received);
    }
}
