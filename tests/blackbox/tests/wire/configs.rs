//! AlterConfigs and IncrementalAlterConfigs: a config either takes effect or is rejected.

use blackbox::raw::batch::Record;
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::retry;
use bytes::Bytes;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    alter_configs_request as replace,
};

use crate::kit::{P, Target, differs, now_ms, on_kafka, plain, text};

pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
pub(crate) const APPEND: i8 = 2;
pub(crate) const SUBTRACT: i8 = 3;
pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;

pub(crate) type Entry<'a> = (&'a str, i8, Option<&'a str>);

fn resource(kind: i8, name: &str, entries: &[Entry<'_>]) -> AlterConfigsResource {
    let configs = entries.iter().map(|(key, op, value)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_config_operation(*op)
            .with_value(value.map(text))
    });
    AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(configs.collect())
}

fn codes(response: &IncrementalAlterConfigsResponse) -> Vec<i16> {
    let codes = response.responses.iter().map(|one| {
        assert!(one.error_code != 0 || one.error_message.is_none());
        one.error_code
    });
    codes.collect()
}

pub(crate) async fn alter(
    client: &mut RawClient,
    kind: i8,
    name: &str,
    entries: &[Entry<'_>],
    validate_only: bool,
) -> i16 {
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource(kind, name, entries)])
        .with_validate_only(validate_only);
    codes(&client.call(&request, 1).await.unwrap())[0]
}

async fn set(client: &mut RawClient, topic: &str, key: &str, value: &str) -> i16 {
    alter(client, TOPIC, topic, &[(key, SET, Some(value))], false).await
}

/// Value and source of a topic's config.
async fn describe_config(client: &mut RawClient, topic: &str, key: &str) -> (String, i8) {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configuration_keys(Some(vec![text(key)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = client.call(&request, 4).await.unwrap();
    let config = &response.results[0].configs[0];
    (
        config.value.as_ref().unwrap().to_string(),
        config.config_source,
    )
}

/// Produces until the response has `code`, and returns its log append time. Only Kafka gets
/// retries, because its brokers learn of config changes asynchronously.
pub(crate) async fn expect_produce(
    client: &mut RawClient,
    topic: &str,
    batch: Bytes,
    code: i16,
) -> i64 {
    let send = async || ops::produce(client, topic, 0, batch.clone()).await.unwrap();
    let result = retry(send, |it| !on_kafka() || it.error_code == code).await;
    assert_eq!(result.error_code, code, "{topic}");
    result.log_append_time_ms
}

fn batch_at(timestamp_ms: i64) -> Bytes {
    let mut spec = P(-1, -1, -1, 1).spec();
    spec.timestamp_ms = timestamp_ms;
    spec.build()
}

pub(crate) fn batch_of_size(len: usize) -> Bytes {
    let mut spec = P(-1, -1, -1, 1).spec();
    spec.records = vec![Record::value("x".repeat(len))];
    spec.build()
}

#[tokio::test]
async fn max_message_bytes_changes_at_runtime() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-size", 1).await;
    let key = "max.message.bytes";
    expect_produce(&mut client, "alter-size", batch_of_size(2000), 0).await;
    assert_eq!(set(&mut client, "alter-size", key, "1000").await, 0);
    expect_produce(&mut client, "alter-size", batch_of_size(2000), 10).await;
    expect_produce(&mut client, "alter-size", batch_of_size(500), 0).await;
    assert_eq!(
        describe_config(&mut client, "alter-size", key).await,
        ("1000".to_owned(), 1)
    );
    let gone = [(key, DELETE, None)];
    assert_eq!(
        alter(&mut client, TOPIC, "alter-size", &gone, false).await,
        0
    );
    expect_produce(&mut client, "alter-size", batch_of_size(2000), 0).await;
    assert_eq!(
        describe_config(&mut client, "alter-size", key).await,
        ("1048588".to_owned(), 5)
    );
}

#[tokio::test]
async fn batch_larger_than_a_segment_is_rejected() {
    let target = Target::shared();
    let configs = [
        ("segment.bytes", "1048576"),
        ("max.message.bytes", "3000000"),
    ];
    let mut client = target.with_configs("alter-segment", 1, &configs).await;
    expect_produce(&mut client, "alter-segment", batch_of_size(2_000_000), 18).await;
    expect_produce(&mut client, "alter-segment", batch_of_size(1_000_000), 0).await;
}

#[tokio::test]
async fn timestamp_type_changes_at_runtime() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-clock", 1).await;
    let key = "message.timestamp.type";
    assert_eq!(
        expect_produce(&mut client, "alter-clock", plain(1), 0).await,
        -1
    );
    assert_eq!(
        set(&mut client, "alter-clock", key, "LogAppendTime").await,
        0
    );
    let send = async || expect_produce(&mut client, "alter-clock", plain(1), 0).await;
    let at = retry(send, |at| !on_kafka() || *at >= 0).await;
    assert!((now_ms() - at).abs() < 60_000, "{at}");
}

#[tokio::test]
async fn timestamp_limits_change_at_runtime() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-times", 1).await;
    let (past, future) = (now_ms() - 600_000, now_ms() + 600_000);
    expect_produce(&mut client, "alter-times", batch_at(past), 0).await;
    expect_produce(&mut client, "alter-times", batch_at(future), 0).await;
    let before = "message.timestamp.before.max.ms";
    let after = "message.timestamp.after.max.ms";
    assert_eq!(set(&mut client, "alter-times", before, "60000").await, 0);
    expect_produce(&mut client, "alter-times", batch_at(past), 32).await;
    expect_produce(&mut client, "alter-times", batch_at(future), 0).await;
    assert_eq!(set(&mut client, "alter-times", after, "60000").await, 0);
    expect_produce(&mut client, "alter-times", batch_at(future), 32).await;
    // Use a fresh timestamp: the suite's shared one may be more than a minute old.
    expect_produce(&mut client, "alter-times", batch_at(now_ms()), 0).await;
}

#[tokio::test]
async fn altered_config_survives_a_kill() {
    let target = Target::start(&[]);
    let mut client = target.with_topic("alter-kill", 1).await;
    assert_eq!(
        set(&mut client, "alter-kill", "max.message.bytes", "1000").await,
        0
    );
    target.kill_and_restart();
    let mut client = target.connect().await;
    ops::await_topic(&mut client, "alter-kill", 1)
        .await
        .unwrap();
    expect_produce(&mut client, "alter-kill", batch_of_size(2000), 10).await;
    expect_produce(&mut client, "alter-kill", batch_of_size(500), 0).await;
}

#[tokio::test]
async fn alter_configs_replaces_all_topic_configs() {
    let target = Target::shared();
    let configs = [
        ("max.message.bytes", "1000"),
        ("flush.messages", "9223372036854775807"),
    ];
    let mut client = target.with_configs("replaced", 1, &configs).await;
    for (version, value) in [(0, "2000"), (1, "3000"), (2, "4000")] {
        let config = replace::AlterableConfig::default()
            .with_name(text("max.message.bytes"))
            .with_value(Some(text(value)));
        let resource = replace::AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text("replaced"))
            .with_configs(vec![config]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        let response = client.call(&request, version).await.unwrap();
        let result = &response.responses[0];
        assert_eq!(
            (result.error_code, &result.error_message),
            (0, &None),
            "v{version}"
        );
        await_value(&mut client, "replaced", "max.message.bytes", (value, 1)).await;
        assert_eq!(
            describe_config(&mut client, "replaced", "flush.messages")
                .await
                .1,
            5
        );
    }
}

/// Waits until a config has this value and source. Fencepost must return them on the first attempt.
async fn await_value(client: &mut RawClient, topic: &str, key: &str, wanted: (&str, i8)) {
    let read = async || describe_config(client, topic, key).await;
    let found = retry(read, |it| !on_kafka() || (it.0.as_str(), it.1) == wanted).await;
    assert_eq!((found.0.as_str(), found.1), wanted, "{key}");
}

#[tokio::test]
async fn topic_config_values_are_validated() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-kinds", 1).await;
    for (key, value) in [
        ("cleanup.policy", "delete"),
        ("compression.type", "producer"),
        ("min.insync.replicas", "1"),
        ("retention.ms", "604800000"),
        ("retention.ms", "-1"),
        ("retention.ms", "1000"),
        ("retention.bytes", "1000"),
        ("segment.bytes", "1048576"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0.25"),
        ("cleanup.policy", "compact"),
        ("cleanup.policy", "compact,delete"),
        ("cleanup.policy", ""),
        ("delete.retention.ms", "1000"),
        ("max.compaction.lag.ms", "2000"),
        ("min.compaction.lag.ms", "1000"),
    ] {
        assert_eq!(
            set(&mut client, "alter-kinds", key, value).await,
            0,
            "{key}"
        );
        await_value(&mut client, "alter-kinds", key, (value, 1)).await;
    }
    for (key, value) in [
        ("compression.type", "zstd"),
        ("min.insync.replicas", "2"),
        ("flush.messages", "1"),
        ("flush.ms", "0"),
        ("preallocate", "true"),
        ("leader.replication.throttled.replicas", "0:1,1:1"),
    ] {
        let code = set(&mut client, "alter-kinds", key, value).await;
        assert_eq!(code, 0, "{key}");
        await_value(&mut client, "alter-kinds", key, (value, 1)).await;
    }
    for (key, value) in [
        ("compression.type", "brotli"),
        ("compression.gzip.level", "0"),
        ("compression.zstd.level", "23"),
        ("min.insync.replicas", "0"),
        ("flush.ms", "-1"),
        ("preallocate", "yes"),
        ("leader.replication.throttled.replicas", "one"),
        ("max.message.bytes", "many"),
        ("max.message.bytes", "-1"),
        ("retention.ms", "-2"),
        ("segment.bytes", "1048575"),
        ("segment.ms", "0"),
        ("message.timestamp.type", "createtime"),
        ("cleanup.policy", "sweep"),
        ("delete.retention.ms", "-1"),
        ("max.compaction.lag.ms", "999"),
        ("min.compaction.lag.ms", "-1"),
        ("min.cleanable.dirty.ratio", "1.1"),
        ("no.such.key", "1"),
    ] {
        assert_eq!(
            set(&mut client, "alter-kinds", key, value).await,
            40,
            "{key}"
        );
    }
}

#[tokio::test]
async fn append_and_subtract_apply_only_to_lists() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-lists", 1).await;
    for (key, op, value, code) in [
        ("cleanup.policy", APPEND, "delete", 0),
        ("cleanup.policy", APPEND, "compact", 0),
        ("cleanup.policy", SUBTRACT, "compact,delete", 0),
        ("cleanup.policy", APPEND, "delete", 0),
        ("max.message.bytes", APPEND, "1", 40),
        ("max.message.bytes", SUBTRACT, "1", 40),
        ("no.such.key", APPEND, "1", 40),
    ] {
        let entry = [(key, op, Some(value))];
        let result = alter(&mut client, TOPIC, "alter-lists", &entry, false).await;
        assert_eq!(result, code, "{op} {value} of {key}");
    }
    await_value(&mut client, "alter-lists", "cleanup.policy", ("delete", 1)).await;
}

#[tokio::test]
async fn a_dry_run_changes_nothing() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-dry", 1).await;
    for (value, code) in [("1000", 0), ("many", 40)] {
        let entry = [("max.message.bytes", SET, Some(value))];
        assert_eq!(
            alter(&mut client, TOPIC, "alter-dry", &entry, true).await,
            code
        );
    }
    expect_produce(&mut client, "alter-dry", batch_of_size(2000), 0).await;
    let default = ("1048588".to_owned(), 5);
    assert_eq!(
        describe_config(&mut client, "alter-dry", "max.message.bytes").await,
        default
    );
}

#[tokio::test]
async fn one_invalid_config_rejects_the_whole_resource() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-whole", 1).await;
    let entries = [
        ("max.message.bytes", SET, Some("1000")),
        ("message.timestamp.type", SET, Some("never")),
    ];
    assert_eq!(
        alter(&mut client, TOPIC, "alter-whole", &entries, false).await,
        40
    );
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
        resource(
            TOPIC,
            "alter-none",
            &[("max.message.bytes", SET, Some("1"))],
        ),
        resource(
            TOPIC,
            "alter-whole",
            &[("max.message.bytes", SET, Some("1000000"))],
        ),
    ]);
    for version in 0..=1 {
        let response = client.call(&request, version).await.unwrap();
        assert_eq!(codes(&response), [3, 0], "v{version}");
    }
    await_value(
        &mut client,
        "alter-whole",
        "max.message.bytes",
        ("1000000", 1),
    )
    .await;
}

#[tokio::test]
async fn invalid_alter_requests_are_rejected() {
    let target = Target::shared();
    let mut client = target.with_topic("alter-bad", 1).await;
    let size = |op, value| ("max.message.bytes", op, value);
    let unknown = differs("unknown-config-operation", -1, 42);
    for (kind, name, entries, code) in [
        (
            TOPIC,
            "alter-bad",
            vec![size(SET, Some("1")), size(SET, Some("2"))],
            42,
        ),
        (
            TOPIC,
            "alter-bad",
            vec![size(SET, Some("1")), size(DELETE, None)],
            42,
        ),
        (TOPIC, "alter-bad", vec![size(SET, None)], 42),
        (TOPIC, "alter-bad", vec![size(APPEND, None)], 42),
        (TOPIC, "alter-bad", vec![size(9, Some("1"))], unknown),
        (TOPIC, "alter-bad", vec![], 0),
        (TOPIC, "alter-none", vec![size(SET, Some("1"))], 3),
        (TOPIC, "alter-none", vec![size(SET, Some("many"))], 40),
        (TOPIC, "alter/none", vec![size(SET, Some("1"))], 17),
        (TOPIC, "", vec![size(SET, Some("1"))], 42),
        (0, "x", vec![size(SET, Some("1"))], 42),
        (99, "x", vec![size(SET, Some("1"))], 42),
        (BROKER, "77", vec![("num.partitions", SET, Some("1"))], 42),
        (BROKER, "x", vec![("num.partitions", SET, Some("1"))], 42),
    ] {
        let result = alter(&mut client, kind, name, &entries, false).await;
        assert_eq!(result, code, "type {kind} {name:?} {entries:?}");
    }
    let twice = resource(TOPIC, "alter-bad", &[size(SET, Some("1"))]);
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![twice.clone(), twice]);
    let response = client.call(&request, 1).await.unwrap();
    let mut codes = codes(&response);
    codes.dedup();
    assert_eq!(codes, [42]);
    expect_produce(&mut client, "alter-bad", batch_of_size(2000), 0).await;
}

/// Every topic config that has an effect, and the test that sets it and checks that effect.
const EFFECTS: [(&str, &str); 21] = [
    (
        "cleanup.policy",
        "the_newest_record_of_every_key_keeps_its_offset",
    ),
    ("compression.gzip.level", "levels_take_effect"),
    ("compression.lz4.level", "levels_take_effect"),
    ("compression.type", "batches_are_recompressed"),
    ("compression.zstd.level", "levels_take_effect"),
    (
        "delete.retention.ms",
        "tombstone_is_removed_after_delete_retention_ms",
    ),
    (
        "errors.deadletterqueue.group.enable",
        "a_topic_that_has_not_opted_in_gets_nothing",
    ),
    (
        "local.retention.bytes",
        "topic_configs_decide_what_moves_and_sql_says_so",
    ),
    (
        "local.retention.ms",
        "topic_configs_decide_what_moves_and_sql_says_so",
    ),
    (
        "max.compaction.lag.ms",
        "compaction_respects_lags_and_dirty_ratio",
    ),
    ("max.message.bytes", "max_message_bytes_changes_at_runtime"),
    (
        "message.timestamp.after.max.ms",
        "timestamp_limits_change_at_runtime",
    ),
    (
        "message.timestamp.before.max.ms",
        "timestamp_limits_change_at_runtime",
    ),
    (
        "message.timestamp.type",
        "timestamp_type_changes_at_runtime",
    ),
    (
        "min.cleanable.dirty.ratio",
        "compaction_respects_lags_and_dirty_ratio",
    ),
    (
        "min.compaction.lag.ms",
        "compaction_respects_lags_and_dirty_ratio",
    ),
    (
        "remote.storage.enable",
        "topic_configs_decide_what_moves_and_sql_says_so",
    ),
    (
        "retention.bytes",
        "retention_bytes_deletes_the_oldest_segments",
    ),
    (
        "retention.ms",
        "retention_ms_uses_the_largest_timestamp_of_a_segment",
    ),
    (
        "segment.bytes",
        "new_segment_bytes_applies_to_later_appends",
    ),
    (
        "segment.ms",
        "segment_ms_rolls_segments_by_record_timestamp",
    ),
];

#[test]
fn every_config_that_is_accepted_has_a_test_of_its_effect() {
    let page = include_str!("../../../../docs/protocol.md");
    let (_, table) = page.split_once("These take effect").unwrap();
    let (table, _) = table.split_once("These have no effect").unwrap();
    let accepted: Vec<&str> = table
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect();
    assert_eq!(accepted, EFFECTS.map(|(key, _)| key));
    let sources = [
        include_str!("compaction.rs"),
        include_str!("compression.rs"),
        include_str!("configs.rs"),
        include_str!("retention.rs"),
        include_str!("share/dead_letters.rs"),
        include_str!("../system/servers/archive.rs"),
    ];
    let sources = sources.concat();
    for (key, test) in EFFECTS {
        let (_, body) = sources
            .split_once(&format!("fn {test}("))
            .unwrap_or_else(|| panic!("no test {test}"));
        let body = body.split("\n}").next().unwrap();
        let forms = [format!("\"{key}\""), format!("{key}=")];
        assert!(forms.iter().any(|it| body.contains(it)), "{test} of {key}");
    }
}
