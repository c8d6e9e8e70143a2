//! One run of `fencepost drill`. It starts a broker, a proxy and the application under test,
//! feeds the input slice by slice, and injects the faults of one scenario (a preset).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gateway_client::ConnectOptions;
use gateway_client::admin::Admin;
use gateway_client::remote::ClusterClient;
use gateway_client::sandbox::Kind;
use gateway_commands::faults;
use gateway_commands::output::Failure;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::against::{Against, Members};
use super::crash::Recovery;
use super::cycle::Phase;
use super::input::{self, Input, SLICES, Slice};
use super::output::Output;
use super::preset::{Preset, Verdict, Victim};
use super::processes::{BROKER_DATA, BROKER_LOG, Process, instance_log, last_line};
use super::progress::State;
use super::tracer::{Point, Trace, Tracer};
use super::{Drill, known_bugs};
use crate::TIMEOUT_MS;
use crate::broker::{Addresses, Broker};
use crate::mirror::create;
use crate::report::Level;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum restarts of an application that keeps exiting without making progress.
const RESTARTS_MAX: u32 = 5;
const QUIET_TIME: Duration = Duration::from_secs(3);
const NOT_FIRED: &str = "the application sent no request that it applies to";

pub(super) struct Run<'a> {
    pub(super) drill: &'a Drill,
    fencepost: &'a dyn Broker,
    pub(super) input: &'a Input,
    /// The cluster to use in place of a temporary broker.
    pub(super) against: Option<&'a Against>,
    is_baseline: bool,
    /// Instances of the application. Only some presets start the second.
    pub(super) instances: [Option<Process>; 2],
    /// How many transactional IDs there were when the second instance started.
    pub(super) first_instance_txn_ids: usize,
    broker: Option<Process>,
    /// Those of the temporary broker, or else of the proxy.
    addresses: Addresses,
    /// The proxy's address, for the application.
    bootstrap: String,
    pub(super) tracer: Arc<Tracer>,
    /// The input that a run with a backlog or a stream has yet to write.
    pub(super) unfed: &'a [Slice],
    pub(super) recovery: Recovery,
    pub(super) remote: ClusterClient,
    /// The preset, from when it is injected until it has fired.
    armed_preset: Option<Preset>,
    /// The verdict to report if the output is correct.
    pub(super) verdict: Verdict,
    restarts: u32,
    /// When to warn of each topic that has no input.
    pub(super) unfed_topics: BTreeMap<String, Duration>,
    /// Declared last, so that it is removed after the processes have ended.
    pub(super) dir: TempDir,
}

/// How a run gets its input, and its fault, if any.
#[derive(Debug, Clone)]
pub(super) enum Scenario {
    Slices(Option<Preset>),
    Backlog(Option<Point>),
}

pub(super) struct RunResult {
    /// The output, or why the application did not finish.
    pub(super) output: Result<Output, String>,
    /// The verdict to report if the output is correct.
    pub(super) verdict: Verdict,
    /// A run without faults is stuck, with exactly the last record of each partition uncommitted.
    pub(super) is_one_behind: bool,
    pub(super) cluster_id: String,
    pub(super) trace: Trace,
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

fn broker_start_failed(error: impl std::fmt::Display) -> Failure {
    Failure::Inconclusive(format!("failed to start a broker or proxy: {error}"))
}

impl<'a> Run<'a> {
    pub(super) async fn execute(
        drill: &'a Drill,
        fencepost: &'a dyn Broker,
        input: &'a Input,
        scenario: &Scenario,
        against: Option<&'a Against>,
        expected: &Output,
    ) -> Result<RunResult, Failure> {
        let dir = tempfile::Builder::new()
            .prefix("fencepost-drill-")
            .tempdir()
            .map_err(broker_start_failed)?;
        let tracer = Tracer::new(match scenario {
            Scenario::Backlog(point) => point.clone(),
            Scenario::Slices(_) => None,
        });
        let stop = CancellationToken::new();
        let _proxy = stop.drop_guard_ref();
        let start_proxy = |cluster: &ConnectOptions| {
            let sandbox = against.map(|it| Arc::clone(&it.sandbox));
            let started = fencepost.start_proxy(cluster, sandbox, tracer.clone(), stop.clone());
            started.map_err(broker_start_failed)
        };
        let connect = |it: &Addresses| ConnectOptions::to(&it.kafka, None, TIMEOUT_MS);
        let (broker, bootstrap, addresses) = if let Some(against) = against {
            against.clean().await?;
            let proxy = start_proxy(&against.connect)?;
            (None, proxy.kafka.clone(), proxy)
        } else {
            let started = Process::broker(fencepost, drill, dir.path(), "127.0.0.1:0");
            let (broker, own) = started.map_err(broker_start_failed)?;
            (Some(broker), start_proxy(&connect(&own))?.kafka, own)
        };
        let mut run = Self {
            remote: ClusterClient::open(&connect(&addresses)).await?,
            drill,
            fencepost,
            input,
            instances: [None, None],
            first_instance_txn_ids: 0,
            broker,
            addresses,
            bootstrap,
            tracer,
            unfed: &[],
            recovery: Recovery::NoFault,
            armed_preset: None,
            verdict: Verdict::new(Level::Note, NOT_FIRED),
            restarts: 0,
            unfed_topics: BTreeMap::new(),
            is_baseline: matches!(scenario, Scenario::Slices(None)),
            against,
            dir,
        };
        let output = Box::pin(run.feed(scenario, expected)).await;
        run.check_sandbox()?;
        let mut output = output?;
        if let Err(stuck) = &mut output
            && matches!(scenario, Scenario::Slices(Some(it)) if it.disconnects())
            && let Some(advice) =
                known_bugs::hang_after_disconnect(&run.dir.path().join(BROKER_LOG))
        {
            *stuck = format!("{stuck}. {advice}");
        }
        let is_stuck = run.is_baseline && output.is_err();
        let is_one_behind = is_stuck && run.state().await?.is_one_behind(&input.topics);
        let trace = run.tracer.state.lock().trace.clone();
        Ok(RunResult {
            output,
            is_one_behind,
            trace,
            verdict: run.verdict,
            cluster_id: run.remote.cluster.id.clone(),
            dir: run.dir,
        })
    }

    /// Feeds all input. Returns the output, or the reason why the application is stuck.
    async fn feed(
        &mut self,
        scenario: &Scenario,
        expected: &Output,
    ) -> Result<Result<Output, String>, Failure> {
        self.create_topics().await?;
        self.reset_sink().await?;
        self.start_instance(0)?;
        let mut stuck = match scenario {
            Scenario::Slices(Some(Preset::Scale)) => self.feed_while_scaling().await?,
            Scenario::Slices(preset) => self.feed_slices(*preset).await?,
            Scenario::Backlog(_) => self.feed_backlog().await?,
        };
        // Later input has passed through the application, so it has nothing older left to write.
        if stuck.is_none()
            && self.recovery == Recovery::Confirmed
            && self.drill.quiet_time.is_none()
        {
            let output = self.output().await?;
            if output.compare(expected, self.drill.at_least_once).is_none() {
                return Ok(Ok(output));
            }
        }
        if stuck.is_none() {
            stuck = self
                .wait(self.drill.quiet_time.unwrap_or(QUIET_TIME))
                .await?;
        }
        match stuck {
            Some(stuck) => Ok(Err(stuck)),
            None => self.output().await.map(Ok),
        }
    }

    /// Writes each slice when the previous one is committed. `Some` if the application is stuck.
    async fn feed_slices(&mut self, preset: Option<Preset>) -> Result<Option<String>, Failure> {
        let slices = &self.input.slices;
        // Inject after the first slice if possible, so that the application has state to lose. A
        // rebalance leaves one slice for the new assignment.
        let last = SLICES - 1 - usize::from(preset == Some(Preset::Rebalance));
        let fault_slice =
            (1 + usize::try_from(self.drill.seed % last as u64).unwrap_or(0)).min(slices.len() - 1);
        for (number, slice) in slices.iter().enumerate() {
            match preset {
                Some(Preset::AbortedInput) => input::write_aborted(&mut self.remote, slice).await?,
                Some(Preset::Rebalance) if number == fault_slice => {
                    self.begin_rebalance(Preset::Rebalance).await?;
                }
                Some(Preset::Rebalance) if number == fault_slice + 1 => {
                    self.end_rebalance().await?;
                }
                Some(preset) if number == fault_slice => {
                    self.inject(preset).await?;
                    self.armed_preset = Some(preset);
                }
                _ => {}
            }
            if number > 0 {
                self.tracer.state.lock().phase = Phase::Rest;
            }
            self.remote.write(slice).await?;
            if let Some(stuck) = self.wait(Duration::ZERO).await? {
                return Ok(Some(stuck));
            }
        }
        if let Some(preset @ Preset::AbortedInput) = preset {
            // If read, these records would restore old values, so `--compare last-per-key` detects
            // the error too.
            input::write_aborted(&mut self.remote, &slices[0]).await?;
            self.verdict = preset.pass_verdict();
        }
        Ok(None)
    }

    async fn create_topics(&mut self) -> Result<(), Failure> {
        // Recorded input can be of any age, and a slice is written as one batch.
        let configs = [("retention.ms", "-1"), ("max.message.bytes", "8388608")];
        let configs = self
            .against
            .iter()
            .flat_map(|_| configs)
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let configs = configs.collect();
        for topic in self.input.topics.iter().chain(&self.drill.topic) {
            let created = create(
                &mut self.remote,
                topic,
                self.drill.partitions.into(),
                &configs,
            )
            .await;
            created.map_err(|reason| Failure::Usage(reason.to_string()))?;
            self.against
                .map_or(Ok(()), |it| it.sandbox.require(Kind::Topic, topic))?;
            let retry = self.remote.retry().starting_at(POLL_INTERVAL);
            self.remote.await_partitions(topic, 1, retry).await?;
        }
        Ok(())
    }

    fn check_sandbox(&self) -> Result<(), Failure> {
        Ok(self.against.map_or(Ok(()), |it| it.sandbox.check())?)
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(&self.addresses.admin)
    }

    pub(super) async fn inject(&self, preset: Preset) -> Result<(), Failure> {
        for rule in preset.rules() {
            faults::add(&self.admin(), &rule).await?;
        }
        let trace = &mut self.tracer.state.lock().trace;
        trace.fault_at = trace.events.len();
        Ok(())
    }

    pub(super) async fn remove_faults(&self) -> Result<(), Failure> {
        for fault in faults::list(&self.admin()).await? {
            faults::remove(&self.admin(), fault.id).await?;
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
        let (dir, bootstrap) = (self.dir.path(), &self.bootstrap);
        let started = Process::application(self.drill, dir, bootstrap, instance);
        let failed =
            |error| Failure::Usage(format!("failed to run {}: {error}", self.drill.command[0]));
        let process = self.instances[instance].insert(started.map_err(failed)?);
        self.tracer.state.lock().application = Some(process.group());
        Ok(())
    }

    pub(super) async fn kill_and_restart(&mut self, removed: Members<'_>) -> Result<(), Failure> {
        self.instances[0] = None;
        self.tracer.drop_requests();
        self.end_sessions(removed).await?;
        self.start_instance(0)
    }

    /// Waits until all input is processed and the state is stable for `quiet`. `Some` if stuck.
    pub(super) async fn wait(&mut self, quiet: Duration) -> Result<Option<String>, Failure> {
        let clock = self.remote.client.fork();
        let (mut last, mut changed_at, mut progress_at) =
            (State::default(), clock.monotonic(), clock.monotonic());
        loop {
            clock.sleep(POLL_INTERVAL).await;
            self.check_sandbox()?;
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
            if self.is_baseline {
                self.warn_of_unfed_topics(&last).await?;
            }
            let pending = self.pending_work(&last).await;
            if pending.is_none() && now >= changed_at + quiet && !self.tracer.is_firing() {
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
                if self.instances[1 - instance].is_none() {
                    self.end_sessions(Members::Dynamic).await?;
                }
                self.start_instance(instance)?;
            }
        }
        Ok(None)
    }

    /// Returns whether the preset's fault has just fired. If so, restarts or pauses the process
    /// that the preset targets.
    async fn poll_fault(&mut self) -> Result<bool, Failure> {
        if let Some(point) = self.tracer.fired() {
            return self.crash(&point).await.map(|()| true);
        }
        let Some(preset) = self.armed_preset else {
            return Ok(false);
        };
        let faults = faults::list(&self.admin()).await?;
        if faults.iter().all(|fault| fault.fired == 0) {
            return Ok(false);
        }
        self.armed_preset = None;
        self.verdict = preset.pass_verdict();
        self.tracer.state.lock().trace.move_fault_to_match(preset);
        match preset.victim() {
            None => {}
            Some(Victim::Broker) => {
                self.broker = None;
                let started = Process::broker(
                    self.fencepost,
                    self.drill,
                    self.dir.path(),
                    &self.addresses.kafka,
                );
                let (broker, addresses) = started.map_err(broker_start_failed)?;
                (self.broker, self.addresses) = (Some(broker), addresses);
            }
            Some(Victim::Application) => {
                self.instances[0] = None;
                self.remove_faults_after_last_request().await?;
                // A static member must cope with its old session, as after a quick restart.
                self.kill_and_restart(Members::Dynamic).await?;
            }
            // Pause the instance until a second one has processed the same records.
            Some(Victim::Zombie) => self.make_zombie().await?,
        }
        Ok(true)
    }
}
