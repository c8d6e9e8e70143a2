//! quixstreams with processing guarantee exactly-once: a stateful program of ours
//! (`tests/clients/python/quix.py`) counts and sums integers by key, and is killed with -9 twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;

use super::run::{Harness, in_parallel, installed};
use super::{Outcome, Suite};
use crate::flights::child::{ChildProcess, Streams};
use crate::flights::deadline::{Deadline, pause};
use crate::process::repository;
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::{RawClient, group, ops};

/// Integers that go in.
const COUNT: usize = 20_000;
const KEYS: usize = 20;
const PARTITIONS: usize = 2;
const KILLS: usize = 2;
/// Records of one batch.
const CHUNK: usize = 500;
const LIMIT: Duration = Duration::from_mins(12);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Records that the program writes before a kill: more than the markers that its startup causes.
const RECORDS_BEFORE_KILL: i64 = 100;

/// The suite.
pub const SUITE: Suite = Suite {
    id: "quixstreams",
    client: "quixstreams",
    version: "3.28.1",
    description: "stateful exactly-once aggregation of 20,000 records, killed twice",
    settings: &["group.initial.rebalance.delay.ms=0", "log.retention.ms=-1"],
    note: "With a random transactional ID, the last restart waits for open transactions to time\n\
           out. Before that, quixstreams may fail with `InvalidStoreChangelogOffset`",
    tests: || VARIANTS.to_vec(),
    skipped: &[],
    run: || in_parallel(VARIANTS.len(), &VARIANTS, |variant| run(variant)),
};

/// How the transactional id is chosen.
const VARIANTS: [&str; 2] = ["random transactional.id", "fixed transactional.id"];

fn run(variant: &str) -> anyhow::Result<Outcome> {
    let harness = Harness::start(variant, SUITE.settings)?;
    let mut outcome = Outcome::default();
    match scenario(&harness, variant) {
        Ok(()) => {
            outcome.passed.insert(variant.to_owned());
        }
        Err(error) => {
            outcome
                .failed
                .insert(variant.to_owned(), format!("{error:#}"));
        }
    }
    harness.end(outcome)
}

fn key(number: usize) -> String {
    format!("k{}", number % KEYS)
}

fn scenario(harness: &Harness, variant: &str) -> anyhow::Result<()> {
    let address = harness.gateway.address();
    feed(&address)?;
    let deadline = Deadline::after(LIMIT);
    for attempt in 0..=KILLS {
        let last = attempt == KILLS;
        // quixstreams rejects a state store that is ahead of its changelog's last stable offset.
        // The second life can commit past the first one's transaction, which it did not fence.
        while last && variant.starts_with("random") && has_open_transaction(&address)? {
            deadline.check("the timeout of the killed programs' transactions")?;
            pause(POLL_INTERVAL);
        }
        let before = written(&address)?;
        let mut program = start(harness.dir(), &address, variant, attempt)?;
        // The killed program's open transaction holds back the last stable offset for ten seconds,
        // so progress is measured by the high watermark.
        loop {
            let done = if last {
                // kcat does not reach the end of a topic while the program writes to it.
                consumed(&address)? >= i64::try_from(COUNT)?
                    && output(&address, "read_committed")?.len() >= COUNT
            } else {
                written(&address)? >= before + RECORDS_BEFORE_KILL
            };
            if done {
                break;
            }
            ensure!(
                program.try_wait()?.is_none(),
                "it ended:\n{}",
                program.tail()
            );
            deadline
                .check(&format!("the goal of life {attempt}"))
                .with_context(|| program.tail())?;
            pause(POLL_INTERVAL);
        }
        program.kill()?;
        let values: BTreeSet<usize> = output(&address, "read_uncommitted")?
            .iter()
            .map(|(_, tally)| tally.value)
            .collect();
        let left = COUNT - values.len();
        ensure!(last || left > 0, "kill {attempt} interrupted nothing");
    }
    verify(&output(&address, "read_committed")?)
}

fn start(dir: &Path, address: &str, variant: &str, attempt: usize) -> anyhow::Result<ChildProcess> {
    let python = installed("clients/suites-python/venv/bin/python", "suites-python")?;
    let mut command = Command::new(python);
    command.arg(repository().join("tests/clients/python/quix.py"));
    command.args([address, "in", "out"]).arg(dir.join("state"));
    if variant.starts_with("fixed") {
        command.arg("quix-0");
    }
    let name = format!("quix-{attempt}");
    let out = dir.join(format!("{name}.out"));
    ChildProcess::start(&name, command, Streams::StdoutToFile(out), dir)
}

fn with_client<T>(
    address: &str,
    requests: impl AsyncFnOnce(&mut RawClient) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async { requests(&mut RawClient::connect(address).await?).await })
}

/// Makes the topics and writes the integers, each key to one partition.
fn feed(address: &str) -> anyhow::Result<()> {
    with_client(address, async |client| {
        // The program creates its compacted changelog topic itself.
        for topic in ["in", "out"] {
            let partitions = i32::try_from(PARTITIONS)?;
            ops::create_topic(client, topic, partitions, &[]).await?;
        }
        for partition in 0..PARTITIONS {
            let numbers: Vec<usize> = (0..COUNT).filter(|n| n % PARTITIONS == partition).collect();
            for chunk in numbers.chunks(CHUNK) {
                let record = |number: &usize| Record {
                    key: Some(Bytes::from(key(*number))),
                    value: Some(Bytes::from(number.to_string())),
                };
                let spec = BatchSpec {
                    records: chunk.iter().map(record).collect(),
                    ..BatchSpec::default()
                };
                let index = i32::try_from(partition)?;
                let response = ops::produce(client, "in", index, spec.build()).await?;
                ops::check(response.error_code, "Produce")?;
            }
        }
        Ok(())
    })
}

/// End of the output, over all partitions.
fn written(address: &str) -> anyhow::Result<i64> {
    with_client(address, async |client| {
        let partitions = i32::try_from(PARTITIONS)?;
        let ends = ops::list_offsets(client, "out", partitions, ops::LATEST).await?;
        Ok(ends.iter().sum())
    })
}

fn has_open_transaction(address: &str) -> anyhow::Result<bool> {
    let stable = with_client(address, async |client| {
        ops::stable_offsets(client, "out", i32::try_from(PARTITIONS)?).await
    })?;
    Ok(stable.iter().sum::<i64>() < written(address)?)
}

/// The sum of the program's committed offsets.
fn consumed(address: &str) -> anyhow::Result<i64> {
    with_client(address, async |client| {
        let offsets = group::committed(client, "quix", "in", i32::try_from(PARTITIONS)?).await?;
        Ok(offsets.iter().sum())
    })
}

/// Keys and values of the output that a consumer of this isolation gets.
fn output(address: &str, isolation: &str) -> anyhow::Result<Vec<(String, Tally)>> {
    let mut command = Command::new("timeout");
    command.args(["60", "kcat", "-C", "-e", "-q", "-o", "beginning"]);
    command.args(["-b", address, "-t", "out", "-f", "%k\t%s\n"]);
    command.args(["-X", &format!("isolation.level={isolation}")]);
    let output = command.output().context("kcat")?;
    ensure!(
        output.status.success(),
        "kcat: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    let line = |line: &str| -> anyhow::Result<(String, Tally)> {
        let (key, value) = line.split_once('\t').context("no key")?;
        Ok((key.to_owned(), serde_json::from_str(value)?))
    };
    text.lines().map(line).collect()
}

/// A value of the output.
#[derive(Debug, serde::Deserialize)]
struct Tally {
    value: usize,
    count: usize,
    sum: usize,
}

/// Checks that every integer appears once, and that each key's count and sum are correct.
fn verify(output: &[(String, Tally)]) -> anyhow::Result<()> {
    let mut seen: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    let mut values = Vec::new();
    for (name, tally) in output {
        ensure!(*name == key(tally.value), "{name}: {tally:?}");
        let (count, sum) = seen.entry(name).or_default();
        *count += 1;
        *sum += tally.value;
        ensure!(
            (tally.count, tally.sum) == (*count, *sum),
            "{name}: {tally:?}, where count {count} and sum {sum} are due"
        );
        values.push(tally.value);
    }
    values.sort_unstable();
    let expected: Vec<usize> = (0..COUNT).collect();
    ensure!(
        values == expected,
        "{} values came out; first difference {:?}",
        values.len(),
        values.iter().zip(&expected).find(|(a, b)| a != b)
    );
    Ok(())
}
