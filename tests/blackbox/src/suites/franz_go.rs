//! franz-go's TestGroupETL: a chain of groups that consume, produce and commit while members come
//! and go, with every balancer that it offers. Also its tests of share groups.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;

use super::run::{Harness, ProgramOutput, in_parallel, installed};
use super::{Outcome, Suite};
use crate::env_number;

const LIMIT: Duration = Duration::from_mins(15);

/// The suite.
pub const SUITE: Suite = Suite {
    id: "franz-go",
    client: "franz-go",
    version: "1.22.3",
    description: "TestGroupETL in package kgo",
    settings: &["group.initial.rebalance.delay.ms=0"],
    note: "The nine groups of the `848` tests must use the consumer protocol alone",
    tests: || {
        vec![
            "TestGroupETL",
            "TestGroupETL/range",
            "TestGroupETL/range/848",
            "TestGroupETL/sticky/848",
            "TestGroupETL/sticky/848/static",
            "TestGroupETL/cooperative-sticky",
            "TestGroupETL/cooperative-sticky/static",
        ]
    },
    skipped: &[],
    run,
};

/// The tests of share groups.
pub const SHARE_SUITE: Suite = Suite {
    id: "franz-go-share",
    client: "franz-go with share groups",
    description: "TestShareGroup* in package kgo",
    note: "`TestShareGroupETL` runs 50 times with `--long` (`SHARE_ETL_RUNS`), because its load\n\
           has exposed a rare deadlock in Apache Kafka",
    tests: || SHARE_TESTS.into(),
    run: run_share,
    ..SUITE
};

const SHARE_ETL: &str = "TestShareGroupETL";
const SHARE_TESTS: [&str; 4] = [
    SHARE_ETL,
    "TestShareGroup",
    "TestShareGroupAckOnClose",
    "TestShareGroupOffsetsAdmin",
];
/// Concurrent share tests. Each has its own gateway, and mostly waits for heartbeats.
const SHARE_PARALLELISM: usize = 5;

fn run_share() -> anyhow::Result<Outcome> {
    let repeats = (1..env_number("SHARE_ETL_RUNS", crate::scaled(3, 50))?).map(|_| SHARE_ETL);
    let tests: Vec<&str> = SHARE_TESTS.into_iter().chain(repeats).collect();
    in_parallel(SHARE_PARALLELISM, &tests, |&test| {
        let harness = Harness::start(test, SHARE_SUITE.settings)?;
        let ended = execute(&harness, test)?;
        let mut outcome = read(&ended.out);
        if !ended.is_success() {
            outcome.failed.insert(test.to_owned(), ended.tail());
        }
        harness.end(outcome)
    })
}

fn execute(harness: &Harness, test: &str) -> anyhow::Result<ProgramOutput> {
    let mut command = Command::new(installed("clients/bin/kgo.test", "go")?);
    command.args([
        "-test.run",
        &format!("^{test}$"),
        "-test.v",
        "-test.count=1",
    ]);
    command.env("KGO_SEEDS", harness.gateway.address());
    command.env("KGO_TEST_RF", "1").env("KGO_LOG_LEVEL", "none");
    command.env("KGO_TEST_RECORDS", "20000");
    command.env("KGO_TEST_MAX_TOPIC_PARTS", "7");
    harness.execute("kgo", command, LIMIT)
}

fn run() -> anyhow::Result<Outcome> {
    let harness = Harness::start(SUITE.id, SUITE.settings)?;
    let ended = execute(&harness, "TestGroupETL")?;
    let mut outcome = read(&ended.out);
    if ended.is_success() {
        let groups = consumer_groups(&harness.gateway.log()?);
        ensure!(
            groups == 9,
            "{groups} groups used the consumer protocol alone"
        );
        // Fewer skipped variants than are listed would mean that one no longer exists.
        ensure!(
            outcome.skipped.len() == SUITE.skipped.len(),
            "{} variants were skipped, but {} are listed as skipped",
            outcome.skipped.len(),
            SUITE.skipped.len()
        );
    } else {
        outcome
            .failed
            .insert("TestGroupETL".to_owned(), ended.tail());
    }
    harness.end(outcome)
}

/// How many groups had only members with the consumer protocol. franz-go falls back to the classic
/// one silently, and its variants cannot be run one by one, so this reads the broker's log.
fn consumer_groups(log: &str) -> usize {
    let with_reason = |reason: &str| -> BTreeSet<String> {
        let lines = log
            .lines()
            .filter_map(|it| serde_json::from_str::<Value>(it).ok());
        let lines = lines.filter(|it| {
            it["reason"]
                .as_str()
                .is_some_and(|it| it.starts_with(reason))
        });
        lines.map(|it| it["group"].to_string()).collect()
    };
    (&with_reason("a member joined") - &with_reason("a new member joined")).len()
}

/// Parses the output of `go test -v`: lines such as `--- PASS: NAME (1.00s)`.
fn read(text: &str) -> Outcome {
    let mut outcome = Outcome::default();
    for line in text.lines() {
        let Some((verdict, rest)) = line
            .trim_start()
            .strip_prefix("--- ")
            .and_then(|line| line.split_once(": "))
        else {
            continue;
        };
        let name = rest.split(" (").next().unwrap_or(rest).to_owned();
        match verdict {
            "PASS" => {
                outcome.passed.insert(name);
            }
            "SKIP" => {
                outcome.skipped.insert(name);
            }
            _ => {
                outcome.failed.insert(name, String::new());
            }
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: impl IntoIterator<Item = String>) -> Vec<String> {
        names.into_iter().collect()
    }

    #[test]
    fn go_test_output_is_parsed() {
        let text = "\
            === RUN   TestA\n--- FAIL: TestA (28.03s)\n\
            \x20   --- PASS: TestA/b/c (1.00s)\n\x20   --- SKIP: TestA/d (0.00s)\nFAIL\n";
        let outcome = read(text);
        assert_eq!(names(outcome.passed), ["TestA/b/c"]);
        assert_eq!(names(outcome.skipped), ["TestA/d"]);
        assert_eq!(names(outcome.failed.into_keys()), ["TestA"]);
    }
}
