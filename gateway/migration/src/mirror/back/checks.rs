//! The checks that stop a rollback: clients that are still running, records that others wrote to
//! the original, and records that are gone.

use std::collections::{BTreeMap, BTreeSet};

use gateway_client::cursor::Cursor;
use gateway_client::remote::all;
use gateway_commands::checks::Check;
use gateway_commands::output::Failure;

use super::Rollback;
use super::partition::{Checkpoint, Partition, RECOPY_ADVICE, SKIP_ADVICE};
use crate::cut_over::Ends;
use crate::links::Offset;
use crate::mirror::KEY_MEMORY;
use crate::pluralize;
use crate::stale_keys::{self, Log};

impl Rollback<'_> {
    /// Whether the selection holds all that its applications wrote, and their groups can resume.
    pub(super) async fn split_checks(
        &mut self,
        ends: &Ends,
        checkpoints: &BTreeMap<String, Checkpoint>,
    ) -> Result<Vec<Check>, Failure> {
        let changed = self.changed_topics(ends, checkpoints).await;
        let names = self.source.cluster.topics.keys();
        let moved = names.filter(|it| changed.binary_search(it).is_err());
        let moved = moved.cloned().collect();
        let ids = self.source.cluster.partitions.keys();
        let earlier = ids.filter_map(|id| Some((id.clone(), checkpoints.get(&self.key(id))?)));
        let earlier: BTreeMap<_, _> = earlier.collect();
        let selection = &self.arguments.selection;
        let topics = &self.topics;
        let arrives = |it: &Offset<'_>| {
            let checkpoint = earlier.get(it.id);
            // Without new records, a topic has the same offsets on both sides.
            let is_same = checkpoint.is_none() && changed.binary_search(&it.id.topic).is_err();
            selection.has_group(it.group) && topics.contains_key(&it.id.topic)
                || checkpoint.is_some_and(|found| found.moved.get(it.group) == Some(&it.source))
                || is_same && it.target >= Some(it.source)
        };
        let clusters = [&mut self.source, &mut self.target];
        let check = self
            .survey
            .check(clusters, topics.keys().cloned().collect(), &moved, &arrives);
        let (checks, warnings) = Box::pin(check).await?;
        for warning in warnings {
            self.progress.warn(&warning);
        }
        Ok(checks)
    }

    /// These are checked before the copy, and again before the groups move.
    pub(super) async fn obstacles(
        &mut self,
        partitions: &[Partition],
    ) -> Result<Vec<Check>, Failure> {
        let active = self.active_groups(partitions).await?;
        let mut checks = Check::unless("consumers-stopped", active, "no group has members");
        let names: Vec<_> = self.topics.keys().cloned().collect();
        let groups = partitions.iter().flat_map(|it| it.groups.source.keys());
        let groups: BTreeSet<_> = groups.map(String::as_str).collect();
        let has_offsets = |it: &str| groups.contains(it);
        checks.extend(
            self.arguments
                .reader_checks(&mut self.source, &names, &has_offsets)
                .await?,
        );
        let mut reasons = Vec::new();
        for partition in partitions {
            let mut found = partition.obstacles(self.arguments.skip_deleted);
            if found.is_empty() {
                found.extend(self.foreign_write(partition).await?);
                found.extend(self.deleted_on_target(partition).await?);
            }
            reasons.extend(found.iter().map(|it| format!("{partition}: {it}")));
        }
        let otherwise = "the records and offsets continue those of the original";
        checks.extend(Check::unless("logs-continue", reasons, otherwise));
        Ok(checks)
    }

    /// The checks between the copy and the move of the groups.
    pub(super) async fn final_checks(
        &mut self,
        partitions: &mut [Partition],
    ) -> Result<Vec<Check>, Failure> {
        let mut checks = Vec::new();
        if partitions.iter().any(|it| it.is_compacted) && !self.arguments.skip_deleted {
            let mut reasons = Vec::new();
            for partition in &*partitions {
                reasons.extend(Box::pin(self.lost_tombstones(partition)).await?);
            }
            checks = Check::unless("keys-equal", reasons, "no deleted key returns");
        }
        let topics: Vec<_> = self.topics.keys().cloned().collect();
        Box::pin(self.arguments.await_quiet_time(&self.source, &topics)).await?;
        let changes = Box::pin(self.refresh(partitions)).await?;
        let otherwise = format!(
            "nothing was written or committed for {:?}",
            self.arguments.quiet_time
        );
        checks.extend(Check::unless("clients-stopped", changes, &otherwise));
        Ok(checks)
    }

    /// Reads the bounds and groups again. Returns the changes on the source.
    async fn refresh(&mut self, partitions: &mut [Partition]) -> Result<Vec<String>, Failure> {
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
        // A dry run has created no partitions.
        let known = self.target.cluster.clone();
        let ids = partitions.iter().map(|it| &it.id);
        let ids = ids.filter(|it| !self.arguments.dry_run || known.partitions.contains_key(it));
        let targets = all(self.target.bounds(ids).await)?;
        let mut reasons = Vec::new();
        for (partition, groups) in partitions.iter_mut().zip(groups) {
            let source = sources[&partition.id];
            if source.end != partition.source.end || groups != partition.groups.source {
                reasons.push(format!(
                    "{partition} is still in use on Fencepost; stop its clients"
                ));
            }
            (partition.source, partition.target) = (
                source,
                targets.get(&partition.id).copied().unwrap_or_default(),
            );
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
    async fn lost_tombstones(&mut self, partition: &Partition) -> Result<Option<String>, Failure> {
        let Partition { id, checkpoint, .. } = partition;
        let is_unchanged = partition.source.end == checkpoint.cut_over;
        if !partition.is_compacted || is_unchanged || partition.target.end == 0 {
            return Ok(None);
        }
        let source = all(self.source.bounds([id]).await)?[id];
        let target = all(self.target.bounds([id]).await)?[id];
        // Retention also removes keys. Their records can be told apart only before the cut-over.
        if source.start > checkpoint.cut_over {
            return Ok(None);
        }
        let sides = [(&mut self.source, source), (&mut self.target, target)];
        let [original, copy] = sides.map(|(remote, bounds)| Log { remote, bounds });
        let lost = stale_keys::count(id, original, copy, false, KEY_MEMORY).await?;
        Ok((lost > 0).then(|| {
            format!(
                "{partition}: compaction on Fencepost has removed the tombstones of {} that the \
                 original still has; {SKIP_ADVICE}. Otherwise, {RECOPY_ADVICE}",
                pluralize(lost, "key")
            )
        }))
    }
}
