//! Slow, numerous, large or heavily pipelining clients use bounded resources and do not affect
//! other clients. `docs/limits.md` lists the bounds.

use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::process::write_script;
use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::configs::batch_of_size;
use crate::kit::{
    P, Target, end_offset, is_serving, partition_responses, plain, produce, produce_request,
    skipped_on_kafka,
};
use crate::malformed::header;

const MIB: u64 = 1 << 20;
/// `socket.request.max.bytes`.
const FRAME_MAX: i32 = 104_857_600;

/// Peak resident memory, in bytes.
fn peak_rss(target: &Target) -> u64 {
    target.process(|process| process.rss_peak_bytes().unwrap())
}

/// Size prefix and header of the largest allowed Produce, without its body.
fn largest_frame_prefix() -> Vec<u8> {
    let mut bytes = FRAME_MAX.to_be_bytes().to_vec();
    bytes.put_slice(&header(0, 9, 1, true));
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_idle_connections_cost_16_kib_each() {
    const CONNECTIONS: u64 = 10_000;
    if skipped_on_kafka() {
        return;
    }
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    // Start with a shell's default open file limit, which the gateway must raise itself.
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("limited");
    let serve = format!("exec {} \"$@\"\n", binary().unwrap().display());
    write_script(&script, &format!("#!/bin/sh\nulimit -Sn 1024\n{serve}")).unwrap();
    let options = GatewayOptions {
        binary: Some(script),
        ..GatewayOptions::default()
    };
    let mut gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let address = gateway.address();
    let mut bystander = RawClient::connect(&address).await.unwrap();
    ops::create_topic(&mut bystander, "beside-many", 1, &[])
        .await
        .unwrap();
    let before = gateway.process().rss_peak_bytes().unwrap();
    let mut idle = Vec::new();
    for number in 0..CONNECTIONS {
        let mut client = RawClient::connect(&address).await.unwrap();
        // Some connections have completed a request, and some are in the middle of one.
        match number % 10 {
            0 => drop(ops::api_versions(&mut client).await.unwrap()),
            1 => client.send_bytes(&largest_frame_prefix()).await.unwrap(),
            _ => {}
        }
        idle.push(client);
    }
    for offset in 0..20 {
        let sent = ops::produce(&mut bystander, "beside-many", 0, plain(1)).await;
        assert_eq!(sent.unwrap().base_offset, offset);
    }
    let after = gateway.process().rss_peak_bytes().unwrap();
    let each = (after - before) / CONNECTIONS;
    assert!(each <= 16 << 10, "{each} bytes for each connection");
    // The idle connections are still usable.
    for client in idle.iter_mut().step_by(10).take(50) {
        ops::api_versions(client).await.unwrap();
    }
    drop(idle);
    let sent = ops::produce(&mut bystander, "beside-many", 0, plain(1)).await;
    assert_eq!(sent.unwrap().base_offset, 20);
    let log = gateway.log().unwrap();
    assert!(!log.contains("panicked") && !log.contains("ERROR"), "{log}");
}

#[tokio::test]
async fn a_thousand_pipelined_requests_get_responses_in_order() {
    let target = Target::shared();
    let client = target.with_topic("thousand", 1).await;
    let (mut writer, mut reader) = client.into_split();
    let writing = tokio::spawn(async move {
        for sequence in 0..500 {
            let batch = P(7, 0, sequence, 1).batch();
            let request = produce_request("thousand", &[(0, Some(batch))]);
            writer.send(&request, 9).await.unwrap();
            let request = ApiVersionsRequest::default();
            writer.send(&request, 0).await.unwrap();
        }
        writer
    });
    // Let the writer send as much as the connection accepts before any response is read.
    let mut other = target.connect().await;
    for _ in 0..10 {
        ops::api_versions(&mut other).await.unwrap();
    }
    for number in 0..500 {
        let (id, response) = reader.receive::<ProduceRequest>(9).await.unwrap();
        let partition = &partition_responses(&response)[0];
        let base = i64::from(number);
        assert_eq!((partition.error_code, partition.base_offset), (0, base));
        let (next, _) = reader.receive::<ApiVersionsRequest>(0).await.unwrap();
        assert_eq!(next, id + 1);
    }
    drop(writing.await.unwrap());
    assert_eq!(end_offset(&mut other, "thousand").await, 500);
}

/// A Produce of exactly the maximum size, whose single batch exceeds `max.message.bytes`.
fn largest_frame(topic: &str) -> Bytes {
    let frame = |len: usize| {
        let mut spec = P(-1, -1, -1, 0).spec();
        spec.records = vec![Record::value(vec![b'x'; len])];
        let request = produce_request(topic, &[(0, Some(spec.build()))]);
        blackbox::raw::encode_request(&request, 9, 1).unwrap()
    };
    let wanted = usize::try_from(FRAME_MAX).unwrap() + 4;
    let near = wanted - 1000;
    let frame = frame(near + wanted - frame(near).len());
    assert_eq!(frame.len(), wanted);
    frame
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_100_mib_do_not_block_other_clients() {
    // Kafka allocates all three requests at once, which its small test heap cannot hold.
    if skipped_on_kafka() {
        return;
    }
    let target = Target::exclusive();
    let mut bystander = target.with_topic("largest", 1).await;
    let frame = largest_frame("largest");
    let before = peak_rss(&target);
    let mut clients = Vec::new();
    for _ in 0..3 {
        let client = target.connect().await;
        let mut client = client.with_timeout(Duration::from_mins(2));
        let frame = frame.clone();
        clients.push(tokio::spawn(async move {
            let (half, rest) = frame.split_at(frame.len() / 2);
            client.send_bytes(half).await.unwrap();
            client.send_bytes(rest).await.unwrap();
            let (_, response) = client.receive::<ProduceRequest>(9).await.unwrap();
            partition_responses(&response)[0].error_code
        }));
    }
    let mut offset = 0;
    while clients.iter().any(|client| !client.is_finished()) {
        assert_eq!(
            produce(&mut bystander, "largest", plain(1)).await,
            (0, offset)
        );
        offset += 1;
    }
    for client in clients {
        assert_eq!(client.await.unwrap(), 10);
    }
    assert!(offset > 0, "no other client was served meanwhile");
    // The 48 MiB budget, plus the amount by which one request exceeds half of that budget.
    let grown = (peak_rss(&target) - before) / MIB;
    assert!(grown < 48 + 76 + 36, "{grown} MiB more");
    target.assert_log_clean(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_senders_use_little_memory_and_block_no_client() {
    // Kafka allocates the declared size up front.
    if skipped_on_kafka() {
        return;
    }
    let target = Target::exclusive();
    let mut bystander = target.with_topic("trickle", 1).await;
    let before = peak_rss(&target);
    let mut slow = Vec::new();
    for _ in 0..100 {
        let mut client = target.connect().await;
        client.send_bytes(&largest_frame_prefix()).await.unwrap();
        slow.push(client);
    }
    // Each slow client has declared the largest size, and sends one byte at a time.
    for offset in 0..40 {
        for client in &mut slow {
            // The broker may close the connection.
            client.send_bytes(&[0]).await.ok();
        }
        let sent = produce(&mut bystander, "trickle", batch_of_size(512 << 10)).await;
        assert_eq!(sent, (0, offset));
    }
    let grown = (peak_rss(&target) - before) / MIB;
    assert!(grown < 64, "{grown} MiB more");
    drop(slow);
    assert!(is_serving(&target).await);
    target.assert_log_clean(&[]);
}

/// The first half of a 1 MiB Produce.
fn half_frame() -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i32(1 << 20);
    bytes.put_slice(&header(0, 9, 1, true));
    bytes.resize(1 << 19, 0);
    bytes.freeze()
}

/// Partial requests exceed the memory budget. Once other clients wait for memory, the broker closes
/// the stalled connections and serves those clients.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_partial_requests_are_evicted_under_memory_pressure() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("queued.max.request.bytes", "8388608")]);
    let bystander = target.with_topic("halves", 1).await;
    let mut bystander = bystander.with_timeout(Duration::from_mins(2));
    let mut slow = Vec::new();
    for _ in 0..20 {
        let mut client = target.connect().await;
        // The broker does not read this while the budget is exhausted.
        let mut sent = half_frame();
        slow.push(tokio::spawn(async move {
            client.send_bytes(&sent.split_to(1 << 18)).await.ok();
            client.send_bytes(&sent).await.ok();
            client
        }));
    }
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let evicted = || {
        let log = target.gateway(|gateway, _| gateway.log().unwrap());
        log.contains("request is arriving too slowly and others need the memory")
    };
    // The first requests may complete before the budget is exhausted.
    for offset in 0..2400 {
        pace.tick().await;
        let sent = produce(&mut bystander, "halves", batch_of_size(512 << 10)).await;
        assert_eq!(sent, (0, offset));
        if offset >= 2 && evicted() {
            break;
        }
    }
    assert!(evicted());
    drop(slow);
    target.assert_log_clean(&[]);
}
