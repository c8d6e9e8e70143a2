//! Orders a connection's overlapping requests (`crate::net::order`) by key (`INV-W2`).
//!
//! A *turn* is a per-connection lock on a transactional ID, producer or group. A request holds it
//! until its response is ready, and later requests with the same key wait. A transaction's first
//! batch on a partition is queued only after its coordinator has verified it (KIP-890), so Produce
//! holds a turn until then. Requests with other keys run concurrently and share coordinator writes.
//!
//! A quota can also *mute* the connection, which delays all of its later requests.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use smallvec::SmallVec;
use store_adapter::ids::ProducerId;
use store_adapter::runtime::Runtime;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::read_ahead::ReadAhead;
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{AnyResponse, CloseReason, ConnectionContext, Staged};
use crate::protocol::receive_limit::ReceiveLimit;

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
    locked: watch::Sender<BTreeSet<Key>>,
    /// Cancelled when the connection ends.
    closed: CancellationToken,
    /// Cancelled as soon as no more requests can arrive.
    pub(crate) read_ended: CancellationToken,
    /// In monotonic milliseconds; 0 if the connection has never been muted.
    muted_until_ms: AtomicU64,
    pub(crate) receive_limit: ReceiveLimit,
    pub(crate) read_ahead: ReadAhead,
}

impl Default for Turns {
    fn default() -> Self {
        Self::of(CancellationToken::new())
    }
}

impl Turns {
    /// For a connection that ends when `closed` is cancelled. Requests that are still waiting then
    /// are dropped: a turn can last as long as a disk write, and no response could be sent.
    pub fn of(closed: CancellationToken) -> Self {
        let locked = watch::channel(BTreeSet::new()).0;
        Self {
            locked,
            read_ended: closed.child_token(),
            closed,
            muted_until_ms: AtomicU64::new(0),
            receive_limit: ReceiveLimit::default(),
            read_ahead: ReadAhead::default(),
        }
    }

    /// Stops the reading of requests until this monotonic time.
    pub(crate) fn mute_until(&self, end: Duration) {
        let end = u64::try_from(end.as_millis()).unwrap_or(u64::MAX);
        self.muted_until_ms.fetch_max(end, Ordering::Relaxed);
    }

    /// When the last mute ends or ended; `None` if there has been none.
    pub(crate) fn muted_until(&self) -> Option<Duration> {
        let end = self.muted_until_ms.load(Ordering::Relaxed);
        (end > 0).then(|| Duration::from_millis(end))
    }

    /// Waits until no key is locked.
    ///
    /// # Errors
    /// If the connection ends first.
    pub(crate) async fn wait_idle(&self) -> Result<(), CloseReason> {
        self.until(BTreeSet::is_empty).await
    }

    /// Waits until none of `keys` is locked.
    ///
    /// # Errors
    /// If the connection ends first.
    pub(crate) async fn wait_unlocked(
        &self,
        keys: impl FnOnce() -> Keys,
    ) -> Result<(), CloseReason> {
        if self.locked.borrow().is_empty() {
            return Ok(());
        }
        let keys = keys();
        self.until(|locked| keys.iter().all(|key| !locked.contains(key)))
            .await
    }

    async fn until(&self, is_reached: impl Fn(&BTreeSet<Key>) -> bool) -> Result<(), CloseReason> {
        if is_reached(&self.locked.borrow()) {
            return Ok(());
        }
        let mut locked = self.locked.subscribe();
        tokio::select! {
            biased;
            () = self.closed.cancelled() => Err(CloseReason::Over),
            reached = locked.wait_for(|locked| is_reached(locked)) => {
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
    pub(crate) fn lock(connection: &Arc<ConnectionContext>, keys: Keys) -> Self {
        connection.turns.locked.send_if_modified(|locked| {
            for key in &keys {
                let fresh = locked.insert(key.clone());
                debug_assert!(fresh, "{key:?} is already locked");
            }
            // No request waits for a key to become locked.
            false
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
    pub(crate) async fn acquire(
        connection: &Arc<ConnectionContext>,
        keys: Keys,
    ) -> Result<Self, CloseReason> {
        connection.turns.wait_unlocked(|| keys.clone()).await?;
        Ok(Self::lock(connection, keys))
    }

    /// Holds the turn and the request's memory until the response is ready. A response that is
    /// still pending (`Staged::Later`) runs in its own task, so it completes even if the client
    /// disconnects.
    pub(crate) fn hold_until_response(
        self,
        runtime: &dyn Runtime,
        request_memory: RequestMemory,
        staged: Staged<AnyResponse>,
    ) -> Staged<AnyResponse> {
        let response = match staged {
            Staged::Later(response) => response,
            other => return other,
        };
        let (sender, receiver) = oneshot::channel();
        let task = async move {
            let response = AssertUnwindSafe(response).catch_unwind().await;
            drop((self, request_memory));
            // The connection may have closed.
            sender.send(response).unwrap_or_default();
        };
        drop(runtime.spawn("finish-request", Box::pin(task)));
        Staged::Later(Box::pin(async move {
            match receiver.await {
                Ok(Ok(response)) => response,
                Ok(Err(panic)) => resume_unwind(panic),
                // The task was dropped: the process is shutting down.
                Err(_) => std::future::pending().await,
            }
        }))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let sender = &self.connection.turns.locked;
        sender.send_if_modified(|locked| {
            for key in &self.keys {
                locked.remove(key);
            }
            // A request that subscribes later reads the keys before it waits.
            sender.receiver_count() > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use smallvec::smallvec;
    use store_adapter::runtime::Env;

    use super::*;
    use crate::layers::rescue::await_response;

    fn connection(closed: &CancellationToken) -> Arc<ConnectionContext> {
        Arc::new(ConnectionContext {
            id: 1,
            peer: None,
            local: None,
            listener: 0,
            software: OnceLock::new(),
            turns: Turns::of(closed.clone()),
        })
    }

    fn keys() -> Keys {
        smallvec![Key::Transaction("t".into()), Key::Producer(ProducerId(7))]
    }

    #[tokio::test]
    async fn ordered_request_completes_after_its_response_is_dropped() {
        let connection = connection(&CancellationToken::new());
        let turn = Turn::acquire(&connection, keys()).await.unwrap();
        let (release, released) = oneshot::channel();
        let (done, is_done) = oneshot::channel();
        let response = Box::pin(async move {
            released.await.unwrap();
            done.send(()).unwrap();
            AnyResponse::Heartbeat(Box::default())
        });
        let runtime = Env::real().runtime;
        drop(turn.hold_until_response(
            &*runtime,
            RequestMemory::default(),
            Staged::Later(response),
        ));
        assert!(
            connection
                .turns
                .wait_unlocked(keys)
                .now_or_never()
                .is_none()
        );
        release.send(()).unwrap();
        is_done.await.unwrap();
        connection.turns.wait_unlocked(keys).await.unwrap();
    }

    #[tokio::test]
    async fn waiting_for_a_turn_fails_when_the_connection_closes() {
        let closed = CancellationToken::new();
        let connection = connection(&closed);
        let turn = Turn::acquire(&connection, keys()).await.unwrap();
        let mut next = Box::pin(Turn::acquire(&connection, keys()));
        assert!(next.as_mut().now_or_never().is_none());
        closed.cancel();
        assert_eq!(next.await.unwrap_err(), CloseReason::Over);
        assert_eq!(connection.turns.wait_idle().await, Err(CloseReason::Over));
        drop(turn);
        connection.turns.wait_idle().await.unwrap();
    }

    #[tokio::test]
    async fn panic_propagates_to_the_caller_and_releases_the_turn() {
        let connection = connection(&CancellationToken::new());
        let turn = Turn::acquire(&connection, keys()).await.unwrap();
        let panics = Box::pin(async {
            let lazy: fn() -> AnyResponse = || panic!("a defect");
            lazy()
        });
        let runtime = Env::real().runtime;
        let kept =
            turn.hold_until_response(&*runtime, RequestMemory::default(), Staged::Later(panics));
        let Staged::Later(mut response) = kept else {
            panic!("{kept:?}");
        };
        let result = await_response(&mut response).await;
        assert_eq!(result.unwrap_err(), CloseReason::Internal);
        connection.turns.wait_idle().await.unwrap();
    }
}
