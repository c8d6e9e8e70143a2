//! Copies group offsets for `fencepost mirror`, so that consumers resume at the same record on the
//! target. Offsets are never lowered, and never exceed the target's log end offset.

use std::collections::BTreeMap;

use gateway_client::groups;
use gateway_client::groups::CommittedOffset;
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, check};

use super::Run;
use crate::select::GroupOffsets;

/// ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID and REBALANCE_IN_PROGRESS: the group has members.
const GROUP_ACTIVE_ERRORS: [i16; 3] = [22, 25, 27];
const METADATA_TOO_LARGE: i16 = 12;
pub(super) const HIGHER_ON_TARGET: &str = "the target has a higher one, which is kept; make them \
    equal with `fencepost group reset-offsets`";
pub(super) const PAST_THE_END: &str = "it is past the end of the log; reset it on the source";

/// What is copied of a group's offsets. Leader epochs are not.
fn positions(
    offsets: &BTreeMap<PartitionId, CommittedOffset>,
) -> impl Iterator<Item = (&PartitionId, i64, &str)> {
    offsets
        .iter()
        .map(|(id, it)| (id, it.offset, &*it.metadata))
}

impl Run<'_> {
    /// Those of `groups` that have the same offsets on the target.
    async fn already_copied(
        &mut self,
        groups: &BTreeMap<String, GroupOffsets>,
    ) -> Result<BTreeMap<String, GroupOffsets>, Failure> {
        if groups.is_empty() {
            return Ok(BTreeMap::new());
        }
        let (selection, mirrors) = (&self.arguments.selection, self.mirrors());
        let mut found = selection.groups(&mut self.target, &mirrors, false).await?;
        found.retain(|name, copy| match (groups.get(name), copy) {
            (Some(Ok(source)), Ok(copy)) => positions(source).eq(positions(copy)),
            _ => false,
        });
        Ok(found)
    }

    /// Commits offsets on the target. Logs and returns the reasons for any that it skips.
    pub(super) async fn commit_offsets(
        &mut self,
        groups: &BTreeMap<String, GroupOffsets>,
    ) -> Result<Vec<String>, Failure> {
        let dry_run = self.arguments.dry_run;
        let mut skipped = Vec::new();
        let copied = self.already_copied(groups).await?;
        for (name, group) in groups.iter().filter(|it| !copied.contains_key(it.0)) {
            let offsets = group.as_ref().map_err(|reason| {
                reason.with_text(format!("{reason}; leave the group out with --groups"))
            })?;
            // `false` is OffsetFetch's `require_stable`.
            let on_target = self
                .target
                .with_retries(async |it| groups::committed_offsets(it, name, false).await)
                .await?;
            let mut to_commit = Vec::new();
            for (topic_partition, commit) in offsets {
                let topic = self.topics.get(&topic_partition.topic);
                // A promoted topic is already writable on the target, and is no longer copied.
                let is_mirror = topic.is_some_and(|topic| !topic.is_promoted);
                let copy = self.copies.get(topic_partition);
                // The partition's log on the target; `None` until its offsets have been read.
                let log = copy.and_then(|copy| copy.log).filter(|_| is_mirror);
                let Some(log) = log else { continue };
                let offset = commit.offset;
                let reason = match on_target.get(topic_partition) {
                    Some(on_target)
                        if (on_target.offset, &on_target.metadata)
                            == (offset, &commit.metadata) =>
                    {
                        continue;
                    }
                    // A rewind on the source looks the same as a consumer on the target.
                    Some(on_target) if on_target.offset > offset => HIGHER_ON_TARGET,
                    _ if offset > log.end => PAST_THE_END,
                    _ => {
                        to_commit.push((topic_partition, offset, commit.metadata.as_str()));
                        continue;
                    }
                };
                let reason = format!(
                    "group {name}: the offset on {topic_partition} is not copied: {reason}"
                );
                self.progress.warn(skipped.push_mut(reason));
            }
            if to_commit.is_empty() {
                continue;
            }
            let commit = self.target.with_retries(async |client| {
                if dry_run {
                    let members = groups::describe(client, name).await?.members;
                    return Ok(members.first().map(|_| GROUP_ACTIVE_ERRORS[0]));
                }
                let rejected = groups::commit(client, name, to_commit.clone()).await?;
                Ok(rejected.into_values().next())
            });
            match commit.await? {
                Some(code) if GROUP_ACTIVE_ERRORS.contains(&code) => {
                    let reason = format!(
                        "group {name} is active on the target, so its offsets are not copied"
                    );
                    self.progress.warn(skipped.push_mut(reason));
                }
                Some(METADATA_TOO_LARGE) => {
                    return Err(Failure::Rejected(format!(
                        "offsets of group {name} on the target: OFFSET_METADATA_TOO_LARGE (12); \
                         raise offset.metadata.max.bytes there"
                    )));
                }
                code => check(code.unwrap_or(0), || {
                    format!("offsets of group {name} on the target")
                })?,
            }
        }
        Ok(skipped)
    }

    /// Reports the idle groups with an offset that only the target has. An operator may have
    /// deleted it on the source, after it was copied, to make the group read the partition again.
    pub(super) async fn target_only_offsets(
        &mut self,
        source: &BTreeMap<String, GroupOffsets>,
    ) -> Result<Vec<String>, Failure> {
        let (selection, mirrors) = (&self.arguments.selection, self.mirrors());
        let mut reasons = Vec::new();
        // `false` is OffsetFetch's `require_stable`.
        for (name, offsets) in selection.groups(&mut self.target, &mirrors, false).await? {
            let on_source = source.get(&name).and_then(|group| group.as_ref().ok());
            let target_only: Vec<_> = (offsets?.into_keys())
                .filter(|topic_partition| {
                    on_source.is_none_or(|it| !it.contains_key(topic_partition))
                })
                .map(|topic_partition| topic_partition.to_string())
                .collect();
            if target_only.is_empty() {
                continue;
            }
            let described =
                (self.target).with_retries(async |it| groups::describe(it, &name).await);
            if described.await?.members.is_empty() {
                reasons.push(format!(
                    "group {name}: only the target has an offset on {}; keep it by leaving the \
                     group out, or delete it with `fencepost group delete-offsets`",
                    target_only.join(", ")
                ));
            }
        }
        Ok(reasons)
    }
}
