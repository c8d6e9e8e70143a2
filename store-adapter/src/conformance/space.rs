//! Store conformance cases for trims (advancing the log start offset), deletion, log sizes, and the
//! isolation of shards, the sets of logs that brokers own.
//!
//! `fill(log, values)` appends a one-record batch per value. `assert_fills(log, offset, values)`
//! expects exactly those batches from `offset` on.

use super::Harness;
use super::fixture::{EPOCH, Fixture, SHARD, append, batch, batch_of, log, main_log};
use crate::ids::ShardId;
use crate::store::{BatchRange, Bounds, StoreError};

/// After a trim, reads below the log start offset fail immediately. The start never moves back, and
/// a trim of the whole log keeps its end offset. All of this survives reopening.
pub async fn trim(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..10).await;
    fixture.trim(main_log(), 4).await.unwrap();
    let out = Err(StoreError::OutOfRange { start: 4, end: 10 });
    assert_eq!(fixture.read(main_log(), 3, 1, i64::MAX).await, out);
    fixture.trim(main_log(), 2).await.unwrap();
    assert_eq!(fixture.bounds(main_log()), Bounds { start: 4, end: 10 });
    fixture.assert_fills(main_log(), 4, 4..10).await;
    fixture = fixture.reopened().await;
    assert_eq!(fixture.bounds(main_log()), Bounds { start: 4, end: 10 });
    fixture.assert_fills(main_log(), 4, 4..10).await;
    fixture.trim(main_log(), 10).await.unwrap();
    for _ in 0..2 {
        assert_eq!(fixture.bounds(main_log()), Bounds { start: 10, end: 10 });
        let empty = fixture.read(main_log(), 10, 1, i64::MAX).await;
        assert_eq!(empty, Ok(Vec::new()));
        assert_eq!(fixture.store.find_time(main_log(), 0, 0).await, Ok(None));
        fixture = fixture.reopened().await;
    }
    let state = fixture.store.acquire(main_log(), EPOCH).await.unwrap();
    assert_eq!(state.last_epoch, Some(EPOCH));
    fixture.fill(main_log(), 10..12).await;
    fixture.assert_fills(main_log(), 10, 10..12).await;
}

/// Deleting a topic removes its logs and their data; a recreated log starts empty.
pub async fn delete_and_create_again(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let other_log = log(2, 0);
    fixture.add(log(1, 1)).await;
    fixture.add(other_log).await;
    fixture.fill(main_log(), 0..5).await;
    fixture.fill(other_log, 0..5).await;
    let watch = fixture.store.watch(main_log()).unwrap();
    fixture.store.delete(main_log().topic).await.unwrap();
    fixture.store.delete(main_log().topic).await.unwrap();
    drop(watch);
    let assert_deleted = async |fixture: &Fixture<'_>| {
        let late = fixture.submit(main_log(), 5, &batch(1)).await;
        assert_eq!(late, Err(StoreError::NotFound));
        let read = fixture.read(main_log(), 0, 1, i64::MAX).await;
        assert_eq!(read, Err(StoreError::NotFound));
        assert_eq!(fixture.store.bounds(log(1, 1)), None);
        assert_eq!(fixture.store.list().await.unwrap().len(), 1);
    };
    assert_deleted(&fixture).await;
    let fixture = fixture.reopened().await;
    assert_deleted(&fixture).await;
    fixture.assert_fills(other_log, 0, 0..5).await;
    // Recreate the same ID: no old batch may appear, before or after reopening.
    fixture.add(main_log()).await;
    assert_eq!(fixture.bounds(main_log()), Bounds::default());
    fixture.fill(main_log(), 20..23).await;
    fixture.assert_fills(main_log(), 0, 20..23).await;
    let fixture = fixture.reopened().await;
    fixture.assert_fills(main_log(), 0, 20..23).await;
}

/// Shards are opened and fenced independently of one another.
pub async fn shards_are_apart(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let other = log(2, 0);
    fixture
        .store
        .open_shard(ShardId(1), fixture.owner)
        .await
        .unwrap();
    fixture.store.create(other, "b", ShardId(1)).await.unwrap();
    fixture.store.acquire(other, EPOCH).await.unwrap();
    fixture.fill(main_log(), 0..4).await;
    fixture.fill(other, 0..6).await;
    // A second broker takes over shard 0 only, which holds the main log.
    let new_owner = Fixture::open(harness, 2).await;
    new_owner.assert_fills(main_log(), 0, 0..4).await;
    assert_eq!(new_owner.store.bounds(other), None);
    let late = fixture.submit(main_log(), 4, &batch(1)).await;
    assert!(late.is_err());
    fixture.fill(other, 6..8).await;
    fixture.assert_fills(other, 0, 0..8).await;
    assert_eq!(fixture.store.list().await.unwrap().len(), 1);
    let list = new_owner.store.list().await.unwrap();
    assert_eq!((list.len(), list[0].shard), (1, SHARD));
}

/// The batch ranges that `pieces` lists cover the log contiguously from the requested offset, with
/// the right sizes and timestamps. A trim reduces the log's size.
pub async fn pieces_and_sizes(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    assert_eq!(fixture.store.pieces(main_log(), 0, 1).await, Ok(Vec::new()));
    assert_eq!(size_of(&fixture).await, 0);
    for n in 0..30_i64 {
        // Two records in 30,000 bytes, with timestamp `1000 + n`.
        let batch = batch_of(2, 30_000, 1000 + n, 1);
        fixture.submit(main_log(), 2 * n, &batch).await.unwrap();
    }
    for cycle in 0..2 {
        let size = size_of(&fixture).await;
        assert!((900_000..920_000).contains(&size), "{size}");
        for from in [0, 1, 31, 59] {
            let Listings { all, some, parts } = Listings::of(&fixture, from).await;
            let mut next = from;
            for range in &all {
                assert!(range.base == next && range.last >= range.base, "{range:?}");
                assert_eq!(range.last % 2, 1, "{range:?}");
                assert_eq!(range.max_timestamp, 1000 + range.last / 2);
                next = range.last + 1;
            }
            assert_eq!(next, 60);
            let bytes: u64 = all.iter().map(|range| range.bytes).sum();
            assert!(from > 0 || bytes == size, "{bytes}");
            assert!(all.starts_with(&some) && !some.is_empty(), "{some:?}");
            if let Some(parts) = parts {
                assert_parts(&parts, &all);
            }
        }
        let end = fixture.store.pieces(main_log(), 60, 1).await;
        assert_eq!(end, Ok(Vec::new()));
        assert!(fixture.store.pieces(main_log(), 61, 1).await.is_err());
        if cycle == 0 {
            fixture = fixture.reopened().await;
        }
    }
    fixture.trim(main_log(), 30).await.unwrap();
    let size = size_of(&fixture).await;
    assert!((440_000..520_000).contains(&size), "{size}");
    let out = fixture.store.pieces(main_log(), 29, 1).await;
    assert_eq!(out, Err(StoreError::OutOfRange { start: 30, end: 60 }));
}

/// The ranges of the main log from one offset on.
struct Listings {
    all: Vec<BatchRange>,
    /// The first 100,000 bytes.
    some: Vec<BatchRange>,
    parts: Option<Vec<BatchRange>>,
}

impl Listings {
    /// Starts again if the store regroups its batches meanwhile, as a move to an archive does.
    async fn of(fixture: &Fixture<'_>, from: i64) -> Self {
        let pieces = async |min_bytes| {
            let listed = fixture.store.pieces(main_log(), from, min_bytes);
            listed.await.unwrap()
        };
        for _ in 0..100 {
            let all = pieces(u64::MAX).await;
            let some = pieces(100_000).await;
            let parts = fixture.store.parts(main_log(), from);
            if pieces(u64::MAX).await == all {
                return Self { all, some, parts };
            }
        }
        panic!("the store lists other pieces each time");
    }
}

/// Asserts that the coarser `parts` cover the offsets and bytes of `ranges`. The first part may
/// begin earlier.
fn assert_parts(parts: &[BatchRange], ranges: &[BatchRange]) {
    let ends = |all: &[BatchRange]| (all[0].base, all[all.len() - 1].last);
    assert!(ends(parts).0 <= ends(ranges).0, "{parts:?}");
    assert_eq!(ends(parts).1, ends(ranges).1);
    let follow = |two: &[BatchRange]| two[0].last + 1 == two[1].base;
    assert!(parts.windows(2).all(follow), "{parts:?}");
    for part in parts {
        assert_eq!(part.max_timestamp, 1000 + part.last / 2);
    }
    let bytes = |all: &[BatchRange]| all.iter().map(|range| range.bytes).sum::<u64>();
    assert!(bytes(parts) >= bytes(ranges), "{parts:?}");
}

/// After many writes and trims, the remaining batches stay readable, including from closed files.
pub async fn space_is_given_back(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    let slow = log(3, 0);
    fixture.add(slow).await;
    fixture.fill(slow, 0..3).await;
    for cycle in 0..8_i64 {
        let mut commits = Vec::new();
        for n in 0..40 {
            let end = cycle * 40 + n;
            let fill = u8::try_from(end % 251).unwrap();
            let op = append(main_log(), EPOCH, end, &batch_of(1, 30_000, 0, fill));
            commits.push(fixture.store.submit(vec![op]));
        }
        for commit in commits {
            commit.await.unwrap();
        }
        fixture.trim(main_log(), (cycle * 40).max(1)).await.unwrap();
        if cycle % 3 == 2 {
            fixture = fixture.reopened().await;
        }
        let start = (cycle * 40).max(1);
        let found = fixture.read_all(main_log(), start).await;
        assert_eq!(
            found.len(),
            usize::try_from(cycle * 40 + 40 - start).unwrap()
        );
        for (offset, stored) in (start..).zip(&found) {
            let fill = u8::try_from(offset % 251).unwrap();
            let sent = batch_of(1, 30_000, 0, fill).stamp(offset, EPOCH);
            assert_eq!(stored.bytes, sent.to_bytes());
        }
        fixture.assert_fills(slow, 0, 0..3).await;
    }
}

/// The log's full size: its reported size plus the batch ranges before the offset where that
/// begins.
async fn size_of(fixture: &Fixture<'_>) -> u64 {
    let size = fixture.store.size(main_log()).unwrap();
    let start = fixture.store.bounds(main_log()).unwrap().start;
    let ranges = fixture
        .store
        .pieces(main_log(), start, u64::MAX)
        .await
        .unwrap();
    let before = ranges.iter().filter(|range| range.base < size.from);
    size.bytes + before.map(|range| range.bytes).sum::<u64>()
}
