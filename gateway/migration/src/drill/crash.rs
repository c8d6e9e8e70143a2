//! The runs in which the application works through a backlog, and meets a crash point in it.

use std::time::Duration;

use gateway_commands::output::Failure;

use super::against::Members;
use super::cycle::Phase;
use super::preset::Preset;
use super::processes::Process;
use super::run::Run;
use super::tracer::Point;

/// How long an application may take to exit after SIGTERM, as on Kubernetes.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// What has happened since the last fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    NoFault,
    /// A batch was rejected, and the application was left to react.
    AfterError,
    /// The application was restarted, or has had its response.
    Begun,
    /// After that, it has caught up and received further input.
    Confirmed,
}

impl Run<'_> {
    /// Feeds a tenth of the input, so that the application has state to lose, and then a backlog.
    /// More arrives during a fault, and the last tenth after it. `Some` if it is stuck.
    pub(super) async fn feed_backlog(&mut self) -> Result<Option<String>, Failure> {
        self.unfed = &self.input.tenths;
        if self.unfed.len() > 1 {
            self.feed_next().await?;
            if let Some(stuck) = self.wait_or_restart().await? {
                return Ok(Some(stuck));
            }
        }
        self.instances[0].iter().for_each(Process::pause);
        for _ in 0..self.unfed.len().saturating_sub(2).max(1) {
            self.feed_next().await?;
        }
        self.tracer.state.lock().phase = Phase::Backlog;
        self.instances[0].iter().for_each(Process::resume);
        loop {
            let stuck = self.wait_or_restart().await?;
            if stuck.is_some() || self.unfed.is_empty() {
                return Ok(stuck);
            }
            self.tracer.state.lock().phase = Phase::Rest;
            if self.recovery == Recovery::Begun {
                self.recovery = Recovery::Confirmed;
            }
            self.feed_next().await?;
        }
    }

    pub(super) async fn feed_next(&mut self) -> Result<(), Failure> {
        if let Some(slice) = self.unfed.split_off_first() {
            self.remote.write(slice).await?;
        }
        Ok(())
    }

    /// To stop at a rejected record is safe, so such an application is restarted once.
    async fn wait_or_restart(&mut self) -> Result<Option<String>, Failure> {
        let stuck = self.wait(Duration::ZERO).await?;
        if stuck.is_none() || self.recovery != Recovery::AfterError {
            return Ok(stuck);
        }
        self.recovery = Recovery::Begun;
        self.verdict.detail +=
            ", but the application then stopped without exiting, and was restarted";
        self.kill_and_restart(Members::All).await?;
        self.wait(Duration::ZERO).await
    }

    /// Completes a fault that the tracer has begun.
    pub(super) async fn crash(&mut self, point: &Point) -> Result<(), Failure> {
        self.verdict = point.preset.pass_verdict();
        self.recovery = Recovery::Begun;
        if self.unfed.len() > 1 && !point.preset.kills_at_once() {
            self.feed_next().await?;
        }
        match point.preset {
            Preset::Hold | Preset::SlowResponse => self.remote.client.sleep(point.hold_time).await,
            Preset::Terminate => self.await_exit(0).await,
            Preset::ProduceError => self.recovery = Recovery::AfterError,
            _ => {}
        }
        if !matches!(point.preset, Preset::ProduceError | Preset::SlowResponse) {
            self.kill_and_restart(Members::All).await?;
        }
        self.tracer.end_fault();
        Ok(())
    }

    /// Waits until an instance has reacted to SIGTERM, and kills it if it does not.
    pub(super) async fn await_exit(&mut self, instance: usize) {
        let mut retry = self.remote.client.retry_for(GRACE_PERIOD);
        if let Some(mut process) = self.instances[instance].take() {
            while (process.exit_status().is_none() || process.group().has_members())
                && retry.again().await
            {}
        }
    }
}
