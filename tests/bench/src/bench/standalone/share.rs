//! Compares Java share consumers on Fencepost and on Apache Kafka, with and without fsync.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;
use clap::ValueEnum;

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::oracle::{KafkaNode, OracleOptions, class_path};
use blackbox::process::{cache_dir, output, repository};

/// Frequent heartbeats shorten the wait for assignments, which is not measured.
const SETTINGS: [(&str, &str); 2] = [
    ("group.share.min.heartbeat.interval.ms", "1000"),
    ("group.share.heartbeat.interval.ms", "1000"),
];
/// Kafka's defaults. With the oracle's two I/O threads, only two fsyncs could overlap.
const KAFKA_THREADS: [(&str, &str); 2] = [("num.network.threads", "3"), ("num.io.threads", "8")];

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The length of each of the five rounds. The warm-up takes 15 times as long.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// What happens to every hundredth record.
    #[arg(long, default_value = "accepted")]
    hundredth: Outcome,
    #[arg(default_values = ["fencepost", "kafka", "kafka-fsync"])]
    brokers: Vec<Broker>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Broker {
    Fencepost,
    Kafka,
    KafkaFsync,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Outcome {
    Accepted,
    Rejected,
    /// Rejected, and copied to a dead-letter topic.
    DeadLetter,
}

pub(super) fn measure(args: &Args, binary: &Path) -> Result<()> {
    output(Command::new(repository().join("scripts/setup-clients.sh")).arg("java"))?;
    println!("| Broker | Groups | Median records/s | Range | Records checked |");
    println!("|---|---|---|---|---|");
    for &broker in &args.brokers {
        // The system's temporary directory may be a tmpfs, where an fsync costs nothing.
        let dir = tempfile::tempdir_in(cache_dir())?;
        if broker == Broker::Fencepost {
            let options = GatewayOptions {
                overrides: SETTINGS.map(|(key, value)| format!("{key}={value}")).into(),
                binary: Some(binary.to_owned()),
                ..GatewayOptions::default()
            };
            let gateway = Gateway::start(&dir.path().join("data"), &options)?;
            consume(broker, &gateway.address(), args)?;
        } else {
            let properties = SETTINGS.iter().chain(&KAFKA_THREADS);
            let kafka = KafkaNode::start(&OracleOptions {
                properties: properties.map(|it| (it.0.into(), it.1.into())).collect(),
                heap_mib: 2048,
                flush_every_append: broker == Broker::KafkaFsync,
                parent_dir: Some(dir.path().to_owned()),
                ..OracleOptions::default()
            })?;
            consume(broker, &kafka.address(), args)?;
        }
    }
    Ok(())
}

fn consume(broker: Broker, address: &str, args: &Args) -> Result<()> {
    let classes = cache_dir().join("clients/java");
    let logging = repository().join("tests/clients/java/log4j2.properties");
    let mut java = Command::new("java");
    java.args(["-Xms2g", "-Xmx2g", "-XX:+UseParallelGC", "-cp"])
        .arg(format!("{}:{}", classes.display(), class_path()?))
        .arg(format!("-Dlog4j2.configurationFile={}", logging.display()))
        .args(["ShareBench", address, &args.seconds.to_string()])
        .arg((broker == Broker::KafkaFsync).to_string())
        .arg(format!("{:?}", args.hundredth));
    for cells in output(java.stderr(Stdio::inherit()))?.lines() {
        println!("| {broker:?} | {cells} |");
    }
    Ok(())
}
