//! The Java client in a process of its own. `tests/clients/README.md` describes its input.

#![allow(
    clippy::cast_precision_loss,
    reason = "rates and times are reported to few digits"
)]

use std::fs::{File, create_dir_all};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::progress;
use blackbox::flights::child::tail;
use blackbox::oracle::{KAFKA_VERSION, class_path};
use blackbox::process::{Process, cache_dir, read_line, repository};

/// Timeout for the producers to become ready, and the grace period after a case's duration.
const TIMEOUT: Duration = Duration::from_mins(2);

/// What the producers of a case do.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workload {
    pub(super) producers: u32,
    /// Records per transaction.
    pub(super) records: u32,
    /// Partitions that a transaction's records go to.
    pub(super) touched: u32,
    /// Partitions of the topic.
    pub(super) partitions: u32,
    /// Whether a transaction commits an offset.
    pub(super) offsets: bool,
    /// Whether a read_committed consumer measures when records become visible.
    pub(super) watch: bool,
    /// Whether the producers have `linger.ms=0` instead of the default.
    pub(super) no_linger: bool,
    /// Transactions per second across all producers; 0 is unlimited.
    pub(super) rate: u32,
}

impl Workload {
    /// A workload whose transactions each write to one of 16 partitions.
    pub(super) fn new(producers: u32, records: u32) -> Self {
        Self {
            producers,
            records,
            touched: 1,
            partitions: 16,
            offsets: false,
            watch: false,
            no_linger: false,
            rate: 0,
        }
    }
}

/// The broker, topics and duration of a case.
#[derive(Debug, Clone)]
pub(super) struct RunConfig {
    pub(super) bootstrap: String,
    /// Prefix of transactional ids and groups.
    pub(super) name: String,
    pub(super) topic: String,
    /// Topic whose offsets are committed; it has a partition for each producer.
    pub(super) input: String,
    pub(super) warmup: Duration,
    pub(super) time: Duration,
}

/// The result of a case.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Outcome {
    /// All transactions, including the warm-up but not those of the preparation.
    pub(super) all: u64,
    /// Transactions in the measured interval.
    pub(super) counted: u64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    /// Time from the commit call until a consumer has the record, if measured.
    pub(super) visible_p50_ms: f64,
    pub(super) visible_p99_ms: f64,
}

/// A running Java client. Each case gets new producers but reuses the process, because a JVM is
/// slow until its hot code is compiled.
#[derive(Debug)]
pub(super) struct Driver {
    process: Process,
    stdin: ChildStdin,
    stdout: ChildStdout,
    log: PathBuf,
}

impl Driver {
    /// Starts the client, with its standard error logged in `dir`.
    pub(super) fn start(dir: &Path) -> Result<Self> {
        Self::of(&mut java("Transactions")?, dir)
    }

    pub(super) fn of(command: &mut Command, dir: &Path) -> Result<Self> {
        let log = dir.join("java.log");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?);
        let mut process = Process::new(command.spawn().context("java")?);
        let stdin = process.child().stdin.take().context("standard input")?;
        let stdout = process.child().stdout.take().context("standard output")?;
        Ok(Self {
            process,
            stdin,
            stdout,
            log,
        })
    }

    /// Prepares a case: each producer has had one transaction when this returns.
    pub(super) fn prepare(&mut self, workload: &Workload, config: &RunConfig) -> Result<()> {
        let line = case_line(workload, config);
        let response = self.exchange(&line, TIMEOUT)?;
        ensure!(response == "ready", "instead of being ready: {response}");
        Ok(())
    }

    /// Runs the case that was prepared.
    pub(super) fn run(&mut self, config: &RunConfig) -> Result<Outcome> {
        let response = self.exchange("go", TIMEOUT + config.warmup + config.time)?;
        parse(&response).with_context(|| format!("unexpected line: {response}"))
    }

    pub(super) fn exchange(&mut self, line: &str, timeout: Duration) -> Result<String> {
        let sent = writeln!(self.stdin, "{line}").map_err(anyhow::Error::from);
        let response = sent.and_then(|()| read_line(&mut self.stdout, timeout));
        response.with_context(|| {
            let log_text = std::fs::read_to_string(&self.log).unwrap_or_default();
            format!("client {}: {line}\n{}", self.process.pid(), tail(&log_text))
        })
    }
}

/// The input line that describes a case to the client.
fn case_line(workload: &Workload, config: &RunConfig) -> String {
    let Workload {
        producers,
        records,
        touched,
        partitions,
        rate,
        ..
    } = workload;
    let flag = u8::from;
    format!(
        "bootstrap={} name={} topic={} input={} partitions={partitions} producers={producers} \
         records={records} touched={touched} bytes=100 offsets={} watch={} rate={rate} \
         no_linger={} warmup_ms={} ms={}",
        config.bootstrap,
        config.name,
        config.topic,
        config.input,
        flag(workload.offsets),
        flag(workload.watch),
        flag(workload.no_linger),
        config.warmup.as_millis(),
        config.time.as_millis(),
    )
}

/// Parses "done all=812 counted=640 p50_us=1900 p99_us=5210 ...". Missing values are 0.
fn parse(line: &str) -> Option<Outcome> {
    let words = line.strip_prefix("done ")?.split(' ');
    let pairs: Option<Vec<(&str, u64)>> = words
        .map(|word| {
            let (key, value) = word.split_once('=')?;
            Some((key, value.parse().ok()?))
        })
        .collect();
    let pairs = pairs?;
    let number = |wanted| {
        let found = pairs.iter().find(|(key, _)| *key == wanted);
        found.map_or(0, |(_, value)| *value)
    };
    let ms = |wanted| number(wanted) as f64 / 1e3;
    Some(Outcome {
        all: number("all"),
        counted: number("counted"),
        p50_ms: ms("p50_us"),
        p99_ms: ms("p99_us"),
        max_ms: ms("max_us"),
        visible_p50_ms: ms("visible_p50_us"),
        visible_p99_ms: ms("visible_p99_us"),
    })
}

/// A program of `tests/clients/java`.
pub(super) fn java(class: &str) -> Result<Command> {
    let jars = class_path()?;
    let source = repository().join(format!("tests/clients/java/{class}.java"));
    let classes = compile_cached(&format!("bench-{class}-{KAFKA_VERSION}"), &source, |dir| {
        let mut command = Command::new("javac");
        command.args(["-cp", &jars, "-d"]).arg(dir).arg(&source);
        Ok(command)
    })?;
    let logging = repository().join("tests/clients/java/log4j2.properties");
    let mut command = Command::new("java");
    command.args(["-Xms256m", "-Xmx512m", "-XX:+UseSerialGC"]);
    command.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
    command.arg("-cp");
    command.arg(format!("{}:{jars}", classes.display()));
    command.arg(class);
    Ok(command)
}

/// Returns a cache directory with the output of `compile`, recompiling if `source` has changed.
fn compile_cached(
    name: &str,
    source: &Path,
    compile: impl FnOnce(&Path) -> Result<Command>,
) -> Result<PathBuf> {
    let dir = cache_dir().join(name);
    create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    let lock = File::create(dir.join("lock"))?;
    lock.lock().context("lock of the cache")?;
    let text = std::fs::read(source).with_context(|| source.display().to_string())?;
    let stamp = dir.join("source");
    if std::fs::read(&stamp).is_ok_and(|built| built == text) {
        return Ok(dir);
    }
    progress(&format!("compiling {}", source.display()));
    let mut command = compile(&dir)?;
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().context(program.clone())?;
    if !output.status.success() {
        bail!("{program}: {}", String::from_utf8_lossy(&output.stderr));
    }
    File::create(&stamp)?.write_all(&text)?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_line_is_parsed() {
        let line = "done all=812 counted=640 p50_us=1900 p99_us=5210 visible_p50_us=0 \
                    visible_p99_us=31000";
        let expected = Outcome {
            all: 812,
            counted: 640,
            p50_ms: 1.9,
            p99_ms: 5.21,
            max_ms: 0.0,
            visible_p50_ms: 0.0,
            visible_p99_ms: 31.0,
        };
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse("done all=x"), None);
        assert_eq!(parse("ready"), None);
    }
}
