//! The fault scenarios (presets) of `fencepost drill` that run a second instance of the application
//! under test: a rebalance, and a zombie that resumes after it was replaced. A verdict of
//! `Level::Note` is reported as skipped, and `Level::Unknown` as inconclusive.

use std::collections::BTreeSet;

use gateway_client::groups;
use gateway_commands::output::Failure;

use super::against::{Member, Members, remove_members};
use super::preset::{Preset, Verdict};
use super::processes::{Process, instance_log, last_line};
use super::run::{POLL_INTERVAL, Run};
use crate::report::Level;

impl Run<'_> {
    /// Starts the second instance, and waits until it has joined a group. `rebalance` delays
    /// heartbeats, so the first instance gets more input before it learns of the rebalance.
    pub(super) async fn begin_rebalance(&mut self, preset: Preset) -> Result<(), Failure> {
        let before = self.members().await?;
        if before.is_empty() {
            let reason = "the application is not a member of a consumer group";
            self.verdict = Verdict::new(Level::Note, reason);
            return Ok(());
        }
        self.inject(preset).await?;
        let has_joined = async |run: &mut Self| Ok(!run.members().await?.is_subset(&before));
        self.add_instance(preset, "join a group", has_joined).await
    }

    /// Waits until the rebalance is over, so that both instances share the remaining input.
    pub(super) async fn end_rebalance(&mut self) -> Result<(), Failure> {
        self.remove_faults().await?;
        let deadline = self.remote.client.monotonic() + self.drill.stuck_after;
        while self.remote.client.monotonic() < deadline {
            if self.are_groups_stable().await? {
                return Ok(());
            }
            self.remote.client.sleep(POLL_INTERVAL).await;
        }
        let reason = "the rebalance did not end within --stuck-after";
        self.verdict = Verdict::new(Level::Fail, reason);
        Ok(())
    }

    /// Pauses the first instance, whose offset commit is being rejected, until a second one has
    /// processed the same records.
    pub(super) async fn make_zombie(&mut self) -> Result<(), Failure> {
        self.instances[0].iter().for_each(Process::pause);
        self.remove_faults_after_last_request().await?;
        self.end_sessions(Members::All).await?;
        let has_taken_over = async |run: &mut Self| {
            let state = run.state().await?;
            Ok(run.uncommitted_input(&state).await.is_none())
        };
        self.add_instance(Preset::Zombie, "take over", has_taken_over)
            .await?;
        self.instances[0].iter().for_each(Process::resume);
        Ok(())
    }

    /// Whether an instance that has exited must stay down because the other one has replaced it.
    /// If they share a transactional ID, each restart would fence the other.
    pub(super) async fn is_replaced(&mut self, instance: usize) -> Result<bool, Failure> {
        let other = self.instances[1 - instance].as_mut();
        let other_runs = other.is_some_and(|other| other.exit_status().is_none());
        Ok(other_runs && self.txn_id_count().await? <= self.first_instance_txn_ids)
    }

    /// Starts the second instance, and waits until `is_reached`. `goal` describes that condition
    /// for the report. If it is never reached, the preset is skipped or inconclusive.
    async fn add_instance(
        &mut self,
        preset: Preset,
        goal: &str,
        is_reached: impl AsyncFn(&mut Self) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        self.first_instance_txn_ids = self.txn_id_count().await?;
        self.start_instance(1)?;
        let timeout = self.drill.stuck_after;
        let deadline = self.remote.client.monotonic() + timeout;
        self.verdict = loop {
            self.remote.client.sleep(POLL_INTERVAL).await;
            if is_reached(self).await? {
                self.verdict = preset.pass_verdict();
                return Ok(());
            }
            if let Some(status) = self.instances[1].as_mut().and_then(Process::exit_status) {
                let last_log_line = last_line(&instance_log(self.dir.path(), 1));
                let reason = format!(
                    "a second instance exited ({status}): {last_log_line}; use {{instance}} to \
                     give each its own ports and IDs"
                );
                break Verdict::new(Level::Note, reason);
            }
            if self.remote.client.monotonic() >= deadline {
                let reason = format!("a second instance did not {goal} within {timeout:?}");
                break Verdict::new(Level::Unknown, reason);
            }
        };
        self.instances[1] = None;
        Ok(())
    }

    /// Spares the wait for the session timeouts of an application that has stopped.
    pub(super) async fn end_sessions(&mut self, which: Members<'_>) -> Result<(), Failure> {
        for listed in self.groups().await? {
            remove_members(&mut self.remote.client, &listed.group, which).await?;
        }
        Ok(())
    }

    async fn txn_id_count(&self) -> Result<usize, Failure> {
        let ids = self.clients().await?.flat_map(|it| it.transactional_ids);
        Ok(ids.collect::<BTreeSet<_>>().len())
    }

    pub(super) async fn are_groups_stable(&mut self) -> Result<bool, Failure> {
        Ok(self
            .groups()
            .await?
            .iter()
            .all(|it| matches!(&*it.state, "Stable" | "Empty")))
    }

    pub(super) async fn members(&mut self) -> Result<BTreeSet<Member>, Failure> {
        let mut all = BTreeSet::new();
        for listed in self.groups().await? {
            let members = groups::describe(&mut self.remote.client, &listed.group)
                .await?
                .members;
            all.extend((members.iter()).map(|it| (listed.group.clone(), it.member_id.to_string())));
        }
        Ok(all)
    }
}
