//! Transactional ids and their past.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::machine::txn::{Client, TopicPartitions as Partitions, TxnEntry, TxnState, shown};
use coordinator::service::txns::{SlotGap, SlotState};
use coordinator::volume::format::{HistoryLine, rfc3339};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Source, TopicPartitions, age};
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
    /// Nothing does.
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
    /// Sequence number of the transaction.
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
    /// Sequence number of the most recent transaction, or 0 before the first.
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
    pub(crate) last_update_ms: i64,
    /// Partitions of the open or decided transaction.
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Consumer groups whose offsets the transaction commits.
    pub(crate) groups: Vec<String>,
    /// The client that last changed the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<ClientView>,
    /// Transaction protocol version of the last request. Version 2 bumps the epoch per transaction.
    pub(crate) transaction_version: i8,
    /// Markers and offset decisions that other brokers have not confirmed yet.
    pub(crate) owed: Vec<OwedView>,
    /// What happens next if no one intervenes.
    pub(crate) next: Next,
    /// Changes whenever the id changes. Also sent as the `ETag` header.
    pub(crate) etag: String,
}

/// The state that people are shown: a decision that other brokers have not carried out is not
/// complete, whatever the slot says.
pub(crate) fn shown_state(entry: &TxnEntry) -> TxnState {
    // As `shown` has it, without its copies.
    match entry.owed.first() {
        Some(owed) if owed.commit => TxnState::PrepareCommit,
        Some(_) => TxnState::PrepareAbort,
        None => entry.state,
    }
}

/// Partitions by topic, as lists.
pub(crate) fn partitions_of(partitions: &Partitions) -> Vec<TopicPartitions> {
    let one = partitions.iter().map(|(topic, numbers)| TopicPartitions {
        topic: topic.to_string(),
        partitions: numbers.iter().copied().collect(),
    });
    one.collect()
}

/// A client for people.
pub(crate) fn client_of(client: &Client) -> ClientView {
    ClientView {
        id: client.id.to_string(),
        address: client.address.to_string(),
        software: client.software.to_string(),
    }
}

impl Transaction {
    /// What an entry says, as `source` is of.
    pub(crate) fn of(views: &dyn TxnViews, source: &Source, id: &str, entry: &TxnEntry) -> Self {
        let now_ms = source.as_of_ms;
        let shown = shown(entry);
        let active = shown.state == TxnState::Ongoing || shown.state.prepared().is_some();
        let deadline_ms = deadline_ms(entry);
        let age_ms = entry.start_ms.map(|start| age(start, now_ms));
        let owed = entry.owed.iter().flat_map(|owed| {
            owed.entries.iter().map(|(broker, one)| OwedView {
                broker: broker.0,
                txn_seq: owed.txn_seq,
                producer_id: owed.producer_id.0,
                producer_epoch: owed.marker_epoch.0,
                commit: owed.commit,
                partitions: partitions_of(&one.partitions),
                groups: one.groups.iter().map(ToString::to_string).collect(),
            })
        });
        Self {
            transactional_id: id.to_owned(),
            coordinator: source.broker,
            slot: views.slot_of(id),
            state: shown.state.name().into(),
            slot_state: entry.state.name().into(),
            producer_id: shown.pid.0,
            producer_epoch: shown.epoch.0,
            txn_seq: entry.txn_seq,
            timeout_ms: entry.timeout_ms,
            start_ms: entry.start_ms,
            start: entry.start_ms.map(rfc3339),
            age_ms: age_ms.filter(|_| active),
            deadline_ms,
            last_update_ms: entry.last_update_ms,
            partitions: partitions_of(&shown.partitions),
            groups: shown.groups.iter().map(ToString::to_string).collect(),
            client: entry.client.as_ref().map(client_of),
            transaction_version: entry.txn_version,
            owed: owed.collect(),
            next: next(views, id, entry, now_ms),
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

/// What happens next by itself to an id.
pub(crate) fn next(views: &dyn TxnViews, id: &str, entry: &TxnEntry, now_ms: i64) -> Next {
    let (action, at_ms, text) = if entry.state.prepared().is_some() {
        let again = "Every reconcile pass retries failed writes.";
        let holds = views.holds();
        let held = holds.iter().find(|hold| hold.holds(Some(id)));
        let text = match (held.map(|hold| hold.number), views.why_stuck(id)) {
            (Some(fault), _) => {
                format!("Fault {fault} is holding the markers until it is released.")
            }
            (None, Some(why)) => format!("Failed to complete the transaction: {why}. {again}"),
            (None, None) => format!("The markers are being written. {again}"),
        };
        ("write-markers", None, text)
    } else if entry.is_gated() {
        let brokers: Vec<String> = entry
            .owed
            .iter()
            .flat_map(|owed| owed.entries.keys())
            .map(|broker| broker.0.to_string())
            .collect();
        let text = format!("Markers are pending on broker {}.", brokers.join(", "));
        ("await-brokers", None, text)
    } else if entry.state == TxnState::Ongoing {
        let at_ms = deadline_ms(entry).unwrap_or(now_ms);
        let text = if at_ms < now_ms {
            "The transaction has timed out. The next timeout check will abort it.".to_owned()
        } else {
            let after = (at_ms - now_ms).div_euclid(1000);
            format!("The transaction times out in {after} s unless its producer ends it.")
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
    // Partitions and groups are added within a millisecond, too.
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
    /// Keeps the gaps that another broker has too. A slot's owner knows best why it is missing.
    pub(crate) fn merge(gaps: &mut Vec<Self>, theirs: &[Self]) {
        gaps.retain_mut(|gap| {
            let same = theirs.iter().find(|other| other.slot == gap.slot);
            if let Some(same) = same.filter(|same| same.state != "elsewhere") {
                gap.clone_from(same);
            }
            same.is_some()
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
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
}

/// A transactional id, with the state of its transaction on each partition and group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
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
}

/// One state transition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HistoryEntry {
    /// Time of the transition, in ms since the Unix epoch.
    pub(crate) at_ms: i64,
    /// Time of the transition, in RFC 3339 format.
    pub(crate) at: String,
    /// State before the transition.
    #[schema(value_type = String)]
    pub(crate) from: &'static str,
    /// State after the transition.
    #[schema(value_type = String)]
    pub(crate) to: &'static str,
    /// `client`, `new-session`, `reaper`, `admin`, `finished` or `expired`.
    pub(crate) cause: String,
    /// Producer id after the transition.
    pub(crate) producer_id: i64,
    /// Producer epoch after the transition.
    pub(crate) producer_epoch: i16,
    /// Sequence number of the most recent transaction.
    pub(crate) txn_seq: u64,
    /// The Kafka client that caused the transition or, if none did, last changed the id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<ClientView>,
    /// Partitions of the transaction.
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Consumer groups of the transaction.
    pub(crate) groups: Vec<String>,
    /// True if transitions immediately before this one are missing from the history.
    pub(crate) gap_before: bool,
}

impl HistoryEntry {
    /// A line behind another one of the same id.
    pub(crate) fn of(line: &HistoryLine, before: Option<&HistoryLine>) -> Self {
        let partitions = line.partitions.iter().map(|topic| TopicPartitions {
            topic: topic.topic.clone(),
            partitions: topic.partitions.clone(),
        });
        Self {
            at_ms: line.ts,
            at: rfc3339(line.ts),
            from: line.from.name(),
            to: line.to.name(),
            cause: line.cause.clone(),
            producer_id: line.pid,
            producer_epoch: line.epoch,
            txn_seq: line.txn_seq,
            client: line.client.as_ref().map(|client| ClientView {
                id: client.id.clone(),
                address: client.address.clone(),
                software: client.software.clone(),
            }),
            partitions: partitions.collect(),
            groups: line.groups.clone(),
            gap_before: is_gap(line, before),
        }
    }
}

/// Leaves each transition once. Complete* is in force before it is written: a crash in between has
/// it done, and its line written, again.
pub(crate) fn once(lines: &mut Vec<HistoryLine>) {
    let step = |line: &HistoryLine| (line.from, line.to, line.pid, line.epoch, line.txn_seq);
    lines.dedup_by(|line, before| line.from.prepared().is_some() && step(line) == step(before));
}

/// Whether a line can't follow another one. A new life of an id that had expired is no gap.
fn is_gap(line: &HistoryLine, before: Option<&HistoryLine>) -> bool {
    let Some(before) = before else {
        return line.from != TxnState::Empty;
    };
    let reborn = before.cause == "expired" && line.from == TxnState::Empty;
    before.to != line.from && !reborn
}

/// A page of the state transitions of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// The transactional id.
    pub(crate) transactional_id: String,
    /// Transitions, oldest first. The first page holds the most recent ones.
    pub(crate) transitions: Vec<HistoryEntry>,
    /// True if older transitions exist.
    pub(crate) truncated: bool,
    /// Pass as `page_token` to get older transitions. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
    /// Number of unreadable lines and files in the slot's history. A crash can truncate a line.
    pub(crate) unreadable: usize,
    /// Number of transitions, of any id, that the broker has failed to record since startup.
    pub(crate) lost: u64,
}
