//! Copies the start offsets of share groups for `fencepost mirror`. No client API reads the states
//! of later records, so the target delivers all of those again.

use std::collections::BTreeMap;

use gateway_client::share_groups;
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, check};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::AlterShareGroupOffsetsRequest;

use super::Run;
use super::offsets::{HIGHER_ON_TARGET, PAST_THE_END};
use crate::select::{ShareGroups, StartOffsets, share_notes};

const UNSUPPORTED: &str = "the target has no share groups; upgrade it, or enable them";
/// The errors of AlterShareGroupOffsets that skip a group.
const SKIP_REASONS: [(ResponseError, &str); 3] = [
    (ResponseError::UnsupportedVersion, UNSUPPORTED),
    (ResponseError::NonEmptyGroup, "it is active on the target"),
    (
        ResponseError::GroupIdNotFound,
        "it has another type on the target; delete it there",
    ),
];

impl Run<'_> {
    /// Sets start offsets on the target. Logs and returns the reasons for any that still differ.
    pub(super) async fn copy_start_offsets(
        &mut self,
        groups: &ShareGroups,
    ) -> Result<Vec<String>, Failure> {
        let (selection, mirrors) = (&self.arguments.selection, self.mirrors());
        let mut on_target = selection.share_groups(&mut self.target, &mirrors).await?;
        let mut reasons = target_only(groups, &on_target);
        for (name, offsets) in groups {
            let offsets = offsets.as_ref().map_err(|reason| {
                reason.with_text(format!("{reason}; leave the group out with --groups"))
            })?;
            let current = on_target.remove(name).transpose()?.unwrap_or_default();
            let (changes, skipped) = self.plan_start_offsets(name, offsets, &current);
            reasons.extend(skipped);
            if let Some(reason) = self.set_start_offsets(name, &changes).await? {
                reasons.push(format!("share group {name} is not copied: {reason}"));
                continue;
            }
            for note in share_notes(offsets) {
                self.progress.warn(&format!("share group {name}: {note}"));
            }
        }
        for reason in &reasons {
            self.progress.warn(reason);
        }
        Ok(reasons)
    }

    /// Returns the offsets to set, and the reasons for those that cannot be.
    fn plan_start_offsets(
        &self,
        name: &str,
        source: &StartOffsets,
        target: &StartOffsets,
    ) -> (BTreeMap<PartitionId, i64>, Vec<String>) {
        let (mut changes, mut skipped) = (BTreeMap::new(), Vec::new());
        for (id, offset) in source {
            let is_mirror = self.topics.get(&id.topic).is_some_and(|it| !it.is_promoted);
            let log = self
                .copies
                .get(id)
                .and_then(|it| it.log)
                .filter(|_| is_mirror);
            let Some((offset, log)) = offset.zip(log) else {
                continue;
            };
            let current = target.get(id).copied().flatten();
            let reason = if offset > log.end {
                PAST_THE_END
            } else if current > Some(offset.max(log.start)) {
                HIGHER_ON_TARGET
            } else {
                // A cut-over also sets equal offsets. That discards any later acknowledgements of
                // a trial run on the target, which would make the group skip those records.
                if current < Some(offset) || self.arguments.promote {
                    changes.insert(id.clone(), offset);
                }
                continue;
            };
            skipped.push(format!(
                "share group {name}: the start offset on {id} is not copied: \
                 {reason}"
            ));
        }
        (changes, skipped)
    }

    /// Returns the reason if the target cannot take the group.
    async fn set_start_offsets(
        &mut self,
        name: &str,
        offsets: &BTreeMap<PartitionId, i64>,
    ) -> Result<Option<&'static str>, Failure> {
        let target = &mut self.target;
        let is_supported = target
            .with_retries(async |it| it.supports::<AlterShareGroupOffsetsRequest>(None, 0).await);
        if !is_supported.await? {
            return Ok(Some(UNSUPPORTED));
        }
        if offsets.is_empty() || self.arguments.dry_run {
            return Ok(None);
        }
        let set =
            target.with_retries(async |it| share_groups::alter_offsets(it, name, offsets).await);
        let outcome = set.await.map_err(Failure::from).and_then(|rejected| {
            let code = rejected.into_values().next().unwrap_or(0);
            check(code, || {
                format!("start offsets of group {name} on the target")
            })
        });
        let Err(failure) = outcome else {
            return Ok(None);
        };
        let known = SKIP_REASONS.iter().find(|it| failure.is(it.0));
        known.map(|it| Some(it.1)).ok_or(failure)
    }
}

/// Reports the start offsets that only the target has. On the source, the group may start earlier.
fn target_only(source: &ShareGroups, target: &ShareGroups) -> Vec<String> {
    let reasons = target.iter().filter_map(|(name, offsets)| {
        let offsets = match offsets {
            Ok(offsets) => offsets,
            Err(reason) => return Some(format!("on the target: {reason}")),
        };
        let on_source = |id: &PartitionId| *source.get(name)?.as_ref().ok()?.get(id)?;
        let mut extra = offsets.iter();
        let (id, _) = extra.find(|it| it.1.is_some() && on_source(it.0).is_none())?;
        Some(format!(
            "share group {name}: only the target has a start offset on {id}; keep \
             it by leaving the group out, or delete it with `fencepost group delete-offsets`"
        ))
    });
    reasons.collect()
}
