//! Checks that `docs/on-volume-format.md` matches the files that the code writes.

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde_json::Value;
use store_adapter::volume::sum::with_checksum;

use super::super::tests::create;
use super::world::{Site, World};
use crate::volume::format::{
    AssignmentFile, ClusterFile, FencesFile, Format, GroupOffsetsFile, HistoryLine, IdBlockFile,
    Manifest, MarkerQueueFile, ProducerSnapshot, Registration, TopicConfigFile, TopicIdFile,
    TopicTombstone, TxnIndexSnapshot, TxnSlotFile, decode, encode,
};

const DOC: &str = include_str!("../../../../../docs/on-volume-format.md");

/// The document's samples, keyed by the word after `json`, each with its section's text.
fn samples() -> BTreeMap<&'static str, (&'static str, &'static str)> {
    let mut samples = BTreeMap::new();
    for section in DOC.split("\n## ").skip(1) {
        for block in section.split("```json ").skip(1) {
            let (name, rest) = block.split_once('\n').unwrap();
            let (sample, _) = rest.split_once("\n```").unwrap();
            assert_eq!(samples.insert(name, (sample, section)), None, "{name}");
        }
    }
    samples
}

/// Every key of the sample at any depth, except in maps whose keys are data.
fn keys(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                found.push(key.clone());
                keys(value, found);
            }
        }
        Value::Array(list) => list.iter().for_each(|value| keys(value, found)),
        _ => {}
    }
}

fn check<T: Format + Debug>(name: &str, sample: &str) {
    let read: T = decode(sample.as_bytes()).unwrap_or_else(|e| panic!("{name}: {e}"));
    assert_eq!(encode(&read).unwrap(), sample.as_bytes(), "{name}");
}

/// Checks that every bit flip and truncation of the stored file is rejected or decodes to the same
/// value. Returns the number of cases.
fn check_corruption<T: Format + Debug + PartialEq>(sample: &str) -> usize {
    let value: T = decode(sample.as_bytes()).unwrap();
    let written = with_checksum(sample.as_bytes());
    assert_eq!(decode::<T>(&written).as_ref(), Ok(&value));
    let same = |bytes: &[u8]| decode::<T>(bytes).is_ok_and(|found| found == value);
    for bit in 0..written.len() * 8 {
        let mut bytes = written.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(same(&bytes) || decode::<T>(&bytes).is_err(), "bit {bit}");
        assert_eq!(
            same(&bytes),
            bit / 8 >= sample.len() && decode::<T>(&bytes).is_ok()
        );
    }
    for len in 0..written.len() {
        let truncated = &written[..len];
        assert_eq!(same(truncated), len >= sample.len(), "{len} bytes");
        assert!(
            same(truncated) || decode::<T>(truncated).is_err(),
            "{len} bytes"
        );
    }
    written.len() * 9
}

/// Corrupts a sample and returns the number of cases.
type CorruptionCheck = fn(&str) -> usize;

#[test]
fn bit_flips_and_truncations_are_rejected_or_harmless() {
    let samples = samples();
    let kinds: [(&str, CorruptionCheck); 15] = [
        ("cluster", check_corruption::<ClusterFile>),
        ("assignment", check_corruption::<AssignmentFile>),
        ("producer-ids", check_corruption::<IdBlockFile>),
        ("group-offsets", check_corruption::<GroupOffsetsFile>),
        ("group-deleted", check_corruption::<GroupOffsetsFile>),
        ("txn-slot", check_corruption::<TxnSlotFile>),
        ("fences", check_corruption::<FencesFile>),
        ("marker-queue", check_corruption::<MarkerQueueFile>),
        ("topic-id", check_corruption::<TopicIdFile>),
        ("topic-id-deleted", check_corruption::<TopicIdFile>),
        ("topic-config", check_corruption::<TopicConfigFile>),
        ("topic-tombstone", check_corruption::<TopicTombstone>),
        ("manifest", check_corruption::<Manifest>),
        ("producer-state", check_corruption::<ProducerSnapshot>),
        ("txn-index", check_corruption::<TxnIndexSnapshot>),
    ];
    let counts = kinds.map(|(name, corrupt)| corrupt(samples[name].0));
    println!("{} flips and cuts", counts.iter().sum::<usize>());
}

fn check_line(name: &str, sample: &str) {
    let (lines, gaps) = HistoryLine::read(sample.as_bytes());
    assert_eq!((lines.len(), gaps), (1, 0), "{name}");
    assert_eq!(lines[0].encode().unwrap(), format!("{sample}\n").as_bytes());
}

/// Checks a sample: its name and its text.
type Check = fn(&str, &str);

#[test]
fn every_sample_matches_the_encoder_output() {
    let mut samples = samples();
    let checks: [(&str, Check); 18] = [
        ("cluster", check::<ClusterFile>),
        ("assignment", check::<AssignmentFile>),
        ("registration", check::<Registration>),
        ("producer-ids", check::<IdBlockFile>),
        ("group-offsets", check::<GroupOffsetsFile>),
        ("group-deleted", check::<GroupOffsetsFile>),
        ("txn-slot", check::<TxnSlotFile>),
        ("fences", check::<FencesFile>),
        ("marker-queue", check::<MarkerQueueFile>),
        ("txn-history", check_line),
        ("topic-id", check::<TopicIdFile>),
        ("topic-id-deleted", check::<TopicIdFile>),
        ("topic-config", check::<TopicConfigFile>),
        ("topic-tombstone", check::<TopicTombstone>),
        ("manifest", check::<Manifest>),
        ("producer-state", check::<ProducerSnapshot>),
        ("txn-index", check::<TxnIndexSnapshot>),
        ("current", |_, _| {}),
    ];
    for (name, check) in checks {
        let (sample, section) = samples.remove(name).expect(name);
        check(name, sample);
        let mut found = Vec::new();
        keys(&serde_json::from_str(sample).unwrap(), &mut found);
        for key in found {
            let documented = section.contains(&format!("`{key}`"));
            assert!(documented, "{name}: `{key}` is not explained");
        }
    }
    assert!(samples.is_empty(), "{:?} are not checked", samples.keys());
}

#[test]
fn running_broker_writes_the_documented_files() {
    let world = World::new(1);
    let site = Site::new(&world);
    let node = site.start(0);
    create(&world, &node, "orders").unwrap();
    let files = site.files();
    let (current, _) = samples()["current"];
    assert_eq!(
        files["__cluster/owners/controller/current.json"],
        with_checksum(current.as_bytes())
    );
    for path in [
        "__cluster/cluster.json",
        "__cluster/assignment.json",
        "__cluster/brokers/kaas-0.json",
        "orders/.config.json",
        "orders/.topic-id.json",
    ] {
        assert!(files.contains_key(path), "{path}");
    }
}
