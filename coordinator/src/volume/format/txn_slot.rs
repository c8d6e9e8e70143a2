//! `txn_state/slot-<n>.json`: the state of the transactional IDs that hash to one *slot*, and its
//! conversion to and from [`TxnEntry`]. A slot corresponds to a partition of `__transaction_state`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use uuid::Uuid;

use super::{Extra, Format, FormatError, broker_name};
use crate::machine::txn::{
    Client, Groups, PendingDecision, PendingWork, TIMEOUT_DEFAULT_MS, TopicIds, TopicPartitions,
    TxnEntry, TxnState,
};

/// Initial buffer size for one serialized entry, in bytes. Most entries are shorter.
const FIELD_BYTES: usize = 512;

/// The file of one transaction slot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TxnSlotFile {
    /// The state of each transactional ID.
    pub ids: BTreeMap<String, TxnEntryFile>,
}

/// Partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPartitionsEntry {
    /// The topic.
    pub topic: String,
    /// Its partitions.
    pub partitions: Vec<i32>,
}

/// The client that sent a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClientEntry {
    /// `client.id`.
    #[serde(default)]
    pub id: String,
    /// Address of the connection.
    #[serde(default)]
    pub address: String,
    /// Name and version of the client's software.
    #[serde(default)]
    pub software: String,
}

/// The markers and offset decisions (commit or drop a group's transactional offsets) that one
/// broker has not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingBrokerEntry {
    /// The broker.
    #[serde(with = "broker_name")]
    pub broker: BrokerId,
    /// Partitions whose marker is queued.
    pub partitions: Vec<TopicPartitionsEntry>,
    /// Groups whose decision is queued.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The ids of the topics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_ids: BTreeMap<String, Uuid>,
}

/// The pending markers and offset decisions of one decided transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingDecisionEntry {
    /// The transaction number.
    pub txn_seq: u64,
    /// The epoch of its markers.
    pub marker_epoch: i16,
    /// `true` for COMMIT, `false` for ABORT.
    pub commit: bool,
    /// Its producer ID, if that differs from the transactional ID's current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<i64>,
    /// The epoch of its records, if that differs from the marker epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_epoch: Option<i16>,
    /// The pending work of each broker.
    pub entries: Vec<PendingBrokerEntry>,
}

/// One transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TxnEntryFile {
    /// Producer id.
    pub pid: i64,
    /// Producer epoch.
    pub epoch: i16,
    /// Partitions of the open or decided transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<TopicPartitionsEntry>,
    /// When that transaction began, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ongoing_since_ms: Option<i64>,
    /// The transaction timeout, ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction_timeout_ms: Option<i32>,
    /// The state.
    #[serde(default, skip_serializing_if = "is_empty_state", with = "state_name")]
    pub state: TxnState,
    /// Groups of the transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Number of the last transaction.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub txn_seq: u64,
    /// Time of the last change, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_update_ms: Option<i64>,
    /// The client that requested the last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientEntry>,
    /// The coordinator's epoch at the last commit or abort.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator_epoch: Option<i32>,
    /// Transaction protocol version of the last request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn_version: Option<i8>,
    /// The previous producer epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_epoch: Option<i16>,
    /// The producer id before the last rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_pid: Option<i64>,
    /// The producer ID that takes effect in `CompleteCommit` or `CompleteAbort`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_pid: Option<i64>,
    /// Markers and offset decisions that other brokers have not acknowledged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owed: Vec<PendingDecisionEntry>,
    /// In a prepare state, the epoch of the records if it differs from the marker epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_epoch: Option<i16>,
    /// The ids that topics had when their partitions were added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_ids: BTreeMap<String, Uuid>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_empty_state(state: &TxnState) -> bool {
    *state == TxnState::Empty
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

/// Serializes a transaction state under its Kafka name.
pub(super) mod state_name {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::machine::txn::TxnState;

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(in super::super) fn serialize<S: Serializer>(
        state: &TxnState,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        out.serialize_str(state.name())
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<TxnState, D::Error> {
        let name = String::deserialize(input)?;
        TxnState::from_name(&name)
            .ok_or_else(|| D::Error::custom(format!("{name:?} is not a valid transaction state")))
    }
}

impl Format for TxnSlotFile {
    const LEN_MAX: u64 = 64 << 20;

    fn check(&self) -> Result<(), FormatError> {
        for (id, entry) in &self.ids {
            if let Some(reason) = entry.inconsistency() {
                return Err(FormatError(format!("transactional id {id:?}: {reason}")));
            }
        }
        Ok(())
    }
}

impl TxnEntryFile {
    /// Serializes the entry as one field of the slot's file; see [`SlotText`](super::SlotText).
    ///
    /// # Errors
    /// If the entry is inconsistent, so that a reader would treat the file as corrupt.
    pub fn field(&self, id: &str) -> Result<Vec<u8>, FormatError> {
        if let Some(reason) = self.inconsistency() {
            return Err(FormatError(reason));
        }
        let mut field = Vec::with_capacity(FIELD_BYTES);
        field.push(b',');
        serde_json::to_writer(&mut field, id)
            .and_then(|()| {
                field.push(b':');
                serde_json::to_writer(&mut field, self)
            })
            .map_err(|error| FormatError(error.to_string()))?;
        Ok(field)
    }

    fn inconsistency(&self) -> Option<String> {
        if self.pid < 0 || self.epoch < 0 {
            return Some(format!(
                "producer id {} or epoch {} is negative",
                self.pid, self.epoch
            ));
        }
        let negative = |list: &[TopicPartitionsEntry]| {
            let mut all = list.iter().flat_map(|topic| &topic.partitions);
            all.any(|partition| *partition < 0)
        };
        if negative(&self.partitions) {
            return Some("a partition number is negative".to_owned());
        }
        let prepared = self.state.prepared().is_some();
        if !prepared && (self.next_pid.is_some() || self.record_epoch.is_some()) {
            return Some(format!(
                "state {} has fields that are valid only in PrepareCommit or PrepareAbort",
                self.state.name()
            ));
        }
        let pids = self.next_pid.iter().chain(&self.prev_pid);
        if let Some(pid) = pids.copied().find(|pid| *pid < 0 || *pid == self.pid) {
            return Some(format!(
                "the next or previous producer id {pid} is negative or equals the current id {}",
                self.pid
            ));
        }
        let is_active = prepared || self.state == TxnState::Ongoing;
        // No transaction may begin while an earlier one has pending markers (`INV-T2`). Only a
        // deliberate bug in the simulation skips this check.
        if is_active && !self.owed.is_empty() && !planted(Fault::GateLeftOut) {
            return Some(format!(
                "the state is {}, but an earlier transaction still has pending markers",
                self.state.name()
            ));
        }
        for pending in &self.owed {
            if pending.txn_seq > self.txn_seq
                || pending.marker_epoch < 0
                || pending.entries.is_empty()
            {
                return Some(format!(
                    "the pending markers of transaction {} are invalid",
                    pending.txn_seq
                ));
            }
            if pending
                .entries
                .iter()
                .any(|entry| negative(&entry.partitions))
            {
                return Some("a pending marker has a negative partition number".to_owned());
            }
        }
        None
    }

    /// Converts a transactional ID's state to its file entry.
    pub fn of(entry: &TxnEntry, extra: &Extra) -> Self {
        Self {
            pid: entry.pid.0,
            epoch: entry.epoch.0,
            partitions: partitions_to_file(&entry.partitions),
            ongoing_since_ms: entry.start_ms,
            transaction_timeout_ms: Some(entry.timeout_ms),
            state: entry.state,
            groups: entry.groups.iter().map(ToString::to_string).collect(),
            txn_seq: entry.txn_seq,
            last_update_ms: Some(entry.last_update_ms),
            client: entry.client.as_ref().map(ClientEntry::of),
            coordinator_epoch: entry.coordinator_epoch,
            txn_version: (entry.txn_version != 0).then_some(entry.txn_version),
            last_epoch: entry.last_epoch.map(|epoch| epoch.0),
            prev_pid: entry.prev_pid.map(|pid| pid.0),
            next_pid: entry.next_pid.map(|pid| pid.0),
            owed: entry
                .owed
                .iter()
                .map(|pending| PendingDecisionEntry::of(pending, entry.pid))
                .collect(),
            record_epoch: entry.record_epoch.map(|epoch| epoch.0),
            topic_ids: topic_ids_to_file(&entry.topic_ids),
            extra: extra.clone(),
        }
    }

    /// Returns the transactional ID's state and the unknown fields to write back. An entry without
    /// an update time gets `now_ms` (ms since the Unix epoch), so it never expires early.
    pub fn into_entry(self, now_ms: i64) -> (TxnEntry, Extra) {
        let timeout = self.transaction_timeout_ms.filter(|timeout| *timeout > 0);
        let pid = ProducerId(self.pid);
        let entry = TxnEntry {
            pid,
            epoch: ProducerEpoch(self.epoch),
            last_epoch: self.last_epoch.map(ProducerEpoch),
            record_epoch: self.record_epoch.map(ProducerEpoch),
            prev_pid: self.prev_pid.map(ProducerId),
            next_pid: self.next_pid.map(ProducerId),
            state: self.state,
            partitions: partitions_from_file(self.partitions),
            topic_ids: topic_ids_from_file(self.topic_ids),
            groups: groups_from_file(self.groups),
            start_ms: self.ongoing_since_ms,
            timeout_ms: timeout.unwrap_or(TIMEOUT_DEFAULT_MS),
            txn_seq: self.txn_seq,
            last_update_ms: self.last_update_ms.unwrap_or(now_ms),
            client: self.client.map(Client::from),
            coordinator_epoch: self.coordinator_epoch,
            txn_version: self.txn_version.unwrap_or(0),
            owed: self
                .owed
                .into_iter()
                .map(|pending| pending.into_pending(pid))
                .collect(),
        };
        (entry, self.extra)
    }
}

impl ClientEntry {
    pub(super) fn of(client: &Client) -> Self {
        Self {
            id: client.id.to_string(),
            address: client.address.to_string(),
            software: client.software.to_string(),
        }
    }
}

impl From<ClientEntry> for Client {
    fn from(client: ClientEntry) -> Self {
        Self {
            id: client.id.into(),
            address: client.address.into(),
            software: client.software.into(),
        }
    }
}

impl PendingDecisionEntry {
    fn of(pending: &PendingDecision, pid: ProducerId) -> Self {
        let entries = pending
            .entries
            .iter()
            .map(|(broker, entry)| PendingBrokerEntry {
                broker: *broker,
                partitions: partitions_to_file(&entry.partitions),
                groups: entry.groups.iter().map(ToString::to_string).collect(),
                topic_ids: topic_ids_to_file(&entry.topic_ids),
            });
        Self {
            txn_seq: pending.txn_seq,
            marker_epoch: pending.marker_epoch.0,
            commit: pending.commit,
            producer_id: (pending.producer_id != pid).then_some(pending.producer_id.0),
            record_epoch: (pending.record_epoch != pending.marker_epoch)
                .then_some(pending.record_epoch.0),
            entries: entries.collect(),
        }
    }

    fn into_pending(self, pid: ProducerId) -> PendingDecision {
        let entries = self.entries.into_iter().map(|entry| {
            let pending = PendingWork {
                partitions: partitions_from_file(entry.partitions),
                topic_ids: topic_ids_from_file(entry.topic_ids),
                groups: groups_from_file(entry.groups),
            };
            (entry.broker, pending)
        });
        PendingDecision {
            txn_seq: self.txn_seq,
            producer_id: self.producer_id.map_or(pid, ProducerId),
            record_epoch: ProducerEpoch(self.record_epoch.unwrap_or(self.marker_epoch)),
            marker_epoch: ProducerEpoch(self.marker_epoch),
            commit: self.commit,
            entries: entries.collect(),
        }
    }
}

/// Converts partitions to their file representation.
pub(super) fn partitions_to_file(partitions: &TopicPartitions) -> Vec<TopicPartitionsEntry> {
    let topics = partitions.iter();
    topics
        .map(|(topic, partitions)| TopicPartitionsEntry {
            topic: topic.to_string(),
            partitions: partitions.iter().copied().collect(),
        })
        .collect()
}

/// Converts partitions to the state machine's representation, merging duplicates.
pub(super) fn partitions_from_file(list: Vec<TopicPartitionsEntry>) -> TopicPartitions {
    let mut sets = TopicPartitions::new();
    for entry in list {
        let indexes: &mut BTreeSet<i32> = sets.entry(Arc::from(entry.topic)).or_default();
        indexes.extend(entry.partitions);
    }
    sets
}

pub(super) fn topic_ids_to_file(ids: &TopicIds) -> BTreeMap<String, Uuid> {
    ids.iter()
        .map(|(topic, id)| (topic.to_string(), *id))
        .collect()
}

pub(super) fn topic_ids_from_file(ids: BTreeMap<String, Uuid>) -> TopicIds {
    ids.into_iter()
        .map(|(topic, id)| (topic.into(), id))
        .collect()
}

pub(super) fn groups_from_file(groups: Vec<String>) -> Groups {
    groups.into_iter().map(Arc::from).collect()
}

#[cfg(test)]
#[path = "txn_slot_tests.rs"]
mod tests;
