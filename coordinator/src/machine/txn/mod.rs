//! The transaction coordinator's state machine for one transactional ID: one pure function per
//! request.
//!
//! Each function returns a [`Decision`]. Its change must be durable before any marker is written or
//! the response is sent (`INV-T1`). Markers are not part of the decision: they are derived from the
//! state ([`dispatch_of`], [`plan`]). The original request, its retries, periodic recovery and a
//! new coordinator therefore finish a transaction the same way. Every step is safe to repeat.

mod add;
mod dispatch;
mod end;
mod entry;
mod error;
mod init;
mod server;
mod trace;
mod view;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod matrix_tests;
#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod vector_tests;

use std::sync::Arc;

use store_adapter::ids::{ProducerEpoch, ProducerId};
use uuid::Uuid;

pub use add::{
    AddKind, AddResult, GROUPS_MAX, PARTITIONS_MAX, VerifyResult, add_groups, add_partitions,
};
pub use add::{partitions_of, verify_group, verify_partitions};
pub use dispatch::{Destination, Dispatch, Plan, QueueEntryName};
pub use dispatch::{confirm, dispatch_of, forget_deleted, plan, reroute};
pub use end::{EndReply, EndTxn, end_txn};
pub use entry::{
    Client, EPOCH_LAST, Groups, PendingDecision, PendingWork, TIMEOUT_DEFAULT_MS, TopicIds,
    TopicPartitions, TxnEntry, TxnState,
};
pub use error::TxnError;
pub use init::{InitProducerId, InitReply, Session, init_producer_id};
pub(crate) use server::retire;
pub use server::{abort, complete, expire, is_expired, is_timed_out, time_out};
pub use trace::{Trace, Traces, WritePosition};
pub use view::{Outline, TxnView, awaiting_marker, merge, outline, producers, view_of};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    AddKind as AddClass, AddResult as Added, AfterPersist as Then, Destination as Home,
    PREVIOUS_TXN_WAIT_MS as GATE_WAIT_MS, PendingDecision as Owed, PendingWork as OwedEntry,
    QueueEntryName as EntryName, RequestedPartition as Named, TxnView as Shown,
    VerifyResult as Verified, WritePosition as Written, awaiting_marker as undecided,
    dispatch_of as owed_by, is_timed_out as is_overdue, view_of as shown,
};

/// How long a request may wait for the previous transaction to finish, in ms. Waiting is faster
/// than returning an error, because clients back off for 20 to 100 ms before they retry.
pub const PREVIOUS_TXN_WAIT_MS: u64 = 100;
/// How long EndTxn may wait for its markers, in ms.
pub const END_WAIT_MS: u64 = 2_000;

/// The inputs of a decision other than the entry and the request.
#[derive(Debug, Clone, Copy)]
pub struct Ctx {
    /// The current time, in ms since the Unix epoch.
    pub now_ms: i64,
    /// The coordinator epoch for this transactional ID, which its markers carry.
    pub slot_epoch: i32,
    /// The finalized `transaction.version`, 0 to 2. Aborts that the coordinator starts use it.
    pub version: i8,
    /// `transaction.max.timeout.ms`.
    pub max_timeout_ms: i32,
    /// A fresh producer ID, in case the decision needs one. It is discarded if not used.
    pub spare: Option<ProducerId>,
}

/// Why a transition happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The client requested it.
    Client,
    /// InitProducerId arrived while a transaction was open.
    NewSession,
    /// The transaction was open for longer than its timeout.
    Reaper,
    /// An administrator aborted the transaction.
    Admin,
    /// The outcome is durable in every partition and group, or durably queued for its broker.
    Finished,
    /// The transactional ID was idle for `transactional.id.expiration.ms`.
    Expired,
}

impl Cause {
    /// The name used in the transaction history.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::NewSession => "new-session",
            Self::Reaper => "reaper",
            Self::Admin => "admin",
            Self::Finished => "finished",
            Self::Expired => "expired",
        }
    }
}

/// One record of the transaction history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The time of the transition, in ms since the Unix epoch.
    pub at_ms: i64,
    /// The producer ID after the transition.
    pub pid: ProducerId,
    /// The producer epoch after the transition.
    pub epoch: ProducerEpoch,
    /// The number of this ID's latest transaction. It is unrelated to batch sequence numbers.
    pub txn_seq: u64,
    /// The previous state.
    pub from: TxnState,
    /// The new state.
    pub to: TxnState,
    /// The reason for the transition.
    pub cause: Cause,
    /// The client that last changed the entry.
    pub client: Option<Client>,
    /// The partitions in the transaction.
    pub partitions: TopicPartitions,
    /// The consumer groups in the transaction.
    pub groups: Groups,
}

/// Tells every partition to reject a producer's data batches below an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence {
    /// The producer.
    pub pid: ProducerId,
    /// The lowest epoch that is still accepted.
    pub epoch: ProducerEpoch,
}

/// A state change to persist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The new entry; `None` removes the transactional ID.
    pub next: Option<TxnEntry>,
    /// Fences to publish durably after the entry is written and before the response (`INV-T4`).
    pub fences: Vec<Fence>,
    /// The history record to append once the change is durable.
    pub transition: Option<Transition>,
}

/// How to respond to a request once its change is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AfterPersist<R> {
    /// Respond immediately.
    Answer(R),
    /// Respond when the transaction is complete, or with the error after [`END_WAIT_MS`].
    Finish(R, TxnError),
    /// Evaluate the request again when the transaction is complete, or respond with the error after
    /// [`PREVIOUS_TXN_WAIT_MS`].
    AskAgain(TxnError),
}

/// The result of evaluating a request against an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision<R> {
    /// Respond without changing the state.
    Answer(R),
    /// Reject the request without changing the state.
    Refuse(TxnError),
    /// Make the change durable, then respond as specified.
    Persist(Box<Change>, AfterPersist<R>),
    /// Evaluate the request again when the state changes, or fail after this many ms.
    Wait(u64, TxnError),
    /// Allocate a producer ID and evaluate the request again with it in [`Ctx::spare`].
    NeedsId,
}

/// A topic partition named in a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct RequestedPartition {
    /// The topic name.
    pub topic: Arc<str>,
    /// The topic ID; `None` if the topic or partition does not exist.
    pub topic_id: Option<Uuid>,
    /// The partition index.
    pub partition: i32,
}

fn transition(from: TxnState, next: &TxnEntry, cause: Cause, ctx: &Ctx) -> Transition {
    Transition {
        at_ms: ctx.now_ms,
        pid: next.pid,
        epoch: next.epoch,
        txn_seq: next.txn_seq,
        from,
        to: next.state,
        cause,
        client: next.client.clone(),
        partitions: next.partitions.clone(),
        groups: next.groups.clone(),
    }
}

fn persist<R>(
    from: TxnState,
    mut next: TxnEntry,
    fences: Vec<Fence>,
    cause: Cause,
    ctx: &Ctx,
    then: AfterPersist<R>,
) -> Decision<R> {
    next.last_update_ms = ctx.now_ms;
    let record = transition(from, &next, cause, ctx);
    let change = Change {
        next: Some(next),
        fences,
        transition: Some(record),
    };
    Decision::Persist(Box::new(change), then)
}

/// Whether `session` (a request's producer ID and epoch) has the new ID that replaces an exhausted
/// one when the transaction completes. A client can hold it early if EndTxn responded and the
/// coordinator crashed before it saved the completion.
fn is_next_session(entry: &TxnEntry, session: Session) -> bool {
    entry.next_pid == Some(session.pid) && session.epoch.0 == 0
}

/// Checks a request's producer ID and epoch against the entry. `lacks_producer_fenced` means that
/// the request's API version has no `PRODUCER_FENCED (90)`.
fn check_session(
    entry: &TxnEntry,
    pid: ProducerId,
    epoch: ProducerEpoch,
    lacks_producer_fenced: bool,
) -> Result<(), TxnError> {
    if entry.pid != pid {
        return Err(TxnError::InvalidProducerIdMapping);
    }
    if entry.epoch != epoch {
        return Err(TxnError::ProducerFenced.downgrade_fenced(lacks_producer_fenced));
    }
    Ok(())
}
