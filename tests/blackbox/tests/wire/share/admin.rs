//! Offsets, deletion, the other group APIs, and the feature.

use blackbox::raw::group::{commit_request, heartbeat_request, join_request};
use blackbox::wallclock::wait_briefly;

use super::{ACCEPT, Group, RESET, n, shared, start};
use crate::groups::delete;
use crate::kit::differs;

impl Group {
    /// The partitions and start offsets that version 0 lists for all topics.
    async fn offsets(&mut self) -> Vec<(i32, i64)> {
        let request = request!(DescribeShareGroupOffsetsRequest:
            groups[group_id = n(self.name), topics = None]);
        let group = self.call(&request, 0).await.groups.remove(0);
        assert_eq!(group.error_code, 0, "{}", self.name);
        assert!(group.topics.iter().all(|it| it.topic_id == self.topic));
        let partitions = group.topics.iter().flat_map(|it| &it.partitions);
        partitions
            .map(|it| (it.partition_index, it.start_offset))
            .collect()
    }

    /// The group's type, protocol type and state, if ListGroups has it under this type.
    async fn listed(&mut self, kind: &str) -> Option<String> {
        let request = request!(ListGroupsRequest: types_filter = vec![n(kind)]);
        let groups = self.call(&request, 5).await.groups;
        let it = groups.iter().find(|it| it.group_id.as_str() == self.name)?;
        Some(format!(
            "{} {} {}",
            it.group_type, it.protocol_type, it.group_state
        ))
    }
}

#[tokio::test]
async fn lag_counts_unfinished_records() {
    let target = shared();
    let mut group = Group::new(&target, "lag", &[10]).await;
    assert_eq!(group.progress().await, (-1, -1));
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(10).await, [(0, 9, 1)]);
    assert_eq!(a.ack(4, 6, ACCEPT).await, 0);
    assert_eq!(group.progress().await, (0, 7));
    assert_eq!(a.ack(0, 3, ACCEPT).await, 0);
    group.produce(&[2]).await;
    let start = differs("share-start-offset", 0, 7);
    assert_eq!(group.progress().await, (start, 5));
    assert_eq!(group.offsets().await, [(0, start)]);
}

#[tokio::test]
async fn a_reset_creates_a_missing_group_and_rejects_unknown_partitions() {
    let target = shared();
    let mut group = Group::missing(&target, "created", 1).await;
    group.produce(&[5]).await;
    assert_eq!(group.offsets().await, []);
    assert_eq!(group.progress().await, (-1, -1));
    assert_eq!(group.delete_offsets("created").await, 69);
    assert_eq!(group.reset(2).await, 0);
    assert_eq!(group.listed("share").await.unwrap(), "share share Empty");
    assert_eq!(group.progress().await, (2, 3));
    assert_eq!(group.delete_offsets("no-topic").await, 3);
    for (topic, index) in [("no-topic", 0), ("created", 9)] {
        let alter = request!(AlterShareGroupOffsetsRequest: group_id = n("created"),
            topics[topic_name = n(topic), partitions[partition_index = index]]);
        assert_eq!(group.code(&alter, 0).await, 3, "{alter:?}");
        assert_eq!(group.code(&alter.with_group_id(n("")), 0).await, 24);
        let describe = request!(DescribeShareGroupOffsetsRequest:
            groups[group_id = n("created"),
                topics?[topic_name = n(topic), partitions = vec![index]]]);
        assert_eq!(group.code(&describe, 0).await, 0, "{describe:?}");
    }
    group.join("a").await;
    assert_eq!(group.consumer("a").await.take(3).await, [(2, 4, 1)]);
}

#[tokio::test]
async fn resets_and_deletions_need_an_empty_group_and_discard_its_progress() {
    let target = shared();
    let mut group = Group::new(&target, "rewound", &[5]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(5).await, [(0, 4, 1)]);
    assert_eq!(group.reset(0).await, 68);
    assert_eq!(group.delete_offsets("rewound").await, 68);
    assert_eq!(delete(&mut group.client, "rewound").await, 68);
    for (step, first) in [("reset", 1), ("delete offsets", 0), ("delete group", 0)] {
        assert_eq!(a.ack(2, 3, ACCEPT).await, 0);
        a.close().await;
        let needs_reconnect = differs("share-reset", true, false);
        if needs_reconnect {
            a = group.consumer("a").await;
        }
        group.leave("a").await;
        let code = match step {
            "reset" => group.reset(1).await,
            "delete offsets" => group.delete_offsets("rewound").await,
            _ => delete(&mut group.client, "rewound").await,
        };
        assert_eq!(code, 0, "{step}");
        assert_eq!(group.offsets().await.is_empty(), step != "reset");
        assert_eq!(
            group.listed("share").await.is_none(),
            step == "delete group"
        );
        group.set(RESET, "earliest").await;
        group.join("a").await;
        assert_eq!(a.take(5 - first).await, [(first, 4, 1)], "{step}");
    }
}

#[tokio::test]
async fn consumer_group_apis_reject_a_share_group_even_when_it_is_empty() {
    let (target, name) = (shared(), "share-only");
    let mut group = Group::new(&target, name, &[]).await;
    for state in ["Stable", "Empty"] {
        assert_eq!(
            group.listed("Share").await,
            Some(format!("share share {state}"))
        );
        assert_eq!(group.listed("classic").await, None);
        let join = join_request(name, "", name, 60_000).unwrap();
        assert_eq!(group.code(&join, 5).await, 23);
        assert_eq!(group.code(&heartbeat_request(name, "a", 1), 3).await, 25);
        let sync = request!(SyncGroupRequest: group_id = n(name), member_id = n("a"));
        assert_eq!(group.code(&sync, 3).await, 25);
        let leave = request!(LeaveGroupRequest: group_id = n(name), member_id = n("a"));
        assert_eq!(group.code(&leave, 2).await, 25);
        let commit = commit_request(name, ("", -1), name, &[(0, 0)]);
        assert_eq!(group.code(&commit, 9).await, 69);
        let offset_fetch = request!(OffsetFetchRequest: group_id = n(name), topics = None);
        assert_eq!(group.code(&offset_fetch, 7).await, 0);
        let offset_delete = request!(OffsetDeleteRequest: group_id = n(name));
        assert_eq!(group.code(&offset_delete, 0).await, 69);
        let describe = request!(DescribeGroupsRequest: groups = vec![n(name)]);
        assert_eq!(group.code(&describe, 6).await, 69);
        let describe = request!(ConsumerGroupDescribeRequest: group_ids = vec![n(name)]);
        assert_eq!(group.code(&describe, 1).await, 69);
        let join = request!(ConsumerGroupHeartbeatRequest: group_id = n(name), member_id = n("c"),
            rebalance_timeout_ms = 9000, subscribed_topic_names = Some(vec![n(name)]),
            topic_partitions = Some(vec![]));
        assert_eq!(group.code(&join, 1).await, 69);
        group.heartbeat("a", -1).await;
    }
}

#[tokio::test]
async fn share_group_apis_reject_a_consumer_group_until_it_is_deleted() {
    let (target, name) = (shared(), "classic-only");
    let mut group = Group::missing(&target, name, 1).await;
    let commit = commit_request(name, ("", -1), name, &[(0, 0)]);
    assert_eq!(group.code(&commit, 9).await, 0);
    assert_eq!(group.heartbeat("a", 0).await.error_code, 69);
    assert_eq!(group.describe().await.error_code, 69);
    assert_eq!(group.reset(0).await, 69);
    assert_eq!(group.delete_offsets(name).await, 69);
    assert_eq!(group.offsets().await, []);
    assert_eq!(group.listed("share").await, None);
    assert_eq!(delete(&mut group.client, name).await, 0);
    group.join("a").await;
}

#[tokio::test]
async fn share_version_0_turns_every_api_off() {
    let target = start(&[]);
    let mut group = Group::new(&target, "off", &[1]).await;
    let level = |level, upgrade_type| {
        request!(UpdateFeaturesRequest: feature_updates[feature = n("share.version"),
            max_version_level = level, upgrade_type = upgrade_type])
    };
    assert_eq!(group.code(&level(0, 2), 1).await, 0);
    wait_briefly("level 0", async || group.describe().await.error_code == 35).await;
    let mut a = group.consumer("a").await;
    assert_eq!(group.heartbeat("a", 0).await.error_code, 35);
    assert_eq!((a.fetch(&[]).await.error_code, a.acks(&[]).await), (35, 35));
    let offsets = request!(DescribeShareGroupOffsetsRequest: groups[group_id = n("off")]);
    assert_eq!(group.code(&offsets, 0).await, 35);
    assert_eq!(group.reset(0).await, 35);
    assert_eq!(group.delete_offsets("off").await, 35);
    assert_eq!(group.code(&level(1, 1), 1).await, 0);
    wait_briefly("level 1", async || group.describe().await.error_code == 0).await;
    assert_eq!(a.take(1).await, [(0, 0, 1)]);
}

#[tokio::test]
async fn a_partition_that_is_added_to_an_empty_group_has_lag() {
    if crate::kit::skipped_on_kafka() {
        return;
    }
    let target = shared();
    let mut group = Group::missing(&target, "grown-while-empty", 1).await;
    assert_eq!(group.reset(0).await, 0);
    let grow = request!(CreatePartitionsRequest: topics[name = n(group.name), count = 2,
        assignments = None]);
    assert_eq!(group.code(&grow, 3).await, 0);
    group.partition = 1;
    group.produce(&[3]).await;
    assert_eq!(group.progress().await, (0, 3));
    assert_eq!(group.consumer("a").await.take(3).await, [(0, 2, 1)]);
}
