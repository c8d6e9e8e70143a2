//! Runs the client libraries' own test suites against a broker, each with the settings it needs.
//!
//! `tests/blackbox/src/suites` lists which tests must pass, and which are skipped and why.

use blackbox::suites::{
    Suite, franz_go, kafka_python, kafka_tests, kafka_tools, librdkafka, platformatic, quixstreams,
    rust_rdkafka,
};

#[expect(clippy::print_stdout, reason = "for the test log")]
fn check(suite: Suite) -> anyhow::Result<()> {
    let outcome = suite.check()?;
    let (client, passed) = (suite.client, outcome.passed.len());
    println!("{client} {}: {passed} passed", suite.version);
    Ok(())
}

#[test]
#[ignore = "stage kafka-tests: needs a JVM"]
fn kafka_tests() -> anyhow::Result<()> {
    kafka_tests::check(&std::env::var("ONLY_KAFKA_TESTS").unwrap_or_default())
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn kafka_tools() -> anyhow::Result<()> {
    check(kafka_tools::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn platformatic() -> anyhow::Result<()> {
    check(platformatic::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn librdkafka() -> anyhow::Result<()> {
    check(librdkafka::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn librdkafka_with_the_consumer_protocol() -> anyhow::Result<()> {
    check(librdkafka::CONSUMER_SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn rust_rdkafka() -> anyhow::Result<()> {
    check(rust_rdkafka::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn franz_go() -> anyhow::Result<()> {
    check(franz_go::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn kafka_python() -> anyhow::Result<()> {
    check(kafka_python::SUITE)
}

#[test]
#[ignore = "stage suites: needs real clients"]
fn quixstreams() -> anyhow::Result<()> {
    check(quixstreams::SUITE)
}

#[test]
#[ignore = "stage share: needs real clients"]
fn librdkafka_with_share_groups() -> anyhow::Result<()> {
    check(librdkafka::SHARE_SUITE)
}

#[test]
#[ignore = "stage share: needs real clients"]
fn franz_go_with_share_groups() -> anyhow::Result<()> {
    check(franz_go::SHARE_SUITE)
}
