//! The README's stuck transaction and migration, and the examples of `docs/clients.md`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::manual;
use blackbox::migration::expect;
use blackbox::oracle::class_path;
use blackbox::process::{cache_dir, repository};
use blackbox::wallclock::poll_until;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

struct Terminal<'a> {
    gateway: &'a Gateway,
    dir: &'a Path,
}

impl Terminal<'_> {
    /// Rewrites a README command to use this broker's ports.
    fn with_local_ports(&self, command: &str) -> String {
        assert!(command.contains("127.0.0.1:9092") || command.contains("127.0.0.1:9644"));
        manual::addressed_to(self.gateway, command)
    }

    /// Runs a command in a shell, and returns its output.
    fn run(&self, command: &str) -> String {
        let mut bash = Command::new("bash");
        bash.args(["-c", &self.with_local_ports(command)])
            .current_dir(self.dir);
        let output = bash.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Repeats a command until its JSON output satisfies `wanted`, and returns that output.
    fn poll_json(&self, command: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut seen = Value::Null;
        let matched = poll_until(Duration::from_mins(3), Duration::from_millis(50), || {
            let mut bash = Command::new("bash");
            let output = bash
                .args(["-c", &self.with_local_ports(command)])
                .output()
                .unwrap();
            seen = serde_json::from_slice(&output.stdout).unwrap_or_default();
            wanted(&seen)
        });
        assert!(matched, "{seen:#}");
        seen
    }
}

/// A background client that is killed when the test ends.
struct Client(Child);

impl Drop for Client {
    fn drop(&mut self) {
        // The process group includes the rest of its shell pipeline.
        kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
        self.0.wait().ok();
    }
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn readme_steps_abort_a_stuck_transaction_and_migrate() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let terminal = Terminal {
        gateway: &gateway,
        dir: dir.path(),
    };
    let commands = manual::commands("README.md", "Find and abort a stuck transaction").unwrap();
    let [open, later, read, summary, abort, read_again] = commands.as_slice() else {
        panic!("{commands:#?}");
    };
    let why = summary.strip_suffix(" | jq -r .summary").unwrap();
    let open = open.strip_suffix(" &").unwrap();
    let client = Command::new("bash")
        .args([
            "-c",
            &format!("exec 2>/dev/null; {}", terminal.with_local_ports(open)),
        ])
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .unwrap();
    let _client = Client(client);
    // Unlike a person who types, the test could run before the client has sent its records.
    let seen = terminal.poll_json(why, |seen| {
        seen["holder"]["standing"] == "ongoing" && seen["heldBack"].as_i64() > Some(1000)
    });
    assert_eq!(seen["holder"]["transactionalId"], "demo", "{seen:#}");
    assert!(terminal.run(summary).contains("demo"));
    terminal.run(later);
    assert_eq!(terminal.run(read), "");
    let seen: Value = serde_json::from_str(&terminal.run(why)).unwrap();
    assert_eq!(
        seen["remedies"][1]["request"],
        "POST /api/v1/transactions/demo/abort"
    );
    let aborted: Value = serde_json::from_str(&terminal.run(abort)).unwrap();
    // On a slow disk, the response can arrive before the marker is written.
    let outcome = aborted["outcome"].as_str();
    assert!(
        matches!(outcome, Some("aborted" | "deciding")),
        "{aborted:#}"
    );
    terminal.poll_json(why, |seen| seen["heldBack"] == 0);
    assert_eq!(terminal.run(read_again), "later\n");
    migrates_after_the_other_steps(&terminal);
}

/// The topics of the README's other steps must not be among those of an ordinary source.
fn migrates_after_the_other_steps(terminal: &Terminal<'_>) {
    let steps = |heading| {
        let commands = manual::commands("README.md", heading).unwrap().into_iter();
        commands.filter_map(|it| Some(it.split_once("fencepost ")?.1.to_owned()))
    };
    for step in steps("Commit a transaction") {
        terminal.gateway.command(&step, "hello\n").unwrap();
    }
    let source = Gateway::start(&terminal.dir.join("source"), &GatewayOptions::default()).unwrap();
    for topic in ["orders", "greetings"] {
        source.command(&format!("produce {topic}"), "1\n").unwrap();
    }
    let steps: Vec<_> = steps("Test a migration")
        .filter(|it| it.contains("kafka:9092"))
        .collect();
    assert_eq!(steps.len(), 3);
    for step in steps {
        let step = manual::addressed_to(terminal.gateway, &step);
        expect(0, &step.replace("kafka:9092", &source.address()));
    }
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn the_client_examples_commit_and_read_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    for file in ["go.mod", "go.sum"] {
        let pinned = repository().join("tests/clients/go").join(file);
        std::fs::copy(pinned, dir.path().join(file)).unwrap();
    }
    let clients = cache_dir().join("clients");
    let (jars, python) = (class_path().unwrap(), clients.join("venv/bin/python"));
    let examples: [(&str, &str, &str, &[&str]); 4] = [
        ("Java", "java", "Hello.java", &["java", "-cp", &jars]),
        ("Python", "python", "hello.py", &[python.to_str().unwrap()]),
        ("Go", "go", "main.go", &["go", "run"]),
        ("Node", "js", "hello.js", &["node"]),
    ];
    for (heading, language, file, program) in examples {
        let code = manual::blocks("docs/clients.md", heading, language).unwrap();
        let code = manual::addressed_to(&gateway, &code[0]);
        std::fs::write(dir.path().join(file), code).unwrap();
        let mut command = Command::new("timeout");
        command.arg("300").args(program).arg(file);
        command.env("NODE_PATH", clients.join("node/node_modules"));
        let output = command.current_dir(dir.path()).output().unwrap();
        assert!(output.status.success(), "{heading}: {output:?}");
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.lines().last(), Some("hello"), "{heading}");
    }
}
