//! A real client aborts a transaction whose batch was stored, although it never got the response.
//! The record of its next transaction must not be taken for a retry of that batch.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Command;
use std::time::Duration;

use blackbox::flights::child::{java_from, with_args};
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::process::{Process, cache_dir, repository};
use blackbox::wallclock::poll_until;

const LOSE: &str = r#"{"kind":"lose-response","api":"Produce","times":1}"#;
const REJECT: &str = r#"{"kind":"error","api":"Produce","code":"NOT_LEADER_OR_FOLLOWER"}"#;

/// Runs the scenario, and returns the program's responses to its attempts at the last transaction.
fn attempts(program: Command, transaction_version: u8) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let options = GatewayOptions {
        overrides: vec![
            format!("transaction.version={transaction_version}"),
            "enable.faults=true".to_owned(),
        ],
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
    gateway.command("topic create t -p 1", "").unwrap();
    let admin = |method, path: &str, body| {
        let path = format!("/api/v1/{path}");
        let response = http::call(&gateway.admin_address(), method, &path, body, &[]);
        response.unwrap().status
    };

    let mut program = with_args(program, [gateway.address()]);
    let piped = std::process::Stdio::piped;
    let child = program.stdin(piped()).stdout(piped()).spawn();
    let mut client = Process::new(child.expect("run scripts/setup-clients.sh"));
    let mut input = client.child().stdin.take().unwrap();
    let mut output = BufReader::new(client.child().stdout.take().unwrap()).lines();
    let mut step = |line: &str| {
        writeln!(input, "{line}").unwrap();
        output.next().expect("the program has exited").unwrap()
    };

    assert_eq!([step("send first"), step("commit")], ["ok", "ok"]);
    assert_eq!(admin("POST", "faults", Some(LOSE)), 201);
    assert_eq!(admin("POST", "faults", Some(REJECT)), 201);
    assert_eq!(step("send aborted"), "ok");
    let fired = || gateway.log().unwrap().matches("fault fired").count() > 2;
    let retried = poll_until(Duration::from_mins(1), Duration::from_millis(20), fired);
    assert!(retried, "the client does not retry its batch");
    assert_eq!(step("abort"), "ok");
    assert_eq!(admin("DELETE", "faults/2", None), 204);

    let mut responses: Vec<String> = Vec::new();
    while responses.last().is_none_or(|last| last != "ok") {
        assert!(responses.len() < 3, "{responses:?}");
        assert_eq!(step("send committed"), "ok");
        responses.push(step("commit"));
    }
    let read = |isolation: &str| {
        let output = Command::new("kcat")
            .args(["-b", &gateway.address(), "-C", "-t", "t", "-e", "-q"])
            .args(["-X", &format!("isolation.level={isolation}")])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert_eq!(read("read_committed"), "first\ncommitted\n");
    assert_eq!(read("read_uncommitted"), "first\naborted\ncommitted\n");
    responses
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn librdkafka_retries_transaction_that_reuses_a_sequence_number() {
    let python = Command::new(cache_dir().join("clients/venv/bin/python"));
    let program = with_args(python, [repository().join("tests/clients/python/steps.py")]);
    assert_eq!(attempts(program, 2), ["aborted 59", "ok"]);
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_retries_transaction_that_reuses_a_sequence_number() {
    let path = cache_dir().join("clients/bin/flights-franz-go");
    let program = || with_args(Command::new(&path), ["steps"]);
    assert_eq!(attempts(program(), 1), ["aborted 59", "ok"]);
    assert_eq!(attempts(program(), 2), ["ok"]);
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn java_bumps_its_epoch_and_sees_no_error() {
    for transaction_version in [1, 2] {
        let program = java_from(&cache_dir().join("clients/java"), "Steps").unwrap();
        assert_eq!(attempts(program, transaction_version), ["ok"]);
    }
}
