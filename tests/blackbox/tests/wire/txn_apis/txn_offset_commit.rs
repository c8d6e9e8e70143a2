//! TxnOffsetCommit, and what OffsetFetch shows of it.

use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::retry;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest, OffsetFetchRequest, ProducerId,
    TxnOffsetCommitRequest,
};

use super::{
    RETRIABLE, Session, add_group, await_state, connect, describe, end, id_of, new_session,
    partitions_of,
};
use crate::groups::{self, group_id, join, join_params};
use crate::kit::{Target, text};

/// The committer's member ID, group instance ID and generation.
type Committer<'a> = (&'a str, Option<&'a str>, i32);

const NO_MEMBER: Committer<'_> = ("", None, -1);

fn commit_request(
    (id, session): (&str, Session),
    group: &str,
    committer: Committer<'_>,
    topic: &str,
    offsets: &[(i32, i64)],
    v: i16,
) -> TxnOffsetCommitRequest {
    let partitions = offsets.iter().map(|(partition, offset)| {
        TxnOffsetCommitRequestPartition::default()
            .with_partition_index(*partition)
            .with_committed_offset(*offset)
            .with_committed_metadata(Some(text("m")))
    });
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(ops::topic_name(topic))
        .with_partitions(partitions.collect());
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(id_of(id))
        .with_group_id(group_id(group))
        .with_producer_id(ProducerId(session.0))
        .with_producer_epoch(session.1)
        .with_topics(vec![topic]);
    if v < 3 {
        return request;
    }
    request
        .with_member_id(text(committer.0))
        .with_group_instance_id(committer.1.map(text))
        .with_generation_id(committer.2)
}

/// Sends TxnOffsetCommit with retries, and returns the error codes in partition order.
async fn send(client: &mut RawClient, request: &TxnOffsetCommitRequest, v: i16) -> Vec<i16> {
    let send = async || -> Vec<i16> {
        let response = client.call(request, v).await.unwrap();
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let mut partitions: Vec<_> = partitions.collect();
        // Kafka lists failed partitions first.
        partitions.sort_by_key(|partition| partition.partition_index);
        partitions.iter().map(|p| p.error_code).collect()
    };
    retry(send, |codes| !codes.iter().any(|it| RETRIABLE.contains(it))).await
}

/// The committed offset and error code of partition 0, without and then with `require_stable`.
async fn fetch(client: &mut RawClient, group: &str, topic: &str) -> [(i64, i16); 2] {
    let mut found = [(0, 0); 2];
    for (slot, require_stable) in found.iter_mut().zip([false, true]) {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(ops::topic_name(topic))
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(group_id(group))
            .with_topics(Some(vec![topic]))
            .with_require_stable(require_stable);
        // After a restart, the group may still be loading.
        let response = client
            .call_until(&request, 7, |it| it.error_code != 14)
            .await;
        assert_eq!(response.error_code, 0);
        let partition = &response.topics[0].partitions[0];
        *slot = (partition.committed_offset, partition.error_code);
    }
    found
}

/// Waits for the group and transaction coordinators, then starts a new session.
async fn connect_and_init(target: &Target, id: &str, group: &str) -> (RawClient, Session) {
    groups::connect(target, group).await;
    let mut client = connect(target, id).await;
    let session = new_session(&mut client, id).await;
    (client, session)
}

#[tokio::test]
async fn staged_offsets_are_invisible() {
    let target = Target::shared();
    target.with_topic("t53", 2).await;
    let (mut client, session) = connect_and_init(&target, "t53", "g53").await;
    let first = group::commit(&mut client, "g53", ("", -1), "t53", &[(0, 5)]);
    first.await.unwrap();
    assert_eq!(add_group(&mut client, "t53", session, "g53", 0).await, 0);
    let request = commit_request(
        ("t53", session),
        "g53",
        NO_MEMBER,
        "t53",
        &[(0, 8), (7, 1)],
        3,
    );
    assert_eq!(send(&mut client, &request, 3).await, [0, 3]);
    assert_eq!(fetch(&mut client, "g53", "t53").await, [(5, 0), (-1, 88)]);
    // A later offset in the same transaction replaces the staged one.
    let request = commit_request(("t53", session), "g53", NO_MEMBER, "t53", &[(0, 9)], 0);
    assert_eq!(send(&mut client, &request, 0).await, [0]);
    assert_eq!(fetch(&mut client, "g53", "t53").await, [(5, 0), (-1, 88)]);
}

#[tokio::test]
async fn staged_offsets_become_visible_only_on_commit() {
    let target = Target::shared();
    target.with_topic("t54", 1).await;
    let (mut client, mut session) = connect_and_init(&target, "t54", "g54").await;
    for (staged, commit, seen) in [(8, false, -1), (8, true, 8), (20, false, 8), (21, true, 21)] {
        let request = commit_request(("t54", session), "g54", NO_MEMBER, "t54", &[(0, staged)], 5);
        assert_eq!(send(&mut client, &request, 5).await, [0]);
        assert_eq!(fetch(&mut client, "g54", "t54").await[1], (-1, 88));
        let (code, pid, epoch) = end(&mut client, "t54", session, commit, 5).await;
        assert_eq!((code, pid), (0, session.0));
        session = (pid, epoch);
        let state = if commit {
            "CompleteCommit"
        } else {
            "CompleteAbort"
        };
        await_state(&mut client, "t54", state).await;
        assert_eq!(fetch(&mut client, "g54", "t54").await, [(seen, 0); 2]);
    }
    // A later plain commit wins over a staged offset, even if the transaction commits afterwards.
    let request = commit_request(("t54", session), "g54", NO_MEMBER, "t54", &[(0, 30)], 5);
    assert_eq!(send(&mut client, &request, 5).await, [0]);
    let later = group::commit(&mut client, "g54", ("", -1), "t54", &[(0, 9)]);
    later.await.unwrap();
    assert_eq!(end(&mut client, "t54", session, true, 5).await.0, 0);
    await_state(&mut client, "t54", "CompleteCommit").await;
    assert_eq!(fetch(&mut client, "g54", "t54").await, [(9, 0), (9, 0)]);
}

#[tokio::test]
async fn staged_offsets_survive_a_kill() {
    let target = Target::start(&[]);
    target.with_topic("t55", 1).await;
    let (mut client, session) = connect_and_init(&target, "t55", "g55").await;
    let request = commit_request(("t55", session), "g55", NO_MEMBER, "t55", &[(0, 8)], 5);
    assert_eq!(send(&mut client, &request, 5).await, [0]);
    drop(client);
    target.kill_and_restart();
    groups::connect(&target, "g55").await;
    let mut client = connect(&target, "t55").await;
    let open = describe(&mut client, "t55").await;
    assert_eq!(open.transaction_state.as_str(), "Ongoing");
    assert_eq!(fetch(&mut client, "g55", "t55").await, [(-1, 0), (-1, 88)]);
    assert_eq!(end(&mut client, "t55", session, true, 5).await.0, 0);
    await_state(&mut client, "t55", "CompleteCommit").await;
    assert_eq!(fetch(&mut client, "g55", "t55").await, [(8, 0); 2]);
}

#[tokio::test]
async fn txn_offset_commit_validates_member_and_generation() {
    let target = Target::shared();
    target.with_topic("t56", 1).await;
    let shape = join_params("g56", "");
    let mut one = join(&target, &shape).await;
    let (mut client, session) = connect_and_init(&target, "t56", "g56").await;
    assert_eq!(add_group(&mut client, "t56", session, "g56", 3).await, 0);
    let id = one.id.clone();
    let generation = one.generation;
    let mut stage = async |committer: Committer<'_>| {
        let request = commit_request(("t56", session), "g56", committer, "t56", &[(0, 8)], 3);
        send(&mut client, &request, 3).await
    };
    // Before SyncGroup, a transactional commit is accepted but a plain one is not.
    assert_eq!(stage((&id, None, generation)).await, [0]);
    let plain = group::commit_request("g56", (&id, generation), "t56", &[(0, 8)]);
    let plain = one
        .client
        .call(&plain, group::COMMIT_VERSION)
        .await
        .unwrap();
    assert_eq!(plain.topics[0].partitions[0].error_code, 27);
    let synced = one.sync("g56", &[(&id, "a")]).await;
    assert_eq!(synced.error_code, 0);
    for (committer, code) in [
        ((&*id, None, generation), 0),
        ((&*id, None, generation - 1), 22),
        ((&*id, None, generation + 1), 22),
        (("nobody", None, generation), 25),
        ((&*id, None, -1), 22),
        (("", None, -1), 0),
    ] {
        assert_eq!(stage(committer).await, [code], "{committer:?}");
    }
}

#[tokio::test]
async fn txn_offset_commit_validates_the_static_instance_id() {
    let target = Target::shared();
    target.with_topic("t56-static", 1).await;
    let mut shape = join_params("g56-static", "");
    shape.instance = Some("i");
    let mut one = join(&target, &shape).await;
    let id = one.id.clone();
    assert_eq!(one.sync("g56-static", &[(&id, "a")]).await.error_code, 0);
    let (mut client, session) = connect_and_init(&target, "t56-static", "g56-static").await;
    for (committer, code) in [
        ((&*id, Some("i"), one.generation), 0),
        (("nobody", Some("i"), one.generation), 82),
        ((&*id, Some("j"), one.generation), 25),
    ] {
        let offsets = [(0, 8)];
        let request = commit_request(
            ("t56-static", session),
            "g56-static",
            committer,
            "t56-static",
            &offsets,
            5,
        );
        assert_eq!(
            send(&mut client, &request, 5).await,
            [code],
            "{committer:?}"
        );
    }
}

#[tokio::test]
async fn txn_offset_commit_to_an_unknown_group_needs_no_generation() {
    let target = Target::shared();
    target.with_topic("t59", 1).await;
    let (mut client, session) = connect_and_init(&target, "t59", "g59").await;
    for (group, committer, version, code) in [
        ("g59-a", ("x", None, 3), 3, 22),
        ("g59-a", ("x", None, 3), 5, 22),
        ("g59-b", NO_MEMBER, 3, 0),
        ("g59-c", NO_MEMBER, 5, 0),
        ("", NO_MEMBER, 3, 24),
        ("", NO_MEMBER, 5, 24),
    ] {
        if !group.is_empty() {
            groups::connect(&target, group).await;
            assert_eq!(add_group(&mut client, "t59", session, group, 3).await, 0);
        }
        let request = commit_request(
            ("t59", session),
            group,
            committer,
            "t59",
            &[(0, 8)],
            version,
        );
        let codes = send(&mut client, &request, version).await;
        assert_eq!(codes, [code], "{group} v{version}");
    }
}

#[tokio::test]
async fn add_offsets_without_a_commit_creates_no_group() {
    let target = Target::shared();
    let (mut client, session) = connect_and_init(&target, "t60", "g60").await;
    for (commit, state) in [(false, "CompleteAbort"), (true, "CompleteCommit")] {
        assert_eq!(add_group(&mut client, "t60", session, "g60", 3).await, 0);
        assert_eq!(end(&mut client, "t60", session, commit, 3).await.0, 0);
        await_state(&mut client, "t60", state).await;
    }
    let request = DescribeGroupsRequest::default().with_groups(vec![group_id("g60")]);
    let response = client.call(&request, 5).await.unwrap();
    let state = &response.groups[0];
    assert_eq!((state.error_code, state.group_state.as_str()), (0, "Dead"));
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id("g60")]);
    let response = client.call(&request, 2).await.unwrap();
    assert_eq!(response.results[0].error_code, 69);
    let listed = client.call(&ListGroupsRequest::default(), 3).await.unwrap();
    let named = listed
        .groups
        .iter()
        .any(|one| one.group_id == group_id("g60"));
    assert!(!named, "{listed:?}");
}

#[tokio::test]
async fn txn_offset_commit_verifies_the_transaction_first() {
    let target = Target::for_failed_verification();
    target.with_topic("t61", 1).await;
    let (mut client, session) = connect_and_init(&target, "t61", "g61").await;
    let mut stage = async |id: &str, session: Session, v: i16| {
        let request = commit_request((id, session), "g61", NO_MEMBER, "t61", &[(0, 8)], v);
        send(&mut client, &request, v).await[0]
    };
    let mut outside = Vec::new();
    for version in [4, 3, 2, 1, 0, 3, 4] {
        outside.push(stage("t61", session, version).await);
    }
    assert_eq!(outside, [120, 48, 48, 48, 48, 48, 120]);
    for version in 0..=5 {
        assert_eq!(stage("t61-none", session, version).await, 49, "v{version}");
        let other = (session.0 + 1, session.1);
        assert_eq!(stage("t61", other, version).await, 49, "v{version}");
        let stale = (session.0, session.1 + 1);
        assert_eq!(stage("t61", stale, version).await, 47, "v{version}");
    }
    // Version 5 adds the group to the transaction implicitly.
    assert_eq!(stage("t61", session, 5).await, 0);
    let open = describe(&mut client, "t61").await;
    assert_eq!(open.transaction_state.as_str(), "Ongoing");
    assert_eq!(partitions_of(&open)[0].0, "__consumer_offsets");
}

#[tokio::test]
async fn oversized_metadata_fails_only_its_partition() {
    let target = Target::shared();
    target.with_topic("t63", 2).await;
    let (mut client, session) = connect_and_init(&target, "t63", "g63").await;
    let mut request = commit_request(
        ("t63", session),
        "g63",
        NO_MEMBER,
        "t63",
        &[(0, 8), (1, 8)],
        5,
    );
    let long = text(&"x".repeat(4097));
    request.topics[0].partitions[1].committed_metadata = Some(long);
    assert_eq!(send(&mut client, &request, 5).await, [0, 12]);
    assert_eq!(fetch(&mut client, "g63", "t63").await, [(-1, 0), (-1, 88)]);
}
