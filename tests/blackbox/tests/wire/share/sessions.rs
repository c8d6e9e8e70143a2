//! Share sessions, and the errors of ShareFetch and ShareAcknowledge.

use std::collections::BTreeSet;
use std::time::Duration;

use blackbox::raw::ops;
use blackbox::wallclock::wait_briefly;
use kafka_protocol::messages::ShareFetchRequest;
use uuid::Uuid;

use super::consumer::{Ack, acquired, errors, partitions};
use super::{ACCEPT, Group, RELEASE, RENEW, RESET, n, shared, start};
use crate::kit::differs;

#[tokio::test]
async fn session_errors_are_top_level_and_keep_the_epoch() {
    let target = shared();
    let group = Group::new(&target, "session-errors", &[]).await;
    for version in [1, 2] {
        let mut a = group.consumer("a").await;
        a.version = version;
        let open = a.next.clone();
        let at = |epoch| open.clone().with_share_session_epoch(epoch);
        assert_eq!(a.acks(&[]).await, 123);
        assert_eq!(a.fetch(&[(0, 0, &[ACCEPT])]).await.error_code, 42);
        assert_eq!(a.take(0).await, []);
        for (request, code) in [
            (at(1).with_group_id(None), 42),
            (at(1).with_member_id(None), 42),
            (at(1).with_member_id(n("")), 42),
            (at(1).with_member_id(n(&"x".repeat(37))), 42),
            (at(1).with_member_id(n("b")), 122),
            (at(-1).with_member_id(n("b")), 122),
            (at(2), 123),
            (at(-2), 123),
            // Both APIs advance the same epoch.
            (at(1), 0),
            (at(2), 123),
            (at(3), 0),
        ] {
            a.next = request;
            let found = (a.fetch(&[]).await.error_code, a.acks(&[]).await);
            assert_eq!(found, (code, code), "{:?}", a.next);
        }
        a.close().await;
        assert_eq!(a.send(at(5)).await.error_code, 122);
    }
}

#[tokio::test]
async fn invalid_acknowledgements_change_nothing() {
    let target = shared();
    let group = Group::new(&target, "bad-acks", &[5, 5]).await;
    let mut a = group.consumer("a").await.limited(5);
    let mut b = group.consumer("b").await;
    assert_eq!(a.take(5).await, [(0, 4, 1)]);
    assert_eq!(b.take(5).await, [(5, 9, 1)]);
    let cases: [(&[Ack<'_>], i16); 11] = [
        (&[(3, 2, &[ACCEPT])], 42),
        (&[(3, 4, &[ACCEPT]), (0, 1, &[ACCEPT])], 42),
        (&[(0, 3, &[ACCEPT]), (2, 4, &[ACCEPT])], 42),
        (&[(0, 4, &[])], 42),
        (&[(0, 4, &[ACCEPT, ACCEPT])], 42),
        (&[(0, 4, &[5])], 42),
        (&[(0, 4, &[-1])], 42),
        (&[(0, 4, &[RENEW])], 42),
        (&[(0, 4, &[ACCEPT]), (10, 10, &[ACCEPT])], 42),
        (&[(0, i64::MAX, &[ACCEPT])], 42),
        (&[(0, 4, &[ACCEPT]), (5, 5, &[ACCEPT])], 121),
    ];
    a.next.max_wait_ms = 0;
    for version in [1, 2] {
        a.version = version;
        for (acks, code) in cases {
            assert_eq!(a.acks(acks).await, code, "{acks:?}");
            assert_eq!(errors(&a.fetch(acks).await), [(0, code)], "{acks:?}");
        }
    }
    assert_eq!(a.ack(0, 4, RELEASE).await, 0);
    assert_eq!(b.take(5).await, [(0, 4, 2)]);
}

#[tokio::test]
async fn unknown_and_unloaded_partitions_are_rejected() {
    let target = shared();
    let group = Group::new(&target, "unknown", &[1]).await;
    for (topic, index, code) in [(Uuid::from_u128(77), 0, 100), (group.topic, 9, 3)] {
        let mut a = group.consumer(&format!("m{code}")).await;
        a.next.topics[0].topic_id = topic;
        a.next.topics[0].partitions[0].partition_index = index;
        assert_eq!(errors(&a.fetch(&[]).await), [(code, 0)]);
        assert_eq!(a.ack(0, 0, ACCEPT).await, code);
    }
    let mut a = group.consumer("a").await;
    assert_eq!(
        errors(&a.send(a.next.clone().with_topics(vec![])).await),
        []
    );
    assert_eq!(a.ack(0, 0, ACCEPT).await, 3);
}

#[tokio::test]
async fn acknowledging_a_deleted_topic_fails() {
    let target = shared();
    let mut group = Group::new(&target, "deleted-topic", &[2]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(2).await, [(0, 1, 1)]);
    ops::delete_topic(&mut group.client, group.name)
        .await
        .unwrap();
    wait_briefly("the deletion", async || {
        let metadata = ops::metadata(&mut group.client, group.name).await;
        metadata.unwrap().topics[0].error_code == 3
    })
    .await;
    assert_eq!(a.ack(0, 0, ACCEPT).await, 100);
    let found = errors(&a.fetch(&[(1, 1, &[ACCEPT])]).await);
    assert!(matches!(found[..], [(3 | 100, 100)]), "{found:?}");
}

#[tokio::test]
async fn reopening_keeps_locks_and_a_final_fetch_or_disconnect_releases_them() {
    let target = shared();
    let group = Group::new(&target, "closing", &[4]).await;
    let (mut a, mut b) = (group.consumer("a").await, group.consumer("b").await);
    assert_eq!(a.take(4).await, [(0, 3, 1)]);
    a.next.share_session_epoch = 0;
    assert_eq!(a.take(0).await, []);
    group.produce(&[1]).await;
    a.next.share_session_epoch = -1;
    let last = a.fetch(&[(0, 1, &[ACCEPT])]).await;
    assert_eq!((errors(&last), acquired(&last)), (vec![(0, 0)], vec![]));
    assert_eq!(b.take(3).await, [(2, 3, 2), (4, 4, 1)]);
    b.client = group.leader().await;
    let released = a.take(3).await;
    // Kafka does not always count the delivery to the member that disconnected.
    let is_uncounted = crate::kit::on_kafka() && released == [(2, 3, 2), (4, 4, 1)];
    assert!(
        is_uncounted || released == [(2, 3, 3), (4, 4, 2)],
        "{released:?}"
    );
    assert_eq!(b.fetch(&[]).await.error_code, 122);
}

#[tokio::test]
async fn closing_releases_only_the_members_part_of_a_batch() {
    let target = shared();
    let group = Group::new(&target, "parts", &[9]).await;
    let mut a = group.consumer("a").await.limited(3);
    let mut b = group.consumer("b").await.limited(3);
    assert_eq!(a.take(3).await, [(0, 2, 1)]);
    assert_eq!(b.take(3).await, [(3, 5, 1)]);
    assert_eq!(a.take(3).await, [(6, 8, 1)]);
    a.close().await;
    let mut c = group.consumer("c").await;
    assert_eq!(c.take(6).await, [(0, 2, 2), (6, 8, 2)]);
    assert_eq!(b.ack(3, 5, ACCEPT).await, 0);
}

#[tokio::test]
async fn an_acknowledged_partition_joins_the_session_until_it_is_forgotten() {
    let target = shared();
    let group = Group::new(&target, "forgotten", &[1]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    group.produce(&[1]).await;
    let topics = std::mem::take(&mut a.next.topics);
    let mut forget = a.next.clone();
    fill!(forget; forgotten_topics_data[topic_id = group.topic, partitions = vec![0]]);
    assert_eq!(errors(&a.send(forget).await), []);
    assert_eq!(a.take(0).await, []);
    a.next.topics = topics;
    let only_ack = a.fetch_request(&[(0, 0, &[ACCEPT])]).with_max_records(0);
    assert_eq!(errors(&a.send(only_ack).await), [(0, 0)]);
    a.next.topics.clear();
    assert_eq!(a.take(1).await, [(1, 1, 1)]);
}

#[tokio::test]
async fn a_fetch_waits_for_an_append_or_release_unless_a_limit_is_zero() {
    let target = shared();
    let group = Group::new(&target, "waiting", &[1]).await;
    let (mut a, mut b) = (group.consumer("a").await, group.consumer("b").await);
    // Longer than the client's timeout.
    b.next.max_wait_ms = 600_000;
    for request in [
        b.next.clone().with_max_records(0),
        b.next.clone().with_max_bytes(0),
    ] {
        assert_eq!(acquired(&b.send(request).await), []);
    }
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
    let cases = [(true, (1, 1, 1)), (false, (0, 0, 2))];
    for &(is_append, expected) in differs("share-release-wakes", &cases[..1], &cases) {
        b.client.send(&b.next, 1).await.unwrap();
        b.next.share_session_epoch += 1;
        assert!(b.client.is_silent_for(Duration::from_millis(100)).await);
        if is_append {
            group.produce(&[1]).await;
        } else {
            assert_eq!(a.ack(0, 0, RELEASE).await, 0);
        }
        let (_, response) = b.client.receive::<ShareFetchRequest>(1).await.unwrap();
        assert_eq!(acquired(&response), [expected]);
    }
}

#[tokio::test]
async fn max_bytes_below_the_partition_count_starves_no_partition() {
    let target = shared();
    let mut group = Group::missing(&target, "tiny", 3).await;
    group.set(RESET, "earliest").await;
    group.join("a").await;
    let mut a = group.consumer("a").await;
    a.next.max_bytes = 2;
    fill!(a.next.topics[0]; partitions[partition_index = 1], partitions[partition_index = 2]);
    let mut served = BTreeSet::new();
    wait_briefly("records of every partition", async || {
        for partition in 0..3 {
            group.partition = partition;
            group.produce(&[1]).await;
        }
        let response = a.poll().await;
        let filled = partitions(&response).filter(|it| !it.acquired_records.is_empty());
        served.extend(filled.map(|it| it.partition_index));
        served.len() == 3
    })
    .await;
}

#[tokio::test]
async fn a_full_cache_rejects_new_sessions() {
    let target = start(&[("group.share.max.share.sessions", "3")]);
    let group = Group::new(&target, "full", &[]).await;
    let mut all = Vec::new();
    for (member, code) in [("a", 0), ("b", 0), ("c", 0), ("d", 133), ("c", 0)] {
        let mut consumer = group.consumer(member).await;
        assert_eq!(consumer.fetch(&[]).await.error_code, code, "{member}");
        all.push(consumer);
    }
    all[0].close().await;
    assert_eq!(all[3].fetch(&[]).await.error_code, 0);
}

#[tokio::test]
async fn acknowledging_between_fetches_starves_no_partition() {
    if crate::kit::skipped_on_kafka() {
        return;
    }
    let target = shared();
    let mut group = Group::missing(&target, "alternating", 2).await;
    group.set(RESET, "earliest").await;
    group.join("a").await;
    let mut a = group.consumer("a").await.limited(1);
    fill!(a.next.topics[0]; partitions[partition_index = 1]);
    for partition in 0..2 {
        group.partition = partition;
        group.produce(&[40]).await;
    }
    let mut served = BTreeSet::new();
    for _ in 0..40 {
        let response = a.fetch(&[]).await;
        let filled = partitions(&response).filter(|it| !it.acquired_records.is_empty());
        served.extend(filled.map(|it| it.partition_index));
        assert_eq!(a.acks(&[]).await, 0);
    }
    assert_eq!(served.len(), 2);
}

#[tokio::test]
async fn the_long_poll_of_a_dead_member_uses_up_no_delivery() {
    if crate::kit::skipped_on_kafka() {
        return;
    }
    let target = shared();
    let group = Group::new(&target, "dead", &[]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(0).await, []);
    a.next.max_wait_ms = 600_000;
    a.client
        .send_frame(&super::codec::encode(&a.next, 2, a.flags))
        .await
        .unwrap();
    (a.client, a.next.share_session_epoch) = (group.leader().await, 99);
    wait_briefly("the session's end", async || a.acks(&[]).await == 122).await;
    group.produce(&[1]).await;
    assert_eq!(group.consumer("b").await.take(1).await, [(0, 0, 1)]);
}

#[tokio::test]
async fn a_member_over_its_quota_can_acknowledge_but_gets_no_records() {
    if crate::kit::skipped_on_kafka() {
        return;
    }
    let target = start(&[]);
    let mut group = Group::new(&target, "throttled", &[100, 100]).await;
    let quota = request!(AlterClientQuotasRequest: entries[
        entity[entity_type = n("client-id"), entity_name = None],
        ops[key = n("consumer_byte_rate"), value = 1.0]]);
    assert_eq!(group.code(&quota, 1).await, 0);
    let mut a = group.consumer("a").await;
    let first = a.fetch(&[]).await;
    assert_eq!(
        (acquired(&first), first.throttle_time_ms),
        (vec![(0, 99, 1)], 0)
    );
    assert_eq!(a.ack(0, 99, ACCEPT).await, 0);
    let other = group.consumer("b").await.fetch(&[]).await;
    assert_eq!((acquired(&other), other.throttle_time_ms), (vec![], 1000));
}
