//! Recovery from a shard snapshot, when the partition has no snapshot of its own.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use gateway::Gateway;
use serde_json::{Value, json};
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::{RawClient, ops};

const FIXTURE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/fixtures/shard-snapshot-1/shard-0.json"
);

async fn start(dir: &Path) -> (Gateway, RawClient) {
    let builder = Gateway::builder().free_ports().data_dir(dir);
    let gateway = builder.start().await.unwrap();
    let client = RawClient::connect(&gateway.addresses().kafka)
        .await
        .unwrap();
    (gateway, client)
}

fn batch(base_sequence: i32) -> Bytes {
    let spec = BatchSpec {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence,
        records: vec![Record::value("v")],
        ..BatchSpec::default()
    };
    spec.build()
}

async fn send(client: &mut RawClient, sequence: i32) -> (i16, i64) {
    let sent = ops::produce(client, "t", 0, batch(sequence)).await.unwrap();
    (sent.error_code, sent.base_offset)
}

/// Takes a shard snapshot after three of four batches, edits it, and restarts. Checks that all four
/// are deduplicated, and returns how many were replayed.
async fn replayed_after(edit: impl FnOnce(String) -> String) -> u64 {
    replayed(false, edit).await
}

async fn replayed(wrote_own: bool, edit: impl FnOnce(String) -> String) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let (gateway, mut client) = start(dir.path()).await;
    ops::create_topic(&mut client, "t", 1, &[]).await.unwrap();
    for sequence in 0..4 {
        assert_eq!(send(&mut client, sequence).await, (0, sequence.into()));
        if sequence == 2 {
            gateway.broker().write_shard_snapshots().await;
        }
    }
    gateway.shutdown().await;
    fs::remove_file(dir.path().join("t/0/producer-state.snapshot")).unwrap();
    if !wrote_own {
        let mark = "__cluster/owners/shard-0/w-t%2F0%2Fproducer-state.snapshot";
        fs::remove_file(dir.path().join(mark)).unwrap();
    }
    let path = dir.path().join("__cluster/shard_snapshots/shard-0.json");
    fs::write(&path, edit(fs::read_to_string(&path).unwrap())).unwrap();

    let (gateway, mut client) = start(dir.path()).await;
    let replayed = gateway.broker().topics()[0].partitions[0].unsaved_bytes();
    for sequence in 0..5 {
        assert_eq!(send(&mut client, sequence).await, (0, sequence.into()));
    }
    assert_eq!(send(&mut client, 9).await.0, 45);
    gateway.shutdown().await;
    replayed / batch(0).len() as u64
}

/// Sets a field in both halves of the entry, and drops the checksum.
fn with_field(text: &str, field: &str, value: &Value) -> String {
    let mut file: Value = serde_json::from_str(text).unwrap();
    for half in ["producer_state", "txn_index"] {
        *file
            .pointer_mut(&format!("/partitions/0/{half}/{field}"))
            .unwrap() = value.clone();
    }
    file.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_later_batches_are_replayed() {
    assert_eq!(replayed_after(|text| text).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn format_1_is_read() {
    let replayed = replayed_after(|text| {
        let file: Value = serde_json::from_str(&text).unwrap();
        if std::env::var_os("UPDATE_FIXTURE").is_some() {
            fs::write(FIXTURE, &text).unwrap();
        }
        let mut fixture: Value = serde_json::from_slice(&fs::read(FIXTURE).unwrap()).unwrap();
        // These differ from run to run.
        for field in [
            "txn_index/topic_id",
            "producer_state/topic_id",
            "producer_state/entries/0/last_append_ms",
        ] {
            let at = format!("/partitions/0/{field}");
            *fixture.pointer_mut(&at).unwrap() = file.pointer(&at).unwrap().clone();
        }
        fixture.to_string()
    });
    assert_eq!(replayed.await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_does_not_match_the_log_is_ignored() {
    for (field, value) in [
        ("last_batch/crc", json!(1)),
        ("last_batch", Value::Null),
        ("log_end_offset", json!(5)),
        ("topic_id", json!("12345678-9abc-4def-8123-456789abcdef")),
        ("version", json!(2)),
    ] {
        assert_eq!(
            replayed_after(|text| with_field(&text, field, &value)).await,
            4,
            "{field}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_file_is_ignored() {
    let changed = |text: String| text.replace("\"producer_id\":7", "\"producer_id\":8");
    assert_eq!(replayed_after(changed).await, 4);
    assert_eq!(replayed_after(|_| String::new()).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_does_not_replace_a_lost_snapshot() {
    assert_eq!(replayed(true, |text| text).await, 4);
}
