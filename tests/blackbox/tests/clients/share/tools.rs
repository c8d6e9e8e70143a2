//! `kafka-share-groups` and `kafka-console-share-consumer`, unmodified, on three brokers.

use anyhow::{Result, ensure};
use blackbox::flights::broker::{Broker, Kind};
use blackbox::flights::child::{ChildProcess, Streams, java};
use blackbox::flights::deadline::Deadline;
use blackbox::process::output;

use super::{GROUP, LIMIT, SETTINGS, TOPIC, eventually, prepare, produce};

/// Runs `kafka-share-groups`, and returns both of its output streams. It exits with 0 after some
/// errors, so callers check the text.
fn share_groups(broker: &Broker, arguments: &str) -> Result<String> {
    let mut command = java("org.apache.kafka.tools.consumer.group.ShareGroupCommand")?;
    command.args(["--bootstrap-server", &broker.address().to_string()]);
    let output = command.args(arguments.split(' ')).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("{arguments}\n{text}");
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
#[ignore = "stage share: needs Kafka's tools"]
fn kafka_tools_consume_describe_reset_and_delete() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = Broker::start_with(Kind::Cluster, dir.path(), SETTINGS)?;
    prepare(&broker, 1)?;
    for value in ["a", "b", "c"] {
        produce(&broker, 0, value)?;
    }
    let expect = |arguments: &str, expected: &str| {
        let text = share_groups(&broker, &arguments.replace("GROUP", "--group workers"))?;
        ensure!(
            text.contains(expected),
            "{arguments}: no {expected:?} in {text:?}"
        );
        Ok(text)
    };
    let consumer = |records: &str| {
        let mut command = java("org.apache.kafka.tools.consumer.ConsoleShareConsumer")?;
        command.args(["--bootstrap-server", &broker.address().to_string()]);
        command.args([
            "--topic",
            TOPIC,
            "--group",
            GROUP,
            "--max-messages",
            records,
        ]);
        command.args(["--timeout-ms", "300000"]);
        anyhow::Ok(command)
    };

    let printed = dir.path().join("consumer.out");
    let streams = Streams::StdoutToFile(printed.clone());
    let mut member = ChildProcess::start("consumer", consumer("4")?, streams, dir.path())?;
    eventually(|| {
        ensure!(std::fs::read(&printed)? == b"a\nb\nc\n", member.tail());
        Ok(())
    })?;
    expect("--list --state", "GROUP STATE workers Stable")?;
    expect("--describe GROUP --state", ") Stable 1")?;
    expect(
        "--describe GROUP --members",
        "/127.0.0.1 console-share-consumer 1 jobs:0",
    )?;
    expect("--delete GROUP", "not EMPTY")?;
    produce(&broker, 0, "d")?;
    member.wait_for_success(Deadline::after(LIMIT))?;
    assert_eq!(std::fs::read_to_string(&printed)?, "a\nb\nc\nd\n");

    produce(&broker, 0, "e")?;
    // Apache Kafka reports the same lag, but the start offset from before the last acknowledgement.
    expect("--describe GROUP", "START-OFFSET LAG workers jobs 0 4 1")?;
    let reset = "--reset-offsets GROUP --topic jobs --to-earliest --execute";
    expect(reset, "NEW-OFFSET workers jobs 0 0")?;
    assert_eq!(output(&mut consumer("5")?)?, "a\nb\nc\nd\ne\n");

    expect("--delete-offsets GROUP --topic jobs", "jobs Successful")?;
    expect("--describe GROUP", "has no offset information")?;
    expect("--delete GROUP", "('workers') was successful")?;
    let listed = expect("--list --state", "GROUP STATE")?;
    assert!(!listed.contains(GROUP), "{listed}");
    Ok(())
}
