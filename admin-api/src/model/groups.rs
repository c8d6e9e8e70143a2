//! JSON responses about consumer groups: members, offsets and lag. An offset from TxnOffsetCommit
//! is *staged*, or pending, until its transaction ends.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Source, TopicPartitions};
use crate::views::TaskSet;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupOffset {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// The committed offset, or a share group's start offset.
    pub(crate) offset: i64,
    /// Leader epoch of the last consumed record, if the client sent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_epoch: Option<i32>,
    /// Metadata sent by the client.
    pub(crate) metadata: String,
    /// Commit time, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit_ms: Option<i64>,
    /// Distance to the high watermark. The count includes transaction markers, and excludes a
    /// share group's finished records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<i64>,
    /// Distance to the last stable offset, the limit for `read_committed` consumers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_to_last_stable: Option<i64>,
    /// True if the lag was found to consist of transaction markers, so that no record is waiting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) only_markers_left: bool,
    /// True if a transaction has staged an offset for this partition.
    pub(crate) pending: bool,
}

/// A staged offset. It takes effect only if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingOffset {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// The staged offset.
    pub(crate) offset: i64,
    /// Leader epoch of the last consumed record, if the client sent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_epoch: Option<i32>,
    /// Metadata sent by the client.
    pub(crate) metadata: String,
}

/// The offsets staged by one transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingTxn {
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Producer epoch of the last request that staged offsets.
    pub(crate) producer_epoch: i16,
    /// The transactional id.
    pub(crate) transactional_id: String,
    // It counts the transactional ID's transactions, and is unrelated to producer sequences.
    /// Number of the transaction.
    pub(crate) txn_seq: u64,
    /// The staged offsets.
    pub(crate) offsets: Vec<PendingOffset>,
}

/// The committed and staged offsets of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupOffsets {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Group id.
    pub(crate) group: String,
    /// Number of committed offsets that match the filter, across all pages.
    pub(crate) matched: usize,
    /// The committed offsets on this page, ordered by topic and partition.
    pub(crate) offsets: Vec<GroupOffset>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
    /// Number of transactions that have staged offsets for the group.
    pub(crate) pending_count: usize,
    /// Staged offsets, by producer. Consumers do not see them until the transaction commits. At
    /// most 1,000 transactions are listed.
    pub(crate) pending: Vec<PendingTxn>,
}

/// A consumer group in a list.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupSummary {
    /// Group id.
    pub(crate) group: String,
    /// Id of the coordinating broker.
    pub(crate) coordinator: i32,
    /// `classic`, `consumer` (KIP-848), `share` (KIP-932) or `streams` (KIP-1071).
    #[serde(rename = "type")]
    pub(crate) group_type: String,
    /// Kafka's state name, such as `Stable` or `Empty`.
    pub(crate) state: String,
    /// `consumer`, `connect`, `share`, `streams`, or empty if the group never had a member.
    pub(crate) protocol_type: String,
    /// Number of members. Absent for a group of a polled cluster that cannot be described.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member_count: Option<usize>,
    /// Topics for which it has committed offsets. At most 100 are listed.
    pub(crate) topics: Vec<String>,
    /// Sum of the distances to the high watermarks, including transaction markers. Absent if the
    /// group has no offsets or a partition is unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<i64>,
    /// Sum of the distances to the last stable offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_to_last_stable: Option<i64>,
    /// True if the lag was found to consist of transaction markers, so that no record is waiting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) only_markers_left: bool,
    /// Number of transactions that have staged offsets for the group.
    pub(crate) pending_count: usize,
}

/// A page of consumer groups.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of groups that match the filters, across all pages.
    pub(crate) matched: usize,
    /// The groups on this page, ordered by id.
    pub(crate) groups: Vec<GroupSummary>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
    /// Live brokers that did not respond in time.
    pub(crate) missing_brokers: Vec<i32>,
}

/// A member of a consumer group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupMember {
    /// Member id.
    pub(crate) member_id: String,
    /// The `group.instance.id` of a static member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) instance_id: Option<String>,
    /// The client's `client.id`.
    pub(crate) client_id: String,
    /// The client's host.
    pub(crate) host: String,
    /// The partitions assigned to a consumer, including those that it has yet to give up.
    pub(crate) assignment: Vec<TopicPartitions>,
    /// The member's own protocol: `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    pub(crate) member_type: String,
    /// The member epoch, except in a classic group. It is -2 while a static member is away.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member_epoch: Option<i32>,
    /// In a group of type `consumer` or `streams`, the partitions that the member is to have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target_assignment: Option<Vec<TopicPartitions>>,
    /// In a streams group, its tasks by subtopology.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tasks: Vec<TaskSet>,
}

/// A consumer group and its members.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupDetail {
    #[serde(flatten)]
    pub(crate) source: Source,
    #[serde(flatten)]
    pub(crate) summary: GroupSummary,
    /// The assignor, such as `range`. A classic group has one only while it is stable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) protocol: Option<String>,
    /// The group epoch, except in a classic group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group_epoch: Option<i32>,
    /// The group epoch that the target assignments were computed for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) assignment_epoch: Option<i32>,
    /// For a share group, whether `share.isolation.level` is `read_committed`. Only then does it
    /// have a `lagToLastStable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) read_committed: Option<bool>,
    /// For a share group with a dead-letter topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letters: Option<DeadLetters>,
    /// Why a streams group is `NotReady`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) not_ready_reason: Option<String>,
    /// The members. At most 1,000 are listed.
    pub(crate) members: Vec<GroupMember>,
    /// Assigned partitions for which the group has committed no offset.
    #[serde(default)]
    pub(crate) uncommitted: Vec<TopicPartitions>,
}

/// The dead letters of a share group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeadLetters {
    /// Where they go.
    pub(crate) topic: String,
    /// How many have yet to be written. The health check `dead-letters` names any obstacle.
    pub(crate) pending: i64,
}

/// The offsets from a group's position to the high watermark.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Lag {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offsets: Range<i64>,
}
