//! Latency and cost while retention and compaction run.

mod load;
mod plot;
#[cfg(test)]
mod soak;

use anyhow::Result;
use blackbox::process::repository;
use clap::{Parser, ValueEnum};

use self::load::{Latencies, Load, RECORD_BYTES, Second, disk_per_live_byte, mean, rate};
use super::results::{digits, table};
use super::subject::Subject;
use super::{Args, MIB_BYTES, machine, progress, summary};

/// The rates to try, in MB/s.
const RATES: [u64; 13] = [10, 30, 60, 90, 120, 150, 190, 240, 300, 400, 500, 700, 1000];
const P99_MS_MAX: f64 = 100.0;

/// Options of `bench steady`.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// The retention of the expiring topic. The warm-up takes 50 s longer.
    #[arg(long, default_value_t = 40)]
    retention_seconds: u64,
    /// The measured time. The pipeline gets half of it.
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
    note("p99 latency, ms", latencies.ms(0.99));
    note("p99.9 latency, ms", latencies.ms(0.999));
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
        let (highest, disk_use) = highest_rate(&mut load, time / 6 + 1, warm_up * 4 / 3)?;
        note("Highest rate with p99 under 100 ms, MB/s", highest as f64);
        note("Disk use per live byte at that rate", disk_use);
    }
    load.drain()?;
    Ok(Run {
        subject,
        seconds,
        figures,
    })
}

/// Raises the rate in short steps until two fail. Then lowers it until it holds for long enough
/// that its own records expire. Also returns the disk use per live byte at the end.
fn highest_rate(load: &mut Load, short: u64, long: u64) -> Result<(u64, f64)> {
    let mut passed = 1;
    for (step, mb_per_second) in RATES.into_iter().enumerate().skip(1) {
        if sustain(load, mb_per_second, short)?.is_some() {
            passed = step + 1;
        } else if step > passed {
            break;
        } else {
            // One stall can fail a short step.
            load.drain()?;
        }
    }
    for &mb_per_second in RATES[..passed].iter().rev() {
        load.drain()?;
        if let Some(seconds) = sustain(load, mb_per_second, long)? {
            return Ok((
                mb_per_second,
                mean(&seconds[seconds.len() * 3 / 4..], disk_per_live_byte),
            ));
        }
    }
    Ok((0, f64::NAN))
}

fn sustain(load: &mut Load, mb_per_second: u64, seconds: u64) -> Result<Option<Vec<Second>>> {
    load.mb_per_second = mb_per_second;
    let all = load.run(seconds)?;
    let p99 = Latencies::of(&all).ms(0.99);
    progress(&format!(
        "{mb_per_second} MB/s for {seconds} s: p99 {p99:.1} ms"
    ));
    // Records that have not arrived are in no percentile.
    let delivered = rate(&all, |it| {
        (it.sent as f64 - it.awaited as f64) * RECORD_BYTES as f64 / 1e6
    });
    Ok((p99 < P99_MS_MAX && delivered > 0.98 * mb_per_second as f64).then_some(all))
}
