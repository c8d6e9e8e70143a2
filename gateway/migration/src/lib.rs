//! The commands that test and perform a migration from another Kafka cluster. **Internal.**

mod access;
mod assess;
mod assess_clients;
mod assess_cluster;
mod assess_groups;
mod assess_schemas;
mod broker;
mod cut_over;
mod drill;
mod group_configs;
mod left_out;
mod links;
mod mirror;
mod portable;
mod report;
mod select;
mod stale_keys;
mod verify;

use std::time::Duration;

pub use assess::Assess;
pub use broker::{Addresses, Broker, ConfigKey};
pub use drill::Drill;
use gateway_commands::output::{Failure, joined};
pub use mirror::Mirror;
pub use verify::Verify;

/// Pairs of connections that copy or compare at the same time.
const WORKERS: usize = 4;
/// Names in a line of text.
const NAMES_MAX: usize = 20;
/// The default of `--timeout`, long enough for a failover.
const TIMEOUT_MS: u64 = 30_000;

/// Migration commands use exit code 4 for inconclusive results, so a timeout counts as unreachable.
fn timeout_as_unreachable(failure: Failure) -> Failure {
    match failure {
        Failure::TimedOut(reason) => Failure::Unreachable(reason),
        other => other,
    }
}

/// Maps the error of a check that could not be completed. Exit code 1 is reserved for findings.
fn as_inconclusive(failure: Failure) -> Failure {
    match failure {
        Failure::Kafka { text, .. } | Failure::Rejected(text) => Failure::Inconclusive(text),
        other => timeout_as_unreachable(other),
    }
}

/// Parses a number of seconds, or a duration with a unit, of at most a day.
fn duration(text: &str) -> Result<Duration, &'static str> {
    let seconds = text
        .parse()
        .ok()
        .and_then(|it| Duration::try_from_secs_f64(it).ok());
    let with_unit = || text.parse::<jiff::SignedDuration>().ok()?.try_into().ok();
    let parsed = seconds
        .or_else(with_unit)
        .filter(|it| *it <= Duration::from_hours(24));
    parsed.ok_or("must be a duration of at most 24h, such as 10s or 500ms")
}

/// `count` with its noun, such as `1 record`.
fn pluralize(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Names for a line of text, of which only the first are shown.
fn listed(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let mut names = names.into_iter();
    let shown = joined(names.by_ref().take(NAMES_MAX), ", ");
    match names.count() {
        0 => shown,
        rest => format!("{shown} and {rest} more"),
    }
}

fn shell_words(words: &[String]) -> String {
    let quoted = words.iter().map(|word| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@+".contains(c);
        if !word.is_empty() && word.chars().all(is_plain) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

/// The words of this command line.
fn command_line() -> impl Iterator<Item = String> {
    let args = std::env::args_os()
        .skip(1)
        .map(|it| it.to_string_lossy().into_owned());
    std::iter::once("fencepost".to_owned()).chain(args)
}
