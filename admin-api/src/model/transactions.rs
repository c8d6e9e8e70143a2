//! JSON responses about transactional IDs, built from the coordinator's [`TxnEntry`]. Its `owed`
//! field lists the markers, and commits or discards of group offsets, that other brokers have yet
//! to confirm. `txn_seq` counts an ID's transactions, and is unrelated to producer sequences.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::machine::txn::{
    Client, TopicPartitions as Partitions, TxnEntry, TxnState, view_of,
};
use coordinator::service::txns::{SlotGap, SlotState};
use coordinator::volume::format::rfc3339;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Age, PendingOffset, Source, TopicPartitions, age};
use crate::views::TxnViews;

/// A Kafka client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClientView {
    /// The client's `client.id`.
    pub(crate) id: String,
    /// Remote address of the client's connection.
    pub(crate) address: String,
    /// Name and version of the client software. May be empty.
    pub(crate) software: String,
}

/// What happens next if no one intervenes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Next {
    /// `nothing`, `abort-by-timeout`, `write-markers`, `await-brokers` or `expire`.
    pub(crate) action: String,
    /// The transaction's deadline, in ms since the Unix epoch. The next timeout check after it
    /// aborts the transaction. Present only for `abort-by-timeout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) at_ms: Option<i64>,
    /// Human-readable description.
    pub(crate) text: String,
}

impl Next {
    /// No step is pending; `text` explains why.
    pub(crate) fn nothing(text: &str) -> Self {
        Self {
            action: "nothing".into(),
            at_ms: None,
            text: text.to_owned(),
        }
    }
}

/// Markers and offset decisions that another broker has not confirmed yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OwedView {
    /// Id of that broker.
    pub(crate) broker: i32,
    /// Number of the transaction.
    pub(crate) txn_seq: u64,
    /// Producer id of the transaction.
    pub(crate) producer_id: i64,
    /// Producer epoch written in the markers.
    pub(crate) producer_epoch: i16,
    /// True for a commit, false for an abort.
    pub(crate) commit: bool,
    /// Partitions with a queued marker.
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Groups whose staged offsets are still to be committed or discarded.
    pub(crate) groups: Vec<String>,
}

/// A transactional id and its current or most recent transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Transaction {
    /// The transactional id.
    pub(crate) transactional_id: String,
    /// Id of the coordinating broker.
    pub(crate) coordinator: i32,
    /// The slot that stores the id, like a partition of Kafka's `__transaction_state`.
    pub(crate) slot: u32,
    /// Kafka's state name. `PrepareCommit` or `PrepareAbort` while any marker is pending.
    pub(crate) state: String,
    /// The state recorded in the slot, ignoring markers queued for other brokers.
    pub(crate) slot_state: String,
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Producer epoch.
    pub(crate) producer_epoch: i16,
    /// Number of the most recent transaction, or 0 before the first. On a polled cluster, its
    /// start time.
    pub(crate) txn_seq: u64,
    /// The producer's `transaction.timeout.ms`.
    pub(crate) timeout_ms: i32,
    /// Start time of the transaction, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start_ms: Option<i64>,
    /// Start time of the transaction, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<String>,
    /// Time since the transaction started, in ms. Absent once it has completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) age_ms: Option<i64>,
    /// Time at which the open transaction times out, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) deadline_ms: Option<i64>,
    /// Time of the last change to the id, in ms since the Unix epoch.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_update_ms: Option<i64>,
    /// Partitions of the open or decided transaction.
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Consumer groups whose offsets the transaction commits.
    pub(crate) groups: Vec<String>,
    /// The client that last changed the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<ClientView>,
    /// Transaction protocol version of the last request. Version 2 bumps the epoch per transaction.
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transaction_version: Option<i8>,
    /// Markers and offset decisions that other brokers have not confirmed yet.
    pub(crate) owed: Vec<OwedView>,
    /// What happens next if no one intervenes.
    pub(crate) next: Next,
    /// Changes whenever the id changes. Also sent as the `ETag` header.
    pub(crate) etag: String,
}

/// The state that the API reports. A transaction whose markers are pending on other brokers is
/// still `PrepareCommit` or `PrepareAbort`, whatever state its slot records.
pub(crate) fn reported_state(entry: &TxnEntry) -> TxnState {
    // Equals the state that `view_of` returns, but avoids its clones.
    match entry.owed.first() {
        Some(pending) if pending.commit => TxnState::PrepareCommit,
        Some(_) => TxnState::PrepareAbort,
        None => entry.state,
    }
}

/// Whether a transaction in this state has begun and is not complete.
pub(crate) fn is_active(state: TxnState) -> bool {
    state == TxnState::Ongoing || state.prepared().is_some()
}

/// Partitions by topic, as lists.
pub(crate) fn partitions_of(partitions: &Partitions) -> Vec<TopicPartitions> {
    let topics = partitions.iter().map(|(topic, numbers)| TopicPartitions {
        topic: topic.to_string(),
        partitions: numbers.iter().copied().collect(),
    });
    topics.collect()
}

pub(crate) fn client_of(client: &Client) -> ClientView {
    ClientView {
        id: client.id.to_string(),
        address: client.address.to_string(),
        software: client.software.to_string(),
    }
}

impl Transaction {
    /// Converts a coordinator entry. Ages are relative to the time of `source`.
    pub(crate) fn of(views: &dyn TxnViews, source: &Source, id: &str, entry: &TxnEntry) -> Self {
        let now_ms = source.as_of_ms;
        // While markers are pending on other brokers, this describes the transaction that they end.
        let txn = view_of(entry);
        let active = is_active(txn.state);
        let deadline_ms = deadline_ms(entry);
        let age_ms = entry.start_ms.map(|start| age(start, now_ms));
        let pending = entry.owed.iter().flat_map(|pending| {
            pending.entries.iter().map(|(broker, work)| OwedView {
                broker: broker.0,
                txn_seq: pending.txn_seq,
                producer_id: pending.producer_id.0,
                producer_epoch: pending.marker_epoch.0,
                commit: pending.commit,
                partitions: partitions_of(&work.partitions),
                groups: work.groups.iter().map(ToString::to_string).collect(),
            })
        });
        Self {
            transactional_id: id.to_owned(),
            coordinator: views.coordinator_of(id),
            slot: views.slot_of(id),
            state: txn.state.name().into(),
            slot_state: entry.state.name().into(),
            producer_id: txn.pid.0,
            producer_epoch: txn.epoch.0,
            txn_seq: entry.txn_seq,
            timeout_ms: entry.timeout_ms,
            start_ms: entry.start_ms,
            start: entry.start_ms.map(rfc3339),
            age_ms: age_ms.filter(|_| active),
            deadline_ms,
            last_update_ms: Some(entry.last_update_ms).filter(|it| *it >= 0),
            partitions: partitions_of(&txn.partitions),
            groups: txn.groups.iter().map(ToString::to_string).collect(),
            client: entry.client.as_ref().map(client_of),
            transaction_version: (!source.is_polled()).then_some(entry.txn_version),
            owed: pending.collect(),
            next: next_step(views, id, entry, now_ms),
            etag: etag(entry),
        }
    }
}

/// When an open transaction times out.
fn deadline_ms(entry: &TxnEntry) -> Option<i64> {
    let open = entry.state == TxnState::Ongoing;
    let start = entry.start_ms.filter(|_| open)?;
    Some(start.saturating_add(entry.timeout_ms.into()))
}

/// What happens next to a transactional id if no one intervenes.
pub(crate) fn next_step(views: &dyn TxnViews, id: &str, entry: &TxnEntry, now_ms: i64) -> Next {
    if views.is_opened() {
        return Next::nothing("Nothing ends or expires in opened files.");
    }
    let (action, at_ms, text) = if entry.state.prepared().is_some() {
        let retry_note = "Every reconcile pass retries failed writes.";
        // A hold is an injected fault that delays markers.
        let holds = views.holds();
        let marker_hold = holds.iter().find(|hold| hold.applies_to(Some(id)));
        let text = match (marker_hold.map(|hold| hold.number), views.why_stuck(id)) {
            (Some(fault), _) => {
                format!("Fault {fault} is holding the markers until it is released.")
            }
            (None, Some(reason)) => {
                format!("Failed to complete the transaction: {reason}. {retry_note}")
            }
            _ if views.external().is_some() => "The coordinator is writing the markers.".to_owned(),
            (None, None) => format!("The markers are being written. {retry_note}"),
        };
        ("write-markers", None, text)
    } else if entry.awaits_markers() {
        let brokers: Vec<String> = entry
            .owed
            .iter()
            .flat_map(|pending| pending.entries.keys())
            .map(|broker| broker.0.to_string())
            .collect();
        let text = format!("Markers are pending on broker {}.", brokers.join(", "));
        ("await-brokers", None, text)
    } else if entry.state == TxnState::Ongoing {
        let at_ms = deadline_ms(entry).unwrap_or(now_ms);
        let text = if at_ms < now_ms {
            "The transaction has timed out. The next timeout check will abort it.".to_owned()
        } else {
            let after = Age(at_ms - now_ms);
            format!("The transaction times out in {after} unless its producer ends it.")
        };
        ("abort-by-timeout", Some(at_ms), text)
    } else {
        let text = "No transaction is open. The id expires if it is unused for \
                    transactional.id.expiration.ms.";
        ("expire", None, text.to_owned())
    };
    Next {
        action: action.into(),
        at_ms,
        text,
    }
}

fn etag(entry: &TxnEntry) -> String {
    // Include the counts, because adding a partition or group can leave `last_update_ms` unchanged
    // within one millisecond.
    let partitions: usize = entry.partitions.values().map(BTreeSet::len).sum();
    format!(
        "\"{}-{}-{}-{}-{}-{}-{}-{}\"",
        entry.pid.0,
        entry.epoch.0,
        entry.txn_seq,
        entry.state.name(),
        entry.last_update_ms,
        partitions,
        entry.groups.len(),
        entry.owed.len()
    )
}

/// A slot (one partition of the coordinator's state) whose transactional ids cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct SlotGapView {
    /// Slot number.
    pub(crate) slot: u32,
    /// `loading`: temporary. `damaged`: corrupt, needs repair. `elsewhere`: on another broker.
    pub(crate) state: String,
}

impl From<SlotGap> for SlotGapView {
    fn from(gap: SlotGap) -> Self {
        let state = match gap.state {
            SlotState::Loading => "loading",
            SlotState::Damaged => "damaged",
            SlotState::Elsewhere => "elsewhere",
        };
        Self {
            slot: gap.slot,
            state: state.into(),
        }
    }
}

impl SlotGapView {
    /// Keeps only the slots that another broker cannot read either, preferring the reason that the
    /// slot's owner reports.
    pub(crate) fn merge(gaps: &mut Vec<Self>, remote: &[Self]) {
        gaps.retain_mut(|gap| {
            let remote_gap = remote.iter().find(|other| other.slot == gap.slot);
            if let Some(remote_gap) =
                remote_gap.filter(|remote_gap| remote_gap.state != "elsewhere")
            {
                gap.clone_from(remote_gap);
            }
            remote_gap.is_some()
        });
    }
}

/// A page of transactional ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TransactionList {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of ids that match the filters, across all pages.
    pub(crate) matched: usize,
    /// Number of matching ids in each state.
    pub(crate) by_state: BTreeMap<String, usize>,
    /// The ids on this page.
    pub(crate) transactions: Vec<Transaction>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
    /// Slots whose ids are missing from the list.
    pub(crate) missing_slots: Vec<SlotGapView>,
}

/// The state of a transaction on one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PartitionState {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// True if the transaction has a durable record on the partition but no durable marker.
    pub(crate) open: bool,
    /// Offset of the transaction's first record on the partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_offset: Option<i64>,
    /// True if this transaction is blocking `read_committed` consumers of the partition.
    pub(crate) holds_last_stable_offset: bool,
    /// Last stable offset of the partition.
    pub(crate) last_stable_offset: i64,
    /// High watermark of the partition.
    pub(crate) high_watermark: i64,
}

/// A partition of the transaction whose state cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct MissingPartition {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition number.
    pub(crate) partition: i32,
    /// Why the state cannot be read.
    pub(crate) reason: String,
}

/// A group's staged offsets: offsets that take effect only if the transaction commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct StagedGroup {
    /// Group id.
    pub(crate) group: String,
    /// Number of staged offsets. Absent if the group cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offsets: Option<usize>,
    /// Why the group cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// The staged offsets. At most 100 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pending: Vec<PendingOffset>,
}

/// A transactional id, with the state of its transaction on each partition and group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TransactionDetail {
    #[serde(flatten)]
    pub(crate) source: Source,
    #[serde(flatten)]
    pub(crate) transaction: Transaction,
    /// State of each partition, as reported by its leader. At most 1,000 are listed.
    pub(crate) partition_states: Vec<PartitionState>,
    /// Partitions whose state cannot be read.
    pub(crate) partitions_missing: Vec<MissingPartition>,
    /// Staged offsets, by group.
    pub(crate) staged: Vec<StagedGroup>,
    /// The id's entry in its slot file, as the coordinator has it in memory.
    #[schema(value_type = Option<Object>)]
    /// Only a polled cluster can lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) slot_entry: Option<serde_json::Value>,
}

/// The transactions that completed in one interval.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Outcomes {
    /// Start of the interval, in ms since the Unix epoch.
    pub(crate) at_ms: i64,
    /// Number of commits.
    pub(crate) commits: u64,
    /// Number of aborts.
    pub(crate) aborts: u64,
}

/// Counts and recent outcomes of all transactions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Summary {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of transactional ids.
    pub(crate) total: usize,
    /// Number of ids in each state.
    pub(crate) by_state: BTreeMap<String, usize>,
    /// Number of open transactions that are past their timeout.
    pub(crate) overdue: usize,
    /// The oldest transaction that is not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) oldest: Option<Transaction>,
    /// Length of each interval of `outcomes`, in ms.
    pub(crate) interval_ms: i64,
    /// The last five minutes, oldest first. The last interval is still in progress. A polled
    /// cluster has only the intervals that were read from its transaction log.
    pub(crate) outcomes: Vec<Outcomes>,
    /// Why the transaction log of a polled cluster cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) polled_because: Option<String>,
    /// Slots whose ids are missing from the counts.
    pub(crate) missing_slots: Vec<SlotGapView>,
}
