//! Latency and cost while retention and compaction run.

mod load;
mod plot;
mod soak;

use anyhow::Result;
use blackbox::process::repository;
use clap::{Parser, ValueEnum};
use gateway::order::Pipeline;

use self::load::{Latencies, Load, RECORD_BYTES, Second, disk_per_live_byte, mean, rate};
pub use self::soak::soak;
use super::results::{digits, table};
use super::subject::Subject;
use super::{Args, MIB_BYTES, machine, progress, summary};

/// The rates to try, in MB/s.
const RATES: [u64; 12] = [30, 60, 90, 120, 150, 190, 240, 300, 400, 500, 700, 1000];
const P99_MS_MAX: f64 = 100.0;

/// Options of `bench steady`.
#[derive(Debug, Parser)]
pub struct Options {
    /// The retention of the expiring topic. The warm-up takes 50 s longer.
    #[arg(long, default_value_t = 40)]
    retention_seconds: u64,
    /// The measured time. The pipeline and each higher rate get half of it.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(8..))]
    seconds: u64,
    /// Parts to leave out, separated by commas.
    #[arg(long, value_delimiter = ',')]
    skip: Vec<Part>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Pipeline,
    HighestRate,
}

struct Run {
    subject: Subject,
    seconds: Vec<Second>,
    figures: Vec<(&'static str, f64)>,
}

pub(super) fn measure(args: &Args, options: &Options) -> Result<String> {
    let dir = args.data_dir()?;
    let subjects = args
        .subjects
        .iter()
        .filter(|it| **it != Subject::KafkaFsync || args.subjects.len() == 1);
    let runs = subjects
        .map(|it| run(*it, args, options))
        .collect::<Result<Vec<_>>>()?;
    let head = ["Measure"]
        .into_iter()
        .chain(runs.iter().map(|it| it.subject.label()));
    let rows = runs[0].figures.iter().enumerate().map(|(n, (name, _))| {
        [(*name).to_owned()]
            .into_iter()
            .chain(runs.iter().map(|it| digits(it.figures[n].1)))
            .collect()
    });
    let report = machine::describe(&dir)?
        + "\n"
        + &table(&head.map(str::to_owned).collect::<Vec<_>>(), rows);
    let picture = if args.write {
        summary::write_into_docs("steady", &report)?;
        repository().join("docs")
    } else {
        dir
    }
    .join("steady-state.svg");
    plot::draw(&picture, &runs)?;
    progress(&format!("wrote {}", picture.display()));
    Ok(report)
}

fn run(subject: Subject, args: &Args, options: &Options) -> Result<Run> {
    let (warm_up, time) = if args.quick {
        (5, 8)
    } else {
        (options.retention_seconds + 50, options.seconds)
    };
    let mut load = Load::start(subject, &args.data_dir()?, options.retention_seconds, &[])?;
    let mut figures = Vec::new();
    let mut note = |name, value| {
        progress(&format!("{}: {name}: {}", subject.label(), digits(value)));
        figures.push((name, value));
    };
    load.run(warm_up)?;
    let seconds = load.run(time)?;
    let latencies = Latencies::of(&seconds);
    note("End-to-end latency, median, ms", latencies.ms(0.5));
    note("p99, ms", latencies.ms(0.99));
    note("p99.9, ms", latencies.ms(0.999));
    note(
        "Bytes written per byte produced",
        rate(&seconds, |it| it.written_bytes as f64)
            / rate(&seconds, |it| (it.sent * RECORD_BYTES) as f64),
    );
    note("Broker CPU, cores", rate(&seconds, |it| it.cpu_seconds));
    note(
        "Mean disk use, MB",
        mean(&seconds, |it| it.disk.bytes as f64 / 1e6),
    );
    note(
        "Peak memory, MiB",
        load.broker.process().rss_peak_bytes()? as f64 / MIB_BYTES,
    );
    if !options.skip.contains(&Part::Pipeline) {
        load.has_pipeline = true;
        // It first copies the records so far.
        load.run(warm_up / 2)?;
        let seconds = load.run(time / 2)?;
        note(
            "Exactly-once pipeline, transactions per second",
            rate(&seconds, |it| it.transactions as f64),
        );
        note(
            "Its end-to-end latency, median, ms",
            Latencies::of(&seconds).ms(0.5),
        );
        note("Its p99, ms", Latencies::of(&seconds).ms(0.99));
        load.has_pipeline = false;
    }
    if !options.skip.contains(&Part::HighestRate) {
        let mut highest = if latencies.ms(0.99) < P99_MS_MAX {
            load.mb_per_second
        } else {
            0
        };
        let mut disk_use = mean(&seconds, disk_per_live_byte);
        for rate in RATES {
            load.mb_per_second = rate;
            let seconds = load.run(time / 2)?;
            let p99 = Latencies::of(&seconds).ms(0.99);
            progress(&format!("{rate} MB/s: p99 {p99:.1} ms"));
            if p99 >= P99_MS_MAX {
                break;
            }
            (highest, disk_use) = (rate, mean(&seconds, disk_per_live_byte));
        }
        note("Highest rate with p99 under 100 ms, MB/s", highest as f64);
        note("Disk use per live byte at that rate", disk_use);
    }
    load.finish()?;
    Ok(Run {
        subject,
        seconds,
        figures,
    })
}
