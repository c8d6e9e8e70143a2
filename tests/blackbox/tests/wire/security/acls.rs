//! Partly authorized requests, filtered listings, and the ACL APIs.

use std::time::Duration;

use blackbox::raw::{RawClient, fetch, group, ops, txn};
use blackbox::wallclock::retry;

use super::{
    CREATE, DESCRIBE, GROUP, READ, TOPIC, TXN, WRITE, acl_count, allow, codes, every_acl, n, start,
};
use crate::kit::{plain, produce};

/// Commits offset 1, retrying until the coordinator is available.
pub(super) async fn commit(admin: &mut RawClient, group: &str, topic: &str) {
    let find = request!(FindCoordinatorRequest: key = n(group));
    admin.call_until(&find, 0, |it| it.error_code == 0).await;
    let commit = group::commit_request(group, ("", -1), topic, &[(0, 1)]);
    admin
        .call_until(&commit, 7, |it| codes(it).is_empty())
        .await;
}

#[tokio::test]
async fn denied_resources_are_omitted_and_the_rest_are_served() {
    let (target, secured) = start(&["ann"], &[]);
    target.with_topic("hidden", 1).await;
    let mut admin = target.with_topic("open", 1).await;
    let rights = [
        (TOPIC, "open", WRITE),
        (GROUP, "open", READ),
        (TXN, "open", WRITE),
    ];
    allow(&mut admin, &rights.map(|it| ("ann", it))).await;
    for name in ["open", "hidden"] {
        commit(&mut admin, name, "open").await;
        commit(&mut admin, name, "hidden").await;
        txn::await_coordinator(&mut admin, name).await.unwrap();
        txn::init_producer_ids(&mut admin, &[name.to_owned()], 60_000)
            .await
            .unwrap();
    }
    let mut ann = secured.connect("ann").await;
    let mut both = request!(ProduceRequest: acks = -1, timeout_ms = 9000,
        topic_data[name = n("hidden"), partition_data[records = Some(plain(1))]],
        topic_data[name = n("open"), partition_data[records = Some(plain(1))]]);
    for topic in ann.call(&both, 9).await.unwrap().responses {
        assert_eq!(codes(&topic) == [29], topic.name.as_str() == "hidden");
    }
    for (topic, end) in [("open", 1), ("hidden", 0)] {
        let ends = ops::list_offsets(&mut admin, topic, 1, ops::LATEST).await;
        assert_eq!(ends.unwrap(), [end]);
    }
    let topics =
        request!(MetadataRequest: topics = None, include_topic_authorized_operations = true);
    let topics = ann.call(&topics, 12).await.unwrap();
    assert_eq!(
        topics.topics[0].topic_authorized_operations,
        1 << WRITE | 1 << DESCRIBE
    );
    let (pages, groups) = (
        request!(DescribeTopicPartitionsRequest: cursor = None),
        request!(ListGroupsRequest: states_filter = vec![]),
    );
    let (ids, offsets) = (
        request!(ListTransactionsRequest: state_filters = vec![]),
        request!(OffsetFetchRequest: groups[group_id = n("open"), topics = None]),
    );
    let old_offsets = request!(OffsetFetchRequest: group_id = n("open"), topics = None);
    for listed in [
        format!("{topics:?}"),
        format!("{:?}", ann.call(&pages, 0).await),
        format!("{:?}", ann.call(&groups, 4).await),
        format!("{:?}", ann.call(&ids, 0).await),
        format!("{:?}", ann.call(&offsets, 9).await),
        format!("{:?}", ann.call(&old_offsets, 7).await),
    ] {
        assert!(
            listed.contains("open") && !listed.contains("hidden"),
            "{listed}"
        );
    }
    let add = request!(AddPartitionsToTxnRequest: v3_and_below_transactional_id = n("open"),
        v3_and_below_topics[name = n("open"), partitions = vec![0]],
        v3_and_below_topics[name = n("hidden"), partitions = vec![0]]);
    assert_eq!(codes(&ann.call(&add, 3).await.unwrap()), [29, 55]);
    both.acks = 0;
    ann.send(&both, 9).await.unwrap();
    assert_eq!(ann.receive_frame().await.unwrap(), None);
}

#[tokio::test]
async fn a_replica_id_reveals_no_more_than_in_kafka() {
    let (target, secured) = start(&["ann"], &[]);
    let mut admin = target.with_topic("t", 1).await;
    assert_eq!(produce(&mut admin, "t", plain(1)).await, (0, 0));
    let cluster_action = (4, "kafka-cluster", 9);
    allow(&mut admin, &[("ann", cluster_action)]).await;
    let metadata = ops::metadata(&mut admin, "t").await.unwrap();
    let (id, leader) = (
        metadata.topics[0].topic_id,
        &metadata.topics[0].partitions[0],
    );
    let (own, epoch) = (leader.leader_id.0, leader.leader_epoch);
    let mut ann = secured.connect("ann").await;
    for (version, replica, epoch, code) in [
        (4, 9, -1, 6),
        (12, 9, -1, 6),
        (12, own, -1, 6),
        (12, 9, epoch, 75),
        (15, 9, -1, 6),
        (17, 9, epoch, 75),
        (12, -2, -1, 29),
        (12, -3, -1, 29),
    ] {
        let mut request = fetch::request("t", &[(0, 0)], 0, 1000);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        if version >= 15 {
            (request.topics[0].topic, request.topics[0].topic_id) = (n(""), id);
            request.replica_state.replica_id = replica.into();
        } else {
            request.replica_id = replica.into();
        }
        let response = ann.call(&request, version).await.unwrap();
        let found = &response.responses[0].partitions[0];
        let bytes = found.records.as_ref().map_or(0, bytes::Bytes::len);
        let found = (found.error_code, found.high_watermark, bytes);
        assert_eq!(found, (code, -1, 0), "v{version}, replica {replica}");
    }
    let offsets = request!(ListOffsetsRequest: replica_id = 9.into(),
        topics[name = n("t"), partitions[timestamp = -1]]);
    assert_eq!(codes(&ann.call(&offsets, 7).await.unwrap()), [29]);
    // ClusterAction is enough for the end of an epoch, whatever the replica id.
    let ends = request!(OffsetForLeaderEpochRequest: replica_id = 9.into(),
        topics[topic = n("t"), partitions[leader_epoch = epoch]]);
    let response = ann.call(&ends, 4).await.unwrap();
    assert_eq!(response.topics[0].partitions[0].end_offset, 1);
}

#[tokio::test]
async fn a_consumer_group_reveals_only_topics_that_may_be_described() {
    let refresh = ("group.consumer.regex.refresh.interval.ms", "10000");
    let (target, secured) = start(&["ann", "bob"], &[refresh]);
    target.with_topic("t-hidden", 2).await;
    let mut admin = target.with_topic("t-open", 1).await;
    let rights = [
        ("ann", (GROUP, "g", READ)),
        ("bob", (GROUP, "g", READ)),
        ("ann", (TOPIC, "t-open", READ)),
    ];
    allow(&mut admin, &rights).await;
    commit(&mut admin, "g", "t-open").await;
    let mut ann = secured.connect("ann").await;
    let join = request!(ConsumerGroupHeartbeatRequest: group_id = n("g"), member_id = n("a"),
        rebalance_timeout_ms = 60_000, subscribed_topic_regex = Some(n("t-.*")),
        topic_partitions = Some(vec![]));
    let mut next_after = async |before: usize| {
        let count = async || {
            let assignment = ann.call(&join, 1).await.unwrap().assignment.unwrap();
            let topics = assignment.topic_partitions.iter();
            topics.map(|it| it.partitions.len()).sum::<usize>()
        };
        retry(count, |count| *count != before).await
    };
    assert_eq!(next_after(0).await, 1);
    let describe = request!(ConsumerGroupDescribeRequest: group_ids = vec![n("g")]);
    let described = secured
        .connect("bob")
        .await
        .call(&describe, 1)
        .await
        .unwrap();
    assert_eq!(
        (codes(&described), described.groups[0].members.len()),
        (vec![29], 0)
    );
    allow(&mut admin, &[("ann", (TOPIC, "t-hidden", DESCRIBE))]).await;
    assert_eq!(next_after(1).await, 3);
}

#[tokio::test]
async fn topic_creation_needs_create_and_hides_unauthorized_configs() {
    let (target, secured) = start(&["ann"], &[]);
    let mut admin = target.connect().await;
    allow(
        &mut admin,
        &[
            ("ann", (TOPIC, "seen", DESCRIBE)),
            ("ann", (TOPIC, "new", CREATE)),
        ],
    )
    .await;
    let mut ann = secured.connect("ann").await;
    for name in ["seen", "unseen"] {
        let metadata = request!(MetadataRequest: topics?[name = Some(n(name))]);
        assert_eq!(codes(&ann.call(&metadata, 12).await.unwrap()), [29]);
        assert_eq!(codes(&ops::metadata(&mut admin, name).await.unwrap()), [3]);
    }
    let create = request!(CreateTopicsRequest: timeout_ms = 9000,
        topics[name = n("new"), num_partitions = 1, replication_factor = 1]);
    let created = &ann.call(&create, 7).await.unwrap().topics[0];
    assert_eq!(
        (created.error_code, created.topic_config_error_code),
        (0, 29)
    );
    assert_eq!(created.configs.iter().flatten().count(), 0);
}

#[tokio::test]
async fn acl_filters_match_as_in_kafka() {
    let (target, _secured) = start(&["ann"], &[]);
    let mut admin = target.connect().await;
    let prefixed = request!(CreateAclsRequest: creations[resource_type = 2, resource_name = n("fo"),
        resource_pattern_type = 4, principal = n("User:b"), host = n("*"), operation = 3,
        permission_type = 2]);
    assert_eq!(codes(&admin.call(&prefixed, 3).await.unwrap()), [0; 0]);
    blackbox::wallclock::pause(Duration::from_millis(if crate::kit::on_kafka() {
        1000
    } else {
        0
    }));
    let names = ["foo", "fo", "*", "bar"];
    allow(&mut admin, &names.map(|name| ("a", (TOPIC, name, READ)))).await;
    for (name, pattern, count) in [("foo", 2, 3), ("fo", 1, 2), ("fo", 4, 1), ("foo", 3, 1)] {
        let filter = every_acl().with_resource_name_filter(Some(n(name)));
        let found = admin
            .call(&filter.with_pattern_type_filter(pattern), 3)
            .await;
        assert_eq!(found.unwrap().resources.len(), count, "{name} {pattern}");
    }
    let mut invalid = prefixed;
    invalid.creations[0].principal = n("nobody");
    assert_eq!(codes(&admin.call(&invalid, 3).await.unwrap()), [42]);
    assert_eq!(acl_count(&mut admin).await, 5);
    let delete = request!(DeleteAclsRequest: filters[resource_type_filter = 2,
        resource_name_filter = Some(n("foo")), pattern_type_filter = 2, host_filter = None,
        principal_filter = Some(n("User:a")), operation = 1, permission_type = 1]);
    let deleted = admin.call(&delete, 3).await.unwrap().filter_results;
    assert_eq!(deleted[0].matching_acls.len(), 2);
}

#[tokio::test]
async fn bad_credentials_are_rejected() {
    let (target, _secured) = start(&["ann"], &[]);
    let mut admin = target.connect().await;
    let set = |name, mechanism, iterations| {
        request!(AlterUserScramCredentialsRequest: upsertions[name = n(name), mechanism = mechanism,
            iterations = iterations, salt = "salt".into(), salted_password = vec![1; 32].into()])
    };
    let mut twice = set("u", 1, 4096);
    twice.upsertions.push(twice.upsertions[0].clone());
    for (request, code) in [
        (set("u", 1, 4095), 93),
        (set("u", 1, 16385), 93),
        (set("", 1, 4096), 93),
        (set("u", 3, 4096), 33),
        (twice, 92),
        (
            request!(AlterUserScramCredentialsRequest: deletions[name = n("u"), mechanism = 1]),
            91,
        ),
    ] {
        assert_eq!(
            codes(&admin.call(&request, 0).await.unwrap()),
            [code],
            "{request:?}"
        );
    }
    let all = request!(DescribeUserScramCredentialsRequest: users = None);
    assert_eq!(admin.call(&all, 0).await.unwrap().results, []);
}
