use super::*;
use crate::partition::compaction::samples::{
    Sample, describe, in_txn, marker, plain, sample, stored,
};

/// A filter whose newest offsets are 11 for key `a`, 20 for `b` and 12 for `c`.
fn filter() -> CleanerFilter {
    let mut newest = NewestOffsets::default();
    for (key, offset) in [("a", 5), ("a", 11), ("c", 12), ("b", 20)] {
        newest.insert(key.as_bytes(), offset);
    }
    let aborted = AbortedTxn {
        producer_id: ProducerId(8),
        first_offset: 10,
        last_offset: 30,
        last_stable_offset: None,
    };
    CleanerFilter {
        newest,
        aborted: AbortedIndex::new(&[aborted]),
        needless_markers: BTreeSet::from([40, 41]),
        producers: BTreeMap::from([
            (
                ProducerId(5),
                LastProducerBatch {
                    last_offset: Some(12),
                    epoch: ProducerEpoch(0),
                },
            ),
            (
                ProducerId(6),
                LastProducerBatch {
                    last_offset: None,
                    epoch: ProducerEpoch(0),
                },
            ),
        ]),
        now_ms: 50_000,
        delete_retention_ms: 100,
        ..CleanerFilter::default()
    }
}

fn filtered(filter: &CleanerFilter, batch: &Bytes) -> String {
    match filter.apply(batch) {
        Retained::Whole => "whole".to_owned(),
        Retained::Nothing => "nothing".to_owned(),
        Retained::Batch(batch) => describe(&batch),
    }
}

/// A non-transactional batch of an idempotent producer.
fn from_producer(base: i64, producer: i64, records: &str) -> Bytes {
    sample(Sample {
        base,
        producer: (producer, 0, 0),
        transactional: false,
        records,
    })
}

#[test]
fn filter_keeps_the_expected_records_of_each_batch() {
    let survivors = filter();
    for (what, batch, expected) in [
        ("the newest", plain(11, "a=1 c=2"), "whole"),
        ("keys that were not scanned", plain(30, "x=1 y=2"), "whole"),
        ("an older one", plain(9, "b=1 x=1"), "9..10 10@1001:x=1"),
        (
            "between two that stay",
            plain(10, "x=1 b=2 c=3"),
            "10..12 10@1000:x=1 12@1002:c=3",
        ),
        ("none", plain(5, "a=1 b=1"), "nothing"),
        (
            "twice in a batch",
            plain(10, "a=1 a=2"),
            "10..11 11@1001:a=2",
        ),
        ("without a key", plain(30, "=1 x=1"), "30..31 31@1001:x=1"),
        (
            "a tombstone",
            plain(20, "b"),
            "20..20 until 50100 20@1000:b",
        ),
        ("an older tombstone", plain(19, "b"), "nothing"),
        (
            "a tombstone and a value",
            plain(19, "x=1 b"),
            "19..20 until 50100 19@1000:x=1 20@1001:b",
        ),
        ("of an aborted transaction", in_txn(11, 8, "a=1"), "nothing"),
        ("before it", in_txn(9, 8, "x=1"), "whole"),
        ("behind it", in_txn(31, 8, "x=1"), "whole"),
        ("of another's transaction", in_txn(11, 7, "a=1"), "whole"),
        (
            "the last of a producer",
            from_producer(11, 5, "b=1 b=2"),
            "11..12 p5",
        ),
        ("not its last", from_producer(9, 5, "b=1 b=2"), "nothing"),
        ("a marker that is needed", marker(39, 7, true), "whole"),
        (
            "a marker that is not",
            marker(40, 7, false),
            "40..40 p7 until 50100 40@1000:marker",
        ),
        ("the only thing of a producer", marker(41, 6, true), "whole"),
    ] {
        assert_eq!(filtered(&survivors, &batch), expected, "{what}");
    }
}

#[test]
fn tombstones_and_markers_are_removed_at_the_delete_horizon() {
    let mut survivors = filter();
    let with = |filter: &CleanerFilter, batch: &Bytes| match filter.apply(batch) {
        Retained::Batch(batch) => batch,
        other => panic!("{other:?}"),
    };
    let mixed = with(&survivors, &plain(19, "x=1 b"));
    let marker = with(&survivors, &marker(40, 7, true));
    let empty = with(&survivors, &from_producer(11, 5, "b=1 b=2"));
    for (now_ms, expected) in [
        (50_000, ["whole", "whole"]),
        (50_099, ["whole", "whole"]),
        (50_100, ["19..20 until 50100 19@1000:x=1", "nothing"]),
    ] {
        survivors.now_ms = now_ms;
        assert_eq!(filtered(&survivors, &mixed), expected[0], "{now_ms}");
        assert_eq!(filtered(&survivors, &marker), expected[1], "{now_ms}");
        // A producer's empty last batch has no horizon: it is kept until the producer expires.
        assert_eq!(filtered(&survivors, &empty), "whole");
    }
    assert_eq!(
        survivors.sift_behind_unsifted(&stored(&mixed)),
        Retained::Whole
    );
    survivors.tombstones_stay = true;
    assert_eq!(filtered(&survivors, &plain(19, "x=1 b")), "whole");
    assert_eq!(filtered(&survivors, &mixed), "whole");
    survivors.producers.clear();
    assert_eq!(filtered(&survivors, &empty), "nothing");
    // A marker that is needed again is kept even after its horizon.
    survivors.needless_markers.clear();
    assert_eq!(filtered(&survivors, &marker), "whole");
}

#[test]
fn unreadable_batch_is_kept_unchanged() {
    let survivors = filter();
    let mut compressed = plain(5, "a=1").to_vec();
    // The header claims zstd, but the records are not compressed.
    compressed[22] = 4;
    let header = BatchHeader::read(&compressed).unwrap();
    let compressed = store_adapter::batch::Batch::assemble(header, &compressed[61..]);
    assert_eq!(filtered(&survivors, compressed.bytes()), "whole");
    assert_eq!(filtered(&survivors, &Bytes::from_static(b"short")), "whole");
}

#[test]
fn filtering_is_idempotent() {
    let survivors = filter();
    for batch in [
        plain(9, "b=1 x=1"),
        plain(19, "x=1 b"),
        from_producer(11, 5, "b=1 b=2"),
        marker(40, 7, true),
    ] {
        let Retained::Batch(once) = survivors.apply(&batch) else {
            panic!("nothing changes");
        };
        assert_eq!(survivors.apply(&once), Retained::Whole);
    }
}
