//! The summary table of `docs/performance.md`. Each broker is started and warmed up once, and then
//! the brokers take turns, so that a change in the machine's speed affects all of them.

use anyhow::{Context as _, Result, ensure};

use super::driver::Driver;
use super::loads::{BenchBroker, Load, RunTime};
use super::results::{Results, cell, digits, table};
use super::subject::Subject;
use super::warm_up::warm_up;
use super::{Args, MIB_BYTES, disk, machine};
use blackbox::process::repository;

/// Loads that are warmed up together.
struct LoadGroup {
    loads: &'static [Load],
    /// A warm-up run. `None`: one short run is enough.
    warm_up: Option<RunTime>,
}

const LOAD_GROUPS: [LoadGroup; 3] = [
    LoadGroup {
        loads: &[
            Load::Transact(1, 1, false),
            Load::NoLinger { watch: false },
            Load::NoLinger { watch: true },
            Load::Transact(16, 10, false),
            Load::Transact(16, 10, true),
            Load::Transact(64, 1, false),
            Load::Generate(64),
            Load::Commit(64),
        ],
        warm_up: Some(RunTime::from_ms(0, 2_000)),
    },
    LoadGroup {
        loads: &[
            Load::Produce("none", 64, 16),
            Load::Produce("none", 1024, 16),
            Load::Produce("lz4", 64, 16),
            Load::Produce("none", 64, 1),
            Load::Fetch,
        ],
        warm_up: Some(RunTime::from_ms(0, 500)),
    },
    LoadGroup {
        loads: &[Load::Probe, Load::Compact(1, 256), Load::Compact(50, 2)],
        warm_up: None,
    },
];

/// Each produce load, and the disk limit that bounds it.
const DISK_BOUND: [(Load, &str); 3] = [
    (Load::Produce("none", 64, 16), disk::LARGE_SYNCS),
    (Load::Produce("none", 1024, 16), disk::LARGE_SYNCS),
    (Load::Produce("none", 64, 1), disk::SMALL_SYNCS),
];

/// Measures the summary and returns it as Markdown.
pub(super) fn measure(args: &Args) -> Result<String> {
    let wanted = |group: &LoadGroup| -> Vec<Load> {
        let loads = group.loads.iter().copied();
        loads.filter(|load| args.wants(&load.name())).collect()
    };
    let loads: Vec<Load> = LOAD_GROUPS.iter().flat_map(wanted).collect();
    let all = LOAD_GROUPS.iter().flat_map(|group| group.loads);
    args.check_only(&all.map(|load| load.name()).collect::<Vec<_>>())?;
    let dir = tempfile::tempdir_in(args.data_dir()?)?;
    let dir = dir.path();
    let mut java = Driver::start(dir)?;
    let start = |subject: &Subject| BenchBroker::start(*subject, dir, args.quick);
    let mut all = (args.subjects.iter().map(start)).collect::<Result<Vec<_>>>()?;
    let (mut results, mut limits) = (Results::default(), Vec::new());
    for (number, group) in LOAD_GROUPS.iter().enumerate() {
        let loads = wanted(group);
        // Kafka goes first: its warm-up also warms the Java client, which all brokers share.
        for one in all.iter_mut().rev().filter(|_| !args.quick) {
            warm(one, &mut java, group, &loads)?;
        }
        let span = RunTime::from_ms(300, args.seconds() * 1_000);
        for _ in 0..args.runs {
            if number == 1 && !loads.is_empty() {
                limits.push(disk::limits(dir, span.time)?);
            }
            for &load in &loads {
                for one in all.iter_mut().filter(|one| takes_part(one, load)) {
                    let (subject, name) = (one.broker.subject, load.name());
                    let sample = one.run(load, &mut java, span)?;
                    ensure!(
                        sample.rate > 0.0,
                        "{}: {name}: nothing finished during the run",
                        subject.label()
                    );
                    results.add(load, subject, sample);
                }
            }
        }
    }
    let report = format!(
        "{}\n{}\n{}\n{}\n{}",
        machine::describe(dir)?,
        results.tables(&loads, &args.subjects),
        peak_memory(&mut all)?,
        limits_table(&limits),
        disk_ratios(&results, &limits)
    );
    if args.write {
        write_into_docs("bench", &report)?;
    }
    if args.quick {
        return Ok(format!(
            "{report}\nKafka was not warmed up: do not quote these ratios.\n"
        ));
    }
    Ok(report)
}

fn takes_part(one: &BenchBroker, load: Load) -> bool {
    load.writes()
        || !matches!(
            one.broker.subject,
            Subject::FencepostOs | Subject::KafkaFsync
        )
}

/// Repeats the loads until the geometric mean of their rates stops rising.
fn warm(one: &mut BenchBroker, java: &mut Driver, group: &LoadGroup, loads: &[Load]) -> Result<()> {
    let mut loads = loads.to_vec();
    loads.retain(|load| takes_part(one, *load));
    if loads.is_empty() {
        return Ok(());
    }
    let is_cold = group.warm_up.is_some() && one.broker.subject.is_kafka();
    warm_up(is_cold, |_| {
        let mut sum = 0.0;
        for &load in &loads {
            let span = group.warm_up.unwrap_or(RunTime::from_ms(0, 1_000));
            sum += one.run(load, java, span)?.rate.ln();
        }
        Ok(f64::exp(sum / loads.len() as f64))
    })
}

fn peak_memory(all: &mut [BenchBroker]) -> Result<String> {
    let peaks = all.iter_mut().map(|one| {
        let peak = digits(one.broker.process().rss_peak_bytes()? as f64 / MIB_BYTES);
        Ok(format!("{} {peak} MiB", one.broker.subject.label()))
    });
    let peaks = peaks.collect::<Result<Vec<_>>>()?;
    Ok(format!("Peak resident memory: {}.\n", peaks.join(", ")))
}

fn limits_table(runs: &[Vec<(&str, f64)>]) -> String {
    let names = runs.first().into_iter().flatten().enumerate();
    let rows = names.map(|(index, (name, _))| {
        let values: Vec<f64> = runs.iter().map(|run| run[index].1).collect();
        vec![(*name).to_owned(), cell(&values)]
    });
    table(&["The disk alone", "Rate"].map(str::to_owned), rows)
}

/// Compares each produce run with the disk's rate in the same round.
fn disk_ratios(results: &Results, runs: &[Vec<(&str, f64)>]) -> String {
    let rows = DISK_BOUND.into_iter().filter_map(|(load, limit)| {
        let rates = results.values(load, Subject::Fencepost, |sample| Some(sample.rate));
        let disk = runs.iter().flatten().filter(|one| one.0 == limit);
        let ratios: Vec<f64> = rates.iter().zip(disk).map(|(a, b)| a / b.1).collect();
        (!ratios.is_empty()).then(|| vec![load.name(), limit.to_owned(), cell(&ratios)])
    });
    table(
        &["Load", "Disk limit", "Fencepost ÷ disk"].map(str::to_owned),
        rows,
    )
}

/// Replaces a table in `docs/performance.md`.
pub(super) fn write_into_docs(marker: &str, report: &str) -> Result<()> {
    write_into("docs/performance.md", marker, report)
}

pub(super) fn write_into(page: &str, marker: &str, report: &str) -> Result<()> {
    let path = repository().join(page);
    let page = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let page = with_report(&page, marker, report)
        .with_context(|| format!("missing {marker}:begin or {marker}:end"))?;
    std::fs::write(&path, page).with_context(|| path.display().to_string())
}

fn with_report(page: &str, marker: &str, report: &str) -> Option<String> {
    let [begin, end] = ["begin", "end"].map(|it| format!("<!-- {marker}:{it} -->"));
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{begin}\n{report}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_replaces_the_table_of_the_performance_page() {
        let page = std::fs::read_to_string(repository().join("docs/performance.md")).unwrap();
        let new = with_report(&page, "bench", "figures\n").unwrap();
        assert!(new.starts_with("# Performance"));
        assert!(new.contains("<!-- bench:begin -->\nfigures\n<!-- bench:end -->"));
        assert_eq!(with_report("no markers", "bench", "figures\n"), None);
    }
}
