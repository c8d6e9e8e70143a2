//! Runs schema validation and the decoder on random mutations of the request corpus.
//!
//! A short run by default. `MUTATIONS=10000000 scripts/test.sh only integration mutations::` is a
//! long one, and `MUTATIONS_SEED` chooses other inputs. The coverage-guided fuzz targets of
//! `tests/fuzz` need a build of their own.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test"
)]

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;

use gateway_formats::samples::Rng;

use crate::harness;

/// Executions of a short run.
const SHORT: u64 = 50_000;
/// Maximum frame length in bytes.
const LEN_MAX: usize = 8192;
/// Boundary values for lengths, counts and versions.
const EDGES: [i64; 14] = [
    0,
    1,
    -1,
    2,
    -2,
    127,
    128,
    255,
    32_767,
    -32_768,
    65_536,
    2_147_483_647,
    -2_147_483_648,
    i64::MAX,
];

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn corpus() -> Vec<Vec<u8>> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus/request");
    let paths = fs::read_dir(root)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Overwrites or inserts `bytes` at `at`.
fn put(frame: &mut Vec<u8>, at: usize, bytes: &[u8], replace: bool) {
    let at = at.min(frame.len());
    let end = if replace {
        frame.len().min(at + bytes.len())
    } else {
        at
    };
    frame.splice(at..end, bytes.iter().copied());
}

fn mutate(frame: &mut Vec<u8>, corpus: &[Vec<u8>], random: &mut Rng) {
    let at = random.below(frame.len() + 1);
    let replace = random.below(3) > 0;
    match random.below(8) {
        0 if at < frame.len() => frame[at] ^= 1 << random.below(8),
        1 if at < frame.len() => frame[at] = random.next().to_le_bytes()[0],
        2 => frame.truncate(at),
        3 | 4 => {
            let edge = EDGES[random.below(EDGES.len())].to_be_bytes();
            let width = [1, 2, 4, 8][random.below(4)];
            put(frame, at, &edge[8 - width..], replace);
        }
        5 => {
            // A varint of any length, which may be too long.
            let mut bytes = vec![0x80 | random.next().to_le_bytes()[0]; random.below(6)];
            bytes.push(random.next().to_le_bytes()[0] & 0x7f);
            put(frame, at, &bytes, replace);
        }
        6 => {
            let other = &corpus[random.below(corpus.len())];
            let from = random.below(other.len());
            let len = random.below((other.len() - from).min(64) + 1);
            put(frame, at, &other[from..from + len], replace);
        }
        _ => {
            let end = frame.len().min(at + random.below(32));
            let piece = frame[at..end].to_vec();
            put(frame, at, &piece, false);
        }
    }
}

#[test]
fn randomly_mutated_frames_do_not_panic() {
    let seed = env_number("MUTATIONS_SEED", 1);
    let count = env_number("MUTATIONS", SHORT);
    println!("MUTATIONS={count} MUTATIONS_SEED={seed}");
    let corpus = corpus();
    let mut random = Rng(seed);
    let mut decoded = 0_u64;
    for execution in 0..count {
        let mut frame = corpus[random.below(corpus.len())].clone();
        for _ in 0..=random.below(4) {
            mutate(&mut frame, &corpus, &mut random);
        }
        frame.truncate(LEN_MAX);
        let run = catch_unwind(AssertUnwindSafe(|| harness::decodes(&frame)));
        match run {
            Ok(accepted) => decoded += u64::from(accepted),
            Err(panic) => {
                println!("execution {execution} of seed {seed}: {frame:02x?}");
                resume_unwind(panic);
            }
        }
    }
    println!("{count} executions, {decoded} of them decoded");
    // If almost every frame failed validation, the decoder would not be exercised.
    assert!(decoded > count / 50, "{decoded} of {count} decoded");
    assert!(decoded < count, "nothing was changed");
}
