//! The benchmark: Apache Kafka and the gateway on the same machine, in turn, by the same clients.
//!
//! One *session* is a fresh broker, a warm-up, and every case of the rows that were asked for.
//! Sessions of the subjects alternate, so that a change in the machine's mood meets all of them;
//! never are two brokers under load at once. A case that sees an error, a lost record or a
//! duplicate ends the benchmark: there are no figures from a broken run.
//!
//! Nothing here passes or fails by a time: it measures and prints.

mod client;
mod cluster;
mod compaction;
mod console;
mod consumers;
mod disk;
mod driver;
mod groups;
mod hint_filter;
mod ids;
mod machine;
mod migration;
mod nullserver;
mod partitions;
mod rdkafka;
mod results;
mod rows;
mod security;
mod stall;
mod start;
mod stores;
mod subject;
mod summary;
mod table;
mod transactions;
mod warm_up;

use std::fs::create_dir_all;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand, ValueEnum as _};

use self::results::Results;
use self::rows::Session;
use self::subject::{Running, Subject};
use crate::gatewayproc;
use crate::loadgen;
use crate::process::repository;

/// Rows of the table that this command can measure.
const ROWS: &[u8] = &[
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18,
];

/// Options of the benchmark.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    about = "Fencepost beside Apache Kafka on this machine"
)]
#[allow(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct Args {
    /// Rows to measure, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = ROWS.to_vec())]
    pub rows: Vec<u8>,
    /// Who is measured, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_values_t = [Subject::Fencepost, Subject::Kafka, Subject::KafkaFsync]
    )]
    pub subjects: Vec<Subject>,
    /// Sessions of each subject; medians are of these.
    #[arg(long, default_value_t = 5)]
    pub runs: usize,
    /// One short session of each: shows that everything works, measures little.
    #[arg(long)]
    pub quick: bool,
    /// Where the brokers keep their data; must be on the disk that is meant.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Measure the summary table instead of rows.
    #[arg(long, conflicts_with = "rows")]
    pub summary: bool,
    /// Also write the summary table into docs/performance.md.
    #[arg(long, requires = "summary")]
    pub write: bool,
    /// Row 12: also start with cold caches (drops the page cache of the whole machine, as row 7
    /// does in any case).
    #[arg(long)]
    pub cold: bool,
    /// Instead of the benchmark, be one of its tools.
    #[command(subcommand)]
    pub tool: Option<Tool>,
}

/// What the benchmark runs as processes of their own.
#[derive(Debug, Subcommand)]
pub enum Tool {
    /// Measures three brokers beside a lone one.
    Cluster {
        /// Data in the topic whose leader is killed, in GiB; one measurement for each.
        #[arg(long, value_delimiter = ',', default_values_t = [1, 10])]
        gib: Vec<u32>,
    },
    /// Measures the console's pages on a large broker, and what an open console costs.
    Console,
    /// Measures rebalances with the consumer protocol beside Kafka, and large groups.
    Consumers,
    /// Measures `mirror` beside `MirrorMaker` 2, and `verify` beside plain fetching.
    Migration {
        /// Data in the source topic, in MiB.
        #[arg(long, default_value_t = 1024)]
        mib: u32,
        /// Its partitions.
        #[arg(long, default_value_t = 16)]
        partitions: i32,
    },
    /// Measures `SASL_SSL` beside Kafka, the cost of ACLs, and a burst of failed sign-ins.
    Security,
    /// Measures the PostgreSQL and S3 stores beside plain requests to the same server.
    Stores {
        /// Only this one: postgres or s3.
        #[arg(long)]
        only: Option<String>,
        /// Leave out what needs a broker.
        #[arg(long)]
        no_broker: bool,
    },
    /// The load generator.
    Loadgen(Box<loadgen::Args>),
    /// A server that acknowledges at once and keeps nothing: what the client alone can do.
    NullServer {
        /// Partitions of every topic.
        #[arg(long, default_value_t = 16)]
        partitions: i32,
    },
}

/// Runs the benchmark or the tool and returns what is to be printed.
pub fn main(args: Args) -> Result<String> {
    match args.tool {
        Some(Tool::Cluster { ref gib }) => cluster::measure(&args, gib),
        Some(Tool::Security) => security::measure(&args),
        Some(Tool::Consumers) => consumers::measure(&args),
        Some(Tool::Console) => console::measure(&args),
        Some(Tool::Migration { mib, partitions }) => migration::measure(&args, mib, partitions),
        Some(Tool::Stores {
            ref only,
            no_broker,
        }) => stores::measure(&args, only.as_deref(), no_broker),
        Some(Tool::Loadgen(load)) => Ok(serde_json::to_string(&loadgen::run(&load)?)?),
        Some(Tool::NullServer { partitions }) => nullserver::serve(partitions),
        None => benchmark(&args),
    }
}

fn benchmark(args: &Args) -> Result<String> {
    if let Some(row) = args.rows.iter().find(|row| !ROWS.contains(row)) {
        bail!("--rows {row}: one of {ROWS:?}");
    }
    if args.runs == 0 || args.runs > 100 {
        bail!("--runs {}: 1 to 100", args.runs);
    }
    let dir = args
        .dir
        .clone()
        .unwrap_or_else(|| repository().join("target/bench"));
    create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    if args.subjects.iter().any(|subject| !subject.is_kafka()) {
        gatewayproc::build("release")?;
    }
    let runs = if args.quick { 1 } else { args.runs };
    let mut results = Results::default();
    if args.summary {
        summary::measure(args, &dir, runs, &mut results)?;
    } else {
        measure_rows(args, &dir, runs, &mut results)?;
    }
    let report = format!(
        "{}\n{}\n{}",
        machine::describe(&dir)?,
        results.table(&args.subjects),
        command_line(args, runs)
    );
    if args.write {
        summary::write_into_docs(&report)?;
    }
    Ok(report)
}

fn measure_rows(args: &Args, dir: &Path, runs: usize, results: &mut Results) -> Result<()> {
    if args.rows.contains(&8) {
        disk::measure(dir, runs, args.quick, results)?;
    }
    if args.rows.contains(&1) {
        nullserver::ceilings(args.quick, results)?;
    }
    for run in 0..runs {
        disk::beside(dir, &args.rows, args.quick, results)?;
        for &subject in &args.subjects {
            progress(&format!("run {} of {runs}: {}", run + 1, subject.label()));
            session(args, subject, dir, results)?;
        }
        if args.rows.contains(&6) && args.subjects.contains(&Subject::Fencepost) {
            stall::measure(dir, args.quick, results)?;
        }
    }
    Ok(())
}

/// Every row that was asked for, once; each group of rows has brokers of its own, which end before
/// the next begins.
fn session(args: &Args, subject: Subject, dir: &Path, results: &mut Results) -> Result<()> {
    let wants = |rows: &[u8]| rows.iter().any(|row| args.rows.contains(row));
    if wants(&[1, 2, 3, 4, 5, 6, 14, 18]) {
        let broker = Running::start(subject, dir)?;
        Session::new(args, broker, results)?.measure()?;
    }
    if wants(&[9, 10, 11]) {
        transactions::measure(args, subject, dir, results)?;
    }
    if wants(&[13]) {
        ids::measure(args, subject, dir, results)?;
    }
    if wants(&[7, 13, 15]) {
        partitions::measure(args, subject, dir, results)?;
    }
    if wants(&[16]) {
        groups::measure(args, subject, dir, results)?;
    }
    if wants(&[17]) && subject.is_main() {
        compaction::measure(args, subject, dir, results)?;
    }
    if wants(&[12, 14]) {
        start::measure(args, subject, dir, results)?;
    }
    Ok(())
}

/// How to repeat this, and how many sessions there were.
fn command_line(args: &Args, runs: usize) -> String {
    let rows: Vec<String> = args.rows.iter().map(u8::to_string).collect();
    let subjects = args.subjects.iter().filter_map(Subject::to_possible_value);
    let subjects: Vec<String> = subjects
        .map(|subject| subject.get_name().to_owned())
        .collect();
    let quick = if args.quick { " --quick" } else { "" };
    let cold = if args.cold { " --cold" } else { "" };
    let what = if args.summary {
        "--summary".to_owned()
    } else {
        format!("--rows {}", rows.join(","))
    };
    format!(
        "Command: `cargo run --release -p tests --bin bench -- {what} --subjects {} --runs \
         {runs}{quick}{cold}`.\nCells are medians of {runs} alternating runs, with the range in \
         brackets.\n",
        subjects.join(",")
    )
}

/// Says on standard error what is going on.
#[allow(clippy::print_stderr, reason = "a command's own output")]
fn progress(what: &str) {
    eprintln!("bench: {what}");
}
