//! The steps that every transaction request shares: decide it under the lock of its slot (the hash
//! bucket of its transactional ID), persist the change, apply its effects and respond. The effects
//! are fencing old producer epochs and writing markers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use store_adapter::fault::{Fault, planted};
use store_adapter::ids::ProducerId;
use tokio::sync::{oneshot, watch};

use super::slot::Slot;
use super::{SLOT_IDS_MAX, SlotCell, Txns};
use crate::machine::txn::{
    self, AfterPersist, Change, Ctx, Decision, END_WAIT_MS, TxnEntry, TxnError,
};

/// Initial backoff between attempts to complete a prepared transaction. It doubles up to
/// `FINISH_BACKOFF_MAX`.
const FINISH_BACKOFF: Duration = Duration::from_millis(10);
const FINISH_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long the request's own task retries before it leaves the work to [`Txns::reconcile`].
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// What a request does after one evaluation of the state machine.
enum Step<R> {
    Respond(R),
    /// Allocate a producer ID, then decide again.
    NeedsProducerId,
    /// An earlier change to this ID is not durable yet.
    Busy,
    /// Decide again when the slot changes; fail with the error after this many milliseconds.
    Wait(u64, TxnError),
    /// The change is queued for writing, and the receiver reports when it is durable.
    Persist(
        oneshot::Receiver<Result<(), TxnError>>,
        Box<Change>,
        AfterPersist<R>,
    ),
}

/// A request's deadline on the monotonic clock, set when it first waits.
#[derive(Debug, Default)]
struct Deadline(Option<Duration>);

impl Txns {
    /// Like `run_request`, with an ownership check for every response that involves no write.
    pub(super) async fn decide<R: Clone>(
        &self,
        id: &str,
        decide: impl Fn(Option<&TxnEntry>, &Ctx) -> Decision<R>,
    ) -> Result<R, TxnError> {
        self.run_request(id, |_| true, decide).await
    }

    /// Runs `decide` on the ID's entry until it yields a response. `needs_owner_check` returns
    /// whether a response that involves no write needs an ownership check. A rejection always needs
    /// one.
    pub(super) async fn run_request<R: Clone>(
        &self,
        id: &str,
        needs_owner_check: impl Fn(&R) -> bool,
        decide: impl Fn(Option<&TxnEntry>, &Ctx) -> Decision<R>,
    ) -> Result<R, TxnError> {
        // A broker that has lost contact with its cluster may no longer be the coordinator.
        if !self.shared.ports.homes.is_current() {
            return Err(TxnError::NotCoordinator);
        }
        let slot = self.slot(id)?;
        let id: Arc<str> = id.into();
        let (mut busy_deadline, mut deadline) = (Deadline::default(), Deadline::default());
        let mut new_pid = None;
        loop {
            let mut changes = slot.lock().changes.subscribe();
            let step = match self.step(slot, &id, new_pid, &needs_owner_check, &decide) {
                Ok(step) => step,
                Err(error) => {
                    self.check_ownership(slot).await?;
                    return Err(error);
                }
            };
            match step {
                Step::Respond(reply) => {
                    if needs_owner_check(&reply) {
                        self.check_ownership(slot).await?;
                    }
                    return Ok(reply);
                }
                Step::NeedsProducerId => new_pid = Some(self.next_id().await?),
                Step::Busy => {
                    if !self
                        .wait(&mut busy_deadline, &mut changes, END_WAIT_MS)
                        .await
                    {
                        return Err(TxnError::ConcurrentTransactions);
                    }
                }
                Step::Wait(ms, timeout_error) => {
                    if !self.wait(&mut deadline, &mut changes, ms).await {
                        return Err(timeout_error);
                    }
                }
                Step::Persist(durable, change, then) => {
                    let finish = !matches!(then, AfterPersist::Answer(_));
                    self.spawn_effects(slot, &id, durable, *change, finish)
                        .await?;
                    new_pid = None;
                    match then {
                        AfterPersist::Answer(reply) => return Ok(reply),
                        AfterPersist::Finish(reply, timeout_error) => {
                            return self
                                .wait_until_complete(slot, &id)
                                .await
                                .then_some(reply)
                                .ok_or(timeout_error);
                        }
                        // The open transaction is now in `PrepareAbort`. The next iteration waits
                        // for it to complete.
                        AfterPersist::AskAgain(_) => {}
                    }
                }
            }
        }
    }

    /// Checks on the volume that this broker still owns the slot, before a response based only on
    /// memory. A replaced owner misses later changes, and could report an open transaction as
    /// ended.
    pub(super) async fn check_ownership(&self, slot: &SlotCell) -> Result<(), TxnError> {
        let (waiter, result) = oneshot::channel();
        {
            let mut state = slot.lock();
            state.check_ready()?;
            state.request_owner_check(waiter);
            self.queue_slot(slot, &mut state);
        }
        result.await.unwrap_or(Err(TxnError::NotCoordinator))
    }

    /// Evaluates `decide` once under the slot lock. If the ID has a pending change, the request
    /// must wait, unless its response needs no ownership check. Such a response only confirms an
    /// open transaction, and is validated again where it is used.
    fn step<R>(
        &self,
        slot: &SlotCell,
        id: &Arc<str>,
        new_pid: Option<ProducerId>,
        needs_owner_check: impl Fn(&R) -> bool,
        decide: impl Fn(Option<&TxnEntry>, &Ctx) -> Decision<R>,
    ) -> Result<Step<R>, TxnError> {
        let mut state = slot.lock();
        state.check_ready()?;
        let ctx = self.ctx(&state, new_pid);
        if state.is_pending(id) {
            return Ok(match decide(state.entry(id), &ctx) {
                Decision::Answer(reply) if !needs_owner_check(&reply) => Step::Respond(reply),
                _ => Step::Busy,
            });
        }
        match decide(state.entry(id), &ctx) {
            Decision::Answer(reply) => Ok(Step::Respond(reply)),
            Decision::Refuse(error) => Err(error),
            Decision::NeedsId => Ok(Step::NeedsProducerId),
            Decision::Wait(ms, timeout_error) => Ok(Step::Wait(ms, timeout_error)),
            Decision::Persist(change, then) => {
                if state.entry(id).is_none() && state.len() >= SLOT_IDS_MAX {
                    return Err(TxnError::CoordinatorNotAvailable);
                }
                let (waiter, durable) = oneshot::channel();
                state.put(id, change.next.as_ref(), Some(waiter))?;
                self.queue_slot(slot, &mut state);
                Ok(Step::Persist(durable, change, then))
            }
        }
    }

    /// The state machine's inputs. `slot_epoch` is Kafka's coordinator epoch, which markers carry.
    pub(super) fn ctx(&self, slot: &Slot, new_pid: Option<ProducerId>) -> Ctx {
        Ctx {
            now_ms: self.shared.env.clock.wall_ms(),
            slot_epoch: i32::try_from(slot.epoch.assignment).unwrap_or(i32::MAX),
            version: self.shared.version.load(Ordering::Relaxed),
            max_timeout_ms: self.shared.config.max_timeout_ms,
            spare: new_pid,
        }
    }

    /// Hands the slot to an I/O task, which performs its pending writes and ownership checks.
    pub(super) fn queue_slot(&self, slot: &SlotCell, state: &mut Slot) {
        if !std::mem::replace(&mut state.queued, true) {
            self.shared.queue.push(slot.clone());
        }
    }

    async fn next_id(&self) -> Result<ProducerId, TxnError> {
        let id = self.shared.ports.ids.next_id().await;
        id.map_err(|error| {
            tracing::warn!(%error, "failed to allocate a producer id for a transactional id");
            TxnError::CoordinatorLoading
        })
    }

    /// Applies a change's effects in a separate task, and waits until the change is durable and its
    /// fences are published (`INV-T4`). If `finish` is set, the task then completes the
    /// transaction.
    async fn spawn_effects(
        &self,
        slot: &SlotCell,
        id: &Arc<str>,
        durable: oneshot::Receiver<Result<(), TxnError>>,
        change: Change,
        finish: bool,
    ) -> Result<(), TxnError> {
        let (txns, slot, id) = (self.clone(), slot.clone(), id.clone());
        let (done, wait) = oneshot::channel();
        let task = async move {
            let outcome = txns.apply_effects(&slot, &id, durable, change).await;
            done.send(outcome)
                .unwrap_or_else(|_| tracing::trace!("result dropped; the caller is gone"));
            if finish {
                // Even after an error the decision may be durable, and its records need markers.
                txns.finish_with_retries(&slot, &id, outcome.is_err()).await;
            }
        };
        drop(self.shared.env.runtime.spawn("txn-effects", Box::pin(task)));
        wait.await.unwrap_or(Err(TxnError::NotCoordinator))
    }

    /// Waits until a change is durable (`INV-T1`), then records it in the history and publishes its
    /// fences.
    async fn apply_effects(
        &self,
        slot: &SlotCell,
        id: &str,
        durable: oneshot::Receiver<Result<(), TxnError>>,
        change: Change,
    ) -> Result<(), TxnError> {
        // Tests can plant a bug that skips this wait.
        if !planted(Fault::PrepareBeforeDurable) {
            durable.await.unwrap_or(Err(TxnError::NotCoordinator))?;
        }
        if let Some(transition) = &change.transition {
            let number = slot.lock().number;
            self.shared.ports.history.record(number, id, transition);
        }
        self.publish_fences(change.fences).await
    }

    /// Completes a newly prepared transaction. Transient failures are retried with a short backoff,
    /// because a client is waiting. Lasting failures are left to the periodic [`Txns::reconcile`].
    ///
    /// Set `republish_fence` if the transaction's fence may not have been published.
    async fn finish_with_retries(self, slot: &SlotCell, id: &str, republish_fence: bool) {
        let clock = self.shared.env.clock.clone();
        let end = clock.monotonic() + FINISH_TIMEOUT;
        // Hold only a weak reference while sleeping, so that the service can shut down.
        let weak = Arc::downgrade(&self.shared);
        let (mut txns, mut backoff) = (self, FINISH_BACKOFF);
        loop {
            let finished = txns.finish(slot, id, republish_fence).await;
            let is_unfinished = slot.lock().is_unfinished(id);
            let next = clock.monotonic() + backoff;
            match finished {
                Err(error) if backoff == FINISH_BACKOFF => {
                    tracing::warn!(
                        %error,
                        %id,
                        "failed to complete a prepared transaction; will retry"
                    );
                }
                Err(error) => tracing::debug!(
                    %error,
                    %id,
                    "still unable to complete the transaction"
                ),
                Ok(()) => {}
            }
            if !is_unfinished || next > end {
                return;
            }
            drop(txns);
            clock.sleep(backoff).await;
            backoff = (backoff * 2).min(FINISH_BACKOFF_MAX);
            match weak.upgrade() {
                Some(shared) => txns = Self { shared },
                None => return,
            }
        }
    }

    async fn publish_fences(&self, fences: Vec<txn::Fence>) -> Result<(), TxnError> {
        if fences.is_empty() {
            return Ok(());
        }
        let published = self.shared.ports.fences.publish(fences).await;
        published.map_err(|error| {
            tracing::warn!(%error, "failed to publish producer fences");
            TxnError::CoordinatorNotAvailable
        })
    }

    /// Waits until the ID has no prepared transaction. Returns `false` on timeout or loss of the
    /// slot.
    async fn wait_until_complete(&self, slot: &SlotCell, id: &str) -> bool {
        let mut deadline = Deadline::default();
        loop {
            let mut changes = {
                let state = slot.lock();
                let entry = state.entry(id);
                let prepared = entry.is_some_and(|entry| entry.state.prepared().is_some());
                match state.check_ready() {
                    Ok(()) if !prepared => return true,
                    Err(TxnError::NotCoordinator) => return false,
                    _ => {}
                }
                state.changes.subscribe()
            };
            if !self.wait(&mut deadline, &mut changes, END_WAIT_MS).await {
                return false;
            }
        }
    }

    /// Waits for the slot to change. Returns `false` once `ms` have passed since the first wait.
    async fn wait(
        &self,
        deadline: &mut Deadline,
        changes: &mut watch::Receiver<u64>,
        ms: u64,
    ) -> bool {
        let clock = &self.shared.env.clock;
        let now = clock.monotonic();
        let end = *deadline.0.get_or_insert(now + Duration::from_millis(ms));
        let Some(remaining) = end
            .checked_sub(now)
            .filter(|remaining| !remaining.is_zero())
        else {
            return false;
        };
        tokio::select! {
            biased;
            changed = changes.changed() => changed.is_ok(),
            () = clock.sleep(remaining) => false,
        }
    }
}
