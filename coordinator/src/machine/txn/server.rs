//! Transaction state transitions that no producer requests: completion, timeout, admin abort and
//! expiration. These functions only decide, and the caller persists the result.

use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::dispatch::Plan;
use super::end::{AbortOrigin, abort_open};
use super::{
    AfterPersist, Cause, Change, Ctx, Decision, Session, TxnEntry, TxnError, TxnState,
    check_session, dispatch, persist, transition,
};

/// Moves a decided transaction to Complete*. Call it once the outcome is durable in every partition
/// and group of `plan`, or durably queued for another broker. Queued work stays pending in
/// [`TxnEntry::owed`]. Returns `None` outside Prepare*, or if a partition or group has no known
/// broker (`plan.homeless`).
pub fn complete(entry: &TxnEntry, plan: &Plan, ctx: &Ctx) -> Option<Change> {
    let decision = dispatch::dispatch_of(entry)?;
    if !plan.homeless.is_empty() {
        return None;
    }
    let mut next = entry.clone();
    next.state = TxnState::complete(decision.commit);
    next.clear_transaction();
    next.record_epoch = None;
    // If the epochs are exhausted, the replacement producer ID takes effect now.
    if let Some(pid) = next.next_pid.take() {
        next.prev_pid = Some(entry.pid);
        next.pid = pid;
        next.epoch = ProducerEpoch(0);
    }
    if !plan.remote.is_empty() {
        next.owed
            .push(decision.pending_decision(plan.remote.clone()));
    }
    next.last_update_ms = ctx.now_ms;
    // `next` has been cleared, but the history must list the partitions and groups.
    let mut record = transition(entry.state, &next, Cause::Finished, ctx);
    record.partitions.clone_from(&entry.partitions);
    record.groups.clone_from(&entry.groups);
    Some(Change {
        next: Some(next),
        fences: Vec::new(),
        transition: Some(record),
    })
}

/// Whether a transaction has been open for longer than its timeout. An open transaction with no
/// start time counts as timed out.
pub fn is_timed_out(entry: &TxnEntry, now_ms: i64) -> bool {
    let start_ms = entry.start_ms.unwrap_or(0);
    let end_ms = start_ms.saturating_add(entry.timeout_ms.into());
    entry.state == TxnState::Ongoing && end_ms < now_ms
}

/// Aborts the transaction if it has timed out. The result is whether it had.
pub fn time_out(entry: &TxnEntry, ctx: &Ctx) -> Decision<bool> {
    if !is_timed_out(entry, ctx.now_ms) {
        return Decision::Answer(false);
    }
    let origin = AbortOrigin {
        cause: Cause::Reaper,
        client: entry.client.as_ref(),
    };
    // Return `true` once the abort is complete, or the error if that takes too long.
    let then = AfterPersist::Finish(true, TxnError::CoordinatorNotAvailable);
    abort_open(entry, origin, ctx, then)
}

/// Aborts an open transaction for an administrator and fences its producer, as a timeout would.
///
/// `expected` (producer ID and epoch) and `txn_seq` (the ID's transaction counter) identify the
/// transaction that the administrator inspected, and a mismatch rejects the request. Both are
/// needed because consecutive transactions may share an epoch.
pub fn abort(
    entry: Option<&TxnEntry>,
    expected: Option<Session>,
    txn_seq: Option<u64>,
    ctx: &Ctx,
) -> Decision<()> {
    let Some(entry) = entry else {
        return Decision::Refuse(TxnError::InvalidProducerIdMapping);
    };
    let session = expected.unwrap_or(Session {
        pid: entry.pid,
        epoch: entry.epoch,
    });
    // `false`: report a wrong epoch as `PRODUCER_FENCED (90)`, not with the older error code.
    if let Err(error) = check_session(entry, session.pid, session.epoch, false) {
        return Decision::Refuse(error);
    }
    if entry.state.prepared().is_some() || entry.awaits_markers() {
        return Decision::Refuse(TxnError::ConcurrentTransactions);
    }
    let is_other_txn = txn_seq.is_some_and(|txn_seq| txn_seq != entry.txn_seq);
    if entry.state != TxnState::Ongoing || is_other_txn {
        return Decision::Refuse(TxnError::InvalidTxnState);
    }
    let origin = AbortOrigin {
        cause: Cause::Admin,
        client: entry.client.as_ref(),
    };
    let then = AfterPersist::Finish((), TxnError::CoordinatorNotAvailable);
    abort_open(entry, origin, ctx, then)
}

/// Moves a transactional ID to the producer ID `pid` after a rollback, when its producer may hold
/// any epoch of the old one. An open transaction is aborted, and a decided one keeps its outcome.
pub(crate) fn retire(entry: &TxnEntry, pid: ProducerId) -> TxnEntry {
    let mut next = entry.clone();
    next.last_epoch = None;
    if entry.state == TxnState::Ongoing {
        (next.state, next.record_epoch) = (TxnState::PrepareAbort, Some(entry.epoch));
        next.epoch = ProducerEpoch(entry.epoch.0.saturating_add(1));
    }
    if next.state.prepared().is_some() {
        next.next_pid = Some(pid);
    } else {
        (next.pid, next.epoch, next.prev_pid) = (pid, ProducerEpoch(0), Some(entry.pid));
    }
    next
}

/// Whether a transactional ID has been idle for `expiration_ms`, with nothing open or pending.
pub fn is_expired(entry: &TxnEntry, now_ms: i64, expiration_ms: i64) -> bool {
    let idle = entry.state == TxnState::Empty || entry.state.completed().is_some();
    let age_ms = now_ms.saturating_sub(entry.last_update_ms);
    idle && !entry.awaits_markers() && age_ms >= expiration_ms
}

/// Removes an expired transactional ID. Its transaction counter need not be kept: the numbers are
/// scoped to a producer ID, and producer IDs are never reused.
pub fn expire(entry: &TxnEntry, expiration_ms: i64, ctx: &Ctx) -> Decision<()> {
    if !is_expired(entry, ctx.now_ms, expiration_ms) {
        return Decision::Answer(());
    }
    let then = AfterPersist::Answer(());
    match persist(
        entry.state,
        entry.clone(),
        Vec::new(),
        Cause::Expired,
        ctx,
        then,
    ) {
        Decision::Persist(change, then) => {
            let removal = Change {
                next: None,
                ..*change
            };
            Decision::Persist(Box::new(removal), then)
        }
        other => other,
    }
}
