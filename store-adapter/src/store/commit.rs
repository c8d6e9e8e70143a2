//! The future that [`super::LogStore::submit`] returns. It lets a caller queue a write under a
//! lock, and await the outcome after releasing it.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::StoreError;

/// Resolves when a queued write has committed or failed. Dropping it does not cancel the write.
#[derive(Debug)]
pub struct Commit {
    outcome: oneshot::Receiver<Result<(), StoreError>>,
}

impl Commit {
    /// Creates a pending commit and the sender with which the store resolves it.
    pub fn pair() -> (oneshot::Sender<Result<(), StoreError>>, Self) {
        let (resolve, outcome) = oneshot::channel();
        (resolve, Self { outcome })
    }

    /// A commit that is already resolved.
    pub fn ready(outcome: Result<(), StoreError>) -> Self {
        let (resolve, commit) = Self::pair();
        // The receiver is in `commit`, so this cannot fail.
        resolve.send(outcome).unwrap_or_default();
        commit
    }
}

impl Future for Commit {
    type Output = Result<(), StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // If the store dropped the sender, it may still have applied the write.
        Pin::new(&mut self.outcome)
            .poll(cx)
            .map(|outcome| outcome.unwrap_or(Err(StoreError::Uncertain { fenced: false })))
    }
}
