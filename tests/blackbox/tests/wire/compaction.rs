//! Compacted topics: the newest record of every key survives and keeps its offset.

use std::collections::BTreeMap;
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::batch::{BatchSpec, Codec, Record};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{await_eq, eventually};
use bytes::Bytes;
use kafka_protocol::records::RecordBatchDecoder;

use crate::fsyncs::counter;
use crate::kit::{
    P, Target, now_ms, on_kafka, partition_responses, produce, produce_request, skipped_on_kafka,
};
use crate::reading::fetch_batch;
use crate::retention::log_start;
use crate::zero_copy::wait_until;

/// Frequent cleaner and retention checks. Kafka's first runs after `log.initial.task.delay.ms`.
pub(crate) const FAST_CLEANER: [(&str, &str); 3] = [
    ("log.cleaner.backoff.ms", "100"),
    ("log.retention.check.interval.ms", "100"),
    ("log.initial.task.delay.ms", "100"),
];
/// Rolls segments quickly, so that there is something to compact.
pub(crate) const EAGER_COMPACTION: [(&str, &str); 2] =
    [("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0.01")];
/// Key of records that are produced only to roll a segment.
const TICK_KEY: &str = "tick";

/// Offset, key, value.
type KeyedRecord = (i64, String, Option<String>);

pub(crate) fn keyed(producer: P, time: i64, records: &[(&str, Option<&str>)]) -> Bytes {
    let records = records.iter().map(|(key, value)| Record {
        key: Some(Bytes::copy_from_slice(key.as_bytes())),
        value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
    });
    let spec = BatchSpec {
        timestamp_ms: time,
        records: records.collect(),
        ..producer.spec()
    };
    spec.build()
}

pub(crate) const NO_PRODUCER: P = P(-1, -1, -1, 0);

pub(crate) async fn set_config(client: &mut RawClient, topic: &str, key: &str, value: &str) {
    ops::set_config(client, topic, key, value).await.unwrap();
}

/// Decodes fetched batches with an independent library. Returns the records and the next offset.
fn decoded(bytes: &Bytes) -> (Vec<KeyedRecord>, i64) {
    let (mut seen, mut next, mut rest) = (Vec::new(), -1, bytes.clone());
    while rest.len() >= 61 {
        let at = |from: usize, len: usize| &rest[from..from + len];
        let base = i64::from_be_bytes(at(0, 8).try_into().unwrap());
        let length = i32::from_be_bytes(at(8, 4).try_into().unwrap());
        let last = i32::from_be_bytes(at(23, 4).try_into().unwrap());
        let count = i32::from_be_bytes(at(57, 4).try_into().unwrap());
        assert!(base >= next, "{base} behind {next}");
        next = base + i64::from(last) + 1;
        let mut batch = rest.split_to(12 + usize::try_from(length).unwrap());
        if count == 0 {
            continue;
        }
        for record in RecordBatchDecoder::decode(&mut batch).unwrap().records {
            let to_string = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            let key = to_string(record.key.unwrap());
            seen.push((record.offset, key, record.value.map(to_string)));
        }
    }
    (seen, next)
}

/// Reads the whole partition, omitting tick records.
async fn read_all(client: &mut RawClient, topic: &str) -> Vec<KeyedRecord> {
    let (mut all, mut from) = (Vec::new(), 0);
    loop {
        let bytes = fetch_batch(client, topic, from).await;
        if bytes.is_empty() {
            all.retain(|(_, key, _): &KeyedRecord| key != TICK_KEY);
            assert!(
                all.is_sorted_by(|a: &KeyedRecord, b: &KeyedRecord| a.0 < b.0),
                "{all:?}"
            );
            return all;
        }
        let (seen, next) = decoded(&bytes);
        all.extend(seen.into_iter().filter(|(offset, ..)| *offset >= from));
        assert!(next > from, "{next}");
        from = next;
    }
}

/// Rolls segments until only `expected` remains. Fails if an expected record ever disappears.
pub(crate) async fn await_compacted(client: &mut RawClient, topic: &str, expected: &[KeyedRecord]) {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    let mut found = Vec::new();
    for _ in 0..3600 {
        pace.tick().await;
        let tick = keyed(NO_PRODUCER, now_ms(), &[(TICK_KEY, Some("x"))]);
        assert_eq!(produce(client, topic, tick).await.0, 0);
        found = read_all(client, topic).await;
        if found == expected {
            return;
        }
        for record in expected {
            assert!(found.contains(record), "{record:?} is gone: {found:?}");
        }
    }
    panic!("{topic} has {found:?}");
}

/// Produces twenty batches over five keys, then a tombstone for one key. Returns all records in
/// order.
async fn fill(client: &mut RawClient, topic: &str) -> Vec<KeyedRecord> {
    let mut sent = Vec::new();
    for n in 0..20_i64 {
        let keys = [format!("k{}", n % 5), format!("k{}", (n + 2) % 5)];
        let value = format!("v{n}");
        let value = (n % 5 != 3).then_some(value.as_str());
        let records = [(keys[0].as_str(), value), (keys[1].as_str(), Some("again"))];
        let (code, base) = produce(client, topic, keyed(NO_PRODUCER, now_ms(), &records)).await;
        assert_eq!(code, 0);
        for (offset, (key, value)) in (base..).zip(records) {
            sent.push((offset, key.to_owned(), value.map(str::to_owned)));
        }
    }
    let last = keyed(NO_PRODUCER, now_ms(), &[("k3", None), ("k4", Some("end"))]);
    let (code, base) = produce(client, topic, last).await;
    assert_eq!(code, 0);
    sent.push((base, "k3".to_owned(), None));
    sent.push((base + 1, "k4".to_owned(), Some("end".to_owned())));
    sent
}

/// The newest record of every key, in order of offset.
fn newest(sent: &[KeyedRecord]) -> Vec<KeyedRecord> {
    let by_key: BTreeMap<&str, &KeyedRecord> =
        sent.iter().map(|one| (one.1.as_str(), one)).collect();
    let mut newest: Vec<KeyedRecord> = by_key.into_values().cloned().collect();
    newest.sort();
    newest
}

/// Creates a topic that can still become compacted, however long it takes to fill it. Archived
/// records would prevent that.
async fn local_topic(target: &Target, topic: &str, configs: &[(&str, &str)]) -> RawClient {
    let configs = [configs, &[("remote.storage.enable", "false")]].concat();
    target.with_configs(topic, 1, &configs).await
}

/// Fills a new topic, then enables compaction on it.
async fn filled_topic(
    target: &Target,
    topic: &str,
    configs: &[(&str, &str)],
) -> (RawClient, Vec<KeyedRecord>) {
    let configs: Vec<_> = EAGER_COMPACTION.iter().chain(configs).copied().collect();
    let mut client = local_topic(target, topic, &configs).await;
    let sent = fill(&mut client, topic).await;
    set_config(&mut client, topic, "cleanup.policy", "compact").await;
    (client, sent)
}

#[tokio::test]
async fn the_newest_record_of_every_key_keeps_its_offset() {
    let target = Target::start(&FAST_CLEANER);
    let mut client = local_topic(&target, "newest", &EAGER_COMPACTION).await;
    let (id, epoch) = ops::init_producer_id(&mut client).await.unwrap();
    let own = keyed(P(id, epoch, 0, 0), now_ms(), &[("k0", Some("mine"))]);
    assert_eq!(produce(&mut client, "newest", own.clone()).await, (0, 0));
    let sent = fill(&mut client, "newest").await;
    set_config(&mut client, "newest", "cleanup.policy", "compact").await;
    let survivors = newest(&sent);
    assert_eq!(survivors.len(), 5);
    await_compacted(&mut client, "newest", &survivors).await;
    let check = async |client: &mut RawClient| {
        let starts = ops::list_offsets(client, "newest", 1, ops::EARLIEST).await;
        assert_eq!(starts.unwrap(), [0]);
        // A fetch at a removed offset returns the next surviving record.
        for from in 0..=survivors[0].0 {
            let (seen, _) = decoded(&fetch_batch(client, "newest", from).await);
            let first = seen.iter().find(|(offset, ..)| *offset >= from);
            assert_eq!(first, survivors.first(), "from {from}");
        }
        // The record was removed, but its retry is still recognized as a duplicate.
        assert_eq!(produce(client, "newest", own.clone()).await, (0, 0));
        let next = keyed(P(id, epoch, 2, 0), now_ms(), &[("k0", Some("gap"))]);
        assert_eq!(produce(client, "newest", next).await.0, 45);
    };
    check(&mut client).await;
    if on_kafka() {
        return;
    }
    // The metrics are updated shortly after the result of a pass becomes visible.
    wait_until("counted", || {
        let value = |what: &str| counter(&target, &format!("fencepost_compaction{what} "));
        let kept = value("_kept_bytes_total");
        value("s_total") > 0 && kept > 0 && kept < value("_looked_at_bytes_total")
    })
    .await;
    let before = read_all(&mut client, "newest").await;
    drop(client);
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "newest", 1).await.unwrap();
    assert_eq!(read_all(&mut client, "newest").await, before);
    check(&mut client).await;
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn tombstone_is_removed_after_delete_retention_ms() {
    let target = Target::start(&FAST_CLEANER);
    let (mut kept, sent) = filled_topic(&target, "tombstone-kept", &[]).await;
    let configs = [("delete.retention.ms", "1")];
    let (mut gone, others) = filled_topic(&target, "tombstone-gone", &configs).await;
    let mut survivors = newest(&others);
    survivors.retain(|(_, _, value)| value.is_some());
    assert_eq!(survivors.len(), 4);
    await_compacted(&mut gone, "tombstone-gone", &survivors).await;
    // The default `delete.retention.ms` is one day.
    await_compacted(&mut kept, "tombstone-kept", &newest(&sent)).await;
}

#[tokio::test]
async fn tombstone_is_removed_from_an_idle_partition() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&FAST_CLEANER);
    let configs = [EAGER_COMPACTION[0], ("delete.retention.ms", "500")];
    let mut client = local_topic(&target, "idle", &configs).await;
    for record in [("k", Some("v")), ("k", None), (TICK_KEY, Some("x"))] {
        let batch = keyed(NO_PRODUCER, now_ms(), &[record]);
        assert_eq!(produce(&mut client, "idle", batch).await.0, 0);
    }
    set_config(&mut client, "idle", "cleanup.policy", "compact").await;
    await_eq(async || read_all(&mut client, "idle").await, []).await;
}

#[tokio::test]
async fn slow_appends_do_not_postpone_compaction() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&FAST_CLEANER);
    for key in ["segment.ms", "max.compaction.lag.ms"] {
        let configs = [("cleanup.policy", "compact"), (key, "1000")];
        let mut client = target.with_configs(key, 1, &configs).await;
        let mut pace = tokio::time::interval(Duration::from_millis(250));
        for sent in 1.. {
            pace.tick().await;
            let batch = keyed(NO_PRODUCER, now_ms(), &[("k", Some("v"))]);
            assert_eq!(produce(&mut client, key, batch).await.0, 0);
            if read_all(&mut client, key).await.len() < sent {
                break;
            }
            // Below this count the store still tracks all the batches as one unit.
            assert!(sent < 200, "{key} does not count");
        }
    }
}

#[tokio::test]
async fn compaction_respects_lags_and_dirty_ratio() {
    let target = Target::start(&FAST_CLEANER);
    let never = ("min.cleanable.dirty.ratio", "1.0");
    let with = async |topic: &str, configs: &[(&str, &str)]| {
        let mut client = local_topic(&target, topic, &[EAGER_COMPACTION[0]]).await;
        let sent = fill(&mut client, topic).await;
        for (key, value) in configs {
            set_config(&mut client, topic, key, value).await;
        }
        set_config(&mut client, topic, "cleanup.policy", "compact").await;
        (client, sent)
    };
    let lag = ("min.compaction.lag.ms", "3600000");
    let (mut young, young_sent) = with("young", &[EAGER_COMPACTION[1], lag]).await;
    let (mut clean, clean_sent) = with("clean-enough", &[never]).await;
    let (mut old, old_sent) = with("overdue", &[never, ("max.compaction.lag.ms", "1")]).await;
    let (mut plain, plain_sent) = with("dirty", &[EAGER_COMPACTION[1]]).await;
    for topic in ["young", "clean-enough"] {
        let tick = keyed(NO_PRODUCER, now_ms(), &[(TICK_KEY, Some("x"))]);
        assert_eq!(produce(&mut plain, topic, tick).await.0, 0);
    }
    await_compacted(&mut old, "overdue", &newest(&old_sent)).await;
    await_compacted(&mut plain, "dirty", &newest(&plain_sent)).await;
    assert_eq!(read_all(&mut young, "young").await, young_sent);
    assert_eq!(read_all(&mut clean, "clean-enough").await, clean_sent);
}

#[tokio::test]
async fn retention_applies_only_if_the_policy_includes_delete() {
    let target = Target::start(&FAST_CLEANER);
    let old = now_ms() - 90_000_000;
    let mut clients = Vec::new();
    for policy in ["compact", "compact,delete"] {
        let topic = policy.replace(',', "-");
        let configs = [
            ("cleanup.policy", policy),
            ("retention.ms", "86400000"),
            EAGER_COMPACTION[0],
        ];
        let mut client = target.with_configs(&topic, 1, &configs).await;
        for key in ["a", "b"] {
            let batch = keyed(NO_PRODUCER, old, &[(key, Some("old"))]);
            assert_eq!(produce(&mut client, &topic, batch).await.0, 0);
        }
        clients.push((client, topic));
    }
    let (client, topic) = &mut clients[1];
    await_eq(async || log_start(client, topic).await, 2).await;
    let (client, topic) = &mut clients[0];
    assert_eq!(read_all(client, topic).await.len(), 2);
}

#[tokio::test]
async fn topics_inherit_the_broker_compaction_defaults() {
    let settings = [
        ("log.cleanup.policy", "compact"),
        ("log.roll.ms", "100"),
        ("log.cleaner.min.cleanable.ratio", "0.01"),
        ("log.cleaner.delete.retention.ms", "1"),
    ];
    let settings: Vec<_> = FAST_CLEANER.into_iter().chain(settings).collect();
    let target = Target::start(&settings);
    let mut client = target.with_topic("by-broker", 1).await;
    let sent = fill(&mut client, "by-broker").await;
    let mut survivors = newest(&sent);
    survivors.retain(|(_, _, value)| value.is_some());
    await_compacted(&mut client, "by-broker", &survivors).await;
    let plain = produce_request("by-broker", &[(0, Some(P(-1, -1, -1, 2).batch()))]);
    let rejected = partition_responses(&client.call(&plain, 9).await.unwrap()).remove(0);
    assert_eq!(rejected.error_code, 87);
    let indexes: Vec<i32> = rejected
        .record_errors
        .iter()
        .map(|error| error.batch_index)
        .collect();
    assert_eq!(indexes, [0, 1]);
}

#[tokio::test]
async fn disabled_cleaner_compacts_nothing() {
    if skipped_on_kafka() {
        // Kafka has deprecated `log.cleaner.enable`.
        return;
    }
    let settings: Vec<_> = FAST_CLEANER
        .into_iter()
        .chain([("log.cleaner.enable", "false")])
        .collect();
    let target = Target::start(&settings);
    let (mut client, sent) = filled_topic(&target, "switched-off", &[]).await;
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..20 {
        pace.tick().await;
        let tick = keyed(NO_PRODUCER, now_ms(), &[(TICK_KEY, Some("x"))]);
        assert_eq!(produce(&mut client, "switched-off", tick).await.0, 0);
        assert_eq!(read_all(&mut client, "switched-off").await, sent);
    }
}

/// A delete horizon would lengthen the timestamp deltas of the records.
#[tokio::test]
#[ignore = "stage clients: decompresses 64 MiB many times"]
async fn batch_at_the_decompression_limit_stays_readable() {
    let options = GatewayOptions {
        overrides: FAST_CLEANER
            .map(|(key, value)| format!("{key}={value}"))
            .into(),
        ..GatewayOptions::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let create = "topic create t -p 1 -c segment.ms=100 -c min.cleanable.dirty.ratio=0.01";
    gateway.command(create, "").unwrap();
    let value = "x".repeat((64 << 20) - 27);
    let full = keyed(
        NO_PRODUCER,
        now_ms(),
        &[("gone", None), ("big", Some(&value))],
    );
    assert_eq!(full.len(), 61 + (64 << 20));
    let small = |key| keyed(NO_PRODUCER, now_ms(), &[(key, Some("v"))]);
    let mut client = RawClient::connect(gateway.address()).await.unwrap();
    for batch in [
        small("gone"),
        Codec::Zstd.compress(&full).unwrap(),
        small("last"),
    ] {
        assert_eq!(produce(&mut client, "t", batch).await.0, 0);
    }
    set_config(&mut client, "t", "cleanup.policy", "compact").await;
    let is_compacted = || gateway.command("consume t -e -f %o,", "").unwrap() == "1,2,3,";
    eventually("compaction", is_compacted);
}
