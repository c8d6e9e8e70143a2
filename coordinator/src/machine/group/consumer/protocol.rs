//! Requests, responses and errors of the consumer group state machine.

use std::sync::Arc;

use uuid::Uuid;

use super::streams::StreamsRules;
use super::{Assignor, ConsumerConfig, Partition, Partitions, Timing, TopicNames};
use crate::machine::group::classic::GroupEvent;
use crate::machine::group::{GroupError, Now};

/// An opaque version of the cluster's topic metadata. It changes whenever the topics may have.
pub type Revision = (u64, u64);

/// A snapshot of the cluster's topics.
pub trait Topics {
    /// The revision of this snapshot.
    fn revision(&self) -> Revision;
    /// The id and partition count of a topic.
    fn find(&self, name: &str) -> Option<(Uuid, u32)>;
    /// The name of a topic.
    fn name(&self, id: Uuid) -> Option<Arc<str>>;
    /// The rack of a partition's leader, if members should be assigned by it.
    fn leader_rack(&self, _partition: Partition) -> Option<&str> {
        None
    }
}

/// The context of one call to the state machine, and the events that it logs.
pub struct CallContext<'a> {
    pub(crate) config: &'a ConsumerConfig,
    pub(crate) timing: Timing,
    pub(crate) streams: StreamsRules,
    pub(crate) topics: &'a dyn Topics,
    pub(crate) now: Now,
    /// The bytes left in the memory budget for the members of all groups.
    pub(crate) budget_left: usize,
    /// Events to log.
    pub(crate) events: Vec<GroupEvent>,
}

impl std::fmt::Debug for CallContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CallContext")
    }
}

impl<'a> CallContext<'a> {
    /// Creates a context with the broker's default timing and no memory budget limit.
    pub fn new(config: &'a ConsumerConfig, topics: &'a dyn Topics, now: Now) -> Self {
        Self {
            config,
            timing: config.timing,
            streams: config.streams.rules(None),
            topics,
            now,
            budget_left: usize::MAX,
            events: Vec::new(),
        }
    }

    pub(super) fn timing_of(&self, is_streams: bool) -> Timing {
        if is_streams {
            self.streams.timing
        } else {
            self.timing
        }
    }
}

/// A ConsumerGroupHeartbeat request. `None` means unchanged.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Heartbeat {
    /// The member id. It is not empty.
    pub member_id: Arc<str>,
    /// 0 joins, -1 leaves, and -2 leaves but keeps the assignment for a static replacement.
    pub epoch: i32,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The client's `client.rack`.
    pub rack_id: Option<Arc<str>>,
    /// The client's `client.id`.
    pub client_id: Arc<str>,
    /// The client's host.
    pub client_host: Arc<str>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout_ms: Option<u32>,
    /// The subscribed topics.
    pub names: Option<TopicNames>,
    /// The subscribed regex. An empty one clears it.
    pub regex: Option<Arc<str>>,
    /// The preferred assignor.
    pub assignor: Option<Assignor>,
    /// The partitions that the member currently owns.
    pub owned: Option<Partitions>,
    /// Set when the request is retried after [`ConsumerError::Unresolved`].
    pub resolved: Option<ResolvedRegex>,
}

/// The topics that a regex matches.
#[derive(Debug, Clone)]
pub struct ResolvedRegex {
    pub(crate) regex: Arc<str>,
    pub(crate) revision: Revision,
    pub(crate) names: Arc<TopicNames>,
}

/// A successful ConsumerGroupHeartbeat response.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeartbeatReply {
    /// The member epoch.
    pub epoch: i32,
    /// The interval until the next heartbeat.
    pub interval_ms: u32,
    /// The member's assigned partitions, or `None` if it already knows them.
    pub assignment: Option<Partitions>,
}

/// Why a request is rejected. The group is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// An error shared with classic groups.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A heartbeat with the wrong epoch.
    #[error("the member epoch is fenced; the member must give up its partitions and rejoin")]
    FencedMemberEpoch,
    /// An offset request with the wrong epoch.
    #[error("the member epoch is stale")]
    StaleMemberEpoch,
    /// The static member with this instance id has not left.
    #[error("another member still uses the group instance id")]
    UnreleasedInstanceId,
    /// An OffsetCommit of a version that has no member epochs.
    #[error("a member of a consumer group must use OffsetCommit version 9 or later")]
    CommitWithoutEpoch,
    /// The group has reached a limit, which the text names.
    #[error("the group has reached {0}")]
    Full(&'static str),
    /// The group is a classic group and cannot be converted, for the given reason.
    #[error("the group uses the classic protocol, and {0}")]
    Classic(&'static str),
    /// The request contradicts the group, as the text explains.
    #[error("{0}")]
    Invalid(&'static str),
    /// The caller must resolve this regex and retry the request.
    #[error("the regex has not been resolved")]
    Unresolved(Arc<str>),
}

impl ConsumerError {
    /// The closest error of the classic protocol.
    pub(crate) fn into_classic(self) -> GroupError {
        match self {
            Self::Group(error) => error,
            Self::Full(_) => GroupError::GroupMaxSizeReached,
            _ => GroupError::IllegalGeneration,
        }
    }
}
