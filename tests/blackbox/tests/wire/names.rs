//! Topic and group names that could collide as paths on the volume.

use std::collections::BTreeSet;
use std::path::Path;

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
    for name in ["__consumer_offsets", "__transaction_state"] {
        let error = ops::create_topic(&mut client, name, 1, &[])
            .await
            .unwrap_err();
        assert!(error.to_string().contains("17"), "{error}");
    }
    // As an earlier release would have left it. Without a checksum, the file counts as edited.
    target.gateway(|gateway, data| {
        assert!(gateway.stop().unwrap().success());
        let dir = data.join("__consumer_offsets");
        std::fs::create_dir(&dir).unwrap();
        let id = r#"{"topicId":"12345678-9abc-4def-8123-456789abcdef","partitions":1}"#;
        std::fs::write(dir.join(".topic-id.json"), id).unwrap();
        gateway.restart().unwrap();
    });
    let mut client = target.connect().await;
    assert_eq!(
        produce(&mut client, "__consumer_offsets", plain(1)).await,
        (0, 0)
    );
}
