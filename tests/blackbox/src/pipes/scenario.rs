//! All clients run concurrently against one broker. Each copies the same records to its own topic,
//! while it and the broker are killed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, GroupId};

use super::Client;
use super::cleanup::{self, Cleanup};
use super::client::{Pipe, PipeConfig};
use super::feed::Feed;
use super::reader::{Reader, lines, read_to_end};
use crate::cluster::RACKS;
use crate::flights::broker::{Broker, Deployment, Kind};
use crate::flights::clients::Target;
use crate::flights::deadline::{Deadline, POLL_INTERVAL, pause};
use crate::flights::input::{Flights, PARTITIONS};
use crate::flights::supervisor::Supervisor;
use crate::gatewayproc::binary;
use crate::groups::member::CONSUMER_TIMING;
use crate::hosts::Hosts;
use crate::process::cache_dir;
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::{RawClient, group, ops};
use crate::servers::Product;

const INPUT: &str = "flights";
/// Records of one batch of the input.
const CHUNK: usize = 500;
/// The time limit for every `LIMIT_RECORDS` records, rounded up.
const LIMIT: Duration = Duration::from_mins(8);
const LIMIT_RECORDS: usize = 20_000;
/// Maximum delay between a kill's trigger and the kill.
const KILL_DELAY_US_MAX: u64 = 20_000;

/// The workload and its faults.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct Scenario {
    /// The clients that copy the records.
    pub clients: &'static [Client],
    /// Records, over all partitions.
    pub records: usize,
    /// How often the broker is killed.
    pub broker_kills: usize,
    /// How often one of the clients is killed.
    pub client_kills: usize,
    /// `transaction.version`.
    pub version: u8,
    /// Decides the moments.
    pub seed: u64,
    /// Spreads the input over this time. With zero, all of it is there from the start.
    pub input_duration: Duration,
    /// The server that keeps the records, if it is not the embedded store.
    pub store: Option<Product>,
    /// Whether the volume is in PostgreSQL.
    pub has_state: bool,
    /// Whether records move from PostgreSQL to MinIO.
    pub has_archive: bool,
    /// The clients share one group with the consumer protocol, and one output.
    pub is_shared: bool,
    /// The commit of the release that the brokers start with, and are upgraded from.
    pub release: Option<&'static str>,
    /// The hosts of a cluster. Their faults are the first of the `broker_kills`.
    pub hosts: Option<Hosts>,
    /// Compaction and retention run throughout, and must progress after each outage on hosts.
    pub has_cleanup: bool,
    /// The numbers of brokers in turn. The changes are the first of the `broker_kills`.
    pub sizes: &'static [usize],
    /// The brokers and clients are in racks, and the brokers are killed a rack at a time.
    pub has_racks: bool,
}

impl Scenario {
    /// Outages on hosts vary in length, so each gets a share of the input as its load.
    /// Returns the number of records up to a quarter of a share. Half a share follows the last one.
    fn share(&self, outage: usize, quarters: usize) -> usize {
        self.records * (4 * outage + quarters) / (4 * self.broker_kills + 2)
    }

    fn group(&self, client: Client) -> &'static str {
        if self.is_shared {
            "shared"
        } else {
            client.name()
        }
    }

    /// One client of each group.
    fn groups(&self) -> &'static [Client] {
        if self.is_shared {
            &self.clients[..1]
        } else {
            self.clients
        }
    }

    fn output(&self, client: Client) -> String {
        format!("out-{}", self.group(client))
    }
}

/// The result of a successful run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Per client: its name, committed transactions, aborted transactions and exits on its own.
    pub clients: Vec<(&'static str, usize, usize, usize)>,
}

/// Runs a scenario with its files in `dir`.
///
/// # Errors
/// If a runtime is missing, a client or the broker fails, or the output differs from the input.
pub fn run(kind: Kind, scenario: Scenario, dir: &Path) -> anyhow::Result<Report> {
    let flights = Flights::load(&cache_dir())?;
    let values: Vec<&[u8]> = flights.values().take(scenario.records).collect();
    ensure!(values.len() == scenario.records, "so many flights");
    let version = scenario.version.to_string();
    let mut settings = vec![("group.initial.rebalance.delay.ms", "100")];
    settings.extend(CONSUMER_TIMING);
    if kind != Kind::Kafka {
        settings.push(("transaction.version", &version));
    }
    if scenario.has_cleanup {
        settings.extend(cleanup::SETTINGS);
    }
    let released = |commit| cache_dir().join(format!("released/fencepost-{commit}"));
    let deployment = Deployment {
        store: scenario.store,
        has_state: scenario.has_state,
        has_archive: scenario.has_archive,
        binary: scenario.release.map(released),
        hosts: scenario.hosts,
        sizes: scenario.sizes,
        has_racks: scenario.has_racks,
    };
    let broker = Broker::start_on(kind, deployment, dir, &settings)?;
    // Faults of hosts last as long as leases and TCP timeouts do.
    let least = if scenario.hosts.is_some() { 2 } else { 1 };
    let limits = u32::try_from(scenario.records.div_ceil(LIMIT_RECORDS).max(least))?;
    let mut run = Run {
        scenario,
        broker,
        supervisor: Supervisor::new()?,
        ends: [0; PARTITIONS],
        pipes: Vec::new(),
        readers: Vec::new(),
        feeds: Vec::new(),
        cleanup: Cleanup::default(),
        rng: fastrand::Rng::with_seed(scenario.seed),
        deadline: Deadline::after(LIMIT * limits + scenario.input_duration),
        dir,
    };
    run.prepare(&values)?;
    if !scenario.input_duration.is_zero() {
        run.feed(&values)?;
    }
    run.play()?;
    run.finish(&values)
}

struct Run<'a> {
    scenario: Scenario,
    broker: Broker,
    supervisor: Supervisor,
    ends: [i64; PARTITIONS],
    pipes: Vec<Pipe>,
    /// One consumer per output topic, started before its first record.
    readers: Vec<Reader>,
    feeds: Vec<Feed>,
    cleanup: Cleanup,
    rng: fastrand::Rng,
    deadline: Deadline,
    dir: &'a Path,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    KillBroker,
    KillClient,
    /// The outage with this number, of a cluster on hosts.
    Outage(Hosts, usize),
}

impl Run<'_> {
    fn prepare(&mut self, values: &[&[u8]]) -> anyhow::Result<()> {
        let address = self.broker.address();
        let partitions = i32::try_from(PARTITIONS)?;
        let (scenario, input_duration, ends) =
            (self.scenario, self.scenario.input_duration, &mut self.ends);
        let client = self.supervisor.runtime.block_on(async {
            let mut client = RawClient::connect(address).await?;
            ops::create_topic(&mut client, INPUT, partitions, &[]).await?;
            for one in scenario.groups() {
                ops::create_topic(&mut client, &scenario.output(*one), partitions, &[]).await?;
                if input_duration.is_zero() {
                    group::await_coordinator(&mut client, scenario.group(*one)).await?;
                }
            }
            if scenario.has_cleanup {
                cleanup::create_topics(&mut client).await?;
            }
            if !input_duration.is_zero() {
                *ends = [i64::MAX; PARTITIONS];
                return Ok(client);
            }
            for (number, chunk) in values.chunks(CHUNK).enumerate() {
                let partition = number % PARTITIONS;
                let record = |value: &&[u8]| Record::value(Bytes::copy_from_slice(value));
                let spec = BatchSpec {
                    records: chunk.iter().map(record).collect(),
                    ..BatchSpec::default()
                };
                let index = i32::try_from(partition)?;
                let response = ops::produce(&mut client, INPUT, index, spec.build()).await?;
                ops::check(response.error_code, "Produce")?;
                ends[partition] += i64::try_from(chunk.len())?;
            }
            anyhow::Ok(client)
        })?;
        self.supervisor.client = Some(client);
        for client in scenario.groups() {
            let reader = Reader::start(address, &scenario.output(*client), values.len(), self.dir)?;
            self.readers.push(reader);
        }
        for client in scenario.clients {
            let config = self.pipe_config(*client);
            self.pipes.push(Pipe::start(*client, &config, PARTITIONS)?);
        }
        Ok(())
    }

    fn pipe_config(&self, client: Client) -> PipeConfig {
        PipeConfig {
            broker: self.broker.address(),
            input: INPUT,
            group: self.scenario.group(client),
            output: self.scenario.output(client),
            protocol: if self.scenario.is_shared {
                "consumer"
            } else {
                "classic"
            },
            rack: if self.scenario.has_racks {
                RACKS[client as usize % RACKS.len()]
            } else {
                ""
            },
            dir: self.dir.to_owned(),
        }
    }

    fn feed(&mut self, values: &[&[u8]]) -> anyhow::Result<()> {
        let (mut topics, mut limit) = (vec![(INPUT, values.len())], values.len());
        if self.scenario.has_cleanup {
            topics.extend(cleanup::TOPICS.map(|topic| (topic, cleanup::KEYS)));
        }
        if self.scenario.hosts.is_some() {
            limit = self.scenario.share(0, 2);
        }
        let (broker, input_duration) = (self.broker.address(), self.scenario.input_duration);
        for (topic, keys) in topics {
            let feed = Feed::start(
                Target { broker, topic },
                values,
                keys,
                input_duration,
                self.dir,
            )?;
            self.feeds.push(feed);
        }
        self.allow(limit);
        Ok(())
    }

    fn allow(&self, records: usize) {
        for feed in &self.feeds {
            feed.allow(records);
        }
    }

    fn plan(&mut self) -> Vec<(usize, Event)> {
        let reach = self.scenario.records * self.scenario.clients.len() * 9 / 10;
        let kinds = [
            (self.scenario.broker_kills, Event::KillBroker),
            (self.scenario.client_kills, Event::KillClient),
        ];
        let mut events = Vec::new();
        for (count, event) in kinds {
            if let (Some(hosts), Event::KillBroker) = (self.scenario.hosts, event) {
                let at = |n| self.scenario.share(n, 1) * self.scenario.clients.len();
                events.extend((0..count).map(|n| (at(n), Event::Outage(hosts, n))));
                continue;
            }
            let part = reach / count.max(1);
            let rng = &mut self.rng;
            events.extend((0..count).map(|n| (n * part + rng.usize(0..part.max(1)), event)));
        }
        events.sort_by_key(|(at, _)| *at);
        events
    }

    fn play(&mut self) -> anyhow::Result<()> {
        let mut events = self.plan().into_iter().peekable();
        let all = self.scenario.records * self.pipes.len();
        loop {
            self.sample()?;
            let committed = self.pipes.iter().flat_map(|pipe| &pipe.committed);
            let done: i64 = committed.map(|offset| (*offset).max(0)).sum();
            let done = usize::try_from(done)?;
            if let Some((_, event)) = events.next_if(|(at, _)| *at <= done) {
                self.apply(event)?;
            } else if done == all {
                return Ok(());
            } else {
                pause(POLL_INTERVAL * 10);
            }
            for index in 0..self.pipes.len() {
                let config = self.pipe_config(self.pipes[index].client);
                self.pipes[index].restart_if_exited(&config, self.scenario.broker_kills)?;
            }
            self.feeds.iter_mut().try_for_each(Feed::check)?;
            for reader in &mut self.readers {
                reader.check()?;
            }
            self.deadline.check("the end").with_context(|| {
                let pipes: Vec<String> = self.pipes.iter().map(Pipe::describe).collect();
                format!("the input ends at {:?}\n{}", self.ends, pipes.join("\n"))
            })?;
        }
    }

    fn apply(&mut self, event: Event) -> anyhow::Result<()> {
        pause(Duration::from_micros(self.rng.u64(0..=KILL_DELAY_US_MAX)));
        match event {
            Event::KillBroker => {
                self.supervisor.client = None;
                if let [_, size, ..] = *self.scenario.sizes {
                    self.scenario.sizes = &self.scenario.sizes[1..];
                    return super::growth::resize(
                        self.broker.cluster()?,
                        size,
                        &self.dir.join("data"),
                    );
                }
                self.broker.kill()?;
                self.broker.restart()
            }
            Event::Outage(hosts, number) => self.outage(hosts, number),
            Event::KillClient => {
                let index = self.rng.usize(0..self.pipes.len());
                let config = self.pipe_config(self.pipes[index].client);
                self.pipes[index].kill(&config)
            }
        }
    }

    fn outage(&mut self, hosts: Hosts, number: usize) -> anyhow::Result<()> {
        println!("outage {number} starts at {:.0?}", self.deadline.elapsed());
        self.allow(self.scenario.share(number, 4));
        if number < hosts.faults() {
            self.supervisor.client = None;
            hosts.inject(number, self.broker.cluster()?)?;
        } else {
            self.apply(Event::KillBroker)?;
        }
        self.broker.cluster()?.await_balance()?;
        if self.scenario.has_cleanup {
            self.cleanup.await_progress(&self.broker)?;
        }
        self.allow(self.scenario.share(number + 1, 2));
        Ok(())
    }

    /// Fetches and checks the committed offsets of all groups.
    fn sample(&mut self) -> anyhow::Result<()> {
        for index in 0..self.pipes.len() {
            let name = self.scenario.group(self.pipes[index].client);
            let (address, deadline) = (self.broker.address(), self.deadline);
            let supervisor = &mut self.supervisor;
            let offsets = supervisor.committed(address, name, INPUT, PARTITIONS, deadline)?;
            let before = &mut self.pipes[index].committed;
            for (partition, (now, last)) in offsets.iter().zip(before.iter()).enumerate() {
                ensure!(
                    now >= last && *now <= self.ends[partition],
                    "{name}: partition {partition} was committed to {last}, now to {now}"
                );
            }
            *before = offsets;
        }
        Ok(())
    }

    fn finish(mut self, values: &[&[u8]]) -> anyhow::Result<Report> {
        if self.scenario.is_shared {
            self.ensure_no_classic_member()?;
        }
        for pipe in &mut self.pipes {
            pipe.stop(self.deadline)?;
        }
        let mut expected: Vec<&[u8]> = values.to_vec();
        expected.sort_unstable();
        let mut clients = Vec::new();
        for (pipe, reader) in self.pipes.iter().zip(&mut self.readers) {
            let name = pipe.client.name();
            let topic = self.scenario.output(pipe.client);
            let consumed = read_to_end(self.broker.address(), &topic, self.dir, self.deadline)?;
            let consumed = lines(&consumed)?;
            let mut found: Vec<&[u8]> = consumed.iter().map(|line| line.value).collect();
            found.sort_unstable();
            let differs = expected.iter().zip(&found).find(|(a, b)| a != b);
            ensure!(
                found == expected,
                "{name}: {} records went in, {} came out; first difference {:?}",
                expected.len(),
                found.len(),
                differs.map(|(a, b)| (String::from_utf8_lossy(a), String::from_utf8_lossy(b)))
            );
            // The concurrent reader must have consumed exactly the final records, once each.
            reader.verify(consumed, self.deadline)?;
        }
        for pipe in &self.pipes {
            let name = pipe.client.name();
            let (committed, aborted) = reported_outcomes(self.dir, name)?;
            clients.push((name, committed, aborted, pipe.exits));
        }
        if self.scenario.hosts.is_some() {
            for feed in &mut self.feeds {
                feed.finish(self.deadline)?;
            }
            if self.scenario.has_cleanup {
                self.cleanup.verify(&self.broker, values)?;
            }
            self.broker.cluster()?.ensure_no_corruption()?;
        }
        if self.broker.kind() == Kind::Cluster {
            self.await_transactions_ended()?;
        } else {
            self.broker.kill()?;
        }
        Ok(Report { clients })
    }

    /// A client may fall back to the classic protocol without saying so.
    fn ensure_no_classic_member(&mut self) -> anyhow::Result<()> {
        let client = self.supervisor.client.as_mut().context("a connection")?;
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId("shared".into())]);
        let group = self
            .supervisor
            .runtime
            .block_on(client.call(&request, 1))?
            .groups
            .remove(0);
        let is_new = group.members.iter().all(|it| it.member_type == 1);
        ensure!(group.error_code == 0 && is_new, "{group:?}");
        Ok(())
    }

    fn await_transactions_ended(&self) -> anyhow::Result<()> {
        loop {
            let mut list = Command::new(binary()?);
            let listed = list.args(["txn", "list", "-b", &self.broker.address().to_string()]);
            let listed = String::from_utf8(listed.output()?.stdout)?;
            let is_ended = |row: &&str| row.contains("Complete") || row.contains("Empty");
            if listed.lines().filter(is_ended).count() == self.pipes.len() {
                return Ok(());
            }
            self.deadline
                .check(&format!("the end of every transaction: {listed}"))?;
            pause(POLL_INTERVAL * 100);
        }
    }
}

/// Every record that a read_committed consumer gets from a topic, in kcat's `format`.
///
/// # Errors
/// If kcat is missing, or fails.
pub fn committed(broker: &Broker, topic: &str, format: &str) -> anyhow::Result<Vec<u8>> {
    let address = broker.address().to_string();
    let mut command = Command::new("timeout");
    command.args(["120", "kcat", "-C", "-e", "-q", "-o", "beginning"]);
    command.args(["-b", &address, "-t", topic, "-f", format]);
    command.args(["-X", "isolation.level=read_committed"]);
    let output = command.output().context("kcat")?;
    ensure!(
        output.status.success(),
        "kcat of {topic}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

/// The committed and aborted transactions that a client reported, across its restarts.
fn reported_outcomes(dir: &Path, name: &str) -> anyhow::Result<(usize, usize)> {
    let (mut committed, mut aborted) = (0, 0);
    for number in 0.. {
        let path = dir.join(format!("{name}-{number}.out"));
        if !path.exists() {
            return Ok((committed, aborted));
        }
        let text = std::fs::read_to_string(&path)?;
        committed += text
            .lines()
            .filter(|line| line.starts_with("committed"))
            .count();
        aborted += text
            .lines()
            .filter(|line| line.starts_with("aborted"))
            .count();
    }
    Ok((committed, aborted))
}
