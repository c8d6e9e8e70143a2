//! How a transaction that is open in a partition would have ended, had Kafka started again.
//!
//! The partition and the coordinator's log may be copies of different moments. Under transaction
//! version 1, successive transactions share an epoch, so only the times of markers can show that.

use std::collections::BTreeMap;

use coordinator::machine::txn::{TxnEntry, TxnState};
use gateway_client::topics::PartitionId;
use gateway_client::transactions::TXN_TOPIC;
use gateway_formats::import::Outcome;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::Opened;
use super::slots::Txn;

/// The timeout of a transaction that an external coordinator decides (KIP-939).
const TWO_PHASE_TIMEOUT_MS: i32 = i32::MAX;

/// What the coordinator and all partitions know of a producer with an unfinished transaction.
#[derive(Debug)]
pub(super) struct Known {
    txn: Txn,
    /// The time of its last marker in any partition.
    last_marker_ms: Option<i64>,
}

/// `epoch` and `marker_ms` are the producer's epoch and last marker in the partition.
fn decide(
    partition: &PartitionId,
    epoch: ProducerEpoch,
    marker_ms: Option<i64>,
    known: &Known,
) -> Outcome {
    let Txn {
        entry,
        version,
        previous,
    } = &known.txn;
    let includes = |it: &TxnEntry| {
        let indexes = it.partitions.get(&*partition.topic);
        indexes.is_some_and(|it| it.contains(&partition.partition))
    };
    let is_older = (previous.as_ref())
        .is_some_and(|it| it.epoch == epoch && includes(it) && marker_ms < it.start_ms);
    let is_newer = marker_ms > Some(entry.last_update_ms);
    let raises_epoch = *version >= 2;
    if !includes(entry) || (!raises_epoch && (is_older || is_newer)) {
        return Outcome::Unknown;
    }
    let raised_by = i32::from(entry.epoch.0) - i32::from(epoch.0);
    match entry.state {
        TxnState::PrepareCommit if raised_by == i32::from(raises_epoch) => Outcome::Commit,
        // Fencing raises the epoch in every version.
        TxnState::PrepareAbort if (i32::from(raises_epoch)..=1).contains(&raised_by) => {
            Outcome::Abort
        }
        TxnState::Ongoing
            if raised_by == 0
                && known.last_marker_ms <= entry.start_ms
                && entry.timeout_ms != TWO_PHASE_TIMEOUT_MS =>
        {
            Outcome::Abort
        }
        _ => Outcome::Unknown,
    }
}

impl Opened {
    /// It blocks, at first until every partition is scanned.
    pub(super) fn outcome(&self, partition: &PartitionId, producer: ProducerId) -> Outcome {
        let find = || {
            let found = self.partition(&partition.topic, partition.partition);
            let log = found.filter(|it| !it.is_stale)?.log()?;
            let epoch = log.producers.producer(producer)?.epoch;
            let marker_ms = log.last_markers.get(&producer).copied();
            Some(decide(
                partition,
                epoch,
                marker_ms,
                self.unfinished().get(&producer)?,
            ))
        };
        find().unwrap_or(Outcome::Unknown)
    }

    fn unfinished(&self) -> &BTreeMap<ProducerId, Known> {
        self.unfinished.get_or_init(|| {
            // Each log would end at another moment.
            if self.partitions().any(|it| it.1.rules.stop_at.is_some()) {
                return BTreeMap::new();
            }
            let partitions = self
                .topics
                .get(TXN_TOPIC)
                .into_iter()
                .flat_map(|it| &it.partitions);
            let slots = self.txn_slots().zip(partitions).filter(|it| !it.1.is_stale);
            let txns = slots.filter_map(|it| it.0).flat_map(|it| it.0.values());
            let txns = txns.filter(|it| !it.entry.partitions.is_empty());
            let known = |it: &Txn| Known {
                txn: it.clone(),
                last_marker_ms: None,
            };
            let mut all: BTreeMap<_, _> = txns.map(|it| (it.entry.pid, known(it))).collect();
            let logs = self.partitions().filter_map(|it| it.1.log());
            for (producer, time) in logs.flat_map(|it| &it.last_markers) {
                if let Some(known) = all.get_mut(producer) {
                    known.last_marker_ms = known.last_marker_ms.max(Some(*time));
                }
            }
            all
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It began at 100 in partition 0, and was updated at 110. The previous one began at 50.
    fn known(state: TxnState, version: i16, last_marker_ms: i64) -> Known {
        let mut entry = TxnEntry::new(ProducerId(1), 0, 110);
        entry.state = state;
        entry.epoch = ProducerEpoch(5);
        entry.partitions.insert("t".into(), [0].into());
        let mut previous = entry.clone();
        previous.start_ms = Some(50);
        entry.start_ms = Some(100);
        let previous = Some(previous);
        Known {
            txn: Txn {
                entry,
                version,
                previous,
            },
            last_marker_ms: Some(last_marker_ms),
        }
    }

    #[test]
    fn only_the_coordinators_own_transaction_has_an_outcome() {
        use Outcome::{Abort, Commit, Unknown};
        use TxnState::{CompleteCommit, Ongoing, PrepareAbort, PrepareCommit};
        let cases = [
            (known(PrepareCommit, 0, 120), 0, 5, 60, Commit),
            (known(PrepareCommit, 0, 120), 0, 5, 40, Unknown),
            (known(PrepareCommit, 0, 120), 0, 5, 120, Unknown),
            (known(PrepareCommit, 0, 120), 0, 4, 60, Unknown),
            (known(PrepareCommit, 0, 120), 1, 5, 60, Unknown),
            (known(PrepareCommit, 2, 120), 0, 4, 60, Commit),
            (known(PrepareCommit, 2, 120), 0, 5, 60, Unknown),
            (known(PrepareAbort, 0, 120), 0, 4, 60, Abort),
            (known(PrepareAbort, 2, 120), 0, 5, 60, Unknown),
            (known(Ongoing, 0, 100), 0, 5, 60, Abort),
            (known(Ongoing, 0, 100), 0, 5, 40, Unknown),
            (known(Ongoing, 0, 101), 0, 5, 60, Unknown),
            (known(Ongoing, 2, 100), 0, 4, 60, Unknown),
            (known(CompleteCommit, 0, 100), 0, 5, 60, Unknown),
        ];
        for (number, (known, index, epoch, marker_ms, expected)) in cases.iter().enumerate() {
            let partition = PartitionId::new("t", *index);
            let found = decide(&partition, ProducerEpoch(*epoch), Some(*marker_ms), known);
            assert_eq!(found, *expected, "case {number}");
        }
    }
}
