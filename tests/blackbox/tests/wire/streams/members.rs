//! Topologies, tasks and offsets.

use blackbox::raw::{group as classic, ops};
use blackbox::wallclock::wait_until;
use gateway_formats::messages::streams_group_heartbeat_request::CopartitionGroup;

use super::{Group, Member, Request, member, shared, statuses};
use crate::consumer_groups::txn_commit;
use crate::groups::{connect, delete, join, join_params};
use crate::kit::{differs, on_kafka, text};

impl Group {
    /// Commits an offset of a task of subtopology 0.
    async fn commit(&mut self, by: (&str, i32), task: &str) -> i16 {
        let offsets = [(task[2..].parse().unwrap(), 7)];
        let request = classic::commit_request(self.name, by, self.name, &offsets);
        self.client.call(&request, 9).await.unwrap().topics[0].partitions[0].error_code
    }
}

#[tokio::test]
async fn internal_topics_are_created_and_tasks_follow_the_source() {
    let target = shared();
    let name = "st-topics";
    let client = connect(&target, name).await;
    let mut group = Group { client, name };
    let mut a = member("a");
    assert_eq!(statuses(&group.heartbeat(&mut a).await), [1]);
    assert_eq!(group.describe().await.group_state.as_str(), "NotReady");
    let describe = format!("group describe {name} -b {}", target.address());
    blackbox::migration::expect_text(0, &describe, &["Source topics are missing: st-topics"]);
    if !on_kafka() {
        let page = target.admin("/ui/groups/st-topics").body;
        assert!(page.contains("Source topics are missing: st-topics"));
    }
    ops::create_topic(&mut group.client, name, 2, &[])
        .await
        .unwrap();
    group.settle(&mut [&mut a]).await;
    assert_eq!(a.active, ["0_0", "0_1", "1_0", "1_1"]);
    let described = group.describe().await;
    let subtopologies = described.topology.unwrap().subtopologies.unwrap();
    let changelog = &subtopologies[1].state_changelog_topics[0];
    assert_eq!(
        (changelog.name.as_str(), changelog.partitions),
        ("st-topics-changelog", 2)
    );
    assert_eq!(described.assignor_name.as_deref(), Some("sticky"));
    // Only a compacted topic rejects a record without a key.
    let keyless = crate::kit::plain(1);
    assert_eq!(
        crate::kit::produce(&mut group.client, &changelog.name, keyless)
            .await
            .0,
        87
    );

    ops::delete_topic(&mut group.client, &changelog.name)
        .await
        .unwrap();
    wait_until("the changelog is replaced", async || {
        let created = ops::create_topic(&mut group.client, &changelog.name, 3, &[]).await;
        created.is_ok()
    })
    .await;
    wait_until("the status", async || {
        statuses(&group.heartbeat(&mut a).await) == [2]
    })
    .await;
    assert!(a.active.is_empty());
}

#[tokio::test]
async fn a_task_moves_once_it_is_revoked_and_its_former_owner_cannot_commit() {
    let target = shared();
    let mut group = Group::new(&target, "st-move").await;
    let mut a = member("a");
    let mut b = member("b");
    group.settle(&mut [&mut a]).await;
    let before = a.clone();
    group.heartbeat(&mut b).await;
    group.heartbeat(&mut a).await;
    group.heartbeat(&mut b).await;
    assert_eq!(
        (a.epoch, a.active.len(), b.active.len()),
        (before.epoch, 2, 0)
    );
    let is_first = |task: &&String| task.starts_with('0');
    let lost = before
        .active
        .iter()
        .filter(is_first)
        .find(|it| !a.active.contains(it))
        .unwrap();
    assert_eq!(
        group.commit(("a", a.epoch), lost).await,
        0,
        "it is still revoking"
    );
    group.settle(&mut [&mut a, &mut b]).await;
    for (one, other) in [(&a, &b), (&b, &a)] {
        let stateful: Vec<_> = other
            .active
            .iter()
            .filter(|it| !is_first(it))
            .cloned()
            .collect();
        assert_eq!(one.standby, stateful);
    }
    let kept = a.active.iter().find(is_first).unwrap();
    assert_eq!(group.commit(("a", before.epoch), kept).await, 0);
    assert_eq!(group.commit(("a", before.epoch), lost).await, 113);
    let current = ("a", a.epoch);
    let partition = lost[2..].parse().unwrap();
    assert_eq!(
        group.commit(current, lost).await,
        differs("streams-commit-needs-task", 0, 113)
    );
    for (by, code) in [
        (("a", before.epoch), 22),
        (current, differs("streams-commit-needs-task", 0, 22)),
        (("b", b.epoch), 0),
    ] {
        assert_eq!(
            txn_commit(&mut group.client, group.name, by, partition).await,
            code
        );
    }
}

#[tokio::test]
async fn members_learn_the_endpoints_and_a_static_one_keeps_its_tasks() {
    let target = shared();
    let instance = Some("static");
    let mut a = Member {
        instance,
        ..member("a1")
    };
    let mut b = member("b");
    a.has_endpoint = true;
    b.has_endpoint = true;
    let mut group = Group::new(&target, "st-static").await;
    // Kafka fails to list endpoints while it has not seen the source topic.
    let mut first = member("c");
    group.settle(&mut [&mut first]).await;
    group.leave(&first, -1).await;
    group.settle(&mut [&mut a, &mut b]).await;
    group.heartbeat(&mut b).await;
    assert_eq!(
        group.heartbeat(&mut b).await.partitions_by_user_endpoint,
        None
    );
    b.endpoint_epoch = -1;
    let endpoints = group
        .heartbeat(&mut b)
        .await
        .partitions_by_user_endpoint
        .unwrap();
    let of_a = endpoints
        .iter()
        .find(|it| it.user_endpoint.host.as_str() == "a")
        .unwrap();
    let served = of_a.active_partitions.iter().map(|it| it.partitions.len());
    assert_eq!((endpoints.len(), served.sum::<usize>()), (2, 2));
    assert_eq!(
        of_a.standby_partitions[0].topic.as_str(),
        "st-static-repartition"
    );

    let mut next = Member {
        instance,
        ..member("a2")
    };
    assert_eq!(group.send(&next.request(group.name)).await.error_code, 111);
    group.leave(&a, -2).await;
    group.heartbeat(&mut next).await;
    assert_eq!((&next.active, &next.standby), (&a.active, &a.standby));
    assert_eq!(group.send(&a.request(group.name)).await.error_code, 82);
}

#[tokio::test]
async fn an_empty_classic_group_converts_with_its_offsets_and_back() {
    let target = shared();
    let mut group = Group::new(&target, "st-convert").await;
    let mut a = member("a");
    let offsets = async |group: &mut Group| {
        let request = request!(OffsetFetchRequest: group_id = crate::groups::group_id(group.name),
            topics = None);
        let response = group.client.call(&request, 7).await.unwrap();
        response.topics[0].partitions[0].committed_offset
    };
    assert_eq!(group.commit(("", -1), "0_0").await, 0);
    group.settle(&mut [&mut a]).await;
    assert_eq!(offsets(&mut group).await, 7);
    assert_eq!(group.commit(("", -1), "0_0").await, 25);
    assert_eq!(delete(&mut group.client, group.name).await, 68);
    let join_classic = request!(JoinGroupRequest: group_id = crate::groups::group_id(group.name),
        session_timeout_ms = 10_000, protocol_type = text("consumer"),
        protocols[name = text("stream")]);
    assert_eq!(
        group
            .client
            .call(&join_classic, 5)
            .await
            .unwrap()
            .error_code,
        23
    );
    group.leave(&a, -1).await;
    join(&target, &join_params(group.name, "")).await;
    assert_eq!(offsets(&mut group).await, 7);
    assert_eq!(group.describe().await.error_code, 69);
    assert_eq!(
        group
            .send(&member("b").request(group.name))
            .await
            .error_code,
        69
    );
}

#[tokio::test]
async fn bad_requests_change_nothing() {
    type Edit = fn(&mut Request);
    fn first(request: &mut Request) -> &mut super::Subtopology {
        &mut request.topology.as_mut().unwrap().subtopologies[0]
    }
    let target = shared();
    let mut group = Group::new(&target, "st-bad").await;
    let edits: [(Edit, i16); 9] = [
        (|it| it.topology = None, 42),
        (|it| it.standby_tasks = None, 42),
        (|it| it.member_epoch = 3, 42),
        (|it| first(it).source_topic_regex.push(text("a.*")), 42),
        (
            |it| first(it).source_topics[0] = ops::topic_name("a b"),
            130,
        ),
        (
            |it| first(it).source_topics[0] = ops::topic_name("__consumer_offsets"),
            130,
        ),
        (|it| first(it).repartition_sink_topics.clear(), 130),
        (
            |it| {
                let subtopologies = &mut it.topology.as_mut().unwrap().subtopologies;
                subtopologies[1].state_changelog_topics[0].partitions = 2;
            },
            130,
        ),
        (
            |it| {
                first(it).copartition_groups.push(CopartitionGroup {
                    source_topics: vec![1],
                    ..CopartitionGroup::default()
                });
            },
            differs("streams-topology-checked", -1, 130),
        ),
    ];
    for (index, (edit, code)) in edits.into_iter().enumerate() {
        let mut request = member("a").request(group.name);
        edit(&mut request);
        assert_eq!(group.send(&request).await.error_code, code, "edit {index}");
        assert_eq!(group.describe().await.error_code, 69, "edit {index}");
    }
    let mut a = member("a");
    let mut b = member("b");
    let mut c = member("c");
    group.settle(&mut [&mut a]).await;
    let before = group.describe().await;
    let mut other = b.request(group.name);
    first(&mut other).source_topics[0] = ops::topic_name("other");
    let changed = |change: fn(&mut Member)| {
        let mut member = a.clone();
        change(&mut member);
        member.request("st-bad")
    };
    for (request, code) in [
        (other, 42),
        (changed(|it| it.active.push("1_2".to_owned())), 42),
        (changed(|it| it.active.push("2_0".to_owned())), 42),
        (changed(|it| it.epoch += 1), 110),
        (changed(|it| it.id = "z"), 25),
    ] {
        assert_eq!(group.send(&request).await.error_code, code, "{request:?}");
    }
    assert_eq!(group.describe().await, before);
    group.settle(&mut [&mut a, &mut b, &mut c]).await;
    assert_eq!(
        group
            .send(&member("d").request(group.name))
            .await
            .error_code,
        81
    );
}
