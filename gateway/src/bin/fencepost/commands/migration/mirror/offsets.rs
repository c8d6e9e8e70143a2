//! Copies group offsets. They are never lowered, and never exceed the target's log end offset.

use std::collections::BTreeMap;

use super::Run;
use crate::client::groups;
use crate::commands::migration::select::Group;
use crate::output::{Failure, check};

/// ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID and REBALANCE_IN_PROGRESS: the group has members.
const ACTIVE: [i16; 3] = [22, 25, 27];
const METADATA_TOO_LARGE: i16 = 12;

impl Run<'_> {
    /// Commits offsets on the target. Logs and returns the reasons for any that it skips.
    pub(super) async fn commit_offsets(
        &mut self,
        groups: &BTreeMap<String, Group>,
    ) -> Result<Vec<String>, Failure> {
        let mut skipped = Vec::new();
        for (name, group) in groups {
            let offsets = group.as_ref().map_err(|why| {
                Failure::Refused(format!("{why}; leave the group out with --groups"))
            })?;
            let there = self
                .target
                .persist(async |it| groups::committed(it, name, false).await)
                .await?;
            let mut wanted = Vec::new();
            for (place, it) in offsets {
                let is_mirror = self
                    .topics
                    .get(&place.0)
                    .is_some_and(|topic| !topic.is_promoted);
                let log = self
                    .copies
                    .get(place)
                    .and_then(|copy| copy.log)
                    .filter(|_| is_mirror);
                let Some(log) = log else { continue };
                let (topic, partition) = place;
                let offset = it.offset;
                let why = match there.get(place) {
                    Some(there) if (there.offset, &there.metadata) == (offset, &it.metadata) => {
                        continue;
                    }
                    // A rewind on the source looks the same as a consumer on the target.
                    Some(there) if there.offset > offset => {
                        "the target has a higher one, which is kept; make them equal with \
                         `fencepost group reset-offsets`"
                    }
                    _ if offset > log.end => {
                        "it is past the end of the log; reset it on the source"
                    }
                    _ => {
                        wanted.push((place, offset, it.metadata.as_str()));
                        continue;
                    }
                };
                let why =
                    format!("group {name}: the offset on {topic}-{partition} is not copied: {why}");
                self.warn(skipped.push_mut(why));
            }
            if wanted.is_empty() {
                continue;
            }
            let commit = self
                .target
                .persist(async |it| groups::commit(it, name, wanted.clone()).await);
            match commit.await?.into_values().next() {
                Some(code) if ACTIVE.contains(&code) => {
                    let why = format!(
                        "group {name} is active on the target, so its offsets are not copied"
                    );
                    self.warn(skipped.push_mut(why));
                }
                Some(METADATA_TOO_LARGE) => {
                    return Err(Failure::Refused(format!(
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

    /// Names the idle groups with an offset that only the target has. It may be the copy of one
    /// that was deleted on the source, to read the partition again.
    pub(super) async fn surplus_offsets(
        &mut self,
        source: &BTreeMap<String, Group>,
    ) -> Result<Vec<String>, Failure> {
        let (selection, mirrors) = (&self.arguments.selection, self.mirrors());
        let mut reasons = Vec::new();
        for (name, offsets) in selection.groups(&mut self.target, &mirrors, false).await? {
            let known = source.get(&name).and_then(|group| group.as_ref().ok());
            let surplus: Vec<_> = (offsets?.into_keys())
                .filter(|place| known.is_none_or(|it| !it.contains_key(place)))
                .map(|(topic, partition)| format!("{topic}-{partition}"))
                .collect();
            if surplus.is_empty() {
                continue;
            }
            let described = (self.target).persist(async |it| groups::describe(it, &name).await);
            if described.await?.members.is_empty() {
                reasons.push(format!(
                    "group {name}: only the target has an offset on {}; keep it by leaving the \
                     group out, or delete it with `fencepost group delete-offsets`",
                    surplus.join(", ")
                ));
            }
        }
        Ok(reasons)
    }
}
