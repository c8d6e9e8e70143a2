//! The loads of the summary table, and one run of each.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::client::{Client, loadgen};
use super::driver::{Driver, Workload};
use super::subject::{Cost, Running, Subject};
use super::transactions::{self, INPUT};
use super::{commits, compaction};

pub(super) const PARTITIONS: i32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// Java producers, records per transaction, and whether each commits an offset.
    Transact(u32, u32, bool),
    /// One Java producer with `linger.ms=0`, with or without a `read_committed` consumer.
    NoLinger {
        watch: bool,
    },
    /// Transactional IDs of the load generator.
    Generate(u32),
    /// Groups that commit offsets.
    Commit(usize),
    /// Codec, batch size in KiB, and connections.
    Produce(&'static str, usize, usize),
    Fetch,
    /// The small Produce requests that accompany a compaction, on an idle broker.
    Probe,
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
            Self::NoLinger { watch } => format!(
                "transactions, 1 x 1, linger.ms=0{}",
                if watch { ", with a consumer" } else { "" }
            ),
            Self::Generate(ids) => format!("transactions, {ids} x 1, load generator"),
            Self::Commit(groups) => format!("offset commits, {groups} groups"),
            Self::Produce(_, kib, 1) => format!("produce, {kib} KiB batches, one connection"),
            Self::Produce("none", kib, _) => format!("produce, {kib} KiB batches"),
            Self::Produce(codec, kib, _) => format!("produce, {kib} KiB {codec} batches"),
            Self::Fetch => "fetch from the page cache".to_owned(),
            Self::Probe => "small Produce requests without compaction".to_owned(),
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
            Self::Transact(..)
                | Self::NoLinger { .. }
                | Self::Generate(_)
                | Self::Commit(_)
                | Self::Probe
        )
    }

    /// Whether writes bound its rate, so that Kafka's fsync setting matters.
    pub(super) fn writes(self) -> bool {
        !matches!(self, Self::Fetch | Self::Probe | Self::Compact(..))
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
            filled: Vec::new(),
        })
    }

    /// Runs a load once, and leaves no work for the disk that would slow the next broker down.
    pub(super) fn run(&mut self, load: Load, java: &mut Driver, span: RunTime) -> Result<Sample> {
        let sample = self.sample(load, java, span);
        sample.map_err(|error| self.broker.explain(&error.context(load.name())))
    }

    fn sample(&mut self, load: Load, java: &mut Driver, span: RunTime) -> Result<Sample> {
        self.runs += 1;
        let sample = match load {
            Load::Transact(producers, records, offsets) => self.on_topic(|one, topic| {
                let mut workload = Workload::new(producers, records);
                workload.offsets = offsets;
                transactions::java(one, java, topic, &workload, span)
            }),
            Load::NoLinger { watch } => self.on_topic(|one, topic| {
                let workload = Workload {
                    watch,
                    no_linger: true,
                    ..Workload::new(1, 1)
                };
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
                // Since the last round, the pages may have left the cache.
                self.fetch("warm", &format!("--partitions {PARTITIONS}"))?;
                let all = format!("--partitions {PARTITIONS} --connections 4 --repeat {span}");
                self.fetch("warm", &all)
            }
            Load::Probe => compaction::baseline(&mut self.broker, span.time),
            Load::Compact(partitions, per_batch) => self.compact((partitions, per_batch), span),
        }?;
        self.broker
            .settle(if load.counts_bytes() { 300 } else { 50 })?;
        Ok(sample)
    }

    fn compact(&mut self, shape: (i32, i64), span: RunTime) -> Result<Sample> {
        let (records, mut latencies) = (1_024_000 / i64::from(self.shrink), Vec::new());
        let mut sample = repeat(span.time / self.shrink, || {
            self.runs += 1;
            let topic = format!("compacted-{}", self.runs);
            let part = compaction::run(&mut self.broker, &topic, shape, records, &mut latencies)?;
            self.broker.settle(300).map(|()| part)
        })?;
        sample.p99_ms = p99_ms(&mut latencies);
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

/// Repeats a fixed amount of work, which returns its measured seconds, until those sum to `time`.
/// The rate is the total work over the total time. Cost and p99 are means.
fn repeat(time: Duration, mut work: impl FnMut() -> Result<(Sample, f64)>) -> Result<Sample> {
    let (mut parts, mut amount, mut total) = (Vec::<Sample>::new(), 0.0, 0.0);
    while total < time.as_secs_f64() {
        let (sample, seconds) = work()?;
        amount += sample.rate * seconds;
        total += seconds;
        parts.push(sample);
    }
    let count = parts.len() as f64;
    let mean = |metric: fn(&Sample) -> f64| parts.iter().map(metric).sum::<f64>() / count;
    Ok(Sample {
        rate: amount / total,
        p99_ms: parts.iter().map(|it| it.p99_ms.map(|ms| ms / count)).sum(),
        cost: Cost {
            cpu_us: mean(|it| it.cost.cpu_us),
            syncs: mean(|it| it.cost.syncs),
            wake_ups: mean(|it| it.cost.wake_ups),
        },
    })
}

pub(super) fn p99_ms(latencies: &mut [Duration]) -> Option<f64> {
    latencies.sort();
    Some(latencies.get(latencies.len() * 99 / 100)?.as_secs_f64() * 1e3)
}
