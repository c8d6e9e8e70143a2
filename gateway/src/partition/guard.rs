//! Verification guards (KIP-890, `INV-T3`).
//!
//! A transaction's first batch on a partition is verified with the coordinator while no lock is
//! held, so the transaction may end before the batch is appended. The batch therefore registers a
//! guard first. A marker of the same producer cancels the guard, and the batch is then rejected.
//!
//! A guard has a second job when a batch has the sequence numbers of an aborted one (`INV-T5`).
//! That is either a late duplicate, to be acknowledged, or new records of a later transaction, to
//! be rejected. The guard tells the append which it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::producer::{BatchMeta, Verdict};
use store_adapter::batch::BatchHeader;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::Partition;

/// The partition's record of a guard. `canceled` is set when a marker cancels it.
#[derive(Debug)]
struct GuardState {
    epoch: ProducerEpoch,
    implicit_add: bool,
    canceled: bool,
}

/// The guards of one partition: one for each batch that is being verified.
#[derive(Debug, Default)]
pub(super) struct Guards {
    last_number: u64,
    active: BTreeMap<(ProducerId, u64), GuardState>,
}

impl Guards {
    /// Registers a guard and returns its number.
    fn register(&mut self, id: ProducerId, guard_state: GuardState) -> u64 {
        self.last_number += 1;
        self.active.insert((id, self.last_number), guard_state);
        self.last_number
    }

    /// Cancels the producer's guards because a marker was queued. Under transaction protocol
    /// version 2 (`implicit_add`), a marker with the guard's own epoch ends the previous
    /// transaction, so that guard stays valid.
    pub(super) fn cancel_on_marker(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        for (_, guard) in self.active.range_mut((id, 0)..=(id, u64::MAX)) {
            guard.canceled |= !guard.implicit_add || guard.epoch != epoch;
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    fn is_valid(&self, id: ProducerId, number: u64) -> bool {
        let guard = self.active.get(&(id, number));
        guard.is_some_and(|guard| !guard.canceled)
    }
}

/// Held while a batch is verified with its coordinator, and then passed to the append.
#[derive(Debug)]
pub struct Guard {
    partition: Arc<Partition>,
    id: ProducerId,
    number: u64,
    implicit_add: bool,
    /// The number of the transaction that the coordinator verified the batch for.
    txn_seq: Option<u64>,
    /// The batch has the sequence numbers of an aborted one, and is never stored.
    matches_aborted: bool,
    /// The coordinator has no transaction of the batch's epoch that includes the partition.
    is_duplicate: bool,
}

impl Guard {
    /// Records that the coordinator verified the batch for transaction `txn_seq`. A replaced
    /// coordinator may report a transaction that has ended, so the append also checks this number
    /// against the producer's last marker.
    pub fn approve(&mut self, txn_seq: u64) {
        self.txn_seq = Some(txn_seq);
    }

    pub(super) fn txn_seq(&self) -> Option<u64> {
        self.txn_seq
    }

    /// Whether the batch has exactly the sequence numbers of an aborted one.
    pub(crate) fn matches_aborted(&self) -> bool {
        self.matches_aborted
    }

    /// Records that the coordinator has the partition in no later transaction. The append then
    /// treats a batch that matches an aborted one as its duplicate.
    pub(crate) fn mark_duplicate(&mut self) {
        self.is_duplicate = true;
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Whether the guard still allows its batch to open a transaction.
    pub(super) fn is_valid(&self, guards: &Guards) -> bool {
        !self.matches_aborted && guards.is_valid(self.id, self.number)
    }

    /// Whether the partition was added to the transaction for this batch (Produce v12+).
    pub(super) fn is_implicit(&self) -> bool {
        self.implicit_add
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut state = self.partition.state.lock();
        state.guards.active.remove(&(self.id, self.number));
    }
}

/// The permission of a transactional batch to open a transaction on the partition.
#[derive(Debug, Clone, Copy)]
pub enum TxnStart<'a> {
    /// The batch may only continue an open transaction.
    None,
    /// The batch was checked with the coordinator under this guard.
    Verified(&'a Guard),
    /// Verification is disabled (`transaction.partition.verification.enable=false`).
    Unverified,
}

impl Partition {
    /// Registers a guard if the batch must be verified with its coordinator before the append.
    /// `implicit` means that verification also adds the partition to the transaction.
    pub fn guard(self: &Arc<Self>, header: &BatchHeader, implicit: bool) -> Option<Guard> {
        let meta = self.batch_meta(header, implicit);
        let mut state = self.state.lock();
        // If the partition accepts no appends, the append itself rejects the batch and records
        // that.
        if state.check_appendable().is_err() || !state.producers.wants_verification(&meta) {
            return None;
        }
        let guard_state = GuardState {
            epoch: meta.producer_epoch,
            implicit_add: implicit,
            canceled: false,
        };
        let number = state.guards.register(meta.producer_id, guard_state);
        let verdict = state.producers.classify(&meta);
        drop(state);
        Some(Guard {
            partition: Arc::clone(self),
            id: meta.producer_id,
            number,
            implicit_add: implicit,
            txn_seq: None,
            // A duplicate of a stored batch passes `wants_verification` only if that was aborted.
            matches_aborted: matches!(verdict, Verdict::DuplicateDurable(_)),
            is_duplicate: false,
        })
    }

    /// Whether a batch starts at a sequence number of an aborted one.
    pub(crate) fn reuses_aborted(&self, header: &BatchHeader) -> bool {
        let meta = self.batch_meta(header, false);
        self.state.lock().producers.reuses_aborted(&meta)
    }

    /// Records that verification failed with a retriable error, so that the producer's later
    /// in-flight batches cannot overtake the retry.
    pub fn record_rejection(&self, header: &BatchHeader) {
        let meta = self.batch_meta(header, false);
        self.state.lock().producers.record_rejection(&meta);
    }

    /// Like [`Partition::record_rejection`], for a retriable error from outside the partition, such
    /// as `NOT_LEADER_OR_FOLLOWER (6)`. The resulting sequence gap also gets a retriable error.
    pub(crate) fn record_unwritten(&self, header: &BatchHeader) {
        let meta = self.batch_meta(header, false);
        self.state.lock().producers.record_unwritten(&meta);
    }

    fn batch_meta(&self, header: &BatchHeader, implicit_add: bool) -> BatchMeta {
        let now_ms = self.deps.env.clock.wall_ms();
        BatchMeta {
            implicit_add,
            ..BatchMeta::from_header(header, now_ms, None)
        }
    }
}
