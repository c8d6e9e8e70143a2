//! What the API needs in addition when it shows an *external* cluster: one that this process is not
//! a broker of, but polls through the Kafka protocol.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::TxnEntry;
use coordinator::volume::format::HistoryLine;
use futures_util::future::BoxFuture;

use super::data::{ConfigEntry, Topic};
use crate::problem::Problem;

/// Kafka's topic of committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// An external cluster. The other traits return the results of its last poll.
pub trait ExternalViews: Send + Sync {
    /// How complete the last poll was.
    fn status(&self) -> Arc<PollStatus>;
    /// Whether the cluster may be changed.
    fn allows_actions(&self) -> bool;
    /// Completes after a poll that began after this call.
    fn refresh(&self) -> BoxFuture<'_, ()>;
    /// The broker that coordinates a transactional ID.
    fn coordinator(&self, id: &str) -> Option<i32>;
    /// The broker that leads a partition.
    fn leader(&self, topic: &str, partition: i32) -> Option<i32>;
    /// The groups, by ID.
    fn groups(&self) -> Arc<BTreeMap<String, Arc<ExternalGroup>>>;
    /// Since when the history has every transition, in ms since the Unix epoch.
    ///
    /// # Errors
    /// Why it has only those that polls have seen.
    fn history_since_ms(&self) -> Result<i64, String>;
    /// The latest transitions of an ID, without gaps, up to the first one after a producer's epoch.
    #[doc(hidden)]
    fn history_through<'a>(
        &'a self,
        _id: &'a str,
        _pid: i64,
        _epoch: i16,
    ) -> BoxFuture<'a, Result<Vec<HistoryLine>, Problem>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// All producers of a partition, by ID. Of a window, only the last sequence number is known.
    fn producers<'a>(
        &'a self,
        partition: (&'a str, i32),
    ) -> BoxFuture<'a, Result<BTreeMap<i64, ProducerEntry>, Problem>>;
    /// Fills in the configs of topics. Returns why some are missing.
    fn describe<'a>(&'a self, topics: &'a mut [Topic]) -> BoxFuture<'a, Option<String>>;
    /// The configs of one of the brokers.
    fn broker_config(&self) -> BoxFuture<'_, Result<Vec<ConfigEntry>, Problem>>;
    /// Whether a transaction has staged an offset of a group for any of these partitions, which
    /// must be sorted. Polls do not find every staged offset.
    fn is_staged<'a>(
        &'a self,
        group: &'a str,
        partitions: Vec<(String, i32)>,
    ) -> BoxFuture<'a, Result<bool, Problem>>;
    /// Fences an ID if the transaction of `entry` is still open. Returns the abort's `outcome`.
    fn fence<'a>(
        &'a self,
        id: &'a str,
        entry: &'a TxnEntry,
    ) -> BoxFuture<'a, Result<&'static str, Problem>>;
}

impl dyn super::TxnViews + '_ {
    /// Whether these are the views of `fencepost open`.
    pub(crate) fn is_opened(&self) -> bool {
        self.external().is_some_and(|it| it.status().is_opened)
    }
}

/// The time and completeness of a poll.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PollStatus {
    /// When it began, in ms since the Unix epoch.
    pub at_ms: i64,
    /// Whether the cluster could be read at all.
    pub is_usable: bool,
    /// What could not be read, and why.
    pub unavailable: Vec<String>,
    /// The cluster's ID.
    pub cluster_id: String,
    /// Whether the cluster is `fencepost open`, whose files never change.
    #[doc(hidden)]
    pub is_opened: bool,
    /// Each broker's address and the number of partitions that it leads, by ID.
    pub brokers: BTreeMap<i32, (String, usize)>,
    /// The brokers that did not respond, and why.
    pub unreachable: BTreeMap<i32, String>,
}

/// A group as its coordinator describes it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ExternalGroup {
    /// The coordinating broker.
    pub coordinator: i32,
    /// Such as `classic` or `consumer`.
    pub group_type: String,
    /// Kafka's state name.
    pub state: String,
    /// Such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The assignor, or empty.
    pub protocol: String,
    /// The group epoch and assignment epoch of KIP-848.
    pub epochs: Option<(i32, i32)>,
    /// The members; `None` for a type of group that cannot be described.
    pub members: Option<Vec<ExternalMember>>,
    /// A share group's start offset and reported lag, by topic and partition.
    pub start_offsets: BTreeMap<(String, i32), (i64, Option<i64>)>,
    /// Whether a share group uses `read_committed`, if its configs can be read.
    pub read_committed: Option<bool>,
    /// Why a streams group is `NotReady`.
    pub not_ready_reason: Option<String>,
}

impl ExternalGroup {
    /// Whether it is a share group (KIP-932).
    pub fn is_share(&self) -> bool {
        self.group_type == "share"
    }
}

/// A member of an [`ExternalGroup`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ExternalMember {
    /// The member ID.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's host.
    pub host: String,
    /// The member epoch, unless it uses the classic protocol.
    pub epoch: Option<i32>,
    /// Its partitions, by topic.
    pub assignment: BTreeMap<String, Vec<i32>>,
    /// Its tasks, in a streams group.
    pub tasks: Vec<TaskSet>,
}

/// The tasks that a member of a streams group has in one subtopology. Task `0_2` is partition 2 of
/// subtopology `0`.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
#[non_exhaustive]
pub struct TaskSet {
    /// The subtopology's id.
    pub subtopology: String,
    /// The partition numbers of the tasks that it runs.
    pub active: Vec<i32>,
    /// Those of the tasks whose state it keeps a copy of.
    pub standby: Vec<i32>,
    /// The input topics of these tasks, and their changelogs.
    pub topics: Vec<String>,
}
