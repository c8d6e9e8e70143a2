//! The handle through which callers queue commands for a shard, a set of logs with one writer task.
//! It bounds the queue's memory, and tracks the storage server's health for readiness checks.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::Claim;
use super::calls::no_response;
use super::plan::Command;
use crate::ids::ShardId;
use crate::store::{Commit, StoreError};

/// Limit on the bytes queued for the writer. The broker's request memory budget is tighter.
const QUEUE_BYTES_MAX: usize = 512 << 20;

pub(super) fn not_open(shard: ShardId) -> StoreError {
    StoreError::Offline(format!("shard {} is not open", shard.0))
}

/// Returns a command's outcome. Until then, the command counts against the queue's byte limit.
#[derive(Debug)]
pub(super) struct Reply {
    sender: oneshot::Sender<Result<(), StoreError>>,
    _reservation: OwnedSemaphorePermit,
}

impl Reply {
    pub(super) fn send(self, outcome: Result<(), StoreError>) {
        // The caller may have stopped waiting.
        self.sender.send(outcome).unwrap_or_default();
    }
}

pub(super) type Queued = (Command, Reply);

/// Signs that the server is down or rejects writes.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// Why the last garbage collection failed. That may succeed without sending a request, so its
    /// success clears only this error.
    pub(super) sweep_error: Option<StoreError>,
    /// Why the server rejected a commit, until it accepts a comparable one.
    pub(super) rejection: Option<StoreError>,
    /// Whether the commit in flight has timed out without an outcome.
    pub(super) is_overdue: bool,
}

impl Health {
    fn error(&self) -> Option<StoreError> {
        let cause = self.rejection.as_ref().or(self.sweep_error.as_ref());
        cause.cloned().or(self.is_overdue.then(no_response))
    }
}

#[derive(Debug)]
pub(super) struct Shard {
    /// This broker's proof of ownership.
    pub(super) claim: Claim,
    /// The writer's queue, or the reason why the shard is closed.
    queue: Mutex<Result<mpsc::UnboundedSender<Queued>, StoreError>>,
    queue_budget: Arc<Semaphore>,
    enqueued: Notify,
    health: Mutex<Health>,
    /// Canceled when the writer has ended.
    pub(super) writer_ended: CancellationToken,
}

impl Shard {
    pub(super) fn new(claim: Claim, queue: mpsc::UnboundedSender<Queued>) -> Self {
        Self {
            claim,
            queue: Mutex::new(Ok(queue)),
            queue_budget: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
            enqueued: Notify::new(),
            health: Mutex::default(),
            writer_ended: CancellationToken::new(),
        }
    }

    pub(super) fn check_open(&self) -> Result<(), StoreError> {
        self.queue.lock().as_ref().map(drop).map_err(Clone::clone)
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.check_open()?;
        self.health.lock().error().map_or(Ok(()), Err)
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.health.lock().rejection.is_some()
    }

    /// Updates the shard's health, and logs when the server fails or recovers.
    pub(super) fn update_health(&self, change: impl FnOnce(&mut Health)) {
        let (shard, mut health) = (self.claim.shard.0, self.health.lock());
        let (was_failing, was_rejected) = (health.error().is_some(), health.rejection.is_some());
        change(&mut health);
        let (current_error, is_rejected) = (health.error(), health.rejection.is_some());
        drop(health);
        match current_error {
            Some(error) if is_rejected && !was_rejected => {
                tracing::warn!(shard, %error, "failed to commit to the store");
            }
            None if was_rejected => tracing::info!(shard, "the store accepts commits again"),
            Some(error) if !was_failing => {
                tracing::warn!(shard, %error, "failed to reach the store");
            }
            None if was_failing => tracing::info!(shard, "the store responds again"),
            _ => {}
        }
    }

    pub(super) fn send(&self, command: Command) -> Commit {
        let bytes = u32::try_from(command.bytes()).unwrap_or(u32::MAX);
        let Ok(reservation) = Arc::clone(&self.queue_budget).try_acquire_many_owned(bytes) else {
            let reason = "too many writes are waiting for the store".to_owned();
            return Commit::ready(Err(StoreError::Unavailable(reason)));
        };
        let (sender, commit) = Commit::pair();
        let reply = Reply {
            sender,
            _reservation: reservation,
        };
        match &*self.queue.lock() {
            // If the writer has ended, the reply is dropped, and the caller sees an unknown
            // outcome.
            Ok(queue) => drop(queue.send((command, reply))),
            Err(error) => reply.send(Err(error.clone())),
        }
        self.enqueued.notify_one();
        commit
    }

    pub(super) async fn wait_for_queued(&self, bytes: usize) {
        while QUEUE_BYTES_MAX - self.queue_budget.available_permits() < bytes {
            self.enqueued.notified().await;
        }
    }

    /// Rejects all further calls. Commands that are already queued stay queued.
    pub(super) fn close_queue(&self, reason: StoreError) {
        *self.queue.lock() = Err(reason);
    }

    pub(super) fn begin_close(&self) {
        self.close_queue(not_open(self.claim.shard));
    }

    pub(super) async fn close(&self) {
        self.begin_close();
        self.writer_ended.cancelled().await;
    }
}
