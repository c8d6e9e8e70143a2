//! Measures the PostgreSQL and S3 stores against plain requests (`ratios`), and under a broker.

#![allow(clippy::cast_precision_loss, reason = "reported to three digits")]

mod archive;
pub(super) mod clients;
mod ratios;
mod raw;
mod steady;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use blackbox::servers::{Product, Server, credentials};
use clap::Parser as _;

use super::cluster::Load;
use super::driver::Workload;
use super::sweep::shape::Shape;
use super::table::Table;
use super::{Args, MIB_BYTES};
use blackbox::cluster::Cluster;
use blackbox::flights::deadline::pause;
use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::loadgen;

/// Bytes that one run writes and reads.
const DATA_BYTES: u64 = 256 << 20;
const REQUESTS: &str = "fencepost_store_requests_total";

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Part {
    Ratios,
    Broker,
    Transactions,
    Latency,
    Puts,
    Size,
    Producers,
    Consumers,
    Replay,
    Takeover,
    WideTakeover,
    History,
}

pub(super) fn measure(args: &Args, only: Option<&str>, parts: &[Part]) -> Result<String> {
    let parts = if parts.is_empty() {
        clap::ValueEnum::value_variants()
    } else {
        parts
    };
    let (dir, mut table) = (tempfile::tempdir()?, Table::default());
    for (product, name) in [
        (Product::Postgres, "postgres"),
        (Product::Postgres, "archive"),
        (Product::Minio, "s3"),
    ] {
        if only.is_some_and(|only| only.split(',').all(|it| it != name)) {
            continue;
        }
        let (server, runs) = (Server::start(product)?, args.runs.max(1));
        if name == "archive" {
            server.add_archive();
        }
        let mut brokers = Brokers {
            server,
            name,
            dir: dir.path(),
            runs,
            table: &mut table,
        };
        for part in parts {
            brokers.measure(*part, args.seconds())?;
        }
    }
    table.finish(dir.path())
}

/// The store URL with default settings, but without TLS.
fn url(server: &Arc<Server>, name: &str) -> String {
    match server.product {
        Product::Postgres => server.url(name) + "&sslmode=disable",
        Product::Minio => server.url(name).replace("&interval_ms=2", ""),
    }
}

fn load(broker: &Gateway, words: &str) -> Result<loadgen::Report> {
    let words = format!(
        "loadgen {words} --bootstrap {} --partitions 16",
        broker.address()
    );
    loadgen::run(&loadgen::Args::try_parse_from(words.split(' '))?)
}

struct Brokers<'a> {
    server: Arc<Server>,
    name: &'a str,
    dir: &'a Path,
    runs: usize,
    table: &'a mut Table,
}

impl Brokers<'_> {
    fn measure(&mut self, part: Part, seconds: u64) -> Result<()> {
        match part {
            Part::Ratios if self.name == "archive" => Ok(()),
            Part::Ratios => {
                let rows = tokio::runtime::Runtime::new()?
                    .block_on(ratios::measure(&self.server, self.runs))?;
                rows.into_iter().try_for_each(|(label, values)| {
                    self.table.add(&format!("{}: {label}", self.name), values)
                })
            }
            Part::Broker => self.single_broker(),
            Part::Transactions => self.transactions(seconds),
            Part::Latency => self.latency(seconds),
            Part::Puts => self.puts(),
            Part::Size => self.database_size(),
            Part::Producers => self.default_producers(seconds),
            Part::Consumers => [(1, 16), (48, 16), (300, 600)]
                .into_iter()
                .try_for_each(|(partitions, kb)| self.default_consumers(partitions, kb)),
            Part::Replay => Shape::all()
                .into_iter()
                .filter(|it| !it.is_transactional)
                .try_for_each(|shape| self.replay(shape)),
            Part::Takeover => self.takeover(100).and_then(|()| self.takeover(1000)),
            Part::History => [100, 1000].into_iter().try_for_each(|mb| self.history(mb)),
            Part::WideTakeover => self.wide_takeover(),
        }
    }

    fn options(&self, store: &str) -> Result<GatewayOptions> {
        let archive = self.server.archive.get().into_iter();
        Ok(GatewayOptions {
            overrides: archive
                .flat_map(|it| {
                    [
                        format!("archive={}", it.url(store)),
                        "log.local.retention.ms=5000".to_owned(),
                    ]
                })
                .collect(),
            binary: Some(gatewayproc::build("release")?),
            args: vec!["--store".to_owned(), url(&self.server, store)],
            env: credentials(),
            ..GatewayOptions::default()
        })
    }

    /// Keeps PostgreSQL's deferred work for one load out of the next one.
    fn settle(&self) -> Result<()> {
        if self.server.product == Product::Postgres {
            self.server.sql("DROP TABLE IF EXISTS raw")?;
            self.server.sql("CHECKPOINT")?;
        }
        Ok(())
    }

    fn start(&self, store: &str) -> Result<Gateway> {
        Gateway::start(
            &self.dir.join(format!("{}-{store}", self.name)),
            &self.options(store)?,
        )
    }

    fn transactions(&mut self, seconds: u64) -> Result<()> {
        let (name, runs, broker) = (self.name, self.runs, self.start("transactions")?);
        for (ids, records) in [(1, 1), (16, 10), (64, 1)] {
            let words = format!(
                "transact --ids {ids} --connections {ids} --transaction-records {records} \
                 --seconds {seconds} --warmup-seconds 1"
            );
            let label = format!("{name}: transactions per second, {ids} x {records}");
            self.table.measure(&label, runs, || {
                Ok(load(&broker, &words)?.requests_per_second())
            })?;
        }
        Ok(())
    }

    fn single_broker(&mut self) -> Result<()> {
        let (name, mut broker) = (self.name, self.start("lone")?);
        let (runtime, bytes) = (tokio::runtime::Runtime::new()?, 10 * DATA_BYTES);
        self.settle()?;
        let plain = runtime.block_on(ratios::plain_rate(&self.server, bytes))?;
        self.settle()?;
        let before = broker.counter(REQUESTS)?;
        let produce = "produce --topic large --connections 4 --batches-per-request 16";
        let produced = load(&broker, &format!("{produce} --bytes {bytes}"))?;
        pause(Duration::from_secs(10));
        let after = broker.counter(REQUESTS)?;
        let fetched = load(&broker, "fetch --topic large --verify")?;
        let peak = broker.process().rss_peak_bytes()? as f64 / MIB_BYTES;
        let idle = broker.counter(REQUESTS)?;
        pause(Duration::from_mins(1));
        let per_gb = |requests: u64| requests as f64 * 1e9 / bytes as f64;
        for (label, value) in [
            ("plain writes of 2.5 GiB, MB/s", plain),
            ("produce 2.5 GiB, MB/s", produced.mb_per_second),
            ("produce, ratio to plain", produced.mb_per_second / plain),
            ("fetch it, MB/s", fetched.mb_per_second),
            ("peak memory, MiB", peak),
            ("requests per GB produced", per_gb(after - before)),
            ("requests per GB fetched", per_gb(idle - after)),
            (
                "requests per idle hour",
                (broker.counter(REQUESTS)? - idle) as f64 * 60.0,
            ),
        ] {
            self.table.add(&format!("{name}: {label}"), vec![value])?;
        }
        Ok(())
    }

    /// Kills one of three brokers under Java producers that write to every partition.
    fn takeover(&mut self, partitions: u16) -> Result<()> {
        let store = format!("{}_{partitions}", self.name);
        let options = self.options(&store)?;
        let mut cluster = Cluster::start(&self.dir.join(store), |_| options.clone())?;
        let mut load = Load::start(cluster.bootstrap(), self.dir)?;
        load.create("wide", partitions)?;
        let shape = Workload {
            partitions: partitions.into(),
            ..Workload::new(16, 10)
        };
        load.run(shape, 10, || Ok(()))?;
        let label = format!(
            "{}: kill -9 with {partitions} partitions, longest transaction, ms",
            self.name
        );
        self.table.measure(&label, self.runs, || {
            let outcome = load.run(shape, 8, || cluster.kill(cluster.controller()?))?;
            cluster.heal()?;
            cluster.await_balance().map(|()| outcome.max_ms)
        })
    }
}
