//! Compares `mirror` with `MirrorMaker` 2, and `verify` with plain fetching, from Apache Kafka to a
//! single broker. `--quick` skips `MirrorMaker`.

#![allow(clippy::cast_precision_loss, reason = "reported to three digits")]

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::runtime::Runtime;

use super::Args;
use super::MIB_BYTES;
use super::table::Table;
use blackbox::flights::child::{ChildProcess, Streams};
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::oracle::{KafkaNode, OracleOptions, connect_class_path};
use blackbox::process::Process;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, fetch, ops};

const TOPIC: &str = "bulk";
/// Records of 1 KiB in a batch.
const BATCH: u32 = 64;
const LIMIT: Duration = Duration::from_mins(20);

struct Source {
    kafka: KafkaNode,
    runtime: Runtime,
    partitions: i32,
    /// Batches in each partition.
    batches: u32,
}

impl Source {
    fn records(&self) -> f64 {
        f64::from(self.partitions) * f64::from(self.batches * BATCH)
    }

    fn megabytes(&self) -> f64 {
        self.records() * 1024.0 / 1e6
    }

    async fn fill(&self) -> Result<()> {
        let mut client = RawClient::connect(&self.kafka.address()).await?;
        ops::create_topic(
            &mut client,
            TOPIC,
            self.partitions,
            &[("retention.ms", "-1")],
        )
        .await?;
        let records = vec![Record::value(vec![7; 1 << 10]); BATCH as usize];
        let batch = BatchSpec {
            records,
            ..BatchSpec::default()
        }
        .build();
        for partition in 0..self.partitions {
            for _ in 0..self.batches {
                let response = ops::produce(&mut client, TOPIC, partition, batch.clone()).await?;
                ops::check(response.error_code, "Produce")?;
            }
        }
        Ok(())
    }

    /// Fetches every fourth partition from `first` on, and discards it.
    async fn drain(&self, address: &str, first: i32) -> Result<()> {
        let mut client = RawClient::connect(address).await?;
        for partition in (first..self.partitions).step_by(4) {
            let mut next = 0;
            while next < i64::from(self.batches * BATCH) {
                let fetched =
                    fetch::fetch(&mut client, TOPIC, &[(partition, next)], 100, 4 << 20).await?;
                let records = &fetched[0].records;
                ensure!(!records.is_empty(), "nothing at offset {next}");
                // All batches have the same length.
                let len = 12 + usize::try_from(i32::from_be_bytes(records[8..12].try_into()?))?;
                next += i64::try_from(records.len() / len)? * i64::from(BATCH);
            }
        }
        Ok(())
    }

    fn fetch_both(&self, target: &str) -> Result<f64> {
        let (source, clock) = (self.kafka.address(), Deadline::after(LIMIT));
        let drains =
            (0..4).flat_map(|first| [self.drain(&source, first), self.drain(target, first)]);
        self.runtime.block_on(try_join_all(drains))?;
        Ok(self.megabytes() / clock.elapsed().as_secs_f64())
    }

    /// The rate of a command in MB/s, and its peak memory in MiB.
    fn run(&self, binary: &Path, arguments: &str) -> Result<[f64; 2]> {
        let (mut command, clock) = (Command::new(binary), Deadline::after(LIMIT));
        command
            .args(arguments.split(' '))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let (mut process, mut peak) = (Process::new(command.spawn()?), 0);
        while process.is_running()? {
            peak = process.rss_peak_bytes().unwrap_or(0).max(peak);
            pause(Duration::from_millis(5));
        }
        ensure!(process.child().wait()?.success(), "{arguments} failed");
        Ok([
            self.megabytes() / clock.elapsed().as_secs_f64(),
            peak as f64 / MIB_BYTES,
        ])
    }

    /// The rate over the second half of the copy, when the JVM has warmed up.
    fn mirror_maker(&self, target: &str, dir: &Path) -> Result<f64> {
        let file = dir.join("mm2.properties");
        let mut settings = std::fs::File::create(&file)?;
        writeln!(
            settings,
            "clusters=a,b\na.bootstrap.servers={}\nb.bootstrap.servers={target}\n\
             a->b.enabled=true\n\
             a->b.topics={TOPIC}\nemit.heartbeats.enabled=false\n\
             replication.factor=1\ntasks.max=2\n\
             b.producer.batch.size=1000000\nb.producer.linger.ms=10\n\
             replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
            self.kafka.address()
        )?;
        for topic in [
            "checkpoints.topic",
            "offset-syncs.topic",
            "offset.storage",
            "status.storage",
            "config.storage",
        ] {
            writeln!(settings, "{topic}.replication.factor=1")?;
        }
        let mut command = Command::new("java");
        command
            .args([
                "-Xmx1g",
                "-cp",
                &connect_class_path()?,
                "org.apache.kafka.connect.mirror.MirrorMaker",
            ])
            .arg(file);
        let running = ChildProcess::start("mirror-maker", command, Streams::StdinPiped, dir)?;
        let copied = async || {
            let ends = ops::list_offsets(
                &mut RawClient::connect(target).await?,
                TOPIC,
                self.partitions,
                -1,
            )
            .await?;
            anyhow::Ok(ends.iter().sum::<i64>() as f64 / self.records())
        };
        let (clock, mut half) = (Deadline::after(LIMIT), None);
        loop {
            clock.check(&running.tail())?;
            pause(Duration::from_millis(50));
            let (share, now) = (
                self.runtime.block_on(copied()).unwrap_or(0.0),
                clock.elapsed(),
            );
            match half {
                None => half = (share >= 0.5).then_some((share, now)),
                Some((before, then)) if share >= 1.0 => {
                    return Ok(
                        (share - before) * self.megabytes() / now.abs_diff(then).as_secs_f64()
                    );
                }
                Some(_) => {}
            }
        }
    }
}

pub(super) fn measure(args: &Args, mib: u32, partitions: i32) -> Result<String> {
    let temp = || {
        args.dir
            .as_ref()
            .map_or_else(tempfile::tempdir, tempfile::tempdir_in)
    };
    let binary = gatewayproc::build("release")?;
    let options = GatewayOptions {
        binary: Some(binary.clone()),
        ..GatewayOptions::default()
    };
    let source = Source {
        kafka: KafkaNode::start(&OracleOptions {
            parent_dir: args.dir.clone(),
            ..OracleOptions::default()
        })?,
        runtime: tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?,
        partitions,
        batches: (mib * 1024 / BATCH).div_ceil(partitions.try_into()?),
    };
    source.runtime.block_on(source.fill())?;
    let (from, mut runs, mut peer) = (source.kafka.address(), Vec::new(), Vec::new());
    for _ in 0..args.runs.max(1) {
        let dir = temp()?;
        let target = Gateway::start(&dir.path().join("data"), &options)?;
        let to = target.address();
        let [mirror, mirror_peak] = source.run(
            &binary,
            &format!("mirror --from {from} --to {to} --topics {TOPIC}"),
        )?;
        // The first pass warms both ends.
        source.fetch_both(&to)?;
        let fetching = source.fetch_both(&to)?;
        let verify = format!("verify {from} {to} --topics {TOPIC}");
        let [by_offset, peak] = source.run(&binary, &verify)?;
        let [by_content, content_peak] =
            source.run(&binary, &format!("{verify} --match content"))?;
        runs.push([
            mirror,
            fetching,
            by_offset,
            by_content,
            mirror_peak,
            peak.max(content_peak),
        ]);
        drop((target, dir));
        if !args.quick {
            let dir = temp()?;
            let target = Gateway::start(&dir.path().join("data"), &options)?;
            peer.push(source.mirror_maker(&target.address(), dir.path())?);
        }
    }
    let mut table = Table::default();
    if !peer.is_empty() {
        table.add("MirrorMaker 2, MB/s", peer)?;
    }
    let rates = [
        "mirror, MB/s",
        "fetching both ends, MB/s",
        "verify, MB/s",
        "verify by content, MB/s",
    ];
    for (column, what) in rates
        .iter()
        .chain(&["mirror, peak MiB", "verify, peak MiB"])
        .enumerate()
    {
        table.add(what, runs.iter().map(|run| run[column]).collect())?;
    }
    table.finish(temp()?.path())
}
