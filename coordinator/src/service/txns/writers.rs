//! The I/O tasks that take ownership of (claim), read and write the transaction state files. There
//! is one file per slot, a hash bucket of transactional IDs. A slot is queued at most once, so its
//! file has one writer at a time. Different slots are written concurrently.
//!
//! The error `Stale` means that another process has claimed the slot, which is then `Lost` to this
//! one. After a write with an unknown outcome, the file is reloaded, and then written again to make
//! it durable (`Phase::Rewrite`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use store_adapter::runtime::Env;
use tokio::sync::{Notify, Semaphore};

use super::files::{SlotFileError, SlotFiles};
use super::slot::{FileOperation, Phase, Slot};
use crate::volume::format::TxnSlotFile;

/// Number of I/O tasks, and so of slots that can be read or written concurrently.
pub(super) const WRITERS: usize = 16;
/// Backoff before a failed claim, read or write is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// How many times the backoff doubles for a slot that stays corrupt: up to 8 s.
const CORRUPT_DOUBLINGS: u32 = 4;

/// Counters of slot file writes.
#[derive(Debug, Default)]
pub struct TxnCounters {
    /// Successful writes. Each costs two syncs: the file and its directory.
    pub writes: AtomicU64,
    /// Writes that failed or whose outcome is unknown.
    pub failed_writes: AtomicU64,
}

/// FIFO queue of slots that have work. Bounded by the number of slots.
#[derive(Debug)]
pub(super) struct WriteQueue {
    slots: Mutex<VecDeque<Arc<Mutex<Slot>>>>,
    /// One permit per queued slot.
    ready: Semaphore,
}

impl WriteQueue {
    pub(super) fn new() -> Self {
        Self {
            slots: Mutex::default(),
            ready: Semaphore::new(0),
        }
    }

    /// Queues a slot. The caller must have set its `queued` flag.
    pub(super) fn push(&self, slot: Arc<Mutex<Slot>>) {
        self.slots.lock().push_back(slot);
        self.ready.add_permits(1);
    }

    /// Stops the writers once they finish their current operation.
    pub(super) fn close(&self) {
        self.ready.close();
    }

    async fn next(&self) -> Option<Arc<Mutex<Slot>>> {
        let permit = self.ready.acquire().await.ok()?;
        permit.forget();
        self.slots.lock().pop_front()
    }
}

/// One I/O task.
#[derive(Debug, Clone)]
pub(super) struct Writer {
    pub(super) env: Env,
    pub(super) files: Arc<dyn SlotFiles>,
    pub(super) queue: Arc<WriteQueue>,
    pub(super) counters: Arc<TxnCounters>,
    /// Notified when a reloaded slot has been rewritten and serves requests again.
    pub(super) slot_reloaded: Arc<Notify>,
    /// Number of transaction slots in the cluster.
    pub(super) slot_count: u32,
}

impl Writer {
    /// Serves slots until the queue is closed.
    pub(super) async fn run(self) {
        while let Some(slot) = self.queue.next().await {
            self.serve(slot).await;
        }
    }

    /// Performs one operation for a slot, and requeues the slot if it has more work.
    async fn serve(&self, slot: Arc<Mutex<Slot>>) {
        let (number, work) = {
            let mut state = slot.lock();
            (state.number, state.next_operation())
        };
        let succeeded = match work {
            None => true,
            Some(FileOperation::Claim(epoch)) => {
                let claimed = self.files.claim(number, epoch).await;
                self.on_loaded(&slot, claimed)
            }
            Some(FileOperation::Load) => {
                let outcome = self.files.load(number).await;
                self.on_loaded(&slot, outcome)
            }
            Some(FileOperation::Write(text)) => {
                let outcome = self.files.replace(number, text).await;
                self.on_written(&slot, outcome)
            }
            Some(FileOperation::CheckOwner) => {
                let outcome = self.files.check(number).await;
                on_owner_checked(&slot, outcome);
                true
            }
        };
        if !succeeded {
            self.retry_later(slot);
            return;
        }
        let more = {
            let mut state = slot.lock();
            state.queued = state.has_urgent_work();
            state.queued
        };
        if more {
            self.queue.push(slot);
        }
    }

    /// Requeues the slot after a backoff, which doubles while the slot stays corrupt.
    fn retry_later(&self, slot: Arc<Mutex<Slot>>) {
        let queue = self.queue.clone();
        let attempts = slot.lock().corrupt_attempts;
        let backoff = RETRY_BACKOFF * 2_u32.pow(attempts.saturating_sub(1).min(CORRUPT_DOUBLINGS));
        let backoff = self.env.clock.sleep(backoff);
        let task = async move {
            backoff.await;
            queue.push(slot);
        };
        drop(self.env.runtime.spawn("txn-slot-retry", Box::pin(task)));
    }

    /// Applies the result of a claim or read. Returns `false` if it must be retried.
    fn on_loaded(&self, slot: &Mutex<Slot>, loaded: Result<TxnSlotFile, SlotFileError>) -> bool {
        let mut state = slot.lock();
        if state.phase == Phase::Lost {
            return true;
        }
        let now_ms = self.env.clock.wall_ms();
        let outcome = loaded.and_then(|file| state.on_loaded(file, self.slot_count, now_ms));
        match outcome {
            Ok(()) => return true,
            Err(SlotFileError::Stale) => {
                on_fenced(&mut state);
                return true;
            }
            Err(SlotFileError::Damaged(reason)) => {
                if state.phase != Phase::Corrupt {
                    tracing::warn!(
                        slot = state.number,
                        why = reason,
                        "transaction slot is corrupt"
                    );
                }
                state.mark_corrupt();
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    slot = state.number,
                    "failed to load a transaction slot; will retry"
                );
            }
        }
        false
    }

    /// Applies the result of a write. Returns `false` if the slot must be retried after a backoff.
    fn on_written(&self, slot: &Mutex<Slot>, outcome: Result<(), SlotFileError>) -> bool {
        let count = match outcome {
            Ok(()) => &self.counters.writes,
            Err(_) => &self.counters.failed_writes,
        };
        count.fetch_add(1, Ordering::Relaxed);
        let mut state = slot.lock();
        match outcome {
            _ if state.phase == Phase::Lost => return true,
            Ok(()) => {
                let was_reloaded = state.phase == Phase::Rewrite;
                state.on_written();
                if was_reloaded {
                    self.slot_reloaded.notify_one();
                }
                return true;
            }
            Err(SlotFileError::Stale) => {
                on_fenced(&mut state);
                return true;
            }
            Err(SlotFileError::Damaged(reason)) => {
                tracing::warn!(
                    slot = state.number,
                    why = reason,
                    "transaction slot is corrupt"
                );
                state.mark_corrupt();
            }
            Err(SlotFileError::MaybeApplied(error)) => {
                tracing::warn!(
                    slot = state.number,
                    error,
                    "failed to write a transaction slot; the outcome is unknown"
                );
                state.on_write_uncertain();
            }
            Err(error @ SlotFileError::NotApplied(_)) => {
                tracing::warn!(slot = state.number, %error, "failed to write a transaction slot");
                state.on_write_failed();
            }
        }
        false
    }
}

fn on_fenced(state: &mut Slot) {
    tracing::info!(
        slot = state.number,
        "another process has taken over this transaction slot"
    );
    state.mark_lost();
}

fn on_owner_checked(slot: &Mutex<Slot>, outcome: Result<(), SlotFileError>) {
    let mut state = slot.lock();
    match outcome {
        _ if state.phase == Phase::Lost => {}
        Ok(()) => state.owner_confirmed(),
        Err(SlotFileError::Stale) => on_fenced(&mut state),
        Err(error) => {
            tracing::warn!(
                slot = state.number,
                %error,
                "failed to read the owner of a transaction slot"
            );
            state.owner_check_failed();
        }
    }
}
