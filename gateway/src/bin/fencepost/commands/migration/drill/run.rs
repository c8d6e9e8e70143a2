//! One run of a drill: feeds the input, injects a preset, and waits until the application is done.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use kafka_protocol::messages::produce_request::PartitionProduceData;
use tempfile::TempDir;

use super::Drill;
use super::input::{Input, SLICES};
use super::output::Output;
use super::preset::{Preset, Victim};
use super::processes::{APPLICATION_LOG, Addresses, BROKER_DATA, Process, last_line};
use crate::client::admin::Admin;
use crate::client::cursor::Cursor;
use crate::client::remote::{Bounds, Remote, all};
use crate::client::topics::Place;
use crate::client::{Connect, groups};
use crate::commands::migration::mirror::create;
use crate::commands::migration::{TIMEOUT_MS, counted, select};
use crate::output::Failure;

const POLL: Duration = Duration::from_millis(50);
/// Restarts of an application that exits without any progress in between.
const RESTARTS_MAX: u32 = 5;

pub(super) struct Run<'a> {
    drill: &'a Drill,
    input: &'a Input,
    /// `None` only between a kill and the restart.
    application: Option<Process>,
    broker: Option<Process>,
    addresses: Addresses,
    remote: Remote,
    /// The preset, from when it is injected until it has fired.
    armed: Option<Preset>,
    has_fired: bool,
    restarts: u32,
    /// Declared last, so that it is removed after the processes have ended.
    dir: TempDir,
}

pub(super) struct Ended {
    /// The output, or why the application did not finish.
    pub(super) output: Result<Output, String>,
    pub(super) has_fired: bool,
    dir: TempDir,
}

impl Ended {
    /// Keeps the logs, and says where they are.
    pub(super) fn keep(self) -> String {
        let dir = self.dir.keep();
        std::fs::remove_dir_all(dir.join(BROKER_DATA)).unwrap_or_default();
        format!("Logs are in {}.", dir.display())
    }
}

/// What shows progress: the partitions' bounds, and the offsets of groups.
#[derive(Debug, Default, PartialEq, Eq)]
struct State {
    bounds: BTreeMap<Place, Bounds>,
    /// The lowest offset that any group has committed.
    committed: BTreeMap<Place, i64>,
}

fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

#[allow(clippy::needless_pass_by_value, reason = "maps errors")]
fn no_broker(error: io::Error) -> Failure {
    Failure::Inconclusive(format!("failed to start a broker: {error}"))
}

impl<'a> Run<'a> {
    pub(super) async fn play(
        drill: &'a Drill,
        input: &'a Input,
        preset: Option<Preset>,
    ) -> Result<Ended, Failure> {
        let dir = tempfile::Builder::new()
            .prefix("fencepost-drill-")
            .tempdir()
            .map_err(no_broker)?;
        let (broker, addresses) =
            Process::broker(drill, dir.path(), "127.0.0.1:0").map_err(no_broker)?;
        let mut run = Self {
            remote: Remote::open(&Connect::to(&addresses.kafka, None, TIMEOUT_MS)).await?,
            drill,
            input,
            application: None,
            broker: Some(broker),
            addresses,
            armed: None,
            has_fired: false,
            restarts: 0,
            dir,
        };
        let output = Box::pin(run.feed(preset)).await?;
        Ok(Ended {
            output,
            has_fired: run.has_fired,
            dir: run.dir,
        })
    }

    async fn feed(&mut self, preset: Option<Preset>) -> Result<Result<Output, String>, Failure> {
        for topic in self.input.topics.iter().chain(&self.drill.topic) {
            let created = create(
                &mut self.remote,
                topic,
                self.drill.partitions.into(),
                &BTreeMap::new(),
            )
            .await;
            created.map_err(|why| Failure::Usage(why.to_string()))?;
        }
        self.remote.refresh().await?;
        self.start_application()?;
        let slices: Vec<_> = self
            .input
            .slices
            .iter()
            .filter(|slice| !slice.is_empty())
            .collect();
        // Not the first slice if there are others, so that the application has state to lose.
        let faulty = (1 + usize::try_from(self.drill.seed % (SLICES as u64 - 1)).unwrap_or(0))
            .min(slices.len() - 1);
        for (number, slice) in slices.iter().enumerate() {
            if let Some(preset) = preset.filter(|_| number == faulty) {
                for rule in preset.rules() {
                    self.admin().add(&rule).await?;
                }
                self.armed = Some(preset);
            }
            let data = |batch: &bytes::Bytes| {
                PartitionProduceData::default().with_records(Some(batch.clone()))
            };
            let slice = slice
                .iter()
                .map(|(place, batch)| (place.clone(), data(batch)));
            all(self.remote.produce(-1, &slice.collect()).await)?;
            let quiet = if number + 1 == slices.len() {
                self.drill.quiet_time
            } else {
                Duration::ZERO
            };
            if let Some(stuck) = self.wait(quiet).await? {
                return Ok(Err(stuck));
            }
        }
        self.output().await.map(Ok)
    }

    fn admin(&self) -> Admin {
        Admin::new(&self.addresses.admin)
    }

    fn start_application(&mut self) -> Result<(), Failure> {
        self.application = None;
        let started = Process::application(self.drill, self.dir.path(), &self.addresses.kafka);
        let failed =
            |error| Failure::Usage(format!("failed to run {}: {error}", self.drill.command[0]));
        self.application = Some(started.map_err(failed)?);
        Ok(())
    }

    /// Waits until all input is processed and nothing has changed for `quiet`. Returns why not.
    async fn wait(&mut self, quiet: Duration) -> Result<Option<String>, Failure> {
        let clock = self.remote.client.fork();
        let (mut last, mut changed, mut advanced) =
            (State::default(), clock.monotonic(), clock.monotonic());
        loop {
            clock.pause(POLL).await;
            self.follow_fault().await?;
            let (state, now) = (self.state().await?, clock.monotonic());
            // Output alone is no progress: an application may write and abort for ever.
            if state.committed != last.committed {
                (advanced, self.restarts) = (now, 0);
            }
            if state != last {
                (last, changed) = (state, now);
            }
            let pending = self.pending(&last).await?;
            if pending.is_none() && now >= changed + quiet {
                return Ok(None);
            }
            let why = || {
                pending
                    .clone()
                    .unwrap_or_else(|| "the output never stops".to_owned())
            };
            if now > advanced + self.drill.stuck_after + quiet {
                return Ok(Some(format!(
                    "no progress for {:?}: {}",
                    self.drill.stuck_after,
                    why()
                )));
            }
            let ended = self.application.as_mut().and_then(Process::ended);
            if let Some(status) = ended.filter(|_| pending.is_some()) {
                if self.restarts == RESTARTS_MAX {
                    let said = last_line(&self.dir.path().join(APPLICATION_LOG));
                    return Ok(Some(format!(
                        "{}; the application keeps exiting ({status}): {said}",
                        why()
                    )));
                }
                self.restarts += 1;
                self.start_application()?;
            }
        }
    }

    /// Notes when the preset has fired, and kills its victim.
    async fn follow_fault(&mut self) -> Result<(), Failure> {
        let Some(preset) = self.armed else {
            return Ok(());
        };
        let faults = self.admin().list().await?;
        if faults.iter().all(|fault| fault.fired == 0) {
            return Ok(());
        }
        (self.armed, self.has_fired) = (None, true);
        match preset.victim() {
            None => {}
            Some(Victim::Broker) => {
                self.broker = None;
                let started = Process::broker(self.drill, self.dir.path(), &self.addresses.kafka);
                let (broker, addresses) = started.map_err(no_broker)?;
                (self.broker, self.addresses) = (Some(broker), addresses);
            }
            Some(Victim::Application) => {
                self.application = None;
                // A request that it sent last must still meet the fault.
                self.remote.client.pause(POLL * 4).await;
                for fault in faults {
                    self.admin().remove(fault.id).await?;
                }
                self.start_application()?;
            }
        }
        Ok(())
    }

    async fn state(&mut self) -> Result<State, Failure> {
        let mut committed: BTreeMap<Place, i64> = BTreeMap::new();
        for listed in select::list(&mut self.remote).await? {
            let offsets = self
                .remote
                .persist(async |it| groups::committed(it, &listed.group, false).await);
            for (place, it) in offsets.await? {
                let lowest = committed.entry(place).or_insert(it.offset);
                *lowest = it.offset.min(*lowest);
            }
        }
        // After the offsets, so that the output that they stand for is within the bounds.
        self.remote.refresh().await?;
        let places = self
            .remote
            .cluster
            .places(self.remote.cluster.topics.keys());
        Ok(State {
            bounds: all(self.remote.bounds(&places).await)?,
            committed,
        })
    }

    /// What the application has yet to finish.
    async fn pending(&mut self, state: &State) -> Result<Option<String>, Failure> {
        for (place, bounds) in &state.bounds {
            let (topic, partition) = place;
            if bounds.stable < bounds.end {
                return Ok(Some(format!(
                    "a transaction is open on {topic}-{partition}"
                )));
            }
            let is_read = self.input.topics.contains(topic)
                || is_repartition(topic)
                || state.committed.keys().any(|(read, _)| read == topic);
            let from = state
                .committed
                .get(place)
                .map_or(bounds.start, |it| bounds.start.max(*it));
            let unread = Cursor::new(
                &mut self.remote,
                place,
                from..if is_read { bounds.end } else { 0 },
                false,
            );
            // Kafka Streams deletes repartition records meanwhile. The next poll sees that.
            match unread.count().await {
                Ok(0) => {}
                Ok(count) => {
                    let records = counted(count, "record");
                    return Ok(Some(format!(
                        "no group has committed the last {records} of {topic}-{partition}"
                    )));
                }
                Err(why) => return Ok(Some(why.to_string())),
            }
        }
        Ok(None)
    }

    async fn output(&mut self) -> Result<Output, Failure> {
        let mut output = Output::default();
        for (place, bounds) in self.state().await?.bounds {
            let topic = &place.0;
            if self.input.topics.contains(topic)
                || is_repartition(topic)
                || topic.ends_with("-changelog")
            {
                continue;
            }
            let mut cursor =
                Cursor::new(&mut self.remote, &place, bounds.start..bounds.stable, false);
            while let Some(entry) = cursor.next_committed().await? {
                output.add(self.drill, topic, &entry);
            }
        }
        Ok(output)
    }
}
