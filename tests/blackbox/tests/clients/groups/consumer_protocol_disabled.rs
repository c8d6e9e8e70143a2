//! Clients that request the consumer protocol (KIP-848) while `group.version` is 0. Each must fail
//! immediately or fall back to the classic protocol, instead of waiting for an assignment.

use std::process::Command;
use std::time::Duration;

use blackbox::flights::child::{ChildProcess, Streams, with_args};
use blackbox::flights::deadline::{Deadline, POLL_INTERVAL, pause};
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::groups::member::{franz_go_member, java_member, rdkafka_member};
use blackbox::raw::{RawClient, ops};

const TIMEOUT: Duration = Duration::from_mins(4);

/// A broker with the topic `t`.
fn broker(dir: &std::path::Path) -> anyhow::Result<Gateway> {
    let options = GatewayOptions {
        overrides: ["group.initial.rebalance.delay.ms=0", "group.version=0"]
            .map(String::from)
            .into(),
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&dir.join("data"), &options)?;
    let address = gateway.address();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut client = RawClient::connect(&address).await?;
        ops::create_topic(&mut client, "t", 1, &[]).await
    })?;
    Ok(gateway)
}

/// Runs a member that must exit with an error, and returns the end of its log.
fn expect_failure(name: &str, command: Command) -> anyhow::Result<String> {
    let dir = tempfile::tempdir()?;
    let gateway = broker(dir.path())?;
    let address = gateway.address();
    let mut command = with_args(command, [&*address, "t", "g", "consumer"]);
    // A backtrace would push the error out of the log's last lines.
    command.env("RUST_BACKTRACE", "0");
    let lines = Streams::StdinPipedStdoutToFile(dir.path().join("lines"));
    let mut running = ChildProcess::start(name, command, lines, dir.path())?;
    // Closing standard input would make the member leave the group.
    let stdin = running.take_stdin()?;
    let status = running.wait(Deadline::after(TIMEOUT))?;
    drop(stdin);
    let output = running.tail();
    assert!(!status.success(), "{output}");
    Ok(output)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn java_error_suggests_the_classic_protocol() -> anyhow::Result<()> {
    let output = expect_failure("java", java_member()?)?;
    assert!(output.contains("UnsupportedVersionException"), "{output}");
    assert!(output.contains("group.protocol=classic"), "{output}");
    Ok(())
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn librdkafka_exits_with_a_fatal_error() -> anyhow::Result<()> {
    let output = expect_failure("rdkafka", rdkafka_member()?)?;
    let fatal = "(Fatal) Message consumption error: UnsupportedVersion";
    assert!(output.contains(fatal), "{output}");
    Ok(())
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_falls_back_to_the_classic_protocol() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let gateway = broker(dir.path())?;
    let address = gateway.address();
    let command = with_args(franz_go_member()?, [&*address, "t", "g", "consumer"]);
    let lines = dir.path().join("lines");
    let mut running = ChildProcess::start(
        "go",
        command,
        Streams::StdinPipedStdoutToFile(lines.clone()),
        dir.path(),
    )?;
    let stdin = running.take_stdin()?;
    let deadline = Deadline::after(TIMEOUT);
    while !std::fs::read_to_string(&lines)?.contains("assigned\t") {
        deadline.check("an assignment")?;
        assert!(running.try_wait()?.is_none(), "{}", running.tail());
        pause(POLL_INTERVAL);
    }
    drop(stdin);
    running.wait_for_success(deadline)?;
    Ok(())
}
