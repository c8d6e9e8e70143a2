use bytes::BytesMut;
use store_adapter::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};

use super::*;
use crate::batch_builder::{BatchBuilder, Producer};

/// A batch of `count` records at `base`, in a transaction of `producer` if there is one.
fn data(base: i64, count: u64, producer: Option<i64>) -> Bytes {
    let mut pending = BatchBuilder::default();
    for number in 0..count {
        pending.push(number, 7, (None, Some(b"v")), &[]);
    }
    let producer = Producer {
        id: ProducerId(producer.unwrap_or(-1)),
        epoch: ProducerEpoch(0),
        is_transactional: producer.is_some(),
    };
    let batch = pending.build(producer, Sequence(0));
    batch.stamp(base, LeaderEpoch(0)).to_bytes()
}

fn marker(base: i64, producer: i64, commit: bool) -> Bytes {
    let marker = EndTxnMarker {
        commit,
        coordinator_epoch: 0,
        txn_seq: None,
    };
    let batch = marker.to_batch(ProducerId(producer), ProducerEpoch(0), 7);
    batch.stamp(base, LeaderEpoch(0)).to_bytes()
}

fn log(batches: &[Bytes]) -> Bytes {
    let mut bytes = BytesMut::new();
    for batch in batches {
        bytes.extend_from_slice(batch);
    }
    bytes.freeze()
}

/// Offsets 0 to 2 and 11 are not transactional. Producer 1 commits 3. Producer 2 aborts 4 and 5,
/// then commits 8. Producer 3 has an open transaction at 10.
fn mixed() -> Bytes {
    log(&[
        data(0, 3, None),
        data(3, 1, Some(1)),
        data(4, 2, Some(2)),
        marker(6, 1, true),
        marker(7, 2, false),
        data(8, 1, Some(2)),
        marker(9, 2, true),
        data(10, 1, Some(3)),
        data(11, 1, None),
    ])
}

fn read_options(shows_all: bool) -> ReadOptions {
    ReadOptions {
        position: 1,
        end_offset: i64::MAX,
        last_stable_offset: 10,
        aborted: vec![(2, 4)],
        shows_all,
    }
}

fn read_all(bytes: Bytes, options: &ReadOptions) -> (Vec<(i64, TxnStatus)>, Result<i64, String>) {
    let mut records = Vec::new();
    let next = read(bytes, options, |one| {
        records.push((one.offset, one.txn_status));
        ControlFlow::Continue(())
    });
    (records, next)
}

#[test]
fn aborted_records_and_markers_are_hidden_by_default() {
    use TxnStatus::{Aborted, Committed, None, Pending};
    let (shown, next) = read_all(mixed(), &read_options(false));
    let expected = [
        (1, None),
        (2, None),
        (3, Committed),
        (8, Committed),
        (10, Pending),
        (11, None),
    ];
    assert_eq!((shown.as_slice(), next), (&expected[..], Ok(12)));
    let (shown, next) = read_all(mixed(), &read_options(true));
    let all = [
        (1, None),
        (2, None),
        (3, Committed),
        (4, Aborted),
        (5, Aborted),
        (6, Committed),
        (7, Aborted),
        (8, Committed),
        (9, Committed),
        (10, Pending),
        (11, None),
    ];
    assert_eq!((shown.as_slice(), next), (&all[..], Ok(12)));
}

#[test]
fn read_stops_and_resumes_inside_a_batch() {
    let mut options = read_options(false);
    (options.position, options.end_offset) = (0, 2);
    let (shown, next) = read_all(mixed(), &options);
    assert_eq!((shown.len(), next), (2, Ok(2)));
    let mut count = 0;
    options.end_offset = i64::MAX;
    let next = read(mixed(), &options, |_| {
        count += 1;
        if count == 2 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    assert_eq!((count, next), (2, Ok(2)));
    options.position = 9;
    let (shown, next) = read_all(mixed(), &options);
    // Batches before the position are not shown.
    assert_eq!((shown[0].0, next), (10, Ok(12)));
}

#[test]
fn truncated_batch_is_skipped_and_corrupt_batch_is_rejected() {
    let whole = mixed();
    let (shown, next) = read_all(whole.slice(..whole.len() - 1), &read_options(false));
    assert_eq!((shown.last().map(|one| one.0), next), (Some(10), Ok(11)));
    let mut corrupt = whole.to_vec();
    let len = corrupt.len();
    corrupt[len - 1] ^= 1;
    let (_, next) = read_all(Bytes::from(corrupt), &read_options(false));
    assert_eq!(next, Err("offset 11: CRC mismatch".to_owned()));
    let mut old = whole.to_vec();
    old[16] = 1;
    let (_, next) = read_all(Bytes::from(old), &read_options(false));
    assert!(next.unwrap_err().contains("message format v1"));
    let mut short = whole.to_vec();
    short[8..12].copy_from_slice(&(-1_i32).to_be_bytes());
    assert!(
        read_all(Bytes::from(short), &read_options(false))
            .1
            .is_err()
    );
}
