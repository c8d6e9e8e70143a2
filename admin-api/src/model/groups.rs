//! The offsets of a group.

use serde::Serialize;
use utoipa::ToSchema;

use super::Source;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupOffset {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// The committed offset.
    pub(crate) offset: i64,
    /// Leader epoch of the last consumed record, if the client sent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_epoch: Option<i32>,
    /// Metadata sent by the client.
    pub(crate) metadata: String,
    /// Commit time, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit_ms: Option<i64>,
    /// Distance to the high watermark. The count includes transaction markers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<i64>,
    /// Distance to the last stable offset, the limit for `read_committed` consumers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_to_last_stable: Option<i64>,
    /// True if a transaction has staged an offset for this partition.
    pub(crate) pending: bool,
}

/// A staged offset. It takes effect only if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingTxn {
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Producer epoch of the last request that staged offsets.
    pub(crate) producer_epoch: i16,
    /// The transactional id.
    pub(crate) transactional_id: String,
    /// Sequence number of the transaction.
    pub(crate) txn_seq: u64,
    /// The staged offsets.
    pub(crate) offsets: Vec<PendingOffset>,
}

/// The committed and staged offsets of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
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
