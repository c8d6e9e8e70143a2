//! Retention deletes records past the time or size limit, and no others.

use std::time::Duration;

use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::await_eq;

use crate::compaction::{NO_PRODUCER, keyed, set_config};
use crate::kit::{P, Target, now_ms, produce, skipped_on_kafka};
use crate::reading::fetch_request;

/// Frequent retention checks. Kafka's first runs after `log.initial.task.delay.ms`.
pub(crate) const FAST_RETENTION: [(&str, &str); 2] = [
    ("log.retention.check.interval.ms", "100"),
    ("log.initial.task.delay.ms", "100"),
];
pub(crate) const MEBIBYTE: &str = "1048576";

/// A batch of one record with `len` bytes and this timestamp.
fn record(len: usize, timestamp: i64) -> bytes::Bytes {
    let spec = BatchSpec {
        timestamp_ms: timestamp,
        records: vec![Record::value(vec![b'x'; len])],
        ..P(-1, -1, -1, 0).spec()
    };
    spec.build()
}

pub(crate) async fn log_start(client: &mut RawClient, topic: &str) -> i64 {
    let starts = ops::list_offsets(client, topic, 1, ops::EARLIEST).await;
    starts.unwrap()[0]
}

/// Waits until the log start offset is `wanted`, and checks that it stays there.
pub(crate) async fn await_log_start(client: &mut RawClient, topic: &str, wanted: i64) {
    await_eq(async || log_start(client, topic).await >= wanted, true).await;
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..10 {
        pace.tick().await;
        assert_eq!(log_start(client, topic).await, wanted);
    }
}

#[tokio::test]
async fn retention_bytes_deletes_the_oldest_segments() {
    let target = Target::start(&FAST_RETENTION);
    let configs = [("segment.bytes", MEBIBYTE)];
    let mut client = target.with_configs("by-size", 1, &configs).await;
    for n in 0..8 {
        // Two of these records exceed one segment.
        let sent = produce(&mut client, "by-size", record(600_000, 0)).await;
        assert_eq!(sent, (0, n));
    }
    await_log_start(&mut client, "by-size", 0).await;
    set_config(&mut client, "by-size", "retention.bytes", "2200000").await;
    await_log_start(&mut client, "by-size", 4).await;
    // Fetching a deleted offset returns OFFSET_OUT_OF_RANGE (1).
    let fetched = client.call(&fetch_request("by-size", &[(0, 3)]), 12).await;
    assert_eq!(fetched.unwrap().responses[0].partitions[0].error_code, 1);
    let sent = produce(&mut client, "by-size", record(600_000, 0)).await;
    assert_eq!(sent, (0, 8));
    await_log_start(&mut client, "by-size", 5).await;
}

#[tokio::test]
async fn empty_cleanup_policy_deletes_nothing() {
    let configs = [("segment.bytes", MEBIBYTE), ("retention.bytes", "2200000")];
    let none = ("cleanup.policy", "");
    // Set the policy first on the topic, then on the broker.
    for (broker_policy, topic_policy) in
        [(None, Some(none)), (Some(("log.cleanup.policy", "")), None)]
    {
        let settings: Vec<_> = FAST_RETENTION.into_iter().chain(broker_policy).collect();
        let target = Target::start(&settings);
        let configs: Vec<_> = configs.into_iter().chain(topic_policy).collect();
        let mut client = target.with_configs("by-nothing", 1, &configs).await;
        for n in 0..8 {
            let sent = produce(&mut client, "by-nothing", record(600_000, 0)).await;
            assert_eq!(sent, (0, n));
        }
        await_log_start(&mut client, "by-nothing", 0).await;
        set_config(&mut client, "by-nothing", "cleanup.policy", "delete").await;
        await_log_start(&mut client, "by-nothing", 4).await;
    }
}

/// Creates a topic with four records from eight days ago, each in its own segment.
pub(crate) async fn topic_with_old_records(
    target: &Target,
    topic: &str,
    configs: &[(&str, &str)],
) -> RawClient {
    let eight_days_ago = now_ms() - 8 * 86_400_000;
    let small = [("segment.bytes", MEBIBYTE)];
    let configs: Vec<_> = small.iter().chain(configs).copied().collect();
    let mut client = target.with_configs(topic, 1, &configs).await;
    for n in 0..4 {
        let large = "x".repeat(600_000);
        let batch = keyed(NO_PRODUCER, eight_days_ago, &[("k", Some(&large))]);
        assert_eq!(produce(&mut client, topic, batch).await, (0, n));
    }
    client
}

/// The invalid config may have been meant to retain records, so the broker's defaults must not
/// apply.
#[tokio::test]
async fn invalid_topic_config_after_restart_suspends_retention() {
    if skipped_on_kafka() {
        return;
    }
    let settings = [("log.retention.ms", "604800000")];
    let settings: Vec<_> = FAST_RETENTION.into_iter().chain(settings).collect();
    let target = Target::start(&settings);
    let lag = ("min.compaction.lag.ms", "7200000");
    drop(topic_with_old_records(&target, "lags", &[("cleanup.policy", "compact"), lag]).await);
    target.gateway(|gateway, _| {
        assert!(gateway.stop().unwrap().success());
        let less = "log.cleaner.max.compaction.lag.ms=3600000";
        gateway.options().overrides.push(less.to_owned());
        gateway.restart().unwrap();
    });
    let ready = target.admin("/readyz");
    assert_eq!(ready.status, 200, "{ready:?}");
    assert!(
        ready.body.contains("\nconfigs: lags: conflict topic"),
        "{ready:?}"
    );
    // Another topic loses its records, this one does not.
    let mut client = topic_with_old_records(&target, "plain", &[]).await;
    await_log_start(&mut client, "plain", 4).await;
    await_log_start(&mut client, "lags", 0).await;
    set_config(&mut client, "lags", "min.compaction.lag.ms", "0").await;
    assert!(!target.admin("/readyz").body.contains("configs:"));
    set_config(&mut client, "lags", "cleanup.policy", "delete").await;
    await_log_start(&mut client, "lags", 4).await;
    target.assert_log_clean(&["a stored topic config is invalid"]);
}

#[tokio::test]
async fn first_retention_check_runs_soon_after_a_restart() {
    if skipped_on_kafka() {
        return;
    }
    // The second check is an hour after the first.
    let settings = [
        ("log.initial.task.delay.ms", "100"),
        ("log.retention.check.interval.ms", "3600000"),
    ];
    let target = Target::start(&settings);
    let day = [("retention.ms", "86400000")];
    drop(topic_with_old_records(&target, "old", &day).await);
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "old", 1).await.unwrap();
    await_log_start(&mut client, "old", 4).await;
}

#[tokio::test]
async fn retention_ms_uses_the_largest_timestamp_of_a_segment() {
    let target = Target::start(&FAST_RETENTION);
    let configs = [("segment.bytes", MEBIBYTE)];
    let mut client = target.with_configs("by-time", 1, &configs).await;
    let now = now_ms();
    for (n, age) in (0..).zip([90_000_000, 90_000_000, 0, 90_000_000]) {
        let sent = produce(&mut client, "by-time", record(600_000, now - age)).await;
        assert_eq!(sent, (0, n));
    }
    await_log_start(&mut client, "by-time", 0).await;
    set_config(&mut client, "by-time", "retention.ms", "86400000").await;
    // The old segment after the recent one stays, because retention deletes only a prefix.
    await_log_start(&mut client, "by-time", 2).await;
    set_config(&mut client, "by-time", "retention.ms", "-1").await;
    await_log_start(&mut client, "by-time", 2).await;
    // The last segment is deleted too, and the end offset is kept.
    set_config(&mut client, "by-time", "retention.ms", "1").await;
    await_log_start(&mut client, "by-time", 4).await;
    let sent = produce(&mut client, "by-time", record(10, now)).await;
    assert_eq!(sent, (0, 4));
}

/// Sets `retention.bytes` so low that only the last segment survives, and checks that nothing is
/// deleted yet.
async fn retain_last_segment_only(client: &mut RawClient, topic: &str) {
    set_config(client, topic, "retention.bytes", "1").await;
    await_log_start(client, topic, 0).await;
}

#[tokio::test]
async fn segment_ms_rolls_segments_by_record_timestamp() {
    let target = Target::start(&FAST_RETENTION);
    let mut client = target.with_topic("by-reach", 1).await;
    // The store would track small batches as one unit.
    let nth_batch = |n: i64| record(600_000, 1_000_000 + n * 10_000);
    for n in 0..3 {
        assert_eq!(produce(&mut client, "by-reach", nth_batch(n)).await, (0, n));
    }
    retain_last_segment_only(&mut client, "by-reach").await;
    set_config(&mut client, "by-reach", "segment.ms", "5000").await;
    for n in 3..6 {
        assert_eq!(produce(&mut client, "by-reach", nth_batch(n)).await, (0, n));
    }
    await_log_start(&mut client, "by-reach", 5).await;
}

#[tokio::test]
async fn new_segment_bytes_applies_to_later_appends() {
    let target = Target::start(&FAST_RETENTION);
    let mut client = target.with_topic("by-length", 1).await;
    for n in 0..3 {
        let sent = produce(&mut client, "by-length", record(600_000, 1000)).await;
        assert_eq!(sent, (0, n));
    }
    retain_last_segment_only(&mut client, "by-length").await;
    set_config(&mut client, "by-length", "segment.bytes", MEBIBYTE).await;
    for n in 3..6 {
        let sent = produce(&mut client, "by-length", record(600_000, 1000)).await;
        assert_eq!(sent, (0, n));
    }
    await_log_start(&mut client, "by-length", 5).await;
}

#[tokio::test]
async fn topics_inherit_the_broker_retention_defaults() {
    let settings = [
        ("log.retention.ms", "86400000"),
        ("log.retention.hours", "1000"),
        ("log.segment.bytes", MEBIBYTE),
    ];
    let settings: Vec<_> = FAST_RETENTION.into_iter().chain(settings).collect();
    let target = Target::start(&settings);
    let mut client = target.with_topic("by-broker", 1).await;
    let mut kept = target
        .with_configs("kept", 1, &[("retention.ms", "-1")])
        .await;
    for n in 0..3 {
        let sent = produce(&mut client, "by-broker", record(600_000, 1000)).await;
        assert_eq!(sent, (0, n));
        assert_eq!(produce(&mut kept, "kept", record(10, 1000)).await, (0, n));
    }
    await_log_start(&mut client, "by-broker", 3).await;
    assert_eq!(log_start(&mut kept, "kept").await, 0);
}
