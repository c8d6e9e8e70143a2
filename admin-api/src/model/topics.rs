//! JSON responses about topics: the offsets of their partitions, and their aborted transactions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Source;
use crate::views::{LedPartition, Topic};

/// A topic with totals over its available partitions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicSummary {
    #[serde(flatten)]
    pub(crate) topic: Topic,
    /// Offsets between the log starts and the high watermarks. The count includes transaction
    /// markers, aborted records and gaps left by compaction.
    pub(crate) offsets: i64,
    /// Offsets between the last stable offsets and the high watermarks.
    pub(crate) held_back: i64,
    /// Number of partitions that are offline or whose leader did not respond.
    pub(crate) unavailable_count: i32,
}

/// A page of topics.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of topics that match the filter, across all pages.
    pub(crate) matched: usize,
    /// The topics on this page, ordered by name.
    pub(crate) topics: Vec<TopicSummary>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
}

/// A topic and a page of its partitions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicDetail {
    #[serde(flatten)]
    pub(crate) source: Source,
    #[serde(flatten)]
    pub(crate) summary: TopicSummary,
    /// Bytes in one replica of each partition. Absent if the size of any is unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size_bytes: Option<u64>,
    /// The available partitions on this page, ordered by number.
    pub(crate) partitions: Vec<LedPartition>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
}

/// An aborted transaction on a partition.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AbortedRange {
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Offset of its first record.
    pub(crate) first_offset: i64,
    /// Offset of its abort marker.
    pub(crate) last_offset: i64,
}

/// A page of the aborted transactions that a partition still holds.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AbortedList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of transactions in the requested range, across all pages.
    pub(crate) matched: usize,
    /// The transactions on this page, ordered by the offset of their marker.
    pub(crate) aborted: Vec<AbortedRange>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
}

/// The sizes of the partitions of a topic that one broker leads.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PartitionSizes {
    /// Bytes by partition number.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub(crate) bytes: BTreeMap<i32, u64>,
}
