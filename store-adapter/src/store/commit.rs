//! The future that [`super::LogStore::submit`] returns.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::StoreError;

/// Resolves when a queued group of operations has committed or failed.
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
        // If the store dropped the sender, it may still have written the group.
        Pin::new(&mut self.outcome)
            .poll(cx)
            .map(|outcome| outcome.unwrap_or(Err(StoreError::Uncertain { fenced: false })))
    }
}
