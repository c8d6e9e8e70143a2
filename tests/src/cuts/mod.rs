//! Power cuts under a whole broker on a real file system. Everything that was acknowledged or
//! fetched must survive exactly once, and nothing may appear that was never sent.
//!
//! Each worker thread has its own disk. A cycle mounts the disk, starts a broker, checks the
//! earlier acknowledgements against what it serves, runs clients, cuts the power at a seeded
//! moment, and kills the broker. Some cycles also kill and restart the broker first, and some cut
//! the power during startup. The seed fixes the actions and the data, but not the broker's timing.

pub mod disk;

mod compacted;
mod ledger;
mod load;

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::disk::CutDisk;
use self::ledger::Ledger;
use self::load::Shared;
use crate::gatewayproc::{Gateway, GatewayOptions, binary};
use crate::process::Process;
use crate::raw::fetch::{self, Stored};
use crate::raw::txn::{self, Dialect};
use crate::raw::{RawClient, group, ops};
use crate::wallclock::pause;

/// Bytes of a batch, by partition.
const SIZES: [usize; 4] = [1 << 10, 16 << 10, 256 << 10, 1 << 20];
/// A topic with a partition for each of [`SIZES`].
const DATA: &str = "data";
/// A topic of one partition, written in transactions.
const TXN_TOPIC: &str = "decided";
const TRANSACTIONAL_ID: &str = "cut-transactions";
const GROUP: &str = "cut-group";
/// Cycles before the disk is reformatted.
const CYCLES_PER_DISK: u32 = 5;
/// How long the clients may take to reach a cycle's target number of acknowledgements.
const WORK_TIMEOUT: Duration = Duration::from_mins(2);

/// Parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// `--store` of the broker.
    pub store: String,
    /// Further settings of the broker.
    pub settings: Vec<String>,
    /// Seed of all random choices.
    pub seed: u64,
    /// How often the power is cut.
    pub cuts: u32,
}

/// Totals of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Power cuts.
    pub cuts: u32,
    /// Power cuts during broker startup.
    pub at_start: u32,
    /// Kills followed by a restart and, later, a cut.
    pub kills: u32,
    /// Acknowledgements received.
    pub acks: u64,
    /// Acknowledged records that compaction later removed.
    pub compacted: u64,
}

impl std::ops::AddAssign for Stats {
    fn add_assign(&mut self, other: Self) {
        self.cuts += other.cuts;
        self.at_start += other.at_start;
        self.kills += other.kills;
        self.acks += other.acks;
        self.compacted += other.compacted;
    }
}

/// Runs the plan on `workers` threads. An error includes the seed.
pub fn run(plan: &Plan, workers: u32) -> Result<Stats> {
    let outcomes: Vec<Result<Stats>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..workers)
            .map(|worker| {
                let cuts = plan.cuts / workers + u32::from(worker < plan.cuts % workers);
                let seed = plan.seed.wrapping_add(u64::from(worker));
                scope.spawn(move || run_worker(plan, seed, cuts))
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| match thread.join() {
                Ok(outcome) => outcome,
                Err(_) => bail!("a lane panicked"),
            })
            .collect()
    });
    let mut stats = Stats::default();
    for outcome in outcomes {
        stats += outcome?;
    }
    Ok(stats)
}

fn run_worker(plan: &Plan, seed: u64, cuts: u32) -> Result<Stats> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut worker = Worker::new(plan, seed)?;
    for cycle in 0..cuts {
        let outcome = runtime.block_on(worker.cycle(cycle));
        outcome.with_context(|| worker.error_context(&format!("cycle {cycle}")))?;
    }
    let last = runtime.block_on(worker.final_check());
    last.with_context(|| worker.error_context("the last check"))?;
    Ok(worker.stats)
}

#[derive(Debug)]
struct Worker {
    plan: Plan,
    seed: u64,
    random: fastrand::Rng,
    disk: CutDisk,
    /// A symlink to the data directory from outside the disk, so that the broker's log survives
    /// cuts.
    data_dir: PathBuf,
    ledger: Arc<Mutex<Ledger>>,
    stats: Stats,
}

impl Worker {
    fn new(plan: &Plan, seed: u64) -> Result<Self> {
        let disk = CutDisk::new()?;
        let data_dir = disk.host_dir().join("data");
        symlink(disk.host_dir().join("disk/volume"), &data_dir)?;
        Ok(Self {
            plan: plan.clone(),
            seed,
            random: fastrand::Rng::with_seed(seed),
            disk,
            data_dir,
            ledger: Arc::default(),
            stats: Stats::default(),
        })
    }

    /// Describes where a failure happened, with the end of the broker's log.
    fn error_context(&self, what: &str) -> String {
        let log = std::fs::read_to_string(self.disk.host_dir().join("data.log"));
        let log = log.unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(40)..].join("\n");
        format!("seed {}, {what}, {:?}\n{tail}", self.seed, self.stats)
    }

    fn options(&self) -> GatewayOptions {
        let mut overrides = vec![
            "log.retention.ms=-1".to_owned(),
            "auto.create.topics.enable=false".to_owned(),
            "group.initial.rebalance.delay.ms=0".to_owned(),
            // Small, so that files roll between cuts.
            "journal.segment.bytes=4194304".to_owned(),
            // Compact continuously, so that cuts interrupt compaction.
            "log.cleaner.backoff.ms=20".to_owned(),
        ];
        overrides.extend(self.plan.settings.iter().cloned());
        GatewayOptions {
            overrides,
            args: vec!["--store".to_owned(), self.plan.store.clone()],
            ..GatewayOptions::default()
        }
    }

    fn mount(&mut self) -> Result<()> {
        let at = self.disk.mount()?;
        let created = std::fs::create_dir(at.join("volume"));
        match created {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn start(&self) -> Result<Gateway> {
        Gateway::start(&self.data_dir, &self.options())
    }

    /// One cut.
    async fn cycle(&mut self, cycle: u32) -> Result<()> {
        if cycle > 0 && cycle.is_multiple_of(CYCLES_PER_DISK) {
            self.final_check().await?;
            self.disk.format()?;
            self.ledger = Arc::default();
        }
        self.mount()?;
        self.stats.cuts += 1;
        if self.random.u8(..6) == 0 {
            self.stats.at_start += 1;
            return self.cut_during_startup();
        }
        let mut gateway = self.start()?;
        self.check(&gateway).await?;
        if self.random.u8(..3) == 0 {
            self.stats.kills += 1;
            self.work(&mut gateway, cycle * 2, false).await?;
            gateway = self.start()?;
            self.check(&gateway).await?;
        }
        self.work(&mut gateway, cycle * 2 + 1, true).await?;
        self.disk.unmount()
    }

    /// Cuts the power while a broker starts.
    fn cut_during_startup(&mut self) -> Result<()> {
        let mut command = Command::new(binary()?);
        command.arg("serve").arg("--data-dir").arg(&self.data_dir);
        command.args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"]);
        command.args(["--admin-listen", "127.0.0.1:0"]);
        for setting in self.options().overrides {
            command.args(["--override", &setting]);
        }
        command.args(self.options().args);
        for name in ["FENCEPOST_BIN", "FENCEPOST_CACHE", "FENCEPOST_WIRE_TARGET"] {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(Stdio::null());
        let mut process = Process::new(command.spawn().context("fencepost")?);
        pause(Duration::from_micros(self.random.u64(..150_000)));
        self.disk.cut()?;
        process.kill()?;
        self.disk.unmount()
    }

    /// Runs clients until a seeded number of acknowledgements, cuts the power if `cut` is set, and
    /// kills the broker.
    async fn work(&mut self, gateway: &mut Gateway, round: u32, cut: bool) -> Result<()> {
        let (acks, mut acked) = watch::channel(0);
        let shared = Shared {
            address: gateway.address(),
            ledger: Arc::clone(&self.ledger),
            acks,
        };
        let dialect = [Dialect::V1, Dialect::V2][self.random.usize(..2)];
        let mut client = RawClient::connect(&shared.address).await?;
        let session = self.session(&mut client).await?;
        let ends = ops::list_offsets(&mut client, DATA, partitions()?, ops::LATEST).await?;
        let mut clients = JoinSet::new();
        for partition in 0..SIZES.len() {
            clients.spawn(load::produce(shared.clone(), self.seed, partition));
        }
        clients.spawn(load::consume(shared.clone(), (0..).zip(ends).collect()));
        clients.spawn(load::transact(shared.clone(), session, dialect));
        clients.spawn(load::commit(shared.clone()));
        clients.spawn(compacted::produce(shared.clone()));
        clients.spawn(load::administer(shared, round));
        let wanted = self.random.u64(..150);
        let jitter = Duration::from_micros(self.random.u64(..4_000));
        let enough = acked.wait_for(|acked| *acked >= wanted);
        let waited = tokio::time::timeout(WORK_TIMEOUT, enough).await;
        // It is fine if all clients finished before reaching the target.
        waited.ok().context("the clients are stuck")?.ok();
        tokio::time::sleep(jitter).await;
        if cut {
            self.disk.cut()?;
            // Anything acknowledged from here on must have been durable before the cut.
            let linger = Duration::from_micros(self.random.u64(..10_000));
            tokio::time::sleep(linger).await;
        }
        gateway.process().kill()?;
        while let Some(ended) = clients.join_next().await {
            // Connection errors are expected. Violations are recorded separately.
            drop(ended.context("a client panicked")?);
        }
        self.stats.acks += *acked.borrow();
        match &self.ledger.lock().violation {
            None => Ok(()),
            Some(problem) => bail!("{problem}"),
        }
    }

    async fn session(&self, client: &mut RawClient) -> Result<txn::Session> {
        let ids = [TRANSACTIONAL_ID.to_owned()];
        let sessions = txn::init_producer_ids(client, &ids, 900_000).await?;
        sessions.first().copied().context("no session")
    }

    /// Runs the last check before the disk is reformatted or dropped.
    async fn final_check(&mut self) -> Result<()> {
        self.mount()?;
        let mut gateway = self.start()?;
        self.check(&gateway).await?;
        self.stats.compacted += u64::try_from(self.ledger.lock().compacted.removed())?;
        gateway.process().kill()?;
        let log = gateway.log()?;
        // sled panics by itself when its disk is gone; layout=kv catches that.
        let panics = log
            .lines()
            .filter(|line| line.contains("\"message\":\"panic"));
        let ours: Vec<&str> = panics.filter(|line| !line.contains("/sled-")).collect();
        ensure!(ours.is_empty(), "the broker panicked: {ours:?}");
        self.disk.unmount()
    }

    /// Compares the acknowledged state with what the broker serves, and creates missing topics.
    async fn check(&self, gateway: &Gateway) -> Result<()> {
        let mut client = RawClient::connect(gateway.address()).await?;
        let (created, deleted) = {
            let ledger = self.ledger.lock();
            (ledger.created.clone(), ledger.deleted.clone())
        };
        for name in deleted {
            let found = ops::metadata(&mut client, &name).await?;
            let code = found.topics.first().map(|topic| topic.error_code);
            ensure!(code == Some(3), "{name} was deleted: {code:?}");
        }
        for (name, id) in created {
            let found = ops::metadata(&mut client, &name).await?;
            let found = found.topics.first().map(|topic| topic.topic_id);
            ensure!(found == Some(id), "{name} was {id}, now {found:?}");
        }
        self.create(&mut client, DATA, partitions()?, &[]).await?;
        self.create(&mut client, TXN_TOPIC, 1, &[]).await?;
        self.create(&mut client, compacted::TOPIC, 1, &compacted::CONFIGS)
            .await?;
        txn::await_coordinator(&mut client, TRANSACTIONAL_ID).await?;
        self.session(&mut client).await?;
        group::await_coordinator(&mut client, GROUP).await?;
        for index in 0..SIZES.len() {
            let (found, end) = read_partition(&mut client, DATA, i32::try_from(index)?).await?;
            let result = self.ledger.lock().logs[index].check(&found, end);
            result.with_context(|| format!("{DATA}-{index}"))?;
        }
        await_no_open_txn(&mut client).await?;
        let (found, _) = read_partition(&mut client, TXN_TOPIC, 0).await?;
        self.ledger.lock().transactions.check(&found)?;
        let (found, end) = read_partition(&mut client, compacted::TOPIC, 0).await?;
        let result = self.ledger.lock().compacted.check(&found, end);
        result.context(compacted::TOPIC)?;
        let offsets = group::committed(&mut client, GROUP, DATA, 1).await?;
        let offset = offsets.first().copied().unwrap_or(-1).max(0);
        let mut ledger = self.ledger.lock();
        let (acknowledged, sent) = ledger.committed;
        ensure!(
            (acknowledged..=sent).contains(&offset),
            "offset {offset} is committed, {acknowledged} was acknowledged, {sent} sent"
        );
        ledger.committed.0 = offset;
        Ok(())
    }

    /// Creates the topic if it is missing, and records its ID.
    async fn create(
        &self,
        client: &mut RawClient,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let found = ops::metadata(client, name).await?;
        let code = found.topics.first().map(|topic| topic.error_code);
        let response = match code {
            Some(3) => ops::create_topic(client, name, partitions, configs).await?,
            _ => ops::await_topic(client, name, partitions).await?,
        };
        let id = response.topics.first().context("no topic")?.topic_id;
        self.ledger.lock().created.insert(name.to_owned(), id);
        Ok(())
    }
}

fn partitions() -> Result<i32> {
    Ok(i32::try_from(SIZES.len())?)
}

/// All batches of a partition, and its end.
async fn read_partition(
    client: &mut RawClient,
    topic: &str,
    partition: i32,
) -> Result<(Vec<Stored>, i64)> {
    let ends = ops::list_offsets(client, topic, partition + 1, ops::LATEST).await?;
    let end = *ends.last().context("no end")?;
    let mut found: Vec<Stored> = Vec::new();
    let mut next = 0;
    while next < end {
        let responses = fetch::fetch(client, topic, &[(partition, next)], 0, 8 << 20).await?;
        let response = responses.first().context("no response")?;
        ensure!(
            response.error_code == 0,
            "{topic}-{partition} at {next}: {}",
            response.error_code
        );
        let batches = fetch::batches(&response.records)?;
        ensure!(
            !batches.is_empty(),
            "{topic}-{partition}: nothing at {next}"
        );
        next = batches.last().map_or(next, |last| last.last + 1);
        found.extend(batches);
    }
    Ok((found, end))
}

/// Waits up to two minutes for the previous session's open transaction to be aborted.
async fn await_no_open_txn(client: &mut RawClient) -> Result<()> {
    let mut pace = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..2400 {
        pace.tick().await;
        let stable = ops::stable_offsets(client, TXN_TOPIC, 1).await?;
        if stable == ops::list_offsets(client, TXN_TOPIC, 1, ops::LATEST).await? {
            return Ok(());
        }
    }
    bail!("a transaction stays open")
}
