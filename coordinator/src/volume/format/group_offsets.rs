//! `__consumer_offsets/<group>.json`: one group's committed offsets and the offsets staged by open
//! transactions, and their conversion to and from [`OffsetTable`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{ProducerEpoch, ProducerId};
use uuid::Uuid;

use super::{Extra, Format, FormatError, generation, roster};
use crate::machine::group::consumer::streams::STREAMS;
use crate::machine::group::offsets::{
    BYTES_MAX, CommittedOffset, LastDecision, OffsetTable, StagedOffset, StagedTxn, TableParts,
    Tombstones, TxnNumber,
};
use crate::machine::group::share::ShareGroup;

const SHARE_FIELD: &str = "shareGroup";
const TOMBSTONES_FIELD: &str = "tombstones";
/// The key of the group's own tombstone.
const GROUP_KEY: &str = "group";

/// A map by `topic/partition`. A topic's name may hold no `/`; keys are split from the right.
type ByKey<T> = BTreeMap<String, T>;

/// A group's file. A deleted group leaves a tombstone with `group` and `deleted`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupOffsetsFile {
    /// Committed offsets; absent only for a deleted group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offsets: Option<ByKey<i64>>,
    /// The metadata of each offset that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: ByKey<String>,
    /// Leader epoch of the record before the offset, where it is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub leader_epoch: ByKey<i32>,
    /// Commit time of each offset, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub commit_ts: ByKey<i64>,
    /// Expiry time of each offset for which the client specified one, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expire_ts: ByKey<i64>,
    /// A field that other implementations write; preserved on rewrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Value>,
    /// The group; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The group was deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The next commit sequence number, which orders the group's plain and transactional offset
    /// commits; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// The commit sequence number of each offset.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub offset_seq: ByKey<u64>,
    /// Offsets of open transactions, by producer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub staged: Vec<StagedEntry>,
    /// By producer ID, the number of the last transaction that committed or aborted in this group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub applied_txn: BTreeMap<String, u64>,
    /// By producer ID, the epoch of that transaction's records; absent in older files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub applied_epoch: BTreeMap<String, i16>,
    /// The ids that topics had when offsets were committed to them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_ids: BTreeMap<String, Uuid>,
    /// Protocol type of the group's last members; absent when it never had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol_type: Option<String>,
    /// When the group became empty, ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_since_ms: Option<i64>,
    /// The membership, in `generation` (classic) or `consumerGroup` (the KIP-848 roster of
    /// members) or `streamsGroup`, a share group in `shareGroup`, `tombstones`, and unknown
    /// fields.
    #[serde(flatten)]
    pub extra: Extra,
}

/// The offsets of one open transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StagedEntry {
    /// Its producer.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// Its transactional id.
    pub transactional_id: String,
    /// Its number within the transactional id.
    pub txn_seq: u64,
    /// The offsets.
    pub offsets: ByKey<StagedOffsetEntry>,
}

/// One staged offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StagedOffsetEntry {
    /// The offset.
    pub offset: i64,
    /// The offset's metadata, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// Leader epoch of the record before the offset, where it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
    /// Its commit sequence number within the group.
    pub seq: u64,
}

/// The fields of a file that [`OffsetTable`] does not hold. They are written back unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PreservedFields {
    /// The `fence` field, which other implementations write.
    pub fence: Option<Value>,
    /// Unknown fields.
    pub extra: Extra,
}

impl Format for GroupOffsetsFile {
    // The largest allowed table, plus a margin for fields that other implementations add.
    const LEN_MAX: u64 = 2 * BYTES_MAX as u64;

    fn check(&self) -> Result<(), FormatError> {
        self.inconsistency()
            .map_or(Ok(()), |reason| Err(FormatError(reason)))
    }
}

impl GroupOffsetsFile {
    pub(crate) fn share_group(&self) -> Option<ShareGroup> {
        ShareGroup::deserialize(self.extra.get(SHARE_FIELD)?)
            .ok()
            .filter(ShareGroup::is_valid)
    }

    pub(crate) fn set_share_group(&mut self, group: &ShareGroup) {
        // Structs of strings and numbers always convert.
        let value = serde_json::to_value(group).unwrap_or_default();
        self.extra.insert(SHARE_FIELD.to_owned(), value);
    }

    /// `None` if the field is malformed.
    fn tombstones(&self) -> Option<Tombstones> {
        let Some(stored) = self.extra.get(TOMBSTONES_FIELD) else {
            return Some(Tombstones::new());
        };
        let mut names = NameInterner::default();
        let all = stored.as_object()?.iter().map(|(key, at)| {
            let offset = split(key).map(|(topic, partition)| (names.get(topic), partition));
            (offset.is_some() || key == GROUP_KEY).then_some((offset, at.as_i64()?))
        });
        all.collect()
    }

    fn inconsistency(&self) -> Option<String> {
        if self.tombstones().is_none() {
            return Some(format!("{TOMBSTONES_FIELD} is malformed"));
        }
        if self.extra.contains_key(SHARE_FIELD) && self.share_group().is_none() {
            return Some(format!("{SHARE_FIELD} is malformed"));
        }
        let Some(offsets) = &self.offsets else {
            let tombstone = Self {
                group: self.group.clone(),
                deleted: true,
                extra: self.extra.clone(),
                ..Self::default()
            };
            return (*self != tombstone)
                .then(|| "offsets is missing, but the file is not a group tombstone".to_owned());
        };
        if self.deleted {
            return Some("the group is marked as deleted but has offsets".to_owned());
        }
        if let Some(key) = offsets.keys().find(|key| split(key).is_none()) {
            return Some(format!("key {key:?} is not in the form topic/partition"));
        }
        let other_keys = self.metadata.keys().chain(self.leader_epoch.keys());
        let other_keys = other_keys
            .chain(self.commit_ts.keys())
            .chain(self.expire_ts.keys());
        let mut other_keys = other_keys.chain(self.offset_seq.keys());
        if let Some(key) = other_keys.find(|key| !offsets.contains_key(*key)) {
            return Some(format!("{key:?} has commit metadata but no offset"));
        }
        let next = self.seq.unwrap_or(0);
        if let Some((key, seq)) = self.offset_seq.iter().find(|(_, seq)| **seq >= next) {
            return Some(format!(
                "offset {key:?} has sequence number {seq}, which must be less than seq ({next})"
            ));
        }
        self.staged_inconsistency(next).or_else(|| {
            let bad = |text: &&String| producer_id(text).is_none();
            let bad = self.applied_txn.keys().find(bad)?;
            Some(format!("{bad:?} is not a producer id"))
        })
    }

    fn staged_inconsistency(&self, next: u64) -> Option<String> {
        let mut seen = BTreeSet::new();
        for txn in &self.staged {
            let id = txn.producer_id;
            if id < 0 || txn.producer_epoch < 0 {
                return Some(format!(
                    "staged offsets have a negative producer id or epoch (id {id}, epoch {})",
                    txn.producer_epoch
                ));
            }
            if !seen.insert(id) {
                return Some(format!(
                    "producer {id} is listed twice in the staged offsets"
                ));
            }
            let number = TxnNumber {
                epoch: ProducerEpoch(txn.producer_epoch),
                txn_seq: txn.txn_seq,
            };
            let decision = self.last_decision(&id.to_string(), 0);
            if decision.is_some_and(|decision| decision.covers(number)) {
                return Some(format!(
                    "producer {id} has staged offsets for a transaction that has already ended"
                ));
            }
            for (key, staged) in &txn.offsets {
                if split(key).is_none() {
                    return Some(format!(
                        "staged key {key:?} is not in the form topic/partition"
                    ));
                }
                if staged.seq >= next {
                    return Some(format!(
                        "staged offset {key:?} has sequence number {}, which must be less than \
                         seq ({next})",
                        staged.seq
                    ));
                }
            }
        }
        None
    }

    fn last_decision(&self, id: &str, touched_ms: i64) -> Option<LastDecision> {
        Some(LastDecision {
            epoch: self.applied_epoch.get(id).copied().map(ProducerEpoch),
            txn_seq: *self.applied_txn.get(id)?,
            touched_ms,
        })
    }

    /// Converts a group's table to its file.
    pub fn of(group: &str, table: &OffsetTable, preserved: &PreservedFields) -> Self {
        let mut file = Self {
            group: Some(group.to_owned()),
            deleted: table.is_deleted(),
            extra: preserved.extra.clone(),
            ..Self::default()
        };
        if !table.tombstones().is_empty() {
            let all = table.tombstones().iter().map(|(offset, at)| {
                let offset = offset.as_ref().map(|it| key(&it.0, it.1));
                (offset.unwrap_or_else(|| GROUP_KEY.to_owned()), *at)
            });
            (file.extra).insert(TOMBSTONES_FIELD.to_owned(), all.collect());
        }
        if file.deleted {
            return file;
        }
        let mut offsets = BTreeMap::new();
        for (topic, partition, committed) in flat(table.committed()) {
            let key = key(topic, partition);
            offsets.insert(key.clone(), committed.offset);
            if !committed.metadata.is_empty() {
                file.metadata
                    .insert(key.clone(), committed.metadata.to_string());
            }
            insert(&mut file.leader_epoch, &key, committed.leader_epoch);
            insert(&mut file.commit_ts, &key, committed.commit_ms);
            insert(&mut file.expire_ts, &key, committed.expire_ms);
            insert(&mut file.offset_seq, &key, committed.seq);
        }
        file.offsets = Some(offsets);
        file.fence.clone_from(&preserved.fence);
        file.seq = Some(table.next_seq());
        let staged = table.staged().iter();
        // `planted` is false except in simulations that inject a bug.
        file.staged = staged
            .filter(|_| !planted(Fault::StagedInMemory))
            .map(|(id, txn)| staged_entry(*id, txn))
            .collect();
        for (id, last) in table.last_decisions() {
            let id = id.0.to_string();
            if let Some(epoch) = last.epoch {
                file.applied_epoch.insert(id.clone(), epoch.0);
            }
            file.applied_txn.insert(id, last.txn_seq);
        }
        let ids = table.topic_ids().iter();
        file.topic_ids = ids.map(|(topic, id)| (topic.to_string(), *id)).collect();
        file.protocol_type = table.protocol_type().map(ToString::to_string);
        file.empty_since_ms = table.empty_since_ms();
        if let Some(stored) = &table.generation {
            file.extra
                .insert(generation::FIELD.to_owned(), generation::to_value(stored));
        }
        if let Some(group) = &table.share {
            file.set_share_group(group);
        }
        if let Some(stored) = &table.roster {
            let field = roster::field(stored.is_streams());
            (file.extra).insert(field.to_owned(), roster::to_value(stored));
        }
        file
    }

    /// Returns the table and the fields to write back unchanged. An offset without a commit time
    /// gets `now_ms` (ms since the Unix epoch), so it never expires early.
    pub fn into_table(self, now_ms: i64) -> (OffsetTable, PreservedFields) {
        let share_group = self.share_group();
        let tombstones = self.tombstones();
        let ids = self.applied_txn.keys();
        let decisions: Vec<(String, LastDecision)> = ids
            .filter_map(|id| Some((id.clone(), self.last_decision(id, now_ms)?)))
            .collect();
        let mut parts = TableParts {
            deleted: self.deleted,
            next_seq: self.seq.unwrap_or(0),
            protocol_type: self.protocol_type.map(Arc::from),
            empty_since_ms: self.empty_since_ms,
            ..TableParts::default()
        };
        let mut names = NameInterner::default();
        let mut metadata = self.metadata;
        for (key, offset) in self.offsets.into_iter().flatten() {
            let Some((topic, partition)) = split(&key) else {
                continue;
            };
            let committed = CommittedOffset {
                offset,
                leader_epoch: self.leader_epoch.get(&key).copied(),
                metadata: metadata.remove(&key).unwrap_or_default().into(),
                commit_ms: Some(self.commit_ts.get(&key).copied().unwrap_or(now_ms)),
                expire_ms: self.expire_ts.get(&key).copied(),
                seq: self.offset_seq.get(&key).copied(),
            };
            let partitions = parts.committed.entry(names.get(topic)).or_default();
            partitions.insert(partition, committed);
        }
        for entry in self.staged {
            let id = ProducerId(entry.producer_id);
            parts.staged.insert(id, staged_txn(entry, &mut names));
        }
        for (id, decision) in decisions {
            parts
                .applied
                .extend(producer_id(&id).map(|id| (id, decision)));
        }
        let ids = self.topic_ids.into_iter();
        parts.topic_ids = ids.map(|(topic, id)| (names.get(&topic), id)).collect();
        let mut preserved = PreservedFields {
            fence: self.fence,
            extra: self.extra,
        };
        let mut table = OffsetTable::from(parts);
        preserved.extra.remove(TOMBSTONES_FIELD);
        table.set_tombstones(tombstones.unwrap_or_default());
        let stored = preserved.extra.remove(generation::FIELD);
        table.generation = stored
            .as_ref()
            .and_then(generation::from_value)
            .map(Arc::new);
        // A release that does not know these fields preserves them even in a tombstone, or after
        // it has given the ID to another kind of group. They are then stale.
        let [consumer, streams] = [false, true].map(|it| preserved.extra.remove(roster::field(it)));
        let is_streams = table.protocol_type().is_some_and(|it| **it == *STREAMS);
        let stored = if is_streams { streams } else { consumer };
        let stored = stored.filter(|_| !self.deleted);
        table.roster = stored.as_ref().and_then(roster::from_value).map(Arc::new);
        // Such a release may also have given a share group's ID to another kind of group.
        preserved.extra.remove(SHARE_FIELD);
        if let Some(group) = share_group.filter(|_| !self.deleted && table.is_group_absent()) {
            table.set_share(group.into());
        }
        (table, preserved)
    }
}

/// Interns topic names, so that each is allocated once.
#[derive(Debug, Default)]
struct NameInterner(BTreeSet<Arc<str>>);

impl NameInterner {
    fn get(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.0.get(name) {
            return known.clone();
        }
        let name: Arc<str> = name.into();
        self.0.insert(name.clone());
        name
    }
}

fn staged_entry(id: ProducerId, txn: &StagedTxn) -> StagedEntry {
    let offsets = flat(&txn.offsets).map(|(topic, partition, staged)| {
        let entry = StagedOffsetEntry {
            offset: staged.offset,
            metadata: staged.metadata.to_string(),
            leader_epoch: staged.leader_epoch,
            seq: staged.seq,
        };
        (key(topic, partition), entry)
    });
    StagedEntry {
        producer_id: id.0,
        producer_epoch: txn.producer_epoch.0,
        transactional_id: txn.transactional_id.clone(),
        txn_seq: txn.txn_seq,
        offsets: offsets.collect(),
    }
}

fn staged_txn(entry: StagedEntry, names: &mut NameInterner) -> StagedTxn {
    let mut offsets: BTreeMap<Arc<str>, BTreeMap<i32, StagedOffset>> = BTreeMap::new();
    for (key, staged) in entry.offsets {
        let Some((topic, partition)) = split(&key) else {
            continue;
        };
        let offset = StagedOffset {
            offset: staged.offset,
            leader_epoch: staged.leader_epoch,
            metadata: staged.metadata.into(),
            seq: staged.seq,
        };
        let partitions = offsets.entry(names.get(topic)).or_default();
        partitions.insert(partition, offset);
    }
    StagedTxn {
        producer_epoch: ProducerEpoch(entry.producer_epoch),
        transactional_id: entry.transactional_id,
        txn_seq: entry.txn_seq,
        offsets,
    }
}

fn flat<T>(topics: &BTreeMap<Arc<str>, BTreeMap<i32, T>>) -> impl Iterator<Item = (&str, i32, &T)> {
    topics.iter().flat_map(|(topic, partitions)| {
        partitions
            .iter()
            .map(move |(partition, value)| (&**topic, *partition, value))
    })
}

fn insert<T>(map: &mut ByKey<T>, key: &str, value: Option<T>) {
    if let Some(value) = value {
        map.insert(key.to_owned(), value);
    }
}

fn key(topic: &str, partition: i32) -> String {
    format!("{topic}/{partition}")
}

/// Topic and partition of a key; `None` unless it is written as [`key`] writes it.
fn split(text: &str) -> Option<(&str, i32)> {
    let (topic, number) = text.rsplit_once('/')?;
    let partition: i32 = number.parse().ok()?;
    let canonical = partition >= 0 && partition.to_string() == number && !topic.is_empty();
    canonical.then_some((topic, partition))
}

fn producer_id(text: &str) -> Option<ProducerId> {
    let id: i64 = text.parse().ok()?;
    (id >= 0 && id.to_string() == text).then_some(ProducerId(id))
}

#[cfg(test)]
#[path = "group_offsets_tests.rs"]
mod tests;
