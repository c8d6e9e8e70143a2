//! Measures what the checks of `mirror --promote` cost, from Apache Kafka to a single broker.
//!
//! Each topic has ten partitions with a record each, a transactional producer and a group. One
//! further topic stays behind with its group, so that every check has to collect its evidence.

#![allow(clippy::cast_precision_loss, reason = "reported to three digits")]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use blackbox::flights::deadline::Deadline;
use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::migration::spec;
use blackbox::oracle::{KafkaNode, OracleOptions};
use blackbox::process::output;
use blackbox::producer::{Producer, block_on};
use blackbox::proxy::{Proxy, inventory};
use blackbox::raw::txn::Dialect;
use blackbox::raw::{RawClient, ops};

use super::Args;
use super::table::Table;

const PARTITIONS: i32 = 10;

fn fill(address: &str, topics: u32) -> Result<()> {
    let client = &mut block_on(RawClient::connect(address))?;
    for name in (0..topics)
        .map(|it| format!("t{it}"))
        .chain(["rest".to_owned()])
    {
        block_on(ops::create_topic(
            client,
            &name,
            PARTITIONS,
            &[("retention.ms", "-1")],
        ))?;
        for partition in 1..PARTITIONS {
            let produce = ops::produce(client, &name, partition, spec("k=v").build());
            ops::check(block_on(produce)?.error_code, "Produce")?;
        }
        let mut producer = Producer::new(address, &name, &name, Dialect::V2);
        producer.send("k=v");
        producer.stage(&name, &name, 1);
        producer.commit()?;
    }
    Ok(())
}

fn seconds(binary: &Path, arguments: &str) -> Result<f64> {
    let clock = Deadline::after(Duration::from_hours(1));
    output(Command::new(binary).args(arguments.split_whitespace()))?;
    Ok(clock.elapsed().as_secs_f64())
}

pub(super) fn measure(args: &Args, topics: u32, peer: Option<&Path>) -> Result<String> {
    let binary = gatewayproc::build("release")?;
    let options = GatewayOptions {
        binary: Some(binary.clone()),
        ..GatewayOptions::default()
    };
    let kafka = KafkaNode::start(&OracleOptions::default())?;
    fill(&kafka.address(), topics)?;
    let mirror = |from: &str, to: &Gateway| {
        format!("mirror --from {from} --to {} --topics t.*", to.address())
    };
    let mut promotions = Vec::new();
    let mut peers = Vec::new();
    let mut dry_runs = Vec::new();
    let mut requests = Vec::new();
    for _ in 0..args.runs.max(1) {
        let own = (&*binary, "--strict", &mut promotions);
        for (program, flags, times) in peer.map(|it| (it, "", &mut peers)).into_iter().chain([own])
        {
            let dir = tempfile::tempdir()?;
            let target = &Gateway::start(&dir.path().join("data"), &options)?;
            let copy = mirror(&kafka.address(), target);
            seconds(&binary, &copy)?;
            if program == binary {
                let dry_run = "--promote --strict --dry-run --quiet-time 0";
                let proxy = Proxy::start_binary(&binary, &kafka.address(), "")?;
                seconds(
                    &binary,
                    &format!("{} {dry_run}", mirror(&proxy.address, target)),
                )?;
                requests.extend(inventory(&proxy.admin)["clients"][0]["requests"].as_f64());
                dry_runs.push(seconds(&binary, &format!("{copy} {dry_run}"))?);
            }
            times.push(seconds(program, &format!("{copy} --promote {flags}"))?);
        }
    }
    let mut table = Table::default();
    if peer.is_some() {
        table.add("the peer's promotion, s", peers)?;
    }
    table.add("promotion, s", promotions)?;
    table.add("dry run without the quiet time, s", dry_runs)?;
    table.add("its requests to the source", requests)?;
    table.finish(tempfile::tempdir()?.path())
}
