//! One run of `fencepost drill`. It starts a broker and the application under test, feeds the input
//! slice by slice, injects the faults of one scenario (a preset), and collects the output.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use gateway::client::admin::Admin;
use gateway::client::cursor::Cursor;
use gateway::client::remote::{Bounds, ClusterClient, all};
use gateway::client::topics::PartitionId;
use gateway::client::{ConnectOptions, groups};
use tempfile::TempDir;

use super::Drill;
use super::input::{self, Input, SLICES};
use super::known_bugs;
use super::output::Output;
use super::preset::{Preset, Victim};
use super::processes::{Addresses, BROKER_DATA, BROKER_LOG, Process, instance_log, last_line};
use super::subscriptions::read_topics;
use crate::commands::fault;
use crate::commands::migration::mirror::create;
use crate::commands::migration::report::Level;
use crate::commands::migration::{TIMEOUT_MS, pluralize, select};
use crate::output::{Failure, print_diagnostic};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum restarts of an application that keeps exiting without making progress.
const RESTARTS_MAX: u32 = 5;
const NOT_FIRED: &str = "the application sent no request that it applies to";

pub(super) struct Run<'a> {
    pub(super) drill: &'a Drill,
    input: &'a Input,
    /// Instances of the application. Only some presets start the second.
    pub(super) instances: [Option<Process>; 2],
    /// How many transactional IDs there were when the second instance started.
    pub(super) first_instance_txn_ids: u64,
    broker: Option<Process>,
    addresses: Addresses,
    pub(super) remote: ClusterClient,
    /// The preset, from when it is injected until it has fired.
    armed_preset: Option<Preset>,
    /// The verdict to report if the output is correct.
    pub(super) verdict: (Level, String),
    restarts: u32,
    /// In a run without faults, the topics that were reported to have no input.
    unfed_topics: Option<BTreeSet<String>>,
    /// Declared last, so that it is removed after the processes have ended.
    pub(super) dir: TempDir,
}

pub(super) struct RunResult {
    /// The output, or why the application did not finish.
    pub(super) output: Result<Output, String>,
    /// The verdict to report if the output is correct.
    pub(super) verdict: (Level, String),
    dir: TempDir,
}

impl RunResult {
    /// Keeps the logs on disk, and returns a sentence with their location.
    pub(super) fn keep_logs(self) -> String {
        let dir = self.dir.keep();
        std::fs::remove_dir_all(dir.join(BROKER_DATA)).unwrap_or_default();
        format!("Logs are in {}.", dir.display())
    }
}

/// The state that is polled to detect progress: partition bounds and committed offsets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    bounds: BTreeMap<PartitionId, Bounds>,
    /// The lowest offset that any group has committed.
    committed: BTreeMap<PartitionId, i64>,
}

/// Whether this is an internal topic that Kafka Streams both writes and reads.
fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

#[allow(clippy::needless_pass_by_value, reason = "maps errors")]
fn broker_start_failed(error: io::Error) -> Failure {
    Failure::Inconclusive(format!("failed to start a broker: {error}"))
}

impl<'a> Run<'a> {
    pub(super) async fn execute(
        drill: &'a Drill,
        input: &'a Input,
        preset: Option<Preset>,
    ) -> Result<RunResult, Failure> {
        let dir = tempfile::Builder::new()
            .prefix("fencepost-drill-")
            .tempdir()
            .map_err(broker_start_failed)?;
        let (broker, addresses) =
            Process::broker(drill, dir.path(), "127.0.0.1:0").map_err(broker_start_failed)?;
        let mut run = Self {
            remote: ClusterClient::open(&ConnectOptions::to(&addresses.kafka, None, TIMEOUT_MS))
                .await?,
            drill,
            input,
            instances: [None, None],
            first_instance_txn_ids: 0,
            broker: Some(broker),
            addresses,
            armed_preset: None,
            verdict: (Level::Note, NOT_FIRED.to_owned()),
            restarts: 0,
            unfed_topics: preset.is_none().then(BTreeSet::new),
            dir,
        };
        let mut output = Box::pin(run.feed(preset)).await?;
        if let Err(stuck) = &mut output
            && preset.is_some_and(Preset::disconnects)
            && let Some(advice) =
                known_bugs::hang_after_disconnect(&run.dir.path().join(BROKER_LOG))
        {
            *stuck = format!("{stuck}. {advice}");
        }
        Ok(RunResult {
            output,
            verdict: run.verdict,
            dir: run.dir,
        })
    }

    /// Feeds all input. Returns the output, or the reason why the application is stuck.
    async fn feed(&mut self, preset: Option<Preset>) -> Result<Result<Output, String>, Failure> {
        for topic in self.input.topics.iter().chain(&self.drill.topic) {
            let created = create(
                &mut self.remote,
                topic,
                self.drill.partitions.into(),
                &BTreeMap::new(),
            )
            .await;
            created.map_err(|reason| Failure::Usage(reason.to_string()))?;
        }
        self.remote.refresh().await?;
        self.reset_sink().await?;
        self.start_instance(0)?;
        let slices = &self.input.slices;
        // Inject after the first slice if possible, so that the application has state to lose. A
        // rebalance leaves one slice for the new assignment.
        let last = SLICES - 1 - usize::from(preset == Some(Preset::Rebalance));
        let fault_slice =
            (1 + usize::try_from(self.drill.seed % last as u64).unwrap_or(0)).min(slices.len() - 1);
        for (number, slice) in slices.iter().enumerate() {
            match preset {
                Some(Preset::AbortedInput) => input::write_aborted(&mut self.remote, slice).await?,
                Some(Preset::Rebalance) if number == fault_slice => self.begin_rebalance().await?,
                Some(Preset::Rebalance) if number == fault_slice + 1 => {
                    self.end_rebalance().await?;
                }
                Some(preset) if number == fault_slice => {
                    self.inject(preset).await?;
                    self.armed_preset = Some(preset);
                }
                _ => {}
            }
            input::write(&mut self.remote, slice).await?;
            if let Some(stuck) = self.wait(Duration::ZERO).await? {
                return Ok(Err(stuck));
            }
        }
        if let Some(preset @ Preset::AbortedInput) = preset {
            // If read, these records would restore old values, so `--compare last-per-key` detects
            // the error too.
            input::write_aborted(&mut self.remote, &slices[0]).await?;
            self.verdict = preset.pass_verdict();
        }
        match self.wait(self.drill.quiet_time).await? {
            Some(stuck) => Ok(Err(stuck)),
            None => self.output().await.map(Ok),
        }
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(&self.addresses.admin)
    }

    pub(super) async fn inject(&self, preset: Preset) -> Result<(), Failure> {
        for rule in preset.rules() {
            fault::add(&self.admin(), &rule).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_faults(&self) -> Result<(), Failure> {
        for fault in fault::list(&self.admin()).await? {
            fault::remove(&self.admin(), fault.id).await?;
        }
        Ok(())
    }

    /// Waits first, so that a stopped instance's in-flight request still triggers the fault.
    pub(super) async fn remove_faults_after_last_request(&self) -> Result<(), Failure> {
        self.remote.client.sleep(POLL_INTERVAL * 4).await;
        self.remove_faults().await
    }

    pub(super) fn start_instance(&mut self, instance: usize) -> Result<(), Failure> {
        self.instances[instance] = None;
        let (dir, bootstrap) = (self.dir.path(), &self.addresses.kafka);
        let started = Process::application(self.drill, dir, bootstrap, instance);
        let failed =
            |error| Failure::Usage(format!("failed to run {}: {error}", self.drill.command[0]));
        self.instances[instance] = Some(started.map_err(failed)?);
        Ok(())
    }

    /// Waits until all input is processed and the state is stable for `quiet`. `Some` if stuck.
    async fn wait(&mut self, quiet: Duration) -> Result<Option<String>, Failure> {
        let clock = self.remote.client.fork();
        let (mut last, mut changed_at, mut progress_at) =
            (State::default(), clock.monotonic(), clock.monotonic());
        loop {
            clock.sleep(POLL_INTERVAL).await;
            if self.poll_fault().await? {
                progress_at = clock.monotonic();
            }
            let (state, now) = (self.state().await?, clock.monotonic());
            // Output alone is not progress: an application may write and abort forever.
            if state.committed != last.committed {
                (progress_at, self.restarts) = (now, 0);
            }
            if state != last {
                (last, changed_at) = (state, now);
            }
            self.warn_of_unfed_topics(&last).await?;
            let pending = self.pending_work(&last).await;
            if pending.is_none() && now >= changed_at + quiet {
                return Ok(None);
            }
            let reason = || {
                pending
                    .clone()
                    .unwrap_or_else(|| "the output never stops".to_owned())
            };
            if now > progress_at + self.drill.stuck_after + quiet {
                return Ok(Some(format!(
                    "no progress for {:?}: {}",
                    self.drill.stuck_after,
                    reason()
                )));
            }
            if pending.is_some()
                && let Some(exiting) = self.restart_exited().await?
            {
                return Ok(Some(format!("{}; {exiting}", reason())));
            }
        }
    }

    /// Only warns, because the application may fill such a topic itself.
    async fn warn_of_unfed_topics(&mut self, state: &State) -> Result<(), Failure> {
        let Some(reported) = &mut self.unfed_topics else {
            return Ok(());
        };
        for topic in read_topics(&mut self.remote).await? {
            let is_fed = is_repartition(&topic)
                || state
                    .bounds
                    .iter()
                    .any(|(tp, it)| tp.0 == topic && it.end > 0);
            if !is_fed && reported.insert(topic.clone()) {
                print_diagnostic(&format!(
                    "warning: the application reads the topic {topic}, which has no input; pass \
                     --input {topic}=FILE or --records FILE"
                ));
            }
        }
        Ok(())
    }

    /// Restarts the instances that have exited. Returns an error message at the restart limit.
    async fn restart_exited(&mut self) -> Result<Option<String>, Failure> {
        for instance in 0..self.instances.len() {
            let Some(status) = self.instances[instance]
                .as_mut()
                .and_then(Process::exit_status)
            else {
                continue;
            };
            // If the other instance runs with the same transactional ID, a restart would fence it.
            if self.is_replaced(instance).await? {
                self.instances[instance] = None;
            } else if self.restarts == RESTARTS_MAX {
                let last_log_line = last_line(&instance_log(self.dir.path(), instance));
                let reason = format!("the application keeps exiting ({status}): {last_log_line}");
                return Ok(Some(reason));
            } else {
                self.restarts += 1;
                self.start_instance(instance)?;
            }
        }
        Ok(None)
    }

    /// Returns whether the preset's fault has just fired. If so, restarts or pauses the process
    /// that the preset targets.
    async fn poll_fault(&mut self) -> Result<bool, Failure> {
        let Some(preset) = self.armed_preset else {
            return Ok(false);
        };
        let faults = fault::list(&self.admin()).await?;
        if faults.iter().all(|fault| fault.fired == 0) {
            return Ok(false);
        }
        (self.armed_preset, self.verdict) = (None, preset.pass_verdict());
        match preset.victim() {
            None => {}
            Some(Victim::Broker) => {
                self.broker = None;
                let started = Process::broker(self.drill, self.dir.path(), &self.addresses.kafka);
                let (broker, addresses) = started.map_err(broker_start_failed)?;
                (self.broker, self.addresses) = (Some(broker), addresses);
            }
            Some(Victim::Application) => {
                self.instances[0] = None;
                self.remove_faults_after_last_request().await?;
                self.start_instance(0)?;
            }
            // Pause the instance until a second one has processed the same records.
            Some(Victim::Zombie) => self.make_zombie().await?,
        }
        Ok(true)
    }

    pub(super) async fn state(&mut self) -> Result<State, Failure> {
        let mut committed: BTreeMap<PartitionId, i64> = BTreeMap::new();
        for listing in select::list(&mut self.remote).await? {
            let offsets = self.remote.with_retries(async |it| {
                groups::committed_offsets(it, &listing.group, false).await
            });
            for (topic_partition, commit) in offsets.await? {
                let lowest = committed.entry(topic_partition).or_insert(commit.offset);
                *lowest = commit.offset.min(*lowest);
            }
        }
        // Read the bounds after the offsets, so that they include all output for those offsets.
        self.remote.refresh().await?;
        let topic_partitions = self
            .remote
            .cluster
            .partition_ids(self.remote.cluster.topics.keys());
        Ok(State {
            bounds: all(self.remote.bounds(&topic_partitions).await)?,
            committed,
        })
    }

    /// Describes an open transaction or unprocessed input, if there is any.
    async fn pending_work(&mut self, state: &State) -> Option<String> {
        match state.bounds.iter().find(|(_, it)| it.stable < it.end) {
            Some(((topic, partition), _)) => {
                Some(format!("a transaction is open on {topic}-{partition}"))
            }
            None => self.uncommitted_input(state).await,
        }
    }

    /// Describes records that the application can read but has not committed an offset for, if any.
    pub(super) async fn uncommitted_input(&mut self, state: &State) -> Option<String> {
        for (topic_partition, bounds) in &state.bounds {
            let (topic, partition) = topic_partition;
            let is_consumed = self.input.topics.contains(topic)
                || is_repartition(topic)
                || state.committed.keys().any(|(read, _)| read == topic);
            let from = state
                .committed
                .get(topic_partition)
                .map_or(bounds.start, |it| bounds.start.max(*it));
            let unread = Cursor::new(
                &mut self.remote,
                topic_partition,
                from..if is_consumed { bounds.stable } else { 0 },
                // `is_compacted`
                false,
            );
            // Kafka Streams may purge repartition records during the read; the next poll retries.
            match unread.count().await {
                Ok(0) => {}
                Ok(count) => {
                    let records = pluralize(count, "record");
                    return Some(format!(
                        "no group has committed the last {records} of {topic}-{partition}"
                    ));
                }
                Err(reason) => return Some(reason.to_string()),
            }
        }
        None
    }

    /// The committed records of all topics except the input and Kafka Streams' internal topics.
    async fn output(&mut self) -> Result<Output, Failure> {
        let mut output = Output::default();
        for (topic_partition, bounds) in self.state().await?.bounds {
            let topic = &topic_partition.0;
            if self.input.topics.contains(topic)
                || is_repartition(topic)
                || topic.ends_with("-changelog")
            {
                continue;
            }
            let mut cursor = Cursor::new(
                &mut self.remote,
                &topic_partition,
                bounds.start..bounds.stable,
                // `is_compacted`
                false,
            );
            while let Some(entry) = cursor.next_committed().await? {
                output.add(
                    self.drill,
                    topic,
                    entry.key.as_deref(),
                    entry.value.as_deref(),
                );
            }
        }
        self.read_sink(&mut output).await?;
        Ok(output)
    }
}
