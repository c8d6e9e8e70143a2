//! `mirror --back` into Apache Kafka.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use blackbox::flights::child::{ChildProcess, Streams, java_from, with_args};
use blackbox::flights::deadline::Deadline;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::migration::{command, expect, expect_text, spawn};
use blackbox::process::cache_dir;
use blackbox::secured::{PASSWORD, Secured};
use blackbox::wallclock::eventually;

use crate::migration::{kafka, kcat, run};

const WORDS: usize = 40;

/// Writes each word `times` times, and returns the number of records.
fn feed(broker: &str, times: usize) -> usize {
    let lines = (0..WORDS * times).map(|n| format!("{n}:word-{}\n", n % WORDS));
    kcat(
        broker,
        "-P -K: -z lz4 -H h=1 -t words",
        &lines.collect::<Vec<_>>().concat(),
    );
    WORDS * times
}

/// Counts the records of a topic with at most ten partitions, by printing one digit for each.
fn records(broker: &str, topic: &str, isolation: &str) -> usize {
    let consume =
        format!("consume {topic} -b {broker} -o beginning -e -f %p --isolation {isolation}");
    run(command(&consume), "", "").len()
}

/// Runs the application with an empty state directory, until it has counted as many words as
/// `meanwhile` returns, and its group is empty again.
fn count_words(broker: &str, dir: &Path, meanwhile: impl FnOnce() -> usize) {
    let state = tempfile::tempdir().unwrap();
    let program = java_from(&cache_dir().join("clients/java"), "WordCounts").unwrap();
    let arguments = [
        broker,
        "counter",
        state.path().to_str().unwrap(),
        "words",
        "counts",
    ];
    let program = with_args(program, arguments);
    let mut program = ChildProcess::start("counter", program, Streams::StdinPiped, dir).unwrap();
    let total = meanwhile();
    eventually("all is counted", || {
        records(broker, "counts", "read_committed") >= total
    });
    drop(program.take_stdin().unwrap());
    program
        .wait_for_success(Deadline::after(Duration::from_mins(2)))
        .unwrap();
    eventually("the group is empty", || {
        expect(0, &format!("group list -b {broker} --format json")).contains("Empty")
    });
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka and kcat"]
fn kafka_streams_moves_to_fencepost_and_back_exactly_once() {
    let (kafka, dir) = (kafka(&[]), tempfile::tempdir().unwrap());
    let options = GatewayOptions {
        overrides: vec!["enable.faults=true".to_owned()],
        ..GatewayOptions::default()
    };
    let fencepost = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let (old, new) = (&kafka.address(), &fencepost.address());
    expect(0, &format!("topic create words counts -p 4 -b {old}"));
    let mut total = feed(old, 50);
    count_words(old, dir.path(), || total);
    let counted_on_kafka = total;
    // Each move has input that the application has not read yet.
    total += feed(old, 50);
    expect(0, &format!("mirror --from {old} --to {new} --promote"));
    let back = format!("mirror --back --from {new} --to {old}");
    count_words(new, dir.path(), || {
        eventually("Streams purges records from after the cut-over", || {
            total += feed(new, 1);
            let counted = records(new, "counts", "read_committed") - counted_on_kafka;
            // The read fails if the purge overtakes it.
            let kept = format!("consume counter-words-repartition -b {new} -o beginning -e -f %p");
            command(&kept).output().unwrap().stdout.len() < counted
        });
        total += feed(new, 50);
        expect_text(1, &back, &["group counter"]);
        total
    });
    total += feed(new, 50);

    // Small batches keep the transactions on `counts` open, and the delay keeps the run alive.
    expect(
        0,
        &format!("topic alter counts -s max.message.bytes=150 -b {old}"),
    );
    let admin = fencepost.admin_address();
    expect(
        0,
        &format!("fault add delay --ms 20000 --api Fetch --topic words --admin {admin}"),
    );
    let before = records(old, "counts", "read_uncommitted");
    let mut killed = spawn(&back);
    eventually("the output is being copied", || {
        records(old, "counts", "read_uncommitted") > before
    });
    killed.kill().unwrap();
    expect(0, &format!("fault remove 1 --admin {admin}"));
    expect(
        0,
        &format!("topic alter counts -d max.message.bytes -b {old}"),
    );
    expect_text(0, &back, &["moved 1 group"]);
    let verify = format!("verify {new} {old} --match content");
    expect_text(0, &verify, &["resumes at the same record in 8 partitions"]);

    count_words(old, dir.path(), || total);
    expect(0, &back);
    let mut last: BTreeMap<String, usize> = BTreeMap::new();
    for line in kcat(old, "-C -t counts -e -f %k,%s\\n", "").lines() {
        let (word, count) = line.split_once(',').unwrap();
        let last = last.entry(word.to_owned()).or_default();
        *last += 1;
        assert_eq!(count, last.to_string(), "{word}");
    }
    assert_eq!(
        last.into_values().collect::<Vec<_>>(),
        [total / WORDS; WORDS]
    );
    println!(
        "{} aborted records",
        records(old, "counts", "read_uncommitted") - total
    );
}

#[test]
#[ignore = "stage rehearsal: needs Apache Kafka and kcat"]
fn the_documented_acls_allow_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let [old_security, new_security] = [0; 2].map(|_| Secured::new(&["SASL_PLAINTEXT"], &["ann"]));
    let kafka = kafka(&old_security.pairs());
    let options = GatewayOptions {
        overrides: new_security.overrides(),
        ..GatewayOptions::default()
    };
    let fencepost = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let (old, new) = (&kafka.address(), &fencepost.address());
    expect(0, &format!("topic create words -p 1 -b {old}"));
    feed(old, 1);
    expect(0, &format!("mirror --from {old} --to {new} --detach"));
    expect(0, &format!("topic alter words -p 3 -b {new}"));
    feed(new, 5);
    expect(
        0,
        &format!("topic create added -c cleanup.policy=compact -b {new}"),
    );
    kcat(new, "-P -K: -Z -t added", "a:1\nb:2\na:\n");
    expect(
        0,
        &format!("group reset-offsets g --topic words --to-offset 50 --execute -b {new}"),
    );
    let file = dir.path().join("client.properties").display().to_string();
    let properties = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanisms=PLAIN\nsasl.username=ann\n\
         sasl.password={PASSWORD}"
    );
    std::fs::write(&file, properties).unwrap();
    let [from, to] = [&new_security, &old_security].map(|it| it.address("SASL_PLAINTEXT"));
    let back =
        format!("mirror --back --from {from} --to {to} --from-config {file} --to-config {file}");
    for (broker, resource, operations) in [
        (new, "--cluster", "DescribeConfigs"),
        (new, "--topic *", "Read DescribeConfigs"),
        (new, "--group g", "Describe"),
        (old, "--transactional-id fencepost-rollback", "Write"),
        (old, "--topic *", "Read Write DescribeConfigs Create Alter"),
        (old, "--group g", "Read"),
    ] {
        assert!(
            !command(&back).output().unwrap().status.success(),
            "{resource}"
        );
        for operation in operations.split(' ') {
            let acl = format!("--allow-principal User:ann {resource} --operation {operation}");
            expect(0, &format!("acl add {acl} -b {broker}"));
        }
    }
    eventually("the last ACL applies", || {
        expect(0, &format!("acl list -b {old}"))
            .to_lowercase()
            .contains("group")
    });
    expect_text(0, &back, &["moved 1 group"]);
    expect_text(
        0,
        &format!("verify {new} {old} --match content"),
        &["240 committed records"],
    );
}
