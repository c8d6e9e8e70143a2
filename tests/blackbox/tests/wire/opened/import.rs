//! `mirror --detach` from files in which a crash has interrupted transactions.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{Log, expect, expect_text};
use blackbox::raw::batch::{BatchSpec, Record};
use bytes::{BufMut as _, Bytes};

use super::{Disks, assert_logged, read};

const ONGOING: u8 = 1;
pub(super) const PREPARE_COMMIT: u8 = 2;
const SLOTS: &str = "--partitions __transaction_state=1 --partitions __consumer_offsets=1";

fn string(text: &str) -> Vec<u8> {
    [
        &u16::try_from(text.len()).unwrap().to_be_bytes(),
        text.as_bytes(),
    ]
    .concat()
}

pub(super) fn batch(producer: Option<i64>, key: Vec<u8>, value: Vec<u8>) -> Bytes {
    let spec = BatchSpec {
        producer_id: producer.unwrap_or(-1),
        producer_epoch: producer.map_or(-1, |_| 0),
        attributes: producer.map_or(0, |_| 0x10),
        records: vec![Record {
            key: Some(key.into()),
            value: Some(value.into()),
        }],
        ..BatchSpec::default()
    };
    spec.build()
}

/// The entry of a transaction in partition 0 of `out` and of the offsets topic.
pub(super) fn entry(id: &str, producer: i64, state: u8) -> Bytes {
    let mut value = vec![0, 0];
    value.put_i64(producer);
    value.put_i16(0);
    value.put_i32(60_000);
    value.put_u8(state);
    value.put_i32(2);
    for topic in ["out", "__consumer_offsets"] {
        value.extend(string(topic));
        value.extend([1_i32, 0].map(i32::to_be_bytes).concat());
    }
    value.extend([1_700_000_000_000_i64; 2].map(i64::to_be_bytes).concat());
    batch(None, [vec![0, 0], string(id)].concat(), value)
}

/// A commit for partition 0 of `in`.
fn commit(group: &str, offset: i64, producer: Option<i64>) -> Bytes {
    let key = [vec![0, 1], string(group), string("in"), vec![0; 4]].concat();
    let value = [&[0, 3], &offset.to_be_bytes()[..], &[0xff; 4], &[0; 10]].concat();
    batch(producer, key, value)
}

fn offset(address: &str, group: &str) -> i64 {
    let text = expect(
        0,
        &format!("group describe {group} --format json -b {address}"),
    );
    let rows = serde_json::Deserializer::from_str(&text).into_iter().next();
    let rows: serde_json::Value = rows.unwrap().unwrap();
    rows[0]["currentOffset"]
        .as_i64()
        .unwrap_or_else(|| panic!("{text}"))
}

#[test]
fn an_import_completes_decided_commits_and_stops_at_an_unknown_outcome() {
    let disks = Disks::new();
    disks.segment("a/in-0", 0, &Log::default().records("k=1 k=2 k=3"));
    let out = Log::default()
        .txn(1, "k=decided")
        .txn(2, "k=undecided")
        .records("k=plain");
    disks.segment("a/out-0", 0, &out);
    disks.segment(
        "a/hanging-0",
        0,
        &Log::default().txn(3, "k=unknown").records("k=later"),
    );
    let txns = Log::default()
        .batch(&entry("decided", 1, ONGOING))
        .batch(&entry("undecided", 2, ONGOING))
        .batch(&entry("decided", 1, PREPARE_COMMIT));
    disks.segment("a/__transaction_state-0", 0, &txns);
    let offsets = Log::default()
        .batch(&commit("first", 1, None))
        .batch(&commit("second", 1, Some(2)))
        .marker(2, true)
        .batch(&commit("first", 2, Some(1)))
        .batch(&commit("second", 3, Some(2)));
    disks.segment("a/__consumer_offsets-0", 0, &offsets);
    let it = disks.open(SLOTS);
    assert_logged(&it, &["its commit was decided", "it was not committed"]);
    assert_eq!(read(&it.kafka, "out"), "");
    assert_eq!(offset(&it.kafka, "first"), 1);

    let target = Gateway::start(&disks.path("target"), &GatewayOptions::default()).unwrap();
    let to = &target.address();
    let mirror = format!("mirror --from {} --to {to}", it.kafka);
    expect_text(2, &format!("{mirror} --promote"), &["use --detach"]);
    let unknown = [
        "producer 3 from offset 0 of hanging-0 is unknown",
        "--abort-unknown",
    ];
    expect_text(1, &format!("{mirror} --detach"), &unknown);
    assert_eq!(read(to, "out"), "");
    expect_text(
        0,
        &format!("{mirror} --detach --abort-unknown"),
        &["committed the transaction"],
    );
    expect(0, &format!("{mirror} --detach --abort-unknown"));
    assert_eq!(read(to, "out"), "0=decided,2=plain,");
    assert_eq!(read(to, "hanging"), "1=later,");
    assert_eq!([offset(to, "first"), offset(to, "second")], [2, 1]);

    // With 49 slots missing, no ID counts as unused.
    let partial = disks.open("");
    let describe = format!("txn list --timeout 500 -b {}", partial.kafka);
    expect_text(1, &describe, &["COORDINATOR_NOT_AVAILABLE"]);
    let rescue = Gateway::start(&disks.path("rescue"), &GatewayOptions::default()).unwrap();
    let to = &rescue.address();
    let mirror = format!("mirror --from {} --to {to} --detach", partial.kafka);
    expect(
        0,
        &format!("{mirror} --topics hanging --groups= --abort-unknown"),
    );
    assert_eq!(read(to, "hanging"), "1=later,");
}
