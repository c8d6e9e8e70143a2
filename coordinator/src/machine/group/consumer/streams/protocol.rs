//! The request and response of a streams group's heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{InternalTopic, Topology};
use crate::machine::group::consumer::Heartbeat;

/// Partition numbers by subtopology ID or by topic name.
pub type Numbers = BTreeMap<Arc<str>, Vec<i32>>;
/// The sum of a task's changelog offsets, by the index of its subtopology and its partition.
pub type TaskOffsets = BTreeMap<(usize, i32), i64>;

/// The tasks of a member, or their partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tasks {
    /// It processes these.
    pub active: Numbers,
    /// It keeps a copy of their state.
    pub standby: Numbers,
}

/// Where a process serves interactive queries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The host name.
    pub host: Arc<str>,
    /// The port.
    pub port: u16,
}

/// The partitions whose state one member serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hosted {
    /// That of its process.
    pub endpoint: Endpoint,
    /// By topic.
    pub partitions: Tasks,
}

/// A StreamsGroupHeartbeat request. `None` means unchanged.
#[derive(Debug, Clone, Default)]
pub struct StreamsHeartbeat {
    /// The member's identity, epoch and rebalance timeout.
    pub member: Heartbeat,
    /// Only a join has it.
    pub topology: Option<Arc<Topology>>,
    /// The tasks that the member runs.
    pub owned: Option<Tasks>,
    /// The member's process.
    pub process_id: Option<Arc<str>>,
    /// Its `application.server`.
    pub endpoint: Option<Endpoint>,
    /// Its `client.tag.*` settings.
    pub client_tags: Option<BTreeMap<Arc<str>, Arc<str>>>,
    /// How far its process has restored tasks, by subtopology ID and partition.
    pub offsets: Option<BTreeMap<(Arc<str>, i32), i64>>,
    /// The ends of their changelogs.
    pub end_offsets: Option<BTreeMap<(Arc<str>, i32), i64>>,
    /// The epoch of the endpoints that the member knows.
    pub endpoint_epoch: i32,
    /// Whether all members are to shut down.
    pub requests_shutdown: bool,
}

/// A successful StreamsGroupHeartbeat response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamsReply {
    /// The member epoch.
    pub epoch: i32,
    /// The interval until the next heartbeat.
    pub interval_ms: u32,
    /// The member's tasks, or `None` if it already knows them.
    pub tasks: Option<Tasks>,
    /// What the member should know about the group.
    pub statuses: Vec<Status>,
    /// The epoch of the endpoints.
    pub endpoint_epoch: i32,
    /// One entry for each member with an endpoint, or `None` if the member is to keep what it has.
    pub endpoints: Option<Vec<Hosted>>,
}

/// A condition of the group that a successful heartbeat reports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Status {
    /// The member's topology is older than the group's.
    #[error("The member's topology epoch is lower than the group's, which is {0}.")]
    StaleTopology(i32),
    /// No task is assigned until they exist.
    #[error("Source topics are missing: {}", summarize(.0.iter()))]
    MissingSourceTopics(Vec<Arc<str>>),
    /// No task is assigned.
    #[error("{0}")]
    IncorrectlyPartitioned(String),
    /// The caller should create them. Each has its partition count.
    #[error("Internal topics are missing: {}", summarize(.0.iter().map(|it| &it.name)))]
    MissingInternalTopics(Vec<InternalTopic>),
    /// The member is to shut down.
    #[error("A member has requested the shutdown of the whole application.")]
    Shutdown,
    /// The targets are out of date, and their computation is not due yet.
    #[error("The assignment waits for the initial rebalance delay or the assignment interval.")]
    AssignmentDelayed,
}

/// Lists the first few items.
pub(super) fn summarize(items: impl ExactSizeIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 5;
    let others = items.len().saturating_sub(SHOWN);
    let shown: Vec<_> = items.take(SHOWN).map(|it| it.to_string()).collect();
    match others {
        0 => shown.join(", "),
        _ => format!("{} and {others} more", shown.join(", ")),
    }
}
