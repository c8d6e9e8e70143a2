//! What a store holds, and how that differs from the volume. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LogId, ProducerEpoch, ProducerId, ShardId};
use uuid::Uuid;

use crate::machine::producer::id_block::{BROKER_ID_MAX, LOCAL_MAX};
use crate::machine::txn::TxnState;
use crate::service::cluster::error::TopicError;
use crate::service::cluster::topic_limits;
use crate::service::metadata::topic_name::NameError;
use crate::service::metadata::view::{Topic, TopicIndex};
use crate::volume::format::{Location, Locations, TxnEntryFile};

/// The logs in which each producer has an open transaction.
pub(super) type OpenTxns = BTreeMap<ProducerId, BTreeMap<LogId, OpenTxn>>;

#[derive(Debug, Clone, Copy)]
pub(super) struct OpenTxn {
    pub(super) record_epoch: ProducerEpoch,
    /// The transaction number of the producer's last marker in the log, or 0.
    pub(super) last_marker_seq: u64,
}

impl OpenTxn {
    /// Whether a marker in another log belongs to this transaction. From transaction version 2, a
    /// marker has the epoch after that of its records.
    pub(super) fn is_ended_by(self, marker_seq: u64, marker_epoch: ProducerEpoch) -> bool {
        self.record_epoch.0 == marker_epoch.0 - 1 && self.last_marker_seq < marker_seq
    }
}

#[derive(Debug)]
pub(super) struct StoredLog {
    name: String,
    shard: ShardId,
    pub(super) epoch: u32,
    end_offset: i64,
    generation: u16,
}

/// The facts about a store that [`recover`](super::recover) needs.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct StoreContents {
    pub(super) logs: BTreeMap<LogId, StoredLog>,
    /// The highest generation of each partition, including unfinished copies.
    attempts: BTreeMap<LogId, u16>,
    pub(super) shard_epochs: BTreeMap<ShardId, u32>,
    /// For each broker, the highest position in its producer ID range that the store contains.
    pub(super) max_producer_ids: BTreeMap<BrokerId, i64>,
    /// By transactional producer ID: the highest producer epoch, and the highest transaction number
    /// (`txn_seq`, which counts the transactions of a transactional ID).
    sessions: BTreeMap<i64, (i16, u64)>,
    /// Producers whose last batch in some log has no marker.
    open_producers: BTreeSet<i64>,
    pub(super) open_txns: OpenTxns,
    /// The transaction number and the epoch of each producer's latest commit marker.
    pub(super) commits: BTreeMap<ProducerId, (u64, ProducerEpoch)>,
    /// The partitions whose snapshots may disagree with a repair of their logs.
    pub(super) outdated: BTreeSet<LogId>,
    /// Whether the volume was rolled back. The recovery then also fences every producer, and aborts
    /// the open transactions.
    pub is_rollback: bool,
}

impl StoreContents {
    /// Adds a shard (a set of logs with one owner), and an epoch high enough to take it over.
    pub fn add_shard(&mut self, shard: ShardId, epoch: u32) {
        self.shard_epochs.insert(shard, epoch);
    }

    /// Adds a log with its topic's name, its leader epoch and its end offset.
    pub fn add_log(&mut self, (id, shard): (LogId, ShardId), name: &str, epoch: u32, end: i64) {
        let name = name.to_owned();
        let log = StoredLog {
            name,
            shard,
            epoch,
            end_offset: end,
            generation: id.generation(),
        };
        self.logs.insert(id.logical(), log);
    }

    /// Internal: after all calls of `add_log`, adds any log of the store, current or not.
    #[doc(hidden)]
    pub fn add_generation(&mut self, id: LogId, epoch: u32) {
        let attempts = self.attempts.entry(id.logical()).or_default();
        *attempts = id.generation().max(*attempts);
        if let Some(log) = self.logs.get_mut(&id.logical()) {
            log.epoch = log.epoch.max(epoch);
        }
    }

    /// The shards and locations of a topic's partitions in the store. No move remains.
    pub(super) fn locate(&self, topic: &Topic, known: &TopicIndex) -> (Vec<ShardId>, Locations) {
        let (mut shards, mut locations) = (topic.shards.clone(), Locations::new());
        for (partition, shard) in (0..).zip(&mut shards) {
            let id = LogId {
                topic: topic.id,
                partition,
            };
            let (mut location, log) = (known.location(id).clone(), self.logs.get(&id));
            *shard = log.map_or(*shard, |it| it.shard);
            location.generation = log.map_or(0, |it| it.generation);
            location.attempts = location.attempts.max(*self.attempts.get(&id).unwrap_or(&0));
            location.moving = None;
            locations.extend((location != *Location::ORIGINAL).then_some((partition, location)));
        }
        (shards, locations)
    }

    pub(super) fn has_moves(&self) -> bool {
        self.attempts.values().any(|it| *it > 0)
    }

    /// Adds the producer of a batch. A transactional batch has `txn_seq`: its marker's, or 0.
    pub fn add_batch(&mut self, id: ProducerId, epoch: ProducerEpoch, txn_seq: Option<u64>) {
        // Broker n issues the IDs from (n + 1) * LOCAL_MAX upward.
        if let Ok(broker @ 0..=BROKER_ID_MAX) = i32::try_from(id.0 / LOCAL_MAX - 1) {
            let highest = self.max_producer_ids.entry(BrokerId(broker)).or_default();
            *highest = (id.0 % LOCAL_MAX).max(*highest);
        }
        if let Some(txn_seq) = txn_seq {
            let seen = self.sessions.entry(id.0).or_default();
            *seen = (seen.0.max(epoch.0), seen.1.max(txn_seq));
        }
    }

    /// Adds a transaction to end after a rollback, unless its coordinator will end it.
    /// `last_marker` is the `txn_seq` of the producer's last marker in that log, or 0.
    pub fn add_unmarked(
        &mut self,
        id: ProducerId,
        epoch: ProducerEpoch,
        log: LogId,
        last_marker: u64,
    ) {
        self.open_txns.entry(id).or_default().insert(
            log,
            OpenTxn {
                record_epoch: epoch,
                last_marker_seq: last_marker,
            },
        );
    }

    /// Adds a commit marker.
    pub fn add_commit(&mut self, id: ProducerId, epoch: ProducerEpoch, txn_seq: u64) {
        let latest = self.commits.entry(id).or_insert((txn_seq, epoch));
        *latest = (txn_seq, epoch).max(*latest);
    }

    /// Adds a producer whose transaction has no marker in some log, and may have lost it.
    pub fn add_open_transaction(&mut self, id: ProducerId) {
        self.open_producers.insert(id.0);
    }

    /// Internal: makes the recovery empty a partition's snapshots.
    #[doc(hidden)]
    pub fn discard_snapshots(&mut self, log: LogId) {
        self.outdated.insert(log.logical());
    }

    /// Why a transactional id must get a new producer id, if it must.
    pub(super) fn conflict(&self, entry: &TxnEntryFile) -> Option<&'static str> {
        let (epoch, txn_seq) = *self.sessions.get(&entry.pid)?;
        if epoch > entry.epoch || txn_seq > entry.txn_seq {
            return Some("the store has newer transactions for it");
        }
        // Any other marker of this producer would end the open transaction with a wrong outcome.
        let is_decided = matches!(
            entry.state,
            TxnState::PrepareCommit | TxnState::PrepareAbort
        );
        // `owed` holds the markers that other brokers have not confirmed yet.
        let will_write_marker =
            (is_decided || !entry.owed.is_empty()) && entry.txn_seq <= txn_seq + 1;
        (self.open_producers.contains(&entry.pid) && !will_write_marker)
            .then_some("it has an open transaction")
    }

    /// A log that the store lacks starts again at 0.
    pub(super) fn end_offset(&self, topic: Uuid, partition: u32) -> i64 {
        let log = self.logs.get(&LogId { topic, partition });
        log.map_or(0, |log| log.end_offset)
    }

    /// The topics that `known` lacks, or has with fewer partitions.
    pub(super) fn missing_topics(&self, known: &TopicIndex) -> Vec<Topic> {
        let (mut all, mut missing) = (known.clone(), BTreeMap::new());
        // In reverse, so that each topic's highest partition comes first.
        for (id, log) in self.logs.iter().rev() {
            let old = all.by_id(id.topic).map(|it| (**it).clone());
            if all.is_deleted(id.topic) || old.iter().any(|it| it.partitions() > id.partition) {
                continue;
            }
            let mut topic = old.unwrap_or_else(|| recovered_topic(&all, id.topic, &log.name));
            for partition in topic.partitions()..=id.partition {
                let log = self.logs.get(&LogId { partition, ..*id });
                topic.shards.push(log.map_or(ShardId(0), |it| it.shard));
            }
            all.insert(Arc::new(topic.clone()));
            missing.insert(topic.name.clone(), topic);
        }
        missing.into_values().collect()
    }
}

/// A recovered topic, still without partitions. Its configs are unknown, so retention is off.
fn recovered_topic(topics: &TopicIndex, id: Uuid, name: &str) -> Topic {
    // If the name is taken, append the ID, and truncate to stay within Kafka's 249 characters.
    let name = match topic_limits::check_new(topics, name, 1) {
        // An earlier release may have created the topic before its name was reserved.
        Ok(()) | Err(TopicError::InvalidName(NameError::Reserved(_))) => name.to_owned(),
        Err(_) => format!("{name:.200}-{}", id.simple()),
    };
    let configs = [
        ("cleanup.policy", "delete"),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ];
    let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned()));
    Topic {
        id,
        name: name.into(),
        shards: Vec::new(),
        configs: configs.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_topic_keeps_a_reserved_name() {
        let topic = recovered_topic(&TopicIndex::default(), Uuid::nil(), "__cluster_metadata");
        assert_eq!(&*topic.name, "__cluster_metadata");
    }
}
