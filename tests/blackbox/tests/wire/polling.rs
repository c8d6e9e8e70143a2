//! Fetch long polling: what it waits for, and what ends it early.

use std::time::Duration;

use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use crate::idempotence::topic_id;
use crate::kit::{P, Target, on_kafka};
use crate::reading::{fetch_request, partitions, records};

/// Far longer than a test.
const WAIT_MS: i32 = 600_000;
/// Client-side timeout.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Starts a long poll of partitions 0 and 1 from offset 0. Versions up to 12 use the topic name.
async fn poll(client: &mut RawClient, topic: &str, version: i16) {
    let mut request = fetch_request(topic, &[(0, 0), (1, 0)]).with_max_wait_ms(WAIT_MS);
    request.topics[0].topic_id = topic_id(client, topic).await;
    client.send(&request, version).await.unwrap();
    // Silence is the only sign that the Fetch is waiting.
    assert!(client.is_silent_for(Duration::from_millis(200)).await);
}

async fn receive(client: &mut RawClient, version: i16) -> FetchResponse {
    client.receive::<FetchRequest>(version).await.unwrap().1
}

#[tokio::test]
async fn topic_deletion_ends_a_long_poll() {
    let target = Target::shared();
    for (topic, version) in [("poll-gone-12", 12), ("poll-gone-16", 16)] {
        let mut client = target.with_topic(topic, 2).await;
        let mut reader = target.connect().await.with_timeout(TIMEOUT);
        poll(&mut reader, topic, version).await;
        ops::delete_topic(&mut client, topic).await.unwrap();
        let response = receive(&mut reader, version).await;
        let codes: Vec<i16> = partitions(&response).iter().map(|p| p.error_code).collect();
        assert!(codes.contains(&3), "v{version}: {codes:?}");
        for partition in partitions(&response) {
            assert!(records(&partition).is_empty());
        }
    }
}

/// Bytes read from journal files so far.
fn journal_bytes_read(target: &Target) -> usize {
    if on_kafka() {
        return 0;
    }
    let metrics = target.admin("/metrics").body;
    let name = "fencepost_journal_read_bytes_total ";
    let line = metrics.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap().parse().unwrap()
}

#[tokio::test]
async fn long_poll_reads_only_once_min_bytes_are_available() {
    const BATCHES: usize = 40;
    let target = Target::exclusive();
    let mut spec = P(-1, -1, -1, 0).spec();
    spec.records = vec![Record::value(vec![b'x'; 10_000])];
    let batch = spec.build();
    let all = BATCHES * batch.len();
    for level in [0, 1] {
        let topic = format!("poll-much-{level}");
        let mut client = target.with_topic(&topic, 3).await;
        let mut reader = target.connect().await.with_timeout(TIMEOUT);
        let before = journal_bytes_read(&target);
        let request = fetch_request(&topic, &[(0, 0), (1, 0), (2, 0)])
            .with_isolation_level(level)
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(i32::try_from(all).unwrap());
        reader.send(&request, 12).await.unwrap();
        for (partition, n) in (0..3).cycle().zip(1..=BATCHES) {
            let sent = ops::produce(&mut client, &topic, partition, batch.clone()).await;
            assert_eq!(sent.unwrap().error_code, 0);
            if n < BATCHES {
                assert!(reader.is_silent_for(Duration::from_millis(1)).await);
            }
        }
        let results = partitions(&receive(&mut reader, 12).await);
        let bytes = results.iter().map(|result| records(result).len());
        assert_eq!(bytes.sum::<usize>(), all);
        // Each batch is read once, or twice if it was appended before the poll began.
        let bytes = journal_bytes_read(&target) - before;
        assert!(bytes < 3 * all, "level {level}: {bytes} of {all}");
    }
}
