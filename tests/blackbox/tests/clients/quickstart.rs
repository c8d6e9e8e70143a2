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

struct Reader<'a> {
    gateway: &'a Gateway,
    dir: &'a Path,
}

impl Reader<'_> {
    /// The command on the ports of this broker.
    fn here(&self, command: &str) -> String {
        assert!(command.contains("127.0.0.1:9092") || command.contains("127.0.0.1:9644"));
        manual::addressed_to(self.gateway, command)
    }

    /// Types a command, and what it prints.
    fn types(&self, command: &str) -> String {
        let mut bash = Command::new("bash");
        bash.args(["-c", &self.here(command)]).current_dir(self.dir);
        let output = bash.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asks again and again until the answer is as `wanted`; the last one.
    fn asks_until(&self, command: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut seen = Value::Null;
        let came = poll_until(Duration::from_mins(3), Duration::from_millis(50), || {
            let mut bash = Command::new("bash");
            let output = bash.args(["-c", &self.here(command)]).output().unwrap();
            seen = serde_json::from_slice(&output.stdout).unwrap_or_default();
            wanted(&seen)
        });
        assert!(came, "{seen:#}");
        seen
    }
}

/// A client that is left running, and ends with the test.
struct Client(Child);

impl Drop for Client {
    fn drop(&mut self) {
        // Its pipe, too.
        kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
        self.0.wait().ok();
    }
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn a_person_sees_why_a_consumer_waits_and_helps_it() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let reader = Reader {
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
        .args(["-c", &format!("exec 2>/dev/null; {}", reader.here(open))])
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .unwrap();
    let _client = Client(client);
    // A person types slower than a client opens a transaction and sends what it has.
    let seen = reader.asks_until(why, |seen| {
        seen["holder"]["standing"] == "ongoing" && seen["heldBack"].as_i64() > Some(1000)
    });
    assert_eq!(seen["holder"]["transactionalId"], "demo", "{seen:#}");
    assert!(reader.types(summary).contains("demo"));
    reader.types(later);
    assert_eq!(reader.types(read), "");
    let seen: Value = serde_json::from_str(&reader.types(why)).unwrap();
    assert_eq!(
        seen["remedies"][1]["request"],
        "POST /api/v1/transactions/demo/abort"
    );
    let aborted: Value = serde_json::from_str(&reader.types(abort)).unwrap();
    // Where the disk is slow, the marker comes behind the answer.
    let outcome = aborted["outcome"].as_str();
    assert!(
        matches!(outcome, Some("aborted" | "deciding")),
        "{aborted:#}"
    );
    reader.asks_until(why, |seen| seen["heldBack"] == 0);
    assert_eq!(reader.types(read_again), "later\n");
    migrates_after_the_other_steps(&reader);
}

/// The topics of the README's other steps must not be among those of an ordinary source.
fn migrates_after_the_other_steps(reader: &Reader<'_>) {
    let steps = |heading| {
        let commands = manual::commands("README.md", heading).unwrap().into_iter();
        commands.filter_map(|it| Some(it.split_once("fencepost ")?.1.to_owned()))
    };
    for step in steps("Commit a transaction") {
        reader.gateway.command(&step, "hello\n").unwrap();
    }
    let source = Gateway::start(&reader.dir.join("source"), &GatewayOptions::default()).unwrap();
    for topic in ["orders", "greetings"] {
        source.command(&format!("produce {topic}"), "1\n").unwrap();
    }
    let steps: Vec<_> = steps("Test a migration")
        .filter(|it| it.contains("kafka:9092"))
        .collect();
    assert_eq!(steps.len(), 3);
    for step in steps {
        let step = manual::addressed_to(reader.gateway, &step);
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
