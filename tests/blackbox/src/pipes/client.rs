//! The pipeline programs that `tests/clients/README.md` describes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ChildStdin, Command};

use anyhow::Context as _;

use crate::flights::child::{ChildProcess, Streams, java_from, require_file, with_args};
use crate::flights::deadline::Deadline;
use crate::process::{cache_dir, repository};

/// How often a program may exit on its own, as it does on any error that ends its producer session.
const RESTARTS_MAX: usize = 60;
/// Additional exits allowed for each broker kill.
const RESTARTS_PER_KILL: usize = 3;

/// A client that moves records in transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// librdkafka through confluent-kafka.
    Librdkafka,
    /// Apache Kafka's own.
    Java,
    /// franz-go.
    FranzGo,
    /// kafka-python.
    KafkaPython,
    /// aiokafka.
    Aiokafka,
    /// kafkajs.
    Kafkajs,
}

impl Client {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Librdkafka,
        Self::Java,
        Self::FranzGo,
        Self::KafkaPython,
        Self::Aiokafka,
        Self::Kafkajs,
    ];

    /// The name in messages, file names, topics, groups and transactional ids.
    pub fn name(self) -> &'static str {
        match self {
            Self::Librdkafka => "librdkafka",
            Self::Java => "java",
            Self::FranzGo => "franz-go",
            Self::KafkaPython => "kafka-python",
            Self::Aiokafka => "aiokafka",
            Self::Kafkajs => "kafkajs",
        }
    }

    /// Its pipeline program, which takes `BOOTSTRAP INPUT GROUP OUTPUT TRANSACTIONAL_ID`.
    pub fn program(self) -> anyhow::Result<Command> {
        let clients = cache_dir().join("clients");
        let python = |library: &str| {
            let path = clients.join("venv").join("bin").join("python");
            require_file(&path, "run scripts/setup-clients.sh python")?;
            let mut command = Command::new(path);
            command.arg(repository().join("tests/clients/python/pipes.py"));
            command.arg(library);
            anyhow::Ok(command)
        };
        match self {
            Self::Librdkafka => python("confluent"),
            Self::KafkaPython => python("kafka-python"),
            Self::Aiokafka => python("aiokafka"),
            Self::Java => {
                let classes = clients.join("java");
                require_file(
                    &classes.join("Pipe.class"),
                    "run scripts/setup-clients.sh java",
                )?;
                java_from(&classes, "Pipe")
            }
            Self::FranzGo => {
                let path = clients.join("bin").join("flights-franz-go");
                require_file(&path, "run scripts/setup-clients.sh go")?;
                Ok(with_args(Command::new(path), ["pipe"]))
            }
            Self::Kafkajs => {
                let dir = clients.join("node");
                require_file(&dir.join("installed"), "run scripts/setup-clients.sh node")?;
                let mut command = Command::new("node");
                command.env("NODE_PATH", dir.join("node_modules"));
                command.arg(repository().join("tests/clients/node/pipes.js"));
                Ok(command)
            }
        }
    }
}

/// The broker, topics and group of a pipeline.
#[derive(Debug)]
pub(super) struct PipeConfig {
    pub(super) broker: SocketAddr,
    pub(super) input: &'static str,
    pub(super) group: &'static str,
    pub(super) output: String,
    /// `group.protocol`.
    pub(super) protocol: &'static str,
    /// `client.rack`.
    pub(super) rack: &'static str,
    pub(super) dir: PathBuf,
}

/// A pipeline program, across its restarts.
#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) client: Client,
    running: ChildProcess,
    /// Closing it makes the program exit.
    stdin: Option<ChildStdin>,
    starts: usize,
    /// How often the program exited on its own.
    pub(super) exits: usize,
    /// Committed offsets, by partition; -1 where there are none.
    pub(super) committed: Vec<i64>,
}

impl Pipe {
    pub(super) fn start(
        client: Client,
        config: &PipeConfig,
        partitions: usize,
    ) -> anyhow::Result<Self> {
        let (running, stdin) = spawn(client, config, 0)?;
        Ok(Self {
            client,
            running,
            stdin: Some(stdin),
            starts: 1,
            exits: 0,
            committed: vec![-1; partitions],
        })
    }

    /// Starts it again if it has ended by itself.
    ///
    /// # Errors
    /// If it has exited too often.
    pub(super) fn restart_if_exited(
        &mut self,
        config: &PipeConfig,
        kills: usize,
    ) -> anyhow::Result<()> {
        let Some(status) = self.running.try_wait()? else {
            return Ok(());
        };
        self.exits += 1;
        anyhow::ensure!(
            self.exits <= RESTARTS_MAX + RESTARTS_PER_KILL * kills,
            "{} ended by itself {} times, now with {status}\n{}",
            self.client.name(),
            self.exits,
            self.running.tail()
        );
        self.restart(config)
    }

    /// Its progress and the end of its log.
    pub(super) fn describe(&self) -> String {
        let name = self.client.name();
        let log = self.running.tail();
        format!("{name} has committed {:?}\n{log}", self.committed)
    }

    /// Kills it with SIGKILL and restarts it.
    pub(super) fn kill(&mut self, config: &PipeConfig) -> anyhow::Result<()> {
        self.running.kill()?;
        self.restart(config)
    }

    fn restart(&mut self, config: &PipeConfig) -> anyhow::Result<()> {
        let (running, stdin) = spawn(self.client, config, self.starts)?;
        self.starts += 1;
        self.running = running;
        self.stdin = Some(stdin);
        Ok(())
    }

    /// Closes its standard input and waits for it to exit.
    pub(super) fn stop(&mut self, deadline: Deadline) -> anyhow::Result<()> {
        self.stdin = None;
        self.running.wait(deadline).map(drop)
    }
}

fn spawn(
    client: Client,
    config: &PipeConfig,
    number: usize,
) -> anyhow::Result<(ChildProcess, ChildStdin)> {
    let name = client.name();
    let broker = config.broker.to_string();
    let mut command = with_args(
        client.program()?,
        [
            broker.as_str(),
            config.input,
            config.group,
            &config.output,
            name,
        ],
    );
    command.env("FENCEPOST_PIPES_PROTOCOL", config.protocol);
    command.env("FENCEPOST_PIPES_RACK", config.rack);
    let file = config.dir.join(format!("{name}-{number}.out"));
    let mut running = ChildProcess::start(
        name,
        command,
        Streams::StdinPipedStdoutToFile(file),
        &config.dir,
    )?;
    let stdin = running.take_stdin().with_context(|| name.to_owned())?;
    Ok((running, stdin))
}
