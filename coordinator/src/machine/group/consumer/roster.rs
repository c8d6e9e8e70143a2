//! The *roster*: the epochs, members and assignments of a KIP-848 consumer group. It is stored in
//! the group's file, so that the next coordinator can resume from it. In the size bounds, constant
//! terms allow for JSON field names and punctuation, and 4/3 for Base64.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::streams::{Application, Instance};
use super::{Assignor, Topics};
use crate::machine::group::classic::Protocol;
use crate::machine::group::offsets::json_len;

/// A topic id and a partition number.
pub type Partition = (Uuid, i32);
/// A set of partitions.
pub type Partitions = BTreeSet<Partition>;
/// Topic names.
pub type TopicNames = BTreeSet<Arc<str>>;
/// Partitions, each with the member epoch at which the member received it.
pub(crate) type PartitionEpochs = BTreeMap<Partition, i32>;

/// The epoch of a static member that has left, and whose assignment waits for its replacement.
pub(super) const STATIC_LEAVE_EPOCH: i32 = -2;

/// Partition numbers by topic id.
pub fn by_topic(partitions: impl IntoIterator<Item = Partition>) -> BTreeMap<Uuid, Vec<i32>> {
    let mut topics: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for (topic, number) in partitions {
        topics.entry(topic).or_default().push(number);
    }
    topics
}

/// The epochs and members of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// The group epoch.
    pub epoch: i32,
    /// The group epoch that the targets were computed for.
    pub assignment_epoch: i32,
    /// The assignor that computed the targets.
    pub assignor: Assignor,
    /// The members by id.
    pub members: BTreeMap<Arc<str>, Arc<Member>>,
    /// The id and partition count of each subscribed topic that exists.
    pub(crate) topics: Arc<BTreeMap<Arc<str>, (Uuid, u32)>>,
    /// The topics that each subscribed regex matches.
    pub(crate) regexes: BTreeMap<Arc<str>, Arc<TopicNames>>,
    /// Only a streams group has it.
    pub(crate) application: Option<Application>,
}

impl Roster {
    pub(super) fn with_epoch(epoch: i32) -> Self {
        Self {
            epoch,
            assignment_epoch: epoch,
            assignor: Assignor::Uniform,
            members: BTreeMap::new(),
            topics: Arc::default(),
            regexes: BTreeMap::new(),
            application: None,
        }
    }

    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.application.iter().any(|it| it.obstacle().is_some()) {
            "NotReady"
        } else if self.epoch > self.assignment_epoch {
            "Assigning"
        } else if self.members.values().all(|it| self.is_reconciled(it)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub(super) fn is_reconciled(&self, member: &Member) -> bool {
        member.epoch == self.assignment_epoch
            && member.revoking.is_empty()
            && member.assigned.len() == member.target.len()
    }

    /// The topics of a subscription. A name may appear twice.
    pub(super) fn topic_names<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        subscription
            .names
            .iter()
            .chain(self.regex_topics(subscription).into_iter().flatten())
    }

    pub(super) fn covers(&self, subscription: &Subscription, topic: &str) -> bool {
        subscription.names.contains(topic)
            || (self.regex_topics(subscription)).is_some_and(|it| it.contains(topic))
    }

    fn regex_topics(&self, subscription: &Subscription) -> Option<&TopicNames> {
        Some(self.regexes.get(subscription.regex.as_ref()?)?)
    }
}

/// The topics that a member subscribes to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Subscription {
    /// By name.
    pub names: TopicNames,
    /// By an RE2 pattern.
    pub regex: Option<Arc<str>>,
}

impl Subscription {
    /// An upper bound on its size in the file, which stores the regex twice.
    pub(super) fn bytes(&self) -> usize {
        64 + bytes_of(&self.names) + 2 * self.regex.as_deref().map_or(0, json_len)
    }
}

pub(super) fn bytes_of(names: &TopicNames) -> usize {
    names.iter().map(|name| json_len(name) + 32).sum()
}

/// A member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member id.
    pub id: Arc<str>,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The client's `client.rack`.
    pub rack_id: Option<Arc<str>>,
    /// The client's `client.id`.
    pub client_id: Arc<str>,
    /// The client's host.
    pub client_host: Arc<str>,
    /// The topics that it subscribes to.
    pub subscription: Arc<Subscription>,
    /// The member epoch, or -2 while a static member is away.
    pub epoch: i32,
    /// Its target assignment.
    pub target: Partitions,
    /// The epoch in the last request that changed this member. The client still has that epoch if
    /// the response was lost.
    pub(crate) previous_epoch: i32,
    pub(crate) rebalance_timeout_ms: u32,
    pub(crate) assignor: Option<Assignor>,
    pub(crate) assigned: PartitionEpochs,
    pub(crate) revoking: PartitionEpochs,
    pub(crate) classic: Option<ClassicMember>,
    /// Internal: only a member of a streams group has it.
    #[doc(hidden)]
    pub instance: Option<Arc<Instance>>,
}

/// The extra state of a member that uses the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClassicMember {
    pub(crate) session_timeout_ms: u32,
    pub(crate) protocols: Vec<Protocol>,
}

impl Member {
    /// Whether it uses the classic protocol.
    pub fn is_classic(&self) -> bool {
        self.classic.is_some()
    }

    /// Its assigned partitions, followed by those that it has yet to revoke.
    pub fn owned_partitions(&self) -> impl Iterator<Item = Partition> {
        self.assigned.keys().chain(self.revoking.keys()).copied()
    }

    /// The epoch at which it received a partition that it holds.
    pub(super) fn owned_since(&self, partition: &Partition) -> Option<i32> {
        let found = self.assigned.get(partition);
        found.or_else(|| self.revoking.get(partition)).copied()
    }

    pub(super) fn protocols(&self) -> &[Protocol] {
        self.classic.as_ref().map_or(&[], |it| &it.protocols)
    }

    /// An upper bound of its size in the file, without partitions and subscription.
    pub(super) fn bytes(&self) -> usize {
        let ids = [&self.instance_id, &self.rack_id].into_iter().flatten();
        let texts = ids.chain([&self.id, &self.client_id, &self.client_host]);
        let protocols = self.protocols().iter();
        let protocols = protocols.map(|it| 32 + json_len(&it.name) + it.metadata.len() * 4 / 3);
        400 + texts
            .map(|text| json_len(text))
            .chain(protocols)
            .chain(self.instance.iter().map(|it| it.bytes()))
            .sum::<usize>()
    }
}

/// Groups partition numbers by topic name, omitting deleted topics.
pub(crate) fn by_name(
    partitions: impl IntoIterator<Item = Partition>,
    topics: &dyn Topics,
) -> BTreeMap<Arc<str>, Vec<i32>> {
    let named = by_topic(partitions).into_iter();
    let named = named.filter_map(|(id, numbers)| Some((topics.name(id)?, numbers)));
    named.collect()
}
