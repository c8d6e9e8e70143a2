//! Different clients share one group while they and the brokers are killed, and while a producer
//! commits and aborts transactions.

use std::fmt::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use blackbox::flights::broker::{Broker, Deployment, Kind};
use blackbox::flights::child::{ChildProcess, Streams, java_from, with_args};
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::process::{cache_dir, repository};
use blackbox::raw::route::{self, Role};
use blackbox::servers::Product;
use blackbox::wallclock::now_ms;
use kafka_protocol::messages::describe_share_group_offsets_request as describe;
use kafka_protocol::messages::{DescribeShareGroupOffsetsRequest, GroupId};

use super::{GROUP, LIMIT, SETTINGS, TOPIC, block_on, eventually, history, prepare, produce};

const PARTITIONS: i32 = 4;
const CLIENTS: [&str; 3] = ["librdkafka", "java", "franz-go"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Kills the member with this index while it holds records.
    Member(usize),
    /// Kills the store's server, if there is one, and the controller.
    Controller,
    Coordinator,
    /// Kills the leader of this partition.
    Leader(i32),
    /// Pauses the leader of this partition until the other brokers have taken over.
    Pause(i32),
    RollingRestart,
    /// Kills all brokers, so that only durable state remains.
    AllBrokers,
}

#[test]
#[ignore = "stage share: needs real clients"]
fn three_clients_on_three_brokers() -> Result<()> {
    let faults = [
        Fault::Member(0),
        Fault::Coordinator,
        Fault::Member(1),
        Fault::Leader(0),
        Fault::Pause(1),
        Fault::Member(2),
        Fault::Leader(2),
        Fault::RollingRestart,
        Fault::Controller,
        Fault::AllBrokers,
    ];
    run(Kind::Cluster, None, &CLIENTS, &faults)
}

#[test]
#[ignore = "stage share: needs real clients and PostgreSQL"]
fn three_clients_on_postgres() -> Result<()> {
    let faults = [Fault::Member(0), Fault::Controller, Fault::AllBrokers];
    run(Kind::Cluster, Some(Product::Postgres), &CLIENTS, &faults)
}

#[test]
#[ignore = "stage share: needs real clients and MinIO"]
fn three_clients_on_s3() -> Result<()> {
    let faults = [Fault::Member(2), Fault::Controller, Fault::AllBrokers];
    run(Kind::Cluster, Some(Product::Minio), &CLIENTS, &faults)
}

#[test]
#[ignore = "stage exactly-once: needs real clients"]
fn java_and_librdkafka_on_one_broker() -> Result<()> {
    let faults = [Fault::Member(0), Fault::Controller];
    run(Kind::Fencepost, None, &CLIENTS[..2], &faults)
}

fn run(kind: Kind, store: Option<Product>, clients: &[&str], faults: &[Fault]) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("share-").tempdir()?;
    let deployment = Deployment {
        store,
        ..Deployment::default()
    };
    let broker = Broker::start_on(kind, deployment, dir.path(), SETTINGS)?;
    prepare(&broker, PARTITIONS)?;
    let start = |name: &&str| Program::start(name, &broker, dir.path());
    let run = Run {
        producer: start(&"producer")?,
        members: clients.iter().map(start).collect::<Result<_>>()?,
        broker,
        lines: String::new(),
        pause: 0..0,
        dir: dir.path(),
    };
    let summary = run.play(faults);
    let summary = summary.with_context(|| format!("files in {}", dir.keep().display()))?;
    println!("{summary}");
    Ok(())
}

/// The producer or a member.
struct Program {
    name: String,
    process: ChildProcess,
    output: PathBuf,
}

impl Program {
    fn start(name: &str, broker: &Broker, dir: &Path) -> Result<Self> {
        let clients = cache_dir().join("clients");
        let go = Command::new(clients.join("bin/flights-franz-go"));
        let mut python = Command::new(clients.join("venv/bin/python"));
        python.arg(repository().join("tests/clients/python/share.py"));
        let partitions = PARTITIONS.to_string();
        let (mut command, last) = match name {
            "java" => (java_from(&clients.join("java"), "ShareMember")?, GROUP),
            "librdkafka" => (with_args(python, ["member"]), GROUP),
            "franz-go" => (with_args(go, ["share"]), GROUP),
            _ => (with_args(python, ["produce"]), &*partitions),
        };
        command.args([&broker.address().to_string(), TOPIC, last]);
        let output = dir.join(format!("{name}-{}.out", now_ms()));
        let streams = Streams::StdinPipedStdoutToFile(output.clone());
        Ok(Self {
            name: name.to_owned(),
            process: ChildProcess::start(name, command, streams, dir)?,
            output,
        })
    }

    /// The complete lines that it has printed.
    fn lines(&self) -> Result<String> {
        let mut text = std::fs::read_to_string(&self.output)?;
        text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
        Ok(text)
    }

    fn await_output(&mut self, event: &str, has_happened: impl Fn(&str) -> bool) -> Result<()> {
        let deadline = Deadline::after(LIMIT);
        loop {
            if let Some(status) = self.process.try_wait()? {
                bail!("{} ended with {status}\n{}", self.name, self.process.tail());
            }
            if has_happened(&self.lines()?) {
                return Ok(());
            }
            deadline.check(&format!("{}: {event}", self.name))?;
            pause(Duration::from_millis(15));
        }
    }
}

struct Run<'a> {
    producer: Program,
    members: Vec<Program>,
    broker: Broker,
    /// The output of the programs that have ended.
    lines: String,
    pause: Range<i64>,
    dir: &'a Path,
}

impl Run<'_> {
    fn play(mut self, faults: &[Fault]) -> Result<String> {
        self.await_progress()?;
        for &fault in faults {
            let began = now_ms();
            println!("{fault:?} at {began}");
            self.inject(fault)?;
            self.await_progress()?;
            if let Fault::Pause(_) = fault {
                self.pause = began..now_ms();
            }
        }
        self.drain()?;
        for member in &mut self.members {
            member.process.kill()?;
            self.lines += &member.lines()?;
        }
        history::check(&self.lines, &self.pause)
    }

    /// Waits until the producer has committed, and every member has confirmed, further records.
    fn await_progress(&mut self) -> Result<()> {
        let mut programs = vec![(
            self.producer.lines()?.len(),
            &mut self.producer,
            "committed",
        )];
        for member in &mut self.members {
            programs.push((member.lines()?.len(), member, "confirmed"));
        }
        for (start, program, word) in programs {
            program.await_output("progress", |it| it[start..].matches(word).count() >= 100)?;
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Result<()> {
        let address = self.broker.address().to_string();
        let find = |role| eventually(|| Ok(block_on(route::find(&address, role))?.0));
        let leader = |partition| find(Role::Partition(TOPIC, partition));
        match fault {
            Fault::Member(index) => {
                let member = &mut self.members[index];
                member.await_output("a delivery", |lines| {
                    let last = lines.lines().next_back();
                    last.is_some_and(|it| it.starts_with("delivered"))
                })?;
                member.process.kill()?;
                self.lines += &member.lines()?;
                *member = Program::start(&member.name, &self.broker, self.dir)?;
                return Ok(());
            }
            Fault::Controller => self.broker.kill()?,
            Fault::Coordinator => self.broker.cluster()?.kill(find(Role::Group(GROUP))?)?,
            Fault::Leader(partition) => self.broker.cluster()?.kill(leader(partition)?)?,
            Fault::Pause(partition) => self.broker.cluster()?.pause(leader(partition)?)?,
            Fault::RollingRestart => self.broker.cluster()?.roll()?,
            Fault::AllBrokers => (0..3).try_for_each(|id| self.broker.cluster()?.kill(id))?,
        }
        self.broker.restart()?;
        self.broker
            .cluster()
            .map_or(Ok(()), |it| it.await_balance())
    }

    /// Stops the producer, and waits until the group has finished every record. This cannot run on
    /// Apache Kafka, whose reported start offsets trail the last acknowledgement.
    fn drain(&mut self) -> Result<()> {
        let producer = &mut self.producer.process;
        drop(producer.take_stdin()?);
        producer.wait_for_success(Deadline::after(LIMIT))?;
        self.lines += &self.producer.lines()?;
        let mut ends = Vec::new();
        for partition in 0..PARTITIONS {
            let value = format!("last-{partition}");
            ends.push(eventually(|| produce(&self.broker, partition, &value))?);
            writeln!(self.lines, "committed\t{value}")?;
        }
        let group = describe::DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(GROUP.into()));
        let request =
            DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)]);
        let address = self.broker.address().to_string();
        eventually(|| {
            let response = block_on(async {
                let mut coordinator = route::connect(&address, Role::Group(GROUP)).await?;
                coordinator.call(&request, 0).await
            })?;
            let topic = response.groups[0].topics.first().context("no offsets")?;
            for (index, end) in (0..).zip(&ends) {
                let mut partitions = topic.partitions.iter();
                ensure!(
                    partitions.any(|it| it.partition_index == index && it.start_offset > *end),
                    "the start offsets have not passed {ends:?}: {topic:?}"
                );
            }
            Ok(())
        })
    }
}
