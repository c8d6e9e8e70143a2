//! A seeded search for damage that a reader cannot tell from records, a gap or an outcome.

use std::collections::{BTreeMap, BTreeSet};

use blackbox::migration::Log;
use blackbox::raw::{RawClient, fetch};
use fastrand::Rng;

use super::{Disks, HIGH_WATERMARKS};

const CORRUPT_MESSAGE: i16 = 2;

/// A batch of one record.
struct Written {
    bytes: Vec<u8>,
    producer: Option<i64>,
    is_marker: bool,
    is_aborted: bool,
}

/// Every transaction ends.
fn history(random: &mut Rng) -> Vec<Written> {
    let mut all: Vec<Written> = Vec::new();
    let mut log = Log::default();
    let mut open: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
    while all.len() < 18 || !open.is_empty() {
        let producer = Some(random.i64(0..3)).filter(|it| *it > 0);
        let ends = all.len() >= 18 || random.u8(..3) == 0;
        let ended = producer.filter(|_| ends).and_then(|it| open.remove(&it));
        let record = format!("k={}", "v".repeat(random.usize(1..80)));
        log = match (producer, &ended) {
            (Some(producer), Some(batches)) => {
                let commit = random.bool();
                for index in batches {
                    all[*index].is_aborted = !commit;
                }
                log.rest().marker(producer, commit)
            }
            (Some(producer), None) => {
                open.entry(producer).or_default().push(all.len());
                log.rest().txn(producer, &record)
            }
            (None, _) => log.rest().records(&record),
        };
        all.push(Written {
            bytes: log.bytes().to_vec(),
            producer,
            is_marker: ended.is_some(),
            is_aborted: false,
        });
    }
    all
}

/// Writes three segments, and damages one. Returns the offsets of that segment.
fn write_damaged(disks: &Disks, seed: i32, all: &[Written], random: &mut Rng) -> [usize; 2] {
    let bases = [0, 6, 12, all.len()];
    let victim = random.usize(..3);
    for (index, offsets) in bases.windows(2).enumerate() {
        let name = format!("a/t-{seed}/{:020}", offsets[0]);
        let batches = &all[offsets[0]..offsets[1]];
        let mut bytes: Vec<u8> = batches.iter().flat_map(|it| it.bytes.clone()).collect();
        disks.write(&format!("{name}.index"), "");
        let start: usize = batches[..random.usize(..6)]
            .iter()
            .map(|it| it.bytes.len())
            .sum();
        // Most faults hit a header.
        let at = start + random.usize(..68);
        match random.u8(..8) {
            _ if index != victim => {}
            0 => continue,
            1 => bytes.truncate(start),
            2 => bytes.truncate(at),
            3 => bytes.iter_mut().skip(at).take(100).for_each(|it| *it = 0),
            4 => bytes[start + random.usize(..17)] ^= 1 << random.u8(..8),
            _ => bytes[at] ^= 1 << random.u8(..8),
        }
        disks.write(&format!("{name}.log"), bytes);
    }
    [bases[victim], bases[victim + 1]]
}

/// Whether a fetch from `from` is served. What it serves must be right.
async fn is_served(
    client: &mut RawClient,
    seed: i32,
    all: &[Written],
    from: usize,
    level: i8,
) -> bool {
    let request = fetch::request("t", &[(seed, from.try_into().unwrap())], 0, 1 << 20);
    let response = client
        .call(&request.with_isolation_level(level), 12)
        .await
        .unwrap();
    let it = &response.responses[0].partitions[0];
    let context = format!("seed {seed}, offset {from}, isolation {level}: {it:?}");
    if it.error_code != 0 {
        assert_eq!(it.error_code, CORRUPT_MESSAGE, "{context}");
        return false;
    }
    let mut records = it.records.as_deref().unwrap_or_default();
    assert!(!records.is_empty(), "{context}");
    let mut aborting = BTreeSet::new();
    for (offset, written) in (0..).zip(all).skip(from) {
        let Some(batch) = records.split_off(..written.bytes.len()) else {
            break;
        };
        // The leader epoch has no checksum, and decides nothing.
        assert!(
            batch[..12] == written.bytes[..12] && batch[16..] == written.bytes[16..],
            "{context}"
        );
        let begun = it.aborted_transactions.iter().flatten().filter(|it| {
            it.first_offset == offset
                || (it.first_offset < offset && offset == i64::try_from(from).unwrap())
        });
        aborting.extend(begun.map(|it| it.producer_id.0));
        let producer = written.producer.unwrap_or(-1);
        if written.is_marker {
            aborting.remove(&producer);
        } else if level == 1 {
            assert_eq!(
                aborting.contains(&producer),
                written.is_aborted,
                "{offset}, {context}"
            );
        }
    }
    assert!(records.is_empty(), "{context}");
    true
}

/// `FENCEPOST_OPEN_SEEDS` is the number of seeds. Each is a partition.
#[tokio::test]
async fn damage_is_reported_or_harmless() {
    let seeds: i32 = std::env::var("FENCEPOST_OPEN_SEEDS").map_or(120, |it| it.parse().unwrap());
    let disks = Disks::new();
    let cases = (0..seeds).map(|seed| {
        let random = &mut Rng::with_seed(seed.try_into().unwrap());
        let all = history(random);
        let damaged = write_damaged(&disks, seed, &all, random);
        (seed, all, damaged)
    });
    let cases: Vec<_> = cases.collect();
    let ends: Vec<_> = cases
        .iter()
        .map(|it| format!("t {} {}", it.0, it.1.len()))
        .collect();
    let ends: Vec<_> = ends.iter().map(String::as_str).collect();
    disks.checkpoint(&format!("a/{HIGH_WATERMARKS}"), &ends);
    let it = disks.open("");
    super::assert_logged(&it, &[]);
    let log = it.log();
    let client = &mut RawClient::connect(&it.kafka).await.unwrap();
    let mut harmless = 0;
    for (seed, all, [first, end]) in cases {
        let mut is_whole = true;
        for from in 0..all.len() {
            let is_there = is_served(client, seed, &all, from, 0).await;
            assert!(
                is_there || (first..end).contains(&from),
                "seed {seed}, offset {from}"
            );
            is_whole &= is_there;
            let is_decided = is_served(client, seed, &all, from, 1).await;
            assert!(is_decided || from < end, "seed {seed}, offset {from}");
        }
        assert_eq!(
            log.contains(&format!("t-{seed}: offsets")),
            !is_whole,
            "seed {seed}"
        );
        harmless += i32::from(is_whole);
    }
    assert!(harmless < seeds / 4, "{harmless}");
}
