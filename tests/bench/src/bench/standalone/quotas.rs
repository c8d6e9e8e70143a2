//! Compares the rates of throttled Java and librdkafka clients with their quotas.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::oracle;
use blackbox::process::{Process, output};
use blackbox::raw::{RawClient, ops};
use blackbox::wallclock::{now, pause};

const RECORD_BYTES: u32 = 1_000;
/// Seconds of its quota that a client uses before it is measured: more than the burst.
const WARM_UP: u32 = 15;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The length of the measurement.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The quota of each client, in KB per second.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    quota: u32,
}

#[tokio::main(flavor = "current_thread")]
pub(super) async fn measure(Args { seconds, quota }: Args, binary: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = GatewayOptions {
        binary: Some(binary.to_owned()),
        ..GatewayOptions::default()
    };
    let path = |name: &str| dir.path().join(name);
    let broker = Gateway::start(&path("data"), &options)?;
    let (address, class_path) = (broker.address(), oracle::class_path()?);
    let java = |class: &str, args: &str| {
        let mut command = oracle::tool(&class_path, class);
        command
            .args(["--bootstrap-server", &address])
            .args(args.split(' '));
        command
    };
    let kcat = |args: &str| {
        let mut command = Command::new("kcat");
        command
            .args(["-b", &address])
            .args(args.split(' '))
            .current_dir(&dir);
        command
    };
    let admin = &mut RawClient::connect(&address).await?;
    for topic in ["input", "java", "librdkafka"] {
        ops::create_topic(admin, topic, 1, &[]).await?;
    }
    // The surplus lets the first client run until the last has warmed up.
    let records = quota * (WARM_UP + seconds + 90);
    let line = "x".repeat(RECORD_BYTES as usize) + "\n";
    fs::write(path("input"), line.repeat(records as usize))?;
    output(&mut kcat("-P -t input -X batch.size=65536 -l input"))?;
    let rate = quota * RECORD_BYTES;
    let rates = format!("producer_byte_rate={rate},consumer_byte_rate={rate}");
    let alter = format!("--alter --client-defaults --add-config {rates}");
    output(&mut java("org.apache.kafka.tools.ConfigCommand", &alter))?;

    let load = format!("--num-records {records} --record-size {RECORD_BYTES} --throughput -1");
    let clients = [
        (
            "Java producer",
            java(
                "org.apache.kafka.tools.ProducerPerformance",
                &format!("--topic java {load}"),
            ),
        ),
        ("librdkafka producer", kcat("-P -t librdkafka -l input")),
        (
            "Java consumer",
            java(
                "org.apache.kafka.tools.consumer.ConsoleConsumer",
                "--topic input --partition 0 --offset 0",
            ),
        ),
        ("librdkafka consumer", kcat("-C -t input -o beginning")),
    ];
    let mut running = Vec::new();
    for (name, mut command) in clients {
        command
            .stdin(Stdio::null())
            .stdout(File::create(path(name))?);
        running.push((name, Process::new(command.spawn()?)));
    }
    // The records that each producer has stored, and that each consumer has printed.
    let mut progress = async || {
        let mut counts = Vec::new();
        for topic in ["java", "librdkafka"] {
            counts.push(u32::try_from(
                ops::list_offsets(admin, topic, 1, ops::LATEST).await?[0],
            )?);
        }
        for (name, _) in &running[2..] {
            counts.push(u32::try_from(
                path(name).metadata()?.len() / line.len() as u64,
            )?);
        }
        anyhow::Ok(counts)
    };
    let launched = now();
    while progress().await?.iter().any(|it| *it < quota * WARM_UP) {
        ensure!(
            launched.elapsed().as_secs() < 90,
            "a client failed to warm up"
        );
        pause(Duration::from_millis(500));
    }
    let (before, began) = (progress().await?, now());
    pause(Duration::from_secs(seconds.into()));
    let (after, elapsed) = (progress().await?, began.elapsed().as_secs_f64());
    println!("| Client | KB/s | Share of the quota |\n|---|---|---|");
    for (index, (name, _)) in running.iter().enumerate() {
        let rate = f64::from(after[index] - before[index]) / elapsed;
        println!("| {name} | {rate:.0} | {:.2} |", rate / f64::from(quota));
    }
    Ok(())
}
