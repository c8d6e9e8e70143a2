//! The samples of the summary, and the tables that they become.

use crate::bench::standalone::report::{Spread, spread};

use super::loads::{Load, Sample};
use super::progress;
use super::subject::Subject;

/// All samples so far, in the order of their runs.
#[derive(Debug, Default)]
pub(super) struct Results(Vec<(Load, Subject, Sample)>);

impl Results {
    pub(super) fn add(&mut self, load: Load, subject: Subject, sample: Sample) {
        let (label, rate) = (subject.label(), digits(sample.rate));
        progress(&format!("{label}: {}: {rate}", load.name()));
        self.0.push((load, subject, sample));
    }

    pub(super) fn values(
        &self,
        load: Load,
        subject: Subject,
        metric: fn(&Sample) -> Option<f64>,
    ) -> Vec<f64> {
        let samples = self
            .0
            .iter()
            .filter(|one| (one.0, one.1) == (load, subject));
        samples
            .filter_map(|(_, _, sample)| metric(sample))
            .collect()
    }

    /// A table of rates and ratios, and one of latency and cost. The first subject is compared with
    /// the others, run by run.
    pub(super) fn tables(&self, loads: &[Load], subjects: &[Subject]) -> String {
        let Some((&ours, peers)) = subjects.split_first() else {
            return String::new();
        };
        let mut head = vec!["Load".to_owned(), ours.label().to_owned()];
        head.extend(peers.iter().map(|peer| format!("÷ {}", peer.label())));
        // The probe has a fixed rate.
        let rates = loads.iter().filter(|load| **load != Load::Probe);
        let rates = rates.map(|&load| {
            let rates = |subject| self.values(load, subject, |sample| Some(sample.rate));
            let unit = if load.counts_bytes() {
                "MB/s"
            } else {
                "per second"
            };
            let mut row = vec![load.name(), format!("{} {unit}", cell(&rates(ours)))];
            for &peer in peers {
                let ratios = rates(ours).into_iter().zip(rates(peer));
                row.push(cell(&ratios.map(|(a, b)| a / b).collect::<Vec<_>>()));
            }
            row
        });
        let both = &subjects[..subjects.len().min(2)];
        let costs = loads.iter().map(|&load| {
            let medians = |subjects: &[Subject], metric| {
                let all = subjects.iter().map(|&one| self.values(load, one, metric));
                let all = all
                    .filter(|it| !it.is_empty())
                    .map(|it| digits(spread(it).median));
                all.collect::<Vec<_>>().join(" / ")
            };
            vec![
                load.name(),
                medians(both, |sample| sample.p99_ms),
                medians(both, |sample| Some(sample.cost.cpu_us)),
                medians(both, |sample| Some(sample.cost.wake_ups)),
                medians(&[ours], |sample| Some(sample.cost.syncs)),
            ]
        });
        let labels: Vec<_> = both.iter().map(|one| one.label()).collect();
        let cost_head = [
            "Load",
            "p99 latency, ms",
            "Broker CPU, µs",
            "Wake-ups",
            &format!("Fsyncs ({})", ours.label()),
        ];
        format!(
            "{}\nLatency, and cost per operation or per MB ({}):\n\n{}",
            table(&head, rates),
            labels.join(" / "),
            table(&cost_head.map(str::to_owned), costs)
        )
    }
}

/// A Markdown table.
pub(super) fn table(head: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let rows: String = rows.map(|row| line(&row)).collect();
    format!("{}|{}\n{rows}", line(head), "---|".repeat(head.len()))
}

/// The median, with the range in brackets.
pub(super) fn cell(values: &[f64]) -> String {
    match values {
        [] => String::new(),
        [only] => digits(*only),
        _ => {
            let Spread { min, median, max } = spread(values.iter().copied());
            format!("{} ({}–{})", digits(median), digits(min), digits(max))
        }
    }
}

/// About three significant digits.
pub(super) fn digits(value: f64) -> String {
    match value.abs() {
        v if v >= 100.0 => format!("{value:.0}"),
        v if v >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::subject::Cost;
    use super::*;

    #[test]
    fn ratios_compare_neighbouring_runs() {
        let mut results = Results::default();
        for (ours, theirs) in [(300.0, 100.0), (100.0, 200.0), (200.0, 400.0)] {
            for (subject, rate) in [(Subject::Fencepost, ours), (Subject::Kafka, theirs)] {
                let (p99_ms, cost) = (Some(rate / 10.0), Cost::default());
                results.add(Load::Fetch, subject, Sample { rate, p99_ms, cost });
            }
        }
        let tables = results.tables(&[Load::Fetch], &[Subject::Fencepost, Subject::Kafka]);
        let rates = "| fetch from the page cache | 200 (100–300) MB/s | 0.50 (0.50–3.00) |";
        assert_eq!(tables.lines().nth(2), Some(rates));
        assert!(tables.contains("| 20.0 / 20.0 |"), "{tables}");
    }
}
