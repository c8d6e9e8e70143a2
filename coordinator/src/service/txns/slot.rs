//! One slot in memory: the transactional IDs that hash to one file, and the changes waiting to be
//! written to it.
//!
//! An ID has at most one pending change, and later requests for that ID wait for it. Changes to
//! different IDs share one write. A write that definitely failed drops its changes. After a write
//! with an unknown outcome, the file is reloaded and rewritten before any request is served. The
//! rewrite is needed because, after a failed sync, a later sync does not prove durability.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::OwnerEpoch;
use tokio::sync::{oneshot, watch};

use super::files::SlotFileError;
use super::ids::Ids;
use crate::machine::txn::{Session, TxnEntry, TxnError, TxnState};
use crate::slot_hash::fnv1a32;
use crate::volume::format::{Format, SlotText, TxnSlotFile};

/// The slot's stage in loading and ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The slot must be claimed, which fences its previous owner, and loaded.
    Claim,
    /// A write had an unknown outcome, so the file must be reloaded.
    Reload,
    /// The file was reloaded and must be rewritten to make it durable.
    Rewrite,
    /// The slot serves requests.
    Ready,
    /// The file is corrupt.
    Corrupt,
    /// This process does not own the slot.
    Lost,
}

/// Delivers the result of a write or an ownership check to a waiting request.
pub(super) type Waiter = oneshot::Sender<Result<(), TxnError>>;

/// A change to an ID that is not durable yet.
#[derive(Debug)]
struct PendingChange {
    /// The new entry; `None` removes the ID.
    next: Option<TxnEntry>,
    /// The new entry, serialized as a JSON field of the slot file.
    field: Vec<u8>,
    waiter: Option<Waiter>,
    /// Whether the in-flight write includes this change.
    in_flight: bool,
}

/// The in-memory state of one transaction slot.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) number: u32,
    /// The epoch with which this process claims the slot. It is unrelated to producer epochs.
    pub(super) epoch: OwnerEpoch,
    pub(super) phase: Phase,
    /// The owner epoch with which the slot is assigned to this broker, if it is.
    assigned_epoch: Option<OwnerEpoch>,
    /// The slot is newly assigned, and must be claimed once any in-flight operation ends.
    newly_assigned: bool,
    /// Consecutive attempts that found the file corrupt.
    pub(super) corrupt_attempts: u32,
    /// The current entries, without the pending changes.
    ids: Ids,
    pending: BTreeMap<Arc<str>, PendingChange>,
    /// The total length of their fields.
    pending_bytes: usize,
    /// There may be unsaved changes that are derivable from the file, such as the completion of a
    /// prepared transaction. The next write or flush saves them.
    dirty: bool,
    /// For each ID, why the last attempt to complete its transaction failed.
    finish_errors: BTreeMap<Arc<str>, Arc<str>>,
    /// Requests waiting for an ownership check that has not started yet.
    queued_checks: Vec<Waiter>,
    /// Requests whose ownership check is the in-flight operation.
    running_checks: Vec<Waiter>,
    /// The slot is in the write queue, held by a writer, or waiting for a retry.
    pub(super) queued: bool,
    /// Incremented on each change that waiting requests should re-examine.
    pub(super) changes: watch::Sender<u64>,
}

/// The next file operation for a writer to perform.
#[derive(Debug)]
pub(super) enum FileOperation {
    Claim(OwnerEpoch),
    Load,
    Write(SlotText),
    CheckOwner,
}

impl Slot {
    /// Creates a slot that this broker does not own.
    pub(super) fn new(number: u32) -> Self {
        Self {
            number,
            epoch: OwnerEpoch::default(),
            phase: Phase::Lost,
            assigned_epoch: None,
            newly_assigned: false,
            corrupt_attempts: 0,
            ids: Ids::default(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
            dirty: false,
            finish_errors: BTreeMap::new(),
            queued_checks: Vec::new(),
            running_checks: Vec::new(),
            queued: false,
            changes: watch::channel(0).0,
        }
    }

    /// Applies the assignment. Any change of epoch discards the in-memory state, because another
    /// broker may have owned the slot in between.
    pub(super) fn assign(&mut self, epoch: Option<OwnerEpoch>) {
        if std::mem::replace(&mut self.assigned_epoch, epoch) != epoch {
            self.mark_lost();
            self.newly_assigned = epoch.is_some();
        }
    }

    /// Returns the error for requests if the slot cannot serve them now.
    pub(super) fn check_ready(&self) -> Result<(), TxnError> {
        match self.phase {
            Phase::Ready => Ok(()),
            Phase::Claim | Phase::Reload | Phase::Rewrite => Err(TxnError::CoordinatorLoading),
            Phase::Corrupt => Err(TxnError::CoordinatorNotAvailable),
            Phase::Lost if self.newly_assigned => Err(TxnError::CoordinatorLoading),
            Phase::Lost => Err(TxnError::NotCoordinator),
        }
    }

    pub(super) fn entry(&self, id: &str) -> Option<&TxnEntry> {
        self.ids.entry(id)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &TxnEntry)> {
        self.ids.entries()
    }

    /// The IDs whose transaction is open, prepared, or not yet confirmed by other brokers.
    pub(super) fn active(&self) -> impl Iterator<Item = (&Arc<str>, &TxnEntry)> {
        self.ids.active()
    }

    /// Number of IDs, including those whose creation is pending.
    pub(super) fn len(&self) -> usize {
        let created = self.pending.keys().filter(|id| self.entry(id).is_none());
        self.ids.len() + created.count()
    }

    pub(super) fn is_pending(&self, id: &str) -> bool {
        self.pending.contains_key(id)
    }

    /// Stages a change for the next write; `None` removes the ID. The ID must have no pending
    /// change.
    pub(super) fn put(
        &mut self,
        id: &Arc<str>,
        next: Option<&TxnEntry>,
        waiter: Option<Waiter>,
    ) -> Result<(), TxnError> {
        let field = match next {
            Some(next) => self.encode_field(id, next)?,
            None => Vec::new(),
        };
        // The size limit never blocks ending a transaction, which adds few bytes.
        let is_limited =
            next.is_some_and(|next| matches!(next.state, TxnState::Empty | TxnState::Ongoing));
        // Use half the readable size as the limit, to leave space for those bytes.
        let bytes =
            u64::try_from(self.ids.bytes() + self.pending_bytes + field.len()).unwrap_or(u64::MAX);
        let full = bytes > TxnSlotFile::LEN_MAX / 2;
        if is_limited && full && field.len() > self.ids.field_len(id) {
            return Err(TxnError::CoordinatorNotAvailable);
        }
        self.pending_bytes += field.len();
        let pending = PendingChange {
            next: next.cloned(),
            field,
            waiter,
            in_flight: false,
        };
        self.pending.insert(id.clone(), pending);
        Ok(())
    }

    /// Applies a change in memory without waiting for a write. It must be derivable from durable
    /// state.
    pub(super) fn put_derived(&mut self, id: &str, next: TxnEntry) -> Result<(), TxnError> {
        if self.entry(id).is_none() {
            return Err(TxnError::InvalidProducerIdMapping);
        }
        let field = self.encode_field(id, &next)?;
        self.ids.put_unsaved(id, next, field);
        self.dirty = true;
        self.notify();
        Ok(())
    }

    fn encode_field(&self, id: &str, next: &TxnEntry) -> Result<Vec<u8>, TxnError> {
        self.ids.encode_field(id, next).map_err(|error| {
            tracing::error!(%error, "rejected a transition to an inconsistent transaction state");
            TxnError::CoordinatorNotAvailable
        })
    }

    /// Whether this broker may still have to complete a prepared transaction of this ID.
    pub(super) fn is_unfinished(&self, id: &str) -> bool {
        match self.check_ready() {
            Ok(()) => self
                .entry(id)
                .is_some_and(|it| it.state.prepared().is_some()),
            Err(error) => error == TxnError::CoordinatorLoading,
        }
    }

    /// Marks the ID's transaction as being completed. Returns `false` if it is already marked or
    /// the ID is unknown.
    pub(super) fn begin_finish(&mut self, id: &str) -> bool {
        self.ids.set_finishing(id, true) == Some(false)
    }

    /// Records a commit that found no open transaction. Returns whether `session` is the current
    /// producer ID and epoch, and this is its first such commit.
    pub(super) fn first_early_commit(&mut self, id: &str, session: Session) -> bool {
        self.ids.first_early_commit(id, session)
    }

    pub(super) fn end_finish(&mut self, id: &str) {
        self.ids.set_finishing(id, false);
        self.notify();
    }

    /// Records why an attempt to complete the ID's transaction failed, or clears that on success.
    pub(super) fn record_attempt(&mut self, id: &str, failure: Option<String>) {
        match failure.filter(|_| self.ids.entry(id).is_some()) {
            Some(reason) => drop(self.finish_errors.insert(Arc::from(id), reason.into())),
            None => drop(self.finish_errors.remove(id)),
        }
    }

    /// Why the last attempt to complete the ID's transaction failed.
    pub(super) fn finish_error(&self, id: &str) -> Option<&Arc<str>> {
        self.finish_errors.get(id)
    }

    /// Starts the next file operation, if any. This includes saving derivable changes.
    pub(super) fn next_operation(&mut self) -> Option<FileOperation> {
        match self.phase {
            Phase::Claim | Phase::Corrupt => Some(FileOperation::Claim(self.epoch)),
            Phase::Reload => Some(FileOperation::Load),
            Phase::Rewrite => Some(FileOperation::Write(self.begin_write())),
            Phase::Ready => {
                self.running_checks.append(&mut self.queued_checks);
                if self.pending.is_empty() && !self.running_checks.is_empty() {
                    return Some(FileOperation::CheckOwner);
                }
                (self.dirty || !self.pending.is_empty())
                    .then(|| FileOperation::Write(self.begin_write()))
            }
            Phase::Lost => {
                self.epoch = self.assigned_epoch.filter(|_| self.newly_assigned)?;
                (self.phase, self.newly_assigned) = (Phase::Claim, false);
                Some(FileOperation::Claim(self.epoch))
            }
        }
    }

    /// Whether the slot has work that cannot wait for the next write or flush.
    pub(super) fn has_urgent_work(&self) -> bool {
        match self.phase {
            Phase::Claim | Phase::Reload | Phase::Rewrite => true,
            Phase::Ready => !self.pending.is_empty() || !self.queued_checks.is_empty(),
            Phase::Corrupt => false,
            Phase::Lost => self.newly_assigned,
        }
    }

    /// Registers `waiter` for the next ownership check. A successful write counts as one.
    pub(super) fn request_owner_check(&mut self, waiter: Waiter) {
        self.queued_checks.push(waiter);
    }

    /// Reports to the waiters that the finished operation confirmed ownership.
    pub(super) fn owner_confirmed(&mut self) {
        for waiter in std::mem::take(&mut self.running_checks) {
            respond(Some(waiter), Ok(()));
        }
    }

    /// Fails the waiters of an ownership check that could not read the owner.
    pub(super) fn owner_check_failed(&mut self) {
        self.fail_running_checks(TxnError::CoordinatorNotAvailable);
    }

    fn fail_running_checks(&mut self, error: TxnError) {
        for waiter in std::mem::take(&mut self.running_checks) {
            respond(Some(waiter), Err(error));
        }
    }

    /// Whether the slot has unsaved derivable changes or a write in flight.
    pub(super) fn has_unsaved_changes(&self) -> bool {
        self.phase == Phase::Ready && (self.dirty || self.ids.is_writing())
    }

    /// Whether the slot may have derivable changes that no write has picked up yet.
    pub(super) fn is_dirty(&self) -> bool {
        self.dirty && self.phase == Phase::Ready
    }

    fn begin_write(&mut self) -> SlotText {
        self.dirty = false;
        let changed = self.pending.iter_mut().map(|(id, pending)| {
            pending.in_flight = true;
            (id, &*pending.field)
        });
        self.ids.begin_write(changed)
    }

    /// Replaces the in-memory state with the file's. An ID of another slot means corruption.
    pub(super) fn on_loaded(
        &mut self,
        file: TxnSlotFile,
        slot_count: u32,
        now_ms: i64,
    ) -> Result<(), SlotFileError> {
        let in_this_slot =
            |id: &str| fnv1a32(id.as_bytes()).checked_rem(slot_count) == Some(self.number);
        if let Some(id) = file.ids.keys().find(|id| !in_this_slot(id)) {
            return Err(SlotFileError::Damaged(format!(
                "transactional id {id:?} belongs to another slot"
            )));
        }
        let ids = Ids::from_file(file, now_ms);
        self.ids = ids.map_err(|error| SlotFileError::Damaged(error.0))?;
        self.pending.clear();
        self.pending_bytes = 0;
        self.finish_errors.clear();
        self.corrupt_attempts = 0;
        self.dirty = false;
        // A claim syncs the file. After a write with an unknown outcome it must be rewritten.
        self.phase = match self.phase {
            Phase::Reload => Phase::Rewrite,
            _ => Phase::Ready,
        };
        self.notify();
        Ok(())
    }

    /// Handles a successful write: its changes take effect, and their requests continue.
    pub(super) fn on_written(&mut self) {
        self.phase = Phase::Ready;
        self.owner_confirmed();
        let changed = self.take_pending(true).into_iter();
        self.ids.on_written(changed.map(|(id, pending)| {
            respond(pending.waiter, Ok(()));
            (id, pending.next)
        }));
        self.notify();
    }

    /// Removes and returns the pending changes, or only those of the in-flight write.
    fn take_pending(&mut self, only_in_flight: bool) -> BTreeMap<Arc<str>, PendingChange> {
        let all = std::mem::take(&mut self.pending).into_iter();
        let (removed, remaining) =
            all.partition(|(_, pending)| pending.in_flight || !only_in_flight);
        self.pending = remaining;
        self.pending_bytes = self.pending.values().map(|it| it.field.len()).sum();
        removed
    }

    /// Handles a write that definitely failed, by dropping the pending changes it included.
    pub(super) fn on_write_failed(&mut self) {
        self.dirty = true;
        self.drop_pending(TxnError::CoordinatorNotAvailable, true);
    }

    /// Handles a write with an unknown outcome: memory may differ from the file, so reload it.
    pub(super) fn on_write_uncertain(&mut self) {
        self.phase = Phase::Reload;
        self.drop_pending(TxnError::CoordinatorNotAvailable, false);
    }

    pub(super) fn mark_corrupt(&mut self) {
        self.phase = Phase::Corrupt;
        self.corrupt_attempts = self.corrupt_attempts.saturating_add(1);
        self.drop_pending(TxnError::CoordinatorNotAvailable, false);
    }

    pub(super) fn mark_lost(&mut self) {
        self.phase = Phase::Lost;
        self.drop_pending(TxnError::NotCoordinator, false);
        self.ids = Ids::default();
        self.finish_errors.clear();
    }

    fn drop_pending(&mut self, error: TxnError, only_in_flight: bool) {
        self.ids.on_write_failed();
        if !only_in_flight {
            self.running_checks.append(&mut self.queued_checks);
        }
        self.fail_running_checks(error);
        for pending in self.take_pending(only_in_flight).into_values() {
            respond(pending.waiter, Err(error));
        }
        self.notify();
    }

    fn notify(&self) {
        // Requests subscribe under the slot's lock, so none can be missed.
        if self.changes.receiver_count() > 0 {
            self.changes.send_modify(|count| *count += 1);
        }
    }
}

fn respond(waiter: Option<Waiter>, outcome: Result<(), TxnError>) {
    if let Some(waiter) = waiter
        && waiter.send(outcome).is_err()
    {
        tracing::trace!("transition result dropped; the caller is gone");
    }
}

#[cfg(test)]
mod tests {
    use store_adapter::ids::ProducerId;

    use super::*;

    #[test]
    fn concurrent_changes_keep_the_file_small_enough_to_read() {
        let (mut slot, entry) = (Slot::new(0), TxnEntry::new(ProducerId(1), 60_000, 5));
        let id = |number: u32| Arc::<str>::from(format!("{number}{}", "x".repeat(32_000)));
        let rejected = (0..2200).find(|it| slot.put(&id(*it), Some(&entry), None).is_err());
        assert!(slot.begin_write().bytes().len() as u64 <= TxnSlotFile::LEN_MAX);
        slot.on_write_failed();
        assert_eq!(slot.put(&id(rejected.unwrap()), Some(&entry), None), Ok(()));
    }
}
