//! `fencepost topic`, `consume` and `produce`, run as a user runs them, and compared with Kafka's
//! own tools. They are clients of any Kafka broker: all of this holds against Apache Kafka too.

mod consume;
mod input;
mod outages;
mod produce;
mod targets;
mod terminal;
mod topic;

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use blackbox::gatewayproc::binary;
use blackbox::process::free_port;
use blackbox::raw::RawClient;
use blackbox::raw::batch::{BatchSpec, Record};
use serde_json::Value;

use crate::kit::{Target, now_ms};

/// The exit code, stdout and stderr of a command.
#[derive(Debug)]
struct CommandOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

impl CommandOutput {
    fn new(output: Output) -> Self {
        Self {
            code: output.status.code(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Asserts success and returns stdout.
    fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{}{}", self.out, self.err);
        self.out
    }

    /// Asserts the exit code and returns stderr.
    fn failed(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.err);
        assert!(!self.err.is_empty(), "no reason");
        self.err
    }

    fn rows(self) -> Vec<Value> {
        serde_json::from_str(&self.ok()).unwrap()
    }
}

/// Builds `fencepost VERB ARGS...` for `target`. Unless `args` sets a timeout, it gets one that is
/// long enough for a slow machine.
fn command(target: &Target, verb: &str, args: &[&str]) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.args([verb, "--bootstrap-server", target.address()]);
    command.args(args);
    if !args.contains(&"--timeout") {
        command.args(["--timeout", "60000"]);
    }
    command
}

/// Runs a command to completion with `input` on stdin.
async fn run(mut command: Command, input: impl Into<Vec<u8>>) -> CommandOutput {
    let input = input.into();
    let run = move || {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.stderr(Stdio::piped()).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // A command that fails does not read all of it.
        let feed = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().unwrap();
        feed.join().unwrap();
        CommandOutput::new(output)
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

async fn fencepost(target: &Target, verb: &str, args: &[&str]) -> CommandOutput {
    run(command(target, verb, args), "").await
}

/// Spawns a command with piped stdio and leaves it running.
fn start(target: &Target, verb: &str, args: &[&str]) -> Child {
    let mut command = command(target, verb, args);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    piped.stderr(Stdio::piped()).spawn().unwrap()
}

async fn wait_for_exit(child: Child) -> CommandOutput {
    let wait = move || CommandOutput::new(child.wait_with_output().unwrap());
    tokio::task::spawn_blocking(wait).await.unwrap()
}

/// Interrupts a command, as Ctrl-C does.
fn interrupt(child: &Child) {
    let pid = rustix::process::Pid::from_child(child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
}

/// Writes a batch of records with these values.
async fn write(client: &mut RawClient, topic: &str, partition: i32, values: &[&str]) {
    let spec = BatchSpec {
        timestamp_ms: now_ms(),
        records: values
            .iter()
            .map(|value| Record::value((*value).to_owned()))
            .collect(),
        ..BatchSpec::default()
    };
    let response = blackbox::raw::ops::produce(client, topic, partition, spec.build()).await;
    assert_eq!(response.unwrap().error_code, 0);
}

#[tokio::test]
async fn unreachable_and_silent_brokers_have_distinct_exit_codes() {
    let unused_port = free_port().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let gone = format!("127.0.0.1:{}", unused_port.number());
    let silent_at = silent.local_addr().unwrap().to_string();
    for verb in [
        &["topic", "list"][..],
        &["consume", "t", "-e"],
        &["produce", "t"],
    ] {
        for (address, timeout, code) in [(&gone, "60000", 3), (&silent_at, "300", 4)] {
            let mut command = Command::new(binary().unwrap());
            command
                .args(verb)
                .args(["-b", address, "--timeout", timeout]);
            let stderr = run(command, "x\n").await.failed(code);
            assert!(stderr.contains(address.as_str()), "{stderr}");
        }
    }
}

#[tokio::test]
async fn invalid_argument_errors_list_the_allowed_values() {
    let target = Target::shared();
    for (args, fragment) in [
        (&["topic", "create"][..], "<TOPICS>"),
        (&["topic", "create", "t", "-p", "0"], "1.."),
        (&["topic", "create", "t", "-c", "x"], "KEY=VALUE"),
        (&["topic", "alter", "t"], "--partitions"),
        (
            &["topic", "delete-records", "t", "--before", "-2"],
            "or 'end'",
        ),
        (
            &["topic", "delete-records", "t", "--before", "1"],
            "--all-partitions",
        ),
        (&["topic", "list", "--format", "xml"], "jsonl"),
        (&["consume", "t", "-o", "stored"], "s@MS"),
        (&["consume", "t", "-f", "%z"], "%k key"),
        (&["consume", "t", "-D", "\\q"], "\\xNN"),
        (&["consume", "t", "-o", "1", "-o", "2"], "e@MS"),
        (&["consume", "t", "--isolation", "x"], "read_committed"),
        (&["produce", "t", "-K", ""], "must not be empty"),
        (&["produce", "t", "--txn-timeout", "5"], "--txn"),
        (&["produce", "t", "-l", "/no/such/file"], "/no/such/file"),
    ] {
        let [verb, rest @ ..] = args else { panic!() };
        let stderr = fencepost(&target, verb, rest).await.failed(2);
        assert!(stderr.contains(fragment), "{args:?}: {stderr}");
    }
}
