//! Joining, reconciling, leaving, and what is rejected.

use blackbox::raw::ops;
use blackbox::wallclock::wait_until;
use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest};

use super::{Group, Member, create, member, shared};
use crate::groups::group_id;
use crate::kit::{differs, skipped_on_kafka, text};

#[tokio::test]
async fn partition_moves_only_after_its_owner_revokes_it() {
    let target = shared();
    let mut group = Group::new(&target, "moves").await;
    let (mut a, mut b) = (member("a"), member("b"));
    group.settle(&mut [&mut a]).await;
    let (before, first) = (a.clone(), a.epoch);
    assert!(
        group
            .send(group.minimal_request(&a))
            .await
            .assignment
            .is_none()
    );

    group.heartbeat(&mut b).await;
    assert_eq!((b.epoch, b.owned.len()), (first + 1, 0));
    group
        .send_and_apply(&mut a, group.minimal_request(&before))
        .await;
    assert_eq!((a.epoch, a.owned.len()), (first, 2));
    // The revocation is not acknowledged by omitting the owned partitions or resending the old
    // ones.
    assert_eq!(
        group.send(group.minimal_request(&a)).await.member_epoch,
        first
    );
    assert_eq!(
        group.send(group.full_request(&before)).await.member_epoch,
        first
    );
    group.heartbeat(&mut b).await;
    assert!(b.owned.is_empty());
    let interval = group
        .send(group.minimal_request(&b))
        .await
        .heartbeat_interval_ms;
    assert_eq!(interval, differs("interval-while-waiting", 5000, 500));
    let described = group.describe().await;
    assert_eq!(described.group_state.as_str(), "Reconciling");
    let shown = described
        .members
        .iter()
        .find(|it| it.member_id.as_str() == "a")
        .unwrap();
    assert_eq!(shown.assignment.topic_partitions[0].partitions.len(), 4);
    assert_eq!(
        shown.target_assignment.topic_partitions[0]
            .topic_name
            .as_str(),
        "moves"
    );

    // The response to the acknowledgement is lost, and the member retries.
    assert_eq!(
        group.send(group.full_request(&a)).await.member_epoch,
        first + 1
    );
    group.heartbeat(&mut a).await;
    assert_eq!(group.heartbeat_code(&before).await, 110);
    assert_eq!(
        group
            .heartbeat_code(&Member {
                epoch: first + 2,
                ..a.clone()
            })
            .await,
        110
    );
    group.heartbeat(&mut b).await;
    assert!(b.owned.len() == 2 && b.owned.iter().all(|it| !a.owned.contains(it)));

    group.leave(&b, -1).await;
    assert_eq!(group.heartbeat_code(&b).await, 25);
    group.heartbeat(&mut a).await;
    assert_eq!((a.epoch, a.owned), (first + 2, vec![0, 1, 2, 3]));
}

#[tokio::test]
async fn invalid_requests_leave_the_group_unchanged() {
    let target = shared();
    let mut group = Group::new(&target, "bad").await;
    assert_eq!(
        group
            .heartbeat_code(&Member {
                epoch: 5,
                ..member("a")
            })
            .await,
        69
    );
    assert_eq!(group.describe().await.error_code, 69);
    let (mut a, mut b, mut c) = (member("a"), member("b"), member("c"));
    group.settle(&mut [&mut a, &mut b]).await;
    let before = group.describe().await;
    let join = group.full_request(&c);
    for (request, code) in [
        (join.clone().with_member_id(text("")), 42),
        (join.clone().with_group_id(group_id("")), 42),
        (join.clone().with_instance_id(Some(text(""))), 42),
        (join.clone().with_rack_id(Some(text(""))), 42),
        (join.clone().with_rebalance_timeout_ms(-1), 42),
        (join.clone().with_topic_partitions(None), 42),
        (join.clone().with_subscribed_topic_names(None), 42),
        (join.clone().with_member_epoch(-2), 42),
        (join.clone().with_member_epoch(-3), 42),
        (join.clone().with_server_assignor(Some(text("sticky"))), 112),
        (
            join.clone().with_subscribed_topic_regex(Some(text("a(b"))),
            128,
        ),
        (
            group
                .minimal_request(&a)
                .with_subscribed_topic_regex(Some(text("(?=a)"))),
            128,
        ),
        (join.clone().with_member_epoch(a.epoch), 25),
        (join.clone().with_member_epoch(-1), 25),
        (
            group
                .minimal_request(&a)
                .with_instance_id(Some(text("unknown"))),
            25,
        ),
        (group.minimal_request(&a).with_member_epoch(1), 110),
    ] {
        assert_eq!(
            group.send(request.clone()).await.error_code,
            code,
            "{request:?}"
        );
    }
    assert_eq!(group.describe().await, before);
    group.heartbeat(&mut c).await;
    assert_eq!(group.heartbeat_code(&member("d")).await, 81);
    assert_eq!(group.heartbeat_code(&member("c")).await, 0);
}

#[tokio::test]
async fn subscriptions_have_size_limits() {
    if skipped_on_kafka() {
        return;
    }
    let target = shared();
    let mut group = Group::new(&target, "limits").await;
    let join = group.full_request(&member("a"));
    let huge = Some(text("(a{1000}){1000}"));
    assert_eq!(
        group
            .send(join.with_subscribed_topic_regex(huge))
            .await
            .error_code,
        128
    );
    for (id, count, width, code) in [
        ("a", 65_537, 1, 42),
        ("a", 65_536, 60, 0),
        ("b", 65_536, 61, 0),
        ("c", 65_536, 62, 81),
        // An equal subscription is counted once.
        ("c", 65_536, 61, 0),
    ] {
        let names = (0..count).map(|n| ops::topic_name(&format!("{n:width$}")));
        let join = group
            .full_request(&member(id))
            .with_subscribed_topic_names(Some(names.collect()));
        assert_eq!(group.send(join).await.error_code, code, "{id} {width}");
    }
}

#[tokio::test]
async fn version_0_gets_its_member_id_from_the_broker() {
    let target = shared();
    let mut group = Group::new(&target, "first-version").await;
    let joined = group
        .client
        .call(&group.full_request(&member("")), 0)
        .await
        .unwrap();
    assert_eq!((joined.error_code, joined.heartbeat_interval_ms), (0, 5000));
    assert_eq!(
        Some(group.describe().await.members.remove(0).member_id),
        joined.member_id
    );
}

#[tokio::test]
async fn a_member_that_never_revokes_is_removed_despite_its_heartbeats() {
    let target = shared();
    let mut group = Group::new(&target, "stubborn").await;
    let (mut a, mut b) = (member("a"), member("b"));
    group.settle(&mut [&mut a]).await;
    group.heartbeat(&mut b).await;
    let request = group.full_request(&a).with_rebalance_timeout_ms(200);
    wait_until("the removal", async || {
        group.send(request.clone()).await.error_code == 25
    })
    .await;
    group.settle(&mut [&mut b]).await;
}

#[tokio::test]
async fn a_static_member_is_replaced_without_a_rebalance() {
    let target = shared();
    let mut group = Group::new(&target, "static").await;
    let of_instance = |id| Member {
        instance: Some("one"),
        ..member(id)
    };
    let (mut old, mut new, mut other) = (of_instance("old"), of_instance("new"), member("other"));
    group.settle(&mut [&mut old, &mut other]).await;
    assert_eq!(group.heartbeat_code(&new).await, 111);
    group.leave(&old, -2).await;
    let before = other.clone();
    group.heartbeat(&mut other).await;
    assert_eq!((other.epoch, other.owned), (before.epoch, before.owned));
    // The response to its first join is lost.
    assert_eq!(group.heartbeat_code(&new).await, 0);
    assert_eq!(
        group.heartbeat_code(&new).await,
        differs("repeated-static-join", 111, 0)
    );
    new.epoch = old.epoch;
    group.heartbeat(&mut new).await;
    assert_eq!((new.epoch, &new.owned), (old.epoch, &old.owned));
    assert_eq!(group.heartbeat_code(&old).await, 82);
}

#[tokio::test]
async fn range_gives_contiguous_partitions_and_static_members_first() {
    let target = shared();
    let mut group = Group::new(&target, "ranges").await;
    let (mut a, mut b) = (member("a"), member("b"));
    let mut z = Member {
        instance: Some("z"),
        ..member("z")
    };
    let request = group
        .full_request(&a)
        .with_server_assignor(Some(text("range")));
    group.send_and_apply(&mut a, request).await;
    group.settle(&mut [&mut a, &mut b, &mut z]).await;
    assert_eq!([z.owned, a.owned, b.owned], [vec![0, 1], vec![2], vec![3]]);
    assert_eq!(group.describe().await.assignor_name.as_str(), "range");
}

#[tokio::test]
async fn regex_subscription_tracks_fully_matching_topics() {
    let target = shared();
    let mut group = Group::new(&target, "regex-1").await;
    create(&mut group.client, "regex-1-not", 1).await;
    let mut a = member("a");
    let join = group.full_request(&a).with_subscribed_topic_names(None);
    group
        .send_and_apply(
            &mut a,
            join.with_subscribed_topic_regex(Some(text(r"regex-\d"))),
        )
        .await;
    let mut has = async |group: &mut Group, partitions: &[i32]| {
        wait_until("the assignment", async || {
            let request = group
                .minimal_request(&a)
                .with_topic_partitions(group.full_request(&a).topic_partitions);
            group.send_and_apply(&mut a, request).await;
            a.owned == partitions
        })
        .await;
    };
    has(&mut group, &[0, 1, 2, 3]).await;
    ops::delete_topic(&mut group.client, "regex-1")
        .await
        .unwrap();
    has(&mut group, &[]).await;
    group.topic = create(&mut group.client, "regex-1", 2).await;
    has(&mut group, &[0, 1]).await;
    create(&mut group.client, "regex-2", 1).await;
    has(&mut group, &[0, 0, 1]).await;
    let before = group.describe().await.group_epoch;
    let cleared = group
        .minimal_request(&a)
        .with_subscribed_topic_regex(Some(text("")));
    group.send_and_apply(&mut a, cleared).await;
    assert_eq!(
        (a.owned, group.describe().await.group_epoch),
        (vec![], before + 1)
    );
}

#[tokio::test]
async fn other_group_apis_recognize_a_consumer_group() {
    let target = shared();
    let mut group = Group::new(&target, "typed").await;
    let mut a = member("a");
    group.settle(&mut [&mut a]).await;
    let list = ListGroupsRequest::default().with_types_filter(vec![text("Consumer")]);
    let listed = group.client.call(&list, 5).await.unwrap().groups;
    let listed = listed
        .iter()
        .find(|it| it.group_id.as_str() == "typed")
        .unwrap();
    let shown = [
        &listed.group_type,
        &listed.protocol_type,
        &listed.group_state,
    ];
    assert_eq!(
        shown.map(ToString::to_string),
        ["consumer", "consumer", "Stable"]
    );
    let describe = DescribeGroupsRequest::default().with_groups(vec![group_id("typed")]);
    assert_eq!(
        group.client.call(&describe, 6).await.unwrap().groups[0].error_code,
        69
    );
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id("typed")]);
    assert_eq!(
        group.client.call(&delete, 2).await.unwrap().results[0].error_code,
        68
    );
    group.leave(&a, -1).await;
    assert_eq!(group.describe().await.group_state.as_str(), "Empty");
    assert_eq!(
        group.client.call(&delete, 2).await.unwrap().results[0].error_code,
        0
    );
    assert_eq!(group.describe().await.error_code, 69);
}
