//! Queries over the coordinator's transactional IDs, and the administrator's abort. IDs hash to
//! slots, which are owned and loaded separately, so each query must account for unavailable slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::ProducerId;

use super::Txns;
use super::last_use::LastUse;
use super::slot::{Phase, Slot};
use crate::machine::txn::{self, Session, TopicPartitions, TxnEntry, TxnError};
use crate::slot_hash::fnv1a32;

/// Why a slot's IDs cannot be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotState {
    /// The slot is being claimed or reloaded. This is temporary.
    Loading,
    /// The slot's file is corrupt and needs repair by an operator.
    Damaged,
    /// Another broker owns the slot.
    Elsewhere,
}

/// A slot that is missing from a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotGap {
    /// The slot number.
    pub slot: u32,
    /// Why it is missing.
    pub state: SlotState,
}

/// The markers still pending for a set of producers, as reported by one or more coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct PendingMarkerReport {
    /// For each producer, the partitions whose transaction is decided but may lack its marker.
    pub partitions: BTreeMap<ProducerId, TopicPartitions>,
    /// The transactional IDs of those producers.
    pub ids: Vec<Arc<str>>,
    /// The slots that this report covers.
    pub slots: BTreeSet<u32>,
}

impl PendingMarkerReport {
    /// Merges in another coordinator's report.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        for (pid, partitions) in other.partitions {
            txn::merge(self.partitions.entry(pid).or_default(), partitions);
        }
        self.ids.extend(other.ids);
        self.slots.extend(other.slots);
        self
    }
}

impl Txns {
    /// The number of the slot that a transactional ID hashes to.
    pub fn slot_of(&self, id: &str) -> u32 {
        fnv1a32(id.as_bytes())
            .checked_rem(self.shared.slot_count)
            .unwrap_or_default()
    }

    /// Calls `visitor` for every ID that this broker coordinates, and returns the skipped slots.
    /// `visitor` runs under the slot lock, so it must be quick.
    pub fn visit(&self, visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap> {
        let numbers = 0..self.shared.slot_count;
        numbers
            .filter_map(|number| self.visit_slot(number, visitor))
            .collect()
    }

    /// Like [`Self::visit`], but only for IDs with an open or prepared transaction, or with a
    /// decision that other brokers have not confirmed.
    pub fn visit_active(&self, visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap> {
        let mut each = |slot: &Slot| slot.active().for_each(|(id, entry)| visitor(id, entry));
        let numbers = 0..self.shared.slot_count;
        numbers
            .filter_map(|number| self.read_slot(number, &mut each))
            .collect()
    }

    fn visit_slot(
        &self,
        number: u32,
        visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry),
    ) -> Option<SlotGap> {
        self.read_slot(number, |slot| {
            slot.entries().for_each(|(id, entry)| visitor(id, entry));
        })
    }

    fn read_slot(&self, number: u32, visitor: impl FnOnce(&Slot)) -> Option<SlotGap> {
        let gap = |state| SlotGap {
            slot: number,
            state,
        };
        let Some(slot) = self.shared.slots.get(&number) else {
            return Some(gap(SlotState::Elsewhere));
        };
        let slot = slot.lock();
        match slot.phase {
            Phase::Ready => {
                visitor(&slot);
                None
            }
            Phase::Claim | Phase::Reload | Phase::Rewrite => Some(gap(SlotState::Loading)),
            Phase::Corrupt => Some(gap(SlotState::Damaged)),
            // The slot was just assigned to this broker, which is about to claim it.
            Phase::Lost if slot.has_urgent_work() => Some(gap(SlotState::Loading)),
            Phase::Lost => Some(gap(SlotState::Elsewhere)),
        }
    }

    /// Why the last attempt to complete the ID's transaction failed; `None` if no failure is known.
    pub fn finish_error(&self, id: &str) -> Option<Arc<str>> {
        self.slot(id).ok()?.lock().finish_error(id).cloned()
    }

    /// Whether this broker coordinates the ID, going by memory without an ownership check.
    pub fn coordinates(&self, id: &str) -> bool {
        let slot = self.slot(id);
        slot.is_ok_and(|slot| slot.lock().check_ready() != Err(TxnError::NotCoordinator))
    }

    /// Collects the results of `select` for the IDs that this broker coordinates, in slot order,
    /// yielding between slots. Skips slots of other brokers, and corrupt slots unless `require_all`
    /// is set.
    ///
    /// # Errors
    /// [`TxnError::CoordinatorLoading`] while a slot is loading, as the list would be incomplete.
    /// [`TxnError::CoordinatorNotAvailable`] if `require_all` is set and a slot is corrupt.
    pub async fn list<R>(
        &self,
        require_all: bool,
        mut select: impl FnMut(&Arc<str>, &TxnEntry) -> Option<R>,
    ) -> Result<Vec<R>, TxnError> {
        let mut listed = Vec::new();
        for number in 0..self.shared.slot_count {
            let gap = self.visit_slot(number, &mut |id, entry| listed.extend(select(id, entry)));
            if let Some(error) = gap.and_then(|gap| gap_error(gap, require_all)) {
                return Err(error);
            }
            tokio::task::yield_now().await;
        }
        Ok(listed)
    }

    /// Finds the pending markers of the `wanted` producers in this broker's slots, yielding between
    /// slots.
    ///
    /// # Errors
    /// As [`Txns::list`] with `require_all` set, since a corrupt slot may hold any decision. Also
    /// if a slot's owner cannot be read.
    pub async fn pending_markers(
        &self,
        wanted: &BTreeSet<ProducerId>,
    ) -> Result<PendingMarkerReport, TxnError> {
        let mut report = PendingMarkerReport::default();
        for (&number, slot) in &self.shared.slots {
            // A replaced owner knows nothing of later decisions. Its slot becomes a gap here.
            if let Err(error @ TxnError::CoordinatorNotAvailable) = self.check_ownership(slot).await
            {
                return Err(error);
            }
            let ids = &mut report.ids;
            let gap = self.visit_slot(number, &mut |id, entry| {
                if txn::producers(entry).any(|pid| wanted.contains(&pid)) {
                    ids.push(id.clone());
                }
            });
            match gap {
                None => drop(report.slots.insert(number)),
                Some(gap) => gap_error(gap, true).map_or(Ok(()), Err)?,
            }
            tokio::task::yield_now().await;
        }
        report.partitions = self.pending_markers_of(&report.ids, wanted)?;
        Ok(report)
    }

    /// For each `wanted` producer, the partitions whose markers are still pending. `ids` are the
    /// transactional IDs of those producers.
    ///
    /// # Errors
    /// If the slot of one of `ids` is no longer available.
    pub fn pending_markers_of(
        &self,
        ids: &[Arc<str>],
        wanted: &BTreeSet<ProducerId>,
    ) -> Result<BTreeMap<ProducerId, TopicPartitions>, TxnError> {
        let mut partitions: BTreeMap<ProducerId, TopicPartitions> = BTreeMap::new();
        for id in ids {
            let slot = self.slot(id)?.lock();
            slot.check_ready()?;
            let Some(entry) = slot.entry(id) else {
                continue;
            };
            for pid in txn::producers(entry).filter(|pid| wanted.contains(pid)) {
                txn::merge(
                    partitions.entry(pid).or_default(),
                    txn::awaiting_marker(entry, pid),
                );
            }
        }
        Ok(partitions)
    }

    /// Number of transaction slots in the cluster.
    pub fn slot_count(&self) -> u32 {
        self.shared.slot_count
    }

    /// Aborts an open transaction for an administrator, as a timeout would. If given, `expected`
    /// must be the current producer ID and epoch (the session), and `txn_seq` the transaction's
    /// number within its transactional ID.
    ///
    /// # Errors
    /// - [`TxnError::InvalidProducerIdMapping`] or [`TxnError::ProducerFenced`] if the ID is
    ///   unknown or the session differs.
    /// - [`TxnError::ConcurrentTransactions`] if the transaction is already decided.
    /// - [`TxnError::InvalidTxnState`] if no transaction is open, or a different one is.
    /// - [`TxnError::CoordinatorNotAvailable`] if the abort is decided but not complete within
    ///   [`txn::END_WAIT_MS`], if the slot cannot be written, or (with no change made) while fences
    ///   cannot be published.
    pub async fn abort(
        &self,
        id: &str,
        expected: Option<Session>,
        txn_seq: Option<u64>,
    ) -> Result<(), TxnError> {
        self.check_can_fence(id).await?;
        self.decide(id, |entry, ctx| txn::abort(entry, expected, txn_seq, ctx))
            .await
    }
}

impl LastUse for Txns {
    fn last_use(&self, producers: &BTreeSet<ProducerId>) -> Option<BTreeMap<ProducerId, i64>> {
        let mut used = BTreeMap::new();
        let gaps = self.visit(&mut |_, entry| {
            if producers.contains(&entry.pid) {
                used.insert(entry.pid, entry.last_update_ms);
            }
        });
        // A loading or corrupt slot may hide a recent use.
        let elsewhere = |gap: &SlotGap| gap.state == SlotState::Elsewhere;
        gaps.iter().all(elsewhere).then_some(used)
    }
}

/// The error for a listing that lacks this slot, or `None` if the slot may be skipped.
fn gap_error(gap: SlotGap, require_all: bool) -> Option<TxnError> {
    match gap.state {
        SlotState::Loading => Some(TxnError::CoordinatorLoading),
        SlotState::Damaged => require_all.then_some(TxnError::CoordinatorNotAvailable),
        SlotState::Elsewhere => None,
    }
}
