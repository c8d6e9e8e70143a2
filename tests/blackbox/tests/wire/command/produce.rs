//! `fencepost produce`.

use std::io::Write;

use blackbox::raw::ops;
use blackbox::wallclock::retry;
use serde_json::{Value, json};

use super::{command, fencepost, interrupt, run, start, wait_for_exit};
use crate::kit::{Target, end_offset};

async fn produce(target: &Target, args: &[&str], input: &str) -> super::CommandOutput {
    run(command(target, "produce", args), input).await
}

async fn read(target: &Target, args: &[&str]) -> String {
    fencepost(target, "consume", args).await.ok()
}

#[tokio::test]
async fn lines_become_records_with_sequence_numbers() {
    let target = Target::shared();
    target.with_topic("cli-lines", 1).await;
    let rows = produce(
        &target,
        &["cli-lines", "--format", "json"],
        "a\n\nb\r\nlast",
    )
    .await;
    let expected = json!([{
        "topic": "cli-lines", "partition": 0, "records": 4, "firstOffset": 0, "lastOffset": 3
    }]);
    assert_eq!(Value::from(rows.rows()), expected);
    let printed = read(&target, &["cli-lines", "-e", "-D", "|"]).await;
    assert_eq!(printed, "a||b\r|last|");
    let sequences = read(&target, &["cli-lines", "-e", "-f", "%E %q %x\\n"]).await;
    assert_eq!(sequences, "0 0 none\n0 1 none\n0 2 none\n0 3 none\n");
    let quiet = produce(&target, &["cli-lines", "-q", "-c", "1"], "x\ny\n").await;
    assert_eq!(quiet.ok(), "");
    let args = [
        "cli-lines",
        "-K",
        "::",
        "-k",
        "fixed",
        "-Z",
        "-H",
        "h=v",
        "-H",
        "n",
        "-q",
    ];
    produce(&target, &args, "k::v\nno key\n::\nw::a::b")
        .await
        .ok();
    let format = "%o %k(%K) %s(%S) %h\\n";
    let printed = read(&target, &["cli-lines", "-e", "-o", "4", "-Z", "-f", format]).await;
    let expected = "4 NULL(-1) x(1) \n5 k(1) v(1) h=v,n=NULL\n6 fixed(5) no key(6) h=v,n=NULL\n\
                    7 NULL(-1) NULL(-1) h=v,n=NULL\n8 w(1) a::b(4) h=v,n=NULL\n";
    assert_eq!(printed, expected);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "of a file\n").unwrap();
    let args = ["cli-lines", "-l", file.path().to_str().unwrap(), "-q"];
    produce(&target, &args, "").await.ok();
    assert_eq!(
        read(&target, &["cli-lines", "-e", "-o", "-1"]).await,
        "of a file\n"
    );
}

/// The keys' non-negative murmur2 hashes are 479470107, 1173551340 and 1357151166, taken modulo
/// five partitions.
#[tokio::test]
async fn keys_are_partitioned_like_the_java_producer() {
    let target = Target::shared();
    target.with_topic("cli-keys", 5).await;
    produce(
        &target,
        &["cli-keys", "-K", ":", "-q"],
        "abc:1\n21:2\nfoobar:3\n",
    )
    .await
    .ok();
    let printed = read(&target, &["cli-keys", "-e", "-f", "%k %p\\n"]).await;
    let mut printed: Vec<&str> = printed.lines().collect();
    printed.sort_unstable();
    assert_eq!(printed, ["21 0", "abc 2", "foobar 1"]);
    let to = produce(
        &target,
        &["cli-keys", "-p", "3", "-K", ":", "-q"],
        "abc:9\n",
    )
    .await;
    to.ok();
    assert_eq!(read(&target, &["cli-keys", "-p", "3", "-e"]).await, "9\n");
    let stderr = produce(&target, &["cli-keys", "-p", "5"], "x\n")
        .await
        .failed(1);
    assert!(stderr.contains("are 0 to 4"), "{stderr}");
}

#[tokio::test]
async fn missing_topic_is_auto_created() {
    let target = Target::shared();
    produce(&target, &["cli-auto", "-q"], "x\n").await.ok();
    assert_eq!(read(&target, &["cli-auto", "-e"]).await, "x\n");
    let stderr = produce(&target, &["no/slash"], "x\n").await.failed(1);
    assert!(stderr.contains("(17)"), "{stderr}");
}

#[tokio::test]
async fn rejected_record_keeps_its_input_number_across_partitions() {
    let target = Target::shared();
    let configs = [("max.message.bytes", "1000")];
    target.with_configs("cli-spread", 2, &configs).await;
    // The key 21 hashes to partition 0, and abc to partition 1.
    let input = format!("21:a\nabc:b\nabc:c\n21:{}\n", "z".repeat(2_000));
    let output = produce(&target, &["cli-spread", "-K", ":", "-q"], &input).await;
    assert_eq!(output.code, Some(1));
    let stderr = &output.err;
    assert!(stderr.contains("record 4 was not written"), "{stderr}");
}

#[test]
fn concurrent_transactions_is_retried() {
    use blackbox::gatewayproc::{Gateway, GatewayOptions};
    use blackbox::migration::expect;

    let dir = tempfile::tempdir().unwrap();
    let options = GatewayOptions {
        overrides: vec!["enable.faults=true".to_owned()],
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(dir.path(), &options).unwrap();
    let fault = "fault add error --api Produce --code CONCURRENT_TRANSACTIONS --nth 1";
    expect(0, &format!("{fault} --admin {}", gateway.admin_address()));
    gateway.command("topic create t", "").unwrap();
    gateway.command("produce t", "x\n").unwrap();
    assert_eq!(gateway.command("consume t -e", "").unwrap(), "x\n");
}

#[tokio::test]
async fn oversized_batch_is_split_and_oversized_record_is_rejected() {
    let target = Target::shared();
    let configs = [("max.message.bytes", "1000")];
    let mut client = target.with_configs("cli-small", 1, &configs).await;
    let line = format!("{}\n", "z".repeat(99));
    produce(&target, &["cli-small", "-q"], &line.repeat(100))
        .await
        .ok();
    assert_eq!(read(&target, &["cli-small", "-e"]).await, line.repeat(100));
    let input = format!("good\n{}\nnever\n", "z".repeat(2_000));
    let output = produce(&target, &["cli-small"], &input).await;
    assert_eq!(output.code, Some(1));
    let stderr = &output.err;
    assert!(stderr.contains("(10)") && stderr.contains("record 2 was not written"));
    assert!(stderr.contains("records acknowledged: 1"), "{stderr}");
    assert!(
        output.out.contains("cli-small  0          1 "),
        "{}",
        output.out
    );
    assert_eq!(end_offset(&mut client, "cli-small").await, 101);
}

#[tokio::test]
async fn a_large_input_arrives_whole_and_in_order() {
    let target = Target::shared();
    target.with_topic("cli-large", 1).await;
    let input: Vec<String> = (0..60_000).map(|n| format!("{n:0>100}\n")).collect();
    let input = input.concat();
    produce(&target, &["cli-large", "-q"], &input).await.ok();
    assert_eq!(read(&target, &["cli-large", "-e"]).await, input);
}

#[tokio::test]
async fn a_transaction_is_committed_at_the_end_or_aborted() {
    let target = Target::shared();
    let configs = [("max.message.bytes", "1000")];
    let mut client = target.with_configs("cli-whole", 2, &configs).await;
    let args = ["cli-whole", "--txn", "cli-whole", "-K", ":", "-q"];
    produce(&target, &args, "a:1\nb:2\nc:3\nd:4\n").await.ok();
    let printed = read(&target, &["cli-whole", "-e"]).await;
    let mut printed: Vec<&str> = printed.lines().collect();
    printed.sort_unstable();
    assert_eq!(printed, ["1", "2", "3", "4"]);
    let outcomes = read(&target, &["cli-whole", "-e", "--txn", "-f", "%x\\n"]).await;
    assert!(
        outcomes.lines().all(|line| line == "committed"),
        "{outcomes}"
    );

    let input = format!("a:5\na:{}\n", "z".repeat(2_000));
    let stderr = produce(&target, &args, &input).await.failed(1);
    assert!(
        stderr.contains("(10)") && stderr.contains("was aborted"),
        "{stderr}"
    );
    assert_eq!(read(&target, &["cli-whole", "-e"]).await.lines().count(), 4);

    let mut child = start(
        &target,
        "produce",
        &["cli-whole", "-p", "0", "--txn", "cli-whole"],
    );
    let before = ops::list_offsets(&mut client, "cli-whole", 1, ops::LATEST)
        .await
        .unwrap()[0];
    child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"interrupted\n")
        .unwrap();
    await_end(&mut client, "cli-whole", before + 1).await;
    interrupt(&child);
    let stdin = child.stdin.take();
    let stderr = wait_for_exit(child).await.failed(1);
    drop(stdin);
    assert!(stderr.contains("was aborted"), "{stderr}");
    assert_eq!(read(&target, &["cli-whole", "-e"]).await.lines().count(), 4);

    let nothing = produce(&target, &["cli-whole", "--txn", "cli-none", "-q"], "").await;
    assert_eq!(nothing.ok(), "");
}

/// Waits until the end offset of partition 0 reaches `end`.
async fn await_end(client: &mut blackbox::raw::RawClient, topic: &str, end: i64) {
    retry(async || end_offset(client, topic).await, |it| *it >= end).await;
}

#[tokio::test]
async fn lines_read_before_an_interrupt_are_produced() {
    let target = Target::shared();
    let mut client = target.with_topic("cli-typed", 1).await;
    let mut child = start(&target, "produce", &["cli-typed"]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\ntwo\nhalf a li").unwrap();
    await_end(&mut client, "cli-typed", 2).await;
    interrupt(&child);
    let output = wait_for_exit(child).await.ok();
    drop(stdin);
    assert!(output.contains("cli-typed  0          2 "), "{output}");
    assert_eq!(read(&target, &["cli-typed", "-e"]).await, "one\ntwo\n");
}

#[tokio::test]
async fn a_transaction_outlives_the_broker() {
    let target = Target::start(&[]);
    let mut client = target.with_topic("cli-outlives", 1).await;
    let args = [
        "cli-outlives",
        "--txn",
        "cli-outlives",
        "--timeout",
        "60000",
        "-q",
    ];
    let mut child = start(&target, "produce", &args);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\n").unwrap();
    await_end(&mut client, "cli-outlives", 1).await;
    target.kill_and_restart();
    stdin.write_all(b"two\n").unwrap();
    drop(stdin);
    wait_for_exit(child).await.ok();
    let printed = read(&target, &["cli-outlives", "-e"]).await;
    assert_eq!(printed, "one\ntwo\n");
}

#[tokio::test]
async fn produce_fails_only_if_the_broker_stays_down() {
    let target = Target::start(&[]);
    let mut client = target.with_topic("cli-killed", 1).await;
    let args = ["cli-killed", "--timeout", "60000", "-q"];
    let mut child = start(&target, "produce", &args);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"one\n").unwrap();
    await_end(&mut client, "cli-killed", 1).await;
    target.kill_and_restart();
    stdin.write_all(b"two\n").unwrap();
    drop(stdin);
    wait_for_exit(child).await.ok();
    assert_eq!(read(&target, &["cli-killed", "-e"]).await, "one\ntwo\n");

    let mut child = start(&target, "produce", &["cli-killed", "--timeout", "20000"]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"three\n").unwrap();
    let mut client = target.connect().await;
    await_end(&mut client, "cli-killed", 3).await;
    target.process(|process| process.kill().unwrap());
    stdin.write_all(b"four\n").unwrap();
    drop(stdin);
    let output = wait_for_exit(child).await;
    assert_eq!(output.code, Some(3), "{}", output.err);
    // The first record was written, but the kill may have come before its acknowledgement.
    let reports = |record: &str, acknowledged: &str| {
        output.err.contains(record) && output.err.contains(acknowledged)
    };
    assert!(
        reports("record 2 may have been written", "records acknowledged: 1")
            || reports("record 1 may have been written", "records acknowledged: 0"),
        "{}",
        output.err
    );
}
