use std::sync::Arc;

use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::ids::{OwnerEpoch, ProducerEpoch, ProducerId, Sequence};
use store_adapter::memory::MemoryStore;
use store_adapter::store::LogStore;

use super::*;
use crate::partition::guard::TxnStart;
use crate::partition::testing::{LOG, SHARD, SeededRng, lead, pieces};
use crate::protocol::admitted::RequestMemory;

fn input(pieces: &[BatchRange], now_ms: i64) -> RetentionInput {
    RetentionInput {
        start: 0,
        upto: pieces.last().map_or(0, |piece| piece.last + 1),
        bytes: pieces.iter().map(|piece| piece.bytes).sum(),
        now_ms,
    }
}

fn new_start(rules: RetentionRules, input: RetentionInput, pieces: &[BatchRange]) -> i64 {
    let mut planner = RetentionPlanner::new(rules, input);
    if pieces.iter().all(|piece| planner.push(piece)) {
        planner.finish()
    } else {
        planner.start()
    }
}

/// Reference model: splits the whole log into segments, then deletes the expired ones.
fn naive(rules: RetentionRules, input: RetentionInput, pieces: &[BatchRange]) -> i64 {
    let mut segments: Vec<Vec<BatchRange>> = Vec::new();
    for piece in pieces {
        let fits = segments.last().is_some_and(|segment| {
            let bytes: u64 = segment.iter().map(|p| p.bytes).sum();
            let time_span = piece.max_timestamp - segment[0].max_timestamp;
            bytes + piece.bytes <= u64::try_from(rules.segment_bytes).unwrap()
                && time_span <= rules.segment_ms
        });
        match segments.last_mut() {
            Some(segment) if fits => segment.push(*piece),
            _ => segments.push(vec![*piece]),
        }
    }
    let mut start = input.start;
    let mut left = i128::from(input.bytes);
    for segment in segments {
        let end = segment.last().unwrap().last + 1;
        let newest = segment.iter().map(|p| p.max_timestamp).max().unwrap();
        let bytes: u64 = segment.iter().map(|p| p.bytes).sum();
        let old = rules.retention_ms >= 0 && input.now_ms - newest > rules.retention_ms;
        let after = left - i128::from(bytes);
        let over = rules.retention_bytes >= 0 && after >= i128::from(rules.retention_bytes);
        if end > input.upto || !(old || over) {
            break;
        }
        start = end;
        left = after;
    }
    start
}

const FOREVER: RetentionRules = RetentionRules {
    retention_ms: -1,
    retention_bytes: -1,
    segment_bytes: 100,
    segment_ms: 1000,
};

#[test]
fn segment_expires_when_its_newest_record_exceeds_retention_ms() {
    let rules = RetentionRules {
        retention_ms: 50,
        ..FOREVER
    };
    let log = pieces(&[(60, 10), (40, 30), (60, 20), (60, 90), (60, 5)]);
    // Segments: 0..20 (newest 30), 20..30 (20), 30..40 (90), 40..50 (5).
    for (now, start) in [(60, 0), (80, 0), (81, 30), (140, 30), (141, 50)] {
        assert_eq!(new_start(rules, input(&log, now), &log), start, "at {now}");
    }
    assert_eq!(new_start(FOREVER, input(&log, i64::MAX), &log), 0);
}

#[test]
fn oldest_segments_are_deleted_down_to_retention_bytes() {
    let log = pieces(&[(100, 0), (100, 0), (100, 0), (50, 0)]);
    for (kept, start) in [(351, 0), (251, 0), (250, 10), (249, 10), (150, 20), (0, 40)] {
        let rules = RetentionRules {
            retention_bytes: kept,
            ..FOREVER
        };
        assert_eq!(new_start(rules, input(&log, 0), &log), start, "{kept}");
    }
}

#[test]
fn nothing_is_deleted_past_the_upper_bound() {
    let log = pieces(&[(100, 0), (100, 0), (100, 0)]);
    let rules = RetentionRules {
        retention_ms: 0,
        ..FOREVER
    };
    for (upto, start) in [(0, 0), (9, 0), (10, 10), (29, 20), (30, 30)] {
        let held = RetentionInput {
            upto,
            ..input(&log, 1)
        };
        assert_eq!(new_start(rules, held, &log), start, "up to {upto}");
    }
}

#[test]
fn segments_roll_on_segment_ms() {
    let rules = RetentionRules {
        retention_ms: 10_000,
        segment_bytes: 1 << 40,
        ..FOREVER
    };
    let log = pieces(&[(1, 0), (1, 1000), (1, 1001), (1, 2001), (1, 2002)]);
    assert_eq!(new_start(rules, input(&log, 11_001), &log), 20);
    assert_eq!(new_start(rules, input(&log, 12_002), &log), 40);
}

/// Merges pieces into parts at random. Also returns the bytes added before the log start offset.
fn parts(pieces: &[BatchRange], rng: &mut SeededRng) -> (Vec<BatchRange>, u64) {
    let mut parts: Vec<BatchRange> = Vec::new();
    for piece in pieces {
        match parts.last_mut() {
            Some(last) if rng.below(2) == 0 => {
                last.last = piece.last;
                last.bytes += piece.bytes;
                last.max_timestamp = last.max_timestamp.max(piece.max_timestamp);
            }
            _ => parts.push(*piece),
        }
    }
    let trimmed_bytes = rng.below(3).unsigned_abs() * 20;
    if let Some(first) = parts.first_mut().filter(|_| trimmed_bytes > 0) {
        first.base -= 5;
        first.bytes += trimmed_bytes;
        first.max_timestamp = first.max_timestamp.max(rng.below(3000));
    }
    (parts, trimmed_bytes)
}

#[test]
fn retention_matches_the_naive_model() {
    let (mut expired, mut kept, mut unexpired) = (0, 0, 0);
    for seed in 0..20_000 {
        let mut rng = SeededRng(seed);
        let count = rng.below(12);
        let log: Vec<(u64, i64)> = (0..count)
            .map(|_| (rng.below(80).unsigned_abs() + 1, rng.below(3000)))
            .collect();
        let log = pieces(&log);
        let or_never = |number: i64| if number % 2 == 0 { number } else { -1 };
        let rules = RetentionRules {
            retention_ms: or_never(rng.below(3000)),
            retention_bytes: or_never(rng.below(500)),
            segment_bytes: rng.below(200) + 1,
            segment_ms: rng.below(3000) + 1,
        };
        let mut held = input(&log, rng.below(6000));
        if rng.below(2) == 0 {
            held.upto = rng.below(held.upto + 1);
        }
        let expected = naive(rules, held, &log);
        assert_eq!(new_start(rules, held, &log), expected, "seed {seed}");
        if let Some(first) = log.first() {
            let (parts, trimmed_bytes) = parts(&log, &mut rng);
            let input = RetentionInput {
                bytes: held.bytes + trimmed_bytes,
                ..held
            };
            let keeps = nothing_expired(rules, input, first.max_timestamp, &parts);
            assert!(!keeps || expected == 0, "seed {seed}");
            kept += i32::from(keeps);
            unexpired += i32::from(expected == 0);
        }
        expired += i32::from(expected > 0);
    }
    assert!(expired > 2000, "{expired}");
    // The fast path must detect most of the cases in which nothing expires.
    assert!(kept > unexpired / 2, "{kept} of {unexpired}");
}

/// Two records with timestamp 0, in a transaction of producer `id` unless it is -1.
fn batch(id: i64) -> Batch {
    let transactional = id >= 0;
    let header = BatchHeader {
        base_offset: 0,
        batch_length: 0,
        leader_epoch: 0,
        magic: 2,
        crc: 0,
        attributes: if transactional { 0x10 } else { 0 },
        last_offset_delta: 1,
        base_timestamp: 0,
        max_timestamp: 0,
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(if transactional { 0 } else { -1 }),
        base_sequence: Sequence(if transactional { 0 } else { -1 }),
        records_count: 2,
    };
    Batch::assemble(header, &[12, 0, 0, 0, 1, 0, 0, 12, 0, 0, 2, 1, 0, 0])
}

#[tokio::test]
async fn retention_advances_the_log_start_up_to_an_open_transaction() {
    let store = Arc::new(MemoryStore::new());
    let owner = OwnerEpoch::single(1);
    store.open_shard(SHARD, owner).await.unwrap();
    store.create(LOG, "t", SHARD).await.unwrap();
    let partition = lead(&store, 1).await;
    let rules = RetentionRules {
        retention_ms: 5,
        retention_bytes: 0,
        segment_bytes: 1,
        ..FOREVER
    };
    assert_eq!(partition.apply_retention(rules, i64::MAX).await, Ok(None));
    for id in [-1, -1, -1, 7, -1] {
        let opening = TxnStart::Unverified;
        let ticket = partition.append_in_txn(&batch(id), opening, RequestMemory::default());
        ticket.outcome().await.unwrap();
    }
    let never = partition.apply_retention(FOREVER, i64::MAX).await;
    assert_eq!(never, Ok(None));
    let by_time = RetentionRules {
        retention_bytes: -1,
        ..rules
    };
    assert_eq!(partition.apply_retention(by_time, 5).await, Ok(None));
    // Six records precede the open transaction.
    assert_eq!(partition.apply_retention(by_time, 6).await, Ok(Some(6)));
    assert_eq!(partition.apply_retention(rules, i64::MAX).await, Ok(None));
    let visible = partition.visible();
    assert_eq!((visible.log_start, visible.last_stable), (6, 6));
    assert_eq!(visible.high_watermark, 10);
}
