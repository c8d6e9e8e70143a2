//! Store conformance cases for appends: exact bytes, ordering, atomicity and group commit. A `fill`
//! byte seeds a sample batch's content, and so identifies it.

use super::Harness;
use super::fixture::{EPOCH, Fixture, SHARD, append, batch, batch_of, log, main_log};
use crate::store::{AtomicScope, Commit, Op, StoreError};

/// Batches of every size are read back unchanged; one above the store's limit is rejected.
pub async fn sizes(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let max = fixture.store.caps().max_append;
    let mut sent = Vec::new();
    for (fill, size) in (1_u8..).zip([62, 100, 1 << 10, 128 << 10, 1 << 20, max]) {
        let sized = batch_of(3, size, 5, fill);
        let end = fixture.end(main_log());
        fixture.append(main_log(), &sized).await;
        sent.push(sized.stamp(end, EPOCH).to_bytes());
    }
    let end = fixture.end(main_log());
    assert_eq!(end, 18);
    let oversized = batch_of(1, max + 1, 5, 9);
    let rejected = fixture.submit(main_log(), end, &oversized).await;
    assert_eq!(rejected, Err(StoreError::TooLarge { max }));
    let found = fixture.read_all(main_log(), 0).await;
    assert_eq!(super::fixture::bytes_of(&found), sent);
    assert_eq!(fixture.end(main_log()), end);
}

/// An append whose `expect_end` is off by one, in either direction, changes nothing.
pub async fn wrong_end_changes_nothing(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..3).await;
    for wrong in [2, 4] {
        let rejected = fixture.submit(main_log(), wrong, &batch(9)).await;
        assert_eq!(rejected, Err(StoreError::EndMismatch { end: 3 }));
    }
    // The batch's base offset differs from `expect_end`.
    let mut op = append(main_log(), EPOCH, 3, &batch(9));
    if let Op::Append(append) = &mut op {
        append.batch = batch(9).stamp(7, EPOCH);
    }
    let rejected = fixture.store.submit(vec![op]).await;
    assert!(matches!(rejected, Err(StoreError::Unsupported(_))));
    fixture.assert_fills(main_log(), 0, 0..3).await;
}

/// Two appenders under the same epoch: exactly one wins each offset.
pub async fn racing_handles(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let race = |fill: u8| {
        let store = std::sync::Arc::clone(&fixture.store);
        tokio::spawn(async move {
            let mut won = Vec::new();
            while won.len() < 50 {
                let end = store.bounds(main_log()).unwrap().end;
                let op = append(main_log(), EPOCH, end, &batch(fill));
                match store.submit(vec![op]).await {
                    Ok(()) => won.push(end),
                    Err(StoreError::EndMismatch { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            won
        })
    };
    let (a, b) = (race(1), race(2));
    let (a, b) = (a.await.unwrap(), b.await.unwrap());
    let found = fixture.read_all(main_log(), 0).await;
    assert_eq!(found.len(), 100);
    for stored in found {
        let fill = if a.contains(&stored.base_offset) {
            1
        } else {
            2
        };
        assert_eq!(fill == 2, b.contains(&stored.base_offset));
        let expected = batch(fill).stamp(stored.base_offset, EPOCH).to_bytes();
        assert_eq!(stored.bytes, expected);
    }
}

/// A write to three logs changes none of them if one operation is invalid, and otherwise all.
pub async fn groups_are_atomic(harness: &dyn Harness) {
    let fixture = Fixture::open(harness, 1).await;
    let logs = [log(1, 0), log(1, 1), log(1, 2)];
    for id in logs {
        fixture.add(id).await;
    }
    if fixture.store.caps().atomic == AtomicScope::Log {
        let ops = logs.map(|id| append(id, EPOCH, 0, &batch(1)));
        let rejected = fixture.store.submit(ops.to_vec()).await;
        assert!(matches!(rejected, Err(StoreError::Unsupported(_))));
        assert_eq!(logs.map(|id| fixture.end(id)), [0, 0, 0]);
        return;
    }
    for bad in 0..3 {
        let ops = (0..3).map(|n| append(logs[n], EPOCH, i64::from(n == bad), &batch(1)));
        let rejected = fixture.store.submit(ops.collect()).await;
        assert_eq!(rejected, Err(StoreError::EndMismatch { end: 0 }));
    }
    assert_eq!(logs.map(|id| fixture.end(id)), [0, 0, 0]);
    let ops = logs.map(|id| append(id, EPOCH, 0, &batch(1)));
    fixture.store.submit(ops.to_vec()).await.unwrap();
    assert_eq!(logs.map(|id| fixture.end(id)), [1, 1, 1]);
    // Two consecutive appends to the same log in one write.
    let ops = vec![
        append(logs[0], EPOCH, 1, &batch(2)),
        append(logs[0], EPOCH, 2, &batch(3)),
    ];
    fixture.store.submit(ops).await.unwrap();
    fixture.assert_fills(logs[0], 0, 1..4).await;
    if fixture.store.caps().atomic == AtomicScope::Shard {
        assert_write_across_shards_is_rejected(&fixture).await;
    }
}

async fn assert_write_across_shards_is_rejected(fixture: &Fixture<'_>) {
    let other = crate::ids::ShardId(1);
    fixture
        .store
        .open_shard(other, fixture.owner)
        .await
        .unwrap();
    fixture.store.create(log(2, 0), "b", other).await.unwrap();
    fixture.store.acquire(log(2, 0), EPOCH).await.unwrap();
    let ops = vec![
        append(log(1, 0), EPOCH, 3, &batch(1)),
        append(log(2, 0), EPOCH, 0, &batch(1)),
    ];
    let rejected = fixture.store.submit(ops).await;
    assert!(matches!(rejected, Err(StoreError::Unsupported(_))));
    assert_eq!((fixture.end(log(1, 0)), fixture.end(log(2, 0))), (3, 0));
}

/// Pipelined writes commit in the order of submission.
pub async fn pipelined_order(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let other = log(1, 1);
    fixture.add(other).await;
    let mut commits: Vec<Commit> = Vec::new();
    for (end, fill) in (0..).zip(0..200_u8) {
        commits.push(fixture.submit(main_log(), end, &batch(fill)));
        commits.push(fixture.submit(other, end, &batch(fill)));
    }
    for commit in commits {
        commit.await.unwrap();
    }
    fixture.assert_fills(main_log(), 0, 0..200).await;
    fixture.assert_fills(other, 0, 0..200).await;
}

/// If the third of five queued writes fails, so do the later two (`INV-P3`). Other logs continue.
pub async fn failure_fails_what_is_behind(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    let other = log(1, 1);
    fixture.add(other).await;
    let oversized = batch_of(1, fixture.store.caps().max_append + 1, 0, 0);
    let mut commits = Vec::new();
    for end in 0..5 {
        let sent = if end == 2 {
            oversized.clone()
        } else {
            batch(1)
        };
        commits.push(fixture.submit(main_log(), end, &sent));
        commits.push(fixture.submit(other, end, &batch(1)));
    }
    let mut outcomes = Vec::new();
    for commit in commits {
        outcomes.push(commit.await.is_ok());
    }
    let expected = [
        true, true, true, true, false, true, false, true, false, true,
    ];
    assert_eq!(outcomes, expected);
    assert_eq!((fixture.end(main_log()), fixture.end(other)), (2, 5));
    fixture.submit(main_log(), 2, &batch(7)).await.unwrap();
}

/// Dropping a [`Commit`] does not cancel its write.
pub async fn dropped_commit_commits(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    for end in 0..20 {
        drop(fixture.submit(main_log(), end, &batch(3)));
    }
    fixture.submit(main_log(), 20, &batch(3)).await.unwrap();
    assert_eq!(fixture.end(main_log()), 21);
    assert_eq!(fixture.read_all(main_log(), 0).await.len(), 21);
}

/// Concurrent appends to 256 logs need less than one sync per 20 appends.
pub async fn group_commit(harness: &dyn Harness) {
    let fixture = Fixture::open(harness, 1).await;
    for partition in 0..256 {
        fixture
            .store
            .create(log(1, partition), "orders", SHARD)
            .await
            .unwrap();
        fixture
            .store
            .acquire(log(1, partition), EPOCH)
            .await
            .unwrap();
    }
    harness.delay_syncs();
    let Some(before) = harness.syncs() else {
        return;
    };
    for end in 0..8 {
        let commits: Vec<Commit> = (0..256)
            .map(|partition| fixture.submit(log(1, partition), end, &batch(1)))
            .collect();
        for commit in commits {
            commit.await.unwrap();
        }
    }
    let syncs = harness.syncs().unwrap() - before;
    assert!(syncs < 8 * 256 / 20, "{syncs} syncs");
}
