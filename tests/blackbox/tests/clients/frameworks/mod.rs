//! Runs Apache Kafka's own frameworks, unmodified, while they and the broker are killed with
//! SIGKILL: Kafka Streams with `exactly_once_v2` and a state store that is restored only from its
//! compacted changelog, and Kafka Connect with an exactly-once source.
//!
//! `FENCEPOST_FLIGHTS_SEED` reproduces the kills of the run that printed it.
//! `FENCEPOST_FLIGHTS_BROKER` works as in the `flights` suite. `FRAMEWORKS_KILLS` sets how often
//! each side is killed.

mod connect;
mod mirror;
mod streams;

use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use blackbox::flights::broker::{Broker, Kind};
use blackbox::flights::child::{ChildProcess, tail};
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::pipes::scenario::committed;
use blackbox::raw::RawClient;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::ops;
use blackbox::raw::route::{self, Role};
use tokio::runtime::Runtime;

/// The timeout of every wait. It is long because the replacement of a killed worker must wait for
/// the old session to expire.
const TIMEOUT: Duration = Duration::from_mins(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The broker that a framework runs against, and the random schedule of kills.
struct Fixture<'a> {
    broker: Broker,
    runtime: Runtime,
    rng: fastrand::Rng,
    kills: usize,
    dir: &'a Path,
}

impl<'a> Fixture<'a> {
    fn start(dir: &'a Path, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_on(Kind::from_env()?, dir, settings)
    }

    fn start_on(kind: Kind, dir: &'a Path, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        let seed = blackbox::kill_seed()?;
        let kills = std::env::var("FRAMEWORKS_KILLS");
        let kills = kills.map_or(Ok(2), |kills| kills.parse())?;
        println!("FENCEPOST_FLIGHTS_SEED={seed}, files in {}", dir.display());
        let settings = match kind {
            Kind::Fencepost | Kind::Cluster => settings,
            Kind::Kafka => &[],
        };
        Ok(Self {
            broker: Broker::start_with(kind, dir, settings)?,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            rng: fastrand::Rng::with_seed(seed),
            kills,
            dir,
        })
    }

    fn address(&self) -> String {
        self.broker.address().to_string()
    }

    fn create(&self, topic: &str, partitions: i32) -> anyhow::Result<()> {
        let address = self.address();
        self.runtime.block_on(async {
            let mut client = RawClient::connect(&address).await?;
            ops::create_topic(&mut client, topic, partitions, &[]).await?;
            Ok(())
        })
    }

    fn produce(&self, topic: &str, partition: i32, values: &[String]) -> anyhow::Result<()> {
        let address = self.address();
        let spec = BatchSpec {
            records: values.iter().cloned().map(Record::value).collect(),
            ..BatchSpec::default()
        };
        let produce = async {
            loop {
                let mut client =
                    route::connect(&address, Role::Partition(topic, partition)).await?;
                let response = ops::produce(&mut client, topic, partition, spec.build()).await?;
                // A leader that has not opened the partition yet has appended nothing.
                if response.error_code != 6 {
                    return anyhow::Ok(response.error_code);
                }
                pause(POLL_INTERVAL);
            }
        };
        let code = self.runtime.block_on(produce)?;
        ensure!(code == 0, "{topic}-{partition}: {code}");
        Ok(())
    }

    /// Waits until `topic` shows `count` committed records or more.
    fn await_committed(
        &self,
        topic: &str,
        count: usize,
        program: &ChildProcess,
    ) -> anyhow::Result<Vec<String>> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let lines = self.committed(topic)?;
            if lines.len() >= count {
                return Ok(lines);
            }
            if let Err(timeout) = deadline.check(&format!("record {count} of {topic}")) {
                let found = lines.len();
                bail!(
                    "{timeout}, {found} are there\n{}\n{}",
                    program.tail(),
                    tail(&self.broker.log()?)
                );
            }
            pause(POLL_INTERVAL);
        }
    }

    /// The records that a `read_committed` consumer sees, each as key, tab and value.
    fn committed(&self, topic: &str) -> anyhow::Result<Vec<String>> {
        let text = String::from_utf8(committed(&self.broker, topic, "%k\t%s\n")?)?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    fn restart_broker(&mut self) -> anyhow::Result<()> {
        self.broker.kill()?;
        self.broker.restart()
    }

    /// Fails if the broker panicked in any of its runs.
    fn check_log(&self) -> anyhow::Result<()> {
        let log = self.broker.log()?;
        ensure!(!log.contains("panicked"), "{}", tail(&log));
        Ok(())
    }
}

/// A random number of further records to wait for before the next kill.
fn random_count(rng: &mut fastrand::Rng, max: usize) -> usize {
    rng.usize(1..=max)
}
