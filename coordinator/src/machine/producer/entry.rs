//! The state of one producer on one partition, and the rules for validating and applying batches.

use store_adapter::ids::{ProducerEpoch, Sequence};

use super::window::{BatchMetadata, Window};
use super::{BatchMeta, MarkerInfo};

/// A producer's newest marker that carried a transaction number. Unlike Kafka, the coordinator
/// numbers each transactional ID's transactions, so that duplicate markers can be detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastMarker {
    /// The epoch that the marker carried.
    pub epoch: ProducerEpoch,
    /// Number of the transaction that it ended.
    pub txn_seq: u64,
    /// `true` for COMMIT, `false` for ABORT.
    pub commit: bool,
}

impl LastMarker {
    /// Whether this marker or an earlier one ended transaction `txn_seq`, whose marker has `epoch`.
    /// A producer's epochs and transaction numbers only grow. Numbers repeat only after the
    /// coordinator's state is restored from an older file, and then with higher epochs.
    pub(super) fn covers(&self, epoch: ProducerEpoch, txn_seq: u64) -> bool {
        self.txn_seq >= txn_seq && self.epoch >= epoch
    }
}

/// State of one producer on one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerEntry {
    /// Highest epoch seen.
    pub epoch: ProducerEpoch,
    /// The last batches of that epoch, for deduplication; empty if the epoch has only markers.
    pub window: Window,
    /// Record timestamp of the last batch, ms; DescribeProducers shows it.
    pub last_timestamp: i64,
    /// Time of the latest append, ms since the Unix epoch. Expiry is measured from it.
    pub last_append_ms: i64,
    /// First offset of the open transaction.
    pub current_txn_first_offset: Option<i64>,
    /// Coordinator epoch of the last marker, -1 for none.
    pub coordinator_epoch: i32,
    /// The last marker that had a transaction number.
    pub last_marker: Option<LastMarker>,
}

/// A batch's effect on its producer's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnChange {
    /// No transaction was opened or ended.
    None,
    /// The batch opened a transaction at its base offset.
    Opened,
    /// The marker ended the transaction that began at `first_offset`.
    Ended { first_offset: i64, commit: bool },
}

/// Why a batch is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    StaleEpoch,
    OutOfOrder,
    InvalidTxnState,
}

impl ProducerEntry {
    /// The state of a new producer, before its first batch is applied.
    pub(super) fn new(batch: &BatchMeta) -> Self {
        Self {
            epoch: batch.producer_epoch,
            window: Window::default(),
            last_timestamp: batch.max_timestamp,
            last_append_ms: batch.append_ms,
            current_txn_first_offset: None,
            coordinator_epoch: -1,
            last_marker: None,
        }
    }

    /// Whether the producer counts as unknown at `now_ms`: idle for `limit_ms`, and without an
    /// open transaction.
    pub fn is_expired(&self, now_ms: i64, limit_ms: i64) -> bool {
        self.current_txn_first_offset.is_none()
            && now_ms.saturating_sub(self.last_append_ms) >= limit_ms
    }

    /// The batch in the window that `batch` duplicates. A duplicate must have the same epoch.
    pub(super) fn duplicate(&self, batch: &BatchMeta) -> Option<&BatchMetadata> {
        if batch.producer_epoch != self.epoch {
            return None;
        }
        self.window.find(batch.first_seq, batch.last_seq)
    }

    /// Validates a data batch that is not a duplicate. Checks the epoch, the sequence and then the
    /// transaction, in the order of Kafka's `ProducerAppendInfo`.
    pub(super) fn validate(&self, batch: &BatchMeta) -> Result<(), Rejection> {
        if batch.producer_epoch < self.epoch {
            return Err(Rejection::StaleEpoch);
        }
        let next = match self.window.last_seq() {
            Some(last) if batch.producer_epoch == self.epoch => last.plus(1),
            _ => Sequence(0),
        };
        if batch.first_seq != next {
            return Err(Rejection::OutOfOrder);
        }
        if self.current_txn_first_offset.is_some() && !batch.is_transactional {
            return Err(Rejection::InvalidTxnState);
        }
        Ok(())
    }

    /// Whether a marker is redundant (`INV-T3`). It is if this marker or a later one was applied,
    /// or if the producer has a higher epoch and no open transaction, which leaves nothing to end
    /// or fence. A marker without a transaction number is validated by its epochs only.
    pub(super) fn is_redundant_marker(&self, epoch: ProducerEpoch, marker: &MarkerInfo) -> bool {
        let Some(txn_seq) = marker.txn_seq else {
            return false;
        };
        let last_marker = self.last_marker;
        last_marker.is_some_and(|last| last.covers(epoch, txn_seq))
            || (self.current_txn_first_offset.is_none() && epoch < self.epoch)
    }

    /// Applies a durable or queued batch. Never rejects it, because the log is authoritative. A
    /// lower epoch, which this broker never writes, changes neither the epoch nor the window.
    pub(super) fn apply(&mut self, batch: &BatchMeta) -> TxnChange {
        if batch.producer_epoch > self.epoch {
            self.epoch = batch.producer_epoch;
            self.window = Window::default();
        }
        self.last_timestamp = batch.max_timestamp;
        // A clock that stepped back must not make the producer look idle.
        self.last_append_ms = self.last_append_ms.max(batch.append_ms);
        if let Some(marker) = batch.marker {
            return self.apply_marker(batch.producer_epoch, marker);
        }
        if batch.producer_epoch == self.epoch && batch.first_seq.0 >= 0 {
            self.window.push(BatchMetadata::of(batch));
        }
        if batch.is_transactional && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(batch.base_offset);
            return TxnChange::Opened;
        }
        TxnChange::None
    }

    fn apply_marker(&mut self, epoch: ProducerEpoch, marker: MarkerInfo) -> TxnChange {
        self.coordinator_epoch = marker.coordinator_epoch;
        if let Some(txn_seq) = marker.txn_seq
            && self
                .last_marker
                .is_none_or(|last| last.txn_seq <= txn_seq || last.epoch < epoch)
        {
            self.last_marker = Some(LastMarker {
                epoch,
                txn_seq,
                commit: marker.commit,
            });
        }
        match self.current_txn_first_offset.take() {
            Some(first_offset) => TxnChange::Ended {
                first_offset,
                commit: marker.commit,
            },
            None => TxnChange::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producer_entry_is_at_most_240_bytes() {
        // A partition may hold very many idle producers for a day.
        assert!(
            size_of::<ProducerEntry>() <= 240,
            "{}",
            size_of::<ProducerEntry>()
        );
    }
}
