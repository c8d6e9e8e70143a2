//! Routes a decided transaction's work to the brokers that must do it: a marker for each partition,
//! and an *offset decision* (commit or drop its pending offsets) for each group. Another broker
//! receives its work as a file in its *marker queue* directory, and confirms by renaming that to a
//! *done file*. Until then the work stays pending in `TxnEntry::owed`.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use uuid::Uuid;

use super::{
    Change, Fence, Groups, PendingDecision, PendingWork, TopicIds, TopicPartitions, TxnEntry,
};
use crate::machine::group::offsets::{TxnEnd, TxnNumber};

/// The markers and offset decisions that a decided transaction must write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dispatch {
    /// The transaction's producer ID.
    pub pid: ProducerId,
    /// The epoch of its markers.
    pub marker_epoch: ProducerEpoch,
    /// The epoch of its records.
    pub record_epoch: ProducerEpoch,
    /// `true` for a commit, `false` for an abort.
    pub commit: bool,
    /// The transaction's number within its transactional ID.
    pub txn_seq: u64,
    /// Partitions that need a marker.
    pub partitions: TopicPartitions,
    /// The IDs of their topics.
    pub topic_ids: TopicIds,
    /// Groups whose staged offsets must be committed or dropped.
    pub groups: Groups,
}

/// The broker that leads a partition or coordinates a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// This broker.
    Here,
    /// Another broker.
    Broker(BrokerId),
    /// A tombstone proves that the topic was deleted.
    Deleted,
    /// No owner was found. This does not prove that the topic was deleted.
    Unknown,
}

/// A [`Dispatch`] split by the broker that writes each part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// This broker's share. It is attempted first, but a failure does not hold up the others.
    pub local: PendingWork,
    /// Other brokers' shares, sent through their marker queues.
    pub remote: BTreeMap<BrokerId, PendingWork>,
    /// Partitions of deleted topics, which need no marker.
    pub void: TopicPartitions,
    /// Partitions and groups with no known owner yet. They keep the transaction in Prepare*.
    pub homeless: PendingWork,
}

/// Identifies a marker queue entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueEntryName {
    /// The broker whose queue holds the entry.
    pub broker: BrokerId,
    /// The transaction's producer ID.
    pub pid: ProducerId,
    /// The epoch of the transaction's records.
    pub record_epoch: ProducerEpoch,
}

impl PendingWork {
    /// Whether there are no partitions and no groups.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.groups.is_empty()
    }

    /// The partitions and groups in both entries. Topics match only if their IDs match too.
    pub fn shared_with(&self, other: &Self) -> Self {
        let mut shared = Self {
            groups: self.groups.intersection(&other.groups).cloned().collect(),
            ..Self::default()
        };
        for (topic, partitions) in &self.partitions {
            let id = self.topic_ids.get(topic);
            let other_partitions = other.partitions.get(topic);
            let Some(other_partitions) =
                other_partitions.filter(|_| other.topic_ids.get(topic) == id)
            else {
                continue;
            };
            for partition in partitions.intersection(other_partitions) {
                shared.add(topic, id.copied(), *partition);
            }
        }
        shared
    }

    fn remove(&mut self, done: &Self) {
        let done = self.shared_with(done);
        self.groups.retain(|group| !done.groups.contains(group));
        for (topic, removed) in &done.partitions {
            let Some(partitions) = self.partitions.get_mut(topic) else {
                continue;
            };
            partitions.retain(|partition| !removed.contains(partition));
            if partitions.is_empty() {
                self.partitions.remove(topic);
                self.topic_ids.remove(topic);
            }
        }
    }

    fn add(&mut self, topic: &Arc<str>, id: Option<Uuid>, partition: i32) {
        let indexes = self.partitions.entry(topic.clone()).or_default();
        indexes.insert(partition);
        if let Some(id) = id {
            self.topic_ids.insert(topic.clone(), id);
        }
    }
}

/// Derives the markers and offset decisions of an entry in Prepare* from its state alone
/// (`INV-T1`); `None` in other states. An empty abort writes nothing but completes the same way.
pub fn dispatch_of(entry: &TxnEntry) -> Option<Dispatch> {
    let commit = entry.state.prepared()?;
    Some(Dispatch {
        pid: entry.pid,
        marker_epoch: entry.epoch,
        record_epoch: entry.record_epoch.unwrap_or(entry.epoch),
        commit,
        txn_seq: entry.txn_seq,
        partitions: entry.partitions.clone(),
        topic_ids: entry.topic_ids.clone(),
        groups: entry.groups.clone(),
    })
}

impl Dispatch {
    /// The decision to send to the transaction's groups.
    pub fn end(&self) -> TxnEnd {
        TxnEnd {
            producer_id: self.pid,
            number: TxnNumber {
                epoch: self.record_epoch,
                txn_seq: self.txn_seq,
            },
            commit: self.commit,
        }
    }

    /// The record of pending work to keep once `entries` are queued for other brokers.
    pub fn pending_decision(&self, entries: BTreeMap<BrokerId, PendingWork>) -> PendingDecision {
        PendingDecision {
            txn_seq: self.txn_seq,
            producer_id: self.pid,
            record_epoch: self.record_epoch,
            marker_epoch: self.marker_epoch,
            commit: self.commit,
            entries,
        }
    }

    /// The fence for the old epoch, if the markers bump it. The task that finishes the transaction
    /// publishes this fence again, so that every partition rejects that epoch.
    pub fn fence(&self) -> Option<Fence> {
        (self.marker_epoch > self.record_epoch).then_some(Fence {
            pid: self.pid,
            epoch: self.marker_epoch,
        })
    }
}

/// Splits the markers and offset decisions by the broker that must write them.
pub fn plan(
    dispatch: &Dispatch,
    partition_owner: impl Fn(&str, Option<Uuid>, i32) -> Destination,
    group_owner: impl Fn(&str) -> Destination,
) -> Plan {
    let mut plan = Plan::default();
    for (topic, partitions) in &dispatch.partitions {
        let id = dispatch.topic_ids.get(topic).copied();
        for partition in partitions {
            let entry = match partition_owner(topic, id, *partition) {
                Destination::Here => &mut plan.local,
                Destination::Broker(broker) => plan.remote.entry(broker).or_default(),
                // A tombstone proves deletion only for a known topic ID.
                Destination::Deleted if id.is_some() => {
                    plan.void
                        .entry(topic.clone())
                        .or_default()
                        .insert(*partition);
                    continue;
                }
                Destination::Deleted | Destination::Unknown => &mut plan.homeless,
            };
            entry.add(topic, id, *partition);
        }
    }
    for group in &dispatch.groups {
        let entry = match group_owner(group) {
            Destination::Here => &mut plan.local,
            Destination::Broker(broker) => plan.remote.entry(broker).or_default(),
            Destination::Deleted | Destination::Unknown => &mut plan.homeless,
        };
        entry.groups.insert(group.clone());
    }
    plan
}

/// Removes pending work that a broker has confirmed in a done file. The file's name and body must
/// both carry `txn_seq`. Only `confirmed`, the work listed in the body, is removed: anything routed
/// to the broker later stays pending. Returns `None` if none of it was pending at that broker.
pub fn confirm(
    entry: &TxnEntry,
    done: &QueueEntryName,
    txn_seq: u64,
    confirmed: &PendingWork,
) -> Option<Change> {
    let mut next = entry.clone();
    for pending in &mut next.owed {
        let is_same_txn = pending.txn_seq == txn_seq
            && pending.producer_id == done.pid
            && pending.record_epoch == done.record_epoch;
        if let Some(work) = pending
            .entries
            .get_mut(&done.broker)
            .filter(|_| is_same_txn)
        {
            work.remove(confirmed);
        }
    }
    next.drop_confirmed();
    (next != *entry).then(|| without_transition(next))
}

/// Drops the pending markers of topics that have a tombstone. Returns `None` if there are none.
pub fn forget_deleted(entry: &TxnEntry, is_deleted: impl Fn(Uuid) -> bool) -> Option<Change> {
    let mut next = entry.clone();
    for work in next
        .owed
        .iter_mut()
        .flat_map(|pending| pending.entries.values_mut())
    {
        let removed: Vec<_> = {
            let ids = work.topic_ids.iter();
            ids.filter(|(_, id)| is_deleted(**id))
                .map(|(topic, _)| topic.clone())
                .collect()
        };
        for topic in removed {
            work.partitions.remove(&topic);
            work.topic_ids.remove(&topic);
        }
    }
    next.drop_confirmed();
    (next != *entry).then(|| without_transition(next))
}

/// Reassigns pending work to the current partition leaders and group coordinators. Work with no
/// known owner stays where it is. Returns `None` if nothing moves.
///
/// Also returns the obsolete queue entries. The caller must write the new entries, from the work
/// that is pending at that time, before it deletes these.
pub fn reroute(
    entry: &TxnEntry,
    this_broker: BrokerId,
    partition_owner: impl Fn(&str, Option<Uuid>, i32) -> Destination,
    group_owner: impl Fn(&str) -> Destination,
) -> Option<(Change, Vec<QueueEntryName>)> {
    let mut next = entry.clone();
    let mut obsolete = Vec::new();
    for pending in &mut next.owed {
        let old_entries = std::mem::take(&mut pending.entries);
        for (broker, work) in &old_entries {
            let target = |found: Destination| match found {
                Destination::Broker(new) => new,
                Destination::Here => this_broker,
                Destination::Deleted | Destination::Unknown => *broker,
            };
            for (topic, partitions) in &work.partitions {
                let id = work.topic_ids.get(topic).copied();
                for partition in partitions {
                    let to = target(partition_owner(topic, id, *partition));
                    pending
                        .entries
                        .entry(to)
                        .or_default()
                        .add(topic, id, *partition);
                }
            }
            for group in &work.groups {
                let to = pending
                    .entries
                    .entry(target(group_owner(group)))
                    .or_default();
                to.groups.insert(group.clone());
            }
        }
        let removed = old_entries
            .keys()
            .filter(|broker| !pending.entries.contains_key(broker));
        obsolete.extend(removed.map(|broker| QueueEntryName {
            broker: *broker,
            pid: pending.producer_id,
            record_epoch: pending.record_epoch,
        }));
    }
    (next != *entry).then(|| (without_transition(next), obsolete))
}

impl TxnEntry {
    fn drop_confirmed(&mut self) {
        for pending in &mut self.owed {
            pending.entries.retain(|_, work| !work.is_empty());
        }
        self.owed.retain(|pending| !pending.entries.is_empty());
    }
}

/// A change without a state transition: it writes no history and does not delay expiration.
fn without_transition(next: TxnEntry) -> Change {
    Change {
        next: Some(next),
        fences: Vec::new(),
        transition: None,
    }
}
