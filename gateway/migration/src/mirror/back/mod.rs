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
use std::time::Duration;

use gateway_client::configs::{self, ConfigMap};
use gateway_client::cursor::Cursor;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR, print_diagnostic};
use gateway_formats::import::HOSTS_CONFIG;

use self::partition::{Chunk, Partition};
use self::writer::Writer;
use super::promote::fail_if_any;
use super::{Mirror, MirrorRow, Progress};
use crate::broker::Broker;

/// The least time for which the source must remain unchanged.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const RESUME: &str = "the rollback is incomplete; run the command again to resume";

struct Rollback<'a> {
    arguments: &'a Mirror,
    fencepost: &'a dyn Broker,
    source: ClusterClient,
    target: ClusterClient,
    writer: Writer,
    /// The selected topics, with their configs on the source.
    topics: BTreeMap<String, ConfigMap>,
    progress: &'a Progress,
}

pub(super) async fn run(
    arguments: &Mirror,
    fencepost: &dyn Broker,
    mut source: ClusterClient,
    target: ClusterClient,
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
    let mut rollback = Rollback {
        writer: Writer::begin(&target).await?,
        arguments,
        fencepost,
        source,
        target,
        topics,
        progress,
    };
    let rows = tokio::select! {
        rows = Box::pin(rollback.execute()) => rows,
        never = progress.show() => match never {},
    };
    rollback.writer.abort().await;
    rows
}

impl Rollback<'_> {
    async fn execute(&mut self) -> Result<Vec<MirrorRow>, Failure> {
        let mut partitions = Box::pin(self.read_partitions()).await?;
        self.read_groups(&mut partitions).await?;
        // The applications may be using the finished partitions on the target again.
        partitions.retain(|it| !it.is_finished());
        if !partitions.is_empty() {
            let quiet_until = self.source.client.monotonic() + QUIET_PERIOD;
            let reasons = Box::pin(self.obstacles(&partitions)).await?;
            fail_if_any(reasons, "this run has copied nothing")?;
            (Box::pin(self.roll_back(&mut partitions, quiet_until)).await)
                .map_err(|it| with_advice(&it))?;
        }
        Box::pin(self.warn_of_share_groups()).await?;
        let rows = self.topics.keys().map(|topic| MirrorRow {
            topic: topic.clone(),
            partitions: self.source.cluster.partitions_of(topic).count(),
            copied_bytes: (partitions.iter().filter(|it| it.id.topic == *topic))
                .map(|it| it.copied_bytes)
                .sum(),
            state: "rolled-back",
        });
        Ok(rows.collect())
    }

    async fn roll_back(
        &mut self,
        partitions: &mut [Partition],
        quiet_until: Duration,
    ) -> Result<(), Failure> {
        Box::pin(self.create_topics()).await?;
        let reasons = Box::pin(self.unacceptable_records(partitions)).await?;
        fail_if_any(reasons, "this run has copied nothing")?;
        Box::pin(self.warn_of_aborted_copies(partitions)).await?;
        for partition in &mut *partitions {
            partition.checkpoint.is_done = false;
        }
        // From here on, the target's end offsets no longer show where the cut-over was.
        self.commit(partitions).await?;
        let remaining = (partitions.iter()).map(|it| it.source.end - it.checkpoint.source_end);
        self.progress.remaining.set(remaining.sum());
        for partition in &mut *partitions {
            Box::pin(self.copy(partition)).await?;
        }
        let mut reasons = Vec::new();
        for partition in &*partitions {
            reasons.extend(Box::pin(self.lost_tombstones(partition)).await?);
        }
        let client = &self.source.client;
        (client.sleep(quiet_until.saturating_sub(client.monotonic()))).await;
        reasons.extend(Box::pin(self.refresh(partitions)).await?);
        reasons.extend(Box::pin(self.obstacles(partitions)).await?);
        fail_if_any(reasons, "no group was moved")?;
        Box::pin(self.finish(partitions)).await
    }

    /// Copies one chunk per transaction. A chunk is read first, so that a slow source cannot make
    /// the transaction time out.
    async fn copy(&mut self, partition: &mut Partition) -> Result<(), Failure> {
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
            (self
                .writer
                .append(&id, chunk.batches, checkpoint.target_end))
            .await?;
            self.writer.commit([(key.clone(), checkpoint)]).await?;
            partition.copied_bytes += bytes;
            self.progress.bytes.update(|it| it + bytes);
            (self.progress.remaining).update(|it| it - (checkpoint.source_end - before));
        }
        Ok(())
    }

    /// Commits the transaction, with the checkpoints of `partitions`.
    async fn commit(&mut self, partitions: &[Partition]) -> Result<(), Failure> {
        let checkpoints = partitions
            .iter()
            .map(|it| (self.key(&it.id), &it.checkpoint));
        self.writer.commit(checkpoints.collect::<Vec<_>>()).await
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
