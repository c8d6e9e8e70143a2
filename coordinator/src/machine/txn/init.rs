//! InitProducerId for a transactional ID: bumps the epoch and fences the previous producer.

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::end::{AbortOrigin, abort_open};
use super::{
    AfterPersist, Cause, Client, Ctx, Decision, EPOCH_LAST, Fence, PREVIOUS_TXN_WAIT_MS, TxnEntry,
    TxnError, TxnState, is_next_session, persist,
};

/// A producer ID and epoch, which together identify a producer session.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Session {
    /// The producer ID.
    pub pid: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

/// The producer ID and epoch that InitProducerId returns.
pub type InitReply = Session;

/// An InitProducerId request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitProducerId {
    /// The API version, 0 to 5.
    pub version: i16,
    /// Whether the transactional ID is the empty string.
    pub id_is_empty: bool,
    /// `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// The client's current producer ID and epoch (version 3 and later); both -1 if it has none.
    pub claimed: Session,
    /// The client that sent the request.
    pub client: Option<Client>,
}

impl InitProducerId {
    /// The client's current producer ID and epoch, if any. It is an error to specify only one.
    fn client_session(&self) -> Result<Option<Session>, TxnError> {
        match (self.claimed.pid.0, self.claimed.epoch.0) {
            (-1, -1) => Ok(None),
            (-1, _) | (_, -1) => Err(TxnError::InvalidRequest),
            _ => Ok(Some(self.claimed)),
        }
    }
}

/// Handles InitProducerId: starts a new session, or bumps an existing producer's epoch (KIP-360).
pub fn init_producer_id(
    entry: Option<&TxnEntry>,
    request: &InitProducerId,
    ctx: &Ctx,
) -> Decision<InitReply> {
    let provided = match request.client_session() {
        Ok(provided) => provided,
        Err(error) => return Decision::Refuse(error),
    };
    if request.id_is_empty {
        return Decision::Refuse(TxnError::InvalidRequest);
    }
    if request.timeout_ms <= 0 || request.timeout_ms > ctx.max_timeout_ms {
        return Decision::Refuse(TxnError::InvalidTransactionTimeout);
    }
    let Some(entry) = entry else {
        return init_new_id(request, ctx);
    };
    let lacks_producer_fenced = request.version < 4;
    match init_existing_id(entry, provided, request, ctx) {
        Decision::Refuse(error) => Decision::Refuse(error.downgrade_fenced(lacks_producer_fenced)),
        decision => decision,
    }
}

/// Gives an unknown transactional ID a fresh producer ID, ignoring any in the request.
fn init_new_id(request: &InitProducerId, ctx: &Ctx) -> Decision<InitReply> {
    let Some(pid) = ctx.spare else {
        // The caller allocates a producer ID, and calls again with it in `ctx.spare`.
        return Decision::NeedsId;
    };
    let mut next = TxnEntry::new(pid, request.timeout_ms, ctx.now_ms);
    next.client.clone_from(&request.client);
    let reply = Session {
        pid,
        epoch: next.epoch,
    };
    let then = AfterPersist::Answer(reply);
    persist(TxnState::Empty, next, Vec::new(), Cause::Client, ctx, then)
}

fn init_existing_id(
    entry: &TxnEntry,
    provided: Option<Session>,
    request: &InitProducerId,
    ctx: &Ctx,
) -> Decision<InitReply> {
    // A producer ID is replaced (rotated) at `EPOCH_LAST`, the highest usable epoch. The client may
    // still hold the old ID, or already hold the next one if a crash followed its EndTxn response.
    let is_known_pid = |provided: Session| {
        let rotated = entry.prev_pid == Some(provided.pid) && provided.epoch.0 >= EPOCH_LAST;
        provided.pid == entry.pid || rotated || is_next_session(entry, provided)
    };
    if provided.is_some_and(|provided| !is_known_pid(provided)) {
        return Decision::Refuse(TxnError::ProducerFenced);
    }
    // Wait until the previous transaction is complete and its markers are confirmed (`INV-T2`).
    if entry.state.prepared().is_some() || entry.awaits_markers() {
        return Decision::Wait(PREVIOUS_TXN_WAIT_MS, TxnError::ConcurrentTransactions);
    }
    if entry.state == TxnState::Ongoing && !planted(Fault::RejoinWithoutAbort) {
        // Abort first, or the new producer could commit records that the old one wrote. Only a bug
        // planted by the simulation skips this. The coordinator evaluates the request again once
        // the abort is complete.
        let then = AfterPersist::AskAgain(TxnError::ConcurrentTransactions);
        let origin = AbortOrigin {
            cause: Cause::NewSession,
            client: request.client.as_ref(),
        };
        return abort_open(entry, origin, ctx, then);
    }
    match next_session(entry, provided, ctx) {
        Ok(Some(bump)) => persist_session(entry, bump, request, ctx),
        Ok(None) => Decision::NeedsId,
        Err(error) => Decision::Refuse(error),
    }
}

/// The entry's producer IDs and epochs after InitProducerId.
#[derive(Debug, Clone, Copy)]
struct EpochBump {
    session: Session,
    /// The previous epoch, if a request that carries it counts as a retry.
    last_epoch: Option<ProducerEpoch>,
    prev_pid: Option<ProducerId>,
}

/// Chooses the next epoch, rotating the producer ID if its epochs are exhausted. Returns `None` if
/// that needs a spare producer ID and `ctx` has none.
fn next_session(
    entry: &TxnEntry,
    provided: Option<Session>,
    ctx: &Ctx,
) -> Result<Option<EpochBump>, TxnError> {
    let is_current = provided.is_none_or(|c| c.pid == entry.pid && c.epoch == entry.epoch);
    if entry.epoch.0 >= EPOCH_LAST {
        if !is_current {
            return Err(TxnError::UnknownServerError);
        }
        let bump = ctx.spare.map(|pid| EpochBump {
            session: Session {
                pid,
                epoch: ProducerEpoch(0),
            },
            last_epoch: provided.map(|_| entry.epoch),
            prev_pid: Some(entry.pid),
        });
        return Ok(bump);
    }
    let (epoch, last_epoch) = if is_current {
        let epoch = ProducerEpoch(entry.epoch.0 + 1);
        (epoch, provided.map(|_| entry.epoch))
    } else if provided.is_some_and(|provided| is_previous_session(entry, provided)) {
        // A retry after a lost response: return the same epoch again.
        (entry.epoch, entry.last_epoch)
    } else {
        return Err(TxnError::ProducerFenced);
    };
    Ok(Some(EpochBump {
        session: Session {
            pid: entry.pid,
            epoch,
        },
        last_epoch,
        prev_pid: entry.prev_pid,
    }))
}

/// Whether `provided` is the session before the current one. Right after a rotation, that session
/// has the previous producer ID.
fn is_previous_session(entry: &TxnEntry, provided: Session) -> bool {
    let rotated = entry.last_epoch.is_some_and(|last| last > entry.epoch);
    let pid = if rotated {
        entry.prev_pid
    } else {
        Some(entry.pid)
    };
    entry.last_epoch == Some(provided.epoch) && pid == Some(provided.pid)
}

/// Resets the entry to `Empty` for the new session. The fences make all partitions reject lower
/// epochs, so one at `i16::MAX` retires a producer ID.
fn persist_session(
    entry: &TxnEntry,
    bump: EpochBump,
    request: &InitProducerId,
    ctx: &Ctx,
) -> Decision<InitReply> {
    let mut next = entry.clone();
    next.pid = bump.session.pid;
    next.epoch = bump.session.epoch;
    next.last_epoch = bump.last_epoch;
    next.prev_pid = bump.prev_pid;
    next.state = TxnState::Empty;
    next.clear_transaction();
    next.start_ms = None;
    next.timeout_ms = request.timeout_ms;
    next.client.clone_from(&request.client);
    let mut fences = Vec::new();
    if bump.session.pid == entry.pid {
        if bump.session.epoch.0 > 0 {
            fences.push(Fence {
                pid: entry.pid,
                epoch: bump.session.epoch,
            });
        }
        // Publish the retired ID's fence again, in case of a crash right after the rotation.
        fences.extend(entry.prev_pid.map(|pid| Fence {
            pid,
            epoch: ProducerEpoch(i16::MAX),
        }));
    } else {
        fences.push(Fence {
            pid: entry.pid,
            epoch: ProducerEpoch(i16::MAX),
        });
    }
    let then = AfterPersist::Answer(bump.session);
    persist(entry.state, next, fences, Cause::Client, ctx, then)
}
