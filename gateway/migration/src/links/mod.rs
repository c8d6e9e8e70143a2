//! Decides which topics and groups must move together, because one producer *links* them. An
//! application has one bootstrap address, so it cannot write to both clusters. No I/O.

mod gather;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use gateway_commands::checks::{Check, Verdict};

pub(super) use self::gather::LinkArgs;
pub(super) use self::survey::{Offset, Survey};
use crate::report::{Level, Report};
use crate::{listed, shell_words};

pub(super) const ALLOW_SPLIT: &str = "allow-split";

type Names = BTreeSet<String>;

#[derive(Debug, Clone, Default)]
struct Producer {
    /// Such as `transactional ID billing-1`, or `producer 7`.
    name: String,
    is_transactional: bool,
    topics: Names,
    /// The groups whose offsets it commits.
    groups: Names,
}

/// Evidence that is missing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    reason: String,
    is_unreachable: bool,
}

#[derive(Debug, Default)]
pub(super) struct Links {
    producers: Vec<Producer>,
    /// Why a producer may write further topics.
    topic_gaps: BTreeSet<Gap>,
    /// Why a producer may have further groups.
    group_gaps: BTreeSet<Gap>,
    /// The sources that were read, with the periods that they cover.
    evidence: Vec<String>,
}

/// What a promotion or a rollback moves, and what it leaves behind.
#[derive(Debug, Default)]
pub(super) struct Move {
    topics: Names,
    /// The topics that stay on the source, without those that an earlier run has moved.
    rest: Names,
    may_hide_topics: bool,
    /// Then `rest` has records that the target lacks.
    is_rollback: bool,
    /// The groups that have offsets on `topics`.
    readers: Names,
    /// The groups that could not resume on the target, and the end of a sentence that says why.
    unready_groups: BTreeMap<String, String>,
}

impl Move {
    fn leaves_topics(&self) -> bool {
        self.may_hide_topics || !self.rest.is_empty()
    }

    /// Whether the links can matter.
    fn may_split(&self) -> bool {
        self.leaves_topics() || !self.unready_groups.is_empty()
    }
}

/// One check for each failure and each gap, or else one that holds.
fn checks(name: &str, failures: Vec<String>, gaps: &[&Gap], otherwise: &str) -> Vec<Check> {
    let unknown = gaps.iter().map(|it| {
        if it.is_unreachable {
            Check::unreachable(name, &it.reason)
        } else {
            Check::new(name, Verdict::Unknown, &it.reason)
        }
    });
    let all = if gaps.is_empty() {
        Check::unless(name, failures, otherwise)
    } else {
        let failed = Check::each(name, Verdict::Fails, failures);
        failed.into_iter().chain(unknown).collect()
    };
    let all = all.into_iter();
    all.map(|it| it.overridden_by(ALLOW_SPLIT)).collect()
}

impl Links {
    /// The producers of one group are instances of one application, such as the threads of Kafka
    /// Streams. After a rebalance, each may write any topic of the others.
    fn with_instances_joined(mut self) -> Self {
        let mut by_group: BTreeMap<String, Names> = BTreeMap::new();
        for producer in &self.producers {
            for group in &producer.groups {
                let topics = by_group.entry(group.clone()).or_default();
                topics.extend(producer.topics.iter().cloned());
            }
        }
        for Producer { topics, groups, .. } in &mut self.producers {
            topics.extend(groups.iter().flat_map(|it| &by_group[it]).cloned());
        }
        self
    }

    /// The producers that write to one of these topics.
    fn writers<'a>(
        &'a self,
        topics: &'a Names,
        are_transactional: bool,
    ) -> impl Iterator<Item = &'a Producer> {
        self.producers.iter().filter(move |it| {
            it.is_transactional == are_transactional && !it.topics.is_disjoint(topics)
        })
    }

    /// Describes each way in which producers would be split. Many instances count as one.
    fn splits(&self, step: &Move, are_transactional: bool) -> Vec<String> {
        let mut by_topics: BTreeMap<&Names, Vec<&String>> = BTreeMap::new();
        for producer in self.writers(&step.topics, are_transactional) {
            if !producer.topics.is_disjoint(&step.rest) {
                let names = by_topics.entry(&producer.topics).or_default();
                names.push(&producer.name);
            }
        }
        let describe = |(topics, names): (&Names, Vec<&String>)| {
            format!(
                "{} writes {} and also {}, which would stay behind",
                listed(names),
                listed(topics.intersection(&step.topics)),
                listed(topics.intersection(&step.rest)),
            )
        };
        by_topics.into_iter().map(describe).collect()
    }

    /// Describes the groups whose input would move without their output.
    fn stranded(&self, step: &Move) -> Vec<String> {
        let mut stranded = BTreeMap::new();
        for producer in self.writers(&step.rest, true) {
            if producer.topics.is_disjoint(&step.topics) {
                let groups = producer.groups.intersection(&step.readers);
                stranded.extend(groups.map(|it| (it, &producer.topics)));
            }
        }
        let stranded = stranded.into_iter().map(|(group, topics)| {
            format!(
                "group {group} reads topics that move, but its output stays behind; move {} before \
                 you start it again",
                listed(topics)
            )
        });
        stranded.collect()
    }

    /// Idempotent producers that would be split, and later stages that would lose their input.
    fn warnings(&self, step: &Move) -> Vec<String> {
        let mut warnings = self.splits(step, false);
        if !step.is_rollback {
            warnings.extend(self.stranded(step));
        }
        warnings
    }

    /// A group that moves back does not produce its output again. Once it has written to the
    /// original, that output can no longer be copied there.
    fn rollback_checks(&self, step: &Move) -> Vec<Check> {
        let mut gaps = Vec::new();
        if !step.readers.is_empty() && self.writers(&step.rest, true).next().is_some() {
            gaps.extend(&self.group_gaps);
        }
        let otherwise = "no group that moves leaves transactional output behind";
        checks("outputs-follow", self.stranded(step), &gaps, otherwise)
    }

    /// A transactional producer's topics move in one run, and its groups can resume on the target.
    /// The topics that those read need not move, so that a pipeline can move stage by stage.
    fn checks(&self, step: &Move) -> Vec<Check> {
        let topic_gaps = self.topic_gaps.iter();
        let (gaps, otherwise) = if step.leaves_topics() {
            let evidence = self.evidence.join("; ");
            let detail =
                format!("no transactional producer also writes a topic that stays, by {evidence}");
            (topic_gaps.collect(), detail)
        } else {
            (Vec::new(), "no topic stays behind".to_owned())
        };
        let mut all = checks(
            "outputs-together",
            self.splits(step, true),
            &gaps,
            &otherwise,
        );
        let mut unready = BTreeMap::new();
        for producer in self.writers(&step.topics, true) {
            for group in &producer.groups {
                let reason = step.unready_groups.get(group);
                let reason = reason.map(|it| format!("{} uses group {group}, {it}", producer.name));
                unready.extend(reason.map(|it| (group, it)));
            }
        }
        // Without a known writer, only one that the evidence lacks can have a group.
        let mut gaps = Vec::new();
        let has_writers = |topics| self.writers(topics, true).next().is_some();
        if has_writers(&step.topics) && (has_writers(&step.rest) || !step.unready_groups.is_empty())
        {
            gaps.extend(&self.group_gaps);
        }
        if !step.unready_groups.is_empty() {
            gaps.extend(self.topic_gaps.iter().filter(|_| !step.leaves_topics()));
        }
        let otherwise = "the groups of the transactional producers can resume on the target";
        let unready = unready.into_values().collect();
        all.extend(checks("inputs-ready", unready, &gaps, otherwise));
        if step.is_rollback {
            all.extend(self.rollback_checks(step));
        }
        all
    }

    /// The sets of topics that transactional producers join, if they overlap with `selected`.
    fn sets(&self, selected: &Names) -> Vec<Names> {
        let mut sets: Vec<Names> = Vec::new();
        let transactional = self.producers.iter().filter(|it| it.is_transactional);
        for topics in transactional.map(|it| &it.topics).collect::<BTreeSet<_>>() {
            let joined = sets.extract_if(.., |it| !it.is_disjoint(topics));
            let joined = joined.flatten().chain(topics.iter().cloned()).collect();
            sets.push(joined);
        }
        sets.retain(|it| !it.is_disjoint(selected));
        sets.sort_unstable();
        sets
    }

    /// The subject and description of each set with several topics or with groups.
    fn describe_sets(&self, selected: &Names) -> Vec<(String, String)> {
        let describe = |set: Names| {
            let mut by_use: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for it in self.writers(&set, true) {
                let names = by_use.entry((&it.topics, &it.groups)).or_default();
                names.push(&it.name);
            }
            if set.len() == 1 && by_use.keys().all(|(_, groups)| groups.is_empty()) {
                return None;
            }
            // The producer with the most topics is the likeliest to join unrelated applications.
            let mut by_use = Vec::from_iter(by_use);
            by_use.sort_by_key(|((topics, _), _)| std::cmp::Reverse(topics.len()));
            let uses = by_use.into_iter().map(|((topics, groups), names)| {
                let groups = (!groups.is_empty()).then(|| format!(" as group {}", listed(groups)));
                let names = listed(names);
                let topics = listed(topics);
                format!("{names} writes {topics}{}", groups.unwrap_or_default())
            });
            let patterns: Vec<_> = set.iter().map(|it| it.replace('.', r"\.")).collect();
            let detail = format!(
                "promote with --topics {}: {}",
                shell_words(&[patterns.join(",")]),
                uses.collect::<Vec<_>>().join("; ")
            );
            Some((format!("topics {}", listed(&set)), detail))
        };
        self.sets(selected)
            .into_iter()
            .filter_map(describe)
            .collect()
    }

    /// For `assess`: the sets, what they are based on, and what is missing.
    pub(super) fn report(&self, selected: &Names, report: &mut Report) {
        const CHECK: &str = "together";
        for (subject, detail) in self.describe_sets(selected) {
            report.add(Level::Note, subject, CHECK, detail);
        }
        for gap in self.topic_gaps.union(&self.group_gaps) {
            report.add(Level::Note, "cluster", CHECK, &gap.reason);
        }
        if !self.evidence.is_empty() {
            let detail = format!(
                "links between topics come from {}",
                self.evidence.join("; ")
            );
            report.add(Level::Pass, "cluster", CHECK, detail);
        }
    }
}

#[cfg(test)]
mod tests;
