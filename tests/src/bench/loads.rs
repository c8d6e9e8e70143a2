//! The loads of the summary table, and one run of each.

use std::fmt;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::client::{Client, loadgen};
use super::driver::{Driver, Workload};
use super::subject::{Cost, Running, Subject};
use super::transactions::{self, INPUT};
use super::{commits, compaction};
use crate::wallclock::pause;

pub(super) const PARTITIONS: i32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// Java producers, records per transaction, and whether each commits an offset.
    Transact(u32, u32, bool),
    /// Transactional IDs of the load generator.
    Generate(u32),
    /// Groups that commit offsets.
    Commit(usize),
    /// Codec, batch size in KiB, and connections.
    Produce(&'static str, usize, usize),
    Fetch,
    CatchUp,
    /// Partitions, and records per batch.
    Compact(i32, i64),
}

impl Load {
    pub(super) fn name(self) -> String {
        match self {
            Self::Transact(producers, records, offsets) => {
                let with = if offsets { " with offsets" } else { "" };
                format!("transactions, {producers} x {records}{with}")
            }
            Self::Generate(ids) => format!("transactions, {ids} x 1, load generator"),
            Self::Commit(groups) => format!("offset commits, {groups} groups"),
            Self::Produce(_, kib, 1) => format!("produce, {kib} KiB batches, one connection"),
            Self::Produce("none", kib, _) => format!("produce, {kib} KiB batches"),
            Self::Produce(codec, kib, _) => format!("produce, {kib} KiB {codec} batches"),
            Self::Fetch => "fetch from the page cache".to_owned(),
            Self::CatchUp => format!("cold read of 1 partition in {PARTITIONS}"),
            Self::Compact(1, records) => format!("compaction, {records} records per batch"),
            Self::Compact(partitions, records) => {
                format!("compaction, {records} records per batch, {partitions} partitions")
            }
        }
    }

    /// Whether its rate and cost count megabytes instead of operations.
    pub(super) fn counts_bytes(self) -> bool {
        !matches!(
            self,
            Self::Transact(..) | Self::Generate(_) | Self::Commit(_)
        )
    }

    /// Whether a client waits for writes, so that Kafka's fsync setting matters.
    pub(super) fn writes(self) -> bool {
        !matches!(self, Self::Fetch | Self::CatchUp | Self::Compact(..))
    }
}

/// How long a run takes.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunTime {
    pub(super) warm_up: Duration,
    pub(super) time: Duration,
}

impl RunTime {
    pub(super) const fn from_ms(warm_up: u64, time: u64) -> Self {
        Self {
            warm_up: Duration::from_millis(warm_up),
            time: Duration::from_millis(time),
        }
    }
}

/// As options of the load generator.
impl fmt::Display for RunTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (warm_up, time) = (self.warm_up.as_secs_f64(), self.time.as_secs_f64());
        write!(f, "--warmup-seconds {warm_up} --seconds {time}")
    }
}

/// The result of one run. Rate and cost count operations or megabytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) rate: f64,
    pub(super) p99_ms: Option<f64>,
    pub(super) cost: Cost,
}

/// A running broker.
pub(super) struct BenchBroker {
    pub(super) client: Client,
    pub(super) broker: Running,
    /// How many times smaller than usual the data sets are.
    shrink: u32,
    runs: u32,
    cold_reads: i32,
    /// The topics that fetch loads have filled.
    filled: Vec<&'static str>,
}

impl BenchBroker {
    pub(super) fn start(subject: Subject, dir: &Path, quick: bool) -> Result<Self> {
        let broker = Running::with(subject, dir, &[("log.cleaner.backoff.ms", "50")])?;
        let client = Client::new(broker.address())?;
        client.create_topic(INPUT.0, INPUT.1)?;
        Ok(Self {
            client,
            broker,
            shrink: if quick { 16 } else { 1 },
            runs: 0,
            cold_reads: 0,
            filled: Vec::new(),
        })
    }

    /// Writes the data that should be old when `load` runs.
    pub(super) fn prepare(&mut self, load: Load) -> Result<()> {
        if load == Load::CatchUp {
            self.fill("cold", 2_400)?;
        }
        Ok(())
    }

    /// Runs a load once, and leaves no work for the disk that would slow the next broker down.
    pub(super) fn run(&mut self, load: Load, java: &mut Driver, span: RunTime) -> Result<Sample> {
        self.runs += 1;
        let sample = match load {
            Load::Transact(producers, records, offsets) => self.on_topic(|one, topic| {
                let mut workload = Workload::new(producers, records);
                workload.offsets = offsets;
                transactions::java(one, java, topic, &workload, span)
            }),
            Load::Generate(ids) => {
                self.on_topic(|one, topic| transactions::generated(one, topic, ids, span))
            }
            Load::Commit(groups) => commits::run(&mut self.broker, groups, span),
            Load::Produce(codec, kib, connections) => self.on_topic(|one, topic| {
                let mut options =
                    format!("--connections {connections} --batch-bytes {}", kib << 10);
                if codec != "none" {
                    options = format!("{options} --compression {codec}");
                }
                one.produce(topic, &format!("{options} {span}"))
            }),
            Load::Fetch => {
                self.fill("warm", 500)?;
                let all = format!("--partitions {PARTITIONS} --connections 4 --repeat {span}");
                self.fetch("warm", &all)
            }
            Load::CatchUp => {
                evict(self.broker.dir())?;
                // A partition that was not read lately, so that its checksums are verified.
                self.cold_reads += 1;
                let partitions = 1 + self.cold_reads % PARTITIONS;
                self.fetch("cold", &format!("--partitions {partitions} --last-only"))
            }
            Load::Compact(partitions, per_batch) => {
                let records = 1_024_000 / i64::from(self.shrink);
                let topic = format!("compacted-{}", self.runs);
                compaction::run(&mut self.broker, &topic, (partitions, per_batch), records)
            }
        }?;
        // Kafka unlinks a deleted topic's files in the background.
        pause(Duration::from_millis(if load.counts_bytes() {
            300
        } else {
            50
        }));
        rustix::fs::syncfs(File::open(self.broker.dir())?)?;
        Ok(sample)
    }

    fn on_topic(&mut self, run: impl FnOnce(&mut Self, &str) -> Result<Sample>) -> Result<Sample> {
        let topic = format!("load-{}", self.runs);
        self.client.create_topic(&topic, PARTITIONS)?;
        let sample = run(self, &topic)?;
        self.client.delete_topic(&topic).map(|()| sample)
    }

    /// Counts uncompressed values of 1 KiB.
    fn produce(&mut self, topic: &str, options: &str) -> Result<Sample> {
        let command = format!("produce --topic {topic} --partitions {PARTITIONS} {options}");
        let before = self.broker.usage()?;
        let report = loadgen(&self.broker.address(), &command)?;
        let megabytes = report.all_records as f64 * 1024.0 / 1e6;
        let cost = self.broker.usage()?.per(&before, megabytes);
        (self.client).expect_records(topic, PARTITIONS, report.all_records)?;
        Ok(Sample {
            rate: report.records_per_second * 1024.0 / 1e6,
            p99_ms: Some(report.latency_ms.p99),
            cost,
        })
    }

    /// Fills a topic, unless an earlier run did.
    fn fill(&mut self, topic: &'static str, megabytes: u64) -> Result<()> {
        if !self.filled.contains(&topic) {
            self.filled.push(topic);
            self.client.create_topic(topic, PARTITIONS)?;
            let bytes = megabytes * 1_000_000 / u64::from(self.shrink);
            self.produce(topic, &format!("--connections 4 --bytes {bytes}"))?;
        }
        Ok(())
    }

    fn fetch(&mut self, topic: &str, options: &str) -> Result<Sample> {
        let before = self.broker.usage()?;
        let command = format!("fetch --topic {topic} {options}");
        let report = loadgen(&self.broker.address(), &command)?;
        ensure!(report.records > 0, "{topic}: no records were fetched");
        let megabytes = report.all_records as f64 * 1024.0 / 1e6;
        Ok(Sample {
            rate: report.mb_per_second,
            p99_ms: Some(report.latency_ms.p99),
            cost: self.broker.usage()?.per(&before, megabytes),
        })
    }
}

/// Drops the log files below `dir` from the page cache.
fn evict(dir: &Path) -> Result<()> {
    // A broker may delete files meanwhile.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            evict(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "log")
            && let Ok(file) = File::open(&path)
        {
            file.sync_data()?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}
