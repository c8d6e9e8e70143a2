//! The command lines with which each client produces and consumes.
//!
//! Every writer uses idempotence, `acks=all` and a delivery timeout of [`DELIVERY_MS`]. Every
//! reader reads all partitions from the beginning, without a group. Other settings are the client's
//! defaults, except for short retry and reconnect backoffs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use super::child::{ChildProcess, Streams, java, require_file, with_args};
use super::deadline::Deadline;
use super::input::{PARTITIONS, Placement};
use super::verdict::{Consumed, parse};
use super::watermarks::Watermarks;
use crate::process::{cache_dir, repository};

/// The writers' delivery timeout, which is longer than all restarts together.
pub const DELIVERY_MS: u32 = 180_000;
pub(crate) const LIBRDKAFKA_BACKOFF: [&str; 3] = [
    "reconnect.backoff.ms=10",
    "reconnect.backoff.max.ms=100",
    "retry.backoff.ms=20",
];

/// A real client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// kcat of Debian.
    Kcat,
    /// librdkafka through the crate rdkafka.
    RustRdkafka,
    /// librdkafka through the Python package confluent-kafka.
    PythonConfluent,
    /// The console producer and the console consumer of Apache Kafka.
    JavaConsole,
    /// franz-go.
    FranzGo,
}

/// A topic on a broker.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// Bootstrap address.
    pub broker: SocketAddr,
    /// Topic name.
    pub topic: &'a str,
}

impl Client {
    /// The name in messages and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kcat => "kcat",
            Self::RustRdkafka => "rust-rdkafka",
            Self::PythonConfluent => "python-confluent-kafka",
            Self::JavaConsole => "java-console",
            Self::FranzGo => "franz-go",
        }
    }

    /// How this client's writer chooses partitions. The command-line tools cannot set one per
    /// record.
    pub fn placement(self) -> Placement {
        match self {
            Self::Kcat | Self::JavaConsole => Placement::Keyed,
            Self::RustRdkafka | Self::PythonConfluent | Self::FranzGo => Placement::Explicit,
        }
    }

    /// The command that writes its standard input.
    ///
    /// # Errors
    /// If what it needs is not installed.
    pub fn writer(self, target: Target<'_>) -> anyhow::Result<Command> {
        let broker = target.broker.to_string();
        match self {
            Self::Kcat => Ok(kcat_writer(&broker, target.topic)),
            Self::JavaConsole => java_writer(&broker, target.topic),
            Self::RustRdkafka | Self::PythonConfluent | Self::FranzGo => Ok(with_args(
                self.program()?,
                ["produce", &broker, target.topic],
            )),
        }
    }

    /// Reads every record below `ends` from every partition.
    ///
    /// # Errors
    /// If the client is missing, fails, times out, or prints a line that is not a record.
    pub fn read(
        self,
        target: Target<'_>,
        ends: &Watermarks,
        dir: &Path,
        deadline: Deadline,
    ) -> anyhow::Result<Consumed> {
        let mut started = Vec::new();
        for (number, command) in self.readers(target, ends)?.into_iter().enumerate() {
            let name = format!("reader-{}-{number}", self.name());
            let output = dir.join(format!("{name}.out"));
            let stdout = Streams::StdoutToFile(output.clone());
            started.push((ChildProcess::start(&name, command, stdout, dir)?, output));
        }
        let mut read = Consumed::new();
        for (mut running, output) in started {
            running.wait_for_success(deadline)?;
            let text = std::fs::read(&output)?;
            parse(&text, &mut read).with_context(|| running.tail())?;
        }
        Ok(read)
    }

    fn readers(self, target: Target<'_>, ends: &Watermarks) -> anyhow::Result<Vec<Command>> {
        let broker = target.broker.to_string();
        let partitions = PARTITIONS.to_string();
        let count = ends.iter().sum::<i64>().to_string();
        match self {
            Self::Kcat => Ok(vec![kcat_reader(&broker, target.topic)]),
            // Without a group, the console consumer reads only one partition.
            Self::JavaConsole => ends
                .iter()
                .enumerate()
                .filter(|(_, end)| **end > 0)
                .map(|(partition, end)| java_reader(&broker, target.topic, partition, *end))
                .collect(),
            Self::RustRdkafka | Self::PythonConfluent | Self::FranzGo => {
                let args = ["consume", &broker, target.topic, &partitions, &count];
                Ok(vec![with_args(self.program()?, args)])
            }
        }
    }

    /// Our own program around a client library.
    pub(crate) fn program(self) -> anyhow::Result<Command> {
        let clients = cache_dir().join("clients");
        match self {
            Self::FranzGo => {
                let path = clients.join("bin").join("flights-franz-go");
                require_file(&path, "run scripts/setup-clients.sh go")?;
                Ok(Command::new(path))
            }
            Self::PythonConfluent => {
                let path = clients.join("venv").join("bin").join("python");
                require_file(&path, "run scripts/setup-clients.sh python")?;
                let script = repository().join("tests/clients/python/flights.py");
                Ok(with_args(Command::new(path), [script]))
            }
            Self::RustRdkafka => Ok(Command::new(rdkafka_program()?)),
            Self::Kcat | Self::JavaConsole => anyhow::bail!("{self:?} is no program of ours"),
        }
    }
}

/// The program in `tests/clients/rust/flights.rs`.
pub(crate) fn rdkafka_program() -> anyhow::Result<PathBuf> {
    let path = cache_dir().join("clients/suites-rust/bin/flights-rdkafka");
    require_file(&path, "run scripts/setup-clients.sh suites-rust")?;
    Ok(path)
}

fn kcat(broker: &str, topic: &str) -> Command {
    let mut command = with_args(Command::new("kcat"), ["-b", broker, "-t", topic, "-E"]);
    for property in LIBRDKAFKA_BACKOFF {
        command.args(["-X", property]);
    }
    command
}

fn kcat_writer(broker: &str, topic: &str) -> Command {
    let mut command = with_args(kcat(broker, topic), ["-P", "-K", "\t"]);
    command.args(["-X", "enable.idempotence=true", "-X", "acks=all"]);
    command.args(["-X", &format!("message.timeout.ms={DELIVERY_MS}")]);
    command
}

fn kcat_reader(broker: &str, topic: &str) -> Command {
    with_args(
        kcat(broker, topic),
        [
            "-C",
            "-o",
            "beginning",
            "-e",
            "-q",
            "-f",
            "%p\t%o\t%k\t%s\n",
        ],
    )
}

fn java_writer(broker: &str, topic: &str) -> anyhow::Result<Command> {
    let mut command = java("org.apache.kafka.tools.ConsoleProducer")?;
    command.args(["--bootstrap-server", broker, "--topic", topic]);
    command.args(["--reader-property", "parse.key=true"]);
    command.args(["--reader-property", "key.separator=\t"]);
    // The tool overrides the producer's defaults with weaker ones, so they are set explicitly.
    command.args(["--message-send-max-retries", &i32::MAX.to_string()]);
    command.args(["--request-timeout-ms", "5000"]);
    command.args(["--max-block-ms", &DELIVERY_MS.to_string()]);
    for property in [
        "enable.idempotence=true",
        "acks=all",
        &format!("delivery.timeout.ms={DELIVERY_MS}"),
        "retry.backoff.ms=20",
        "reconnect.backoff.ms=10",
        "reconnect.backoff.max.ms=100",
    ] {
        command.args(["--command-property", property]);
    }
    Ok(command)
}

fn java_reader(broker: &str, topic: &str, partition: usize, end: i64) -> anyhow::Result<Command> {
    let mut command = java("org.apache.kafka.tools.consumer.ConsoleConsumer")?;
    command.args([
        "--bootstrap-server",
        broker,
        "--topic",
        topic,
        "--offset",
        "earliest",
    ]);
    command.args([
        "--partition",
        &partition.to_string(),
        "--max-messages",
        &end.to_string(),
    ]);
    command.args(["--timeout-ms", "60000"]);
    for part in ["key", "partition", "offset"] {
        command.args(["--formatter-property", &format!("print.{part}=true")]);
    }
    Ok(command)
}
