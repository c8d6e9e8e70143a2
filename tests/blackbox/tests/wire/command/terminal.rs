//! No text from a record or a client controls the terminal of a command.

use std::io::Write as _;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::process::{Process, read_line};
use blackbox::raw::{RawClient, group};
use serde_json::Value;

use super::{command, fencepost, run};
use crate::kit::Target;

/// Sets a colour with a 7-bit and an 8-bit sequence, and reverses the writing direction.
const ACTIVE: &str = "é\u{1b}[31m\u{9b}31m\u{7f}\u{202e}";
const ESCAPED: &str = r"é\u001b[31m\u009b31m\u007f\u202e";

/// A command on a pseudo-terminal, which util-linux's `script` provides.
struct Terminal {
    script: Process,
    screen: ChildStdout,
}

impl Terminal {
    fn run(arguments: &str) -> Self {
        let mut script = Command::new("script");
        script.args([
            "-qfc",
            &format!(r#"exec "$BINARY" {arguments}"#),
            "/dev/null",
        ]);
        script
            .env("BINARY", binary().unwrap())
            .env("SHELL", "/bin/sh");
        let script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut script = Process::new(script.unwrap());
        let screen = script.child().stdout.take().unwrap();
        Self { script, screen }
    }

    fn line_with(&mut self, part: &str) -> String {
        loop {
            let line = read_line(&mut self.screen, Duration::from_mins(1)).expect(part);
            if line.contains(part) {
                return line.strip_suffix('\r').unwrap().to_owned();
            }
        }
    }

    #[track_caller]
    fn assert_escapes(&mut self) {
        let line = self.line_with("é");
        assert!(line.contains(ESCAPED), "{line:?}");
        assert!(!line.contains(char::is_control), "{line:?}");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Presses Ctrl-C, so that the command does not outlive `script`.
        let script = self.script.child();
        script.stdin.as_mut().unwrap().write_all(b"\x03").ok();
        script.wait().ok();
    }
}

#[tokio::test]
async fn records_are_escaped_on_a_terminal_and_unchanged_in_a_pipe() {
    let (target, topic) = (Target::shared(), "terminal-records");
    fencepost(&target, "topic", &["create", topic, "-p", "1"])
        .await
        .ok();
    let header = format!("{ACTIVE}={ACTIVE}");
    let value = [ACTIVE.as_bytes(), b"\r\t\x9b\xc2\n"].concat();
    let produce = command(&target, "produce", &[topic, "-k", ACTIVE, "-H", &header]);
    run(produce, value.clone()).await.ok();

    let piped = command(&target, "consume", &[topic, "-e"]).output();
    assert_eq!(piped.unwrap().stdout, value);
    let consume = format!("consume {topic} -e --timeout 60000 -b {}", target.address());
    let show = |flags| Terminal::run(&format!("{consume} {flags}")).line_with("é");
    // The format string is the user's own.
    assert_eq!(
        show(r"-f '\x1b[1m%k %h %s\n'"),
        format!("\x1b[1m{ESCAPED} {ESCAPED}={ESCAPED} {ESCAPED}\\r\t\\x9b\\xc2")
    );
    let json = show("-J");
    assert_eq!(json.matches(ESCAPED).count(), 3, "{json:?}");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["key"], ACTIVE);
}

#[test]
fn events_listings_and_stored_records_are_escaped() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut broker = Gateway::start(&data, &GatewayOptions::default()).unwrap();
    let admin = broker.admin_address();
    let mut watch = Terminal::run(&format!("txn watch -c 1 --format json --admin {admin}"));
    watch.line_with("watching");
    broker.command("topic create t -p 1", "").unwrap();
    broker
        .command(&format!("produce t --txn {ACTIVE}"), ACTIVE)
        .unwrap();
    watch.assert_escapes();
    Terminal::run(&format!("txn list --format json -b {}", broker.address())).assert_escapes();
    broker.stop().unwrap();
    for verb in ["export t", "dump t --records"] {
        Terminal::run(&format!("store {verb} --data-dir '{}'", data.display())).assert_escapes();
    }
}

#[tokio::test]
async fn machine_readable_logs_are_escaped() {
    for format in ["json", "logfmt"] {
        let dir = tempfile::tempdir().unwrap();
        let mut broker = Terminal::run(&format!(
            "serve --data-dir '{}' --log-format {format} --admin-listen 127.0.0.1:0 \
             --override listeners=PLAINTEXT://127.0.0.1:0 \
             --override group.initial.rebalance.delay.ms=0",
            dir.path().display()
        ));
        let banner = broker.line_with("PLAINTEXT://");
        let address = banner.split("PLAINTEXT://").nth(1).unwrap();
        let address = address.split(['"', ' ']).next().unwrap();
        let client = &mut RawClient::connect(address).await.unwrap();
        group::await_coordinator(client, ACTIVE).await.unwrap();
        group::join(client, ACTIVE, "", "t", 60_000).await.unwrap();
        broker.assert_escapes();
    }
}
