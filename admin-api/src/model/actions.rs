//! JSON responses for admin actions and the audit log. A *pass* is one run of a periodic
//! coordinator task: the *reaper* aborts timed-out transactions, and *reconcile* retries the
//! markers of decided ones.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Discards, OpenTxn, Source, Transaction};
use crate::checks::Check;
use crate::fault::Fault;

/// A partition that receives an abort marker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MarkedPartition {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// Offset of the transaction's first record on the partition, if it has written one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_offset: Option<i64>,
    /// True if the transaction is blocking `read_committed` consumers of the partition.
    pub(crate) holds_last_stable_offset: bool,
}

/// The effects of an abort.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AbortPlan {
    /// Partitions that receive an abort marker. At most 1,000 are listed.
    pub(crate) partitions: Vec<MarkedPartition>,
    /// Total number of partitions that receive an abort marker.
    pub(crate) partition_count: usize,
    /// Groups whose staged offsets are discarded.
    pub(crate) groups: Vec<String>,
    /// On a polled cluster, how the abort can affect another transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    /// Id of the producer that is fenced. The client must initialize its producer again.
    pub(crate) fenced_producer_id: i64,
    /// Epoch of the producer that is fenced.
    pub(crate) fenced_producer_epoch: i16,
    /// The records that the abort discards. Counted only in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) discards: Option<Discards>,
}

/// The result of an abort request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AbortOutcome {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// True for a dry run, which changes nothing.
    pub(crate) dry_run: bool,
    /// `aborted`: the abort is complete. `deciding`: the abort is final, but its markers are still
    /// being written. `would-abort`: the dry run succeeded. `fenced`, only on a polled cluster: the
    /// producer was fenced, but may have ended the transaction first; see its history.
    pub(crate) outcome: String,
    /// The checks that preceded it.
    #[serde(default)]
    pub(crate) checks: Vec<Check>,
    /// The effects of the abort.
    pub(crate) plan: AbortPlan,
    /// The transactional id before the abort.
    pub(crate) before: Transaction,
    /// The transactional id after the abort. Absent in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<Transaction>,
}

/// The checks of an action that has not been requested.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct CheckList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Empty if there is nothing to abort.
    pub(crate) checks: Vec<Check>,
}

/// A transactional id that a pass failed to complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Unfinished {
    /// The transactional id.
    pub(crate) transactional_id: String,
    /// Why it was not completed.
    pub(crate) reason: String,
}

/// The result of a reaper or reconcile pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct PassOutcome {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Transactional ids that the pass completed.
    pub(crate) done: Vec<String>,
    /// Transactional ids that the pass failed to complete. The next pass retries them.
    pub(crate) unfinished: Vec<Unfinished>,
    /// Number of ids left for the next pass because this one reached its limit.
    pub(crate) remaining: usize,
    /// Live brokers that did not respond in time. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing_brokers: Vec<i32>,
}

/// The active injected faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct FaultList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// The faults, ordered by id.
    pub(crate) faults: Vec<Fault>,
}

/// A request to change the broker's state, whether or not it succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuditEntry {
    /// Sequence number, counted from 1 at startup.
    pub(crate) seq: u64,
    /// The broker that made the entry. Present only in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<i32>,
    /// Time of the entry, in RFC 3339 format.
    pub(crate) at: String,
    /// Time of the entry, in ms since the Unix epoch.
    pub(crate) at_ms: i64,
    /// Remote address of the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) who: Option<String>,
    /// The person who has signed in, or the principal of a Kafka request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) principal: Option<String>,
    /// `abort`, `abort-dry-run`, `abort-hanging`, `abort-hanging-dry-run`, `abort-hanging-forced`,
    /// `commit-hanging`, `commit-hanging-dry-run`, `reaper-run`,
    /// `reconcile-run`, `reset-offsets`, `reset-offsets-dry-run`, `fault-add`, `fault-release`
    /// or `download`.
    /// From Kafka clients, `kafka-marker` (WriteTxnMarkers) or `kafka-fence` (InitProducerId).
    pub(crate) action: String,
    /// The transactional id, partition or fault id that the request named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<String>,
    /// The reason given by the caller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// HTTP status of the response. For a Kafka request, 200 or 409.
    pub(crate) status: u16,
    /// Result of the request, or the error message.
    pub(crate) outcome: String,
    /// Transaction state before the request, if applicable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<String>,
    /// Transaction state after the request, if applicable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<String>,
}

/// A page of the audit log, newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Audit {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// The entries on this page. The broker keeps the last 1,000 in memory and logs all of them.
    pub(crate) entries: Vec<AuditEntry>,
    /// Number of older entries since startup that are available only in the broker log.
    pub(crate) forgotten: u64,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
    /// Live brokers that did not respond in time. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing_brokers: Vec<i32>,
}

/// The result of a request to abort or commit a hanging transaction.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HangingAbort {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// True for a dry run, which changes nothing.
    pub(crate) dry_run: bool,
    /// `aborted`, `would-abort`, `committed` or `would-commit`.
    pub(crate) outcome: String,
    /// The checks that preceded it.
    #[serde(default)]
    pub(crate) checks: Vec<Check>,
    /// The transaction before the request.
    pub(crate) transaction: OpenTxn,
    /// Number of offsets from its first record to the high watermark.
    pub(crate) held_back: i64,
    /// The records that the abort discards. Counted only in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) discards: Option<Discards>,
    /// The records that the commit makes visible. Counted only in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commits: Option<Discards>,
    /// What the marker could get wrong. Only in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// The change of one committed offset.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OffsetChange {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// The committed offset, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<i64>,
    /// The new offset.
    pub(crate) after: i64,
}

/// The result of a request to reset a group's offsets.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OffsetReset {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// True for a dry run, which changes nothing.
    pub(crate) dry_run: bool,
    /// `reset` or `would-reset`.
    pub(crate) outcome: String,
    /// The checks that preceded it.
    #[serde(default)]
    pub(crate) checks: Vec<Check>,
    /// The offsets, ordered by topic and partition.
    pub(crate) offsets: Vec<OffsetChange>,
    /// The additional effect on a share group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}
