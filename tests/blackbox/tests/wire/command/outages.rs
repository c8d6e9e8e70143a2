//! Commands while a part of the cluster is down. These tests run on Fencepost only.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Stdio;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{command, expect, expect_text};
use blackbox::process::Process;
use kafka_protocol::messages::MetadataRequest;

use crate::kit::skipped_on_kafka;
use crate::migration::proxy::Proxy;

fn spawn(arguments: &str) -> Process {
    let mut command = command(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    Process::new(command.stderr(Stdio::piped()).spawn().unwrap())
}

/// Changes the last byte of `needle` in the journal.
fn corrupt(data_dir: &Path, needle: &[u8]) {
    let entries = |dir: &Path| fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let shards = entries(&data_dir.join("__store"));
    for path in shards.flat_map(|shard| entries(&shard.join("journal"))) {
        let mut bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(needle.len()).position(|it| it == needle) {
            bytes[at + needle.len() - 1] ^= 0x20;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("the journal does not have the record");
}

#[test]
fn consume_waits_for_a_leader_when_it_starts() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    gateway.command("produce t", "a\n").unwrap();
    let proxy = Proxy::start(&gateway.address());
    let mut during_election = 0..5;
    proxy.rewrite(move |_: &MetadataRequest, response| {
        if during_election.next().is_some() {
            for partition in response.topics.iter_mut().flat_map(|it| &mut it.partitions) {
                partition.error_code = 5;
                partition.leader_id = (-1).into();
            }
        }
    });
    let consume = format!("consume t -e --timeout 60000 -b {}", proxy.address);
    assert_eq!(expect(0, &consume), "a\n");
}

#[test]
fn an_offline_partition_is_not_skipped_silently() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let options = GatewayOptions {
        overrides: vec!["journal.segment.bytes=1048576".to_owned()],
        ..GatewayOptions::default()
    };
    let mut gateway = Gateway::start(&data, &options).unwrap();
    let filler = ("f".repeat(200_000) + "\n").repeat(20);
    for (arguments, input) in [
        ("topic create t -p 2", ""),
        ("produce t -p 0", "the record to corrupt"),
        ("produce t -p 1", &filler),
        ("group reset-offsets g --topic t --to-latest --execute", ""),
    ] {
        gateway.command(arguments, input).unwrap();
    }
    // Recovery after a kill finds the corruption, and takes the partition offline.
    gateway.process().kill().unwrap();
    corrupt(&data, b"the record to corrupt");
    gateway.restart().unwrap();
    let (broker, admin) = (gateway.address(), gateway.admin_address());
    let reset = format!("group reset-offsets g --topic t --to-earliest --execute -b {broker}");
    expect_text(1, &reset, &["t-0"]);
    let explain = format!("txn explain --admin {admin}");
    expect_text(4, &explain, &["incomplete", "offline partitions"]);
    let page = blackbox::http::get(&admin, "/ui/stuck").unwrap().body;
    assert!(page.contains("the search is incomplete"), "{page}");
    let delete = format!("group delete-offsets g --topic t --format jsonl -b {broker}");
    assert_eq!(expect(0, &delete).lines().count(), 2);
}

#[test]
fn produce_and_consume_can_start_during_a_failover() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let options = |_| GatewayOptions::default();
    let mut cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
    let survivor = format!("-b {} --timeout 60000", cluster.brokers[0].address());
    expect(0, &format!("topic create t -p 3 {survivor}"));
    cluster.await_balance().unwrap();
    cluster.kill(1).unwrap();
    cluster.kill(2).unwrap();
    // Some of these ids have lost their coordinator.
    let mut producers =
        ["a", "b", "c", "d"].map(|id| spawn(&format!("produce t -c 1 --txn {id} {survivor}")));
    let mut consumer = spawn(&format!("consume t -c 4 {survivor}"));
    for producer in &mut producers {
        writeln!(producer.child().stdin.as_ref().unwrap(), "hello").unwrap();
    }
    for process in producers.iter_mut().chain([&mut consumer]) {
        assert_eq!(process.child().wait().unwrap().code(), Some(0));
    }
    let records = std::io::read_to_string(consumer.child().stdout.take().unwrap());
    assert_eq!(records.unwrap(), "hello\n".repeat(4));
}

#[test]
#[ignore = "stage clients: waits for two failovers"]
fn produce_and_consume_outlive_their_bootstrap_broker() {
    let dir = tempfile::tempdir().unwrap();
    let options = |_| GatewayOptions::default();
    let mut cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
    let bootstrap = cluster.brokers[0].address();
    expect(0, &format!("topic create t -p 3 -b {bootstrap}"));
    for stop in [Cluster::kill, Cluster::pause] {
        // One of these partitions is led by the bootstrap broker.
        let start = |partition| spawn(&format!("produce t -p {partition} -b {bootstrap}"));
        let mut producers = [0, 1, 2].map(start);
        let reset = format!("topic delete-records t --all-partitions --before end -b {bootstrap}");
        expect(0, &reset);
        let mut consumer = spawn(&format!("consume t -c 6 -b {bootstrap}"));
        let mut lines = BufReader::new(consumer.child().stdout.take().unwrap()).lines();
        let mut exchange = |value: &str| {
            for producer in &mut producers {
                writeln!(producer.child().stdin.as_ref().unwrap(), "{value}").unwrap();
            }
            let read: Vec<_> = lines.by_ref().take(3).map(Result::unwrap).collect();
            assert_eq!(read, [value; 3]);
        };
        exchange("before");
        stop(&mut cluster, 0).unwrap();
        exchange("after");
        for process in producers.iter_mut().chain([&mut consumer]) {
            assert_eq!(process.child().wait().unwrap().code(), Some(0));
        }
        cluster.heal().unwrap();
    }
}

#[test]
#[ignore = "stage clients: waits for the default timeout"]
fn consume_and_watch_report_a_long_outage_and_wait_for_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let mut gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    gateway.command("produce t", "before").unwrap();
    let mut consumer = spawn(&format!("consume t -b {}", gateway.address()));
    let mut watcher = spawn(&format!("txn watch --admin {}", gateway.admin_address()));
    let mut records = BufReader::new(consumer.child().stdout.take().unwrap()).lines();
    let mut errors = [&mut consumer, &mut watcher]
        .map(|it| BufReader::new(it.child().stderr.take().unwrap()).lines());
    assert_eq!(records.next().unwrap().unwrap(), "before");
    assert!(errors[1].next().unwrap().unwrap().contains("watching"));
    gateway.process().kill().unwrap();
    for lines in &mut errors {
        assert!(lines.any(|line| line.unwrap().ends_with("; retrying")));
    }
    gateway.restart().unwrap();
    gateway.command("produce t", "after").unwrap();
    assert_eq!(records.next().unwrap().unwrap(), "after");
}
