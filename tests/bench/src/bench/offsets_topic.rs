//! What `__consumer_offsets` costs offset commits, and the memory of its view.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::runtime::Runtime;

use super::loads::RunTime;
use super::subject::{Running, Subject};
use super::table::Table;
use super::transactions::INPUT;
use super::warm_up::warm_up;
use super::{Args, MIB_BYTES, commits};
use blackbox::process::{Process, output};
use blackbox::raw::{RawClient, group, ops};

const GROUPS: usize = 10_000;
const PARTITIONS: i32 = 10;
const CONNECTIONS: usize = 50;

fn reader(broker: &Running, options: &str) -> Command {
    let mut kcat = Command::new("kcat");
    kcat.args([
        "-b",
        &broker.address(),
        "-C",
        "-q",
        "-t",
        "__consumer_offsets",
    ])
    .args(["-f", "%o\n"])
    .args(options.split(' '));
    kcat
}

async fn create_topic(address: &str) -> Result<()> {
    let client = &mut RawClient::connect(address).await?;
    ops::create_topic(client, INPUT.0, PARTITIONS, &[])
        .await
        .map(drop)
}

async fn fill(address: &str) -> Result<()> {
    let offsets: &Vec<_> = &(0..PARTITIONS).map(|it| (it, 1)).collect();
    let connections = (0..CONNECTIONS).map(async |first| {
        let client = &mut RawClient::connect(address).await?;
        for number in (first..GROUPS).step_by(CONNECTIONS) {
            group::commit(
                client,
                &format!("group-{number}"),
                ("", -1),
                INPUT.0,
                offsets,
            )
            .await?;
        }
        anyhow::Ok(())
    });
    try_join_all(connections).await.map(drop)
}

pub(super) fn measure(args: &Args) -> Result<String> {
    let dir = args.data_dir()?;
    let runtime = Runtime::new()?;
    let mut table = Table::default();
    let span = RunTime::from_ms(1_000, args.seconds() * 1_000);
    let start = |subject| {
        let enable = [("offsets.topic.enable", "true")];
        let keys = &enable[..usize::from(subject == Subject::Fencepost)];
        let broker = Running::with(subject, &dir, keys)?;
        runtime
            .block_on(create_topic(&broker.address()))
            .map(|()| broker)
    };
    for &subject in &args.subjects {
        // A view outlives its reader, so each case has its own broker.
        let mut unread = start(subject)?;
        let mut read = (subject != Subject::Baseline)
            .then(|| start(subject))
            .transpose()?;
        for broker in read.iter_mut().chain([&mut unread]) {
            warm_up(subject.is_kafka() && !args.quick, |_| {
                Ok(commits::run(broker, 16, span)?.rate)
            })?;
        }
        for groups in [1, 16, 256] {
            let mut without = Vec::new();
            let mut with = Vec::new();
            for _ in 0..args.runs {
                without.push(commits::run(&mut unread, groups, span)?.rate);
                if let Some(broker) = &mut read {
                    let _reader =
                        Process::new(reader(broker, "-o end").stdout(Stdio::null()).spawn()?);
                    with.push(commits::run(broker, groups, span)?.rate);
                }
            }
            let name = format!("{}: commits per second, {groups} groups", subject.label());
            table.add(&name, without)?;
            if read.is_some() {
                table.add(&format!("{name}, with a reader"), with)?;
            }
        }
    }
    let mut broker = start(Subject::Fencepost)?;
    runtime.block_on(fill(&broker.address()))?;
    broker.restart_with(&[])?;
    let client = &mut runtime.block_on(RawClient::connect(&broker.address()))?;
    runtime.block_on(group::await_coordinator(client, "group-0"))?;
    let before = broker.process().rss_bytes()?;
    let records = output(&mut reader(&broker, "-o beginning -e"))?
        .lines()
        .count();
    ensure!(
        records == GROUPS * usize::try_from(PARTITIONS)?,
        "read {records} records"
    );
    let growth = broker.process().rss_bytes()?.saturating_sub(before) as f64 / MIB_BYTES;
    table.add("Memory of the view of 10,000 groups, MiB", vec![growth])?;
    table.finish(&dir)
}
