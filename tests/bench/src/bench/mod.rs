//! The benchmark: Fencepost and Apache Kafka on the same machine, with the same clients.
//!
//! Only one broker is under load at a time. An error, a lost record or a duplicate ends the
//! benchmark without results.
//!
//! The benchmark only measures and prints; no timing makes it fail.

#![allow(
    clippy::cast_precision_loss,
    reason = "figures are reported to three digits"
)]

mod client;
mod cluster;
mod commits;
mod compaction;
mod console;
mod consumers;
mod disk;
mod driver;
mod growth;
mod hint_filter;
mod loads;
mod machine;
mod migration;
mod offsets_topic;
mod opened;
mod promotion;
mod results;
mod security;
mod standalone;
mod steady;
mod stores;
mod streams;
mod subject;
mod summary;
mod sweep;
mod table;
mod transactions;
mod warm_up;

use std::fs::create_dir_all;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand};

use self::subject::Subject;
use blackbox::loadgen;
use blackbox::process::repository;

/// Bytes in a MiB.
const MIB_BYTES: f64 = 1_048_576.0;

/// Options of the benchmark.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    about = "Fencepost beside Apache Kafka on this machine"
)]
pub(crate) struct Args {
    /// Measure only the loads whose names contain one of these texts, separated by commas.
    #[arg(long, global = true, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Who is measured, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_values_t = [Subject::Fencepost, Subject::Kafka, Subject::KafkaFsync]
    )]
    pub subjects: Vec<Subject>,
    /// Runs of each load on each broker.
    #[arg(long, default_value_t = 5)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    pub runs: usize,
    /// Short runs without a warm-up: shows that everything works, but measures little.
    #[arg(long, global = true)]
    pub quick: bool,
    /// Where the brokers keep their data; must be on the disk that is meant.
    #[arg(long, global = true)]
    pub dir: Option<PathBuf>,
    /// Also write the tables into docs/performance.md.
    #[arg(long, conflicts_with_all = ["only", "quick"])]
    pub write: bool,
    /// Instead of the benchmark, be one of its tools.
    #[command(subcommand)]
    pub tool: Option<Tool>,
}

/// What the benchmark runs as processes of their own.
#[derive(Debug, Subcommand)]
pub(crate) enum Tool {
    /// Measures producing, following and replaying over batch sizes and partitions.
    Sweep(sweep::Options),
    /// Measures a steady load while retention and compaction run.
    Steady(steady::Options),
    /// Measures three brokers beside a lone one, and the loss of a rack (`--only racks`).
    Cluster {
        /// Data in the topic whose leader is killed, in GiB; one measurement for each.
        #[arg(long, value_delimiter = ',', default_values_t = [1, 10])]
        gib: Vec<u32>,
    },
    /// Measures the console's pages on a large broker, and what an open console costs.
    Console,
    /// Measures rebalances with the consumer protocol beside Kafka, and large groups.
    Consumers,
    /// Measures time and memory at the usual size and at ten times that size.
    Growth,
    /// Measures `mirror` beside `MirrorMaker` 2, and `verify` beside plain fetching.
    Migration {
        /// Data in the source topic, in MiB.
        #[arg(long, default_value_t = 1024)]
        mib: u32,
        /// Its partitions.
        #[arg(long, default_value_t = 16)]
        partitions: i32,
    },
    /// Measures offset commits with and without a reader of `__consumer_offsets`.
    OffsetsTopic,
    /// Measures `fencepost open` beside Kafka on the same files.
    Open {
        /// Data in the topic, in MiB.
        #[arg(long, default_value_t = 1024)]
        mib: u32,
    },
    /// Measures the checks of `mirror --promote`.
    Promotion {
        /// Topics of ten partitions, each with a group.
        #[arg(long, default_value_t = 1000)]
        topics: u32,
        /// The `fencepost` binary of another release.
        #[arg(long)]
        peer: Option<PathBuf>,
    },
    /// Measures `SASL_SSL` beside Kafka, the cost of ACLs, and a burst of failed sign-ins.
    Security,
    /// Measures Kafka Streams with both group protocols beside Kafka, and large assignments.
    Streams,
    /// Measures the PostgreSQL and S3 stores beside plain requests to the same server.
    Stores {
        /// Only these, separated by commas: postgres, archive or s3.
        #[arg(long)]
        only: Option<String>,
        /// Leave out what needs a broker.
        #[arg(long)]
        no_broker: bool,
        /// Only these parts.
        #[arg(conflicts_with = "no_broker")]
        parts: Vec<stores::Part>,
    },
    /// The other benchmarks.
    #[command(flatten)]
    Standalone(standalone::Benchmark),
    /// The load generator.
    Loadgen(Box<loadgen::Args>),
}

/// Runs the benchmark or a tool, and returns the report to print.
pub(crate) fn main(args: Args) -> Result<String> {
    match args.tool {
        Some(Tool::Cluster { ref gib }) => cluster::measure(&args, gib),
        Some(Tool::Security) => security::measure(&args),
        Some(Tool::Consumers) => consumers::measure(&args),
        Some(Tool::Console) => console::measure(&args),
        Some(Tool::Migration { mib, partitions }) => migration::measure(&args, mib, partitions),
        Some(Tool::Streams) => streams::measure(&args),
        Some(Tool::OffsetsTopic) => offsets_topic::measure(&args),
        Some(Tool::Open { mib }) => opened::measure(&args, mib),
        Some(Tool::Promotion { topics, ref peer }) => {
            promotion::measure(&args, topics, peer.as_deref())
        }
        Some(Tool::Stores {
            ref only,
            no_broker,
            ref parts,
        }) => stores::measure(
            &args,
            only.as_deref(),
            if no_broker {
                &[stores::Part::Ratios]
            } else {
                parts
            },
        ),
        Some(Tool::Loadgen(load)) => Ok(serde_json::to_string(&loadgen::run(&load)?)?),
        Some(Tool::Growth) => growth::measure(&args),
        Some(Tool::Standalone(benchmark)) => {
            ensure!(
                args.dir.is_none() && args.only.is_empty(),
                "this command takes neither --only nor --dir; TMPDIR chooses the disk"
            );
            benchmark.run().map(|()| String::new())
        }
        Some(Tool::Steady(ref options)) => steady::measure(&args, options),
        Some(Tool::Sweep(ref options)) => sweep::measure(&args, options),
        None if args.only.is_empty() => Ok([
            sweep::measure(&args, &sweep::Options::parse_from(["sweep"]))?,
            steady::measure(&args, &steady::Options::parse_from(["steady"]))?,
            summary::measure(&args)?,
        ]
        .join("\n")),
        None => summary::measure(&args),
    }
}

impl Args {
    /// The directory for the brokers' data, created if it is missing.
    fn data_dir(&self) -> Result<PathBuf> {
        let dir = self.dir.clone();
        let dir = dir.unwrap_or_else(|| repository().join("target/bench"));
        create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        Ok(dir)
    }

    /// The measured time of one run.
    fn seconds(&self) -> u64 {
        if self.quick { 1 } else { 5 }
    }

    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|text| has(name, text))
    }

    /// Rejects a text of `--only` that matches none of `names`.
    fn check_only(&self, names: &[String]) -> Result<()> {
        for text in &self.only {
            let is_known = names.iter().any(|name| has(name, text));
            ensure!(
                is_known,
                "--only {text:?} matches none of: {}",
                names.join("; ")
            );
        }
        Ok(())
    }
}

fn has(name: &str, text: &str) -> bool {
    name.to_lowercase().contains(&text.to_lowercase())
}

/// Logs progress to standard error.
#[allow(clippy::print_stderr, reason = "a command's own output")]
fn progress(what: &str) {
    eprintln!("bench: {what}");
}
