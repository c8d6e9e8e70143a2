//! The commands of `bench` that need no product crate. They measure the binary in `FENCEPOST_BIN`,
//! or else a release build. `TMPDIR` chooses the disk.

#![allow(clippy::cast_precision_loss, reason = "reported to few digits")]

mod inspector;
mod proxy;
mod quotas;
pub(super) mod report;
mod share;
mod state;
mod tables;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;

use blackbox::gatewayproc;
use blackbox::oracle::{KafkaNode, OracleOptions};

#[derive(Debug, Parser)]
#[allow(private_interfaces, reason = "only clap creates it")]
pub(crate) enum Benchmark {
    /// Measures `fencepost console` on Apache Kafka.
    Inspector(inspector::Args),
    /// Measures `fencepost proxy` beside a plain TCP relay.
    Proxy(proxy::Args),
    /// Compares the rates of throttled clients with their quotas.
    Quotas(quotas::Args),
    /// Measures share consumers beside Apache Kafka.
    Share(share::Args),
    /// Measures brokers that keep their state in PostgreSQL.
    #[command(subcommand)]
    State(state::Part),
    /// Measures `fencepost table` beside Debezium and COPY. Without a command, it runs all parts.
    Tables(tables::Args),
}

impl Benchmark {
    /// Measures and prints.
    pub(crate) fn run(self) -> Result<()> {
        let given = std::env::var_os("FENCEPOST_BIN").map(PathBuf::from);
        let binary = &given.map_or_else(|| gatewayproc::build("release"), Ok)?;
        match self {
            Self::Inspector(args) => inspector::measure(args, binary),
            Self::Proxy(args) => proxy::measure(&args, binary),
            Self::Quotas(args) => quotas::measure(args, binary),
            Self::Share(args) => share::measure(&args, binary),
            Self::State(part) => state::measure(part, binary),
            Self::Tables(args) => tables::measure(&args, binary),
        }
    }
}

/// The listener at `target` advertises the relay, so its clients stay on the relay.
fn kafka_behind(
    relay: &str,
    target: &str,
    more: &[(&str, &str)],
    heap_mib: u32,
) -> Result<KafkaNode> {
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAY:PLAINTEXT";
    let properties = [
        ("listeners", &*format!("{{listeners}},RELAY://{target}")),
        (
            "advertised.listeners",
            &format!("{{listeners}},RELAY://{relay}"),
        ),
        ("listener.security.protocol.map", protocols),
        // These bound the disk space that the load takes.
        ("log.retention.bytes", "67108864"),
        ("log.segment.bytes", "67108864"),
        ("log.segment.delete.delay.ms", "0"),
    ];
    KafkaNode::start(&OracleOptions {
        properties: properties
            .iter()
            .chain(more)
            .map(|it| (it.0.into(), it.1.into()))
            .collect(),
        heap_mib,
        ..OracleOptions::default()
    })
}
