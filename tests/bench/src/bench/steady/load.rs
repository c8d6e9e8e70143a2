//! A broker under the load of `Steady.java`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{now, pause};
use kafka_protocol::messages::DescribeLogDirsRequest;
use tokio::runtime::Runtime;

use crate::bench::driver::{Driver, java};
use crate::bench::subject::{Running, Subject};

pub(super) const RECORD_BYTES: u64 = 1024;

/// Counts by microseconds.
#[derive(Debug, Default)]
pub(super) struct Latencies(BTreeMap<u64, u64>);

impl Latencies {
    pub(super) fn of(seconds: &[Second]) -> Self {
        let mut all = BTreeMap::new();
        for (micros, count) in seconds.iter().flat_map(|it| &it.latencies.0) {
            *all.entry(*micros).or_default() += count;
        }
        Self(all)
    }

    /// Infinite if no record arrived.
    pub(super) fn ms(&self, quantile: f64) -> f64 {
        let mut left = self.0.values().sum::<u64>() as f64 * quantile;
        let found = self.0.iter().find(|it| {
            left -= *it.1 as f64;
            left <= 0.0
        });
        found.map_or(f64::INFINITY, |it| *it.0 as f64 / 1e3)
    }
}

/// The latencies of one second, and the totals at its end.
#[derive(Debug)]
#[allow(dead_code, reason = "the soak test reads the rest")]
pub(super) struct Second {
    pub(super) latencies: Latencies,
    pub(super) sent: u64,
    pub(super) transactions: u64,
    pub(super) awaited: u64,
    pub(super) cpu_seconds: f64,
    pub(super) written_bytes: u64,
    pub(super) disk: DiskUse,
    /// The partitions' sizes, as the broker reports them.
    pub(super) live_bytes: i64,
    pub(super) memory_bytes: u64,
    pub(super) descriptors: usize,
}

#[derive(Debug, Default)]
pub(super) struct DiskUse {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

impl DiskUse {
    fn add(&mut self, dir: &Path) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                // A deleted topic's tombstone stays for longer than a run.
                Ok(_) if entry.file_name() == "topics_deleted" => {}
                Ok(it) if it.is_dir() => self.add(&entry.path()),
                Ok(it) => {
                    self.files += 1;
                    self.bytes += it.blocks() * 512;
                }
                Err(_) => {}
            }
        }
    }
}

pub(super) struct Load {
    java: Driver,
    client: RawClient,
    runtime: Runtime,
    pub(super) broker: Running,
    pub(super) mb_per_second: u64,
    pub(super) has_pipeline: bool,
}

impl Load {
    pub(super) fn start(
        subject: Subject,
        dir: &Path,
        retention_seconds: u64,
        keys: &[(&str, &str)],
    ) -> Result<Self> {
        let broker = Running::with(
            subject,
            dir,
            &[keys, &[("log.retention.check.interval.ms", "15000")]].concat(),
        )?;
        let (runtime, retention_ms) = (Runtime::new()?, format!("{retention_seconds}000"));
        let mut client = runtime.block_on(RawClient::connect(broker.address()))?;
        for (topic, config) in [
            ("expiring", ("retention.ms", &*retention_ms)),
            ("compacted", ("cleanup.policy", "compact")),
            ("lasting", ("retention.ms", "-1")),
            ("copied", ("retention.ms", &*retention_ms)),
        ] {
            runtime.block_on(ops::create_topic(
                &mut client,
                topic,
                16,
                &[config, ("segment.ms", "30000")],
            ))?;
        }
        let java = Driver::of(java("Steady")?.arg(broker.address()), broker.dir())?;
        Ok(Self {
            java,
            client,
            runtime,
            broker,
            mb_per_second: 10,
            has_pipeline: false,
        })
    }

    pub(super) fn run(&mut self, seconds: u64) -> Result<Vec<Second>> {
        self.sample()?;
        let begin = now();
        (1..=seconds)
            .map(|second| {
                pause((begin + Duration::from_secs(second)).saturating_duration_since(now()));
                self.sample().map_err(|error| self.broker.explain(&error))
            })
            .collect()
    }

    /// Stops the producer, and checks that the consumer gets every record.
    pub(super) fn drain(&mut self) -> Result<()> {
        self.mb_per_second = 0;
        for _ in 0..60 {
            if self.run(1)?[0].awaited == 0 {
                return Ok(());
            }
        }
        bail!("the consumer did not receive every record")
    }

    fn sample(&mut self) -> Result<Second> {
        let line = format!(
            "{} {}",
            self.mb_per_second * 1_000_000 / RECORD_BYTES,
            u8::from(self.has_pipeline)
        );
        let line = self.java.exchange(&line, Duration::from_mins(1))?;
        let numbers = line
            .split(' ')
            .map(str::parse)
            .collect::<Result<Vec<u64>, _>>()?;
        let (&[sent, transactions, awaited], pairs) =
            numbers.split_first_chunk().context("a short report")?;
        let mut disk = DiskUse::default();
        disk.add(self.broker.dir());
        let dirs = self.runtime.block_on(
            self.client
                .call(&DescribeLogDirsRequest::default().with_topics(None), 4),
        )?;
        let descriptors = self.broker.open_files()?;
        let process = self.broker.process();
        disk.bytes += descriptors
            .iter()
            .filter(|it| it.nlink() == 0)
            .map(|it| it.blocks() * 512)
            .sum::<u64>();
        Ok(Second {
            latencies: Latencies(pairs.chunks(2).map(|it| (it[0], it[1])).collect()),
            sent,
            transactions,
            awaited,
            cpu_seconds: process.cpu_seconds()?,
            written_bytes: process.io_count("write_bytes")?,
            disk,
            live_bytes: dirs.results[0]
                .topics
                .iter()
                .flat_map(|it| &it.partitions)
                .map(|it| it.partition_size)
                .sum(),
            memory_bytes: process.rss_bytes()?,
            descriptors: descriptors.len(),
        })
    }
}

pub(super) fn mean(seconds: &[Second], value: fn(&Second) -> f64) -> f64 {
    seconds.iter().map(value).sum::<f64>() / seconds.len() as f64
}

/// How much a total grows per second.
pub(super) fn rate(seconds: &[Second], total: fn(&Second) -> f64) -> f64 {
    let last = seconds.len() - 1;
    (total(&seconds[last]) - total(&seconds[0])) / last as f64
}

pub(super) fn disk_per_live_byte(second: &Second) -> f64 {
    second.disk.bytes as f64 / second.live_bytes as f64
}
