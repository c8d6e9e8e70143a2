use gateway_client::batch_builder::{BatchBuilder, Producer};
use kafka_protocol::messages::fetch_response::PartitionData;
use store_adapter::ids::LeaderEpoch;
use store_adapter::ids::{ProducerEpoch, Sequence};

use super::*;

/// Two records from `offset`, whose sequence number and value are `number`.
fn batch(offset: i64, number: u8) -> Bytes {
    let mut pending = BatchBuilder::default();
    for _ in 0..2 {
        pending.push(0, 77, (None, Some(&[number])), &[]);
    }
    let producer = Producer {
        id: ProducerId(1),
        epoch: ProducerEpoch(0),
        is_transactional: false,
    };
    pending
        .build(producer, Sequence(number.into()))
        .stamp(offset, LeaderEpoch(5))
        .to_bytes()
}

fn fetched(batches: &[Bytes]) -> FetchedPartition {
    FetchedPartition {
        data: PartitionData::default()
            .with_high_watermark(20)
            .with_records(Some(batches.concat().into())),
        topic_id: Uuid::nil(),
        leader_epoch: 5,
        is_throttled: false,
    }
}

fn copy(start: i64, end: i64, delete_retention_ms: Option<i64>) -> PartitionCopy {
    let source_bounds = Bounds {
        start,
        stable: end,
        end,
    };
    PartitionCopy {
        delete_retention_ms,
        source_bounds,
        ..PartitionCopy::new(PartitionId::new("t", 0), Uuid::nil())
    }
}

const EMPTY: TargetLog = TargetLog {
    start: 0,
    end: 0,
    last: None,
    verified_epoch: None,
};

/// A log that ends with `batch(8, 1)`, as it is read from the target.
fn resumed() -> TargetLog {
    TargetLog {
        end: 10,
        last: BatchHeader::read(&batch(8, 1)).ok(),
        ..EMPTY
    }
}

/// First offset, last offset and record count of each batch.
fn batch_ranges(mut import: Import) -> Vec<(i64, i64, i32)> {
    let mut rest = import.take_records();
    let headers = std::iter::from_fn(|| Some(*split(&mut rest).unwrap()?.header()));
    headers
        .map(|it| (it.base_offset, it.last_offset(), it.records_count))
        .collect()
}

#[test]
fn gaps_get_empty_batches_and_copy_stops_at_high_watermark() {
    let far = (1 << 31) + 5;
    let fetch = fetched(&[batch(far, 0), batch(far + 4, 1), batch(far + 6, 2)]);
    let import = copy(far + 1, far + 6, None)
        .plan(EMPTY, (far + 1, fetch), None)
        .unwrap();
    let edge = i64::from(i32::MAX);
    let expected = [
        (0, edge - 1, 0),
        (edge, far - 1, 0),
        (far, far + 1, 2),
        (far + 2, far + 3, 0),
        (far + 4, far + 5, 2),
    ];
    assert_eq!(batch_ranges(import), expected);
}

#[test]
fn divergence_is_checked_at_startup_and_after_leader_change() {
    let mut copy = copy(0, 12, None);
    assert!(matches!(
        copy.next_step(resumed(), 5, false),
        Ok(Step::Fetch(9))
    ));
    let import = copy
        .plan(resumed(), (9, fetched(&[batch(8, 1), batch(10, 2)])), None)
        .unwrap();
    assert!(matches!(
        copy.next_step(import.log, 5, false),
        Ok(Step::Done)
    ));
    assert!(matches!(
        copy.next_step(import.log, 6, false),
        Ok(Step::Fetch(11))
    ));
    assert_eq!(batch_ranges(import), [(10, 11, 2)]);
    for other in [batch(8, 9), batch(9, 1), batch(10, 1)] {
        let error = copy
            .plan(resumed(), (9, fetched(&[other])), None)
            .unwrap_err();
        assert!(error.contains("other records at offset 9"), "{error}");
    }
    let under_old_leader = TargetLog {
        verified_epoch: Some(4),
        ..resumed()
    };
    let import = copy.plan(under_old_leader, (10, fetched(&[batch(10, 2)])), None);
    assert_eq!(batch_ranges(import.unwrap()), []);
}

#[test]
fn truncation_deletion_or_legacy_format_stops_the_copy() {
    assert!(
        copy(0, 9, None)
            .next_step(resumed(), 5, true)
            .unwrap_err()
            .contains("truncated")
    );
    let mut trimmed = copy(14, 20, None);
    trimmed.caught_up_ms = Some(0);
    assert!(
        trimmed
            .next_step(resumed(), 5, false)
            .unwrap_err()
            .contains("offsets 10 to 13")
    );
    assert!(matches!(
        trimmed.next_step(resumed(), 5, true),
        Ok(Step::Fetch(14))
    ));
    let legacy = Bytes::from([&[0; 16][..], &[1]].concat());
    let error = copy(0, 9, None)
        .plan(EMPTY, (0, fetched(&[legacy])), None)
        .unwrap_err();
    assert!(error.contains("format v1"), "{error}");
}

#[test]
fn compacted_gap_is_filled_only_within_delete_retention() {
    let mut copy = copy(0, 20, Some(100));
    copy.caught_up_ms = Some(1_000);
    let mut plan = |batches: &[Bytes], now| copy.plan(resumed(), (9, fetched(batches)), Some(now));
    assert_eq!(
        batch_ranges(plan(&[batch(14, 2)], 1_100).unwrap()),
        [(10, 13, 0), (14, 15, 2)]
    );
    assert!(
        plan(&[batch(14, 2)], 1_101)
            .unwrap_err()
            .contains("tombstones may be lost")
    );
}

#[test]
fn empty_tail_is_filled_only_with_skip_deleted() {
    let mut copy = copy(0, 20, Some(100));
    for _ in 0..10 {
        let import = copy.plan(resumed(), (9, fetched(&[])), None);
        assert_eq!(batch_ranges(import.unwrap()), []);
    }
    let mut tail = |last: FetchedPartition, skips| {
        copy.plan_empty_tail(resumed(), &last, skips)
            .map(batch_ranges)
    };
    let error = tail(fetched(&[]), false).unwrap_err();
    assert!(error.contains("last offsets, 10 to 19"), "{error}");
    assert_eq!(tail(fetched(&[]), true).unwrap(), [(10, 19, 0)]);
    let (mut throttled, mut grown) = (fetched(&[]), fetched(&[]));
    throttled.is_throttled = true;
    grown.data.high_watermark = 21;
    for last in [throttled, grown, fetched(&[batch(18, 2)])] {
        assert_eq!(tail(last, true).unwrap(), []);
    }
}
