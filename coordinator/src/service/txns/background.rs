//! Completes prepared transactions, and does the coordinator's background work: timeouts, ID
//! expiration, and tracking the markers that are queued in files for other brokers. Those stay in
//! `TxnEntry::owed` until the receiver confirms them by renaming its entry to a done file.
//!
//! This module has no timers. The broker periodically lists the IDs that need work in its slots
//! (hash buckets of transactional IDs), then calls the matching method for each.

use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::{BrokerId, ProducerEpoch};
use tokio::sync::watch;
use uuid::Uuid;

use super::ports::PortError;
use super::queue_name::QueueName;
use super::slot::Slot;
use super::{SlotCell, Txns};
use crate::machine::txn::{
    self, AfterPersist, Change, Decision, Dispatch, PendingWork, Plan, QueueEntryName, TxnEntry,
    TxnError,
};
use crate::volume::format::MarkerQueueFile;

/// An entry that must stay in a broker's marker queue until that broker confirms it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingQueueFile {
    /// The broker that must apply the entry.
    pub broker: BrokerId,
    /// The producer epoch of the transaction's records.
    pub record_epoch: ProducerEpoch,
    /// The transaction's number, counted per transactional ID.
    pub txn_seq: u64,
    /// The content of the entry's file.
    pub file: MarkerQueueFile,
}

/// Marks an ID's transaction as being completed. Clears the mark on drop, even if cancelled.
struct FinishGuard<'a> {
    slot: &'a SlotCell,
    id: &'a str,
}

impl<'a> FinishGuard<'a> {
    fn begin(slot: &'a SlotCell, id: &'a str) -> Option<Self> {
        let begun = slot.lock().begin_finish(id);
        // Built lazily: dropping an unused guard would clear another task's mark.
        begun.then(|| Self { slot, id })
    }
}

impl Drop for FinishGuard<'_> {
    fn drop(&mut self) {
        self.slot.lock().end_finish(self.id);
    }
}

/// [`Txns::is_obsolete`] without the ownership check.
fn seems_obsolete(state: &Slot, name: QueueName, file: &MarkerQueueFile) -> bool {
    let id = &file.transactional_id;
    if state.check_ready().is_err() || state.is_pending(id) {
        return false;
    }
    let Some(entry) = state.entry(id) else {
        return true;
    };
    let is_same_txn = |pid, record_epoch, txn_seq| {
        (pid, record_epoch, Some(txn_seq)) == (name.pid, name.record_epoch, file.txn_seq)
    };
    // `dispatch_of` is `Some` only in `PrepareCommit` and `PrepareAbort`.
    let is_prepared = txn::dispatch_of(entry)
        .is_some_and(|decided| is_same_txn(decided.pid, decided.record_epoch, decided.txn_seq));
    let is_unconfirmed = entry.owed.iter().any(|pending| {
        is_same_txn(pending.producer_id, pending.record_epoch, pending.txn_seq)
            && pending.entries.contains_key(&name.to)
    });
    !is_prepared && !is_unconfirmed
}

/// Describes the first partition without a known leader, or group without a known coordinator.
fn describe_unrouted(work: &PendingWork) -> String {
    let mut partitions = work.partitions.iter();
    let first = partitions.find_map(|(topic, numbers)| Some((topic, numbers.first()?)));
    match (first, work.groups.first()) {
        (Some((topic, number)), _) => format!("partition {topic}-{number} has no known leader"),
        (None, Some(group)) => format!("group {group:?} has no known coordinator"),
        (None, None) => "part of the transaction has no known leader or coordinator".to_owned(),
    }
}

impl Txns {
    /// IDs whose open transaction has timed out at `now_ms` (milliseconds since the Unix epoch).
    pub fn timed_out_ids(&self, now_ms: i64) -> Vec<Arc<str>> {
        self.select_active(|entry| txn::is_timed_out(entry, now_ms))
    }

    /// IDs whose transaction is in `PrepareCommit` or `PrepareAbort`.
    pub fn prepared_ids(&self) -> Vec<Arc<str>> {
        self.select_active(|entry| entry.state.prepared().is_some())
    }

    /// IDs with markers or offset decisions that other brokers have not confirmed yet.
    pub fn ids_with_pending_markers(&self) -> Vec<Arc<str>> {
        self.select_active(TxnEntry::has_pending_work)
    }

    /// IDs that have been unused for `transactional.id.expiration.ms`.
    pub fn expired_ids(&self, now_ms: i64) -> Vec<Arc<str>> {
        let expiration_ms = self.shared.config.expiration_ms;
        let mut ids = Vec::new();
        self.visit(&mut |id, entry| {
            ids.extend(txn::is_expired(entry, now_ms, expiration_ms).then(|| id.clone()));
        });
        ids
    }

    fn select_active(&self, predicate: impl Fn(&TxnEntry) -> bool) -> Vec<Arc<str>> {
        let mut ids = Vec::new();
        self.visit_active(&mut |id, entry| ids.extend(predicate(entry).then(|| id.clone())));
        ids
    }

    /// Aborts the ID's transaction if it is still open and has timed out. Returns whether it did.
    ///
    /// Does not abort while fences cannot be published. The abort could not be completed, and a
    /// producer that is still alive could no longer commit.
    ///
    /// # Errors
    /// As [`Txns::end_txn`], and while fences cannot be published.
    pub async fn abort_if_timed_out(&self, id: &str) -> Result<bool, TxnError> {
        self.check_can_fence(id).await?;
        self.decide(id, |entry, ctx| match entry {
            Some(entry) => txn::time_out(entry, ctx),
            None => Decision::Answer(false),
        })
        .await
    }

    /// Tries once to complete the ID's prepared transaction. Returns whether none remains.
    ///
    /// # Errors
    /// If the slot is loading, corrupt or owned by another broker.
    pub async fn reconcile(&self, id: &str) -> Result<bool, TxnError> {
        let slot = self.slot(id)?;
        if let Err(error) = self.finish(slot, id, true).await {
            tracing::warn!(%error, %id, "failed to complete a prepared transaction; will retry");
        }
        let state = slot.lock();
        state.check_ready()?;
        let entry = state.entry(id);
        Ok(entry.is_none_or(|entry| entry.state.prepared().is_none()))
    }

    /// Removes the ID if it is still expired.
    ///
    /// # Errors
    /// If the slot is unavailable or cannot be written.
    pub async fn expire(&self, id: &str) -> Result<(), TxnError> {
        let expiration_ms = self.shared.config.expiration_ms;
        self.decide(id, |entry, ctx| match entry {
            Some(entry) => txn::expire(entry, expiration_ms, ctx),
            None => Decision::Answer(()),
        })
        .await
    }

    /// Removes the pending markers and offset decisions that a broker's done file confirms. Returns
    /// whether any were pending. The done file may be deleted only after this call.
    ///
    /// # Errors
    /// If the slot is unavailable or cannot be written.
    pub async fn confirm(
        &self,
        id: &str,
        done: &QueueEntryName,
        txn_seq: u64,
        work: &PendingWork,
    ) -> Result<bool, TxnError> {
        self.amend(id, |entry| txn::confirm(entry, done, txn_seq, work))
            .await
    }

    /// Drops the pending markers of deleted topics. Returns whether there were any.
    ///
    /// # Errors
    /// If the slot is unavailable or cannot be written.
    pub async fn forget_deleted(
        &self,
        id: &str,
        is_deleted: impl Fn(Uuid) -> bool,
    ) -> Result<bool, TxnError> {
        self.amend(id, |entry| txn::forget_deleted(entry, &is_deleted))
            .await
    }

    /// The marker queue entries that must exist for the ID's unconfirmed decisions.
    ///
    /// # Errors
    /// If the slot is loading, corrupt or owned by another broker.
    pub fn pending_entries(&self, id: &str) -> Result<Vec<PendingQueueFile>, TxnError> {
        let state = self.slot(id)?.lock();
        state.check_ready()?;
        let ctx = self.ctx(&state, None);
        let mut entries = Vec::new();
        for pending in state.entry(id).iter().flat_map(|entry| &entry.owed) {
            for (broker, work) in &pending.entries {
                entries.push(PendingQueueFile {
                    broker: *broker,
                    record_epoch: pending.record_epoch,
                    txn_seq: pending.txn_seq,
                    file: MarkerQueueFile::of(id, pending, work, ctx.slot_epoch, ctx.now_ms),
                });
            }
        }
        Ok(entries)
    }

    /// Reassigns the ID's pending markers and offset decisions to the current leaders and group
    /// coordinators. Returns whether any moved. The caller must write the new queue entries before
    /// it removes the obsolete ones.
    ///
    /// # Errors
    /// If the slot is unavailable or cannot be written.
    pub async fn reroute(&self, id: &str, this_broker: BrokerId) -> Result<bool, TxnError> {
        let owners = &self.shared.ports.homes;
        self.amend(id, |entry| {
            let partition = |topic: &str, id, partition| owners.partition(topic, id, partition);
            let moved = txn::reroute(entry, this_broker, partition, |group| owners.group(group));
            moved.map(|(change, _)| change)
        })
        .await
    }

    /// Whether a queue entry or its done file is obsolete: this broker owns the ID's slot, and the
    /// entry matches neither an unconfirmed decision nor the prepared transaction.
    pub async fn is_obsolete(&self, name: QueueName, file: &MarkerQueueFile) -> bool {
        let Ok(slot) = self.slot(&file.transactional_id) else {
            return false;
        };
        let obsolete = seems_obsolete(&slot.lock(), name, file);
        // A replaced owner does not know which entries its successor has queued.
        obsolete && self.check_ownership(slot).await.is_ok()
    }

    /// Persists the change that `amend` returns, if any. Returns whether there was one.
    async fn amend(
        &self,
        id: &str,
        amend: impl Fn(&TxnEntry) -> Option<Change>,
    ) -> Result<bool, TxnError> {
        self.decide(id, |entry, _| match entry.and_then(&amend) {
            Some(change) => Decision::Persist(Box::new(change), AfterPersist::Answer(true)),
            None => Decision::Answer(false),
        })
        .await
    }

    /// Schedules a write of every slot with transactions that are complete only in memory.
    pub fn flush(&self) {
        for slot in self.shared.slots.values() {
            let mut state = slot.lock();
            if state.is_dirty() {
                self.queue_slot(slot, &mut state);
            }
        }
    }

    /// Like [`Self::flush`], but waits up to `timeout` for the writes.
    pub async fn flush_and_wait(&self, timeout: Duration) {
        let deadline = self.shared.env.clock.sleep(timeout);
        let written = async {
            for slot in self.shared.slots.values() {
                while let Some(mut changes) = self.start_flush(slot) {
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = written => {}
            () = deadline => tracing::warn!(
                "timed out flushing transaction state; unsaved completions will be repeated at the \
                 next startup"
            ),
        }
    }

    /// Schedules a write and subscribes to the slot's changes. `None` if nothing is unsaved.
    fn start_flush(&self, slot: &SlotCell) -> Option<watch::Receiver<u64>> {
        let mut state = slot.lock();
        if !state.has_unsaved_changes() {
            return None;
        }
        self.queue_slot(slot, &mut state);
        Some(state.changes.subscribe())
    }

    /// Tries once to complete the ID's prepared transaction, unless it is marked as being completed
    /// by another task. If `republish_fence` is set, republishes its fence first.
    pub(super) async fn finish(
        &self,
        slot: &SlotCell,
        id: &str,
        republish_fence: bool,
    ) -> Result<(), PortError> {
        let Some(_finishing) = FinishGuard::begin(slot, id) else {
            return Ok(());
        };
        let outcome = self.dispatch_and_complete(slot, id, republish_fence).await;
        let failure = outcome.as_ref().err().map(ToString::to_string);
        slot.lock().record_attempt(id, failure);
        outcome
    }

    /// Delivers a prepared transaction's markers and offset decisions (its `Dispatch`): writes the
    /// local ones, and queues the rest for their brokers. Then marks it complete.
    async fn dispatch_and_complete(
        &self,
        slot: &SlotCell,
        id: &str,
        republish_fence: bool,
    ) -> Result<(), PortError> {
        let (dispatch, coordinator_epoch) = {
            let state = slot.lock();
            let entry = state.entry(id).filter(|_| state.check_ready().is_ok());
            let Some(dispatch) = entry.and_then(txn::dispatch_of) else {
                return Ok(());
            };
            (dispatch, self.ctx(&state, None).slot_epoch)
        };
        let ports = &self.shared.ports;
        // The task or broker that decided may have stopped before it published the fence.
        if let Some(fence) = dispatch.fence().filter(|_| republish_fence) {
            ports.fences.publish(vec![fence]).await?;
        }
        // Split the work by broker. `homes` looks up leaders and group coordinators, and work
        // without a known broker ends up in `homeless`.
        let plan = txn::plan(
            &dispatch,
            |topic, topic_id, partition| ports.homes.partition(topic, topic_id, partition),
            |group| ports.homes.group(group),
        );
        // A failure at one broker does not hold up the others.
        let mut outcome = self
            .write_local(&dispatch, &plan.local, coordinator_epoch)
            .await;
        let now_ms = self.shared.env.clock.wall_ms();
        for (broker, entry) in &plan.remote {
            let queued = dispatch.pending_decision(plan.remote.clone());
            let entry = MarkerQueueFile::of(id, &queued, entry, coordinator_epoch, now_ms);
            let put = ports.queue.enqueue(*broker, dispatch.record_epoch, entry);
            outcome = outcome.and(put.await);
        }
        if !plan.homeless.is_empty() {
            outcome = outcome.and(Err(PortError(describe_unrouted(&plan.homeless))));
        }
        outcome?;
        self.mark_complete(slot, id, &dispatch, &plan)
    }

    async fn write_local(
        &self,
        dispatch: &Dispatch,
        local: &PendingWork,
        coordinator_epoch: i32,
    ) -> Result<(), PortError> {
        let ports = &self.shared.ports;
        if !local.partitions.is_empty() {
            let local_dispatch = Dispatch {
                partitions: local.partitions.clone(),
                topic_ids: local.topic_ids.clone(),
                groups: local.groups.clone(),
                ..dispatch.clone()
            };
            ports
                .markers
                .write(local_dispatch, coordinator_epoch)
                .await?;
        }
        if !local.groups.is_empty() {
            // After the markers, so that offsets never become visible before the local records.
            let groups = local.groups.clone();
            ports.groups.decide(groups, dispatch.end()).await?;
        }
        Ok(())
    }

    fn mark_complete(
        &self,
        slot: &SlotCell,
        id: &str,
        dispatch: &Dispatch,
        plan: &Plan,
    ) -> Result<(), PortError> {
        let mut state = slot.lock();
        let ctx = self.ctx(&state, None);
        let entry = state.entry(id).filter(|_| state.check_ready().is_ok());
        let current = entry.filter(|entry| txn::dispatch_of(entry).as_ref() == Some(dispatch));
        let Some(change) = current.and_then(|entry| txn::complete(entry, plan, &ctx)) else {
            // Another task completed the transaction, or the slot is no longer ready.
            return Ok(());
        };
        let start_ms = current.and_then(|entry| entry.start_ms);
        if let Some(next) = change.next {
            // No write is awaited: after a crash, the durable prepared state is completed again.
            let put = state.put_derived(id, next);
            put.map_err(|error| PortError(error.to_string()))?;
        }
        let number = state.number;
        drop(state);
        let duration_ms = start_ms.map_or(0, |start| ctx.now_ms.saturating_sub(start).max(0));
        (self.shared.ports.history).completed(dispatch.commit, duration_ms);
        if let Some(transition) = &change.transition {
            self.shared.ports.history.record(number, id, transition);
        }
        Ok(())
    }
}
