//! Java and librdkafka with default settings.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use blackbox::loadgen;
use blackbox::process::{cache_dir, output, repository};
use blackbox::raw::ops;
use blackbox::servers::{Product, Server};
use blackbox::wallclock::pause;
use clap::Parser as _;

use super::{Brokers, MIB_BYTES, ratios};
use crate::bench::client;
use crate::bench::sweep::shape::{Readers, Shape};
use blackbox::cluster::Cluster;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::raw::RawClient;

pub(super) const CLIENTS: [&str; 2] = ["Java", "librdkafka"];
const BACKLOG_BYTES: u64 = 1 << 30;
const REPLAY_MEGABYTES: u64 = 256;

/// Returns the numbers that `Defaults.java` describes.
pub(in crate::bench) fn run<const N: usize>(client: &str, arguments: &str) -> Result<[f64; N]> {
    let clients = cache_dir().join("clients");
    let mut command = if client == "Java" {
        blackbox::flights::child::java_from(&clients.join("java"), "Defaults")?
    } else {
        let mut python = Command::new(clients.join("venv/bin/python"));
        python.arg(repository().join("tests/clients/python/defaults.py"));
        python
    };
    let line = output(command.args(arguments.split(' ')))?;
    let numbers: Vec<_> = line.split_whitespace().flat_map(str::parse).collect();
    numbers
        .try_into()
        .ok()
        .context("the client printed no result")
}

impl Brokers<'_> {
    pub(super) fn default_producers(&mut self, seconds: u64) -> Result<()> {
        let name = self.name;
        let broker = Gateway::start(
            &self.dir.join(format!("{name}-keyed")),
            &self.options("keyed")?,
        )?;
        broker.command("topic create t -p 100", "")?;
        let arguments = format!("produce {} t 10000 {} 100", broker.address(), 4 * seconds);
        for client in CLIENTS {
            let label = format!("{name}: {client}, 10,000 keyed records a second, p99, ms");
            self.table
                .measure(&label, self.runs, || Ok(run::<3>(client, &arguments)?[1]))?;
        }
        Ok(())
    }

    /// Each consumer starts on a broker that has just restarted.
    pub(super) fn default_consumers(&mut self, partitions: i32, batch_kb: u32) -> Result<()> {
        let store = format!("{}_backlog_{partitions}", self.name);
        let mut broker = Gateway::start(&self.dir.join(&store), &self.options(&store)?)?;
        let (address, runtime) = (broker.address(), tokio::runtime::Runtime::new()?);
        let words = format!(
            "loadgen produce --bootstrap {address} --topic t --partitions {partitions} \
             --batch-bytes {batch_kb}000 --record-bytes 4000 --in-flight 500 --no-idempotence \
             --bytes {BACKLOG_BYTES}"
        );
        loadgen::run(&loadgen::Args::try_parse_from(words.split(' '))?)?;
        let ends = runtime.block_on(async {
            ops::list_offsets(
                &mut RawClient::connect(&address).await?,
                "t",
                partitions,
                ops::LATEST,
            )
            .await
        })?;
        let arguments = format!(
            "consume {address} t {partitions} {}",
            ends.iter().sum::<i64>()
        );
        self.await_background_work(&broker);
        let source = self.server.archive.get().unwrap_or(&self.server);
        for client in CLIENTS {
            let mut runs = Vec::new();
            for _ in 0..self.runs {
                broker.stop().and_then(|_| broker.restart())?;
                let plain = runtime.block_on(ratios::concurrent_read_rate(source))?;
                let meter = source.relay.meter();
                let [bytes, seconds] = run(client, &arguments)?;
                let (rate, peak) = (
                    bytes / 1e6 / seconds,
                    broker.process().rss_peak_bytes()? as f64 / MIB_BYTES,
                );
                runs.push([rate, rate / plain, meter().downloaded as f64 / bytes, peak]);
            }
            for (n, what) in ["MB/s", "ratio to plain", "downloaded per byte", "peak MiB"]
                .iter()
                .enumerate()
            {
                let label = format!(
                    "{}: {client} reads {partitions} x {batch_kb} kB, {what}",
                    self.name
                );
                self.table
                    .add(&label, runs.iter().map(|it| it[n]).collect())?;
            }
        }
        Ok(())
    }

    /// The sweep's replays, each on a broker that has just restarted.
    pub(super) fn replay(&mut self, shape: Shape) -> Result<()> {
        let store = format!(
            "{}_replay_{}_{}",
            self.name, shape.batch_kb, shape.partitions
        );
        let mut broker = Gateway::start(&self.dir.join(&store), &self.options(&store)?)?;
        let address = broker.address();
        client::loadgen(&address, &shape.fill_unpaced(REPLAY_MEGABYTES))?;
        self.await_background_work(&broker);
        let source = self.server.archive.get().unwrap_or(&self.server);
        let plain =
            tokio::runtime::Runtime::new()?.block_on(ratios::concurrent_read_rate(source))?;
        self.table
            .add(&format!("{}: plain reads, MB/s", self.name), vec![plain])?;
        for readers in Readers::of(shape) {
            let label = format!("{}: {shape}, {}, MB/s", self.name, readers.name());
            self.table.measure(&label, self.runs, || {
                broker.stop().and_then(|_| broker.restart())?;
                Ok(client::loadgen(&address, &readers.command(shape))?.mb_per_second)
            })?;
        }
        Ok(())
    }

    /// Waits until the records are archived and repacked.
    fn await_background_work(&self, broker: &Gateway) {
        while broker
            .counter("fencepost_archive_local_bytes")
            .is_ok_and(|it| it > 0)
        {
            pause(Duration::from_secs(1));
        }
        loop {
            let meter = self.server.relay.meter();
            pause(Duration::from_secs(3));
            if meter().uploaded < 1 << 20 {
                return;
            }
        }
    }

    /// Kills the controller of three brokers whose state is in PostgreSQL, under keyed records.
    pub(super) fn wide_takeover(&mut self) -> Result<()> {
        let (store, state) = (
            format!("{}_wide", self.name),
            Some(Server::start(Product::Postgres)?),
        );
        let options = GatewayOptions {
            state,
            ..self.options(&store)?
        };
        let mut cluster = Cluster::start(&self.dir.join(store), |_| options.clone())?;
        cluster.brokers[0].command("topic create t -p 10000", "")?;
        let label = format!(
            "{}: kill -9 with 10,000 partitions, slowest record, ms",
            self.name
        );
        self.table.measure(&label, self.runs, || {
            let arguments = format!("produce {} t 1000 20 100", cluster.bootstrap());
            let producer = std::thread::spawn(move || run("Java", &arguments));
            pause(Duration::from_secs(20));
            cluster.kill(cluster.controller()?)?;
            let [_, _, slowest] = producer
                .join()
                .map_err(|_| anyhow!("the producer panicked"))??;
            cluster.heal()?;
            cluster.await_balance().map(|()| slowest)
        })
    }
}
