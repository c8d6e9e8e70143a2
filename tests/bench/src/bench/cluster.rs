//! Three brokers on one machine, driven by the Java client: throughput compared with a single
//! broker, the time until a commit is visible, and the pauses that outages cause. Any error that
//! reaches the application ends the benchmark.

#![allow(clippy::cast_precision_loss, reason = "reported to three digits")]

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::MIB_BYTES;
use super::driver::{Driver, Outcome, RunConfig, Workload};
use super::table::Table;
use super::warm_up::warm_up;
use super::{Args, hint_filter, transactions};
use blackbox::cluster::{Cluster, place_in_rack};
use blackbox::flights::deadline::pause;
use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::process::free_port;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops};

const PARTITIONS: u16 = 1_000;
const IDLE: Duration = Duration::from_secs(10);

/// A Java client and the broker that it bootstraps from.
pub(super) struct Load {
    address: String,
    java: Driver,
    pub(super) runtime: tokio::runtime::Runtime,
    cases: u32,
}

impl Load {
    pub(super) fn start(address: String, dir: &Path) -> Result<Self> {
        let load = Self {
            java: Driver::start(dir)?,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            address,
            cases: 0,
        };
        load.create("narrow", 16).map(|()| load)
    }

    pub(super) fn create(&self, topic: &str, partitions: u16) -> Result<()> {
        self.runtime.block_on(async {
            let mut client = RawClient::connect(&self.address).await?;
            ops::create_topic(&mut client, topic, partitions.into(), &[])
                .await
                .map(drop)
        })
    }

    /// Adds 1 GiB to the topic `wide`.
    fn fill(&self) -> Result<()> {
        let records = vec![Record::value(vec![7; 1 << 10]); 210];
        let batch = BatchSpec {
            records,
            ..BatchSpec::default()
        };
        let batch = batch.build();
        self.runtime.block_on(async {
            for partition in 0..i32::from(PARTITIONS) {
                let duty = Role::Partition("wide", partition);
                let mut left = 5;
                while left > 0 {
                    let mut leader = route::connect(&self.address, duty).await?;
                    let response = ops::produce(&mut leader, "wide", partition, batch.clone());
                    match response.await?.error_code {
                        // NOT_LEADER_OR_FOLLOWER (6): the leader is still opening the partition.
                        6 => pause(Duration::from_millis(100)),
                        code => left -= ops::check(code, "Produce").map(|()| 1)?,
                    }
                }
            }
            Ok(())
        })
    }

    /// Runs a case for `seconds`. `outage` starts after two seconds.
    pub(super) fn run(
        &mut self,
        shape: Workload,
        seconds: u64,
        outage: impl FnOnce() -> Result<()> + Send,
    ) -> Result<Outcome> {
        self.cases += 1;
        let place = RunConfig {
            topic: if shape.partitions == 16 {
                "narrow"
            } else {
                "wide"
            }
            .to_owned(),
            time: Duration::from_secs(seconds),
            ..transactions::run_config(&self.address, self.cases)
        };
        self.java.prepare(&shape, &place)?;
        std::thread::scope(|scope| {
            let outage = scope.spawn(|| {
                pause(Duration::from_secs(2));
                outage()
            });
            let outcome = self.java.run(&place);
            outage
                .join()
                .map_err(|_| anyhow!("the outage panicked"))?
                .and(outcome)
        })
    }

    pub(super) fn txn_rate(&mut self, seconds: u64) -> Result<f64> {
        let outcome = self.run(Workload::new(16, 10), seconds, || Ok(()))?;
        Ok(outcome.counted as f64 / seconds as f64)
    }

    fn visible_p99_ms(&mut self, rate: u32) -> Result<f64> {
        let shape = Workload {
            touched: 3,
            watch: true,
            rate,
            ..Workload::new(16, 3)
        };
        Ok(self.run(shape, 10, || Ok(()))?.visible_p99_ms)
    }
}

pub(super) fn measure(args: &Args, sizes: &[u32]) -> Result<String> {
    let dir = args
        .dir
        .as_ref()
        .map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    let (dir, runs, mut table) = (dir.path(), args.runs.max(1), Table::default());
    let options = GatewayOptions {
        binary: Some(gatewayproc::build("release")?),
        ..GatewayOptions::default()
    };
    args.check_only(&["racks".to_owned()])?;
    rack_loss(dir, &options, runs, &mut table)?;
    if !args.only.is_empty() {
        return table.finish(dir);
    }
    let mut cluster = Cluster::start(&dir.join("three"), |_| options.clone())?;
    idle(&mut cluster, &mut table)?;
    let mut three = Load::start(cluster.bootstrap(), dir)?;
    {
        let seconds = args.seconds();
        let single = Gateway::start(&dir.join("one"), &options)?;
        let mut one = Load::start(single.address(), dir)?;
        warm_up(!args.quick, |_| one.txn_rate(seconds))?;
        warm_up(!args.quick, |_| three.txn_rate(seconds))?;
        let rates = (0..runs).map(|_| Ok((one.txn_rate(seconds)?, three.txn_rate(seconds)?)));
        let (ones, threes) = rates.collect::<Result<(Vec<_>, Vec<_>)>>()?;
        table.add("transactions per second, 16 x 10, one broker", ones)?;
        table.add("the same, three brokers", threes)?;
    }
    table.measure("commit to visible, p99, ms", runs, || {
        three.visible_p99_ms(100)
    })?;
    table.measure("rolling restart, longest transaction, ms", runs, || {
        let outcome = three.run(Workload::new(16, 10), 8, || cluster.roll())?;
        cluster.await_balance().map(|()| outcome.max_ms)
    })?;
    three.create("wide", PARTITIONS)?;
    let wide = Workload {
        partitions: PARTITIONS.into(),
        ..Workload::new(16, 10)
    };
    let mut filled = 0;
    for &gib in sizes {
        (std::mem::replace(&mut filled, gib)..gib).try_for_each(|_| three.fill())?;
        let what = format!("kill -9 with {gib} GiB, longest transaction, ms");
        table.measure(&what, runs, || {
            let outcome = three.run(wide, 8, || cluster.kill(cluster.controller()?))?;
            cluster.heal()?;
            cluster.await_balance().map(|()| outcome.max_ms)
        })?;
    }
    drop((three, cluster));
    without_hints(dir, &options, &mut table)?;
    table.finish(dir)
}

fn idle(cluster: &mut Cluster, table: &mut Table) -> Result<()> {
    let cpu = |cluster: &mut Cluster| -> Result<Vec<f64>> {
        cluster
            .brokers
            .iter_mut()
            .map(|one| one.process().cpu_seconds())
            .collect()
    };
    pause(IDLE);
    let before = cpu(cluster)?;
    pause(IDLE);
    let used = cpu(cluster)?.into_iter().zip(before);
    let used = used.map(|(after, before)| (after - before) * 100.0 / IDLE.as_secs_f64());
    table.add("idle broker, % of a core", used.collect())?;
    let memory = cluster.brokers.iter_mut();
    let memory = memory.map(|one| Ok(one.process().rss_bytes()? as f64 / MIB_BYTES));
    table.add("idle broker, MiB", memory.collect::<Result<_>>()?)
}

fn without_hints(dir: &Path, options: &GatewayOptions, table: &mut Table) -> Result<()> {
    let (mut each, mut ports) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let port = ports.push_mut(free_port()?);
        let listen = format!("127.0.0.1:{}", port.number());
        let proxy = hint_filter::start(listen.clone())?;
        each.push(GatewayOptions {
            overrides: vec![
                format!("peer.listen={listen}"),
                format!("peer.advertised={proxy}"),
            ],
            ..options.clone()
        });
    }
    let cluster = Cluster::start(&dir.join("deaf"), |id| each[id].clone())?;
    let mut load = Load::start(cluster.bootstrap(), dir)?;
    table.measure("commit to visible without hints, p99, ms", 1, || {
        load.visible_p99_ms(3)
    })
}

/// Six brokers in three racks lose the controller's rack.
fn rack_loss(dir: &Path, options: &GatewayOptions, runs: usize, table: &mut Table) -> Result<()> {
    let mut cluster = Cluster::default();
    cluster.resize(6, &dir.join("racks"), |id| {
        place_in_rack(id, options.clone())
    })?;
    let mut load = Load::start(cluster.bootstrap(), dir)?;
    load.create("wide", PARTITIONS)?;
    load.fill()?;
    for partitions in [16, PARTITIONS.into()] {
        let shape = Workload {
            partitions,
            ..Workload::new(16, 10)
        };
        let what = format!("loss of a rack, {partitions} partitions, longest transaction, ms");
        table.measure(&what, runs, || {
            let outcome = load.run(shape, 8, || cluster.kill_rack(cluster.controller()?))?;
            cluster.heal()?;
            cluster.await_balance().map(|()| outcome.max_ms)
        })?;
    }
    Ok(())
}
