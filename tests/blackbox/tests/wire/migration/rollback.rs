//! `mirror --back`, with a second Fencepost as the original cluster.

mod fixture;

use blackbox::migration::{Log, expect, expect_text, spawn};
use blackbox::raw::group;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::{FetchRequest, GroupId, OffsetFetchRequest};

use super::proxy::Proxy;
use super::{Node, source_and_target};

struct Move {
    old: Node,
    new: Node,
    detach: String,
    back: String,
    verify: String,
}

impl Move {
    fn start() -> Self {
        let (old, new, mirror, _) = source_and_target();
        let (from, to) = (&new.address, &old.address);
        Self {
            detach: format!("{mirror} --detach"),
            back: format!("mirror --back --quiet-time 2 --from {from} --to {to}"),
            verify: format!("verify {from} {to} --match content --settle 0"),
            old,
            new,
        }
    }

    /// Starts a rollback that must fail with `message`. It pauses in its first Fetch from
    /// Fencepost while `meanwhile` runs.
    fn interrupt(&self, topic: &str, message: &'static str, meanwhile: impl FnOnce()) {
        let proxy = Proxy::start(&self.new.address);
        let (paused, has_paused) = std::sync::mpsc::channel();
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        proxy.rewrite(move |_: &FetchRequest, _| {
            paused.send(()).ok();
            resumed.recv().ok();
        });
        let (from, to) = (&proxy.address, &self.old.address);
        let back = format!("mirror --back --quiet-time 2 --from {from} --to {to} --topics {topic}");
        let run = std::thread::spawn(move || expect_text(1, &back, &[message]));
        eventually("the copy has begun", || has_paused.try_recv().is_ok());
        meanwhile();
        drop(resume);
        run.join().unwrap();
    }
}

impl Node {
    fn values(&self, topic: &str) -> String {
        self.run(
            &format!("consume {topic} -o beginning -e -f %s --isolation read_committed"),
            "",
        )
    }

    fn fault_command(&self, arguments: &str) -> String {
        expect(
            0,
            &format!("fault {arguments} --admin {}", self.gateway.admin_address()),
        )
    }

    /// Creates the mirror of a topic of `old` from `log`, and promotes it with this end offset.
    async fn promoted(&self, old: &Self, topic: &str, log: Log, end: i64) {
        let (from, to) = (&old.address, &self.address);
        expect(
            0,
            &format!("mirror --from {from} --to {to} --topics {topic}"),
        );
        assert_eq!(log.import(to, topic, 0).await.unwrap().error_code, 0);
        let configs = "-s fencepost.mirror.promoted=true -s fencepost.mirror.copied.offsets";
        self.run(&format!("topic alter {topic} {configs}={end}"), "");
        self.run(
            "produce __fencepost_cut_over -K :",
            &format!("{topic}:[{end}]"),
        );
    }
}

#[tokio::test]
async fn records_topics_and_groups_return_once() {
    let Move {
        old,
        new,
        detach,
        back,
        verify,
    } = &Move::start();
    old.run("topic create t same -p 1", "");
    old.run("produce t", "a\nb\n");
    old.run("produce same", "x\nx\nx\n");
    expect(0, &format!("{detach} --topics same"));
    new.run("topic delete-records same -p 0 --before 1", "");
    // The list of ends is stale, so only their sum is known. Offsets 3 and 6 are markers.
    let log = Log::default().gap(2).rest().txn(7, "k=X").marker(7, false);
    new.promoted(old, "t", log.txn(7, "k=c k=d").marker(7, true), 2)
        .await;
    new.run("produce __fencepost_cut_over -K :", "t:[7]");
    new.run("produce t -H h=1 -H null -k key", "e\n");
    new.run("topic alter t -p 2", "");
    new.run("produce t -p 1 --txn a", "f\n");
    // This record fits into `max.message.bytes` only when it is compressed.
    new.run("topic create added -p 1 -c compression.type=gzip", "");
    new.run("produce added", &"z".repeat(5_000));
    new.run("topic alter added -s max.message.bytes=500", "");
    let positions = [(1, 1), (2, 2), (3, 2), (5, 3), (6, 4), (8, 6)];
    for (offset, _) in positions {
        let mut commit =
            group::commit_request(&format!("g{offset}"), ("", -1), "t", &[(0, offset)]);
        commit.topics[0].partitions[0].committed_metadata = Some("time".into());
        new.connect().await.call(&commit, 8).await.unwrap();
    }
    expect(1, verify);
    expect_text(
        0,
        &format!("{back} --topics same"),
        &["--topics omits added, t, with"],
    );
    expect_text(0, back, &["moved 6 groups", "rolled-back"]);
    expect(0, verify);
    assert_eq!(old.values("t -p 0"), "abcde");
    for (offset, expected) in positions {
        let fetch = OffsetFetchRequest::default().with_topics(None);
        let fetch = fetch.with_group_id(GroupId(format!("g{offset}").into()));
        let response = old.connect().await.call(&fetch, 7).await.unwrap();
        let found = &response.topics[0].partitions[0];
        assert_eq!(
            (found.committed_offset, found.metadata.as_deref()),
            (expected, Some("time"))
        );
    }

    old.run("produce t -p 0", "g\n");
    old.commit("g5", "t", 7).await;
    expect(0, back);
    assert_eq!(old.values("t -p 0"), "abcdeg");
    assert_eq!(old.committed("g5", "t").await, 7);
}

#[tokio::test]
async fn a_killed_rollback_resumes_without_duplicates() {
    let Move {
        old,
        new,
        detach,
        back,
        verify,
    } = &Move::start();
    old.run("topic create t -p 1", "");
    expect(0, detach);
    // These take three transactions.
    let lines: Vec<_> = (0..900).map(|n| format!("{n:010000}\n")).collect();
    new.run("produce t", &lines.concat());
    new.commit("early", "t", 10).await;
    new.commit("late", "t", 890).await;
    old.fault_command("add lose-response --api Produce --topic t --nth 2");
    old.fault_command("add lose-response --api EndTxn --nth 2");
    expect_text(
        3,
        &format!("{back} --groups late"),
        &["run the command again"],
    );
    for (fired, request) in [(3, "Produce --topic t"), (4, "TxnOffsetCommit")] {
        old.fault_command(&format!("add delay --ms 60000 --nth 1 --api {request}"));
        let mut run = spawn(back);
        eventually(request, || {
            old.fault_command("list --format jsonl")
                .matches("\"fired\":1")
                .count()
                == fired
        });
        run.kill().unwrap();
    }
    assert_eq!(old.committed("early", "t").await, -1);
    expect_text(
        0,
        back,
        &["moved 2 groups", "have yet to pass them: early\n"],
    );
    expect_text(
        0,
        verify,
        &["900 committed records", "it also gets aborted records"],
    );
}

#[test]
fn concurrent_clients_and_rollbacks_stop_a_run() {
    let both = Move::start();
    let Move { old, new, back, .. } = &both;
    new.run("topic create foreign twice moving -p 1", "");
    for topic in ["foreign", "twice", "moving"] {
        new.run(&format!("produce {topic}"), "a\n");
    }
    both.interrupt("foreign", "another client may be writing", || {
        old.run("produce foreign", "b\n");
    });
    expect_text(1, back, &["foreign-0: another client has written"]);
    assert_eq!(old.values("foreign"), "b");
    old.run("topic delete foreign", "");
    both.interrupt("moving", "moving-0 is still in use", || {
        new.run("produce moving", "b\n");
    });
    both.interrupt("twice", "another rollback has started", || {
        expect(0, back);
    });
    assert_eq!(
        ["foreign", "twice", "moving"].map(|it| old.values(it)),
        ["a", "a", "ab"]
    );
}

#[tokio::test]
async fn an_unsafe_rollback_writes_nothing() {
    let Move {
        old,
        new,
        detach,
        back,
        ..
    } = &Move::start();
    let open = Log::default().txn(7, "a=1");
    for topic in ["open", "committed", "aborted"] {
        open.create(&old.address, topic, "").await;
    }
    old.run("topic create ahead used expired -p 1", "");
    for topic in ["used", "expired"] {
        old.run(&format!("produce {topic}"), "a\nb\n");
        old.commit("g", topic, 1).await;
    }
    expect(0, detach);
    for (topic, commit) in [("committed", true), ("aborted", false)] {
        open.rest()
            .marker(7, commit)
            .import(&old.address, topic, 0)
            .await
            .unwrap();
    }
    old.run("produce ahead", "a\n");
    old.run("topic delete-records expired -p 0 --before 2", "");
    old.commit("g", "used", 2).await;
    for node in [old, new] {
        group::join(&mut node.connect().await, "g", "", "used", 60_000)
            .await
            .unwrap();
    }
    let text = expect(1, back);
    for reason in [
        "group g still has members on Fencepost",
        "group g still has members on the original",
        "open-0: a transaction is open on the original",
        "committed-0: another client has written to the original (a commit marker)",
        "ahead-0: another client has written to the original (a record at offset 0)",
        "used-0: offset 1 of group g would rewind",
        "expired-0: the original has deleted records that group g has not read",
    ] {
        assert!(text.contains(reason), "no {reason:?} in:\n{text}");
    }
    assert!(!text.contains("aborted-0"), "{text}");
    new.run("topic delete __fencepost_cut_over", "");
    expect_text(1, back, &["aborted has other end offsets"]);
    old.run("topic create mirror", "");
    expect(0, &detach.replace("--detach", "--topics mirror"));
    open.create(&new.address, "other", "").await;
    expect_text(
        1,
        back,
        &[
            "mirror has not been promoted",
            "other came from cluster test",
        ],
    );
    expect(
        1,
        &format!("topic describe __fencepost_rollback -b {}", old.address),
    );
}

#[tokio::test]
async fn only_deleted_records_that_are_needed_stop_a_rollback() {
    let Move {
        old,
        new,
        detach,
        back,
        verify,
    } = &Move::start();
    old.run("topic create purged -p 1", "");
    old.run("produce purged", "a\n");
    expect(0, detach);
    new.run("produce purged", "b\nc\nd\n");
    new.run("topic delete-records purged -p 0 --before 2", "");
    expect_text(1, back, &["has deleted offsets 1 to 1"]);
    new.commit("g", "purged", 1).await;
    expect_text(1, back, &["has deleted offsets 1 to 1"]);
    new.commit("g", "purged", 3).await;

    // On Fencepost, compaction has removed the records from before the cut-over.
    for (topic, records) in [("kept", "a b=2 c=2"), ("lost", "b=2")] {
        old.run(
            &format!("topic create {topic} -p 1 -c cleanup.policy=compact"),
            "",
        );
        new.promoted(old, topic, Log::default().gap(5).records(records), 2)
            .await;
        old.run(&format!("produce {topic} -K:"), "a:1\nb:1\n");
    }
    new.commit("g", "kept", 7).await;
    let text = expect(1, back);
    assert!(
        text.contains("lost-0: compaction") && !text.contains("kept-0"),
        "{text}"
    );
    assert_eq!(old.values("purged"), "acd");
    assert_eq!(old.committed("g", "purged").await, -1);
    expect(0, &format!("{back} --skip-deleted"));
    expect(0, &format!("{verify} --topics purged,kept"));
    expect_text(1, verify, &["differs for 1 key"]);
    old.commit("g", "kept", 3).await;
    expect_text(
        1,
        &format!("{verify} --topics kept"),
        &["would replay 1 record"],
    );
}

#[tokio::test]
async fn a_record_or_group_that_cannot_return_stops_a_rollback_before_it_writes() {
    let Move {
        old,
        new,
        detach,
        back,
        ..
    } = &mut Move::start();
    old.restart_with(["transaction.max.timeout.ms=20000".to_owned()]);
    old.run("topic create t -p 1", "");
    old.run("produce t", "a\n");
    old.commit("replays", "t", 1).await;
    expect(0, detach);
    old.run("topic alter t -s max.message.bytes=2000", "");
    new.run(
        "produce t",
        &format!("{}{}\nc\n", "b\n".repeat(100), "x".repeat(3_000)),
    );
    new.run("group delete replays", "");
    expect_text(
        1,
        back,
        &["only the original has an offset of group replays"],
    );
    old.run("group delete replays", "");
    expect_text(1, back, &["offset 101 needs 3070 bytes"]);
    old.run("topic alter t -s max.message.bytes=3070", "");
    expect(0, back);
    assert_eq!(old.read("t", "read_uncommitted").matches(',').count(), 103);
}
