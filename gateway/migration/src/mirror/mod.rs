//! `fencepost mirror`: copies topics into Fencepost at the same offsets. A copy is a read-only
//! *mirror* until it is *promoted* to an ordinary topic. The target holds all state, so any run
//! resumes an earlier one. The source is only read. [`back`] copies in the other direction.

mod back;
mod checks;
mod copy;
mod decided;
mod files;
mod group_configs;
mod offsets;
mod omissions;
mod plan;
mod progress;
mod promote;
mod share_groups;
mod topics;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::{FutureExt as _, join_all};
use gateway_client::remote::ClusterClient;
use gateway_client::security::Security;
use gateway_client::topics::PartitionId;
use gateway_client::{ConnectOptions, configs};
use gateway_commands::monitor::MonitorArgs;
use gateway_commands::output::{
    Columns, Failure, Format, MESSAGE_SEPARATOR, Row, Running, help, joined, print_diagnostic,
    render,
};
use gateway_commands::signals::Signals;
use gateway_formats::import::HOSTS_CONFIG;
use serde::Serialize;

use self::copy::Worker;
pub(super) use self::plan::BATCH_LEN_MAX;
use self::plan::PartitionCopy;
use self::progress::Progress;
use self::topics::Topic;
pub(super) use self::topics::create;
use super::select::Selection;
use super::{TIMEOUT_MS, WORKERS, duration, timeout_as_unreachable};
use crate::access::{copy_acls, copy_quotas};
use crate::broker::Broker;
use crate::cut_over::{Ends, read_ends, was_detached};
use crate::left_out::{Hidden, visibility_checks};
use crate::links::{LinkArgs, Survey};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between refreshes of topics, configs and group offsets with `--follow`.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// Memory for the keys of compacted partitions. A larger partition is read several times.
const KEY_MEMORY: usize = 128 << 20;
const SKIP_DELETED: &str = "skip-deleted";

/// Arguments of `fencepost mirror`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub struct Mirror {
    /// Bootstrap address of the source cluster
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "force")]
    from: Option<String>,
    /// Bootstrap address of the Fencepost cluster; with --back, of the original cluster
    #[arg(long, value_name = "HOST:PORT")]
    to: String,
    #[command(flatten)]
    selection: Selection,
    /// Keep copying new records, topics, configs and group offsets until the topics are promoted
    #[arg(long, group = "mode")]
    follow: bool,
    /// Copy what is there, then make the copy writable while the source stays in use
    #[arg(long, group = "mode")]
    detach: bool,
    /// With a source of `fencepost open`, abort the open transactions whose outcome is unknown
    #[arg(long, requires = "detach")]
    abort_unknown: bool,
    /// With a source of `fencepost open`, accept partitions of which no replica was in sync
    #[arg(long, requires = "detach")]
    allow_stale: bool,
    /// Cut over: check that the source is idle and fully copied, then make the topics writable
    #[arg(long, groups = ["mode", "final"])]
    promote: bool,
    /// Roll back: copy the records committed since the cut-over from Fencepost (--from) into the
    /// original topics (--to), and move the groups there
    #[arg(long, groups = ["mode", "final"], conflicts_with_all = ["force", "acls", "quotas"])]
    back: bool,
    /// Promote without contacting the source, and abort the copied transactions that are open
    #[arg(long, requires = "promote", conflicts_with_all = ["follow", "detach"])]
    force: bool,
    /// Show the checks of --promote or --back, and change nothing
    #[arg(long, requires = "final")]
    dry_run: bool,
    /// Also stop if a check is unknown, as when this client lacks a permission
    #[arg(long)]
    strict: bool,
    /// Continue even if a transactional producer would be split between the clusters
    #[arg(long, requires = "final")]
    allow_split: bool,
    /// How long --promote and --back watch the source for new records and group offsets. It must
    /// exceed the commit interval of consumers that assign their own partitions
    #[arg(long, value_name = "TIME", default_value = "6s", value_parser = duration)]
    quiet_time: Duration,
    #[command(flatten)]
    links: LinkArgs,
    /// Continue even if the source has deleted records that were not copied
    #[arg(long)]
    skip_deleted: bool,
    /// First add all ACLs of the source to the target, whichever topics are selected
    #[arg(long, conflicts_with = "force")]
    acls: bool,
    /// First set all client quotas of the source on the target
    #[arg(long, conflicts_with = "force")]
    quotas: bool,
    /// Properties file with the TLS and SASL settings of the source
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    from_config: Option<Security>,
    /// Properties file with the TLS and SASL settings of the target
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    to_config: Option<Security>,
    #[command(flatten)]
    monitor: MonitorArgs,
    /// Time to wait for a response, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = TIMEOUT_MS)]
    timeout: u64,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The result of a run for one topic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct MirrorRow {
    topic: String,
    partitions: usize,
    copied_bytes: u64,
    state: &'static str,
}

impl Row for MirrorRow {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITIONS", |it| it.partitions.to_string()),
        ("COPIED-BYTES", |it| it.copied_bytes.to_string()),
        ("STATE", |it| it.state.to_owned()),
    ];
}

/// One run of the command.
struct Run<'a> {
    arguments: &'a Mirror,
    progress: &'a Progress,
    survey: &'a Survey,
    fencepost: &'a dyn Broker,
    source: ClusterClient,
    target: ClusterClient,
    /// The selected topics, as of the last refresh.
    topics: BTreeMap<String, Topic>,
    copies: BTreeMap<PartitionId, PartitionCopy>,
    workers: Vec<Worker<'a>>,
}

impl Mirror {
    /// Runs the command.
    pub fn run(self, fencepost: &dyn Broker) -> Running<'_> {
        Box::pin(self.execute(fencepost))
    }

    async fn execute(self, fencepost: &dyn Broker) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<MirrorRow>();
        }
        let progress = Progress::new();
        match progress
            .monitor
            .serve(&self.monitor, Box::pin(self.mirror(fencepost, &progress)))
            .await
        {
            Ok(output) => Ok(output),
            // An incomplete copy is a failure (exit code 1), not an inconclusive result.
            Err(Failure::Inconclusive(reason)) => Err(Failure::Rejected(reason)),
            Err(failure) => Err(timeout_as_unreachable(failure)),
        }
    }

    async fn mirror(&self, fencepost: &dyn Broker, progress: &Progress) -> Result<String, Failure> {
        let connect =
            |to, config: &Option<_>| ConnectOptions::to(to, config.as_ref(), self.timeout);
        let mut target = ClusterClient::open(&connect(&self.to, &self.to_config)).await?;
        // Only a Fencepost broker that supports mirrors reports this config.
        if !self.back
            && !target
                .with_retries(configs::for_any_broker)
                .await?
                .contains_key(HOSTS_CONFIG)
        {
            return Err(Failure::Usage(format!(
                "{} is not a Fencepost broker that can be a mirror; to undo a cut-over, use --back",
                self.to
            )));
        }
        let Some(from) = self.from.as_ref().filter(|_| !self.force) else {
            if self.from.is_some() {
                print_diagnostic(
                    &"warning: --force ignores --from, and promotes mirrors of any source",
                );
            }
            return render(&self.force_promote(&mut target).await?, self.format);
        };
        let mut source = ClusterClient::open(&connect(from, &self.from_config)).await?;
        if source.cluster.id == target.cluster.id {
            let reason = format!(
                "--from and --to have the same cluster id, {}",
                source.cluster.id
            );
            return Err(Failure::Usage(reason));
        }
        if self.promote && source.cluster.is_opened() {
            let reason = "the source is `fencepost open`, which shows no client; use --detach";
            return Err(Failure::Usage(reason.to_owned()));
        }
        let hidden = Hidden::find(&mut source).await?;
        let omissions = Box::pin(self.omissions(&mut source, &target.cluster, &hidden)).await?;
        let survey = &Survey {
            arguments: self.links.clone(),
            is_rollback: self.back,
            inventory: self.links.inventory().await?,
            visibility: visibility_checks(&omissions),
            hidden,
        };
        if self.promote || self.back || self.strict {
            self.stop_early(&survey.visibility)?;
        }
        if self.follow {
            for omission in &omissions {
                print_diagnostic(omission);
            }
        }
        progress.problems.replace(
            omissions
                .iter()
                .filter(|it| it.inconclusive)
                .map(ToString::to_string)
                .collect(),
        );
        let rows = if self.back {
            Box::pin(back::run(
                self,
                fencepost,
                [source, target],
                survey,
                progress,
            ))
            .await?
        } else {
            Box::pin(self.copy(fencepost, [source, target], survey, progress)).await?
        };
        omissions
            .iter()
            .filter(|it| !it.inconclusive)
            .for_each(|it| print_diagnostic(it));
        let output = render(&rows, self.format)?;
        match omissions::require_conclusive(&omissions, "only the other topics were copied") {
            Ok(()) => Ok(output),
            Err(failure) => Err(failure.with_output(output)),
        }
    }

    async fn copy(
        &self,
        fencepost: &dyn Broker,
        [source, target]: [ClusterClient; 2],
        survey: &Survey,
        progress: &Progress,
    ) -> Result<Vec<MirrorRow>, Failure> {
        let worker = |_| Worker {
            source: source.fork(),
            target: target.fork(),
            skips_deleted: self.skip_deleted,
            progress,
        };
        let mut run = Run {
            workers: (0..WORKERS).map(worker).collect(),
            arguments: self,
            progress,
            survey,
            fencepost,
            source,
            target,
            topics: BTreeMap::new(),
            copies: BTreeMap::new(),
        };
        let mut signals = Signals::new().map_err(|error| Failure::Rejected(error.to_string()))?;
        tokio::select! {
            done = Box::pin(run.execute()) => done?,
            never = progress.show() => match never {},
            signal = signals.next() => if !self.follow {
                return Err(Failure::Rejected(format!("{signal}: run the command again to resume")));
            },
        }
        let ends = if self.follow {
            Ends::new()
        } else {
            read_ends(&mut run.target).await
        };
        Ok(run.rows(&ends))
    }
}

impl Run<'_> {
    async fn execute(&mut self) -> Result<(), Failure> {
        let arguments = self.arguments;
        if arguments.promote && !arguments.dry_run {
            arguments.stop_early(&Box::pin(self.split_checks()).await?)?;
        }
        if arguments.acls && !arguments.dry_run {
            Box::pin(copy_acls(&mut self.source.client, &mut self.target.client)).await?;
        }
        if arguments.quotas && !arguments.dry_run {
            Box::pin(copy_quotas(
                &mut self.source.client,
                &mut self.target.client,
            ))
            .await?;
        }
        if arguments.follow {
            return self.follow().await;
        }
        self.catch_up().await?;
        if arguments.promote && !self.mirrors().is_empty() {
            return Box::pin(self.cut_over()).await;
        }
        if (arguments.promote || arguments.detach) && !arguments.dry_run {
            self.make_writable().await?;
        }
        Ok(())
    }

    /// Copies continuously, and retries through an outage of either cluster without a time limit.
    async fn follow(&mut self) -> Result<(), Failure> {
        let mut is_failing = false;
        loop {
            let outcome = self.follow_one_interval().await;
            self.progress.monitor.set_failing(outcome.is_err());
            match outcome {
                Ok(true) => return Ok(()),
                Ok(false) if std::mem::take(&mut is_failing) => {
                    print_diagnostic(&"the copy has resumed");
                }
                Ok(false) => {}
                Err(failure) if failure.is_transient() => {
                    print_diagnostic(&format!("warning: {failure}; retrying"));
                    is_failing = true;
                    self.source.client.sleep(SYNC_INTERVAL).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Follows for one [`SYNC_INTERVAL`]. Returns whether every topic has been promoted.
    async fn follow_one_interval(&mut self) -> Result<bool, Failure> {
        self.catch_up().await?;
        if self.mirrors().is_empty() && !self.topics.is_empty() {
            return Ok(true);
        }
        let deadline = self.source.client.monotonic() + SYNC_INTERVAL;
        while self.source.client.monotonic() < deadline {
            self.source.client.sleep(POLL_INTERVAL).await;
            self.copy_to_end().await?;
        }
        Ok(false)
    }

    /// Copies topics, records, group configs and group offsets as they are now.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        self.sync_topics().await?;
        // Read the group offsets before the records, so that the copy reaches every offset.
        let (selection, mirrors) = (&self.arguments.selection, self.mirrors());
        // Opened files then add the offsets of the commits that are about to be completed.
        let is_stable = self.arguments.detach && self.source.cluster.is_opened();
        let groups = selection
            .groups(&mut self.source, &mirrors, is_stable)
            .await?;
        let share_groups = selection.share_groups(&mut self.source, &mirrors).await?;
        while !self.copy_to_end().await? {
            self.source.client.sleep(POLL_INTERVAL).await;
            self.sync_topics().await?;
        }
        Box::pin(self.copy_group_configs(&groups, &share_groups)).await?;
        Box::pin(self.copy_start_offsets(&share_groups)).await?;
        self.commit_offsets(&groups).await.map(drop)
    }

    /// Copies up to the current high watermarks. Returns whether every partition caught up.
    async fn copy_to_end(&mut self) -> Result<bool, Failure> {
        let began = self.progress.clock.monotonic();
        let mut assignments: Vec<Vec<&mut PartitionCopy>> =
            self.workers.iter().map(|_| Vec::new()).collect();
        let copies = self.copies.values_mut();
        let copies = copies.filter(|it| {
            self.topics
                .get(&it.topic_partition.topic)
                .is_some_and(|it| !it.is_promoted)
        });
        for (number, copy) in copies.enumerate() {
            assignments[number % WORKERS].push(copy);
        }
        let tasks = self
            .workers
            .iter_mut()
            .zip(assignments)
            .map(|(worker, assignment)| {
                worker.source.cluster = self.source.cluster.clone();
                worker.target.cluster = self.target.cluster.clone();
                if self.arguments.dry_run {
                    Box::pin(worker.assume_copied(assignment)).left_future()
                } else {
                    Box::pin(worker.copy_to_end(assignment)).right_future()
                }
            });
        let is_complete = join_all(tasks).await.into_iter().all(|complete| complete);
        let mut failures: Vec<_> = self
            .copies
            .values_mut()
            .filter_map(|it| it.failure.take())
            .collect();
        if failures.is_empty() {
            if is_complete {
                self.progress.caught_up_at.set(began);
            }
            return Ok(is_complete);
        }
        failures.dedup();
        if self.source.cluster.is_opened() && failures.iter().any(files::is_loss) {
            failures.push(Failure::Inconclusive(files::LOSS_ADVICE.to_owned()));
        }
        let (transient, permanent): (Vec<_>, Vec<_>) =
            failures.into_iter().partition(Failure::is_transient);
        if !permanent.is_empty() {
            return Err(Failure::Rejected(joined(&permanent, MESSAGE_SEPARATOR)));
        }
        let connection_error = transient.iter().find(|it| it.is_connection_error());
        Err(connection_error.map_or_else(
            || Failure::Inconclusive(joined(&transient, MESSAGE_SEPARATOR)),
            Clone::clone,
        ))
    }

    /// The selected topics that have not been promoted.
    fn mirrors(&self) -> Vec<String> {
        let mirrors = self.topics.iter().filter(|(_, topic)| !topic.is_promoted);
        mirrors.map(|(name, _)| name.clone()).collect()
    }

    fn rows(&self, ends: &Ends) -> Vec<MirrorRow> {
        let rows = self.topics.iter().map(|(name, topic)| {
            let side = if self.arguments.dry_run {
                &self.source
            } else {
                &self.target
            };
            let topic_partitions = || side.cluster.partitions_of(name);
            MirrorRow {
                topic: name.clone(),
                partitions: topic_partitions().count(),
                copied_bytes: topic_partitions()
                    .filter_map(|(tp, _)| Some(self.copies.get(tp)?.bytes))
                    .sum(),
                state: match (
                    topic.is_promoted,
                    was_detached(ends, name).unwrap_or(self.arguments.detach),
                ) {
                    (false, _) if self.arguments.dry_run => "would-promote",
                    (false, _) => "mirror",
                    (true, false) => "promoted",
                    (true, true) => "detached",
                },
            }
        });
        rows.collect()
    }
}
