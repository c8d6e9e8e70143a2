//! The checks that stop a rollback: clients that are still running, records that others wrote to
//! the original, and records that are gone.

use gateway_client::cursor::{Cursor, Entry, hash};
use gateway_client::remote::all;
use gateway_commands::output::Failure;

use super::Rollback;
use super::partition::{Partition, RECOPY_ADVICE, SKIP_ADVICE};
use crate::pluralize;
use crate::verify::Table;

/// Memory for the keys of a compacted partition. A larger one is read several times.
const KEY_TABLE_LEN: usize = 128 << 20;

impl Rollback<'_> {
    /// The reasons to stop. They are checked before the copy, and again before the groups move.
    pub(super) async fn obstacles(
        &mut self,
        partitions: &[Partition],
    ) -> Result<Vec<String>, Failure> {
        let mut reasons = self.active_groups(partitions).await?;
        for partition in partitions {
            let mut found = partition.obstacles(self.arguments.skip_deleted);
            if found.is_empty() {
                found.extend(self.foreign_write(partition).await?);
                found.extend(self.deleted_on_target(partition).await?);
            }
            reasons.extend(found.iter().map(|it| format!("{partition}: {it}")));
        }
        Ok(reasons)
    }

    /// Reads the bounds and groups again after the copy. Returns the changes on the source.
    pub(super) async fn refresh(
        &mut self,
        partitions: &mut [Partition],
    ) -> Result<Vec<String>, Failure> {
        self.writer.await_markers().await?;
        let layout = |it: &Self| {
            let topics = it.arguments.selection.matching_topics(&it.source.cluster);
            let ids = it.source.cluster.partition_ids(&topics);
            ids.iter().map(|id| it.key(id)).collect::<Vec<_>>()
        };
        let before = layout(self);
        self.source.refresh().await?;
        self.target.refresh().await?;
        if layout(self) != before {
            let reason = "a topic or partition was created or deleted during the copy";
            return Err(Failure::Rejected(reason.to_owned()));
        }
        let groups: Vec<_> = partitions
            .iter()
            .map(|it| it.groups.source.clone())
            .collect();
        self.read_groups(partitions).await?;
        let sources = all(self.source.bounds(partitions.iter().map(|it| &it.id)).await)?;
        let targets = all(self.target.bounds(partitions.iter().map(|it| &it.id)).await)?;
        let mut reasons = Vec::new();
        for (partition, groups) in partitions.iter_mut().zip(groups) {
            let source = sources[&partition.id];
            if source.end != partition.source.end || groups != partition.groups.source {
                reasons.push(format!(
                    "{partition} is still in use on Fencepost; stop its clients"
                ));
            }
            (partition.source, partition.target) = (source, targets[&partition.id]);
            partition.has_begun = true;
        }
        Ok(reasons)
    }

    /// A rollback commits its records with their checkpoint, so committed records after the
    /// checkpoint are another client's. Aborted records are harmless, whoever wrote them.
    async fn foreign_write(&mut self, partition: &Partition) -> Result<Option<String>, Failure> {
        let (known_end, target) = (partition.checkpoint.target_end, partition.target);
        let range = known_end.max(target.start)..target.end;
        let mut cursor = Cursor::new(
            &mut self.target,
            &partition.id,
            range,
            partition.is_compacted,
        );
        let is_at_cut_over = partition.was_mirrored && !partition.has_begun;
        let found = match cursor.next_committed().await? {
            Some(entry) => format!("a record at offset {}", entry.offset),
            // `--force` or `--detach` aborted that transaction on Fencepost.
            None if is_at_cut_over && cursor.has_passed_commit() => "a commit marker".to_owned(),
            None if is_at_cut_over && target.start > known_end => {
                "records, since deleted".to_owned()
            }
            None => return Ok(None),
        };
        Ok(Some(format!(
            "another client has written to the original ({found}); {RECOPY_ADVICE}"
        )))
    }

    /// Finds a group that has yet to read records which the target has deleted.
    async fn deleted_on_target(
        &mut self,
        partition: &Partition,
    ) -> Result<Option<String>, Failure> {
        let (start, cut_over) = (partition.target.start, partition.checkpoint.cut_over);
        for (name, commit) in partition.groups_to_move() {
            let is_deleted = partition
                .translate(commit.offset)
                .is_some_and(|it| it < start);
            if !is_deleted || self.arguments.skip_deleted {
                continue;
            }
            let end = if start <= cut_over {
                start
            } else {
                partition.checkpoint.source_end
            };
            let range = commit.offset.max(partition.source.start)..end;
            let mut cursor = Cursor::new(
                &mut self.source,
                &partition.id,
                range,
                partition.is_compacted,
            );
            if cursor.next_committed().await?.is_some() {
                return Ok(Some(format!(
                    "the original has deleted records that group {name} has not read; \
                     {SKIP_ADVICE}. Otherwise, {RECOPY_ADVICE}"
                )));
            }
        }
        Ok(None)
    }

    /// Finds the keys that have a value on the target after the copy, but no record on the source.
    /// Compaction has removed their tombstones.
    pub(super) async fn lost_tombstones(
        &mut self,
        partition: &Partition,
    ) -> Result<Option<String>, Failure> {
        let Partition { id, checkpoint, .. } = partition;
        let is_unchanged = checkpoint.source_end == checkpoint.cut_over;
        if !partition.is_compacted || is_unchanged || self.arguments.skip_deleted {
            return Ok(None);
        }
        self.writer.await_markers().await?;
        let source = all(self.source.bounds([id]).await)?[id];
        let target = all(self.target.bounds([id]).await)?[id];
        // Retention also removes keys. Their records can be told apart only before the cut-over.
        if source.start > checkpoint.cut_over {
            return Ok(None);
        }
        let (mut table, mut lost) = (Table::<bool>::new(KEY_TABLE_LEN), 0);
        loop {
            for (remote, bounds, is_target) in [
                (&mut self.target, target, true),
                (&mut self.source, source, false),
            ] {
                let range = bounds.start.max(source.start)..bounds.stable;
                let mut cursor = Cursor::new(remote, id, range, true);
                while let Some(Entry { key, value, .. }) = cursor.next_committed().await? {
                    if let Some(is_lost) = key.and_then(|key| table.entry(hash([Some(&*key)]))) {
                        *is_lost = is_target && value.is_some();
                    }
                }
            }
            lost += table.take().filter(|is_lost| *is_lost).count();
            if !table.advance() {
                break;
            }
        }
        Ok((lost > 0).then(|| {
            format!(
                "{partition}: compaction on Fencepost has removed the tombstones of {} that the \
                 original still has; {SKIP_ADVICE}. Otherwise, {RECOPY_ADVICE}",
                pluralize(lost, "key")
            )
        }))
    }
}
