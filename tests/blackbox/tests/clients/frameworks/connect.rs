//! Kafka Connect copies a file to a topic and the topic to a file.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use blackbox::flights::child::{ChildProcess, Streams, java_connect, with_args};
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::process::free_port;
use serde_json::{Value, json};

use super::{Fixture, POLL_INTERVAL, TIMEOUT, random_count};

/// Lines that the file grows by in each round.
const LINES_PER_ROUND: usize = 2_000;

/// The worker's properties. The worker creates its own compacted topics.
fn settings(fixture: &Fixture<'_>, port: u16) -> String {
    let string = "org.apache.kafka.connect.storage.StringConverter";
    let mut lines = vec![
        format!("bootstrap.servers={}", fixture.address()),
        "group.id=workers".to_owned(),
        format!("key.converter={string}\nvalue.converter={string}"),
        "exactly.once.source.support=enabled".to_owned(),
        format!("listeners=HTTP://127.0.0.1:{port}"),
        "session.timeout.ms=10000\nheartbeat.interval.ms=500".to_owned(),
        "scheduled.rebalance.max.delay.ms=500\noffset.flush.interval.ms=500".to_owned(),
        "connector.client.config.override.policy=All".to_owned(),
        "plugin.discovery=service_load".to_owned(),
    ];
    for topic in ["offset", "config", "status"] {
        lines.push(format!("{topic}.storage.topic=connect-{topic}"));
        lines.push(format!("{topic}.storage.replication.factor=1"));
    }
    lines.push("offset.storage.partitions=3\nstatus.storage.partitions=2".to_owned());
    lines.join("\n")
}

fn worker(fixture: &Fixture<'_>) -> anyhow::Result<ChildProcess> {
    let command = java_connect("org.apache.kafka.connect.cli.ConnectDistributed")?;
    let settings = fixture.dir.join("worker.properties");
    ChildProcess::start(
        "worker",
        with_args(command, [settings]),
        Streams::StdinPiped,
        fixture.dir,
    )
}

/// Sends a request to Connect's REST API, and returns the status and the body.
fn rest_call(port: u16, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, String)> {
    let body = Some(body).filter(|body| !body.is_empty());
    let response = blackbox::http::call(&format!("127.0.0.1:{port}"), method, path, body, &[])?;
    Ok((response.status, response.body))
}

/// Creates a connector, retrying until the worker accepts it.
fn create_connector(
    port: u16,
    name: &str,
    config: &Value,
    worker: &ChildProcess,
) -> anyhow::Result<()> {
    let deadline = Deadline::after(TIMEOUT);
    let path = format!("/connectors/{name}/config");
    loop {
        let response = rest_call(port, "PUT", &path, &config.to_string());
        if matches!(response, Ok((200 | 201, _))) {
            return Ok(());
        }
        let in_time = deadline.check(name);
        in_time.with_context(|| format!("{response:?}\n{}", worker.tail()))?;
        pause(POLL_INTERVAL);
    }
}

fn create_connectors(
    fixture: &Fixture<'_>,
    port: u16,
    worker: &ChildProcess,
) -> anyhow::Result<()> {
    let file = |name: &str| fixture.dir.join(name).display().to_string();
    let kind = |kind: &str| format!("org.apache.kafka.connect.file.FileStream{kind}Connector");
    let source = json!({
        "connector.class": kind("Source"), "tasks.max": "1",
        "file": file("source.txt"), "topic": "lines",
    });
    create_connector(port, "source", &source, worker)?;
    let sink = json!({
        "connector.class": kind("Sink"), "tasks.max": "1",
        "file": file("sink.txt"), "topics": "lines",
        "consumer.override.isolation.level": "read_committed",
        "consumer.override.auto.offset.reset": "earliest",
        "consumer.override.session.timeout.ms": "10000",
    });
    create_connector(port, "sink", &sink, worker)
}

/// The complete lines of the sink's output file.
fn sink_lines(dir: &Path) -> Vec<usize> {
    let text = std::fs::read_to_string(dir.join("sink.txt")).unwrap_or_default();
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().filter_map(|line| line.parse().ok()).collect()
}

fn copy(dir: &Path) -> anyhow::Result<()> {
    let mut fixture = Fixture::start(dir, &[("group.initial.rebalance.delay.ms", "100")])?;
    fixture.create("lines", 1)?;
    let reserved_port = free_port()?;
    let port = reserved_port.number();
    std::fs::write(dir.join("worker.properties"), settings(&fixture, port))?;
    let mut source = File::create(dir.join("source.txt"))?;
    let mut program = worker(&fixture)?;
    create_connectors(&fixture, port, &program)?;
    let mut written = 0;
    for _ in 0..fixture.kills {
        for line in written..written + LINES_PER_ROUND {
            writeln!(source, "{line}")?;
        }
        let kill_at = written + random_count(&mut fixture.rng, LINES_PER_ROUND / 2);
        fixture.await_committed("lines", kill_at, &program)?;
        fixture.restart_broker()?;
        let kill_at = kill_at + random_count(&mut fixture.rng, LINES_PER_ROUND / 2);
        fixture.await_committed("lines", kill_at, &program)?;
        program.kill()?;
        program = worker(&fixture)?;
        written += LINES_PER_ROUND;
    }
    let found = fixture.await_committed("lines", written, &program)?;
    let expected: Vec<String> = (0..written).map(|line| format!("\t{line}")).collect();
    let differs = expected.iter().zip(&found).find(|(a, b)| a != b);
    ensure!(found == expected, "{} lines; {differs:?}", found.len());
    // The sink is at-least-once: every line must arrive, but duplicates are allowed.
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let mut lines = sink_lines(dir);
        lines.sort_unstable();
        lines.dedup();
        if lines.len() == written {
            return fixture.check_log();
        }
        let in_time = deadline.check("the last line in the sink's file");
        in_time.with_context(|| format!("{} of {written}\n{}", lines.len(), program.tail()))?;
        pause(POLL_INTERVAL);
    }
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn connect_copies_exactly_once() -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("connect-").tempdir()?;
    copy(dir.path())
}
