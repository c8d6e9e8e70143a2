//! Apache Kafka's integration tests of its tools, on the brokers that the classes in
//! `tests/clients/kafka-tests` start. Every test must pass, unless `known.rs` lists it.

mod known;

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use self::known::{FAILING, LEFT_OUT, TOTAL, VERSION};
use super::Outcome;
use super::run::{execute, in_parallel, installed};
use crate::gatewayproc::binary;
use crate::process::cache_dir;

/// The tests mostly wait. One JVM cannot run several, because they capture standard output.
const JVMS: usize = 4;
const LIMIT: Duration = Duration::from_mins(45);

/// Tests that do not pass for one reason.
struct Cause {
    reason: &'static str,
    /// Classes, each with its methods separated by spaces.
    tests: &'static [(&'static str, &'static str)],
}

/// The `Class.method` of each listed test.
fn names(causes: &[Cause]) -> Vec<String> {
    let classes = causes.iter().flat_map(|cause| cause.tests);
    classes
        .flat_map(|(class, methods)| methods.split(' ').map(move |it| format!("{class}.{it}")))
        .collect()
}

/// Runs the tests whose name contains a part of the comma-separated `filter`. Without a
/// filter, the short form runs every fourth test of each class.
///
/// # Errors
/// If an unlisted test fails, a listed one passes, or one has no result.
pub fn check(filter: &str) -> Result<()> {
    let dir = tempfile::Builder::new()
        .prefix("kafka-tests-")
        .tempdir()?
        .keep();
    let listing = launch(&dir, "list", &[])?;
    let mut tests: Vec<&str> = listing
        .lines()
        .filter_map(|it| it.strip_prefix("TEST "))
        .collect();
    ensure!(
        tests.len() == TOTAL,
        "found {} tests, not {TOTAL}",
        tests.len()
    );
    let (failing, left_out) = (names(FAILING), names(LEFT_OUT));
    for name in failing.iter().chain(&left_out) {
        ensure!(tests.contains(&name.as_str()), "{name} does not exist");
    }
    tests.retain(|name| left_out.iter().all(|it| it != name));
    tests.retain(|name| filter.split(',').any(|part| name.contains(part)));
    ensure!(!tests.is_empty(), "no test that may run matches {filter:?}");
    if filter.is_empty() {
        tests = sample(&tests, crate::scaled(4, 1));
    }

    let jvms: Vec<usize> = (0..JVMS.min(tests.len())).collect();
    let outcome = in_parallel(JVMS, &jvms, |jvm| {
        let share: Vec<&str> = tests[*jvm..].iter().step_by(JVMS).copied().collect();
        Ok(parse(&launch(&dir, &format!("jvm-{jvm}"), &share)?))
    })?;
    let wrong = mismatches(&tests, &failing, &outcome).join("\n");
    ensure!(wrong.is_empty(), "{wrong}\nfiles in {}", dir.display());
    let (passed, failed) = (outcome.passed.len(), outcome.failed.len());
    crate::print_uncaptured(&format!(
        "Kafka's tests: {passed} pass, {failed} fail as listed"
    ));
    Ok(std::fs::remove_dir_all(dir)?)
}

/// Every `step`th test of each class. Reports the others as skipped.
fn sample<'a>(tests: &[&'a str], step: usize) -> Vec<&'a str> {
    let mut seen = HashMap::<_, usize>::new();
    let mut chosen = Vec::new();
    for name in tests {
        let count = seen.entry(name.split('.').next()).or_default();
        if count.is_multiple_of(step) {
            chosen.push(*name);
        } else {
            crate::skip_case(name);
        }
        *count += 1;
    }
    chosen
}

/// Runs `KafkaTests` and returns its output.
fn launch(dir: &Path, name: &str, tests: &[&str]) -> Result<String> {
    let home = "clients/kafka-tests";
    let class_path = [
        cache_dir().join(home).join("classes"),
        // Several jars have a logging configuration, and the tests expect that of their own.
        installed(
            &format!("{home}/libs/kafka-tools-{VERSION}-test.jar"),
            "kafka-tests",
        )?,
        cache_dir().join(home).join("libs/*"),
    ];
    let mut java = Command::new("java");
    java.current_dir(dir)
        .args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"])
        .arg(format!("-Djava.io.tmpdir={}", dir.display()))
        .arg(format!(
            "-Dfencepost.binary={}",
            binary()?.canonicalize()?.display()
        ))
        .arg("-cp")
        .arg(std::env::join_paths(class_path)?)
        .arg("KafkaTests")
        .args(tests);
    let ended = execute(dir, name, java, LIMIT)?;
    ensure!(
        ended.is_success(),
        "{}\nfiles in {}",
        ended.tail(),
        dir.display()
    );
    Ok(ended.out)
}

fn parse(output: &str) -> Outcome {
    let passed = output.lines().filter_map(|it| it.strip_prefix("PASS "));
    let failed = output
        .lines()
        .filter_map(|it| it.strip_prefix("FAIL ")?.split_once(' '));
    Outcome {
        passed: passed.map(str::to_owned).collect(),
        failed: failed
            .map(|(name, why)| (name.into(), why.into()))
            .collect(),
        ..Outcome::default()
    }
}

fn mismatches(tests: &[&str], failing: &[String], outcome: &Outcome) -> Vec<String> {
    let mismatch = |name: &str| {
        let is_listed = failing.iter().any(|it| it == name);
        match outcome.failed.get(name) {
            Some(why) => (!is_listed).then(|| format!("{name} failed: {why}")),
            None if !outcome.passed.contains(name) => Some(format!("{name} did not run")),
            None => is_listed.then(|| format!("{name} passed, but is listed as failing")),
        }
    };
    tests.iter().copied().filter_map(mismatch).collect()
}

/// The section of `docs/compatibility.md`.
pub(super) fn section() -> String {
    let (failing, left_out) = (names(FAILING).len(), names(LEFT_OUT).len());
    format!(
        "## Apache Kafka's integration tests\n\n\
         `scripts/test.sh full --long kafka-tests` runs the cluster tests of `kafka-tools` \
         {VERSION}, unmodified, on\nFencepost brokers. Of {TOTAL} tests, {} pass, {failing} fail \
         and {left_out} are left out. The stage fails if any\nother test fails, or if a test that \
         is listed as failing passes.\n\n\
         ### Tests that fail\n\n{}\n\n### Tests that are left out\n\n{}",
        TOTAL - failing - left_out,
        table(FAILING),
        table(LEFT_OUT)
    )
}

fn table(causes: &[Cause]) -> String {
    let mut rows = vec!["| Cause | Count | Tests |\n|---|---|---|".to_owned()];
    for cause in causes {
        let count = names(std::slice::from_ref(cause)).len();
        let classes: Vec<String> = (cause.tests.iter())
            .map(|(class, methods)| format!("`{class}`: {}", methods.replace(' ', ", ")))
            .collect();
        rows.push(format!(
            "| {} | {count} | {} |",
            cause.reason,
            classes.join("<br>")
        ));
    }
    rows.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_in_either_direction_is_a_mismatch() {
        let outcome = parse("PASS a\nFAIL b known\nlog line\nPASS c\nFAIL d new cause\nSKIP e\n");
        let failing = ["b", "c"].map(str::to_owned);
        let expected = [
            "c passed, but is listed as failing",
            "d failed: new cause",
            "e did not run",
        ];
        assert_eq!(
            mismatches(&["a", "b", "c", "d", "e"], &failing, &outcome),
            expected
        );
    }
}
