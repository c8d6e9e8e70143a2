//! The summary table of `docs/performance.md`. Each broker is started and warmed up once, and then
//! the brokers take turns, so that a change in the machine's speed affects all of them.

use std::path::Path;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use super::Args;
use super::client::Client;
use super::driver::{Driver, Library, Shape};
use super::results::{CPU_PER_GB, Case, MB_PER_SECOND, MIB, MS, NO_ROW, PER_SECOND, Results, US};
use super::rows::{MIB_BYTES, fetch_at_limit, produce_at_limit};
use super::subject::{Running, Subject};
use super::transactions::{self, INPUT};
use super::warm_up::warm_up;
use crate::process::repository;

const BEGIN: &str = "<!-- bench:begin -->";
const END: &str = "<!-- bench:end -->";

/// Producers, records per transaction, and whether each transaction commits an offset.
const TRANSACTIONS: [(u32, u32, bool); 4] = [
    (1, 1, false),
    (16, 10, false),
    (16, 10, true),
    (64, 1, false),
];

/// Codec and batch size in KiB.
const BATCHES: [(&str, usize); 3] = [("none", 64), ("none", 1024), ("lz4", 64)];

/// A figure: its label, unit and value. The first figure of a load is its rate.
type Figure = (String, &'static str, f64);

/// Runs every load of one kind once, and returns the figures of each.
type Loads = fn(&mut Contestant) -> Result<Vec<Vec<Figure>>>;

/// A broker with a Java client of its own.
struct Contestant {
    quick: bool,
    java: Driver,
    client: Client,
    broker: Running,
    /// Loads run so far; each has its own topic.
    loads: u32,
    _logs: TempDir,
}

/// Measures the summary table.
pub(super) fn measure(args: &Args, dir: &Path, runs: usize, results: &mut Results) -> Result<()> {
    let start = |subject: &Subject| Contestant::start(*subject, dir, args.quick);
    let mut all = args
        .subjects
        .iter()
        .map(start)
        .collect::<Result<Vec<_>>>()?;
    let kinds: [(Loads, bool); 2] = [(Contestant::transact, true), (Contestant::stream, false)];
    for (loads, has_java_client) in kinds {
        for one in &mut all {
            let is_cold = !args.quick && (has_java_client || one.broker.subject.is_kafka());
            warm_up(is_cold, |_| Ok(mean_rate(&loads(one)?)))?;
        }
        for _ in 0..runs {
            for one in &mut all {
                for figure in loads(one)?.into_iter().flatten() {
                    one.add(results, figure);
                }
            }
        }
    }
    for one in &mut all {
        #[allow(clippy::cast_precision_loss, reason = "reported to three digits")]
        let peak = one.broker.process().rss_peak_bytes()? as f64 / MIB_BYTES;
        one.add(results, ("peak resident memory".into(), MIB, peak));
    }
    Ok(())
}

/// The geometric mean of the loads' rates.
fn mean_rate(loads: &[Vec<Figure>]) -> f64 {
    let rates = loads.iter().map(|figures| figures[0].2);
    let (sum, count) = rates.fold((0.0, 0.0), |(sum, n), rate| (sum + rate.ln(), n + 1.0));
    f64::exp(sum / count)
}

impl Contestant {
    fn start(subject: Subject, dir: &Path, quick: bool) -> Result<Self> {
        let broker = Running::start(subject, dir)?;
        let client = Client::new(broker.address())?;
        client.create_topic(INPUT.0, INPUT.1)?;
        let logs = tempfile::tempdir_in(dir)?;
        Ok(Self {
            quick,
            java: Driver::start(Library::Java, &broker.address(), logs.path())?,
            client,
            broker,
            loads: 0,
            _logs: logs,
        })
    }

    fn add(&self, results: &mut Results, (what, unit, value): Figure) {
        let row = NO_ROW;
        results.add(self.broker.subject, Case { row, what, unit }, value);
    }

    fn transact(&mut self) -> Result<Vec<Vec<Figure>>> {
        let mut figures = Vec::new();
        for (producers, records, offsets) in TRANSACTIONS {
            let mut shape = Shape::new(producers, records);
            shape.offsets = offsets;
            self.loads += 1;
            let place = transactions::place(self.loads, self.quick);
            let (broker, client) = (&mut self.broker, &self.client);
            let run = transactions::run(broker, client, &mut self.java, &shape, &place)?;
            let with = if offsets { " with offsets" } else { "" };
            let what = format!("{producers} x {records}{with}");
            figures.push(vec![
                (format!("transactions, {what}"), PER_SECOND, run.rate),
                (format!("p99 latency, {what}"), MS, run.outcome.p99_ms),
                (format!("broker CPU, {what}"), US, run.cost.cpu_us),
            ]);
        }
        Ok(figures)
    }

    fn stream(&mut self) -> Result<Vec<Vec<Figure>>> {
        let mut figures = Vec::new();
        let mut add = |what: String, (rate, cpu)| {
            let cost = (format!("broker CPU, {what}"), CPU_PER_GB, cpu);
            figures.push(vec![(what, MB_PER_SECOND, rate), cost]);
        };
        let (broker, client, quick) = (&mut self.broker, &self.client, self.quick);
        for (codec, kib) in BATCHES {
            self.loads += 1;
            let topic = format!("produced-{}", self.loads);
            let measured = produce_at_limit(broker, client, &topic, (codec, kib << 10), quick)?;
            let codec = if codec == "none" { "plain" } else { codec };
            add(format!("produce, {kib} KiB {codec} batches"), measured);
        }
        let topic = format!("fetched-{}", self.loads);
        let measured = fetch_at_limit(broker, client, &topic, quick)?;
        add("fetch from the page cache".into(), measured);
        Ok(figures)
    }
}

/// Replaces the table in `docs/performance.md`.
pub(super) fn write_into_docs(report: &str) -> Result<()> {
    let path = repository().join("docs/performance.md");
    let page = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let page = with_report(&page, report).with_context(|| format!("missing {BEGIN} or {END}"))?;
    std::fs::write(&path, page).with_context(|| path.display().to_string())
}

fn with_report(page: &str, report: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{report}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_replaces_the_table_of_the_performance_page() {
        let page = std::fs::read_to_string(repository().join("docs/performance.md")).unwrap();
        let new = with_report(&page, "figures\n").unwrap();
        assert!(new.starts_with("# Performance"));
        assert!(new.contains(&format!("{BEGIN}\nfigures\n{END}")));
        assert_eq!(with_report("no markers", "figures\n"), None);
    }
}
