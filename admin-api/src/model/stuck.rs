//! JSON responses of `/api/v1/stuck` and `/api/v1/hanging`: the transactions that block
//! `read_committed` consumers, each with the partitions and groups that it holds back.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ClientView, Next, Remedy, SlotGapView, Source, Standing, TxnOutcome};

/// A partition on which a transaction is open.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HeldPartition {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// Offset of the transaction's first record.
    pub(crate) first_offset: i64,
    /// Below `firstOffset` if an earlier transaction is open too, and above it if the first records
    /// were deleted.
    pub(crate) last_stable_offset: i64,
    /// High watermark.
    pub(crate) high_watermark: i64,
}

impl HeldPartition {
    /// Offsets from the transaction's first remaining record to the end.
    pub(crate) fn held_back(&self) -> i64 {
        self.high_watermark - self.first_offset.max(self.last_stable_offset)
    }
}

/// A consumer group that a transaction holds up.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HeldGroup {
    /// Group id.
    pub(crate) group: String,
    /// Number of members, if the group reads one of the listed partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member_count: Option<usize>,
    /// Offsets on the listed partitions that the group cannot read with `read_committed`.
    pub(crate) held_back: i64,
    /// True if the transaction commits offsets for the group. Consumers that fetch those offsets
    /// must wait.
    pub(crate) staged: bool,
    /// True if all its offsets are past the last stable offset. Either it uses `read_uncommitted`
    /// and is not blocked, or its offsets were set there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) past_last_stable: bool,
}

/// A transaction that blocks consumers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Finding {
    /// `ongoing`, `deciding`, `queued`, `hanging`, `mirrored` or `unknown`, like the `standing` of
    /// an open transaction.
    #[schema(value_type = String)]
    pub(crate) cause: Standing,
    /// Human-readable explanation of the cause and the effect.
    pub(crate) summary: String,
    /// The transactional id, if a coordinator knows the producer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transactional_id: Option<String>,
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Producer epoch.
    pub(crate) producer_epoch: i16,
    /// Number of the transaction, if its coordinator knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) txn_seq: Option<u64>,
    /// Time since the transaction started or, if that is unknown, since it last wrote.
    pub(crate) age_ms: i64,
    /// Transaction timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<i32>,
    /// The client that last changed the transactional id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<ClientView>,
    /// What happens next if no one intervenes.
    pub(crate) next: Next,
    /// The outcome of a hanging transaction, or of the older records that an ongoing one may hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outcome: Option<TxnOutcome>,
    /// Offsets from the transaction's first record to the high watermark, over all its partitions.
    /// The count includes transaction markers.
    pub(crate) held_back: i64,
    /// Number of partitions on which it is open. A hanging transaction has a finding for each
    /// partition.
    pub(crate) partition_count: usize,
    /// At most 100 of those partitions.
    pub(crate) partitions: Vec<HeldPartition>,
    /// Groups that have an offset or an assignment on the listed partitions, or offsets in the
    /// transaction. A share group counts only if it uses `read_committed`. At most 100 are listed.
    pub(crate) groups: Vec<HeldGroup>,
    /// Safe ways to unblock the consumers.
    pub(crate) remedies: Vec<Remedy>,
}

/// Transactions that block consumers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Findings {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Younger transactions are left out.
    pub(crate) min_age_ms: i64,
    /// The findings, oldest first.
    pub(crate) findings: Vec<Finding>,
    /// True if there may be more. At most 100 are listed, and each broker examines at most 1,000
    /// producers.
    pub(crate) truncated: bool,
    /// Coordinator slots whose transactional ids could not be checked.
    pub(crate) missing_slots: Vec<SlotGapView>,
    /// Live brokers that did not respond in time.
    pub(crate) missing_brokers: Vec<i32>,
    /// Number of partitions that could not be checked, because they or their leader are offline.
    pub(crate) missing_partitions: usize,
}

impl Findings {
    /// Whether the search covered everything, so that no findings mean no stuck consumers.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing_brokers.is_empty()
            && self.missing_slots.is_empty()
            && self.missing_partitions == 0
            && !self.truncated
            && self.source.unavailable.is_empty()
    }
}
