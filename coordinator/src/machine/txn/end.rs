//! EndTxn, and the move to `PrepareAbort` for aborts that the coordinator starts. These functions
//! only decide: the caller persists the new state and then writes the markers. A `Session` is a
//! producer ID and epoch.
//!
//! `Decision::Wait` evaluates the request again when the state changes, and `AfterPersist::Finish`
//! responds when the transaction is complete. Each carries the error to return on a timeout.

use store_adapter::ids::ProducerEpoch;

use super::{
    AfterPersist, Cause, Client, Ctx, Decision, END_WAIT_MS, EPOCH_LAST, Fence,
    PREVIOUS_TXN_WAIT_MS, Session, TxnEntry, TxnError, TxnState, check_session, is_next_session,
    persist,
};

/// An EndTxn request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTxn {
    /// The API version, 0 to 5. From version 5, every transaction bumps the epoch (KIP-890).
    pub version: i16,
    /// The request's producer ID and epoch.
    pub session: Session,
    /// `true` to commit, `false` to abort.
    pub commit: bool,
    /// The client that sent the request.
    pub client: Option<Client>,
}

/// The producer ID and epoch for the next transaction; `None` below version 5.
pub type EndReply = Option<Session>;

/// The cause of an abort and the client to record with it.
#[derive(Debug, Clone, Copy)]
pub(super) struct AbortOrigin<'a> {
    pub(super) cause: Cause,
    pub(super) client: Option<&'a Client>,
}

/// Handles EndTxn: decides to commit or abort, or recognizes a retry.
pub fn end_txn(entry: Option<&TxnEntry>, request: &EndTxn, ctx: &Ctx) -> Decision<EndReply> {
    let Some(entry) = entry else {
        return Decision::Refuse(TxnError::InvalidProducerIdMapping);
    };
    if request.version < 5 {
        return end_v1(entry, request, ctx);
    }
    let Session { pid, epoch } = request.session;
    // The client already has the producer ID that replaces an exhausted one in Complete*.
    if is_next_session(entry, request.session) {
        return Decision::Wait(PREVIOUS_TXN_WAIT_MS, TxnError::ConcurrentTransactions);
    }
    if is_retry(entry, request.session) {
        return handle_retry(entry, request.commit);
    }
    match check_session(entry, pid, epoch, false) {
        // `i16::MAX` only fences a retired producer ID; no producer is given that epoch.
        Ok(()) if epoch.0 > EPOCH_LAST => Decision::Refuse(TxnError::ProducerFenced),
        Ok(()) => end_v2(entry, request, ctx),
        Err(error) => Decision::Refuse(error),
    }
}

/// EndTxn below version 5. The epoch is not bumped, so a retry looks like the original request.
fn end_v1(entry: &TxnEntry, request: &EndTxn, ctx: &Ctx) -> Decision<EndReply> {
    let Session { pid, epoch } = request.session;
    // The flag selects `INVALID_PRODUCER_EPOCH (47)` instead of `PRODUCER_FENCED (90)`.
    if let Err(error) = check_session(entry, pid, epoch, request.version < 2) {
        return Decision::Refuse(error);
    }
    if entry.state == TxnState::Ongoing {
        let mut next = entry.clone();
        next.state = TxnState::prepare(request.commit);
        next.coordinator_epoch = Some(ctx.slot_epoch);
        next.txn_version = ctx.version.min(1);
        next.client.clone_from(&request.client);
        let then = AfterPersist::Finish(None, TxnError::CoordinatorNotAvailable);
        return persist(entry.state, next, Vec::new(), Cause::Client, ctx, then);
    }
    match (entry.state.prepared(), entry.state.completed()) {
        (Some(commit), _) => handle_prepared(commit == request.commit),
        (_, Some(commit)) if commit == request.commit => Decision::Answer(None),
        _ => Decision::Refuse(TxnError::InvalidTxnState),
    }
}

/// EndTxn from version 5 (transaction protocol 2), for a request with the current epoch.
fn end_v2(entry: &TxnEntry, request: &EndTxn, ctx: &Ctx) -> Decision<EndReply> {
    // `record_epoch`, the epoch of the records, is set only if the decision bumped the epoch.
    match (entry.state.prepared(), entry.record_epoch) {
        // An EndTxn below version 5 made the decision and did not bump the epoch.
        (Some(decided), None) => return handle_prepared(decided == request.commit),
        // The client already has the bumped epoch: the coordinator responded, then crashed before
        // it saved Complete*.
        (Some(_), Some(_)) => {
            return Decision::Wait(PREVIOUS_TXN_WAIT_MS, TxnError::ConcurrentTransactions);
        }
        (None, _) => {}
    }
    if entry.state != TxnState::Ongoing {
        if request.commit {
            return Decision::Refuse(TxnError::InvalidTxnState);
        }
        // This abort counts as a new transaction, so the previous one must finish (`INV-T2`).
        if entry.awaits_markers() {
            return Decision::Wait(PREVIOUS_TXN_WAIT_MS, TxnError::ConcurrentTransactions);
        }
    }
    let mut next = entry.clone();
    if entry.state != TxnState::Ongoing {
        next.clear_transaction();
        next.start_ms = Some(ctx.now_ms);
        next.txn_seq += 1;
    }
    next.client.clone_from(&request.client);
    let Some(mut next) = bump_epoch(next, 2, ctx) else {
        // The caller allocates a producer ID, and calls again with it in `ctx.spare`.
        return Decision::NeedsId;
    };
    next.state = TxnState::prepare(request.commit);
    let reply = match next.next_pid {
        Some(pid) => Session {
            pid,
            epoch: ProducerEpoch(0),
        },
        None => Session {
            pid: next.pid,
            epoch: next.epoch,
        },
    };
    let fences = retirement_fence(&next);
    let then = AfterPersist::Finish(Some(reply), TxnError::CoordinatorNotAvailable);
    persist(entry.state, next, fences, Cause::Client, ctx, then)
}

/// Whether the request carries the producer ID and epoch from just before the last bump.
fn is_retry(entry: &TxnEntry, session: Session) -> bool {
    let old_epoch = i32::from(entry.epoch.0) - 1;
    let is_previous_epoch =
        session.pid == entry.pid && session.epoch.0 >= 0 && i32::from(session.epoch.0) == old_epoch;
    let rotated =
        entry.prev_pid == Some(session.pid) && session.epoch.0 == EPOCH_LAST && entry.epoch.0 == 0;
    is_previous_epoch || rotated
}

/// Handles a request with the previous epoch: its response was lost, or its producer was fenced.
fn handle_retry(entry: &TxnEntry, commit: bool) -> Decision<EndReply> {
    // Never return an epoch that belongs to another producer instance or only serves as a fence.
    // `last_epoch` is set only if the previous epoch may still be used for retries.
    let owns_epoch = entry.last_epoch.is_some() && entry.epoch.0 <= EPOCH_LAST;
    match (entry.state.prepared(), entry.state.completed()) {
        (Some(decided), _) => handle_prepared(decided == commit),
        (_, Some(decided)) if decided != commit => Decision::Refuse(TxnError::InvalidTxnState),
        (_, Some(_)) if owns_epoch => Decision::Answer(Some(Session {
            pid: entry.pid,
            epoch: entry.epoch,
        })),
        _ => Decision::Refuse(TxnError::ProducerFenced),
    }
}

/// Handles EndTxn in Prepare*. A retry of the `same` decision waits for the markers. The opposite
/// one gets `CONCURRENT_TRANSACTIONS (51)`, as clients treat `INVALID_TXN_STATE (48)` as fatal.
fn handle_prepared(same: bool) -> Decision<EndReply> {
    if same {
        Decision::Wait(END_WAIT_MS, TxnError::CoordinatorNotAvailable)
    } else {
        Decision::Refuse(TxnError::ConcurrentTransactions)
    }
}

/// Aborts an open transaction and bumps the epoch. The markers carry the new epoch, and a fence
/// makes every partition reject later batches with the old one.
pub(super) fn abort_open<R>(
    entry: &TxnEntry,
    origin: AbortOrigin<'_>,
    ctx: &Ctx,
    then: AfterPersist<R>,
) -> Decision<R> {
    let mut next = entry.clone();
    next.client = origin.client.cloned();
    let Some(mut next) = bump_epoch(next, ctx.version, ctx) else {
        return Decision::NeedsId;
    };
    next.state = TxnState::PrepareAbort;
    let fences = vec![Fence {
        pid: next.pid,
        epoch: next.epoch,
    }];
    persist(entry.state, next, fences, origin.cause, ctx, then)
}

/// Bumps the entry's epoch under transaction protocol `version`. Returns `None` if the epochs are
/// exhausted and `ctx` has no spare producer ID to rotate to.
fn bump_epoch(mut next: TxnEntry, version: i8, ctx: &Ctx) -> Option<TxnEntry> {
    if version >= 2 && next.epoch.0 >= EPOCH_LAST {
        next.next_pid = Some(ctx.spare?);
    }
    let old_epoch = next.epoch;
    next.epoch = ProducerEpoch(old_epoch.0.saturating_add(1));
    next.record_epoch = Some(old_epoch);
    next.last_epoch = (version >= 2).then_some(old_epoch);
    next.coordinator_epoch = Some(ctx.slot_epoch);
    next.txn_version = version;
    Some(next)
}

/// If the producer ID is being rotated, returns the fence that retires it permanently.
fn retirement_fence(next: &TxnEntry) -> Vec<Fence> {
    let fence = next.next_pid.map(|_| Fence {
        pid: next.pid,
        epoch: ProducerEpoch(i16::MAX),
    });
    fence.into_iter().collect()
}
