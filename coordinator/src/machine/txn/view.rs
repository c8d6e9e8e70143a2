//! The view of a transactional ID that is reported to operators and admin tools.

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::{Groups, PendingDecision, TopicPartitions, TxnEntry, TxnState};

/// A summary for listings. It omits partitions and groups, so it needs no allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outline {
    /// The transaction's producer ID.
    pub pid: ProducerId,
    /// The producer epoch; in Prepare*, the epoch of the markers.
    pub epoch: ProducerEpoch,
    /// The reported state.
    pub state: TxnState,
    /// When the transaction began, ms since the Unix epoch.
    pub start_ms: Option<i64>,
}

/// Summarizes an entry by the same rules as [`view_of`].
pub fn outline(entry: &TxnEntry) -> Outline {
    let (pid, epoch, state) = match pending_decision(entry) {
        // No new transaction begins while markers are pending (`INV-T2`), so this is the latest.
        Some(pending) => (
            pending.producer_id,
            pending.marker_epoch,
            TxnState::prepare(pending.commit),
        ),
        None => (entry.pid, entry.epoch, entry.state),
    };
    Outline {
        pid,
        epoch,
        state,
        start_ms: entry.start_ms,
    }
}

/// The work that other brokers have yet to confirm (`owed`). The simulation can plant a bug that
/// hides it.
fn pending_decision(entry: &TxnEntry) -> Option<&PendingDecision> {
    let pending = entry.owed.first();
    pending.filter(|_| !planted(Fault::OwedNotShown))
}

/// The full description of a transactional ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnView {
    /// The transaction's producer ID.
    pub pid: ProducerId,
    /// The producer epoch; in Prepare*, the epoch of the markers.
    pub epoch: ProducerEpoch,
    /// The reported state.
    pub state: TxnState,
    /// When the transaction began, ms since the Unix epoch.
    pub start_ms: Option<i64>,
    /// The transaction timeout, in ms.
    pub timeout_ms: i32,
    /// Partitions in the open transaction, or with a pending marker.
    pub partitions: TopicPartitions,
    /// Groups in the open transaction, or that have yet to commit or drop its offsets.
    pub groups: Groups,
}

/// Describes an entry. Until other brokers confirm that they have applied the outcome, consumers
/// may still be blocked. The transaction is therefore reported as Prepare*, with the pending
/// partitions and groups, even though its stored state is Complete*.
pub fn view_of(entry: &TxnEntry) -> TxnView {
    let Outline {
        pid,
        epoch,
        state,
        start_ms,
    } = outline(entry);
    let (partitions, groups) = match pending_decision(entry) {
        Some(pending) => remaining(pending),
        None => (entry.partitions.clone(), entry.groups.clone()),
    };
    TxnView {
        pid,
        epoch,
        state,
        start_ms,
        timeout_ms: entry.timeout_ms,
        partitions,
        groups,
    }
}

/// The partitions where a transaction of `pid` is decided but its marker may still be pending.
pub fn awaiting_marker(entry: &TxnEntry, pid: ProducerId) -> TopicPartitions {
    let mut partitions = TopicPartitions::new();
    if entry.pid == pid && entry.state.prepared().is_some() {
        partitions.clone_from(&entry.partitions);
    }
    for pending in entry
        .owed
        .iter()
        .filter(|pending| pending.producer_id == pid)
    {
        merge(&mut partitions, remaining(pending).0);
    }
    partitions
}

/// The producer IDs for which this entry may have pending markers.
pub fn producers(entry: &TxnEntry) -> impl Iterator<Item = ProducerId> {
    let pending = entry.owed.iter().map(|pending| pending.producer_id);
    pending.chain([entry.pid])
}

/// Adds `more` to `partitions`.
pub fn merge(partitions: &mut TopicPartitions, more: TopicPartitions) {
    for (topic, numbers) in more {
        partitions.entry(topic).or_default().extend(numbers);
    }
}

fn remaining(pending: &PendingDecision) -> (TopicPartitions, Groups) {
    let (mut partitions, mut groups) = (TopicPartitions::new(), Groups::new());
    for work in pending.entries.values() {
        merge(&mut partitions, work.partitions.clone());
        groups.extend(work.groups.iter().cloned());
    }
    (partitions, groups)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use store_adapter::ids::BrokerId;

    use super::super::PendingWork;
    use super::*;

    fn of(topic: &str, numbers: &[i32]) -> TopicPartitions {
        let numbers: BTreeSet<i32> = numbers.iter().copied().collect();
        BTreeMap::from([(Arc::from(topic), numbers)])
    }

    fn entry(state: TxnState) -> TxnEntry {
        TxnEntry {
            epoch: ProducerEpoch(4),
            state,
            start_ms: Some(10),
            partitions: of("t", &[0, 1]),
            groups: Groups::from([Arc::from("g")]),
            ..TxnEntry::new(ProducerId(7), 60_000, 0)
        }
    }

    fn pending_commit() -> PendingDecision {
        let work = |topic: &str, numbers: &[i32]| PendingWork {
            partitions: of(topic, numbers),
            groups: Groups::from([Arc::from(topic)]),
            ..PendingWork::default()
        };
        PendingDecision {
            txn_seq: 3,
            producer_id: ProducerId(6),
            record_epoch: ProducerEpoch(8),
            marker_epoch: ProducerEpoch(9),
            commit: true,
            entries: BTreeMap::from([
                (BrokerId(1), work("u", &[2])),
                (BrokerId(2), work("u", &[5])),
            ]),
        }
    }

    #[test]
    fn open_transaction_is_reported_unchanged() {
        let view = view_of(&entry(TxnState::Ongoing));
        assert_eq!(view.state, TxnState::Ongoing);
        assert_eq!(view.partitions, of("t", &[0, 1]));
        assert_eq!((view.pid, view.epoch), (ProducerId(7), ProducerEpoch(4)));
    }

    #[test]
    fn unconfirmed_transaction_is_reported_as_prepared() {
        let mut complete = entry(TxnState::CompleteCommit);
        complete.partitions.clear();
        complete.groups.clear();
        complete.owed = vec![pending_commit()];
        let view = view_of(&complete);
        assert_eq!(view.state, TxnState::PrepareCommit);
        assert_eq!((view.pid, view.epoch), (ProducerId(6), ProducerEpoch(9)));
        assert_eq!(view.partitions, of("u", &[2, 5]));
        assert_eq!(view.groups, Groups::from([Arc::from("u")]));
    }

    #[test]
    fn markers_are_pending_until_confirmed() {
        let none = TopicPartitions::new();
        let (pid, other) = (ProducerId(7), ProducerId(8));
        assert_eq!(awaiting_marker(&entry(TxnState::Ongoing), pid), none);
        let prepared = entry(TxnState::PrepareAbort);
        assert_eq!(awaiting_marker(&prepared, pid), of("t", &[0, 1]));
        assert_eq!(awaiting_marker(&prepared, other), none);
        let mut complete = entry(TxnState::CompleteCommit);
        assert_eq!(awaiting_marker(&complete, pid), none);
        complete.owed = vec![pending_commit()];
        assert_eq!(awaiting_marker(&complete, ProducerId(6)), of("u", &[2, 5]));
        assert_eq!(awaiting_marker(&complete, pid), none);
    }
}
