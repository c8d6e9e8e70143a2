//! Test cases for reads: offset lookup, size limits, timestamps, and reads concurrent with writes.
//!
//! `batch_of` takes a record count, a size in bytes, a timestamp and a fill byte. Reads take a log,
//! a start offset, a size limit and an exclusive end offset.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::Harness;
use super::fixture::{EPOCH, Fixture, append, batch, batch_of, log, main_log};
use crate::store::{Bounds, ReadParams, StoreError};

/// A read returns the batch containing its offset, nothing at the log end, and an error past it.
pub async fn floor(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    for fill in 0..10 {
        fixture
            .append(main_log(), &batch_of(10, 200, 0, fill))
            .await;
    }
    for from in [0, 1, 9, 10, 15, 55, 99] {
        let found = fixture.read(main_log(), from, 1, i64::MAX).await.unwrap();
        assert_eq!(found.len(), 1);
        let (base, last) = (from / 10 * 10, from / 10 * 10 + 9);
        assert_eq!((found[0].base_offset, found[0].last_offset), (base, last));
    }
    let at_end = fixture.read(main_log(), 100, 1000, i64::MAX).await;
    assert_eq!(at_end, Ok(Vec::new()));
    let out = Err(StoreError::OutOfRange { start: 0, end: 100 });
    assert_eq!(fixture.read(main_log(), 101, 1, i64::MAX).await, out);
    assert_eq!(fixture.read(main_log(), -1, 1, i64::MAX).await, out);
    let unknown = fixture.read(log(9, 9), 0, 1, i64::MAX).await;
    assert_eq!(unknown, Err(StoreError::NotFound));
}

/// `read` returns the first batch even if it exceeds the size limit, and otherwise obeys the limit.
pub async fn small_limit_returns_one_batch(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    for fill in 0..20 {
        fixture
            .append(main_log(), &batch_of(1, 10_000, 0, fill))
            .await;
    }
    for (limit, count) in [
        (0, 1),
        (1, 1),
        (9_999, 1),
        (10_000, 1),
        (25_000, 2),
        (200_000, 20),
    ] {
        let found = fixture.read(main_log(), 0, limit, i64::MAX).await.unwrap();
        assert_eq!(found.len(), count, "{limit}");
    }
}

/// `read_within` applies the size limit even to the first batch.
pub async fn limit_within(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    for fill in 0..4 {
        fixture
            .append(main_log(), &batch_of(1, 10_000, 0, fill))
            .await;
    }
    fixture
        .append(main_log(), &batch_of(1, 200_000, 0, 9))
        .await;
    fixture
        .append(main_log(), &batch_of(1, 10_000, 0, 10))
        .await;
    let (small, large) = (10_000, 200_000);
    for (from, limit, count) in [
        (0, 0, 0),
        (0, small - 1, 0),
        (0, small, 1),
        (0, 3 * small, 3),
        (0, 4 * small + large - 1, 4),
        (0, 4 * small + large, 5),
        (4, large - 1, 0),
        (4, large, 1),
        (4, large + small, 2),
        (5, small, 1),
    ] {
        let store = &fixture.store;
        // A lagging replica may return too few batches, but a retry sees them all.
        if store.caps().reads_lag {
            drop(store.read_within(main_log(), from, limit, i64::MAX).await);
        }
        let found = store.read_within(main_log(), from, limit, i64::MAX).await;
        assert_eq!(found.unwrap().len(), count, "{from} {limit}");
        // `pass_on`, the read path of Fetch, obeys the same limits, whether or not the batches were
        // read recently.
        for (is_hard_limit, min_count) in [(true, 0), (false, 1), (true, 0), (false, 1)] {
            let params = ReadParams {
                from,
                max_bytes: limit,
                upto: i64::MAX,
                within: is_hard_limit,
            };
            let fetched = store.pass_on(main_log(), params).await.unwrap();
            assert_eq!(
                fetched.len(),
                count.max(min_count),
                "{from} {limit} {is_hard_limit}"
            );
            let last = fetched.last().map_or(from, |last| last.last_offset() + 1);
            assert_eq!(last - from, i64::try_from(fetched.len()).unwrap());
        }
    }
    let out = Err(StoreError::OutOfRange { start: 0, end: 6 });
    assert_eq!(
        fixture.store.read_within(main_log(), 7, 1, i64::MAX).await,
        out
    );
}

/// No batch at or after `upto` is returned.
pub async fn upto_hides(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..10).await;
    for upto in 0..=10_i64 {
        let found = fixture.read(main_log(), 0, 1 << 20, upto).await.unwrap();
        assert_eq!(found.len(), usize::try_from(upto).unwrap());
    }
    let at_limit = fixture.read(main_log(), 5, 1 << 20, 5).await;
    assert_eq!(at_limit, Ok(Vec::new()));
}

/// `find_time` returns the first batch, in offset order, with a timestamp at or after the target.
pub async fn times(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let none = fixture.store.find_time(main_log(), 0, 0).await;
    assert_eq!(none, Ok(None));
    let stamps = [50, 10, 70, 20, 70, 90, 30, 60];
    for (fill, stamp) in (0..).zip(stamps) {
        // Large enough that the store does not keep all batches in one unit.
        fixture
            .append(main_log(), &batch_of(1, 40_000, stamp, fill))
            .await;
    }
    for (from, target) in (0..10).flat_map(|from| (0..100).map(move |target| (from, target))) {
        let rest = stamps.iter().enumerate().skip(from);
        let expected = rest.clone().find(|(_, stamp)| **stamp >= target);
        let offset = i64::try_from(from).unwrap();
        let found = fixture
            .store
            .find_time(main_log(), offset, target)
            .await
            .unwrap();
        let found = found.map(|batch| usize::try_from(batch.base_offset).unwrap());
        assert_eq!(found, expected.map(|(at, _)| at), "{target} from {from}");
    }
    fixture.trim(main_log(), 3).await.unwrap();
    for target in 0..100 {
        let expected = stamps[3..].iter().position(|stamp| *stamp >= target);
        let found = fixture
            .store
            .find_time(main_log(), 0, target)
            .await
            .unwrap();
        let found = found.map(|batch| usize::try_from(batch.base_offset).unwrap() - 3);
        assert_eq!(found, expected, "{target}");
    }
}

/// A batch's append time is stored with it and survives reopening.
pub async fn append_time(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..5).await;
    let times = |batches: Vec<crate::store::StoredBatch>| -> Vec<i64> {
        batches.iter().map(|batch| batch.append_ms).collect()
    };
    let expected: Vec<i64> = (0..5).map(|end| 1_000_000 + end).collect();
    assert_eq!(times(fixture.read_all(main_log(), 0).await), expected);
    let fixture = fixture.reopened().await;
    assert_eq!(times(fixture.read_all(main_log(), 0).await), expected);
}

/// During appends, trims and a deletion, a reader sees only whole, committed, contiguous batches.
pub async fn readers_see_committed_prefixes(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let done = Arc::new(AtomicBool::new(false));
    let batches_read = Arc::new(AtomicU64::new(0));
    let store = Arc::clone(&fixture.store);
    let (stop, read_counter) = (Arc::clone(&done), Arc::clone(&batches_read));
    let reader = tokio::spawn(async move {
        let mut next = 0;
        while !stop.load(Ordering::SeqCst) {
            match store.read(main_log(), next, 30_000, i64::MAX).await {
                Ok(batches) => {
                    let end = store
                        .bounds(main_log())
                        .map_or(i64::MAX, |bounds| bounds.end);
                    for stored in batches {
                        assert_eq!(stored.base_offset, next);
                        let fill = u8::try_from(next % 251).unwrap();
                        let sent = batch_of(1, 5000, 0, fill).stamp(next, EPOCH);
                        assert_eq!(stored.bytes, sent.to_bytes());
                        assert!(stored.last_offset < end);
                        next += 1;
                        read_counter.fetch_add(1, Ordering::SeqCst);
                    }
                }
                Err(StoreError::OutOfRange { start, .. }) => next = next.max(start),
                // The test deletes the topic at the end.
                Err(StoreError::NotFound) => break,
                Err(error) => panic!("{error}"),
            }
            tokio::task::yield_now().await;
        }
    });
    for end in 0..600_i64 {
        let fill = u8::try_from(end % 251).unwrap();
        let sent = batch_of(1, 5000, 0, fill);
        fixture.submit(main_log(), end, &sent).await.unwrap();
        if end % 100 == 99 {
            fixture.trim(main_log(), end - 40).await.unwrap();
        }
    }
    while batches_read.load(Ordering::SeqCst) == 0 && !reader.is_finished() {
        tokio::task::yield_now().await;
    }
    fixture.store.delete(main_log().topic).await.unwrap();
    done.store(true, Ordering::SeqCst);
    reader.await.unwrap();
    assert!(batches_read.load(Ordering::SeqCst) > 0);
}

/// A watcher that checks the bounds and then waits never misses a change of the log end offset.
pub async fn watch_loses_no_wakeup(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let mut watch = fixture.store.watch(main_log()).unwrap();
    let last = i64::from(super::full_or(100_000, 2000));
    let watcher = tokio::spawn(async move {
        loop {
            let Bounds { end, .. } = *watch.borrow_and_update();
            if end == last {
                return;
            }
            watch.changed().await.unwrap();
        }
    });
    let mut commits = Vec::new();
    for end in 0..last {
        let op = append(main_log(), EPOCH, end, &batch(1));
        commits.push(fixture.store.submit(vec![op]));
        if end % 7 == 0 {
            for commit in commits.drain(..) {
                commit.await.unwrap();
            }
        }
    }
    watcher.await.unwrap();
}
