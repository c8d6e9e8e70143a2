//! Topic and group names that could collide as paths on the volume.

use std::collections::BTreeSet;
use std::path::Path;

use blackbox::process::repository;
use blackbox::raw::{group, ops};

use crate::kit::{Target, end_offset, plain, produce, skipped_on_kafka};

/// Fails if two paths below `dir` would be one on a file system that ignores case.
fn assert_distinct_without_case(dir: &Path) {
    let mut seen = BTreeSet::new();
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        assert!(
            seen.insert(entry.file_name().to_ascii_lowercase()),
            "{entry:?}"
        );
        if entry.path().is_dir() {
            assert_distinct_without_case(&entry.path());
        }
    }
}

#[tokio::test]
async fn reserved_names_and_case_variants_do_not_collide() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let (long, upper) = ("x".repeat(249), "X".repeat(249));
    let names = [
        "Orders",
        "orders",
        "ORDERS",
        "index",
        "Index",
        "__cluster",
        "__store",
        ".zfs",
        "Gone",
        &long,
        &upper,
    ];
    drop(target.with_topic("gone", 1).await);
    target.gateway(|gateway, _| gateway.command("topic delete gone", "").unwrap());
    for (count, name) in (1..).zip(names) {
        let mut client = target.with_topic(name, 1).await;
        assert_eq!(
            produce(&mut client, name, plain(count)).await,
            (0, 0),
            "{name}"
        );
        let offset = [(0, count.try_into().unwrap())];
        group::commit(&mut client, name, ("", -1), "Orders", &offset)
            .await
            .unwrap();
    }
    // The first shutdown writes the files of partitions.
    target.gateway(|gateway, data| {
        assert!(gateway.stop().unwrap().success());
        assert_distinct_without_case(&data);
        assert!(data.join("Orders/.topic-id.json").exists());
        assert!(
            data.join("__cluster/__consumer_offsets/Orders.json")
                .exists()
        );
        gateway.restart().unwrap();
    });
    let mut client = target.connect().await;
    for (count, name) in (1..).zip(names) {
        assert_eq!(end_offset(&mut client, name).await, count, "{name}");
        let committed = group::committed(&mut client, name, "Orders", 1).await;
        assert_eq!(committed.unwrap(), [count], "{name}");
    }
    target.assert_log_clean(&[]);
}

#[tokio::test]
async fn internal_topics_cannot_be_created_but_an_existing_one_is_served() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("old", 1).await;
    let internal = [
        ("__cluster_metadata", 42),
        ("__consumer_offsets", 17),
        ("__share_group_state", 17),
        ("__transaction_state", 17),
    ];
    for (name, code) in internal {
        for validate_only in [true, false] {
            let create = request!(CreateTopicsRequest: validate_only = validate_only,
                topics[name = ops::topic_name(name), num_partitions = 1, replication_factor = 1]);
            let response = client.call(&create, 7).await.unwrap();
            assert_eq!(response.topics[0].error_code, code, "{name}");
        }
        let auto_create = request!(MetadataRequest: allow_auto_topic_creation = true,
            topics?[name = Some(ops::topic_name(name))]);
        let response = client.call(&auto_create, 12).await.unwrap();
        assert_eq!(response.topics[0].error_code, 3, "{name}");
    }
    // As an earlier release would have left them. Without a checksum, a file counts as edited.
    target.gateway(|gateway, data| {
        assert!(gateway.stop().unwrap().success());
        for (n, (name, _)) in internal.iter().enumerate() {
            let dir = data.join(name);
            std::fs::create_dir(&dir).unwrap();
            let id = format!("12345678-9abc-4def-8123-456789abcde{n}");
            let file = format!(r#"{{"topicId":"{id}","partitions":1}}"#);
            std::fs::write(dir.join(".topic-id.json"), file).unwrap();
        }
        gateway.restart().unwrap();
    });
    let mut client = target.connect().await;
    for (name, _) in internal {
        assert_eq!(produce(&mut client, name, plain(1)).await, (0, 0), "{name}");
        ops::set_config(&mut client, name, "retention.ms", "-1")
            .await
            .unwrap();
        ops::delete_topic(&mut client, name).await.unwrap();
    }
}

#[tokio::test]
async fn the_manual_names_the_metrics_that_replace_the_offsets_topic() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let mut client = target.with_topic("t", 1).await;
    group::commit(&mut client, "g", ("", -1), "t", &[(0, 0)])
        .await
        .unwrap();
    let page = std::fs::read_to_string(repository().join("docs/differences.md")).unwrap();
    let row = page
        .lines()
        .find(|it| it.contains("read `__consumer_offsets`"));
    let metrics = target.admin("/metrics").body;
    for name in [
        "kafka_consumergroup_lag",
        "kafka_consumergroup_current_offset",
        "fencepost_group_lag_to_lso",
    ] {
        assert!(row.is_some_and(|row| row.contains(name)), "{name}");
        assert!(metrics.contains(&format!("{name}{{")), "{name}");
    }
}
