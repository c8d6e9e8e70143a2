//! JSON responses with records, of one partition or of several.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{MissingPartition, Source};
use crate::views::Record;

/// Consecutive records of a partition.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecordList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Log start offset.
    pub(crate) log_start_offset: i64,
    /// Last stable offset.
    pub(crate) last_stable_offset: i64,
    /// High watermark.
    pub(crate) high_watermark: i64,
    /// True for a viewer, if `admin.record.contents.enable` is false, or if the broker has an
    /// authorizer and no sign-in.
    pub(crate) contents_hidden: bool,
    /// The records, ordered by offset.
    pub(crate) records: Vec<Record>,
    /// Pass as `offset` to continue. Absent at the end of the readable records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_offset: Option<i64>,
    /// True if `max_bytes` left out the oldest of the `last` records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) shortened: bool,
    /// Number of records that matched, including those that are not listed.
    #[serde(default)]
    pub(crate) matched: usize,
    /// Records that failed to decode, so that only their bytes were searched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) undecoded: Option<usize>,
    /// Bytes that were examined, after decompression or decoding.
    #[serde(default)]
    pub(crate) scanned_bytes: usize,
}

/// A record with its partition.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FoundRecord {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    #[serde(flatten)]
    pub(crate) record: Record,
}

/// Records of several partitions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecordSearch {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// True if keys, values and headers are withheld.
    pub(crate) contents_hidden: bool,
    /// The records. Partitions are merged by timestamp, and each keeps its own order.
    pub(crate) records: Vec<FoundRecord>,
    /// Bytes that were examined, after decompression or decoding.
    pub(crate) scanned_bytes: usize,
    /// The search starts no further batch after this many bytes.
    pub(crate) max_bytes: usize,
    /// True if every partition was read to its end.
    pub(crate) complete: bool,
    /// Records that failed to decode, so that only their bytes were searched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) undecoded: Option<usize>,
    /// For a topic, pass as `cursor` with the same filters to continue, or to get newer records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cursor: Option<String>,
    /// Partitions that could not be read.
    pub(crate) missing: Vec<MissingPartition>,
}

/// The records that an abort hides from `read_committed` consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Discards {
    /// Number of records.
    pub(crate) records: usize,
    /// False if there may be more: a partition is unavailable, or the count stopped after 64 MiB.
    pub(crate) complete: bool,
}
