//! Requests, responses and effects of the classic group state machine, independent of the wire
//! format. A JoinGroup or SyncGroup that must wait for other members is *parked*.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::super::GroupError;
use super::BYTES_MAX;

/// A member's id: `<client id>-<uuid>`, or `<group instance id>-<uuid>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub Arc<str>);

impl MemberId {
    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for MemberId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl From<&str> for MemberId {
    fn from(id: &str) -> Self {
        Self(id.into())
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a parked request within its group. A later [`DelayedResponse`] carries the same
/// token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// A protocol that a member supports, with its metadata for the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protocol {
    /// Name of the assignor.
    pub name: Arc<str>,
    /// The member's metadata for it.
    pub metadata: Bytes,
}

/// A JoinGroup request.
#[derive(Debug, Clone)]
pub struct Join {
    /// Empty for a member that has none yet.
    pub member_id: Arc<str>,
    /// Group instance id of a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    /// The client ID from the request header.
    pub client_id: Arc<str>,
    /// The client's address.
    pub client_host: Arc<str>,
    /// The member is removed after this long without a heartbeat.
    pub session_timeout_ms: u32,
    /// How long a rebalance waits for this member.
    pub rebalance_timeout_ms: u32,
    /// `consumer`, `connect`, ...
    pub protocol_type: Arc<str>,
    /// In order of preference.
    pub protocols: Vec<Protocol>,
    /// Whether a member without an ID gets `MEMBER_ID_REQUIRED (79)` (KIP-394, v4+).
    pub requires_member_id: bool,
    /// Whether the client, as leader, can be told to skip the assignment (KIP-814, v9+).
    pub supports_skip_assignment: bool,
    /// Why the client joins (KIP-800).
    pub reason: Option<Arc<str>>,
}

/// The member identity in a request.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    /// The member.
    pub member_id: &'a str,
    /// Its group instance ID, if it is a static member.
    pub instance_id: Option<&'a str>,
}

/// A SyncGroup request.
#[derive(Debug, Clone)]
pub struct Sync<'a> {
    /// The requesting member.
    pub caller: Caller<'a>,
    /// The member's generation.
    pub generation: i32,
    /// The member's protocol type (v5+).
    pub protocol_type: Option<&'a str>,
    /// The member's protocol name (v5+).
    pub protocol_name: Option<&'a str>,
    /// The assignment for each member, if the caller is the leader.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// A member that leaves, or is removed by an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    /// Empty when an operator names the group instance id alone.
    pub member_id: Arc<str>,
    /// Group instance id.
    pub instance_id: Option<Arc<str>>,
    /// The reason for leaving (KIP-800).
    pub reason: Option<Arc<str>>,
}

/// A member in the leader's JoinGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member_id: MemberId,
    /// Its group instance id.
    pub instance_id: Option<Arc<str>>,
    /// Its metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// Maximum characters kept of a client's reason.
const REASON_MAX: usize = 255;

/// A client's reason, for the log.
pub(super) fn reason_for_log(reason: Option<&str>) -> String {
    let reason = reason.unwrap_or("not provided");
    reason.chars().take(REASON_MAX).collect()
}

/// A successful JoinGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSuccess {
    /// The member's id.
    pub member_id: MemberId,
    /// The generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol that all members support and most prefer.
    pub protocol_name: Option<Arc<str>>,
    /// The group leader.
    pub leader: MemberId,
    /// The leader must keep the existing assignment (KIP-814).
    pub skip_assignment: bool,
    /// All members. Empty unless the recipient is the leader.
    pub members: Vec<JoinedMember>,
}

/// A rejected JoinGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRejected {
    /// The reason.
    pub error: GroupError,
    /// The member ID in the response. With `MEMBER_ID_REQUIRED (79)`, it is the ID to rejoin with.
    pub member_id: Arc<str>,
}

/// A JoinGroup response.
pub type JoinReply = Result<JoinSuccess, JoinRejected>;

/// A successful SyncGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncSuccess {
    /// The group's protocol type.
    pub protocol_type: Option<Arc<str>>,
    /// The selected protocol.
    pub protocol_name: Option<Arc<str>>,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// A SyncGroup response.
pub type SyncReply = Result<SyncSuccess, GroupError>;

/// The outcome of a request that may have to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The response is ready.
    Now(R),
    /// The response comes in later effects, or in those of this same call.
    Parked(Token),
}

/// The response to a parked request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DelayedResponse {
    /// A JoinGroup response.
    Join(Token, JoinReply),
    /// A SyncGroup response.
    Sync(Token, SyncReply),
}

/// A group event to log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupEvent {
    /// A rebalance begins.
    Rebalancing {
        /// The generation that ends.
        generation: i32,
        /// The cause of the rebalance.
        reason: String,
    },
    /// The join phase ended and a new generation began.
    Generation {
        /// Its number.
        generation: i32,
        /// How many members it has.
        members: usize,
    },
    /// The assignment is known.
    Stable {
        /// The generation.
        generation: i32,
    },
    /// The last member is gone.
    Empty {
        /// The generation.
        generation: i32,
    },
    /// A member was removed.
    Removed {
        /// The removed member.
        member: MemberId,
        /// The cause of the removal.
        reason: String,
    },
    /// A static member rejoined under a new member ID.
    Replaced {
        /// Its group instance id.
        instance_id: Arc<str>,
        /// The id that is fenced now.
        old: MemberId,
        /// The new ID.
        new: MemberId,
    },
    /// A leader left members without an assignment.
    Unassigned {
        /// The generation.
        generation: i32,
        /// The number of members without an assignment.
        members: usize,
    },
}

/// The actions that the caller must perform after a call to the state machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct Effects {
    /// Responses to send to parked requests.
    pub answers: Vec<DelayedResponse>,
    /// Events to log.
    pub facts: Vec<GroupEvent>,
}

/// Settings for classic groups.
#[derive(Debug, Clone)]
pub struct ClassicConfig {
    /// `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: u32,
    /// `group.min.session.timeout.ms`.
    pub min_session_timeout_ms: u32,
    /// `group.max.session.timeout.ms`.
    pub max_session_timeout_ms: u32,
    /// `group.max.size`.
    pub max_size: usize,
    /// Memory limit for the members of one group, in bytes.
    pub bytes_max: usize,
}

impl Default for ClassicConfig {
    /// Kafka's defaults, plus a memory limit that Kafka does not have.
    fn default() -> Self {
        Self {
            initial_rebalance_delay_ms: 3_000,
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            max_size: 2_147_483_647,
            bytes_max: BYTES_MAX,
        }
    }
}
