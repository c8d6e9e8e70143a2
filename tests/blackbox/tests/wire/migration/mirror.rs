use std::process::Command;

use blackbox::migration::{Log, MIRROR, expect, expect_text, spawn, spec};
use blackbox::raw::batch::BatchSpec;
use blackbox::raw::{fetch, group, ops, txn};
use blackbox::wallclock::eventually;
use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::{Node, source_and_target};
use crate::kit::{self, P};
use crate::reading::fetch_batch;
use crate::txn_apis;

impl Node {
    /// Kills the broker, and starts it without its snapshots of `topic`.
    fn restart_without_snapshots(&mut self, topic: &str) {
        self.gateway.process().kill().unwrap();
        for file in ["producer-state.snapshot", "txn-index.snapshot"] {
            std::fs::remove_file(self.data().join(topic).join("0").join(file)).ok();
        }
        self.gateway.restart().unwrap();
    }
}

#[tokio::test]
async fn log_start_inside_an_aborted_batch_above_u32_max_is_mirrored() {
    let (source, mut target, mirror, verify) = source_and_target();
    let far = Log::default().gap(i32::MAX).gap(i32::MAX).gap(10);
    let at = far.end;
    let log = far
        .txn(7, "a=1 b=2")
        .txn(8, "c=3")
        .marker(7, false)
        .marker(8, true)
        .records("d=4");
    log.create(&source.address, "t", "").await;
    log.rest()
        .import(&source.address, "t", at + 1)
        .await
        .unwrap();
    expect(0, &mirror);
    let committed = format!("{}:3,{}:4,", at + 2, at + 5);
    for _ in 0..2 {
        assert_eq!(target.read("t", "committed"), committed);
        assert_eq!(
            target.read("t", "uncommitted"),
            format!("{}:2,{committed}", at + 1)
        );
        expect(0, &verify);
        target.restart_without_snapshots("t");
    }
}

#[tokio::test]
async fn a_killed_mirror_or_leader_resumes_to_an_equal_copy() {
    let (source, mut target, mirror, verify) = source_and_target();
    source.run("topic create t -p 8", "");
    let input = format!("{}\n", "x".repeat(999)).repeat(12_000);
    source.run("produce t --txn a", &input);
    let admin = target.gateway.admin_address();
    let fired = |count| {
        expect(0, &format!("fault list --admin {admin} --format jsonl"))
            .contains(&format!("\"fired\":{count}"))
    };
    // Four probes come first. The next imports are applied, and their responses are held.
    expect(
        0,
        &format!("fault add delay --ms 60000 --api Produce --nth 5 --times 2 --admin {admin}"),
    );
    let mut first = spawn(&mirror);
    eventually("imports are under way", || fired(2));
    first.kill().unwrap();
    source.run("produce t --txn a", &input);
    expect(
        0,
        &format!("fault add delay --ms 60000 --api Produce --nth 5 --admin {admin}"),
    );
    // Two mirrors at once are safe too.
    let running = [spawn(&mirror), spawn(&mirror)];
    eventually("imports are under way", || fired(1));
    target.restart_without_snapshots("t");
    for mut process in running {
        assert!(process.child().wait().unwrap().success());
    }
    expect_text(0, &verify, &["24000 committed records in 8 partitions"]);
}

#[tokio::test]
async fn imported_batches_belong_to_no_leader_epoch() {
    let mut target = Node::start();
    let log = Log::default().records("a=1").gap(5).records("b=2");
    log.create(&target.address, "t", "").await;
    target.restart_without_snapshots("t");
    let client = &mut target.connect().await;
    let batches = fetch::batches(&fetch_batch(client, "t", 0).await).unwrap();
    let found: Vec<_> = batches
        .iter()
        .map(|it| (it.base, &it.bytes[12..16]))
        .collect();
    assert_eq!(
        found,
        [(0, &[0xff; 4][..]), (6, &[0xff; 4][..])],
        "and the filler is left out"
    );
    let current = ops::metadata(client, "t").await.unwrap().topics[0].partitions[0].leader_epoch;
    for epoch in 0..=current {
        let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(ops::topic_name("t"))
            .with_partitions(vec![partition]);
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
        let end = client.call(&request, 4).await.unwrap().topics[0].partitions[0].clone();
        assert_eq!(
            (end.error_code, end.leader_epoch, end.end_offset),
            (0, epoch, 7)
        );
    }
}

#[tokio::test]
async fn a_producer_with_an_imported_id_starts_afresh() {
    let (source, mut target, mirror, _) = source_and_target();
    source.run("produce t --txn a", "old\n");
    source.run("produce t", "old\n");
    expect_text(0, &format!("{mirror} --detach"), &["detached"]);
    target.restart_without_snapshots("t");
    let client = &mut target.connect().await;
    let batches = fetch::batches(&fetch_batch(client, "t", 0).await).unwrap();
    for (offset, batch) in (3..).zip(batches.iter().filter(|batch| !batch.control)) {
        let id = i64::from_be_bytes(batch.bytes[43..51].try_into().unwrap());
        assert_eq!(
            kit::produce(client, "t", P(id, 0, 0, 1).batch()).await,
            (0, offset)
        );
    }
    assert_eq!(target.read("t", "committed"), "0:old,2:old,3:v0,4:v0,");
}

#[tokio::test]
async fn mirror_topics_accept_only_imports_and_other_topics_reject_them() {
    let target = Node::start();
    let (address, log) = (&target.address, Log::default().records("a=1"));
    log.create(address, "t", "").await;
    let client = &mut target.connect().await;
    let session = txn_apis::new_session(client, "a").await;
    assert_eq!(kit::produce(client, "t", kit::plain(1)).await.0, 44);
    assert_eq!(
        txn_apis::add(client, "a", session, &[("t", &[0])], 3).await,
        [44]
    );
    let batch = BatchSpec {
        attributes: txn::TRANSACTIONAL,
        ..P(session.0, session.1, 0, 1).spec()
    };
    let request = txn::produce_request("a", "t", 0, batch.build());
    assert_eq!(
        txn_apis::produce(client, &request, 12).await[0].error_code,
        44
    );
    txn_apis::end(client, "a", session, false, 5).await;
    let marker = "txn abort --topic t --partition 0 --producer-id 7 --producer-epoch 0 \
                  --coordinator-epoch 0";
    for command in [marker, "topic delete-records t -p 0 --before 1"] {
        expect_text(1, &format!("{command} -b {address}"), &["POLICY_VIOLATION"]);
    }
    assert_eq!(kit::end_offset(client, "t").await, 1);

    assert_eq!(
        log.import(address, "t", 0).await.unwrap().error_code,
        1,
        "a repeated import"
    );
    let mut corrupt = spec("b=2").build().to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    assert_eq!(
        log.rest()
            .batch(&corrupt)
            .import(address, "t", 0)
            .await
            .unwrap()
            .error_code,
        87
    );
    target.run("topic create plain", "");
    assert_eq!(
        log.import(address, "plain", 0).await.unwrap().error_code,
        44
    );
    for (topic, config) in [
        ("plain", MIRROR),
        ("t", "fencepost.mirror.source=a/b"),
        ("plain", "fencepost.mirror.promoted=true"),
    ] {
        expect_text(
            1,
            &format!("topic alter {topic} --set {config} -b {address}"),
            &["INVALID_CONFIG"],
        );
    }
    target.run("topic alter t --delete fencepost.mirror.source", "");
    assert_eq!(kit::produce(client, "t", kit::plain(1)).await.0, 44);
}

#[tokio::test]
async fn an_open_transaction_blocks_promotion_until_it_is_forced() {
    let (mut source, mut target, mirror, _) = source_and_target();
    Log::default()
        .txn(7, "a=1")
        .records("b=2")
        .create(&source.address, "t", "")
        .await;
    expect_text(
        1,
        &format!("{mirror} --promote"),
        &["open transaction from offset 0", "nothing was promoted"],
    );
    target.run("txn find-hanging --topic t --max-transaction-timeout 0", "");
    source.gateway.stop().unwrap();
    expect_text(
        0,
        &format!("{mirror} --promote --force"),
        &["it is aborted here", "--force ignores --from"],
    );
    target.run("produce t", "3\n");
    target.restart_without_snapshots("t");
    assert_eq!(target.read("t", "committed"), "1:2,3:3,");
}

#[tokio::test]
async fn a_follower_tracks_the_source_until_the_cut_over() {
    let (source, target, mirror, verify) = source_and_target();
    source.run("produce t --txn a", "1\n");
    source.run("topic create gone", "");
    let mut follower = spawn(&format!("{mirror} --follow"));
    let is_equal = || {
        blackbox::migration::command(&verify)
            .output()
            .unwrap()
            .status
            .success()
    };
    eventually("the first copy", is_equal);
    source.run("topic delete gone", "");
    source.run(
        "topic alter t --partitions 2 --set retention.bytes=99999999",
        "",
    );
    source.run("produce t -p 1 --txn a", "2\n");
    source.run("produce new", "3\n4\n");
    source.commit("g", "new", 1).await;
    eventually("the changes", is_equal);
    source.run("topic delete-records new -p 0 --before 1", "");
    eventually("the log start", || {
        // A read fails if the log start moves under it.
        let read = (target.gateway).command("consume new -o beginning -e -f %o:%s,", "");
        read.is_ok_and(|records| records == "1:4,")
    });

    let member = &mut source.connect().await;
    let joined = group::join(member, "g", "", "new", 30_000).await.unwrap();
    expect_text(
        1,
        &format!("{mirror} --promote"),
        &["group g still has members"],
    );
    group::leave(member, "g", &joined.member_id).await.unwrap();
    source.commit("g", "new", 2).await;
    expect_text(0, &format!("{mirror} --promote"), &["promoted"]);
    assert!(follower.child().wait().unwrap().success());
    assert_eq!(target.committed("g", "new").await, 2);
    target.run("produce new --txn a", "5\n");
    expect_text(0, &mirror, &["promoted"]);
    assert_eq!(target.read("new", "committed"), "1:4,2:5,");
    assert!(target.run("topic list", "").contains("gone"));
}

#[test]
fn a_source_that_was_truncated_or_recreated_stops_the_mirror() {
    let (mut source, target, mirror, _) = source_and_target();
    source.run("produce t", "1\n");
    let (data, backup) = (source.data(), source.dir.path().join("backup"));
    source.gateway.stop().unwrap();
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&data, &backup])
            .status()
            .unwrap()
            .success()
    );
    source.gateway.restart().unwrap();
    source.run("produce t", "2\n");
    expect(0, &mirror);
    source.gateway.stop().unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&backup, &data).unwrap();
    source.gateway.restart().unwrap();
    expect_text(
        1,
        &mirror,
        &["t-0: the source was truncated: it ends at offset 1"],
    );
    for _ in 0..2 {
        source.run("produce t", "other\n");
        expect_text(1, &mirror, &["has other records at offset 1"]);
    }
    source.run("topic delete t", "");
    source.run("produce t", "1\n2\n3\n");
    expect_text(1, &mirror, &["topic t was deleted and recreated"]);
    assert_eq!(target.read("t", "uncommitted"), "0:1,1:2,");
}

#[tokio::test]
async fn deleted_records_are_skipped_only_on_request() {
    let (source, target, mirror, verify) = source_and_target();
    let first = Log::default().txn(7, "a=1");
    first.create(&source.address, "t", "").await;
    expect(0, &mirror);
    // The marker is among the deleted records.
    first
        .rest()
        .marker(7, true)
        .records("b=2 c=3")
        .import(&source.address, "t", 3)
        .await
        .unwrap();
    expect_text(1, &mirror, &["deleted offsets 1 to 2", "--skip-deleted"]);
    expect(0, &format!("{mirror} --skip-deleted"));
    assert_eq!(target.read("t", "committed"), "3:3,");
    expect(0, &verify);
}

#[tokio::test]
async fn a_compacted_source_keeps_its_gaps_and_oversized_batches() {
    let (source, target, mirror, verify) = source_and_target();
    let large = format!("big={}", "x".repeat(5 << 20));
    let log = Log::default()
        .gap(3)
        .records("a=1")
        .gap(1_000)
        .records(&large)
        .gap(9);
    log.create(&source.address, "t", "-c cleanup.policy=compact")
        .await;
    expect(0, &mirror);
    assert_eq!(
        target.run("consume t -o beginning -e -f %o:%k,", ""),
        "3:a,1004:big,"
    );
    assert_eq!(
        kit::end_offset(&mut target.connect().await, "t").await,
        1_014
    );
    expect(0, &verify);
    source.run("topic alter t --set delete.retention.ms=1", "");
    log.rest()
        .gap(1)
        .records("b=2")
        .import(&source.address, "t", 0)
        .await
        .unwrap();
    expect_text(1, &mirror, &["tombstones may be lost"]);
}

#[tokio::test]
async fn first_copy_fails_if_tombstones_may_have_expired() {
    let (source, _target, mirror, verify) = source_and_target();
    // The large batch fills a response, so the gap arrives in a later one.
    let large = format!("big={}", "x".repeat(5 << 20));
    let log = Log::default().records(&large).gap(1).records("a=1");
    let configs = "-c cleanup.policy=compact -c delete.retention.ms=0";
    log.create(&source.address, "t", configs).await;
    expect_text(1, &mirror, &["tombstones may be lost"]);
    expect(0, &format!("{mirror} --skip-deleted"));
    expect(0, &verify);
}

#[tokio::test]
async fn resumed_copy_warns_if_the_rest_was_compacted() {
    let (source, _target, mirror, _) = source_and_target();
    let warns = || expect(0, &mirror).contains("run `fencepost verify`");
    let mut log = Log::default().records("a=1").gap(1).records("b=2");
    log.create(&source.address, "t", "-c cleanup.policy=compact")
        .await;
    assert!(!warns(), "the first run knows when it began");
    log = log.rest().records("c=3");
    log.import(&source.address, "t", 0).await.unwrap();
    assert!(!warns(), "nothing was compacted");
    log = log.rest().gap(1).records("d=4");
    log.import(&source.address, "t", 0).await.unwrap();
    assert!(warns());
}

#[tokio::test]
async fn a_group_that_would_resume_elsewhere_blocks_promotion() {
    let (source, target, mirror, verify) = source_and_target();
    source.run("produce t", "1\n2\n3\n");
    source.commit("rewound", "t", 3).await;
    source.commit("deleted", "t", 3).await;
    expect(0, &mirror);
    source.run("group delete deleted", "");
    source.commit("rewound", "t", 1).await;
    source.commit("past", "t", 9).await;
    let parts = [
        "group rewound: the offset on t-0 is not copied: the target has a higher one",
        "group past: the offset on t-0 is not copied: it is past the end",
        "group deleted: only the target has an offset on t-0",
        "nothing was promoted",
    ];
    expect_text(1, &format!("{mirror} --promote"), &parts);
    let client = &mut target.connect().await;
    assert_eq!(kit::produce(client, "t", kit::plain(1)).await.0, 44);
    target.commit("rewound", "t", 1).await;
    source.commit("past", "t", 3).await;
    assert!(!expect(0, &mirror).contains("not copied"));
    expect(0, &verify);
}

#[tokio::test]
async fn group_offsets_are_never_lowered_and_active_groups_are_skipped() {
    let (source, target, mirror, _) = source_and_target();
    source.run("produce t", "1\n2\n3\n");
    for name in ["ahead", "active"] {
        source.commit(name, "t", 1).await;
    }
    expect(0, &mirror);
    target.commit("ahead", "t", 3).await;
    let member = &mut target.connect().await;
    group::join(member, "active", "", "t", 30_000)
        .await
        .unwrap();
    for name in ["ahead", "active"] {
        source.commit(name, "t", 2).await;
    }
    expect_text(
        0,
        &mirror,
        &[
            "group active is active on the target",
            "the target has a higher one",
        ],
    );
    assert_eq!(
        (
            target.committed("ahead", "t").await,
            target.committed("active", "t").await
        ),
        (3, 1)
    );
}

#[test]
fn detached_copy_is_rejected_for_a_later_cut_over() {
    let (source, target, mirror, _) = source_and_target();
    source.run("produce t", "1\n");
    expect(0, &format!("{mirror} --detach"));
    target.run("produce t", "test\n");
    expect(0, &format!("{mirror} --promote"));
    source.run("produce t", "2\n");
    for mode in ["", "--follow", "--detach", "--promote"] {
        expect_text(
            1,
            &format!("{mirror} {mode}"),
            &["topic t was already promoted or detached"],
        );
    }
}

#[test]
fn bad_input_changes_nothing() {
    let (source, mut target, mirror, _) = source_and_target();
    source.run("topic create a b", "");
    target.run("produce b", "mine\n");
    expect_text(
        1,
        &mirror,
        &["topic b already exists on the target and is not a mirror"],
    );
    expect_text(2, &format!("{mirror} --topics a,c"), &["matches c"]);
    expect_text(
        2,
        &format!("{mirror} --topics *"),
        &["not a regular expression"],
    );
    expect(2, &format!("mirror --from {0} --to {0}", source.address));
    assert_eq!(
        target.run("topic list --format jsonl", "").lines().count(),
        1
    );
    target.gateway.stop().unwrap();
    expect(3, &mirror);
}

#[test]
fn hundreds_of_partitions_are_copied_and_made_writable() {
    let (source, _target, mirror, verify) = source_and_target();
    source.run("topic create t -p 260", "");
    let input: Vec<_> = (0..3_000).map(|key| format!("{key}:v")).collect();
    source.run("produce t -K :", &input.join("\n"));
    expect(0, &format!("{mirror} --detach"));
    expect_text(0, &verify, &["3000 committed records in 260 partitions"]);
}

#[tokio::test]
async fn unchanged_groups_take_one_request_on_each_side() {
    let (source, target, mirror, verify) = source_and_target();
    Log::default()
        .records("a=1")
        .create(&source.address, "t", "")
        .await;
    for name in ["a", "b", "c"] {
        source.commit(name, "t", 1).await;
    }
    expect(0, &mirror);
    expect(0, &verify);
    for node in [&source, &target] {
        let fault = "fault add error --code 30 --api OffsetFetch --nth 2 --admin";
        expect(0, &format!("{fault} {}", node.gateway.admin_address()));
    }
    expect(0, &mirror);
}
