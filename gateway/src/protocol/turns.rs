//! Orders a connection's overlapping requests (`crate::net::order`) by key (`INV-W2`).
//!
//! A *turn* is a per-connection lock on a transactional ID, producer or group. A request holds it
//! until its response is ready, and later requests with the same key wait. A transaction's first
//! batch on a partition is queued only after its coordinator has verified it (KIP-890), so Produce
//! holds a turn until then. Requests with other keys run concurrently and share coordinator writes.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use smallvec::SmallVec;
use store_adapter::ids::ProducerId;
use store_adapter::runtime::Runtime;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::protocol::admitted::Admitted;
use crate::protocol::api::{ApiResponse, CloseReason, ConnectionContext, Staged};

/// An ordering key. Requests that share one take effect in the order in which they were sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// A transactional ID.
    Transaction(Arc<str>),
    /// A producer.
    Producer(ProducerId),
    /// The offsets of a group.
    Group(Arc<str>),
    /// The non-transactional batches of a Produce that also has transactional ones.
    OtherBatches,
}

/// The ordering keys of one request.
pub(crate) type Keys = SmallVec<[Key; 3]>;

/// The keys that are locked on a connection. At most one request holds each.
#[derive(Debug)]
pub struct Turns {
    taken: watch::Sender<BTreeSet<Key>>,
    /// Cancelled when the connection ends.
    over: CancellationToken,
}

impl Default for Turns {
    fn default() -> Self {
        Self::of(CancellationToken::new())
    }
}

impl Turns {
    /// For a connection that ends when `over` is cancelled. Requests that are still waiting then
    /// are dropped: a turn can last as long as a disk write, and no response could be sent.
    pub fn of(over: CancellationToken) -> Self {
        let taken = watch::channel(BTreeSet::new()).0;
        Self { taken, over }
    }

    /// Waits until no key is locked.
    ///
    /// # Errors
    /// If the connection ends first.
    pub(crate) async fn none(&self) -> Result<(), CloseReason> {
        self.until(BTreeSet::is_empty).await
    }

    /// Waits until none of `keys` is locked.
    ///
    /// # Errors
    /// If the connection ends first.
    pub(crate) async fn free(&self, keys: impl FnOnce() -> Keys) -> Result<(), CloseReason> {
        if self.taken.borrow().is_empty() {
            return Ok(());
        }
        let keys = keys();
        self.until(|taken| keys.iter().all(|key| !taken.contains(key)))
            .await
    }

    async fn until(&self, is_reached: impl Fn(&BTreeSet<Key>) -> bool) -> Result<(), CloseReason> {
        if is_reached(&self.taken.borrow()) {
            return Ok(());
        }
        let mut taken = self.taken.subscribe();
        tokio::select! {
            biased;
            () = self.over.cancelled() => Err(CloseReason::Over),
            reached = taken.wait_for(|taken| is_reached(taken)) => {
                // `self` owns the sender, so the channel cannot close.
                debug_assert!(reached.is_ok(), "closed");
                Ok(())
            }
        }
    }
}

/// A lock on ordering keys. Later requests with any of them wait until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    connection: Arc<ConnectionContext>,
    keys: Keys,
}

impl Turn {
    /// Locks `keys`, which must be free.
    pub(crate) fn take(connection: &Arc<ConnectionContext>, keys: Keys) -> Self {
        connection.turns.taken.send_modify(|taken| {
            for key in &keys {
                let fresh = taken.insert(key.clone());
                debug_assert!(fresh, "{key:?} is already locked");
            }
        });
        Self {
            connection: connection.clone(),
            keys,
        }
    }

    /// Waits until `keys` are free, and locks them.
    ///
    /// # Errors
    /// If the connection ends first.
    pub(crate) async fn next(
        connection: &Arc<ConnectionContext>,
        keys: Keys,
    ) -> Result<Self, CloseReason> {
        connection.turns.free(|| keys.clone()).await?;
        Ok(Self::take(connection, keys))
    }

    /// Holds the turn and the request's memory share (`admitted`) until the response is ready. The
    /// second stage runs in its own task, so it completes even if the client disconnects.
    pub(crate) fn keep(
        self,
        runtime: &dyn Runtime,
        admitted: Admitted,
        staged: Staged<ApiResponse>,
    ) -> Staged<ApiResponse> {
        let answer = match staged {
            Staged::Later(answer) => answer,
            settled => return settled,
        };
        let (settled, answered) = oneshot::channel();
        let task = async move {
            let answer = AssertUnwindSafe(answer).catch_unwind().await;
            drop((self, admitted));
            // The connection may have closed.
            settled.send(answer).unwrap_or_default();
        };
        drop(runtime.spawn("settle", Box::pin(task)));
        Staged::Later(Box::pin(async move {
            match answered.await {
                Ok(Ok(answer)) => answer,
                Ok(Err(panic)) => resume_unwind(panic),
                // The task was dropped: the process is shutting down.
                Err(_) => std::future::pending().await,
            }
        }))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.connection.turns.taken.send_modify(|taken| {
            for key in &self.keys {
                taken.remove(key);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use smallvec::smallvec;
    use store_adapter::runtime::Env;

    use super::*;
    use crate::layers::rescue::second_stage;

    fn connection(over: &CancellationToken) -> Arc<ConnectionContext> {
        Arc::new(ConnectionContext {
            id: 1,
            peer: None,
            local: None,
            listener: 0,
            software: OnceLock::new(),
            turns: Turns::of(over.clone()),
        })
    }

    fn keys() -> Keys {
        smallvec![Key::Transaction("t".into()), Key::Producer(ProducerId(7))]
    }

    #[tokio::test]
    async fn what_is_ordered_is_settled_without_its_connection() {
        let connection = connection(&CancellationToken::new());
        let turn = Turn::next(&connection, keys()).await.unwrap();
        let (go, goes) = oneshot::channel();
        let (done, is_done) = oneshot::channel();
        let answer = Box::pin(async move {
            goes.await.unwrap();
            done.send(()).unwrap();
            ApiResponse::Heartbeat(Box::default())
        });
        let runtime = Env::real().runtime;
        drop(turn.keep(&*runtime, Admitted::default(), Staged::Later(answer)));
        assert!(connection.turns.free(keys).now_or_never().is_none());
        go.send(()).unwrap();
        is_done.await.unwrap();
        connection.turns.free(keys).await.unwrap();
    }

    #[tokio::test]
    async fn who_waits_for_a_turn_gives_up_when_the_connection_is_over() {
        let over = CancellationToken::new();
        let connection = connection(&over);
        let turn = Turn::next(&connection, keys()).await.unwrap();
        let mut next = Box::pin(Turn::next(&connection, keys()));
        assert!(next.as_mut().now_or_never().is_none());
        over.cancel();
        assert_eq!(next.await.unwrap_err(), CloseReason::Over);
        assert_eq!(connection.turns.none().await, Err(CloseReason::Over));
        drop(turn);
        connection.turns.none().await.unwrap();
    }

    #[tokio::test]
    async fn a_panic_reaches_who_waits_and_gives_the_turn_back() {
        let connection = connection(&CancellationToken::new());
        let turn = Turn::next(&connection, keys()).await.unwrap();
        let panics = Box::pin(async {
            let lazy: fn() -> ApiResponse = || panic!("a defect");
            lazy()
        });
        let runtime = Env::real().runtime;
        let kept = turn.keep(&*runtime, Admitted::default(), Staged::Later(panics));
        let Staged::Later(mut answer) = kept else {
            panic!("{kept:?}");
        };
        let answered = second_stage(&mut answer).await;
        assert_eq!(answered.unwrap_err(), CloseReason::Internal);
        connection.turns.none().await.unwrap();
    }
}
