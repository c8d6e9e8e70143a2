//! Store conformance cases for durability across a clean shutdown, a kill and a power cut. `fill`
//! appends one sample batch per number of a range, and `assert_fills` expects those batches.

use super::Harness;
use super::fixture::{Fixture, batch, log, main_log};
use crate::store::{Bounds, Durability};

/// All data is present after a store is closed and reopened.
pub async fn reopen_after_close(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    let other = log(2, 3);
    fixture.add(other).await;
    for cycle in 0..4_u8 {
        fixture.fill(main_log(), cycle * 10..cycle * 10 + 10).await;
        fixture.fill(other, cycle * 5..cycle * 5 + 5).await;
        fixture = fixture.reopened().await;
        fixture
            .assert_fills(main_log(), 0, 0..cycle * 10 + 10)
            .await;
        fixture.assert_fills(other, 0, 0..cycle * 5 + 5).await;
        assert_eq!(fixture.store.list().await.unwrap().len(), 2);
    }
}

/// Acknowledged batches survive `kill -9` while more writes are in flight.
pub async fn acked_survives_kill(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    for cycle in 0..20_u8 {
        fixture.fill(main_log(), cycle * 5..cycle * 5 + 5).await;
        let end = fixture.end(main_log());
        for n in 0..5 {
            drop(fixture.submit(main_log(), end + n, &batch(200)));
        }
        let Some(next) = fixture.killed().await else {
            return;
        };
        fixture = next;
        let Bounds { start, end: found } = fixture.bounds(main_log());
        assert_eq!(start, 0);
        assert!(
            (end..=end + 5).contains(&found),
            "the log end offset changed from {end} to {found}"
        );
        // Only whole batches, in order; the unacknowledged ones may or may not be present.
        let all = fixture.read_all(main_log(), 0).await;
        assert_eq!(i64::try_from(all.len()).unwrap(), found);
        drop_unacked(&fixture, end).await;
        fixture.assert_fills(main_log(), 0, 0..cycle * 5 + 5).await;
    }
}

/// Verifies the acknowledged batches, and recreates the log with only those if others survived.
async fn drop_unacked(fixture: &Fixture<'_>, acked: i64) {
    let all = fixture.read_all(main_log(), 0).await;
    let keep = usize::try_from(acked).unwrap();
    for (fill, stored) in (0..).zip(&all[..keep]) {
        let sent = batch(fill).stamp(stored.base_offset, super::fixture::EPOCH);
        assert_eq!(stored.bytes, sent.to_bytes());
    }
    if all.len() > keep {
        fixture.store.delete(main_log().topic).await.unwrap();
        fixture.add(main_log()).await;
        fixture
            .fill(main_log(), 0..u8::try_from(acked).unwrap())
            .await;
    }
}

/// Acknowledged batches survive a power cut, whichever unsynced data is lost.
pub async fn acked_survives_power_cut(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    if fixture.store.caps().durability != Durability::Fsync {
        return;
    }
    for cycle in 0..20_u8 {
        fixture.fill(main_log(), cycle * 5..cycle * 5 + 5).await;
        let end = fixture.end(main_log());
        for n in 0..5 {
            drop(fixture.submit(main_log(), end + n, &batch(200)));
        }
        if !harness.power_cut(u64::from(cycle)) {
            return;
        }
        // Reopen with a higher owner epoch, as a restarted broker does.
        fixture = Fixture::open(harness, fixture.owner.instance + 1).await;
        assert!(fixture.end(main_log()) >= end);
        drop_unacked(&fixture, end).await;
        fixture.assert_fills(main_log(), 0, 0..cycle * 5 + 5).await;
    }
}

/// Batches that were visible or acknowledged after a kill and restart survive a later power cut.
pub async fn kill_restart_work_power_cut(harness: &dyn Harness) {
    let mut fixture = Fixture::with_log(harness).await;
    if fixture.store.caps().durability != Durability::Fsync {
        return;
    }
    for seed in 0..20 {
        let end = fixture.end(main_log());
        for n in 0..20 {
            drop(fixture.submit(main_log(), end + n, &batch(1)));
        }
        let Some(next) = fixture.killed().await else {
            return;
        };
        let visible_end = next.end(main_log());
        let before = next.read_all(main_log(), 0).await;
        if seed % 2 == 0 {
            next.submit(main_log(), visible_end, &batch(2))
                .await
                .unwrap();
        }
        let acked = next.end(main_log());
        let instance = next.owner.instance;
        if !harness.power_cut(seed) {
            return;
        }
        fixture = Fixture::open(harness, instance + 1).await;
        assert!(fixture.end(main_log()) >= acked, "seed {seed}");
        let after = fixture.read_all(main_log(), 0).await;
        assert_eq!(after[..before.len()], before, "seed {seed}");
    }
}

/// An acknowledged trim survives a kill.
pub async fn trim_survives_kill(harness: &dyn Harness) {
    let fixture = Fixture::with_log(harness).await;
    fixture.fill(main_log(), 0..10).await;
    fixture.trim(main_log(), 6).await.unwrap();
    let Some(fixture) = fixture.killed().await else {
        return;
    };
    assert_eq!(fixture.bounds(main_log()), Bounds { start: 6, end: 10 });
    fixture.assert_fills(main_log(), 6, 6..10).await;
}
