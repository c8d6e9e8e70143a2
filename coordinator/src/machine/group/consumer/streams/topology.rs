//! The topology that a member sends. It is untrusted, so [`Topology::new`] is the only way to one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::layout::repartition_counts;

/// Members are told their tasks by subtopology, so these two bound a response.
const SUBTOPOLOGIES_MAX: usize = 1_000;
const ID_LEN_MAX: usize = 255;
/// The most topic names, counting repetitions.
const TOPICS_MAX: usize = 10_000;
/// The most bytes in the group's file.
const BYTES_MAX: usize = 4 << 20;

/// A repartition or changelog topic, which is created when it is missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InternalTopic {
    /// Its name.
    pub name: Arc<str>,
    /// Its partition count, or 0 if that follows from other topics.
    pub partitions: i32,
    /// 0 for the default.
    pub replication_factor: i16,
    /// Its topic configs.
    pub configs: BTreeMap<Arc<str>, Arc<str>>,
}

/// Inputs of a subtopology that must have equal partition counts, as indexes into its lists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CopartitionGroup {
    /// Into [`Subtopology::sources`].
    pub sources: Vec<i16>,
    /// Into [`Subtopology::repartition_sources`].
    pub repartition_sources: Vec<i16>,
}

/// A part of the topology that has one task for each partition of its inputs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Subtopology {
    /// Its ID.
    pub id: Arc<str>,
    /// The users' topics that it reads.
    pub sources: Vec<Arc<str>>,
    /// The repartition topics that it reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// The repartition topics that it writes.
    pub repartition_sinks: Vec<Arc<str>>,
    /// The changelogs of its state stores.
    pub changelogs: Vec<InternalTopic>,
    /// The inputs that it joins.
    pub copartition_groups: Vec<CopartitionGroup>,
}

/// A valid topology.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Topology {
    epoch: i32,
    /// Sorted by `order`.
    subtopologies: Vec<Subtopology>,
    /// The index of the subtopology that reads each input.
    #[serde(skip)]
    readers: BTreeMap<Arc<str>, usize>,
    #[serde(skip)]
    bytes: usize,
}

#[derive(Deserialize)]
struct Unchecked {
    epoch: i32,
    subtopologies: Vec<Subtopology>,
}

/// Why a topology is invalid. The texts are subtopology IDs or topic names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum TopologyError {
    #[error(
        "A topology may have at most {SUBTOPOLOGIES_MAX} subtopologies with IDs of {ID_LEN_MAX} \
         bytes, {TOPICS_MAX} topic names and {BYTES_MAX} bytes."
    )]
    TooLarge,
    #[error("Two subtopologies have the ID {0}.")]
    DuplicateId(Arc<str>),
    #[error("The subtopology {0} has no source topic.")]
    NoInput(Arc<str>),
    #[error("A copartition group of the subtopology {0} has an index that is out of range.")]
    Index(Arc<str>),
    #[error("The topic {0} is a source twice, or a changelog twice.")]
    DuplicateTopic(Arc<str>),
    #[error("The changelog topic {0} must have an undefined partition count.")]
    ChangelogPartitions(Arc<str>),
    #[error("The repartition topic {0} has a negative partition count.")]
    NegativePartitions(Arc<str>),
    #[error("The repartition topic {0} has no partition count: it has no writer, or is in a loop.")]
    Unresolvable(Arc<str>),
}

impl TryFrom<Unchecked> for Topology {
    type Error = TopologyError;

    fn try_from(unchecked: Unchecked) -> Result<Self, TopologyError> {
        Self::new(unchecked.epoch, unchecked.subtopologies)
    }
}

/// Kafka Streams numbers its subtopologies, and this sorts numbers by value.
fn order(id: &str) -> (usize, &str) {
    (id.len(), id)
}

impl Subtopology {
    /// The topics that its tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &Arc<str>> {
        let internal = self.repartition_sources.iter().map(|it| &it.name);
        self.sources.iter().chain(internal)
    }

    /// The topics of a copartition group; `None` if an index is out of range.
    pub(super) fn topics_of(&self, group: &CopartitionGroup) -> Option<BTreeSet<&Arc<str>>> {
        let index = |it: &i16| usize::try_from(*it).ok();
        let sources = group.sources.iter().map(|it| self.sources.get(index(it)?));
        let internal = group.repartition_sources.iter();
        let internal = internal.map(|it| Some(&self.repartition_sources.get(index(it)?)?.name));
        sources.chain(internal).collect()
    }

    fn check(&self) -> Result<(), TopologyError> {
        let mut groups = self.copartition_groups.iter();
        Err(if self.id.len() > ID_LEN_MAX {
            TopologyError::TooLarge
        } else if self.inputs().next().is_none() {
            TopologyError::NoInput(self.id.clone())
        } else if groups.any(|it| self.topics_of(it).is_none()) {
            TopologyError::Index(self.id.clone())
        } else if let Some(topic) = self.changelogs.iter().find(|it| it.partitions != 0) {
            TopologyError::ChangelogPartitions(topic.name.clone())
        } else if let Some(topic) = self.repartition_sources.iter().find(|it| it.partitions < 0) {
            TopologyError::NegativePartitions(topic.name.clone())
        } else {
            return Ok(());
        })
    }
}

impl Topology {
    /// Checks everything but the topic names.
    pub fn new(epoch: i32, mut subtopologies: Vec<Subtopology>) -> Result<Self, TopologyError> {
        subtopologies.sort_by(|a, b| order(&a.id).cmp(&order(&b.id)));
        let mut topology = Self {
            epoch,
            subtopologies,
            readers: BTreeMap::new(),
            bytes: 0,
        };
        let all = &topology.subtopologies;
        if all.len() > SUBTOPOLOGIES_MAX || topology.topics().count() > TOPICS_MAX {
            return Err(TopologyError::TooLarge);
        }
        topology.bytes = serde_json::to_vec(all).map_or(usize::MAX, |it| it.len());
        if topology.bytes > BYTES_MAX {
            return Err(TopologyError::TooLarge);
        }
        all.iter().try_for_each(Subtopology::check)?;
        if let Some([twice, _]) = all.array_windows().find(|[a, b]| a.id == b.id) {
            return Err(TopologyError::DuplicateId(twice.id.clone()));
        }
        let mut changelogs = BTreeSet::new();
        for (index, subtopology) in all.iter().enumerate() {
            let mut inputs = subtopology.inputs();
            let mut own = subtopology.changelogs.iter().map(|it| &it.name);
            let twice = inputs.find(|it| topology.readers.insert(Arc::clone(it), index).is_some());
            if let Some(topic) = twice.or_else(|| own.find(|it| !changelogs.insert(*it))) {
                return Err(TopologyError::DuplicateTopic(topic.clone()));
            }
        }
        let counts = repartition_counts(all, |_| Some(1));
        match topology.readers.keys().find(|it| !counts.contains_key(*it)) {
            Some(topic) => Err(TopologyError::Unresolvable(topic.clone())),
            None => Ok(topology),
        }
    }

    /// The epoch that the application gave it.
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// In the order of their indexes.
    pub fn subtopologies(&self) -> &[Subtopology] {
        &self.subtopologies
    }

    /// Every topic that it names, some more than once.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.subtopologies.iter().flat_map(|it| {
            let changelogs = it.changelogs.iter().map(|it| &it.name);
            it.inputs().chain(&it.repartition_sinks).chain(changelogs)
        })
    }

    /// A subtopology and its index.
    pub(super) fn find(&self, id: &str) -> Option<(usize, &Subtopology)> {
        let all = &self.subtopologies;
        let index = all
            .binary_search_by(|it| order(&it.id).cmp(&order(id)))
            .ok()?;
        Some((index, all.get(index)?))
    }

    pub(super) fn has_state(&self, index: usize) -> bool {
        (self.subtopologies.get(index)).is_some_and(|it| !it.changelogs.is_empty())
    }

    /// The index of the subtopology that reads a topic.
    pub(crate) fn reader_of(&self, topic: &str) -> Option<usize> {
        self.readers.get(topic).copied()
    }

    /// Its size in the group's file.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
