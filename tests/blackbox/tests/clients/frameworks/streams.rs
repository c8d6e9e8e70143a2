//! Kafka Streams counts words. Each run of the program gets an empty state directory, so it must
//! restore its counts from the changelog.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use blackbox::flights::broker::Kind;
use blackbox::flights::child::{ChildProcess, Streams, java_from, with_args};
use blackbox::flights::deadline::Deadline;
use blackbox::process::cache_dir;
use blackbox::scaled;

use super::{Fixture, random_count};

const PARTITIONS: i32 = 4;
/// Words produced to each partition per round.
const WORDS_PER_ROUND: usize = 1_000;
/// The size of the vocabulary.
const DISTINCT_WORDS: usize = 40;

/// Starts the word count application.
fn start_counter(
    fixture: &Fixture<'_>,
    run_number: usize,
    protocol: &str,
) -> anyhow::Result<ChildProcess> {
    let classes = cache_dir().join("clients/java");
    let state = fixture.dir.join(format!("state-{run_number}"));
    let command = java_from(&classes, "WordCounts")?;
    let args = [
        &fixture.address(),
        "counter",
        &state.display().to_string(),
        "words",
        "counts",
        protocol,
    ]
    .map(str::to_owned);
    ChildProcess::start(
        "counter",
        with_args(command, args),
        Streams::StdinPiped,
        fixture.dir,
    )
}

fn feed(fixture: &mut Fixture<'_>, all: &mut BTreeMap<String, u64>) -> anyhow::Result<()> {
    for partition in 0..PARTITIONS {
        let words: Vec<String> = (0..WORDS_PER_ROUND)
            .map(|_| format!("word-{}", fixture.rng.usize(..DISTINCT_WORDS)))
            .collect();
        for word in &words {
            *all.entry(word.clone()).or_default() += 1;
        }
        fixture.produce("words", partition, &words)?;
    }
    Ok(())
}

/// Runs the configured number of kills, and continues until `duration` has elapsed.
fn count(kind: Kind, [version, protocol]: [&str; 2], duration: Duration) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("streams-").tempdir()?;
    // Compaction runs every few rounds, on the smallest files possible.
    let mut fixture = Fixture::start_on(
        kind,
        dir.path(),
        &[
            ("transaction.version", version),
            ("group.initial.rebalance.delay.ms", "100"),
            ("group.streams.min.session.timeout.ms", "10000"),
            ("group.streams.session.timeout.ms", "10000"),
            ("group.streams.num.standby.replicas", "1"),
            ("log.cleaner.backoff.ms", "200"),
            ("log.cleaner.min.cleanable.ratio", "0"),
        ],
    )?;
    for topic in ["words", "counts"] {
        fixture.create(topic, PARTITIONS)?;
    }
    let mut expected = BTreeMap::new();
    let mut total = 0;
    let mut program = start_counter(&fixture, 0, protocol)?;
    // In a streams group, a second process keeps standbys. The two take turns to be killed.
    let second = (protocol == "streams").then(|| start_counter(&fixture, usize::MAX, protocol));
    let mut second = second.transpose()?;
    // A cluster's outages are in turn a kill, a pause and a rolling restart.
    let kills = fixture.kills.max(if kind == Kind::Cluster { 3 } else { 0 });
    let clock = Deadline::after(duration);
    for run_number in
        (1..).take_while(|run_number| *run_number <= kills || clock.elapsed() < duration)
    {
        feed(&mut fixture, &mut expected)?;
        let round = WORDS_PER_ROUND * usize::try_from(PARTITIONS)?;
        let kill_at = total + random_count(&mut fixture.rng, round / 2);
        fixture.await_committed("counts", kill_at, &program)?;
        fixture.restart_broker()?;
        let kill_at = kill_at + random_count(&mut fixture.rng, round / 2);
        fixture.await_committed("counts", kill_at, &program)?;
        program.kill()?;
        program = start_counter(&fixture, run_number, protocol)?;
        if let Some(second) = &mut second {
            std::mem::swap(&mut program, second);
        }
        total += round;
    }
    let found = fixture.await_committed("counts", total, &program)?;
    // Each word's counts must rise by exactly one. A lost or duplicated result, or state that does
    // not match the last commit, would skip or repeat a number.
    let mut seen: BTreeMap<String, u64> = BTreeMap::new();
    for line in &found {
        let (word, count) = line.split_once('\t').unwrap_or_default();
        let last = seen.entry(word.to_owned()).or_default();
        ensure!(
            count.parse() == Ok(*last + 1),
            "{word}: {count} behind {last}"
        );
        *last += 1;
    }
    ensure!(seen == expected, "{seen:?}, not {expected:?}");
    fixture.check_log()
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn streams_count_exactly_once() -> anyhow::Result<()> {
    count(Kind::from_env()?, ["2", "classic"], Duration::ZERO)
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn three_brokers_under_outages_with_version_1() -> anyhow::Result<()> {
    count(
        Kind::Cluster,
        ["1", "classic"],
        Duration::from_mins(scaled(1, 10)),
    )
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn three_brokers_under_outages_with_version_2() -> anyhow::Result<()> {
    count(
        Kind::Cluster,
        ["2", "classic"],
        Duration::from_mins(scaled(1, 10)),
    )
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn three_brokers_under_outages_with_the_streams_protocol() -> anyhow::Result<()> {
    count(
        Kind::Cluster,
        ["2", "streams"],
        Duration::from_mins(scaled(1, 10)),
    )
}
