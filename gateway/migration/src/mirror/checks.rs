//! The checks before a promotion: no client still uses the source, and the target has all that they
//! need.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_api::views::OFFSETS_TOPIC;
use coordinator::machine::group::assigned_partitions;
use futures_util::future::join_all;
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_client::{configs, groups};
use gateway_commands::checks::{Check, FORCE, Policy, Verdict, enforce};
use gateway_commands::output::Failure;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;

use super::files::{ABORT_UNKNOWN, ALLOW_STALE};
use super::promote::open_transaction;
use super::{KEY_MEMORY, Mirror, Run, SKIP_DELETED};
use crate::cut_over::{CutOver, read_ends, was_detached};
use crate::links::{ALLOW_SPLIT, Offset};
use crate::select::{self, GroupOffsets, ShareGroups, active_groups};
use crate::stale_keys::{self, Log};
use crate::{WORKERS, pluralize};

const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// A Metadata request that takes this long, with its retries, counts as an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
const OUTAGES_MAX: u32 = 5;

/// Where the selected groups are on the source.
pub(super) struct Positions {
    pub(super) groups: BTreeMap<String, GroupOffsets>,
    pub(super) share_groups: ShareGroups,
}

impl Positions {
    pub(super) fn has_group(&self, name: &str) -> bool {
        self.groups.contains_key(name) || self.share_groups.contains_key(name)
    }
}

impl Mirror {
    pub(super) fn policy(&self) -> Policy {
        Policy::new(self.strict)
            .with(ALLOW_SPLIT, self.allow_split)
            .with(SKIP_DELETED, self.skip_deleted)
            .with(FORCE, self.force)
            .with(ABORT_UNKNOWN, self.abort_unknown)
            .with(ALLOW_STALE, self.allow_stale)
    }

    /// Stops before any change. Otherwise, the full list of checks shows these too.
    pub(super) fn stop_early(&self, checks: &[Check]) -> Result<(), Failure> {
        let policy = self.policy();
        if self.dry_run || !checks.iter().any(|it| policy.stops(it)) {
            return Ok(());
        }
        enforce(checks, &policy, "nothing was changed")
    }

    /// Waits until the source has been available for the quiet time. Clients hold their records
    /// back during an outage or an election, so that would look like quiet.
    pub(super) async fn await_quiet_time(
        &self,
        source: &ClusterClient,
        topics: &[String],
    ) -> Result<(), Failure> {
        let mut source = source.fork();
        let mut ids = source.cluster.partition_ids(topics);
        ids.extend(source.cluster.partition_ids([&OFFSETS_TOPIC.to_owned()]));
        let epochs = |it: &Cluster| ids.iter().map(|id| it.leader_epoch(id)).collect::<Vec<_>>();
        let mut left = self.quiet_time;
        let mut outages = 0;
        while !left.is_zero() {
            let step = left.min(WATCH_INTERVAL);
            source.client.sleep(step).await;
            let before = epochs(&source.cluster);
            let began = source.client.monotonic();
            source.refresh().await?;
            if source.client.monotonic() < began + OUTAGE_MIN && epochs(&source.cluster) == before {
                left -= step;
            } else if outages < OUTAGES_MAX {
                left = self.quiet_time;
                outages += 1;
            } else {
                let reason = "the source keeps stalling or changing leaders, so it is not known to \
                              be idle";
                return Err(Failure::Rejected(reason.to_owned()));
            }
        }
        Ok(())
    }

    /// Finds the groups whose members may read the topics, but have no offsets to carry over.
    pub(super) async fn reader_checks(
        &self,
        source: &mut ClusterClient,
        topics: &[String],
        has_offsets: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Check>, Failure> {
        let mut listed = select::list(source).await?;
        listed.retain(|it| {
            let is_reader = matches!(&*it.protocol_type, "consumer" | "share" | "streams");
            let is_wanted = self.selection.has_group(&it.group) && !has_offsets(&it.group);
            is_reader && is_wanted && it.state != "Empty"
        });
        let decode = |group: &DescribedGroup| {
            let members = group.members.iter();
            let assigned = members.filter_map(|it| assigned_partitions(&it.member_assignment));
            assigned
                .flatten()
                .map(|(topic, _)| topic)
                .collect::<Vec<_>>()
        };
        let mut batched = groups::batched_assignments(&mut source.client, &listed, decode).await;
        let mut reasons = Vec::new();
        for name in listed.iter().map(|it| &it.group) {
            let assigned = if let Some(assigned) = batched.remove(name) {
                assigned
            } else {
                decode(
                    &source
                        .with_retries(async |it| groups::describe(it, name).await)
                        .await?,
                )
            };
            if assigned.is_empty() {
                reasons.push(format!(
                    "group {name} has members on the source without assignments, as in a \
                     rebalance, so it may read these topics; retry, or pass --exclude-groups"
                ));
            } else if assigned.iter().any(|it| topics.binary_search(it).is_ok()) {
                reasons.push(format!(
                    "group {name} has members on the source but no committed offsets on these \
                     topics, so auto.offset.reset decides where it resumes"
                ));
            }
        }
        Ok(Check::each("readers-known", Verdict::Unknown, reasons))
    }
}

/// The names whose values differ.
fn changed<'a, V: PartialEq>(
    before: &'a BTreeMap<String, V>,
    after: &'a BTreeMap<String, V>,
) -> impl Iterator<Item = &'a String> {
    let new = after.keys().filter(|it| !before.contains_key(*it));
    let names = before.keys().chain(new);
    names.filter(|it| before.get(*it) != after.get(*it))
}

impl Run<'_> {
    pub(super) async fn positions(&mut self, topics: &[String]) -> Result<Positions, Failure> {
        let selection = &self.arguments.selection;
        Ok(Positions {
            // `true` is OffsetFetch's `require_stable`.
            groups: selection.groups(&mut self.source, topics, true).await?,
            share_groups: selection.share_groups(&mut self.source, topics).await?,
        })
    }

    /// Whether the source has been idle since `before` was read.
    pub(super) async fn idle_checks(
        &mut self,
        topics: &[String],
        before: &Positions,
    ) -> Result<Vec<Check>, Failure> {
        let mut writes = self.unfinished_partitions(topics).await?;
        let selected = self
            .arguments
            .selection
            .matching_topics(&self.source.cluster);
        let new = selected.iter().filter(|it| !self.topics.contains_key(*it));
        writes.extend(new.map(|it| format!("topic {it} was just created")));
        let now = self.positions(topics).await?;
        let active = active_groups(&mut self.source, &|it| now.has_group(it)).await?;
        let describe = |it| format!("group {it} still has members on the source; stop them");
        let mut reads: Vec<_> = active.into_iter().map(describe).collect();
        let unread = now.groups.iter();
        reads.extend(
            unread.filter_map(|(name, it)| Some(format!("group {name}: {}", it.as_ref().err()?))),
        );
        // A consumer that assigns its partitions itself is no member.
        let moving = changed(&before.groups, &now.groups);
        let moving = moving.chain(changed(&before.share_groups, &now.share_groups));
        reads.extend(moving.map(|it| {
            format!("group {it} is still committing offsets on the source; stop its consumers")
        }));
        let quiet = format!("{:?}", self.arguments.quiet_time);
        let no_writes = format!("nothing was written for {quiet}, and no transaction is open");
        let no_reads = format!("no group has members, and no offset changed for {quiet}");
        let mut checks = Check::unless("producers-stopped", writes, &no_writes);
        checks.extend(Check::unless("consumers-stopped", reads, &no_reads));
        Ok(checks)
    }

    /// How the source's partitions differ from their copies.
    async fn unfinished_partitions(&mut self, topics: &[String]) -> Result<Vec<String>, Failure> {
        self.source.refresh().await?;
        // A partition that the source no longer lists is an error.
        let copied = self.copies.keys();
        let copied = copied.filter(|it| topics.binary_search(&it.topic).is_ok());
        let listed = self.source.cluster.partition_ids(topics);
        let ids: BTreeSet<&PartitionId> = copied.chain(&listed).collect();
        let bounds = all(self.source.bounds(ids).await)?;
        let reasons = bounds.iter().filter_map(|(id, bounds)| {
            let copied = self.copies.get(id).and_then(|copy| copy.log);
            if copied.map(|log| log.end) != Some(bounds.end) {
                return Some(format!(
                    "{id} is still being written to; stop its producers"
                ));
            }
            open_transaction(id, bounds).map(|it| format!("{it}; see `fencepost txn explain`"))
        });
        Ok(reasons.collect())
    }

    /// Copies the groups, and checks that they will resume at the same records.
    pub(super) async fn offset_checks(&mut self, at: &Positions) -> Result<Vec<Check>, Failure> {
        // `idle_checks` reports the others.
        let mut groups = at.groups.clone();
        groups.retain(|_, it| it.is_ok());
        let mut reasons = self.commit_offsets(&groups).await?;
        reasons.extend(Box::pin(self.copy_group_configs(&groups, &at.share_groups)).await?);
        reasons.extend(Box::pin(self.copy_start_offsets(&at.share_groups)).await?);
        // An offset that was copied and then deleted on the source also blocks the cut-over.
        reasons.extend(self.target_only_offsets(&at.groups).await?);
        let count = pluralize(groups.len() + at.share_groups.len(), "group");
        let otherwise = format!("{count} will resume at the same records");
        Ok(Check::unless("offsets-copied", reasons, &otherwise))
    }

    /// Whether the selection holds all that its applications write, and their groups can resume.
    pub(super) async fn split_checks(&mut self) -> Result<Vec<Check>, Failure> {
        let selection = &self.arguments.selection;
        let mut shared: Vec<_> = self.source.cluster.topics.keys().cloned().collect();
        shared.retain(|it| self.target.cluster.topics.contains_key(it));
        let read = self
            .target
            .with_retries(async |it| configs::by_topic(it, &shared).await);
        let on_target = read.await?;
        let ends = read_ends(&mut self.target).await;
        let writable = on_target.into_iter().filter_map(|(name, configs)| {
            CutOver::read(&configs.ok()?, &self.source.cluster, &name, &ends).map(|_| name)
        });
        let writable: BTreeSet<_> = writable.collect();
        let mut promoted = writable.clone();
        promoted.retain(|it| was_detached(&ends, it) != Some(true));
        let selected = BTreeSet::from_iter(selection.matching_topics(&self.source.cluster));
        let topics = &selected - &promoted;
        let mirrors = &selected - &writable;
        if mirrors.is_empty() {
            return Ok(Vec::new());
        }
        let arrives = |it: &Offset<'_>| {
            let is_selected = selection.has_group(it.group);
            // Such a group may be running on the target already.
            let may_be_ahead = !is_selected || promoted.contains(&it.id.topic);
            is_selected && mirrors.contains(&it.id.topic)
                || it.target == Some(it.source)
                || may_be_ahead && it.target > Some(it.source)
        };
        let clusters = [&mut self.source, &mut self.target];
        let check = self.survey.check(clusters, topics, &promoted, &arrives);
        let (checks, warnings) = Box::pin(check).await?;
        for warning in warnings {
            self.progress.warn(&warning);
        }
        Ok(checks)
    }

    /// The compacted partitions of `topics` that the target has.
    pub(super) fn compacted(&self, topics: &[String]) -> Vec<PartitionId> {
        let mut ids = self.target.cluster.partition_ids(topics);
        ids.retain(|id| {
            self.copies
                .get(id)
                .is_some_and(|it| it.delete_retention_ms.is_some())
        });
        ids
    }

    /// No run can tell whether an earlier one was fast enough to copy every tombstone.
    pub(super) async fn key_checks(&mut self, ids: &[PartitionId]) -> Result<Vec<Check>, Failure> {
        const NAME: &str = "keys-equal";
        // In this order, the source has every record that replaces a copied one.
        let copies = all(self.target.bounds(ids).await)?;
        let originals = all(self.source.bounds(ids).await)?;
        let queue = RefCell::new(ids.iter());
        let checks = RefCell::new(Vec::new());
        let next = || queue.borrow_mut().next();
        let work = async |_| {
            let mut source = self.source.fork();
            let mut target = self.target.fork();
            while let Some(id) = next() {
                let [original, copy] =
                    [(&mut source, &originals), (&mut target, &copies)].map(|(remote, all)| Log {
                        remote,
                        bounds: all[id],
                    });
                let count = stale_keys::count(id, original, copy, true, KEY_MEMORY / WORKERS);
                let check = match Box::pin(count).await {
                    Ok(0) => continue,
                    Ok(count) => Check::new(
                        NAME,
                        Verdict::Fails,
                        format!(
                            "{id}: {} would return, whose tombstones the source removed before \
                             they were copied; delete the topic on the target to copy it again",
                            pluralize(count, "deleted key")
                        ),
                    ),
                    Err(reason) => Check::unreachable(NAME, reason.to_string()),
                };
                checks.borrow_mut().push(check.overridden_by(SKIP_DELETED));
            }
        };
        join_all((0..WORKERS).map(work)).await;
        let mut checks = checks.into_inner();
        if checks.is_empty() {
            let partitions = pluralize(ids.len(), "compacted partition");
            let detail = format!("no deleted key returns in {partitions}");
            checks.push(Check::new(NAME, Verdict::Holds, detail));
        }
        Ok(checks)
    }
}
