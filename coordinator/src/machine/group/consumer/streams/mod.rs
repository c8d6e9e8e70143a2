//! Streams groups (KIP-1071): consumer groups whose members receive the tasks of a Kafka Streams
//! topology. They have the epochs, timeouts and revocation of [`ConsumerGroup`], which hands out
//! *claims* in place of partitions; see `claims`.

mod assignor;
mod claims;
mod config;
mod heartbeat;
mod layout;
mod protocol;
mod topology;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::claims::{Claim, Task};
pub use self::config::{StreamsConfig, StreamsRules};
use self::layout::Layout;
pub use self::protocol::{
    Endpoint, Hosted, Numbers, Status, StreamsHeartbeat, StreamsReply, TaskOffsets, Tasks,
};
pub use self::topology::{CopartitionGroup, InternalTopic, Subtopology, Topology, TopologyError};
use super::{ConsumerGroup, Member, Partition, Partitions, Roster};
use crate::machine::group::Now;
use crate::machine::group::offsets::json_len;

/// Kafka's name of the group type, which is also the protocol type.
pub const STREAMS: &str = "streams";
/// The name of the only assignor.
pub const ASSIGNOR: &str = "sticky";

/// What a streams group stores beside its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    /// The topology of the first member.
    pub topology: Arc<Topology>,
    /// The number of standbys that the targets were computed for.
    standby_replicas: u32,
    /// It rises whenever the tasks of a query endpoint may have changed.
    endpoint_epoch: i32,
    /// Derived from the topology and the roster's topics.
    #[serde(skip)]
    layout: Arc<Layout>,
}

/// What a streams group stores about a member, beyond what a consumer group does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Instance {
    /// The process in which the member is a thread.
    pub process_id: Arc<str>,
    /// The number of that process in claims. It is at least 1.
    pub(super) process: u64,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// Its `application.server`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    /// Its `client.tag.*` settings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub client_tags: BTreeMap<Arc<str>, Arc<str>>,
    /// A shutdown of the application was requested while it was a member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) must_shut_down: bool,
}

/// What a member has reported. It is not stored, because a client repeats it to a new coordinator.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// How far its process has restored the state of tasks, whether it runs them or not.
    pub offsets: Arc<TaskOffsets>,
    /// The ends of those tasks' changelogs.
    pub end_offsets: Arc<TaskOffsets>,
    /// The claims that it was given and has yet to confirm.
    unconfirmed: Partitions,
}

/// A streams group as it is described.
#[derive(Debug, Clone)]
pub struct StreamsGroup {
    /// Its epochs and members.
    pub roster: Arc<Roster>,
    /// Its topology.
    pub application: Application,
    /// By member ID.
    pub reports: BTreeMap<Arc<str>, Report>,
}

impl Instance {
    /// An upper bound on its size in the file.
    pub(super) fn bytes(&self) -> usize {
        let tags = self
            .client_tags
            .iter()
            .flat_map(|(key, value)| [key, value]);
        let texts = tags.chain(self.endpoint.iter().map(|it| &it.host));
        let texts = texts.chain([&self.process_id]);
        160 + texts.map(|it| json_len(it) + 4).sum::<usize>()
    }
}

impl Application {
    /// Why no task is assigned, unless all topics exist with the right partition counts.
    pub fn obstacle(&self) -> Option<&Status> {
        self.layout.obstacle.as_ref()
    }

    /// The partition count that a topic has, or that an internal one is to get.
    pub fn partition_count(&self, topic: &str) -> Option<u32> {
        self.layout.partitions.get(topic).copied()
    }

    /// The tasks that a member may run now.
    pub fn assigned(&self, member: &Member) -> Tasks {
        self.tasks(member.assigned.keys().copied())
    }

    /// Like `assigned`, with the tasks that it has yet to give up.
    pub fn owned(&self, member: &Member) -> Tasks {
        self.tasks(member.owned_partitions())
    }

    /// The tasks that it is to have.
    pub fn target(&self, member: &Member) -> Tasks {
        self.tasks(member.target.iter().copied())
    }

    fn tasks(&self, claims: impl Iterator<Item = Partition>) -> Tasks {
        let mut tasks = Tasks::default();
        for (task, is_active) in claims::roles(claims) {
            if let Some(subtopology) = self.topology.subtopologies().get(task.subtopology) {
                let role = if is_active {
                    &mut tasks.active
                } else {
                    &mut tasks.standby
                };
                let numbers = role.entry(subtopology.id.clone()).or_default();
                numbers.push(task.partition);
            }
        }
        tasks
    }

    /// The partitions that some tasks read, by topic.
    pub fn partitions(&self, tasks: &Numbers) -> Numbers {
        let mut partitions = Numbers::new();
        for (id, numbers) in tasks {
            let subtopology = self.topology.find(id).into_iter();
            for topic in subtopology.flat_map(|it| it.1.inputs()) {
                // A subtopology has as many tasks as its largest input has partitions.
                let count = self.partition_count(topic).unwrap_or(0);
                let existing = numbers.iter().filter(|it| it.cast_unsigned() < count);
                partitions.insert(topic.clone(), existing.copied().collect());
            }
        }
        partitions.retain(|_, it| !it.is_empty());
        partitions
    }

    /// The claim that a member needs to commit an offset. `None` if no task reads the topic.
    pub(super) fn claim_on(&self, topic: &str, partition: i32) -> Option<Partition> {
        let subtopology = self.topology.reader_of(topic)?;
        let task = Task {
            subtopology,
            partition,
        };
        Some(Claim::run(task).into())
    }

    /// Whether the targets were computed under other rules.
    pub(super) fn is_outdated(&self, rules: &StreamsRules) -> bool {
        self.standby_replicas != rules.standby_replicas
    }

    fn bump_endpoint_epoch(&mut self) {
        self.endpoint_epoch = self.endpoint_epoch.checked_add(1).unwrap_or(1);
    }
}

impl Roster {
    /// Whether these are the members of a streams group.
    pub(crate) fn is_streams(&self) -> bool {
        self.application.is_some()
    }

    pub(crate) fn protocol_type(&self) -> &'static str {
        if self.is_streams() {
            STREAMS
        } else {
            "consumer"
        }
    }

    /// Makes the members fetch the endpoints again, if this one has one.
    pub(super) fn note_change_of(&mut self, member: &Member) {
        if let Some(application) = &mut self.application
            && member.instance.iter().any(|it| it.endpoint.is_some())
        {
            application.bump_endpoint_epoch();
        }
    }

    pub(super) fn set_topics(&mut self, topics: BTreeMap<Arc<str>, (Uuid, u32)>) {
        self.topics = Arc::new(topics);
        self.update_layout();
        (self.application.iter_mut()).for_each(Application::bump_endpoint_epoch);
    }

    /// Derives a streams group's tasks from its topics.
    pub(crate) fn update_layout(&mut self) {
        if let Some(application) = &mut self.application {
            let count = |name: &str| Some(self.topics.get(name)?.1);
            application.layout = Arc::new(Layout::of(&application.topology, count));
        }
    }
}

impl ConsumerGroup {
    /// A streams group without members.
    pub fn with_topology(topology: Arc<Topology>, now: Now) -> Self {
        let mut group = Self::new(now);
        let roster = Arc::make_mut(&mut group.roster);
        roster.application = Some(Application {
            topology,
            standby_replicas: 0,
            endpoint_epoch: 0,
            layout: Arc::default(),
        });
        roster.update_layout();
        group
    }

    /// Describes a streams group whose stored state is `roster`.
    pub(crate) fn describe_streams(&self, roster: &Arc<Roster>) -> Option<StreamsGroup> {
        Some(StreamsGroup {
            application: roster.application.clone()?,
            roster: roster.clone(),
            reports: self.reports.by_member.clone(),
        })
    }
}

/// The reports of all members, and the memory that they use.
#[derive(Debug, Clone, Default)]
pub(super) struct Reports {
    by_member: BTreeMap<Arc<str>, Report>,
    pub(super) bytes: usize,
}

impl Report {
    fn bytes(&self) -> usize {
        32 * (self.offsets.len() + self.end_offsets.len())
    }
}

impl Reports {
    pub(super) fn take(&mut self, member: &str) -> Report {
        let report = self.by_member.remove(member).unwrap_or_default();
        self.bytes -= report.bytes();
        report
    }

    fn put(&mut self, member: Arc<str>, report: Report) {
        self.take(&member);
        self.bytes += report.bytes();
        self.by_member.insert(member, report);
    }
}
