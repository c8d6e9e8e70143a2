//! Group members: how each client is started as a consumer, and how it is stopped.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command};

use anyhow::{Context as _, ensure};

use crate::flights::child::{ChildProcess, Streams, java, java_from, require_file, with_args};
use crate::flights::clients::{LIBRDKAFKA_BACKOFF, rdkafka_program};
use crate::flights::deadline::Deadline;
use crate::process::{cache_dir, repository};

/// The session timeout of every member.
pub const SESSION_MS: u32 = 6_000;
/// The heartbeat interval of every member.
const HEARTBEAT_MS: u32 = 200;
/// The same two for the consumer protocol, in which the broker sets them.
pub const CONSUMER_TIMING: [(&str, &str); 4] = [
    ("group.consumer.session.timeout.ms", "6000"),
    ("group.consumer.min.session.timeout.ms", "6000"),
    ("group.consumer.heartbeat.interval.ms", "200"),
    ("group.consumer.min.heartbeat.interval.ms", "200"),
];
/// The commit interval of clients that use auto-commit.
const AUTO_COMMIT_MS: u32 = 100;
/// A JVM's exit code after SIGTERM and its shutdown hooks: 128 plus the signal number.
const ENDED_BY_TERM: i32 = 143;

/// A client, with its own name for the assignor to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// librdkafka through the crate rdkafka.
    Rdkafka(&'static str),
    /// kcat, with auto-commit.
    Kcat,
    /// Apache Kafka's console consumer, with auto-commit.
    JavaConsole,
    /// Apache Kafka's consumer, with synchronous commits.
    Java(&'static str),
    /// The same with a group instance id.
    JavaStatic(&'static str),
    /// franz-go.
    FranzGo(&'static str),
    /// The same with a group instance id.
    FranzGoStatic(&'static str),
    /// kafka-python.
    KafkaPython(&'static str),
    /// aiokafka.
    Aiokafka(&'static str),
    /// kafkajs, whose only assignor is round-robin.
    Kafkajs,
}

impl Client {
    /// The name in messages and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rdkafka(_) => "rust-rdkafka",
            Self::Kcat => "kcat",
            Self::JavaConsole => "java-console",
            Self::Java(_) => "java",
            Self::JavaStatic(_) => "java-static",
            Self::FranzGo(_) => "franz-go",
            Self::FranzGoStatic(_) => "franz-go-static",
            Self::KafkaPython(_) => "kafka-python",
            Self::Aiokafka(_) => "aiokafka",
            Self::Kafkajs => "kafkajs",
        }
    }

    /// Whether it is a command-line tool, which prints only records and uses auto-commit.
    pub fn is_tool(self) -> bool {
        matches!(self, Self::Kcat | Self::JavaConsole)
    }

    /// Whether stopping it cannot lose records. kcat commits records before it prints them.
    pub fn is_safe_to_stop(self) -> bool {
        self != Self::Kcat
    }

    /// `instance` numbers a static member, and is unique among the running members.
    fn command(
        self,
        broker: SocketAddr,
        (topic, group): (&str, &str),
        instance: usize,
    ) -> anyhow::Result<Command> {
        let broker = broker.to_string();
        let instance = format!("instance-{instance}");
        let clients = cache_dir().join("clients");
        let python = |library: &str, strategy: &str| {
            let path = clients.join("venv").join("bin").join("python");
            require_file(&path, "run scripts/setup-clients.sh python")?;
            let mut command = Command::new(path);
            command.arg(repository().join("tests/clients/python/groups.py"));
            command.args([library, &broker, topic, group, strategy]);
            anyhow::Ok(command)
        };
        match self {
            Self::Rdkafka(strategy) => {
                let args = [&*broker, topic, group, strategy];
                Ok(with_args(rdkafka_member()?, args))
            }
            Self::FranzGo(strategy) => {
                let args = [&*broker, topic, group, strategy];
                Ok(with_args(franz_go_member()?, args))
            }
            Self::FranzGoStatic(strategy) => {
                let args = [&*broker, topic, group, strategy, &*instance];
                Ok(with_args(franz_go_member()?, args))
            }
            Self::Java(strategy) => {
                let args = [&*broker, topic, group, strategy];
                Ok(with_args(java_member()?, args))
            }
            Self::JavaStatic(strategy) => {
                let args = [&*broker, topic, group, strategy, &*instance];
                Ok(with_args(java_member()?, args))
            }
            Self::KafkaPython(strategy) => python("kafka-python", strategy),
            Self::Aiokafka(strategy) => python("aiokafka", strategy),
            Self::Kafkajs => {
                let dir = clients.join("node");
                require_file(&dir.join("installed"), "run scripts/setup-clients.sh node")?;
                let mut command = Command::new("node");
                command.env("NODE_PATH", dir.join("node_modules"));
                command.arg(repository().join("tests/clients/node/groups.js"));
                Ok(with_args(command, [&broker, topic, group]))
            }
            Self::Kcat => Ok(kcat(&broker, topic, group)),
            Self::JavaConsole => java_console(&broker, topic, group),
        }
    }
}

/// The test program that joins a group with Apache Kafka's consumer.
///
/// # Errors
/// If it is not compiled.
pub fn java_member() -> anyhow::Result<Command> {
    let classes = cache_dir().join("clients").join("java");
    let advice = "run scripts/setup-clients.sh java";
    require_file(&classes.join("Member.class"), advice)?;
    java_from(&classes, "Member")
}

/// The test program that joins a group with librdkafka.
///
/// # Errors
/// If it is not compiled.
pub fn rdkafka_member() -> anyhow::Result<Command> {
    Ok(with_args(Command::new(rdkafka_program()?), ["group"]))
}

/// The test program that joins a group with franz-go.
///
/// # Errors
/// If it is not compiled.
pub fn franz_go_member() -> anyhow::Result<Command> {
    let path = cache_dir()
        .join("clients")
        .join("bin")
        .join("flights-franz-go");
    require_file(&path, "run scripts/setup-clients.sh go")?;
    Ok(with_args(Command::new(path), ["group"]))
}

fn kcat(broker: &str, topic: &str, group: &str) -> Command {
    let mut command = with_args(Command::new("kcat"), ["-b", broker, "-E", "-q", "-u"]);
    command.args(["-G", group, "-f", "%p\t%o\t%k\t%s\n"]);
    for property in LIBRDKAFKA_BACKOFF {
        command.args(["-X", property]);
    }
    let interval = format!("auto.commit.interval.ms={AUTO_COMMIT_MS}");
    let (session, heartbeat) = (
        format!("session.timeout.ms={SESSION_MS}"),
        format!("heartbeat.interval.ms={HEARTBEAT_MS}"),
    );
    for property in [
        "auto.offset.reset=earliest",
        &interval,
        &session,
        &heartbeat,
    ] {
        command.args(["-X", property]);
    }
    with_args(command, [topic])
}

fn java_console(broker: &str, topic: &str, group: &str) -> anyhow::Result<Command> {
    let mut command = java("org.apache.kafka.tools.consumer.ConsoleConsumer")?;
    command.args(["--bootstrap-server", broker, "--topic", topic]);
    command.args(["--group", group, "--from-beginning"]);
    for part in ["key", "partition", "offset"] {
        command.args(["--formatter-property", &format!("print.{part}=true")]);
    }
    for property in [
        &format!("auto.commit.interval.ms={AUTO_COMMIT_MS}"),
        &format!("session.timeout.ms={SESSION_MS}"),
        &format!("heartbeat.interval.ms={HEARTBEAT_MS}"),
        "reconnect.backoff.ms=10",
        "reconnect.backoff.max.ms=100",
    ] {
        command.args(["--command-property", property]);
    }
    Ok(command)
}

/// A running member.
#[derive(Debug)]
pub struct Member {
    client: Client,
    /// Its instance number, if it is a static member.
    pub instance: usize,
    running: ChildProcess,
    /// Closing it makes a test program leave the group.
    stdin: Option<ChildStdin>,
    output: PathBuf,
    floor: Vec<i64>,
}

/// A member that has exited, with its output.
#[derive(Debug)]
pub struct ExitedMember {
    /// Its client.
    pub client: Client,
    /// Committed offsets before it began, -1 where there was none.
    pub floor: Vec<i64>,
    /// Its standard output.
    pub output: Vec<u8>,
}

impl Member {
    /// Starts member `number`. `floor` holds the currently committed offsets.
    ///
    /// # Errors
    /// If the client is not installed.
    pub fn start(
        client: Client,
        (number, instance): (usize, usize),
        (broker, topic, group): (SocketAddr, &str, &str),
        floor: Vec<i64>,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let name = format!("member-{number}-{}", client.name());
        let output = dir.join(format!("{name}.out"));
        let command = client.command(broker, (topic, group), instance)?;
        let mut running = ChildProcess::start(
            &name,
            command,
            Streams::StdinPipedStdoutToFile(output.clone()),
            dir,
        )?;
        let stdin = Some(running.take_stdin()?);
        Ok(Self {
            client,
            instance,
            running,
            stdin,
            output,
            floor,
        })
    }

    /// Whether it has printed a record or an assignment.
    pub fn has_output(&self) -> anyhow::Result<bool> {
        Ok(self.output.metadata()?.len() > 0)
    }

    /// Fails if it has ended by itself.
    pub fn check(&mut self) -> anyhow::Result<()> {
        let ended = self.running.try_wait()?;
        ensure!(
            ended.is_none(),
            "{} ended by itself: {ended:?}\n{}",
            self.client.name(),
            self.running.tail()
        );
        Ok(())
    }

    /// Ends it with SIGKILL.
    pub fn kill(mut self) -> anyhow::Result<ExitedMember> {
        self.running.kill()?;
        self.into_exited()
    }

    /// Makes it leave the group, and waits for it to exit.
    ///
    /// # Errors
    /// If it does not exit cleanly before the deadline.
    pub fn leave(mut self, deadline: Deadline) -> anyhow::Result<ExitedMember> {
        if self.client.is_tool() {
            self.running.terminate()?;
            let status = self.running.wait(deadline)?;
            ensure!(
                status.success() || status.code() == Some(ENDED_BY_TERM),
                "{} ended with {status}\n{}",
                self.client.name(),
                self.running.tail()
            );
        } else {
            self.stdin = None;
            self.running.wait_for_success(deadline)?;
        }
        self.into_exited()
    }

    fn into_exited(self) -> anyhow::Result<ExitedMember> {
        let output = std::fs::read(&self.output);
        Ok(ExitedMember {
            client: self.client,
            floor: self.floor,
            output: output.with_context(|| self.output.display().to_string())?,
        })
    }
}
