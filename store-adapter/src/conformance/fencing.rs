//! Store conformance cases for fencing. A leader epoch fences the writers of one log. An owner
//! epoch fences the brokers that owned a whole shard, a set of logs, before.

use super::Harness;
use super::fixture::{EPOCH, Fixture, SHARD, append, batch, log, main_log};
use crate::ids::{LeaderEpoch, OwnerEpoch};
use crate::store::{Bounds, LogState, Op, StoreError};

/// Once a higher leader epoch acquires a log, the older epoch's operations are rejected, even after
/// the shard is reopened.
pub async fn zombie_is_fenced(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..3).await;
    let higher = LeaderEpoch(EPOCH.0 + 1);
    let state = fixture.store.acquire(main_log(), higher).await.unwrap();
    let bounds = Bounds { start: 0, end: 3 };
    let last_epoch = Some(EPOCH);
    assert_eq!(state, LogState { bounds, last_epoch });
    let assert_fenced = async |fixture: &Fixture<'_>| {
        let old = fixture.submit(main_log(), 3, &batch(9)).await;
        assert_eq!(old, Err(StoreError::Fenced));
        assert_eq!(fixture.trim(main_log(), 1).await, Err(StoreError::Fenced));
        let again = fixture.store.acquire(main_log(), EPOCH).await;
        assert_eq!(again, Err(StoreError::Fenced));
        assert_eq!(fixture.bounds(main_log()), bounds);
    };
    assert_fenced(&fixture).await;
    let fixture = fixture.reopened().await;
    assert_fenced(&fixture).await;
    let op = append(main_log(), higher, 3, &batch(4));
    fixture.store.submit(vec![op]).await.unwrap();
    assert_eq!(fixture.end(main_log()), 4);
}

/// A lower leader epoch is rejected, an equal one may acquire the log again, and an epoch that has
/// not acquired the log cannot write.
pub async fn epochs_only_grow(harness: &dyn Harness) {
    let fixture = Fixture::open(harness, 1).await;
    fixture
        .store
        .create(main_log(), "orders", SHARD)
        .await
        .unwrap();
    let unacquired = fixture.submit(main_log(), 0, &batch(1)).await;
    assert_eq!(unacquired, Err(StoreError::Fenced));
    let state = fixture
        .store
        .acquire(main_log(), LeaderEpoch(5))
        .await
        .unwrap();
    assert_eq!((state.bounds, state.last_epoch), (Bounds::default(), None));
    let lower = fixture.store.acquire(main_log(), LeaderEpoch(4)).await;
    assert_eq!(lower, Err(StoreError::Fenced));
    let op = |end| append(main_log(), LeaderEpoch(5), end, &batch(1));
    fixture.store.submit(vec![op(0)]).await.unwrap();
    // This write is queued first, so it commits before `acquire` returns.
    let queued = fixture.store.submit(vec![op(1)]);
    let state = fixture
        .store
        .acquire(main_log(), LeaderEpoch(5))
        .await
        .unwrap();
    assert_eq!(state.bounds.end, 2);
    assert_eq!(state.last_epoch, Some(LeaderEpoch(5)));
    queued.await.unwrap();
    let unacquired = append(main_log(), LeaderEpoch(6), 2, &batch(1));
    assert_eq!(
        fixture.store.submit(vec![unacquired]).await,
        Err(StoreError::Fenced)
    );
    let unknown = fixture.store.acquire(log(9, 9), EPOCH).await;
    assert_eq!(unknown, Err(StoreError::NotFound));
}

/// A new owner takes the shard while the old one is alive. The old owner's acknowledged batches are
/// present, and its later writes fail.
pub async fn other_owner_fences(harness: &dyn Harness) {
    let old = Fixture::with_log(harness).await;
    old.fill(main_log(), 0..5).await;
    let new = Fixture::open(harness, 2).await;
    new.assert_fills(main_log(), 0, 0..5).await;
    new.store.acquire(main_log(), LeaderEpoch(2)).await.unwrap();
    let late = old.submit(main_log(), 5, &batch(99)).await;
    let fenced = [StoreError::Fenced, StoreError::Uncertain { fenced: true }];
    assert!(fenced.contains(&late.clone().unwrap_err()), "{late:?}");
    let again = old.submit(main_log(), 5, &batch(99)).await;
    assert_eq!(again, Err(StoreError::Fenced));
    assert_eq!(old.store.bounds(main_log()), None);
    let created = old.store.create(log(1, 1), "orders", SHARD).await;
    assert_eq!(created, Err(StoreError::Fenced));
    let op = append(main_log(), LeaderEpoch(2), 5, &batch(5));
    new.store.submit(vec![op]).await.unwrap();
    assert_eq!(new.end(main_log()), 6);
    assert_eq!(new.read_all(main_log(), 5).await.len(), 1);
    // A third owner finds the second one's batch, not the first one's late write.
    let third = Fixture::open(harness, 3).await;
    assert_eq!(third.end(main_log()), 6);
    let found = third.read_all(main_log(), 5).await;
    assert_eq!(found[0].bytes, batch(5).stamp(5, LeaderEpoch(2)).to_bytes());
}

/// An owner epoch lower than an earlier one cannot open the shard.
pub async fn lower_owner_is_refused(harness: &dyn Harness) {
    let fixture = Fixture::open(harness, 5).await;
    let late = harness.broker();
    // Epochs are ordered by `assignment`, then `instance`. The fixture's is (1, 5).
    let owner = |assignment, instance| OwnerEpoch {
        assignment,
        instance,
    };
    let rejected = late.open_shard(SHARD, owner(1, 4)).await;
    assert_eq!(rejected, Err(StoreError::Fenced));
    let rejected = late.open_shard(SHARD, owner(0, 9)).await;
    assert_eq!(rejected, Err(StoreError::Fenced));
    fixture.add(main_log()).await;
    fixture.fill(main_log(), 0..2).await;
    assert_eq!(fixture.end(main_log()), 2);
    let info = late.open_shard(SHARD, owner(2, 1)).await.unwrap();
    assert_eq!(info.shard, SHARD);
}

/// A missing log, a closed shard and an invalid trim each return their error; `create` is
/// idempotent.
pub async fn names_of_errors(harness: &dyn Harness) {
    let fixture = Fixture::open(harness, 1).await;
    let missing = fixture.submit(main_log(), 0, &batch(1)).await;
    assert_eq!(missing, Err(StoreError::NotFound));
    assert_eq!(fixture.store.bounds(main_log()), None);
    assert!(fixture.store.watch(main_log()).is_none());
    let closed = crate::ids::ShardId(7);
    let created = fixture.store.create(main_log(), "orders", closed).await;
    assert!(matches!(created, Err(StoreError::Offline(_))));
    fixture.add(main_log()).await;
    fixture.fill(main_log(), 0..2).await;
    fixture
        .store
        .create(main_log(), "orders", SHARD)
        .await
        .unwrap();
    assert_eq!(fixture.end(main_log()), 2);
    let list = fixture.store.list().await.unwrap();
    assert_eq!(list.len(), 1);
    assert_eq!((list[0].id, list[0].name.as_str()), (main_log(), "orders"));
    assert_eq!((list[0].shard, list[0].bounds.end), (SHARD, 2));
    assert_eq!(fixture.store.submit(Vec::new()).await, Ok(()));
    let beyond = Op::Trim {
        log: main_log(),
        epoch: EPOCH,
        start: 3,
    };
    let rejected = fixture.store.submit(vec![beyond]).await;
    assert_eq!(rejected, Err(StoreError::OutOfRange { start: 0, end: 2 }));
}
