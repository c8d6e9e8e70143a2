//! The outcomes of hanging transactions on Apache Kafka, and their repair.

use blackbox::cluster::TOKEN;
use blackbox::console::Console;
use blackbox::migration::{expect, expect_text};
use blackbox::oracle::KafkaNode;
use blackbox::producer::{Producer, VERIFICATION};
use blackbox::raw::txn::Dialect::{self, V1, V2};
use blackbox::raw::{RawClient, group};
use blackbox::wallclock::eventually;
use serde_json::{Value, json};

use super::{abort_by_marker, await_finding, await_route, block_on, expect_status, start_console};
use crate::console::browse;
use crate::migration::{kafka, kcat};

const FIVE: &str = "k=1 k=2 k=3 k=4 k=5";

fn start(topics: &str) -> KafkaNode {
    let node = kafka(&[
        (VERIFICATION, "false"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    expect(
        0,
        &format!(
            "topic create {topics} -p 1 --timeout 60000 -b {}",
            node.address()
        ),
    );
    node
}

/// Writes five debits, and five credits to `topic`, which is also the transactional ID.
fn transfer(address: &str, topic: &'static str, dialect: Dialect, commit: bool) -> Producer {
    let mut producer = Producer::new(address, topic, "debits", dialect);
    producer.send(FIVE);
    producer.switch_to(topic);
    producer.send(FIVE);
    producer.end(commit).unwrap();
    producer
}

fn await_markers(address: &str) {
    eventually("all markers are written", || {
        !expect(0, &format!("txn list -b {address}")).contains("Prepare")
    });
}

fn committed(address: &str, topic: &str) -> String {
    kcat(address, &format!("-C -e -q -f %s -t {topic}"), "")
}

#[track_caller]
fn await_outcome(console: &Console, topic: &str, result: &str, evidence: &str) -> Value {
    let finding = await_finding(
        console,
        topic,
        &json!({ "cause": "hanging", "outcome": { "complete": true } }),
    );
    assert_eq!(finding["outcome"]["result"], result, "{finding}");
    assert!(
        finding["outcome"].to_string().contains(evidence),
        "{finding}"
    );
    assert_eq!(
        finding["remedies"].to_string().contains("abort"),
        result != "committed",
        "{finding}"
    );
    finding
}

#[test]
#[ignore = "stage console: needs Apache Kafka and Chromium"]
fn lost_markers_and_late_writes_get_their_true_outcomes() {
    let cut = "commit-1 commit-2 undo-1 undo-2 mixed then-late then-stray deleted";
    let mut node = start(&format!("{cut} debits late trimmed input"));
    let address = &node.address();
    transfer(address, "commit-1", V1, true);
    transfer(address, "undo-1", V1, false);
    transfer(address, "undo-2", V2, false);
    transfer(address, "deleted", V2, false);
    // Its later transactions have another outcome.
    let mut busy = transfer(address, "commit-2", V2, true);
    busy.switch_to("debits");
    busy.send(FIVE);
    busy.end(false).unwrap();
    let mut mixed = transfer(address, "mixed", V1, false);
    mixed.send(FIVE);
    mixed.commit().unwrap();
    let mut stager = Producer::new(address, "stager", "debits", V2);
    stager.stage("billing", "input", 7);
    stager.commit().unwrap();
    let mut writers = [
        ("late", V1),
        ("trimmed", V1),
        ("then-late", V1),
        ("then-stray", V2),
    ]
    .map(|(topic, dialect)| transfer(address, topic, dialect, true));
    await_markers(address);
    node.process().kill().unwrap();
    for topic in cut
        .split(' ')
        .chain(["__consumer_offsets", "mixed", "mixed"])
    {
        node.cut_last_batch(&format!("{topic}-0")).unwrap();
    }
    node.restart().unwrap();
    // This timestamp precedes the commit.
    writers[0].timestamp_ms = Some(1);
    writers[1].timestamp_ms = Some(1);
    for writer in &mut writers {
        writer.dialect = V1;
        writer.write("k=late");
    }
    expect(
        0,
        &format!("topic delete-records deleted -p 0 --before 5 --allow-unstable -b {address}"),
    );

    expect(
        0,
        &format!("topic delete-records trimmed -p 0 --before 6 -b {address}"),
    );
    let console = &start_console(&format!(
        "-b {address} --poll-interval-ms 300 --allow-actions"
    ));
    await_route(console, "stuck", |it| it["unavailable"].is_null());
    let txn = |verb: &str, topic: &str, offset: i64| {
        format!("txn -b {address} {verb} --topic {topic} --partition 0 --start-offset {offset}")
    };
    for (topic, offset, result, evidence) in [
        ("undo-1", 0, "aborted", "debits-0 has its abort marker"),
        ("undo-2", 0, "aborted", "debits-0 has its abort marker"),
        ("deleted", 0, "aborted", "aborted at"),
        ("mixed", 0, "unknown", "both committed and aborted"),
        ("late", 6, "unknown", "late write"),
        ("trimmed", 6, "unknown", "late write"),
        ("then-late", 0, "unknown", "late write"),
        ("then-stray", 0, "unknown", "epochs 0 to 1"),
    ] {
        await_outcome(console, topic, result, evidence);
        expect_text(
            1,
            &txn("commit", topic, offset),
            &[evidence, "nothing was committed"],
        );
        expect(0, &txn("abort", topic, offset));
    }
    for topic in ["commit-1", "commit-2"] {
        let finding = await_outcome(
            console,
            topic,
            "committed",
            "debits-0 has its commit marker",
        );
        expect_status(409, &abort_by_marker(console, &finding, false));
        expect_text(1, &txn("abort", topic, 0), &["--force"]);
        expect_text(
            1,
            &format!("txn -b {address} explain --topic {topic}"),
            &["outcome: committed"],
        );
    }
    expect_text(1, &txn("commit", "commit-1", 0), &["force-terminate"]);
    expect(
        0,
        &format!("txn -b {address} force-terminate --transactional-id commit-1"),
    );
    expect_text(
        0,
        &txn("commit --dry-run", "commit-1", 0),
        &["would-commit"],
    );
    expect(0, &txn("commit", "commit-1", 0));
    await_outcome(console, "input", "committed", "committed at");
    expect(0, &txn("commit", "__consumer_offsets", 0));
    browse("commit", &console.address, [TOKEN, "commit-2"]);
    assert_eq!(
        ["commit-1", "commit-2", "undo-2"].map(|it| committed(address, it)),
        ["12345", "12345", ""]
    );
    let client = &mut block_on(RawClient::connect(address)).unwrap();
    assert_eq!(
        block_on(group::committed(client, "billing", "input", 1)).unwrap(),
        [7]
    );

    for dialect in [V1, V2] {
        a_long_transaction_is_found_and_committed(address, dialect);
    }
    assert_eq!(
        block_on(group::committed(client, "billing", "input", 1)).unwrap(),
        [9]
    );
}

fn a_long_transaction_is_found_and_committed(address: &str, dialect: Dialect) {
    let mut producer = Producer::new(address, "sink", "debits", dialect);
    let explain = format!("txn -b {address} explain --topic input --min-age-ms 0");
    for _ in 0..7 {
        std::thread::sleep(std::time::Duration::from_millis(200));
        producer.stage("billing", "input", 9);
    }
    expect_text(1, &explain, &["offsets staged"]);
    let (pid, epoch) = producer.inner.session;
    let commit = |epoch| {
        format!(
            "txn -b {address} commit --transactional-id sink --producer-id {pid} \
             --producer-epoch {epoch}"
        )
    };
    expect_text(1, &commit(epoch + 1), &["Do not try other values"]);
    expect(0, &commit(epoch));
    await_markers(address);
    expect_text(0, &commit(epoch), &["already-committed"]);
}
