//! Dynamic broker configs that supply topic defaults.

mod effects;

use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::retry;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, alter_configs_request,
};

use crate::configs::{
    APPEND, BROKER, DELETE, Entry, SET, SUBTRACT, TOPIC, alter, batch_of_size, expect_produce,
};
use crate::kit::{Target, on_kafka, skipped_on_kafka, text};
use crate::retention::{FAST_RETENTION, MEBIBYTE, await_log_start, topic_with_old_records};

/// Name, value and source of a config's synonyms, the effective one first.
type Synonyms = Vec<(String, String, i8)>;

fn values(expected: &[(&str, &str, i8)]) -> Synonyms {
    let expected = expected.iter();
    expected
        .map(|(name, value, source)| ((*name).to_owned(), (*value).to_owned(), *source))
        .collect()
}

/// Returns an empty list if the resource does not have the config.
async fn describe_synonyms(client: &mut RawClient, kind: i8, name: &str, key: &str) -> Synonyms {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(Some(vec![text(key)]));
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    let response = client.call(&request, 4).await.unwrap();
    let result = &response.results[0];
    assert_eq!(result.error_code, 0, "{:?}", result.error_message);
    let Some(config) = result.configs.first() else {
        return Vec::new();
    };
    assert!(!config.read_only, "{key}");
    let synonyms = config.synonyms.iter().map(|synonym| {
        let value = synonym.value.as_ref().map_or("", |value| value.as_str());
        (synonym.name.to_string(), value.to_owned(), synonym.source)
    });
    let mut synonyms: Synonyms = synonyms.collect();
    // The first synonym is the effective value. Kafka reads the synonyms slightly later than the
    // value, so use the value to stay consistent.
    let value = config.value.as_ref().map_or("", |value| value.as_str());
    (synonyms[0].1, synonyms[0].2) = (value.to_owned(), config.config_source);
    synonyms
}

/// Waits for the expected synonyms. Fencepost must return them on the first attempt.
async fn await_synonyms(
    client: &mut RawClient,
    (kind, name, key): (i8, &str, &str),
    expected: &[(&str, &str, i8)],
) {
    let expected = values(expected);
    let read = async || describe_synonyms(client, kind, name, key).await;
    let found = retry(read, |found| !on_kafka() || *found == expected).await;
    assert_eq!(found, expected, "{key} of {name:?}");
}

async fn broker_name(client: &mut RawClient) -> String {
    let metadata = ops::metadata(client, "none").await.unwrap();
    metadata.brokers[0].node_id.0.to_string()
}

/// Sets a config of one broker, or the cluster default if `broker` is empty.
async fn set(client: &mut RawClient, broker: &str, key: &str, value: &str) {
    let code = alter(client, BROKER, broker, &[(key, SET, Some(value))], false).await;
    assert_eq!(code, 0, "{key}={value} of {broker:?}");
}

async fn unset(client: &mut RawClient, broker: &str, key: &str) {
    let code = alter(client, BROKER, broker, &[(key, DELETE, None)], false).await;
    assert_eq!(code, 0, "{key} of {broker:?}");
}

#[tokio::test]
async fn dynamic_broker_configs_are_validated_like_kafka() {
    let target = Target::start(&[]);
    let mut client = target.connect().await;
    let broker = broker_name(&mut client).await;
    let table: [(Entry<'_>, i16); 20] = [
        (("message.max.bytes", SET, Some("2000")), 0),
        (("message.max.bytes", DELETE, None), 0),
        (("log.retention.bytes", DELETE, None), 0),
        (("log.retention.ms", SET, Some("-1")), 0),
        (("log.cleanup.policy", SET, Some("compact")), 0),
        (("log.cleanup.policy", APPEND, Some("delete")), 0),
        (("log.cleanup.policy", SUBTRACT, Some("compact")), 0),
        (("log.retention.ms", SET, Some("many")), 42),
        (("log.retention.ms", SET, Some("0")), 42),
        (("log.retention.ms", SET, None), 42),
        (("message.max.bytes", SET, Some("-1")), 42),
        (("log.segment.bytes", SET, Some("1000")), 42),
        (("log.cleanup.policy", SET, Some("sweep")), 42),
        (("message.max.bytes", APPEND, Some("1")), 40),
        (("num.partitions", SET, Some("7")), 42),
        (("num.partitions", DELETE, None), 0),
        (("log.retention.hours", SET, Some("7")), 42),
        (("background.threads", SET, Some("11")), 0),
        (("no.such.key", SET, Some("1")), 0),
        (("no.such.key", APPEND, Some("1")), 40),
    ];
    for name in ["", broker.as_str()] {
        let (mut dry, mut done) = (Vec::new(), Vec::new());
        for (entry, _) in table {
            dry.push((
                entry,
                alter(&mut client, BROKER, name, &[entry], true).await,
            ));
            done.push((
                entry,
                alter(&mut client, BROKER, name, &[entry], false).await,
            ));
        }
        assert_eq!(dry, table, "dry run, {name:?}");
        assert_eq!(done, table, "{name:?}");
        let config = (BROKER, name, "log.cleanup.policy");
        let source = if name.is_empty() { 3 } else { 2 };
        let mut found = vec![("log.cleanup.policy", "delete", source)];
        if !name.is_empty() {
            found.push(("log.cleanup.policy", "delete", 3));
            found.push(("log.cleanup.policy", "delete", 5));
        }
        await_synonyms(&mut client, config, &found).await;
        // One rejected entry leaves every config unchanged.
        let entries: [Entry<'_>; 2] = [
            ("log.cleanup.policy", SET, Some("compact")),
            ("num.partitions", SET, Some("7")),
        ];
        let code = alter(&mut client, BROKER, name, &entries, false).await;
        assert_eq!(code, 42);
        await_synonyms(&mut client, config, &found).await;
    }
}

#[tokio::test]
async fn alter_configs_replaces_all_dynamic_broker_configs() {
    let target = Target::start(&[]);
    let mut client = target.connect().await;
    let broker = broker_name(&mut client).await;
    set(&mut client, &broker, "message.max.bytes", "2000").await;
    set(&mut client, &broker, "log.segment.bytes", MEBIBYTE).await;
    let config = alter_configs_request::AlterableConfig::default()
        .with_name(text("message.max.bytes"))
        .with_value(Some(text("3000")));
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(text(&broker))
        .with_configs(vec![config]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let response = client.call(&request, 2).await.unwrap();
    let result = &response.responses[0];
    assert_eq!((result.error_code, &result.error_message), (0, &None));
    let size = [
        ("message.max.bytes", "3000", 2),
        ("message.max.bytes", "1048588", 5),
    ];
    await_synonyms(&mut client, (BROKER, &broker, size[0].0), &size).await;
    let segment = ("log.segment.bytes", "1073741824", 5);
    await_synonyms(&mut client, (BROKER, &broker, segment.0), &[segment]).await;
}

#[tokio::test]
async fn config_synonyms_are_listed_by_precedence() {
    let key = "log.segment.bytes";
    let target = Target::start(&[(key, "4000000")]);
    let own_size = [("segment.bytes", "7000000")];
    let mut client = target.with_configs("own", 1, &own_size).await;
    ops::create_topic(&mut client, "plain", 1, &[])
        .await
        .unwrap();
    let broker = broker_name(&mut client).await;
    set(&mut client, "", key, "5000000").await;
    set(&mut client, &broker, key, "6000000").await;
    let broker_synonyms = [
        (key, "6000000", 2),
        (key, "5000000", 3),
        (key, "4000000", 4),
        (key, "1073741824", 5),
    ];
    await_synonyms(&mut client, (BROKER, &broker, key), &broker_synonyms).await;
    let topic_override = ("segment.bytes", "7000000", 1);
    let topic_synonyms: Vec<_> = std::iter::once(topic_override)
        .chain(broker_synonyms)
        .collect();
    await_synonyms(
        &mut client,
        (TOPIC, "plain", "segment.bytes"),
        &broker_synonyms,
    )
    .await;
    await_synonyms(
        &mut client,
        (TOPIC, "own", "segment.bytes"),
        &topic_synonyms,
    )
    .await;
    await_synonyms(&mut client, (BROKER, "", key), &broker_synonyms[1..2]).await;
    unset(&mut client, &broker, key).await;
    await_synonyms(&mut client, (BROKER, &broker, key), &broker_synonyms[1..]).await;
    await_synonyms(
        &mut client,
        (TOPIC, "plain", "segment.bytes"),
        &broker_synonyms[1..],
    )
    .await;
    unset(&mut client, "", key).await;
    await_synonyms(&mut client, (BROKER, &broker, key), &broker_synonyms[2..]).await;
    await_synonyms(&mut client, (BROKER, "", key), &[]).await;
}

#[tokio::test]
async fn broker_message_max_bytes_changes_at_runtime() {
    let key = "message.max.bytes";
    let target = Target::start(&[]);
    let larger = [("max.message.bytes", "5000")];
    let mut client = target.with_configs("own", 1, &larger).await;
    ops::create_topic(&mut client, "before", 1, &[])
        .await
        .unwrap();
    let broker = broker_name(&mut client).await;
    set(&mut client, "", key, "1000").await;
    expect_produce(&mut client, "before", batch_of_size(2000), 10).await;
    expect_produce(&mut client, "own", batch_of_size(2000), 0).await;
    ops::create_topic(&mut client, "after", 1, &[])
        .await
        .unwrap();
    expect_produce(&mut client, "after", batch_of_size(2000), 10).await;
    set(&mut client, &broker, key, "3000").await;
    expect_produce(&mut client, "before", batch_of_size(2000), 0).await;
    expect_produce(&mut client, "after", batch_of_size(2000), 0).await;
    unset(&mut client, &broker, key).await;
    expect_produce(&mut client, "after", batch_of_size(2000), 10).await;
}

#[tokio::test]
async fn dynamic_retention_applies_to_all_topics_and_survives_a_kill() {
    let key = "log.retention.ms";
    let target = Target::start(&FAST_RETENTION);
    let broker = broker_name(&mut target.connect().await).await;
    let forever = [("retention.ms", "-1")];
    let mut kept = topic_with_old_records(&target, "kept", &forever).await;
    let mut client = topic_with_old_records(&target, "by-default", &[]).await;
    await_log_start(&mut client, "by-default", 0).await;
    // The per-broker value overrides the cluster default.
    set(&mut client, &broker, key, "864000000").await;
    set(&mut client, "", key, "86400000").await;
    await_log_start(&mut client, "by-default", 0).await;
    unset(&mut client, &broker, key).await;
    await_log_start(&mut client, "by-default", 4).await;
    await_log_start(&mut kept, "kept", 0).await;
    target.kill_and_restart();
    let mut client = topic_with_old_records(&target, "later", &[]).await;
    await_log_start(&mut client, "later", 4).await;
    await_log_start(&mut client, "kept", 0).await;
    unset(&mut client, "", key).await;
    let mut client = topic_with_old_records(&target, "last", &[]).await;
    await_log_start(&mut client, "last", 0).await;
}

/// The invalid config may have been meant to retain records, so falling back to defaults is unsafe.
#[tokio::test]
async fn invalid_broker_config_after_restart_suspends_retention() {
    if skipped_on_kafka() {
        return;
    }
    let (min, max) = (
        "log.cleaner.min.compaction.lag.ms",
        "log.cleaner.max.compaction.lag.ms",
    );
    let target = Target::start(&FAST_RETENTION);
    let mut client = target.connect().await;
    set(&mut client, "", min, "7200000").await;
    target.gateway(|gateway, _| {
        assert!(gateway.stop().unwrap().success());
        gateway.options().overrides.push(format!("{max}=3600000"));
        gateway.restart().unwrap();
    });
    let ready = target.admin("/readyz");
    assert_eq!(ready.status, 200, "{ready:?}");
    let expected =
        format!("\nconfigs: conflict topic config setting {min} (7200000) > {max} (3600000)");
    assert!(ready.body.contains(&expected), "{ready:?}");
    let day = [("retention.ms", "86400000")];
    let mut client = topic_with_old_records(&target, "kept", &day).await;
    await_log_start(&mut client, "kept", 0).await;
    unset(&mut client, "", min).await;
    assert!(!target.admin("/readyz").body.contains("configs:"));
    await_log_start(&mut client, "kept", 4).await;
    target.assert_log_clean(&["a stored broker config is invalid"]);
}
