//! Zero-copy Fetch: large, recently checked batches are sent straight from their journal files,
//! even if those files are deleted or rewritten meanwhile.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blackbox::raw::{RawClient, decode_response, encode_request, ops};
use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::compaction::{EAGER_COMPACTION, FAST_CLEANER, NO_PRODUCER, keyed, set_config};
use crate::fsyncs::counter;
use crate::kit::{Target, is_serving, now_ms, plain, produce, skipped_on_kafka};
use crate::reading::{fetch_batch, fetch_request, partitions, records};
use crate::trimming;

const VERSION: i16 = 12;
/// Number of 1 MB batches in the topic.
const BATCHES: i64 = 24;
/// Journal files hold about one batch each, and one response can hold all batches.
const SETTINGS: [(&str, &str); 3] = [
    ("journal.segment.bytes", "1048576"),
    ("queued.max.response.bytes", "1073741824"),
    // These tests read slowly on purpose.
    ("connections.write.stall.ms", "600000"),
];

fn zero_copy_bytes(target: &Target) -> u64 {
    counter(target, "fencepost_sent_from_files_bytes_total ")
}

/// A batch of one record with this key and value size.
fn large_batch(key: &str, bytes: usize) -> Bytes {
    keyed(NO_PRODUCER, now_ms(), &[(key, Some(&"x".repeat(bytes)))])
}

/// Polls a condition up to `attempts` times, 50 ms apart. Returns whether it became true.
async fn becomes_true(attempts: u32, mut becomes_true: impl FnMut() -> bool) -> bool {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..attempts {
        pace.tick().await;
        if becomes_true() {
            return true;
        }
    }
    false
}

/// Waits for a condition, and fails after two minutes.
pub(crate) async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    blackbox::wallclock::wait_until(what, async || condition()).await;
}

#[tokio::test]
async fn recently_checked_batches_are_sent_zero_copy() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("again", 1).await;
    let sent = [
        large_batch("a", 300_000),
        plain(3),
        large_batch("b", 400_000),
        plain(1),
    ];
    for batch in &sent {
        assert_eq!(produce(&mut client, "again", batch.clone()).await.0, 0);
    }
    let large = u64::try_from(sent[0].len() + sent[2].len()).unwrap();
    let first = fetch_batch(&mut client, "again", 0).await;
    assert_eq!(first.len(), sent.iter().map(Bytes::len).sum::<usize>());
    await_zero_copy(&target, &mut client, "again", &first, large).await;
    // After a restart, the first fetch reads and checks every batch.
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "again", 1).await.unwrap();
    assert!(fetch_batch(&mut client, "again", 0).await == first);
    assert_eq!(zero_copy_bytes(&target), 0);
    let read = counter(&target, "fencepost_journal_read_bytes_total ");
    assert!(read > large, "{read}");
    await_zero_copy(&target, &mut client, "again", &first, large).await;
    // Pipelined requests get the same bytes.
    let request = fetch_request("again", &[(0, 0)]);
    for _ in 0..10 {
        client.send(&request, VERSION).await.unwrap();
    }
    for _ in 0..10 {
        let (_, response) = client.receive::<FetchRequest>(VERSION).await.unwrap();
        assert!(records(&partitions(&response)[0]) == first);
    }
    target.assert_log_clean(&[]);
}

/// Fetches until all large batches are sent zero-copy, which happens for a minute after their last
/// check. The metric must start at 0. It is updated after the send, so it may lag the response.
async fn await_zero_copy(
    target: &Target,
    client: &mut RawClient,
    topic: &str,
    all: &Bytes,
    large: u64,
) {
    for _ in 0..10 {
        assert!(fetch_batch(client, topic, 0).await == *all);
        let counted = || matches!(zero_copy_bytes(target), sent if sent > 0 && sent % large == 0);
        if becomes_true(100, counted).await {
            return;
        }
        assert_eq!(zero_copy_bytes(target), 0);
    }
    panic!("never sent from files");
}

/// A Fetch of the whole partition.
fn fetch_all_request(topic: &str) -> FetchRequest {
    let mut request = fetch_request(topic, &[(0, 0)]);
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
    request
}

async fn fetch_all(client: &mut RawClient, topic: &str) -> Bytes {
    let response = client
        .call(&fetch_all_request(topic), VERSION)
        .await
        .unwrap();
    let partition = &partitions(&response)[0];
    assert_eq!(partition.error_code, 0);
    records(partition)
}

/// Opens a connection with a small receive buffer and fetches everything without reading. Returns
/// once the zero-copy send has begun.
async fn slow_reader(target: &Target, client: &mut RawClient, topic: &str) -> TcpStream {
    for _ in 0..5 {
        fetch_all(client, topic).await;
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(32 << 10).unwrap();
        let address = target.address().parse().unwrap();
        let mut stream = socket.connect(address).await.unwrap();
        let before = zero_copy_bytes(target);
        let frame = encode_request(&fetch_all_request(topic), VERSION, 1).unwrap();
        stream.write_all(&frame).await.unwrap();
        // Retry if more than a minute has passed since the batches were checked.
        if becomes_true(400, || zero_copy_bytes(target) > before).await {
            return stream;
        }
    }
    panic!("never sent from files");
}

/// Reads the partly sent response to its end and returns its records.
async fn finish_reading(mut stream: TcpStream) -> Bytes {
    let len = usize::try_from(stream.read_u32().await.unwrap()).unwrap();
    let mut body = vec![0; len];
    let read = tokio::time::timeout(Duration::from_mins(2), stream.read_exact(&mut body));
    read.await.unwrap().unwrap();
    let (_, response) = decode_response::<FetchRequest>(body.into(), VERSION).unwrap();
    records(&partitions(&response)[0])
}

/// Creates a topic of large batches, and returns their stored bytes.
async fn filled_topic(
    target: &Target,
    topic: &str,
    configs: &[(&str, &str)],
) -> (RawClient, Bytes) {
    let mut client = target.with_configs(topic, 1, configs).await;
    let batch = large_batch("k", 1_000_000);
    for offset in 0..BATCHES {
        let got = produce(&mut client, topic, batch.clone()).await;
        assert_eq!(got, (0, offset));
    }
    let all = fetch_all(&mut client, topic).await;
    assert!(all.len() > 24_000_000, "{}", all.len());
    (client, all)
}

fn journals(target: &Target) -> Vec<PathBuf> {
    target.gateway(|_, data_dir| {
        let journal = data_dir.join("__store/shard-0/journal");
        let names = fs::read_dir(journal).unwrap();
        let mut found: Vec<_> = names.map(|entry| entry.unwrap().path()).collect();
        found.retain(|path| path.extension().is_some_and(|end| end == "log"));
        found.sort_by_key(|path| file_number(path));
        found
    })
}

/// The number of a journal file.
fn file_number(path: &Path) -> u64 {
    let name = path.file_stem().unwrap().to_str().unwrap();
    name.rsplit_once('-').unwrap().1.parse().unwrap()
}

/// Journal files that hold only batches of the topic. The first file also holds earlier data.
fn topic_files(target: &Target) -> Vec<PathBuf> {
    let mut files = journals(target);
    assert!(files.len() > 8, "{files:?}");
    files.drain(1..files.len() - 1).collect()
}

#[tokio::test]
async fn in_flight_response_survives_topic_deletion() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let (mut client, all) = filled_topic(&target, "deleted", &[]).await;
    let slow = slow_reader(&target, &mut client, "deleted").await;
    let files = topic_files(&target);
    ops::delete_topic(&mut client, "deleted").await.unwrap();
    wait_until("unlinked", || files.iter().all(|file| !file.exists())).await;
    assert!(finish_reading(slow).await == all);
    assert!(is_serving(&target).await);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn in_flight_response_survives_delete_records() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let (mut client, all) = filled_topic(&target, "trimmed", &[]).await;
    let slow = slow_reader(&target, &mut client, "trimmed").await;
    let files = topic_files(&target);
    let deleted = trimming::delete_records(&mut client, 2, "trimmed", &[(0, -1)]).await;
    assert_eq!(deleted, [(0, 0, BATCHES)]);
    wait_until("unlinked", || files.iter().all(|file| !file.exists())).await;
    let request = fetch_all_request("trimmed");
    let response = client.call(&request, VERSION).await.unwrap();
    assert_eq!(partitions(&response)[0].error_code, 1);
    assert!(finish_reading(slow).await == all);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn in_flight_response_survives_retention() {
    if skipped_on_kafka() {
        return;
    }
    let settings = [&SETTINGS[..], &FAST_CLEANER[..]].concat();
    let target = Target::start(&settings);
    let configs = [("segment.bytes", "1048576")];
    let (mut client, all) = filled_topic(&target, "retained", &configs).await;
    let slow = slow_reader(&target, &mut client, "retained").await;
    let files = topic_files(&target);
    set_config(&mut client, "retained", "retention.bytes", "1").await;
    // Retention keeps the active segment, so check only the older files.
    let files = &files[..files.len() / 2];
    wait_until("unlinked", || files.iter().all(|file| !file.exists())).await;
    assert!(finish_reading(slow).await == all);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn in_flight_response_survives_compaction() {
    if skipped_on_kafka() {
        return;
    }
    let settings = [&SETTINGS[..], &FAST_CLEANER[..]].concat();
    let target = Target::start(&settings);
    let (mut client, all) = filled_topic(&target, "compacted", &EAGER_COMPACTION).await;
    let slow = slow_reader(&target, &mut client, "compacted").await;
    let files = topic_files(&target);
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |file| file.len());
    assert!(files.iter().all(|file| size(file) > 500_000));
    set_config(&mut client, "compacted", "cleanup.policy", "compact").await;
    // One record of the key survives, in the last of these files or a later one.
    let files = &files[..files.len() / 2];
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let mut rounds = 0;
    while files.iter().any(|file| size(file) > 500_000) {
        rounds += 1;
        assert!(rounds < 2400, "never compacted: {files:?}");
        pace.tick().await;
        // Rolls a segment.
        let tick = keyed(NO_PRODUCER, now_ms(), &[("tick", Some("x"))]);
        assert_eq!(produce(&mut client, "compacted", tick).await.0, 0);
    }
    let left = fetch_all(&mut client, "compacted").await;
    // Each of those files held a batch or more. The other files may not be compacted yet.
    let removed = files.len() * 1_000_000;
    assert!(left.len() <= all.len() - removed, "{}", left.len());
    assert!(finish_reading(slow).await == all);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn disconnect_during_a_response_leaks_nothing() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let (mut client, all) = filled_topic(&target, "left", &[]).await;
    for _ in 0..5 {
        let slow = slow_reader(&target, &mut client, "left").await;
        drop(slow);
    }
    // Reads part of the response, then disconnects.
    let mut slow = slow_reader(&target, &mut client, "left").await;
    let mut part = vec![0; 3_000_000];
    slow.read_exact(&mut part).await.unwrap();
    drop(slow);
    wait_until("all gone", || {
        let connections = counter(&target, "fencepost_connections ");
        let held = counter(&target, "fencepost_responses_in_memory_bytes ");
        connections == 1 && held == 0
    })
    .await;
    assert!(fetch_all(&mut client, "left").await == all);
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn truncated_file_closes_only_the_reading_connection() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let (mut other, all) = filled_topic(&target, "cut", &[]).await;
    let file = topic_files(&target)[5].clone();
    let cut = fs::OpenOptions::new().write(true).open(&file).unwrap();
    cut.set_len(64).unwrap();
    let mut client = target.connect().await;
    client
        .call(&fetch_all_request("cut"), VERSION)
        .await
        .unwrap_err();
    let is_close_message =
        |line: &str| line.contains("connection closed") && line.contains("unexpected end of file");
    wait_until("logged once", || {
        let log = target.gateway(|gateway, _| gateway.log().unwrap());
        log.lines().filter(|line| is_close_message(line)).count() == 1
    })
    .await;
    // Later fetches read the file, and report the corruption.
    let mut client = target.connect().await;
    let response = client
        .call(&fetch_all_request("cut"), VERSION)
        .await
        .unwrap();
    let partition = &partitions(&response)[0];
    assert_eq!(partition.error_code, 0);
    let before = records(partition);
    assert!(!before.is_empty() && before.len() < all.len() && all.starts_with(&before));
    let next = i64::try_from(before.len() / (all.len() / 24)).unwrap();
    let request = fetch_request("cut", &[(0, next)]);
    let response = client.call(&request, VERSION).await.unwrap();
    assert_eq!(partitions(&response)[0].error_code, 56);
    // Other offsets and connections are unaffected.
    let last = fetch_batch(&mut other, "cut", BATCHES - 1).await;
    assert!(all.ends_with(&last) && last.len() > 1_000_000);
    assert_eq!(produce(&mut other, "cut", plain(1)).await, (0, BATCHES));
    target.assert_log_clean(&["a stored batch is corrupt"]);
}
