//! Retention deletes records past the time or size limit, and no others.

use std::time::Duration;

use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};

use crate::compaction::{NOBODY, keyed, set};
use crate::kit::{P, Target, now_ms, produce, skipped_on_kafka};
use crate::reading::fetch_request;

/// Frequent retention checks. Kafka's first runs after `log.initial.task.delay.ms`.
pub(crate) const SOON: [(&str, &str); 2] = [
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

async fn start(client: &mut RawClient, topic: &str) -> i64 {
    let starts = ops::list_offsets(client, topic, 1, ops::EARLIEST).await;
    starts.unwrap()[0]
}

/// Waits until the log start offset is `wanted`, and checks that it stays there.
pub(crate) async fn begins_at(client: &mut RawClient, topic: &str, wanted: i64) {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..2400 {
        pace.tick().await;
        if start(client, topic).await >= wanted {
            break;
        }
    }
    for _ in 0..10 {
        pace.tick().await;
        assert_eq!(start(client, topic).await, wanted);
    }
}

#[tokio::test]
async fn the_oldest_segments_go_while_the_others_are_enough() {
    let target = Target::start(&SOON);
    let configs = [("segment.bytes", MEBIBYTE)];
    let mut client = target.with_configs("by-size", 1, &configs).await;
    for n in 0..8 {
        // Two of these records exceed one segment.
        let sent = produce(&mut client, "by-size", record(600_000, 0)).await;
        assert_eq!(sent, (0, n));
    }
    begins_at(&mut client, "by-size", 0).await;
    set(&mut client, "by-size", "retention.bytes", "2200000").await;
    begins_at(&mut client, "by-size", 4).await;
    // Fetching a deleted offset returns OFFSET_OUT_OF_RANGE (1).
    let fetched = client.call(&fetch_request("by-size", &[(0, 3)]), 12).await;
    assert_eq!(fetched.unwrap().responses[0].partitions[0].error_code, 1);
    let sent = produce(&mut client, "by-size", record(600_000, 0)).await;
    assert_eq!(sent, (0, 8));
    begins_at(&mut client, "by-size", 5).await;
}

#[tokio::test]
async fn without_a_policy_nothing_goes() {
    let configs = [("segment.bytes", MEBIBYTE), ("retention.bytes", "2200000")];
    let none = ("cleanup.policy", "");
    // Set the policy first on the topic, then on the broker.
    for (of_broker, of_topic) in [(None, Some(none)), (Some(("log.cleanup.policy", "")), None)] {
        let settings: Vec<_> = SOON.into_iter().chain(of_broker).collect();
        let target = Target::start(&settings);
        let configs: Vec<_> = configs.into_iter().chain(of_topic).collect();
        let mut client = target.with_configs("by-nothing", 1, &configs).await;
        for n in 0..8 {
            let sent = produce(&mut client, "by-nothing", record(600_000, 0)).await;
            assert_eq!(sent, (0, n));
        }
        begins_at(&mut client, "by-nothing", 0).await;
        set(&mut client, "by-nothing", "cleanup.policy", "delete").await;
        begins_at(&mut client, "by-nothing", 4).await;
    }
}

/// Creates a topic with four records from eight days ago, each in its own segment.
pub(crate) async fn aged(target: &Target, topic: &str, configs: &[(&str, &str)]) -> RawClient {
    let eight_days_ago = now_ms() - 8 * 86_400_000;
    let small = [("segment.bytes", MEBIBYTE)];
    let configs: Vec<_> = small.iter().chain(configs).copied().collect();
    let mut client = target.with_configs(topic, 1, &configs).await;
    for n in 0..4 {
        let large = "x".repeat(600_000);
        let batch = keyed(NOBODY, eight_days_ago, &[("k", Some(&large))]);
        assert_eq!(produce(&mut client, topic, batch).await, (0, n));
    }
    client
}

/// The invalid config may have been meant to retain records, so the broker's defaults must not
/// apply.
#[tokio::test]
async fn a_topic_whose_configs_do_not_apply_after_a_restart_keeps_its_records() {
    if skipped_on_kafka() {
        return;
    }
    let settings = [("log.retention.ms", "604800000")];
    let settings: Vec<_> = SOON.into_iter().chain(settings).collect();
    let target = Target::start(&settings);
    let lag = ("min.compaction.lag.ms", "7200000");
    drop(aged(&target, "lags", &[("cleanup.policy", "compact"), lag]).await);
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
    let mut client = aged(&target, "plain", &[]).await;
    begins_at(&mut client, "plain", 4).await;
    begins_at(&mut client, "lags", 0).await;
    set(&mut client, "lags", "min.compaction.lag.ms", "0").await;
    assert!(!target.admin("/readyz").body.contains("configs:"));
    set(&mut client, "lags", "cleanup.policy", "delete").await;
    begins_at(&mut client, "lags", 4).await;
    target.log_is_clean(&["a stored topic config is invalid"]);
}

#[tokio::test]
async fn it_is_looked_for_first_soon_after_a_restart() {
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
    drop(aged(&target, "old", &day).await);
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "old", 1).await.unwrap();
    begins_at(&mut client, "old", 4).await;
}

#[tokio::test]
async fn a_segment_goes_by_its_largest_timestamp() {
    let target = Target::start(&SOON);
    let configs = [("segment.bytes", MEBIBYTE)];
    let mut client = target.with_configs("by-time", 1, &configs).await;
    let now = std::time::SystemTime::now();
    let now = now.duration_since(std::time::UNIX_EPOCH).unwrap();
    let now = i64::try_from(now.as_millis()).unwrap();
    for (n, age) in (0..).zip([90_000_000, 90_000_000, 0, 90_000_000]) {
        let sent = produce(&mut client, "by-time", record(600_000, now - age)).await;
        assert_eq!(sent, (0, n));
    }
    begins_at(&mut client, "by-time", 0).await;
    set(&mut client, "by-time", "retention.ms", "86400000").await;
    // The old segment after the recent one stays, because retention deletes only a prefix.
    begins_at(&mut client, "by-time", 2).await;
    set(&mut client, "by-time", "retention.ms", "-1").await;
    begins_at(&mut client, "by-time", 2).await;
    // The last segment is deleted too, and the end offset is kept.
    set(&mut client, "by-time", "retention.ms", "1").await;
    begins_at(&mut client, "by-time", 4).await;
    let sent = produce(&mut client, "by-time", record(10, now)).await;
    assert_eq!(sent, (0, 4));
}

/// Sets `retention.bytes` so low that only the last segment survives, and checks that nothing is
/// deleted yet.
async fn keeps_the_last_segment_only(client: &mut RawClient, topic: &str) {
    set(client, topic, "retention.bytes", "1").await;
    begins_at(client, topic, 0).await;
}

#[tokio::test]
async fn timestamps_that_reach_far_begin_a_segment_once_the_topic_says_so() {
    let target = Target::start(&SOON);
    let mut client = target.with_topic("by-reach", 1).await;
    // The store would track small batches as one unit.
    let late = |n: i64| record(600_000, 1_000_000 + n * 10_000);
    for n in 0..3 {
        assert_eq!(produce(&mut client, "by-reach", late(n)).await, (0, n));
    }
    keeps_the_last_segment_only(&mut client, "by-reach").await;
    set(&mut client, "by-reach", "segment.ms", "5000").await;
    for n in 3..6 {
        assert_eq!(produce(&mut client, "by-reach", late(n)).await, (0, n));
    }
    begins_at(&mut client, "by-reach", 5).await;
}

#[tokio::test]
async fn segments_are_as_large_as_the_topic_says_from_then_on() {
    let target = Target::start(&SOON);
    let mut client = target.with_topic("by-length", 1).await;
    for n in 0..3 {
        let sent = produce(&mut client, "by-length", record(600_000, 1000)).await;
        assert_eq!(sent, (0, n));
    }
    keeps_the_last_segment_only(&mut client, "by-length").await;
    set(&mut client, "by-length", "segment.bytes", MEBIBYTE).await;
    for n in 3..6 {
        let sent = produce(&mut client, "by-length", record(600_000, 1000)).await;
        assert_eq!(sent, (0, n));
    }
    begins_at(&mut client, "by-length", 5).await;
}

#[tokio::test]
async fn the_broker_says_what_holds_for_topics_that_say_nothing() {
    let settings = [
        ("log.retention.ms", "86400000"),
        ("log.retention.hours", "1000"),
        ("log.segment.bytes", MEBIBYTE),
    ];
    let settings: Vec<_> = SOON.into_iter().chain(settings).collect();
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
    begins_at(&mut client, "by-broker", 3).await;
    assert_eq!(start(&mut kept, "kept").await, 0);
}
