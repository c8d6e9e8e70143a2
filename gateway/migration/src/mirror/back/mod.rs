//! `fencepost mirror --back`: appends the records that were committed after the cut-over to the
//! original topics, exactly once, and moves the groups there. Fencepost is the *source*, and is
//! only read. The original cluster is the *target*, and holds the progress.

mod aborted;
mod checks;
mod groups;
mod partition;
mod topics;
mod writer;

use std::collections::BTreeMap;
use std::rc::Rc;

use gateway_client::configs::{self, ConfigMap};
use gateway_client::cursor::Cursor;
use gateway_client::remote::ClusterClient;
use gateway_commands::checks::enforce;
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR, print_diagnostic};
use gateway_formats::import::HOSTS_CONFIG;

use self::partition::{Chunk, Partition};
use self::writer::{Writer, read_checkpoints};
use super::{Mirror, MirrorRow, Progress};
use crate::broker::Broker;
use crate::cut_over::read_ends;
use crate::links::Survey;

const NOTHING_COPIED: &str = "this run has copied nothing";
const RESUME: &str = "the rollback is incomplete; run the command again to resume";

struct Rollback<'a> {
    arguments: &'a Mirror,
    fencepost: &'a dyn Broker,
    source: ClusterClient,
    target: ClusterClient,
    survey: &'a Survey,
    /// The selected topics, with their configs on the source.
    topics: BTreeMap<String, ConfigMap>,
    progress: &'a Progress,
}

pub(super) async fn run(
    arguments: &Mirror,
    fencepost: &dyn Broker,
    [mut source, target]: [ClusterClient; 2],
    survey: &Survey,
    progress: &Progress,
) -> Result<Vec<MirrorRow>, Failure> {
    let broker = source.with_retries(configs::for_any_broker).await?;
    if !broker.contains_key(HOSTS_CONFIG) {
        let reason = "with --back, --from must be Fencepost and --to the original cluster";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let names = arguments.selection.required_topics(&mut source).await?;
    let topics = topics::read_configs(&mut source, &names).await?;
    topics::check_origins(&topics, &target.cluster.id)?;
    progress.monitor.set_statuses(Some(Vec::new()));
    // A dry run must not fence another run.
    let mut writer = None;
    if !arguments.dry_run {
        writer = Some(Writer::begin(&target).await?);
    }
    let mut rollback = Rollback {
        arguments,
        fencepost,
        source,
        target,
        survey,
        topics,
        progress,
    };
    let rows = tokio::select! {
        rows = Box::pin(rollback.execute(writer.as_mut())) => rows,
        never = progress.show() => match never {},
    };
    if let Some(writer) = writer {
        writer.abort().await;
    }
    rows
}

impl Rollback<'_> {
    /// Without a writer, it is a dry run.
    async fn execute(&mut self, writer: Option<&mut Writer>) -> Result<Vec<MirrorRow>, Failure> {
        self.target.refresh().await?;
        let mut checkpoints = read_checkpoints(&mut self.target).await?;
        let ends = read_ends(&mut self.source).await;
        let mut checks = self.survey.visibility.clone();
        checks.extend(Box::pin(self.split_checks(&ends, &checkpoints)).await?);
        let mut partitions = Box::pin(self.read_partitions(&ends, &mut checkpoints)).await?;
        self.read_groups(&mut partitions).await?;
        // The applications may be using the finished partitions on the target again.
        partitions.retain(|it| !it.is_finished());
        if !partitions.is_empty() {
            checks.extend(Box::pin(self.obstacles(&partitions)).await?);
            if writer.is_none() {
                checks.extend(Box::pin(self.record_checks(&partitions)).await?);
                checks.extend(Box::pin(self.final_checks(&mut partitions)).await?);
            }
            enforce(&checks, &self.arguments.policy(), NOTHING_COPIED)?;
            if let Some(writer) = writer {
                let done = Box::pin(self.roll_back(writer, &mut partitions)).await;
                done.map_err(|it| with_advice(&it))?;
            }
        }
        Box::pin(self.warn_of_share_groups()).await?;
        let rows = self.topics.keys().map(|topic| MirrorRow {
            topic: topic.clone(),
            partitions: self.source.cluster.partitions_of(topic).count(),
            copied_bytes: (partitions.iter().filter(|it| it.id.topic == *topic))
                .map(|it| it.copied_bytes)
                .sum(),
            state: if self.arguments.dry_run {
                "would-roll-back"
            } else {
                "rolled-back"
            },
        });
        Ok(rows.collect())
    }

    async fn roll_back(
        &mut self,
        writer: &mut Writer,
        partitions: &mut [Partition],
    ) -> Result<(), Failure> {
        Box::pin(self.create_topics()).await?;
        writer.sender.leaders.cluster = Rc::clone(&self.target.cluster);
        let policy = self.arguments.policy();
        enforce(
            &Box::pin(self.record_checks(partitions)).await?,
            &policy,
            NOTHING_COPIED,
        )?;
        Box::pin(self.warn_of_aborted_copies(partitions)).await?;
        for partition in &mut *partitions {
            partition.checkpoint.is_done = false;
        }
        // From here on, the target's end offsets no longer show where the cut-over was.
        self.commit(writer, partitions).await?;
        let remaining = (partitions.iter()).map(|it| it.source.end - it.checkpoint.source_end);
        self.progress.remaining.set(remaining.sum());
        for partition in &mut *partitions {
            Box::pin(self.copy(writer, partition)).await?;
        }
        writer.await_markers().await?;
        let mut checks = Box::pin(self.final_checks(partitions)).await?;
        let obstacles = Box::pin(self.obstacles(partitions)).await?.into_iter();
        checks.extend(obstacles.filter(|it| !it.holds()));
        enforce(&checks, &policy, "no group was moved")?;
        Box::pin(self.finish(writer, partitions)).await
    }

    /// Copies one chunk per transaction. A chunk is read first, so that a slow source cannot make
    /// the transaction time out.
    async fn copy(
        &mut self,
        writer: &mut Writer,
        partition: &mut Partition,
    ) -> Result<(), Failure> {
        let (id, source) = (partition.id.clone(), partition.source);
        if let Some(deleted) = partition.deleted() {
            print_diagnostic(&format!("warning: {partition}: {deleted}"));
        }
        let key = self.key(&id);
        let range = partition.uncopied();
        let mut cursor =
            Cursor::new(&mut self.source, &id, range, partition.is_compacted).with_headers();
        while partition.checkpoint.source_end < source.end {
            let mut chunk = Chunk::default();
            while !chunk.is_full()
                && let Some(entry) = cursor.next_committed().await?
            {
                chunk.push(&entry);
            }
            let (before, bytes) = (partition.checkpoint.source_end, chunk.len as u64);
            partition.advance(&chunk);
            let checkpoint = &partition.checkpoint;
            writer
                .append(&id, chunk.batches, checkpoint.target_end)
                .await?;
            writer.commit([(key.clone(), checkpoint)]).await?;
            partition.copied_bytes += bytes;
            self.progress.bytes.update(|it| it + bytes);
            (self.progress.remaining).update(|it| it - (checkpoint.source_end - before));
        }
        Ok(())
    }

    /// Commits the transaction, with the checkpoints of `partitions`.
    async fn commit(&self, writer: &mut Writer, partitions: &[Partition]) -> Result<(), Failure> {
        let checkpoints = partitions
            .iter()
            .map(|it| (self.key(&it.id), &it.checkpoint));
        writer.commit(checkpoints.collect::<Vec<_>>()).await
    }
}

fn with_advice(failure: &Failure) -> Failure {
    let text = format!(
        "{failure}{}{MESSAGE_SEPARATOR}{RESUME}",
        writer::advice(failure)
    );
    if failure.is_connection_error() {
        Failure::Unreachable(text)
    } else {
        Failure::Rejected(text)
    }
}
