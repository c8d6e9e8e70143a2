//! Lets concurrent reads share a request. Each waits for its turn, and the one that gets it also
//! sends some of the others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::store::StoreError;

pub(crate) type Reply<T> = oneshot::Sender<Result<T, StoreError>>;

/// A waiting read. The number distinguishes equal ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket<R> {
    pub(crate) read: R,
    pub(crate) number: u64,
}

pub(crate) type Waiting<R, T> = BTreeMap<Ticket<R>, Reply<T>>;

#[derive(Debug)]
pub(crate) struct Combiner<R, T> {
    waiting: Mutex<Waiting<R, T>>,
    tickets: AtomicU64,
}

/// Withdraws a read whose caller has left.
struct Withdrawal<'a, R: Ord, T>(&'a Mutex<Waiting<R, T>>, Ticket<R>);

impl<R: Ord, T> Drop for Withdrawal<'_, R, T> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl<R: Ord + Copy, T> Combiner<R, T> {
    pub(crate) fn new() -> Self {
        Self {
            waiting: Mutex::default(),
            tickets: AtomicU64::new(0),
        }
    }

    /// `turn` yields a permit to hold during the request. `pick` selects the reads that `send`
    /// performs, and must include the given one.
    pub(crate) async fn call<Turn: Future, Sent: Future<Output = ()>>(
        &self,
        read: R,
        turn: impl Fn() -> Turn,
        pick: impl Copy + Fn(&Waiting<R, T>, Ticket<R>) -> Vec<Ticket<R>>,
        send: impl Fn(Vec<(R, Reply<T>)>) -> Sent,
    ) -> Result<T, StoreError> {
        let ticket = Ticket {
            read,
            number: self.tickets.fetch_add(1, Ordering::Relaxed),
        };
        let _withdrawal = Withdrawal(&self.waiting, ticket);
        loop {
            let (reply, mut outcome) = oneshot::channel();
            self.waiting.lock().insert(ticket, reply);
            let outcome = tokio::select! {
                biased;
                outcome = &mut outcome => outcome,
                permit = turn() => {
                    if let Some(group) = self.take(ticket, pick) {
                        Box::pin(send(group)).await;
                    }
                    drop(permit);
                    outcome.await
                }
            };
            // Otherwise, the caller that had taken this read was canceled.
            if let Ok(outcome) = outcome {
                return outcome;
            }
        }
    }

    /// `None` if another caller has taken this read.
    fn take(
        &self,
        ticket: Ticket<R>,
        pick: impl Fn(&Waiting<R, T>, Ticket<R>) -> Vec<Ticket<R>>,
    ) -> Option<Vec<(R, Reply<T>)>> {
        let mut waiting = self.waiting.lock();
        let group = waiting
            .contains_key(&ticket)
            .then(|| pick(&waiting, ticket))?;
        group
            .iter()
            .map(|it| Some((it.read, waiting.remove(it)?)))
            .collect()
    }
}
