//! Transactions from the Java client and from the load generator.

use std::time::Duration;

use anyhow::Result;

use super::client::loadgen_after;
use super::driver::{Driver, RunConfig, Workload};
use super::loads::{BenchBroker, PARTITIONS, RunTime, Sample};

/// The topic whose offsets are committed, and its partitions.
pub(super) const INPUT: (&str, i32) = ("input", 64);

/// The names and default duration of a broker's `number`th case.
pub(super) fn run_config(bootstrap: &str, number: u32) -> RunConfig {
    RunConfig {
        bootstrap: bootstrap.to_owned(),
        name: format!("bench-{number}"),
        topic: format!("transactions-{number}"),
        input: INPUT.0.to_owned(),
        warmup: Duration::from_secs(1),
        time: Duration::from_secs(3),
    }
}

/// Runs Java producers on `topic`, and checks their records, markers and offsets.
pub(super) fn java(
    one: &mut BenchBroker,
    driver: &mut Driver,
    topic: &str,
    workload: &Workload,
    span: RunTime,
) -> Result<Sample> {
    let config = RunConfig {
        topic: topic.to_owned(),
        warmup: span.warm_up,
        time: span.time,
        // Applications keep their transactional IDs, so runs of one shape share theirs.
        ..run_config(&one.broker.address(), workload.producers)
    };
    driver.prepare(workload, &config)?;
    let before = one.broker.usage()?;
    let outcome = driver.run(&config)?;
    let cost = one.broker.usage()?.per(&before, outcome.all as f64);
    let all = outcome.all + u64::from(workload.producers);
    let each = u64::from(workload.records + workload.touched);
    one.client.expect_decided(topic, PARTITIONS, all * each)?;
    if workload.offsets {
        let groups = (0..workload.producers).map(|number| format!("{}-{number}", config.name));
        let groups: Vec<String> = groups.collect();
        one.client.expect_committed(&groups, INPUT, all)?;
    }
    Ok(Sample {
        rate: outcome.counted as f64 / span.time.as_secs_f64(),
        p99_ms: Some(outcome.p99_ms),
        cost,
    })
}

/// Runs one-record transactions from the load generator, with a connection for each ID.
pub(super) fn generated(
    one: &mut BenchBroker,
    topic: &str,
    ids: u32,
    span: RunTime,
) -> Result<Sample> {
    let command = format!(
        "transact --topic {topic} --partitions {PARTITIONS} --ids {ids} --id-prefix bench-{ids} \
         --connections {ids} --record-bytes 100 {span}"
    );
    let address = one.broker.address();
    let (before, report) = loadgen_after(&address, &command, || one.broker.usage())?;
    let cost = one.broker.usage()?.per(&before, report.all_records as f64);
    // Each has a record and a marker.
    let offsets = 2 * report.all_records;
    one.client.expect_decided(topic, PARTITIONS, offsets)?;
    Ok(Sample {
        rate: report.requests_per_second(),
        p99_ms: Some(report.latency_ms.p99),
        cost,
    })
}
