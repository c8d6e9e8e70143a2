//! The state of the coordinators. Each partition of their two topics, a *slot*, is replayed when it
//! is first used. One that is missing or damaged is unavailable, and never empty.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Buf as _;
use coordinator::machine::txn::TxnEntry;
use gateway_client::internal_topics::{offset_commit, offset_key, string};
use gateway_client::topics::PartitionId;
use gateway_inspector::internal_topics::{txn_key, versioned_txn_value};
use store_adapter::batch::BatchHeader;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::ProducerId;
use store_adapter::records::Record;

use super::replay::{ReplayError, each_record};
use super::topics::Topic;

const CLASSIC_GROUP_KEY: i16 = 2;
const CONSUMER_GROUP_KEY: i16 = 3;
const SHARE_GROUP_KEY: i16 = 11;
const STREAMS_GROUP_KEY: i16 = 17;
pub(super) const SHARE: &str = "share";

pub(super) trait Slot: Default {
    fn apply(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), ReplayError>;
}

#[derive(Debug)]
pub(super) struct Slots<T>(Vec<OnceLock<Option<T>>>);

impl<T: Slot> Slots<T> {
    pub(super) fn new(topic: Option<&Topic>) -> Self {
        let partitions = topic.iter().flat_map(|it| &it.partitions);
        Self(partitions.map(|_| OnceLock::new()).collect())
    }

    /// `None` if it is unavailable. It blocks.
    pub(super) fn get(&self, topic: &Topic, index: usize) -> Option<&T> {
        let load = || {
            let log = topic.partitions[index].log()?;
            let mut slot = T::default();
            let replayed = log.replay(log.start, |header, batch| slot.apply(header, batch));
            if let Err(error) = &replayed {
                tracing::error!("the state in {} is unavailable: {error}", log.dir.display());
            }
            replayed.ok().map(|()| slot)
        };
        self.0.get(index)?.get_or_init(load).as_ref()
    }
}

/// A transactional ID.
#[derive(Debug, Clone)]
pub(super) struct Txn {
    pub(super) entry: TxnEntry,
    /// Its client's transaction version.
    pub(super) version: i16,
    /// The decision of its previous transaction, unless that was compacted.
    pub(super) previous: Option<TxnEntry>,
}

#[derive(Debug, Default)]
pub(super) struct TxnSlot(pub(super) BTreeMap<String, Txn>);

impl Slot for TxnSlot {
    fn apply(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), ReplayError> {
        each_record(header, batch, |_, record| {
            let Some(id) = record.key.and_then(txn_key) else {
                return Some(());
            };
            let before = self.0.remove(id);
            if let Some(value) = record.value {
                let (entry, version) = versioned_txn_value(value)?;
                let has_ended =
                    |it: &Txn| it.entry.state.prepared().is_some() && it.entry.state != entry.state;
                let previous = before.and_then(|it| {
                    if has_ended(&it) {
                        Some(it.entry)
                    } else {
                        it.previous
                    }
                });
                self.0.insert(
                    id.to_owned(),
                    Txn {
                        entry,
                        version,
                        previous,
                    },
                );
            }
            Some(())
        })
    }
}

#[derive(Debug, Clone)]
pub(super) struct Commit {
    /// The offset of its own record. The later of two commits counts.
    pub(super) at: i64,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) metadata: String,
}

pub(super) type Commits = BTreeMap<PartitionId, Commit>;

pub(super) fn merge(committed: &mut Commits, staged: Commits) {
    for (partition, commit) in staged {
        if committed.get(&partition).is_none_or(|it| it.at < commit.at) {
            committed.insert(partition, commit);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupSlot {
    /// By group.
    pub(super) committed: BTreeMap<String, Commits>,
    pub(super) staged: BTreeMap<ProducerId, BTreeMap<String, Commits>>,
    /// The protocol type, by group and type of key. A conversion may leave two for a moment.
    protocols: BTreeMap<(String, i16), String>,
}

impl GroupSlot {
    /// Each group with its protocol type.
    pub(super) fn groups(&self) -> BTreeMap<&str, &str> {
        let with_offsets = self.staged.values().chain([&self.committed]).flatten();
        let with_offsets = with_offsets
            .filter(|it| !it.1.is_empty())
            .map(|it| (&**it.0, ""));
        let described = self.protocols.iter().map(|it| (&*it.0.0, &**it.1));
        with_offsets.chain(described).collect()
    }

    /// That of one of its [groups](Self::groups).
    pub(super) fn protocol(&self, group: &str) -> Option<&str> {
        let keys = (group.to_owned(), i16::MIN)..=(group.to_owned(), i16::MAX);
        let mut all = self.staged.values().chain([&self.committed]);
        let has_offsets = all.any(|it| it.get(group).is_some_and(|it| !it.is_empty()));
        let described = self.protocols.range(keys).next_back();
        described.map(|it| &**it.1).or(has_offsets.then_some(""))
    }

    fn apply_record(&mut self, header: &BatchHeader, at: i64, record: &Record<'_>) -> Option<()> {
        let mut key = record.key?;
        match (offset_key(key), record.value) {
            (Some(_), Some(value)) => {
                let it = offset_commit(key, value)?;
                let groups = if header.is_transactional() {
                    self.staged.entry(header.producer_id).or_default()
                } else {
                    &mut self.committed
                };
                let commit = Commit {
                    at,
                    offset: it.offset,
                    leader_epoch: it.leader_epoch,
                    metadata: it.metadata.to_owned(),
                };
                let commits = groups.entry(it.group.to_owned()).or_default();
                commits.insert(PartitionId::new(it.topic, it.partition), commit);
            }
            (Some((group, topic, index)), None) => {
                let all = self.staged.values_mut().chain([&mut self.committed]);
                for commits in all.filter_map(|it| it.get_mut(group)) {
                    commits.remove(&PartitionId::new(topic, index));
                }
            }
            (None, value) => {
                let kind = key.try_get_i16().ok()?;
                let protocol = match (kind, value) {
                    (CLASSIC_GROUP_KEY, Some(mut value)) => {
                        let is_flexible = value.try_get_i16().ok()? >= 4;
                        string(&mut value, is_flexible)?
                    }
                    (CLASSIC_GROUP_KEY | CONSUMER_GROUP_KEY | STREAMS_GROUP_KEY, _) => "consumer",
                    (SHARE_GROUP_KEY, _) => SHARE,
                    _ => return Some(()),
                };
                let key = (string(&mut key, false)?.to_owned(), kind);
                self.protocols.remove(&key);
                self.protocols
                    .extend(value.map(|_| (key, protocol.to_owned())));
            }
        }
        Some(())
    }
}

impl Slot for GroupSlot {
    fn apply(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), ReplayError> {
        if let Some(marker) = EndTxnMarker::read(batch) {
            let staged = self.staged.remove(&header.producer_id);
            for (group, commits) in staged.filter(|_| marker.commit).into_iter().flatten() {
                merge(self.committed.entry(group).or_default(), commits);
            }
        }
        each_record(header, batch, |at, it| self.apply_record(header, at, it))
    }
}
