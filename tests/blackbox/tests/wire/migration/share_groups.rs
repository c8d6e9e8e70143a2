//! Share groups and group configs in `fencepost group`, `assess`, `mirror` and `verify`.

use blackbox::migration::{Log, expect, expect_text, set_group_config};
use kafka_protocol::messages::{ApiVersionsRequest, DescribeShareGroupOffsetsRequest};
use serde_json::{Value, json};

use super::proxy::Proxy;
use super::{Node, source_and_target};

const AGAIN: &str = "records in flight will be delivered again";

impl Node {
    /// Creates the topic `t` with four records, and the share group `s` at offset 1.
    fn fill_share_group(&self) {
        self.run("topic create t -p 1", "");
        self.run("produce t", "a\nb\nc\nd\n");
        self.set_start("s", 1);
    }

    fn set_start(&self, group: &str, offset: i64) {
        let reset = format!("{group} --share --topic t --to-offset {offset}");
        self.run(&format!("group reset-offsets {reset} --execute"), "");
    }

    /// Epoch 0 joins, and -1 leaves.
    async fn share_heartbeat(&self, group: &'static str, epoch: i32) {
        let request = request!(ShareGroupHeartbeatRequest:
            group_id = crate::kit::text(group).into(), member_id = "m".into(), member_epoch = epoch,
            subscribed_topic_names = Some(vec![crate::kit::text("t").into()]));
        let response = self.connect().await.call(&request, 1).await.unwrap();
        assert_eq!(response.error_code, 0);
    }
}

/// The start offset and lag in the first partition.
fn position(address: &str, group: &str) -> Value {
    let rows = expect(
        0,
        &format!("group describe {group} --format json -b {address}"),
    );
    let rows: Value = serde_json::from_str(&rows).unwrap();
    json!([rows[0]["currentOffset"], rows[0]["lag"]])
}

/// Limits DescribeShareGroupOffsets to version 0, as in Kafka 4.1.
fn without_lag(node: &Node) -> std::sync::Arc<Proxy> {
    let proxy = Proxy::start(&node.address);
    proxy.rewrite(|_: &ApiVersionsRequest, response| {
        let api = response.api_keys.iter_mut().find(|it| it.api_key == 90);
        api.unwrap().max_version = 0;
    });
    proxy
}

#[tokio::test]
async fn group_command_describes_resets_and_deletes() {
    let node = Node::start();
    node.fill_share_group();
    let group = |code, arguments: &str, part| {
        expect_text(
            code,
            &format!("group {arguments} -b {}", node.address),
            &[part],
        );
    };
    group(0, "list --type share", "Empty");
    assert_eq!(position(&node.address, "s"), json!([1, 3]));
    assert_eq!(position(&without_lag(&node).address, "s"), json!([1, 3]));
    node.share_heartbeat("s", 0).await;
    group(0, "describe s --members", "t(0)");
    let shift = "reset-offsets s --all-topics --shift-by 2 --execute";
    group(1, shift, "stop its consumers");
    group(1, "delete s", "NON_EMPTY_GROUP (68)");
    node.share_heartbeat("s", -1).await;
    group(0, shift, "true");
    node.commit("c", "t", 1).await;
    group(
        1,
        "reset-offsets c --share --topic t --to-latest",
        "not a share group",
    );
    group(0, "delete --all-groups", "true");
    assert_eq!(position(&node.address, "s"), json!([3, 1]));
    node.run("topic alter t -p 2", "");
    group(2, "delete-offsets s --topic t:0", "by topic");
    group(0, "delete-offsets s --topic t", "true");
    assert_eq!(position(&node.address, "s"), json!([null, null]));
    group(0, "delete --all-groups --share", "true");
    group(1, "describe s", "does not exist");
}

#[tokio::test]
async fn start_offsets_move_to_the_target_and_back() {
    let (source, target, mirror, verify) = &source_and_target();
    let (from, to) = (&source.address, &target.address);
    source.fill_share_group();
    expect_text(
        0,
        &format!("assess {from}"),
        &["share protocol is supported", AGAIN],
    );
    expect_text(0, mirror, &[AGAIN]);
    source.set_start("s", 2);
    expect_text(1, verify, &["would replay 1 record"]);
    source.share_heartbeat("s", 0).await;
    let promote = &format!("{mirror} --promote");
    expect_text(1, promote, &["group s still has members"]);
    source.share_heartbeat("s", -1).await;
    expect(0, promote);
    expect_text(0, verify, &["resumes at the same record", AGAIN]);
    assert_eq!(position(to, "s"), json!([2, 2]));

    // Offset 5 is a marker, so `f` returns at offset 5.
    target.run("produce t --txn a", "e\n");
    target.run("produce t", "f\n");
    target.set_start("s", 6);
    let back = format!("mirror --back --quiet-time 0 --from {to} --to {from}");
    expect_text(0, &back, &["share group s is not moved"]);
    let file = target.dir.path().join("offsets.csv").display().to_string();
    let verify = format!("verify {to} {from} --match content --settle 0 --offsets-out {file}");
    expect(1, &verify);
    source.run(
        &format!("group reset-offsets --all-groups --from-file {file} --execute"),
        "",
    );
    assert_eq!(position(from, "s")[0], 5);
    expect(0, &verify);

    source.run(
        "group reset-offsets c --topic t --to-earliest --execute",
        "",
    );
    std::fs::write(&file, "s,t,0,0\nc,t,0,1\n").unwrap();
    let reset = format!("group reset-offsets -b {from} --all-groups --share --from-file {file}");
    let reason = "group c is not a share group; omit --share";
    expect_text(1, &format!("{reset} --execute"), &[reason]);
    assert_eq!(position(from, "s")[0], 5);
}

#[tokio::test]
async fn conflicts_on_the_target_block_the_cut_over() {
    let (source, target, mirror, verify) = &source_and_target();
    source.fill_share_group();
    source.set_start("active", 1);
    expect(0, mirror);
    target.set_start("s", 3);
    target.set_start("extra", 3);
    target.share_heartbeat("active", 0).await;
    source.set_start("typed", 1);
    target.commit("typed", "t", 1).await;
    let reasons = [
        "share group s: the start offset on t-0 is not copied: the target has a higher one",
        "share group extra: only the target has",
        "share group active is not copied: it is active",
        "share group typed is not copied: it has another type",
        "nothing was promoted",
    ];
    expect_text(1, &format!("{mirror} --promote"), &reasons);
    expect_text(
        1,
        verify,
        &["would skip 2 records", "share group on only one side"],
    );
}

#[test]
fn unset_offsets_and_a_target_without_share_groups_are_reported() {
    let (source, target, ..) = &source_and_target();
    source.fill_share_group();
    let (unset, old) = (without_lag(source), Proxy::start(&target.address));
    unset.rewrite(|_: &DescribeShareGroupOffsetsRequest, response| {
        response.groups[0].topics[0].partitions[0].start_offset = -1;
        // Kafka omits an added partition, which starts at its beginning.
        response.groups[0].topics[0].partitions.truncate(1);
    });
    let mirror = format!("mirror --from {} --to {}", unset.address, target.address);
    source.run("topic alter t -p 2", "");
    expect_text(0, &mirror, &["no start offset in 1 partition"]);
    let copied = target.run("group describe s", "");
    let rows: Vec<Vec<_>> = copied
        .lines()
        .map(|it| it.split_whitespace().take(4).collect())
        .collect();
    assert!(rows.contains(&vec!["s", "t", "1", "0"]), "{copied}");
    target.run("group delete s", "");
    old.rewrite(|_: &ApiVersionsRequest, it| it.api_keys.retain(|api| api.api_key < 76));
    let promote = format!(
        "mirror --promote --quiet-time 0 --from {} --to {}",
        source.address, old.address
    );
    expect_text(
        1,
        &promote,
        &["has no share groups", "nothing was promoted"],
    );
}

#[tokio::test]
async fn configs_that_affect_delivery_must_be_equal() {
    let (source, target, mirror, verify) = &source_and_target();
    let (from, to) = (&source.address, &target.address);
    source.fill_share_group();
    expect(0, mirror);
    set_group_config(from, "s", "share.isolation.level=read_committed").await;
    set_group_config(to, "s", "share.auto.offset.reset=earliest").await;
    expect_text(1, verify, &["read_committed on LEFT", "earliest on RIGHT"]);
    expect(0, mirror);
    expect(0, verify);

    for setting in [
        "errors.deadletterqueue.topic.name=failed",
        "errors.deadletterqueue.copy.record.enable=true",
    ] {
        set_group_config(from, "s", setting).await;
    }
    expect_text(
        0,
        &format!("assess {from}"),
        &["set errors.deadletterqueue.topic.name.prefix"],
    );
    expect_text(1, verify, &["failed on LEFT", "true on LEFT"]);
    expect_text(0, mirror, &["topic failed is neither selected nor on"]);
    expect(0, verify);

    let mut without = Node::start();
    without.restart_with(["share.version=1".to_owned()]);
    let promote = format!(
        "mirror --promote --quiet-time 0 --from {from} --to {}",
        without.address
    );
    expect_text(
        1,
        &promote,
        &[
            "=failed is not copied: INVALID_CONFIG (40)",
            "nothing was promoted",
        ],
    );
}

#[tokio::test]
async fn consumer_configs_are_copied_until_the_promotion() {
    let (source, target, mirror, verify) = &source_and_target();
    Log::default()
        .records("a=1")
        .create(&source.address, "t", "")
        .await;
    source.commit("c", "t", 1).await;
    for group in ["c", "future"] {
        set_group_config(&source.address, group, "consumer.session.timeout.ms=50000").await;
    }
    let differences = || expect(0, verify).matches("is 50000 on LEFT").count();
    expect(0, &format!("{mirror} --topics t"));
    assert_eq!(differences(), 1);
    expect(0, &format!("{mirror} --detach"));
    assert_eq!(differences(), 0);
    set_group_config(&target.address, "c", "consumer.session.timeout.ms=55000").await;
    source.run("topic create other", "");
    expect(0, mirror);
    assert_eq!(differences(), 1);
}
