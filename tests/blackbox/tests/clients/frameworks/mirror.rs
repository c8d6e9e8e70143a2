//! `MirrorMaker` 2 copies topics while each of its two brokers is killed three times.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use blackbox::flights::child::{ChildProcess, Streams, java_connect, with_args};
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::raw::{RawClient, ops};

use super::{Fixture, POLL_INTERVAL};

const OUTAGES: usize = 6;
/// Records per topic between two outages.
const RECORDS_PER_ROUND: usize = 200;
/// A worker that lost its membership parks its tasks for five minutes.
const STALL_TIMEOUT: Duration = Duration::from_mins(3);
const TOPICS: [(&str, &[(&str, &str)]); 2] = [
    ("m-plain", &[("min.insync.replicas", "1")]),
    ("m-lz4", &[("compression.type", "lz4")]),
];

fn settings(source: &Fixture<'_>, target: &Fixture<'_>) -> String {
    let policy = "org.apache.kafka.connect.mirror.IdentityReplicationPolicy";
    let mut lines = vec![
        "clusters=src,dst\nsrc->dst.enabled=true\nsrc->dst.topics=m-.*".to_owned(),
        format!("src.bootstrap.servers={}", source.address()),
        format!("dst.bootstrap.servers={}", target.address()),
        format!("replication.policy.class={policy}"),
        "emit.heartbeats.enabled=false\nreplication.factor=1".to_owned(),
    ];
    let storage = ["offset.storage", "status.storage", "config.storage"];
    for topic in ["checkpoints.topic", "offset-syncs.topic"]
        .iter()
        .chain(&storage)
    {
        lines.push(format!("{topic}.replication.factor=1"));
    }
    lines.join("\n")
}

/// Waits until the target has every record of the source. The copy is at least once.
fn await_copy(target: &Fixture<'_>, topic: &str, count: usize) -> anyhow::Result<()> {
    let expected: BTreeSet<String> = (0..count).map(|value| format!("\t{value}")).collect();
    let deadline = Deadline::after(STALL_TIMEOUT);
    loop {
        let found = target.committed(topic).map(BTreeSet::from_iter);
        if found.as_ref().is_ok_and(|found| *found == expected) {
            return Ok(());
        }
        let in_time = deadline.check(&format!("record {count} of {topic}"));
        in_time.with_context(|| format!("found {:?}", found.map(|found| found.len())))?;
        pause(POLL_INTERVAL * 5);
    }
}

#[test]
#[ignore = "stage frameworks: needs a JVM"]
fn mirror_maker_copies_through_six_outages() -> anyhow::Result<()> {
    let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
    // Reading the target must not create its topics.
    let broker = [
        ("group.initial.rebalance.delay.ms", "100"),
        ("auto.create.topics.enable", "false"),
    ];
    let mut source = Fixture::start(dirs[0].path(), &broker)?;
    let mut target = Fixture::start(dirs[1].path(), &broker)?;
    source.runtime.block_on(async {
        let mut client = RawClient::connect(&source.address()).await?;
        for (topic, configs) in TOPICS {
            ops::create_topic(&mut client, topic, 1, configs).await?;
        }
        anyhow::Ok(())
    })?;
    let file = target.dir.join("mm2.properties");
    std::fs::write(&file, settings(&source, &target))?;
    let command = with_args(
        java_connect("org.apache.kafka.connect.mirror.MirrorMaker")?,
        [file],
    );
    let mut mirror = ChildProcess::start("mirror", command, Streams::StdinPiped, target.dir)?;
    for round in 0..=OUTAGES {
        let count = (round + 1) * RECORDS_PER_ROUND;
        let values: Vec<String> = (count - RECORDS_PER_ROUND..count)
            .map(|n| n.to_string())
            .collect();
        for (topic, _) in TOPICS {
            source.produce(topic, 0, &values)?;
            await_copy(&target, topic, count).with_context(|| mirror.tail())?;
        }
        if round < OUTAGES {
            let broker = if round % 2 == 0 {
                &mut target.broker
            } else {
                &mut source.broker
            };
            broker.kill()?;
            // Longer than a heartbeat interval, so that the worker notices.
            pause(Duration::from_secs(4));
            broker.restart()?;
        }
    }
    ensure!(mirror.try_wait()?.is_none(), "{}", mirror.tail());
    // The copy is at least once, so `verify` may find duplicates, but nothing missing.
    let (from, to) = (source.address(), target.address());
    let verify = format!("verify {from} {to} --topics m-.* --match content --settle 0");
    let report = String::from_utf8(blackbox::migration::command(&verify).output()?.stdout)?;
    let is_complete =
        |line: &&str| line.starts_with("equal") || line.contains("0 missing, 0 extra");
    ensure!(
        report.lines().filter(is_complete).count() == TOPICS.len(),
        "{report}"
    );
    source.check_log()?;
    target.check_log()
}
