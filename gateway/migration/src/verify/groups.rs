//! The group check of `fencepost verify`: whether each group of the reference cluster (LEFT) would
//! resume at the same record on the copy (RIGHT).
//!
//! With `Match::Offset`, a record has the same offset on both sides. With `Match::Content`, offsets
//! may differ, and are translated while each partition's records are compared ([`PartitionPair`]).

use std::collections::BTreeMap;

use gateway_client::cursor::Cursor;
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::PartitionId;
use gateway_commands::group::plan;
use gateway_commands::output::{Failure, print_diagnostic};

use super::partition::{Outcome, PartitionPair};
use super::{Clusters, Match, Verify};
use crate::pluralize;
use crate::report::{Level, Report};
use crate::select::{ShareGroups, share_notes};

/// Committed offsets or start offsets by group, keyed by LEFT's topic names.
type Offsets = BTreeMap<String, Result<BTreeMap<PartitionId, i64>, Failure>>;

pub(super) struct GroupComparison {
    /// LEFT's offsets at the start. RIGHT must reach them.
    left: Offsets,
    right: Offsets,
    /// The share groups among those of LEFT and RIGHT.
    share_groups: [ShareGroups; 2],
    /// Whether RIGHT's offsets changed during the check, which makes a mismatch inconclusive.
    has_right_moved: bool,
}

async fn read(
    verify: &Verify,
    remote: &mut ClusterClient,
    topics: &[String],
    prefix: &str,
) -> Result<(Offsets, ShareGroups), Failure> {
    let names: Vec<String> = topics
        .iter()
        .map(|topic| format!("{prefix}{topic}"))
        .collect();
    // `false` is OffsetFetch's `require_stable`.
    let groups = verify
        .selection
        .groups(remote, &names, false)
        .await?
        .into_iter();
    let on_left = |tp: &PartitionId| PartitionId::new(&tp.topic[prefix.len()..], tp.partition);
    let groups = groups.map(|(name, group)| {
        let offsets = group.map(|offsets| {
            let offsets = offsets.into_iter();
            offsets.map(|(tp, it)| (on_left(&tp), it.offset)).collect()
        });
        (name, offsets)
    });
    let mut groups: Offsets = groups.collect();
    let share_groups = verify.selection.share_groups(remote, &names).await?;
    for (name, group) in share_groups.clone() {
        let offsets = group.map(|offsets| {
            let offsets = offsets.into_iter();
            offsets
                .filter_map(|(tp, start)| Some((on_left(&tp), start?)))
                .collect()
        });
        groups.insert(name, offsets);
    }
    Ok((groups, share_groups))
}

fn find(offsets: &Offsets, group: &str, topic_partition: &PartitionId) -> Option<i64> {
    offsets
        .get(group)?
        .as_ref()
        .ok()?
        .get(topic_partition)
        .copied()
}

impl GroupComparison {
    pub(super) async fn read(
        verify: &Verify,
        clusters: &mut Clusters,
        topics: &[String],
    ) -> Result<Self, Failure> {
        let (right, right_share) =
            read(verify, &mut clusters.right, topics, &verify.right_topic("")).await?;
        let (left, left_share) = read(verify, &mut clusters.left, topics, "").await?;
        Ok(Self {
            left,
            right,
            share_groups: [left_share, right_share],
            has_right_moved: false,
        })
    }

    /// The groups of LEFT.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.left.keys()
    }

    pub(super) fn contains(&self, group: &str) -> bool {
        self.left.contains_key(group)
    }

    pub(super) fn is_share(&self, group: &str) -> bool {
        self.share_groups[0].contains_key(group)
    }

    pub(super) async fn refresh(
        &mut self,
        verify: &Verify,
        clusters: &mut Clusters,
        topics: &[String],
    ) -> Result<(), Failure> {
        let (right, share_groups) =
            read(verify, &mut clusters.right, topics, &verify.right_topic("")).await?;
        self.has_right_moved |= right != self.right;
        (self.right, self.share_groups[1]) = (right, share_groups);
        Ok(())
    }

    /// Group, partition and offset of every commit on LEFT.
    fn commits(&self) -> impl Iterator<Item = (&str, &PartitionId, i64)> {
        self.left.iter().flat_map(|(group, offsets)| {
            offsets
                .iter()
                .flatten()
                .map(move |(topic_partition, offset)| (group.as_str(), topic_partition, *offset))
        })
    }

    /// Registers LEFT's committed offsets with the sorted `pairs`, for translation to RIGHT.
    pub(super) fn register_offsets(&self, pairs: &mut [PartitionPair]) {
        for (_, topic_partition, offset) in self.commits() {
            if let Ok(index) = pairs.binary_search_by(|pair| pair.left.cmp(topic_partition)) {
                pairs[index].translated_offsets.insert(offset, None);
            }
        }
    }

    pub(super) fn have_caught_up(&self) -> bool {
        self.commits().all(|(group, topic_partition, offset)| {
            find(&self.right, group, topic_partition) >= Some(offset)
        })
    }

    /// Reports on each group. Returns the equivalent offsets on RIGHT, as CSV for `reset-offsets`.
    pub(super) async fn compare(
        &self,
        verify: &Verify,
        clusters: &mut Clusters,
        (topics, pairs): (&[String], &[PartitionPair]),
        report: &mut Report,
    ) -> Result<String, Failure> {
        self.add_share_findings(report);
        let (latest, _) = read(verify, &mut clusters.left, topics, "").await?;
        let mut csv_rows = Vec::new();
        for (group, offsets) in &self.left {
            let subject = &format!("group {group}");
            let offsets = match (offsets, self.right.get(group)) {
                (Err(reason), _) | (_, Some(Err(reason))) => {
                    report.add(Level::Unknown, subject, "offsets", reason.to_string());
                    continue;
                }
                (Ok(offsets), _) => offsets,
            };
            // `proven` counts the equal offsets whose partitions also have equal records.
            let (mut equal, mut proven) = (0, 0);
            for (topic_partition, &offset) in offsets {
                // A partition that is missing on one side is reported separately.
                let Ok(pair) = pairs
                    .binary_search_by(|it| it.left.cmp(topic_partition))
                    .map(|index| &pairs[index])
                else {
                    continue;
                };
                let commit = Commit {
                    offset,
                    latest: find(&latest, group, topic_partition).unwrap_or(offset),
                    expected: match verify.pairing {
                        Match::Offset => Some(offset),
                        Match::Content => pair.translated_offsets.get(&offset).copied().flatten(),
                    },
                    found: find(&self.right, group, topic_partition),
                };
                let line = |offset| {
                    plan::format_row(
                        Some(group),
                        &pair.right.topic,
                        topic_partition.partition,
                        offset,
                    )
                };
                csv_rows.extend(commit.expected.map(line));
                let problem = self
                    .check_commit(verify.pairing, &mut clusters.right, pair, commit)
                    .await;
                let problem =
                    problem.unwrap_or_else(|reason| Some((Level::Unknown, reason.to_string())));
                if let Some((level, reason)) = problem {
                    let detail = format!("{topic_partition}: {reason}");
                    report.add(level, subject, "offsets", detail);
                } else {
                    equal += 1;
                    proven += usize::from(matches!(pair.outcome, Outcome::Equal(_)));
                }
            }
            let partitions = pluralize(offsets.len(), "partition");
            if proven == offsets.len() && proven > 0 && !report.has_problem(subject) {
                let detail = format!("resumes at the same record in {partitions}");
                report.add(Level::Pass, subject, "offsets", detail);
            } else if equal > 0 {
                let detail = format!("the offsets match in {equal} of {partitions}");
                report.add(Level::Note, subject, "offsets", detail);
            }
        }
        self.add_extra(&latest, report);
        let is_complete =
            csv_rows.len() == self.commits().count() && self.left.values().all(Result::is_ok);
        if verify.offsets_out.is_some() && !is_complete {
            print_diagnostic(
                &"warning: --offsets-out lacks offsets that could not be read or located",
            );
        }
        Ok(csv_rows.concat())
    }

    /// Reports the differences that equal offsets do not rule out.
    fn add_share_findings(&self, report: &mut Report) {
        let [left, right] = &self.share_groups;
        for group in self.names() {
            let subject = &format!("group {group}");
            if self.right.contains_key(group) && self.is_share(group) != right.contains_key(group) {
                report.add(
                    Level::Fail,
                    subject,
                    "type",
                    "it is a share group on only one side",
                );
            }
            for note in left.get(group).into_iter().flatten().flat_map(share_notes) {
                report.add(Level::Note, subject, "offsets", note);
            }
        }
    }

    /// Notes the groups that have yet to pass aborted records that only RIGHT has.
    pub(super) fn add_aborted(&self, pairs: &[PartitionPair], report: &mut Report) {
        for (pair, last) in pairs.iter().filter_map(|it| Some((it, it.last_aborted?))) {
            let PartitionId { topic, partition } = &pair.right;
            for group in self
                .names()
                .filter(|it| find(&self.right, it, &pair.left).is_some_and(|it| it <= last))
            {
                let detail = format!(
                    "{topic}-{partition}: with read_uncommitted, it also gets aborted records"
                );
                report.add(Level::Note, format!("group {group}"), "offsets", detail);
            }
        }
    }

    /// Notes the offsets that only RIGHT has, such as those that were deleted on LEFT.
    fn add_extra(&self, left: &Offsets, report: &mut Report) {
        for (group, offsets) in &self.right {
            let topic_partitions = offsets.iter().flat_map(BTreeMap::keys);
            let extra = topic_partitions
                .filter(|it| find(left, group, it).is_none())
                .count();
            if extra > 0 && left.get(group).is_none_or(Result::is_ok) {
                let detail = format!(
                    "only RIGHT has offsets in {}",
                    pluralize(extra, "partition")
                );
                report.add(Level::Note, format!("group {group}"), "offsets", detail);
            }
        }
    }

    /// `None` if the group resumes at the same record.
    async fn check_commit(
        &self,
        pairing: Match,
        right: &mut ClusterClient,
        pair: &PartitionPair,
        commit: Commit,
    ) -> Result<Option<(Level, String)>, Failure> {
        let Commit {
            offset,
            latest,
            expected,
            found,
        } = commit;
        let level = if self.has_right_moved {
            Level::Unknown
        } else {
            Level::Fail
        };
        let Some(found) = found else {
            return Ok(Some((
                level,
                format!("offset {offset} on LEFT, but none on RIGHT"),
            )));
        };
        let Some(expected) = expected else {
            let reason =
                format!("offset {offset} of LEFT cannot be located, as the logs differ before it");
            return Ok(Some((Level::Unknown, reason)));
        };
        let by_offset = pairing == Match::Offset;
        // The same offset is no longer the same record if only LEFT has deleted it.
        let is_deleted = by_offset && pair.bounds.iter().any(|[left, _]| latest < left.start);
        if !is_deleted && (found == expected || (by_offset && (offset..=latest).contains(&found))) {
            return Ok(None);
        }
        // Records that LEFT has deleted cannot be skipped.
        let expected = match (&pair.bounds, pairing) {
            (Ok([left, _]), Match::Offset) => expected.max(left.start),
            _ => expected,
        };
        let bounds = all(right.bounds([&pair.right]).await)?[&pair.right];
        if is_deleted && found < bounds.start {
            return Ok(None);
        }
        let between = expected.min(found).max(bounds.start)..expected.max(found).min(bounds.stable);
        let count = Cursor::new(right, &pair.right, between, pair.is_compacted)
            .count()
            .await?;
        // Outside the log, a consumer's auto.offset.reset decides where it resumes.
        let is_inside = |offset| (bounds.start..=bounds.end).contains(&offset);
        let positions = format!("offset {offset} on LEFT, {found} on RIGHT");
        Ok(Some(if is_inside(expected) && !is_inside(found) {
            (
                Level::Fail,
                format!("{positions}, which is outside its log"),
            )
        } else if count > 0 {
            let verb = if found > expected { "skip" } else { "replay" };
            let level = if pairing == Match::Content && latest != offset {
                Level::Unknown
            } else {
                level
            };
            (
                level,
                format!(
                    "{positions}; the group would {verb} {}",
                    pluralize(count, "record")
                ),
            )
        } else if matches!(pair.outcome, Outcome::Equal(_)) {
            return Ok(None);
        } else {
            (
                Level::Unknown,
                format!("{positions}; the records between them cannot be compared"),
            )
        }))
    }
}

/// A group's position in one partition.
#[derive(Debug, Clone, Copy)]
struct Commit {
    /// The committed offset on LEFT at the start; `latest` is the current one.
    offset: i64,
    latest: i64,
    /// The equivalent of `offset` on RIGHT; `found` is the offset committed there.
    expected: Option<i64>,
    found: Option<i64>,
}
