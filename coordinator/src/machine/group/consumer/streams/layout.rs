//! Derives the partition counts of internal topics, and the tasks, from a topology and the topics
//! that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::protocol::summarize;
use super::{InternalTopic, Status, Subtopology, Topology};

/// Partition counts by topic.
type Counts = BTreeMap<Arc<str>, u32>;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// What the topics have, or are to get.
    pub(super) partitions: Counts,
    /// The number of tasks of each subtopology. It is empty while there is an obstacle.
    pub(super) tasks: Vec<u32>,
    pub(super) obstacle: Option<Status>,
}

impl Layout {
    /// `existing` gives the partition count of a topic that exists.
    pub(super) fn of(topology: &Topology, existing: impl Fn(&str) -> Option<u32>) -> Self {
        let found = topology.topics();
        let found = found.filter_map(|it| Some((it.clone(), existing(it)?)));
        let found: Counts = found.collect();
        let mut partitions = found.clone();
        let (tasks, obstacle) = match plan(topology.subtopologies(), &found, &mut partitions) {
            Ok(tasks) => (tasks, None),
            Err(obstacle) => (Vec::new(), Some(obstacle)),
        };
        Self {
            partitions,
            tasks,
            obstacle,
        }
    }
}

/// Adds the missing internal topics to `counts`, and returns the numbers of tasks if there is none.
fn plan(all: &[Subtopology], existing: &Counts, counts: &mut Counts) -> Result<Vec<u32>, Status> {
    let sources = all.iter().flat_map(|it| &it.sources);
    let missing = sources.filter(|it| !existing.contains_key(*it));
    let missing: Vec<_> = missing.cloned().collect();
    if !missing.is_empty() {
        return Err(Status::MissingSourceTopics(missing));
    }
    // The plan must not depend on which internal topics have been created so far.
    *counts = repartition_counts(all, |it| existing.get(it).copied());
    counts.extend(existing.clone());
    let mut tasks = Vec::new();
    let mut missing = Vec::new();
    for subtopology in all {
        copartition(subtopology, existing, counts)?;
        let largest = largest_input(subtopology, counts).unwrap_or(0);
        tasks.push(largest);
        let repartition = subtopology.repartition_sources.iter();
        let repartition =
            repartition.map(|it| (it, fixed_count(it).or(counts.get(&it.name).copied())));
        let changelogs = subtopology.changelogs.iter().map(|it| (it, Some(largest)));
        for (topic, wanted) in repartition.chain(changelogs) {
            let wanted = wanted.unwrap_or(largest);
            match existing.get(&topic.name) {
                Some(found) if *found == wanted => {}
                Some(found) => {
                    return Err(Status::IncorrectlyPartitioned(format!(
                        "The topic {} has {found} partitions, but must have {wanted}.",
                        topic.name
                    )));
                }
                None => missing.push(InternalTopic {
                    partitions: wanted.cast_signed(),
                    ..topic.clone()
                }),
            }
        }
    }
    let planned = missing.iter();
    counts.extend(planned.map(|it| (it.name.clone(), it.partitions.cast_unsigned())));
    if missing.is_empty() {
        Ok(tasks)
    } else {
        Err(Status::MissingInternalTopics(missing))
    }
}

fn fixed_count(topic: &InternalTopic) -> Option<u32> {
    u32::try_from(topic.partitions).ok().filter(|it| *it > 0)
}

fn largest_input(subtopology: &Subtopology, counts: &Counts) -> Option<u32> {
    let known = subtopology.inputs().filter_map(|it| counts.get(it));
    known.copied().max()
}

/// The counts of the sources and repartition topics. One of those without a fixed count gets that
/// of its writer's largest input. One without a writer, or in a loop, is absent.
pub(super) fn repartition_counts(
    all: &[Subtopology],
    of_source: impl Fn(&str) -> Option<u32>,
) -> Counts {
    let mut counts = Counts::new();
    let mut readers = BTreeMap::new();
    for (index, it) in all.iter().enumerate() {
        counts.extend(
            it.sources
                .iter()
                .filter_map(|it| Some((it.clone(), of_source(it)?))),
        );
        for topic in &it.repartition_sources {
            readers.insert(&topic.name, index);
            counts.extend(fixed_count(topic).map(|count| (topic.name.clone(), count)));
        }
    }
    let mut due = (0..all.len()).collect::<BTreeSet<_>>();
    let mut done = BTreeSet::new();
    while let Some(index) = due.pop_first() {
        let Some(count) = largest_input(&all[index], &counts) else {
            continue;
        };
        done.insert(index);
        for sink in &all[index].repartition_sinks {
            counts.entry(sink.clone()).or_insert(count);
            due.extend(readers.get(sink).filter(|it| !done.contains(*it)));
        }
    }
    counts
}

/// Gives the topics of each copartition group one count. Only those that are free to change do.
fn copartition(
    subtopology: &Subtopology,
    existing: &Counts,
    counts: &mut Counts,
) -> Result<(), Status> {
    let fixed = subtopology.repartition_sources.iter();
    let fixed = fixed.filter_map(|it| Some((&it.name, fixed_count(it)?)));
    let fixed: BTreeMap<_, _> = fixed.collect();
    for group in &subtopology.copartition_groups {
        let topics = subtopology.topics_of(group).unwrap_or_default();
        let settled = topics.iter();
        let settled = settled.filter_map(|it| Some((it, *existing.get(*it).or(fixed.get(it))?)));
        let settled: Vec<_> = settled.collect();
        if settled.array_windows().any(|[a, b]| a.1 != b.1) {
            let listed = settled
                .iter()
                .map(|(name, count)| format!("{name} has {count}"));
            return Err(Status::IncorrectlyPartitioned(format!(
                "Joined topics must have the same number of partitions: {}.",
                summarize(listed)
            )));
        }
        let largest = topics.iter().filter_map(|it| counts.get(*it)).max();
        if let Some(count) = settled.first().map(|it| it.1).or(largest.copied()) {
            counts.extend(topics.iter().map(|it| (Arc::clone(it), count)));
        }
    }
    Ok(())
}
