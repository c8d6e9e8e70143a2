//! Reads the groups of a rollback on both clusters, and moves them in its last transaction.

use std::collections::{BTreeMap, BTreeSet};

use gateway_commands::output::{Failure, print_diagnostic};

use super::Rollback;
use super::partition::{Groups, Partition};
use super::writer::Writer;
use crate::pluralize;
use crate::select::{GroupOffsets, Selection, active_groups};

impl Rollback<'_> {
    /// Updates the group offsets of `partitions`.
    pub(super) async fn read_groups(
        &mut self,
        partitions: &mut [Partition],
    ) -> Result<(), Failure> {
        let (selection, every_group) = (&self.arguments.selection, Selection::default());
        let topics: Vec<String> = self.topics.keys().cloned().collect();
        let readable = |name: &str, offsets: GroupOffsets| match offsets {
            Err(reason) if selection.has_group(name) => Err(Failure::Rejected(format!(
                "group {name}: {reason}; wait until its transactions have ended, or leave it out \
                 with --groups"
            ))),
            offsets => Ok(offsets.unwrap_or_default()),
        };
        let mut found: BTreeMap<_, Groups> = BTreeMap::new();
        // `true` is OffsetFetch's `require_stable`.
        for (name, offsets) in every_group.groups(&mut self.source, &topics, true).await? {
            for (id, commit) in readable(&name, offsets)? {
                let groups = found.entry(id).or_default();
                groups.positions.insert(commit.offset);
                if selection.has_group(&name) {
                    groups.source.insert(name.clone(), commit);
                }
            }
        }
        // Other applications may be in a transaction on the target at any time.
        for (name, offsets) in selection.groups(&mut self.target, &topics, false).await? {
            for (id, commit) in readable(&name, offsets)? {
                (found.entry(id).or_default().target).insert(name.clone(), commit.offset);
            }
        }
        for partition in partitions {
            partition.groups = found.remove(&partition.id).unwrap_or_default();
        }
        Ok(())
    }

    /// A transaction cannot set start offsets, so share groups are moved in a separate step.
    pub(super) async fn warn_of_share_groups(&mut self) -> Result<(), Failure> {
        let topics: Vec<String> = self.topics.keys().cloned().collect();
        let groups = self
            .arguments
            .selection
            .share_groups(&mut self.source, &topics);
        for name in groups.await?.keys() {
            print_diagnostic(&format!(
                "warning: share group {name} is not moved, so it may repeat or skip records; \
                 before it starts, move it with `fencepost verify --match content --offsets-out \
                 FILE` and `fencepost group reset-offsets {name} --share --from-file FILE`"
            ));
        }
        Ok(())
    }

    pub(super) async fn active_groups(
        &mut self,
        partitions: &[Partition],
    ) -> Result<Vec<String>, Failure> {
        let names: BTreeSet<&str> = (partitions.iter())
            .flat_map(|it| it.groups.source.keys().chain(it.groups.target.keys()))
            .map(String::as_str)
            .collect();
        let mut reasons = Vec::new();
        for (side, remote) in [
            ("Fencepost", &mut self.source),
            ("the original", &mut self.target),
        ] {
            let active = active_groups(remote, &|it| names.contains(it))
                .await?
                .into_iter();
            reasons.extend(
                active.map(|it| format!("group {it} still has members on {side}; stop them")),
            );
        }
        Ok(reasons)
    }

    /// Moves all groups and marks the partitions as done, atomically.
    pub(super) async fn finish(
        &self,
        writer: &mut Writer,
        partitions: &mut [Partition],
    ) -> Result<(), Failure> {
        let mut by_group: BTreeMap<&String, Vec<_>> = BTreeMap::new();
        for partition in &*partitions {
            for (name, commit) in partition.groups_to_move() {
                let offset = partition.translate(commit.offset);
                // Kafka Streams keeps its stream time in the metadata, and no offsets.
                let (start, metadata) = (partition.target.start, commit.metadata.as_str());
                let entry = offset.map(|it| (&partition.id, it.max(start), metadata));
                by_group.entry(name).or_default().extend(entry);
            }
        }
        let moved = pluralize(by_group.len(), "group");
        for (name, offsets) in by_group {
            (writer
                .sender
                .session
                .send_offsets(&mut writer.client, name, &offsets))
            .await?;
        }
        for Partition {
            checkpoint, groups, ..
        } in &mut *partitions
        {
            let groups = groups.source.iter();
            (checkpoint.moved).extend(groups.map(|(name, it)| (name.clone(), it.offset)));
            checkpoint.is_done = true;
        }
        self.commit(writer, partitions).await?;
        writer.await_markers().await?;
        print_diagnostic(&format!(
            "moved {moved}; confirm with `fencepost verify --strict --match content`, and empty \
             the state directories of Kafka Streams applications"
        ));
        Ok(())
    }
}
