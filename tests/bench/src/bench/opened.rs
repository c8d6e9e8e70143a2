//! `fencepost open` beside Apache Kafka, which has written the files.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::table::Table;
use super::{Args, MIB_BYTES};
use blackbox::console::Console;
use blackbox::gatewayproc;
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::{Process, output, read_line};
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::now;

const PARTITIONS: u32 = 16;
/// Each topic, its records of 1 KiB in a batch, and the divisor of its size.
const TOPICS: [(&str, u32, u32); 2] = [("large", 64, 1), ("small", 1, 16)];

/// Returns the number of records.
#[tokio::main(flavor = "current_thread")]
async fn fill(address: &str, topic: &str, per_batch: u32, mib: u32) -> Result<u32> {
    let mut client = RawClient::connect(address).await?;
    let configs = [("retention.ms", "-1")];
    ops::create_topic(&mut client, topic, PARTITIONS.cast_signed(), &configs).await?;
    let spec = BatchSpec {
        records: vec![Record::value(vec![7; 1 << 10]); per_batch as usize],
        ..BatchSpec::default()
    };
    let batch = spec.build();
    let batches = mib * 1024 / per_batch;
    for partition in (0..batches).map(|it| (it % PARTITIONS).cast_signed()) {
        let response = ops::produce(&mut client, topic, partition, batch.clone()).await?;
        ops::check(response.error_code, "Produce")?;
    }
    Ok(batches * per_batch)
}

/// In MB/s, with a client of librdkafka that has its defaults.
fn read(address: &str, topic: &str, records: u32) -> Result<f64> {
    let mut kcat = Command::new("kcat");
    let count = records.to_string();
    kcat.args([
        "-C", "-q", "-f", ".", "-b", address, "-t", topic, "-c", &count,
    ]);
    let began = now();
    ensure!(
        output(&mut kcat)?.len() == records as usize,
        "records are missing"
    );
    Ok(f64::from(records) * 1024.0 / 1e6 / (now() - began).as_secs_f64())
}

/// The seconds until it listens, on copies of the files of one partition.
fn start_on_many(binary: &Path, dir: &Path) -> Result<f64> {
    let mut command = Command::new(binary);
    command.args([
        "open",
        "--port=0",
        "--admin-listen=127.0.0.1:0",
        "--print-addresses",
    ]);
    command
        .arg(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let began = now();
    let mut process = Process::new(command.spawn()?);
    let stdout = process.child().stdout.as_mut().context("no output")?;
    read_line(stdout, Duration::from_mins(2))?;
    Ok((now() - began).as_secs_f64())
}

fn link_partitions(partition: &Path, dir: &Path, count: u32) -> Result<()> {
    for index in 0..count {
        let copy = dir.join(format!("many-{index}"));
        fs::create_dir(&copy)?;
        for file in fs::read_dir(partition)? {
            let file = file?;
            fs::hard_link(file.path(), copy.join(file.file_name()))?;
        }
    }
    Ok(())
}

pub(super) fn measure(args: &Args, mib: u32) -> Result<String> {
    let dir = args.data_dir()?;
    let binary = gatewayproc::build("release")?;
    let mut kafka = KafkaNode::start(&OracleOptions {
        parent_dir: Some(dir.clone()),
        ..OracleOptions::default()
    })?;
    let mut counts = Vec::new();
    for (topic, per_batch, divisor) in TOPICS {
        counts.push((
            topic,
            fill(&kafka.address(), topic, per_batch, mib / divisor)?,
        ));
    }
    kafka.stop()?;
    let mut table = Table::default();
    let many = tempfile::tempdir_in(&dir)?;
    let count = if args.quick { 100 } else { 10_000 };
    link_partitions(&kafka.data_dir().join("small-0"), many.path(), count)?;
    let label = format!("Start on {count} partitions, s");
    table.measure(&label, args.runs, || start_on_many(&binary, many.path()))?;

    let began = now();
    let mut opened = Console::open(&binary, &kafka.data_dir().to_string_lossy())?;
    table.add(
        "Check of all records, s",
        vec![(now() - began).as_secs_f64()],
    )?;
    let peak = |it: &mut Console| anyhow::Ok(vec![it.process.rss_peak_bytes()? as f64 / MIB_BYTES]);
    table.add("Peak memory after the check, MiB", peak(&mut opened)?)?;
    // Kafka changes the files when it starts, so it comes second.
    let mut rates = |name: &str, address: &str| {
        counts.iter().try_for_each(|&(topic, records)| {
            read(address, topic, records)?;
            let label = format!("{name}, {topic} batches, MB/s");
            table.measure(&label, args.runs, || read(address, topic, records))
        })
    };
    rates("`open`", &opened.kafka)?;
    let after_reads = peak(&mut opened)?;
    drop(opened);
    kafka.restart()?;
    rates("Kafka", &kafka.address())?;
    table.add("Peak memory after the reads, MiB", after_reads)?;
    table.finish(&dir)
}
