//! The steady load for a long time, while clients, groups and topics come and go.

use std::time::Duration;

use anyhow::{Result, ensure};
use blackbox::loadgen::churn::{self, Kind};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::now;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::DeleteRecordsResponse;
use tokio::runtime::Runtime;

use super::load::{Load, Second, disk_per_live_byte, mean};
use crate::bench::MIB_BYTES;
use crate::bench::subject::Subject;

struct Gauge {
    name: &'static str,
    value: fn(&Second) -> f64,
    /// What it may grow for each GB that is kept. A merged file is over half full.
    per_gb: f64,
    /// Whether it rises and falls with the merging of files, which one minute does not average out.
    swings: bool,
}

const GAUGES: [Gauge; 5] = [
    Gauge {
        name: "disk use beyond the live bytes, MB",
        value: |it| (it.disk.bytes as f64 - it.live_bytes as f64) / 1e6,
        per_gb: 30.0,
        swings: true,
    },
    Gauge {
        name: "memory, MiB",
        value: |it| it.memory_bytes as f64 / MIB_BYTES,
        per_gb: 0.0,
        swings: true,
    },
    Gauge {
        name: "descriptors",
        value: |it| it.descriptors as f64,
        per_gb: 16.0,
        swings: false,
    },
    Gauge {
        name: "files",
        value: |it| it.disk.files as f64,
        per_gb: 16.0,
        swings: false,
    },
    Gauge {
        name: "disk use per live byte",
        value: disk_per_live_byte,
        per_gb: 0.0,
        swings: true,
    },
];

/// A partition's snapshots and a slot's files appear at their first use, which may be late in the
/// run. Their number is fixed, so they must not count as growth.
async fn create_lazy_files(address: &str) -> Result<()> {
    let offsets: Vec<_> = (0..16).map(|partition| (partition, 1)).collect();
    let mut client = RawClient::connect(address).await?;
    // A partition may not have its first record yet.
    let has_records = |response: &DeleteRecordsResponse| {
        let mut partitions = response.topics[0].partitions.iter();
        partitions.all(|it| it.error_code != ResponseError::OffsetOutOfRange.code())
    };
    let request = ops::trim_request("lasting", &offsets);
    let response = client.call_until(&request, 2, has_records).await;
    for partition in &response.topics[0].partitions {
        ops::check(partition.error_code, "DeleteRecords")?;
    }
    Kind::TransactionalId.churn(address, 0..200).await
}

/// Fails if a resource's mean in the last third exceeds that in the middle third by over a tenth,
/// or by over a quarter if it swings and the run is short.
#[test]
#[ignore = "stage resources: takes minutes"]
fn resources_level_off() -> Result<()> {
    let minutes = blackbox::env_number("SOAK_MINUTES", blackbox::scaled(3, 30))?;
    let mut load = Load::start(
        Subject::Fencepost,
        &std::env::temp_dir(),
        40,
        &churn::SETTINGS,
    )?;
    let (runtime, address) = (Runtime::new()?, load.broker.address());
    runtime.block_on(churn::prepare(&address))?;
    load.run(10)?;
    runtime.block_on(create_lazy_files(&address))?;
    // Until records expire.
    load.run(80)?;
    let (mut thirds, mut next) = (<[Vec<Second>; 3]>::default(), 0);
    for third in &mut thirds {
        let end = now() + Duration::from_secs(minutes * 20);
        while now() < end {
            third.extend(load.run(1)?);
            for kind in Kind::ALL {
                runtime.block_on(kind.churn(&address, next..next + 1))?;
            }
            next += 1;
        }
    }
    let peak = load.broker.process().rss_peak_bytes()? >> 20;
    load.drain()?;
    let means = |value| thirds.each_ref().map(|it| mean(it, value));
    let [gb_first, gb_before, gb] = means(|it| it.live_bytes as f64 / 1e9);
    blackbox::print_uncaptured(&format!("live GB: {gb_first:.2}, {gb_before:.2}, {gb:.2}"));
    let mut growing = Vec::new();
    for gauge in GAUGES {
        let name = gauge.name;
        let [first, middle, last] = means(gauge.value);
        let is_noisy = gauge.swings && minutes < 10;
        let factor = if is_noisy { 1.25 } else { 1.1 };
        blackbox::print_uncaptured(&format!("{name}: {first:.2}, {middle:.2}, {last:.2}"));
        if last > factor * middle + gauge.per_gb * (gb - gb_before) {
            growing.push(name);
        }
    }
    ensure!(
        growing.is_empty(),
        "still growing after {next} rounds: {growing:?}"
    );
    ensure!(peak < 256, "memory peaked at {peak} MiB");
    Ok(())
}
