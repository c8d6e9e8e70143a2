//! Heartbeats, assignments and group configs.

use blackbox::raw::CLIENT_ID;
use blackbox::wallclock::wait_briefly;

use super::{Group, LIMIT, LOCK, RESET, WINDOW, assigned, n, shared};

#[tokio::test]
async fn invalid_heartbeats_are_rejected() {
    let target = shared();
    let mut group = Group::missing(&target, "heartbeats", 1).await;
    let join = || group.heartbeat_request("a", 0);
    for (request, code) in [
        (join().with_member_id(n("")), 42),
        (join().with_member_id(n(&"x".repeat(37))), 42),
        (join().with_group_id(n("")), 42),
        (join().with_group_id(n(" ")), 42),
        (join().with_rack_id(n("")), 42),
        (join().with_member_epoch(-2), 42),
        (join().with_subscribed_topic_names(None), 42),
        (join().with_subscribed_topic_names(Some(vec![])), 42),
        (join().with_member_epoch(1), 69),
        (join().with_member_epoch(-1), 69),
    ] {
        assert_eq!(group.code(&request, 1).await, code, "{request:?}");
    }
    let epoch = group.join("a").await;
    for (member, epoch, code) in [
        ("b", epoch, 25),
        ("b", -1, 25),
        ("a", epoch + 1, 110),
        ("b", 0, 0),
        (&"x".repeat(36), 0, 0),
        // The group is full.
        ("d", 0, 81),
        ("d", 1, 81),
        ("a", 0, 0),
        ("b", -1, 0),
        ("d", 0, 0),
    ] {
        let response = group.heartbeat(member, epoch).await;
        assert_eq!(response.error_code, code, "{member} {epoch}");
    }
}

#[tokio::test]
async fn only_the_current_and_previous_epochs_are_accepted() {
    let target = shared();
    let mut group = Group::missing(&target, "epochs", 2).await;
    let first = group.join("a").await;
    let quiet = group.heartbeat("a", first).await;
    assert_eq!((quiet.member_epoch, quiet.assignment), (first, None));
    assert_eq!(
        (quiet.member_id, quiet.heartbeat_interval_ms),
        (n("a"), 5000)
    );
    let full = group.heartbeat_request("a", 0).with_member_epoch(first);
    assert_eq!(assigned(&group.call(&full, 1).await).len(), 2);
    let second = group.join("b").await;
    let changed = group.heartbeat("a", first).await;
    assert_eq!(
        (changed.member_epoch, assigned(&changed).len()),
        (second, 1)
    );
    assert_eq!(group.heartbeat("a", first).await.member_epoch, second);
    group.leave("b").await;
    assert_eq!(assigned(&group.heartbeat("a", second).await).len(), 2);
    assert_eq!(group.heartbeat("a", first).await.error_code, 110);
}

#[tokio::test]
async fn members_share_a_partition_and_spread_over_new_ones() {
    let target = shared();
    let mut group = Group::missing(&target, "spread", 1).await;
    let mut members = Vec::new();
    for member in ["a", "b", "c"] {
        members.push((member, group.join(member).await));
    }
    let grow = request!(CreatePartitionsRequest: timeout_ms = 30_000,
        topics[name = n("spread"), count = 3, assignments = None]);
    assert_eq!(group.code(&grow, 3).await, 0);
    wait_briefly("one partition each", async || {
        let mut all = Vec::new();
        for (member, epoch) in &mut members {
            let full = group.heartbeat_request(member, 0).with_member_epoch(*epoch);
            let response = group.call(&full, 1).await;
            *epoch = response.member_epoch;
            all.push(assigned(&response));
        }
        all.sort();
        all == [[0], [1], [2]]
    })
    .await;
}

#[tokio::test]
async fn describe_shows_a_member_until_its_session_times_out() {
    let target = shared();
    let mut group = Group::missing(&target, "described", 1).await;
    assert_eq!(group.describe().await.error_code, 69);
    let epoch = group.join("a").await;
    let racked = group.heartbeat_request("a", epoch).with_rack_id(n("r"));
    let epoch = group.call(&racked, 1).await.member_epoch;
    let mut expected = request!(ShareGroupDescribeResponse: groups[group_id = n("described"),
        group_state = n("Stable"), group_epoch = epoch, assignment_epoch = epoch,
        assignor_name = n("simple"), members[member_id = n("a"), rack_id = n("r"),
            member_epoch = epoch, client_id = n(CLIENT_ID), client_host = n("/127.0.0.1"),
            subscribed_topic_names = vec![n("described")]]]);
    fill!(expected.groups[0].members[0].assignment; topic_partitions[topic_id = group.topic,
        topic_name = n("described"), partitions = vec![0]]);
    assert_eq!(group.describe().await, expected.groups[0]);

    group.set("share.heartbeat.interval.ms", "300").await;
    group.set("share.session.timeout.ms", "1000").await;
    assert_eq!(group.heartbeat("a", epoch).await.heartbeat_interval_ms, 300);
    wait_briefly("expiry", async || group.describe().await.members.is_empty()).await;
    assert_eq!(group.describe().await.group_state.as_str(), "Empty");
    assert_eq!(group.heartbeat("a", epoch).await.error_code, 25);
}

#[tokio::test]
async fn group_configs_have_defaults_and_bounds() {
    let target = shared();
    let mut group = Group::missing(&target, "bounds", 1).await;
    for (key, default, valid, invalid) in [
        // The session timeout must exceed the heartbeat interval.
        ("share.session.timeout.ms", "45000", "60000", "5000 60001"),
        (
            "share.heartbeat.interval.ms",
            "5000",
            "100 15000",
            "99 15001",
        ),
        ("share.assignment.interval.ms", "0", "15000", "-2 15001"),
        (LOCK, "30000", "1000 60000", "999 60001 x"),
        (LIMIT, "5", "2 10", "1 11"),
        (WINDOW, "2000", "100 4000", "99 4001"),
        (
            RESET,
            "latest",
            "earliest by_duration:P1DT2H3M4.5S",
            "none by_duration by_duration:1h by_duration:-PT1H by_duration:P1M",
        ),
        (
            "share.isolation.level",
            "read_uncommitted",
            "read_committed",
            "x",
        ),
        ("share.renew.acknowledge.enable", "true", "false", "x"),
    ] {
        assert_eq!(group.config(key).await, default, "{key}");
        for value in invalid.split(' ') {
            assert_eq!(group.try_set(key, value).await, 40, "{key}={value}");
        }
        for value in valid.split(' ') {
            group.set(key, value).await;
        }
    }
}
