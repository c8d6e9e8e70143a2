//! Queues log compaction requests ([`Rewrite`]) for the background task of a shard, whose
//! partitions share one journal. The task takes all requests together, so that one rewrite of a
//! file serves them all.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::backends::embedded::queue::{Reply, respond};
use crate::store::{Rewrite, RewriteReport, StoreError};

/// Maximum number of queued requests per shard. Further ones are rejected.
const REQUESTS_MAX: usize = 1024;

/// A queued compaction request and the channel for its result.
#[derive(Debug)]
pub(crate) struct CompactionRequest {
    pub(super) rewrite: Rewrite,
    pub(super) reply: Reply<RewriteReport>,
}

/// The error for a request to a closed shard.
pub(super) fn closed_error() -> StoreError {
    StoreError::Offline("the shard is closed".to_owned())
}

/// One shard's queue of compaction requests.
#[derive(Debug, Default)]
pub(crate) struct CompactionQueue {
    /// `None` once the queue is closed.
    requests: Mutex<Option<Vec<CompactionRequest>>>,
    pushed: Notify,
}

impl CompactionQueue {
    /// Creates an open, empty queue. The `Default` value is a closed one.
    pub(crate) fn new() -> Self {
        Self {
            requests: Mutex::new(Some(Vec::new())),
            pushed: Notify::new(),
        }
    }

    /// Queues a request, or rejects it immediately if the queue is full or closed.
    pub(crate) fn push(&self, rewrite: Rewrite, reply: Reply<RewriteReport>) {
        let rejected = match &mut *self.requests.lock() {
            None => Some((reply, closed_error())),
            Some(requests) if requests.len() >= REQUESTS_MAX => {
                let reason = "too many logs are waiting for compaction".to_owned();
                Some((reply, StoreError::Unavailable(reason)))
            }
            Some(requests) => {
                requests.push(CompactionRequest { rewrite, reply });
                None
            }
        };
        match rejected {
            Some((reply, error)) => respond(reply, Err(error)),
            None => self.pushed.notify_one(),
        }
    }

    /// Starts a pass without a request.
    pub(crate) fn wake(&self) {
        self.pushed.notify_one();
    }

    /// Waits until a request has been queued.
    pub(super) async fn wait_for_request(&self) {
        self.pushed.notified().await;
    }

    /// Removes and returns all queued requests.
    pub(super) fn take(&self) -> Vec<CompactionRequest> {
        self.requests
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    /// Rejects all queued requests, so that the caller can move on to other shards.
    pub(super) fn reject_queued(&self, reason: &str) {
        for request in self.take() {
            respond(
                request.reply,
                Err(StoreError::Unavailable(reason.to_owned())),
            );
        }
    }

    /// Rejects all queued and future requests.
    pub(super) fn close(&self) {
        for request in self.requests.lock().take().unwrap_or_default() {
            respond(request.reply, Err(closed_error()));
        }
    }
}
