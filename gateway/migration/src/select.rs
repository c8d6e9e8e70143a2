//! Selects the topics and groups of a migration command, with `--topics` and `--groups`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use gateway_client::groups::{self, CommittedOffset, GroupListing};
use gateway_client::remote::ClusterClient;
use gateway_client::topics::{Cluster, INTERNAL_TOPICS, PartitionId};
use gateway_client::{configs, share_groups};
use gateway_commands::output::Failure;
use regex_automata::meta::Regex;

use super::pluralize;
use crate::cut_over::{CHECKPOINT_TOPIC, ENDS_TOPIC};

#[derive(Debug, Clone, Default, Args)]
pub(super) struct Selection {
    /// Comma-separated regular expressions, each matching a whole topic name. A topic that starts
    /// with two underscores needs a pattern that does too [default: every other topic]
    #[arg(long, value_name = "PATTERN", value_parser = Patterns::parse)]
    topics: Option<Patterns>,
    /// The same, for topics to leave out
    #[arg(long, value_name = "PATTERN", value_parser = Patterns::parse)]
    exclude_topics: Option<Patterns>,
    /// The same for group IDs; an empty value selects none [default: every group with offsets on
    /// the topics]
    #[arg(long, value_name = "PATTERN", value_parser = Patterns::parse)]
    groups: Option<Patterns>,
    /// The same, for groups to leave out
    #[arg(long, value_name = "PATTERN", value_parser = Patterns::parse)]
    exclude_groups: Option<Patterns>,
}

/// The text of each pattern, and a regular expression that matches it against a whole name.
#[derive(Debug, Clone)]
pub(super) struct Patterns(Vec<(String, Regex)>);

impl Patterns {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // A comma in braces belongs to a repetition, such as `{1,3}`.
        let mut in_braces = false;
        let parts = text.split(|c| {
            in_braces = (in_braces || c == '{') && c != '}';
            c == ',' && !in_braces
        });
        let compile = |part: &str| {
            // Compile it unanchored too, because the added parentheses would make `a)(b` valid.
            let regex = Regex::new(part)
                .ok()
                .and(Regex::new(&format!(r"\A(?:{part})\z")).ok());
            let reason = || format!("{part} is not a regular expression; `.*` matches any text");
            Ok((part.to_owned(), regex.ok_or_else(reason)?))
        };
        let parts = parts.map(str::trim).filter(|part| !part.is_empty());
        parts.map(compile).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|(_, regex)| regex.is_match(name))
    }

    /// A pattern that matches nothing is most likely a typing error, or a missing permission.
    fn check(&self, kind: &str, names: &[&String]) -> Result<(), Failure> {
        let is_unused =
            |it: &&(String, Regex)| !names.iter().any(|name| it.1.is_match(name.as_str()));
        self.0
            .iter()
            .find(is_unused)
            .map_or(Ok(()), |(pattern, _)| {
                Err(Failure::Usage(format!(
                    "no {kind} that this client may see matches {pattern}"
                )))
            })
    }
}

/// A group's offsets on the selected topics.
pub(super) type GroupOffsets = Result<BTreeMap<PartitionId, CommittedOffset>, Failure>;
/// A share group's start offsets on the selected topics; `None` where it has not stored one yet.
pub(super) type StartOffsets = BTreeMap<PartitionId, Option<i64>>;
pub(super) type ShareGroups = BTreeMap<String, Result<StartOffsets, Failure>>;

/// Describes how a share group with these start offsets resumes on another cluster.
pub(super) fn share_notes(offsets: &StartOffsets) -> Vec<String> {
    let unset = offsets.values().filter(|it| it.is_none()).count();
    let mut notes = Vec::new();
    if unset < offsets.len() {
        let note = "only start offsets carry over, so records in flight will be delivered again: \
                    all from the start offset on, even if acknowledged";
        notes.push(note.to_owned());
    }
    if unset > 0 {
        notes.push(format!(
            "no start offset in {}, so share.auto.offset.reset applies, and `latest` skips all \
             records before the first fetch; set one with `fencepost group reset-offsets`",
            pluralize(unset, "partition")
        ));
    }
    notes
}

/// Whether each cluster keeps its own topic of this name.
pub(super) fn is_internal(topic: &str) -> bool {
    INTERNAL_TOPICS.contains(&topic) || [ENDS_TOPIC, CHECKPOINT_TOPIC].contains(&topic)
}

/// Why a topic is not selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unselected {
    Filter,
    Underscores,
    Internal,
}

impl Selection {
    pub(super) fn why_unselected(&self, topic: &str) -> Option<Unselected> {
        let mut patterns = self.topics.iter().flat_map(|it| &it.0);
        if is_internal(topic) {
            Some(Unselected::Internal)
        } else if self
            .exclude_topics
            .as_ref()
            .is_some_and(|it| it.matches(topic))
        {
            Some(Unselected::Filter)
        } else if topic.starts_with("__") {
            let is_named =
                patterns.any(|(text, regex)| text.starts_with("__") && regex.is_match(topic));
            (!is_named).then_some(Unselected::Underscores)
        } else {
            self.topics
                .as_ref()
                .filter(|it| !it.matches(topic))
                .map(|_| Unselected::Filter)
        }
    }

    /// The topics that match now.
    pub(super) fn matching_topics(&self, cluster: &Cluster) -> Vec<String> {
        cluster
            .topics
            .keys()
            .filter(|it| self.why_unselected(it).is_none())
            .cloned()
            .collect()
    }

    /// The matching topics. Fails if a topic or group pattern matches nothing.
    pub(super) async fn checked_topics(
        &self,
        remote: &mut ClusterClient,
    ) -> Result<Vec<String>, Failure> {
        let topics = self.matching_topics(&remote.cluster);
        if let Some(patterns) = &self.topics {
            patterns.check("topic", &Vec::from_iter(&topics))?;
        }
        if let Some(patterns) = &self.groups {
            let listed = self.listed(remote).await?;
            let names: Vec<_> = listed.iter().map(|it| &it.group).collect();
            patterns.check("group", &names)?;
        }
        Ok(topics)
    }

    /// The matching topics. Fails if there are none, or if a pattern matches nothing.
    pub(super) async fn required_topics(
        &self,
        remote: &mut ClusterClient,
    ) -> Result<Vec<String>, Failure> {
        let topics = self.checked_topics(remote).await?;
        if topics.is_empty() {
            return Err(Failure::Usage(
                "there is no topic that this client may see".to_owned(),
            ));
        }
        Ok(topics)
    }

    pub(super) fn has_topic_patterns(&self) -> bool {
        self.topics.is_some()
    }

    /// Whether the groups are not even listed. Opened files may lack a coordinator for good.
    pub(super) fn skips_groups(&self, cluster: &Cluster) -> bool {
        cluster.is_opened() && self.groups.as_ref().is_some_and(|it| it.0.is_empty())
    }

    /// All groups, unless they are skipped.
    pub(super) async fn listed(
        &self,
        remote: &mut ClusterClient,
    ) -> Result<Vec<GroupListing>, Failure> {
        if self.skips_groups(&remote.cluster) {
            return Ok(Vec::new());
        }
        list(remote).await
    }

    pub(super) fn has_group(&self, name: &str) -> bool {
        self.groups
            .as_ref()
            .is_none_or(|patterns| patterns.matches(name))
            && !self
                .exclude_groups
                .as_ref()
                .is_some_and(|it| it.matches(name))
    }

    /// The selected groups that have offsets on `topics`, which are sorted, or whose offsets cannot
    /// be read. Only listed groups are looked up: FindCoordinator might create a topic on Kafka.
    /// `require_stable` is the flag of OffsetFetch. Share groups are omitted.
    pub(super) async fn groups(
        &self,
        remote: &mut ClusterClient,
        topics: &[String],
        require_stable: bool,
    ) -> Result<BTreeMap<String, GroupOffsets>, Failure> {
        let mut by_group = BTreeMap::new();
        let mut listed = self.listed(remote).await?;
        listed.retain(|it| self.has_group(&it.group) && !it.is_share());
        let mut batched =
            groups::batched_offsets(&mut remote.client, &listed, require_stable).await;
        for GroupListing { group: name, .. } in listed {
            let mut offsets = if let Some(offsets) = batched.remove(&name) {
                Ok(offsets)
            } else {
                let read = remote.with_retries(async |client| {
                    groups::committed_offsets(client, &name, require_stable).await
                });
                read.await.map_err(Failure::from)
            };
            match &mut offsets {
                Ok(offsets) => offsets.retain(|topic_partition, _| {
                    topics.binary_search(&topic_partition.topic).is_ok()
                }),
                Err(failure) if failure.is_connection_error() => return Err(failure.clone()),
                Err(_) => {}
            }
            if !offsets.as_ref().is_ok_and(BTreeMap::is_empty) {
                by_group.insert(name, offsets);
            }
        }
        Ok(by_group)
    }

    /// Like [`Self::groups`], for share groups.
    pub(super) async fn share_groups(
        &self,
        remote: &mut ClusterClient,
        topics: &[String],
    ) -> Result<ShareGroups, Failure> {
        let mut by_group = ShareGroups::new();
        for listing in self.listed(remote).await? {
            if !listing.is_share() || !self.has_group(&listing.group) {
                continue;
            }
            let read =
                remote.with_retries(async |it| share_groups::offsets(it, &listing.group).await);
            let mut offsets: Result<StartOffsets, Failure> = match read.await {
                Ok(offsets) => offsets
                    .into_iter()
                    .filter(|(id, _)| topics.binary_search(&id.topic).is_ok())
                    .map(|(id, offset)| Ok((id, offset?.start)))
                    .collect(),
                Err(error) if error.is_connection_error() => return Err(error.into()),
                Err(error) => Err(error.into()),
            };
            if let Ok(offsets) = &mut offsets {
                // Kafka omits partitions that were added while the group had no members, and
                // starts them at their beginning.
                let used: BTreeSet<String> = offsets.keys().map(|it| it.topic.clone()).collect();
                for id in remote.cluster.partition_ids(&used) {
                    offsets.entry(id).or_insert(Some(0));
                }
            }
            if !offsets.as_ref().is_ok_and(BTreeMap::is_empty) {
                by_group.insert(listing.group, offsets);
            }
        }
        Ok(by_group)
    }

    /// The selected groups that have configs, with or without offsets. Configs belong to no topic,
    /// so `--topics` without `--groups` selects none.
    pub(super) async fn configured_groups(
        &self,
        remote: &mut ClusterClient,
    ) -> Result<BTreeSet<String>, Failure> {
        if self.topics.is_some() && self.groups.is_none() {
            return Ok(BTreeSet::new());
        }
        let names = remote.with_retries(configs::configured_groups).await?;
        Ok(names.into_iter().filter(|it| self.has_group(it)).collect())
    }
}

/// The groups that pass `is_wanted` and have members.
pub(super) async fn active_groups(
    remote: &mut ClusterClient,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<Vec<String>, Failure> {
    let mut active = Vec::new();
    for GroupListing { group, state, .. } in list(remote).await? {
        let has_members = match state.as_str() {
            _ if !is_wanted(&group) => false,
            "Empty" | "Dead" => false,
            // Kafka before 2.6 lists no states.
            "" => {
                let described = remote.with_retries(async |it| groups::describe(it, &group).await);
                !described.await?.members.is_empty()
            }
            _ => true,
        };
        active.extend(has_members.then_some(group));
    }
    Ok(active)
}

pub(super) async fn list(remote: &mut ClusterClient) -> Result<Vec<GroupListing>, Failure> {
    let listed = remote.with_retries(async |client| groups::list(client, &[], &[]).await);
    Ok(listed.await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let patterns = Patterns::parse("orders.*, a{1,2},x|y").unwrap();
        let matched =
            ["orders-eu", "my-orders", "aa", "aaa", "y", "xy"].map(|it| patterns.matches(it));
        assert_eq!(matched, [true, false, true, false, true, false]);
        assert!(Patterns::parse("*").is_err() && Patterns::parse("a)|(b").is_err());
    }
}
