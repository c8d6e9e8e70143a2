//! A default producer sends keyed records of 1 kB to 16 partitions, at a constant rate.

use std::time::Duration;

use anyhow::{Result, anyhow};
use blackbox::http;
use blackbox::wallclock::pause;

use super::clients::{CLIENTS, run};
use super::{Brokers, MIB_BYTES};
use blackbox::gatewayproc::Gateway;

fn produce(broker: &Gateway, mb_per_second: u32, seconds: u64) -> String {
    format!(
        "produce {} t {mb_per_second}000 {seconds} 1000",
        broker.address()
    )
}

fn puts(broker: &Gateway) -> Result<f64> {
    let metrics = http::get(&broker.admin_address(), "/metrics")?.body;
    let series = r#"fencepost_store_requests_total{operation="put"} "#;
    Ok(metrics
        .lines()
        .find_map(|it| it.strip_prefix(series))
        .unwrap_or("0")
        .parse()?)
}

impl Brokers<'_> {
    fn with_topic(&self, store: &str, local_seconds: u32) -> Result<Gateway> {
        let broker = self.start(store)?;
        broker.command(
            &format!("topic create t -p 16 -c local.retention.ms={local_seconds}000"),
            "",
        )?;
        Ok(broker)
    }

    pub(super) fn latency(&mut self, seconds: u64) -> Result<()> {
        let broker = self.with_topic("latency", 10)?;
        for client in CLIENTS {
            let runs = (0..self.runs).map(|_| run(client, &produce(&broker, 5, 4 * seconds)));
            let runs: Vec<[f64; 3]> = runs.collect::<Result<_>>()?;
            for (n, what) in ["median", "p99"].iter().enumerate() {
                let label = format!("{}: {client} at 5 MB/s, {what}, ms", self.name);
                self.table
                    .add(&label, runs.iter().map(|it| it[n]).collect())?;
            }
        }
        Ok(())
    }

    /// Each run of the producer also has ten seconds of warm-up.
    pub(super) fn puts(&mut self) -> Result<()> {
        if self.name == "postgres" {
            return Ok(());
        }
        let broker = self.with_topic("puts", 20)?;
        run::<3>("Java", &produce(&broker, 1, 20))?;
        let before = puts(&broker)?;
        run::<3>("Java", &produce(&broker, 1, 50))?;
        self.table.add(
            &format!("{}: PUTs a minute at 1 MB/s", self.name),
            vec![puts(&broker)? - before],
        )
    }

    pub(super) fn database_size(&mut self) -> Result<()> {
        if self.name != "archive" {
            return Ok(());
        }
        let mut broker = self.with_topic("size", 600)?;
        let size = || -> Result<f64> {
            Ok(self
                .server
                .sql("SELECT pg_database_size('postgres') / 1e6")?
                .parse()?)
        };
        let (arguments, before) = (produce(&broker, 1, 1800), size()?);
        let producer = std::thread::spawn(move || run::<3>("Java", &arguments));
        for minute in (5..=30).step_by(5) {
            pause(Duration::from_mins(5));
            self.table.add(
                &format!("archive: database after {minute} minutes at 1 MB/s, MB"),
                vec![size()? - before],
            )?;
        }
        producer
            .join()
            .map_err(|_| anyhow!("the producer panicked"))??;
        self.table
            .add("archive: PUTs in that time", vec![puts(&broker)?])?;
        self.table.add(
            "archive: peak memory in that time, MiB",
            vec![broker.process().rss_peak_bytes()? as f64 / MIB_BYTES],
        )
    }
}
