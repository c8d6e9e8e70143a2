//! Acquisition, acknowledgement and locks.

use super::consumer::{acquired, errors, sent};
use super::{ACCEPT, GAP, Group, LIMIT, LOCK, REJECT, RELEASE, RENEW, WINDOW, call, shared};

#[tokio::test]
async fn only_released_records_are_delivered_again() {
    let target = shared();
    for (name, version) in [("types-1", 1), ("types-2", 2)] {
        let mut group = Group::new(&target, name, &[5]).await;
        let mut a = group.consumer("a").await;
        a.version = version;
        let response = a.poll().await;
        assert_eq!(response.acquisition_lock_timeout_ms, 30_000);
        assert_eq!(acquired(&response), [(0, 4, 1)]);
        assert_eq!(sent(&response), [0, 1, 2, 3, 4]);
        let types = [ACCEPT, RELEASE, REJECT, GAP, ACCEPT];
        assert_eq!(a.acks(&[(0, 4, &types)]).await, 0);
        assert_eq!(group.progress().await.1, 1);
        // Offset 0 is below the start offset.
        for (offset, code) in [(0, 0), (1, 121), (2, 121), (4, 121)] {
            assert_eq!(a.ack(offset, offset, ACCEPT).await, code, "{offset}");
        }
        assert_eq!(a.take(1).await, [(1, 1, 2)]);
        let response = a.fetch(&[(1, 1, &[ACCEPT])]).await;
        assert_eq!(
            (errors(&response), acquired(&response)),
            (vec![(0, 0)], vec![])
        );
        assert_eq!(group.progress().await.1, 0);
        assert_eq!(a.ack(0, 4, ACCEPT).await, 0);
        assert_eq!(a.ack(5, 5, ACCEPT).await, 121);
    }
}

#[tokio::test]
async fn only_record_limit_mode_splits_a_batch() {
    let target = shared();
    let group = Group::new(&target, "modes", &[4; 7]).await;
    let mut a = group.consumer("a").await;
    a.next.max_records = 5;
    assert_eq!(a.take(1).await, [(0, 7, 1)]);
    fill!(a.next; max_records = 12, batch_size = 8);
    assert_eq!(acquired(&a.poll().await), [(8, 15, 1), (16, 19, 1)]);
    let mut a = a.limited(3);
    let response = a.poll().await;
    assert_eq!(acquired(&response), [(20, 22, 1)]);
    assert_eq!(sent(&response), [20, 21, 22, 23]);
    assert_eq!(a.take(1).await, [(23, 25, 1)]);
}

#[tokio::test]
async fn expired_locks_redeliver_until_the_delivery_limit() {
    let target = shared();
    let mut group = Group::new(&target, "expiry", &[2]).await;
    group.set(LOCK, "1000").await;
    group.set(LIMIT, "2").await;
    let (mut a, mut b) = (group.consumer("a").await, group.consumer("b").await);
    assert_eq!(a.poll().await.acquisition_lock_timeout_ms, 1000);
    // Only the expiry ends this wait before the client's timeout.
    b.next.max_wait_ms = 600_000;
    assert_eq!(b.take(2).await, [(0, 1, 2)]);
    group.await_lag(0).await;
    assert_eq!(a.take(0).await, []);
}

#[tokio::test]
async fn redeliveries_shrink_to_one_record_and_end_at_the_limit() {
    let target = shared();
    let group = Group::new(&target, "poison", &[8]).await;
    let mut a = group.consumer("a").await;
    for expected in [
        (0, 7, 1),
        (0, 7, 2),
        (0, 7, 3),
        (0, 3, 4),
        (0, 0, 5),
        (1, 1, 5),
    ] {
        let taken = a.take(1).await;
        assert_eq!(taken, [expected]);
        assert_eq!(a.ack(taken[0].0, taken[0].1, RELEASE).await, 0);
    }
}

#[tokio::test]
async fn renewed_locks_outlast_the_others() {
    let target = shared();
    let mut group = Group::new(&target, "renewal", &[3]).await;
    let (mut a, mut b) = (group.consumer("a").await, group.consumer("b").await);
    group.set(LOCK, "3000").await;
    assert_eq!(a.take(3).await, [(0, 2, 1)]);
    a.flags.renew = true;
    assert_eq!(a.fetch(&[(0, 0, &[RENEW])]).await.error_code, 42);
    fill!(a.next; max_wait_ms = 0, min_bytes = 0, max_bytes = 0, max_records = 0);
    let mut expired = Vec::new();
    for _ in 0..600 {
        assert_eq!(a.ack(0, 0, RENEW).await, 0);
        assert_eq!(errors(&a.fetch(&[(1, 1, &[RENEW])]).await), [(0, 0)]);
        expired = b.take(0).await;
        if !expired.is_empty() {
            break;
        }
    }
    assert_eq!(expired, [(2, 2, 2)]);
    assert_eq!(a.ack(2, 2, RENEW).await, 121);
    assert_eq!(a.ack(2, 2, ACCEPT).await, 121);
    let request = a.ack_request(&[(0, 1, &[RENEW])]);
    assert_eq!(call(&mut a.client, &request, 2, a.flags).await.1, [3000]);
}

#[tokio::test]
async fn a_group_can_disable_renewal() {
    let target = shared();
    let mut group = Group::new(&target, "no-renewal", &[1]).await;
    group.set("share.renew.acknowledge.enable", "false").await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    a.flags.renew = true;
    assert_eq!(a.ack(0, 0, RENEW).await, 121);
    assert_eq!(a.ack(0, 0, ACCEPT).await, 0);
}

#[tokio::test]
async fn a_full_window_redelivers_only_the_offsets_that_it_sends() {
    let target = shared();
    let mut group = Group::new(&target, "window", &[25; 6]).await;
    group.set(WINDOW, "100").await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(100).await, [(0, 99, 1)]);
    assert_eq!(a.ack(50, 99, ACCEPT).await, 0);
    assert_eq!(a.take(0).await, []);
    assert_eq!(a.ack(0, 49, RELEASE).await, 0);
    a.next.max_bytes = 1;
    assert_eq!(a.take(1).await, [(0, 24, 2)]);
    assert_eq!(sent(&a.poll().await), (25..50).collect::<Vec<_>>());
    assert_eq!(a.ack(0, 49, ACCEPT).await, 0);
    assert_eq!(a.take(50).await, [(100, 149, 1)]);
}
