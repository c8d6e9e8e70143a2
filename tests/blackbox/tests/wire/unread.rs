//! Clients that request large responses and never read them use bounded memory, and do not block
//! other clients.

use std::time::Duration;

use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, FetchRequest};

use crate::fsyncs::counter;
use crate::kit::{P, Target, is_serving, produce, skipped_on_kafka, text};
use crate::reading::{fetch_request, partitions, records};

const VERSION: i16 = 12;
const MIB: u64 = 1 << 20;
/// Batches of the topic, a MiB each.
const BATCHES: i64 = 24;

async fn filled_topic(target: &Target, topic: &str) -> RawClient {
    let mut client = target.with_topic(topic, 1).await;
    let mut spec = P(-1, -1, -1, 0).spec();
    spec.records = vec![Record::value(vec![b'x'; 1_000_000])];
    let batch = spec.build();
    for offset in 0..BATCHES {
        assert_eq!(
            produce(&mut client, topic, batch.clone()).await,
            (0, offset)
        );
    }
    client
}

/// A Fetch of the whole partition from offset `from`.
fn fetch_all_request(topic: &str, from: i64) -> FetchRequest {
    let mut request = fetch_request(topic, &[(0, from)]).with_max_wait_ms(500);
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
    request
}

/// Opens connections that fetch everything many times and never read. Their responses exceed the
/// kernel's socket buffers.
async fn stalled_clients(target: &Target, topic: &str, count: usize) -> Vec<RawClient> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let mut client = target.connect().await;
        for _ in 0..16 {
            let request = fetch_all_request(topic, 0).with_max_wait_ms(60_000);
            client.send(&request, VERSION).await.unwrap();
        }
        clients.push(client);
    }
    clients
}

/// Reads the topic to its end. Returns the number of responses without records.
async fn read_all(client: &mut RawClient, topic: &str) -> u32 {
    let (mut next, mut empty) = (0, 0);
    while next < BATCHES {
        let response = client
            .call(&fetch_all_request(topic, next), VERSION)
            .await
            .unwrap();
        let partition = &partitions(&response)[0];
        assert_eq!(partition.error_code, 0);
        assert_eq!(partition.high_watermark, BATCHES);
        let bytes = records(partition);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            assert_eq!(rest[..8], next.to_be_bytes());
            let len = i32::from_be_bytes(rest[8..12].try_into().unwrap());
            rest = &rest[12 + usize::try_from(len).unwrap()..];
            next += 1;
        }
        empty += u32::from(bytes.is_empty());
        assert!(empty < 100, "never served");
    }
    empty
}

#[tokio::test]
async fn eighty_clients_that_never_read_use_bounded_memory() {
    if skipped_on_kafka() {
        return;
    }
    // Twice `queued.max.response.bytes` (default 128 MiB), plus the broker's other memory.
    let limit = (2 * 128 + 64) * MIB;
    let target = Target::start(&[]);
    let mut client = filled_topic(&target, "unread").await;
    let before = target.process(|process| process.rss_peak_bytes().unwrap());
    let stalled = stalled_clients(&target, "unread", 80).await;
    for _ in 0..3 {
        assert_eq!(read_all(&mut client, "unread").await, 0, "unaffected");
    }
    let after = target.process(|process| process.rss_peak_bytes().unwrap());
    let grown = after - before;
    assert!(grown < limit, "{} MiB more", grown / MIB);
    drop(stalled);
    assert!(is_serving(&target).await);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn stalled_client_is_closed_under_memory_pressure() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("queued.max.response.bytes", "2097152")]);
    let mut client = filled_topic(&target, "hoarded").await;
    let stalled = stalled_clients(&target, "hoarded", 8).await;
    let message = "client is not reading responses and others need the memory";
    let closed = || {
        let log = target.gateway(|gateway, _| gateway.log().unwrap());
        log.lines().filter(|line| line.contains(message)).count()
    };
    // The reader keeps making progress, although the stalled clients could hold the whole budget.
    while closed() < 3 {
        read_all(&mut client, "hoarded").await;
    }
    assert!(closed() <= 8, "one line for each");
    drop(stalled);
    target.assert_log_clean(&[]);
}

/// Large describe responses share the budget, and are not built until it has space for them.
#[tokio::test]
#[ignore = "stage resources: is slow"]
async fn unread_describe_configs_responses_use_bounded_memory() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("queued.max.response.bytes", "4194304")]);
    let mut client = target.connect().await;
    let mut all = DescribeConfigsRequest::default()
        .with_include_documentation(true)
        .with_include_synonyms(true);
    for number in 0..300 {
        let topic = format!("much-{number}");
        ops::create_topic(&mut client, &topic, 1, &[])
            .await
            .unwrap();
        let resource = DescribeConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(&topic))
            .with_configuration_keys(None);
        all.resources.push(resource);
    }
    let before = target.process(|process| process.rss_peak_bytes().unwrap());
    let mut stalled = Vec::new();
    for _ in 0..12 {
        let mut client = target.connect().await;
        for _ in 0..24 {
            client.send(&all, 4).await.unwrap();
        }
        stalled.push(client);
    }
    // A client that reads gets its response once a stalled connection has been closed.
    let mut client = client.with_timeout(Duration::from_mins(2));
    let response = client.call(&all, 4).await.unwrap();
    assert_eq!(response.results.len(), 300);
    assert!(response.results.iter().all(|result| result.error_code == 0));
    let after = target.process(|process| process.rss_peak_bytes().unwrap());
    let grown = after - before;
    // 288 responses of over 1 MiB each, which take several times that before they are encoded.
    assert!(grown < 96 * MIB, "{} MiB more", grown / MIB);
    drop(stalled);
    assert!(is_serving(&target).await);
    target.assert_log_clean(&[]);
}

/// Bytes of responses in memory, as the gateway counts them.
fn response_bytes(target: &Target) -> u64 {
    counter(target, "fencepost_responses_in_memory_bytes ")
}

async fn await_response_bytes(target: &Target, is_reached: impl Fn(u64) -> bool) {
    let reached = async {
        while !is_reached(response_bytes(target)) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let reached = tokio::time::timeout(Duration::from_mins(2), reached).await;
    reached.unwrap();
}

/// A tiny incremental Fetch can return every partition of its session. That response counts against
/// the budget even if it has no records.
#[tokio::test]
async fn session_responses_without_records_count_toward_the_budget() {
    const PARTITIONS: i32 = 30_000;
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.connect().await;
    // The partitions do not exist, so every response repeats their errors.
    let wanted: Vec<(i32, i64)> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
    let first = fetch_request("nowhere", &wanted).with_session_epoch(0);
    let opened = client.call(&first, VERSION).await.unwrap();
    assert_ne!(opened.session_id, 0);
    let mut stalled = target.connect().await;
    for epoch in 1..200 {
        let next = fetch_request("", &[])
            .with_topics(Vec::new())
            .with_session_id(opened.session_id)
            .with_session_epoch(epoch);
        stalled.send(&next, VERSION).await.unwrap();
    }
    // The responses total over 200 MiB. The kernel buffers some, and one stays in the broker.
    await_response_bytes(&target, |bytes| bytes > 1 << 20).await;
    drop(stalled);
    await_response_bytes(&target, |bytes| bytes == 0).await;
    target.assert_log_clean(&[]);
}
