//! A listener that limits open connections, so that admin clients cannot exhaust file descriptors,
//! and that times out slow requests and idle connections.
//!
//! Clients cannot lock out each other or the health probes: at the limit, a new connection evicts
//! the one that has waited longest for its client. A connection with a request in flight is never
//! evicted; `access` keeps the number of those below the connection limit.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::serve::Listener;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot};

use crate::tls::{CurrentTls, Stream};

/// Maximum open connections.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// The idle timeout. It is longer than the request timeout.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// The timeout for receiving a request, including its body.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The table of open connections.
#[derive(Debug, Default)]
struct ConnectionTable {
    connections: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    capacity_freed: Notify,
    /// A logical clock that orders connections by when they began to wait for their clients.
    clock: AtomicU64,
}

impl ConnectionTable {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until a connection can be added, evicting one that waits for its client if necessary.
    async fn wait_for_capacity(&self) {
        while !self.try_free_capacity() {
            self.capacity_freed.notified().await;
        }
    }

    fn try_free_capacity(&self) -> bool {
        let mut connections = self.connections.lock();
        if connections.len() < CONNECTIONS_MAX {
            return true;
        }
        let waiting = connections
            .iter()
            .filter(|(_, state)| !state.is_in_flight());
        let oldest = waiting.min_by_key(|(_, state)| state.waiting_since.load(Ordering::Relaxed));
        let oldest = oldest.map(|(id, _)| *id);
        let Some(state) = oldest.and_then(|id| connections.remove(&id)) else {
            return false;
        };
        drop(state.close.lock().take());
        true
    }
}

/// The state of a connection, shared by the listener and the request middleware.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    table: Arc<ConnectionTable>,
    /// Whether a request is in flight.
    in_flight: AtomicBool,
    /// The number of requests received.
    requests_received: AtomicU64,
    /// When it began to wait for its client, by `ConnectionTable::clock`.
    waiting_since: AtomicU64,
    /// Dropping this closes the connection.
    close: Mutex<Option<oneshot::Sender<()>>>,
}

impl ConnectionState {
    /// Marks a request as received, whether it was read in full or abandoned. The request is in
    /// flight until the returned guard is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> InFlightGuard {
        self.requests_received.fetch_add(1, Ordering::Relaxed);
        self.in_flight.store(true, Ordering::Relaxed);
        InFlightGuard(Arc::clone(self))
    }

    fn is_in_flight(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed)
    }
}

/// A guard that protects a connection from eviction while a request is in flight.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<ConnectionState>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let now = self.0.table.tick();
        self.0.waiting_since.store(now, Ordering::Relaxed);
        self.0.in_flight.store(false, Ordering::Relaxed);
    }
}

/// Returns a future that completes after a duration.
pub type Sleep = Arc<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct BoundedListener {
    inner: TcpListener,
    table: Arc<ConnectionTable>,
    sleep: Sleep,
    pub(crate) tls: Option<CurrentTls>,
}

impl BoundedListener {
    pub(crate) fn new(inner: TcpListener, sleep: Sleep) -> Self {
        Self {
            inner,
            table: Arc::default(),
            sleep,
            tls: None,
        }
    }
}

impl Listener for BoundedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, peer) = Listener::accept(&mut self.inner).await;
        self.table.wait_for_capacity().await;
        let id = self.table.tick();
        let (close, eviction) = oneshot::channel();
        let state = Arc::new(ConnectionState {
            table: Arc::clone(&self.table),
            in_flight: AtomicBool::new(false),
            requests_received: AtomicU64::new(0),
            waiting_since: AtomicU64::new(id),
            close: Mutex::new(Some(close)),
        });
        self.table.connections.lock().insert(id, Arc::clone(&state));
        let connection = Connection {
            stream: Stream::new(stream, self.tls.as_ref()),
            id,
            state,
            eviction,
            idle_timeout: (self.sleep)(IDLE_TIMEOUT),
            read_timeout: None,
            sleep: Arc::clone(&self.sleep),
        };
        (connection, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// An accepted connection, with its timeouts and its entry in the table.
pub(crate) struct Connection {
    stream: Stream,
    id: u64,
    state: Arc<ConnectionState>,
    /// Completes when the connection is evicted.
    eviction: oneshot::Receiver<()>,
    /// Completes at the idle timeout.
    idle_timeout: BoxFuture<'static, ()>,
    /// While a request is arriving: the number of earlier requests, and its timeout.
    read_timeout: Option<(u64, BoxFuture<'static, ()>)>,
    sleep: Sleep,
}

impl Connection {
    pub(crate) fn state(&self) -> &Arc<ConnectionState> {
        &self.state
    }

    /// Starts the arrival timeout at the first bytes of a request.
    fn start_read_timeout(&mut self) {
        let received = self.state.requests_received.load(Ordering::Relaxed);
        let is_started = self
            .read_timeout
            .as_ref()
            .is_some_and(|(of, _)| *of == received);
        if !is_started && !self.state.is_in_flight() {
            self.read_timeout = Some((received, (self.sleep)(READ_TIMEOUT)));
        }
    }

    /// With TLS, a flush or a shutdown can wait for the client too. `result` is `None` until the
    /// handshake is complete.
    fn apply_flush_timeouts(
        &mut self,
        cx: &mut Context<'_>,
        result: Option<Poll<io::Result<()>>>,
    ) -> Poll<io::Result<()>> {
        match result {
            Some(Poll::Pending) => self.apply_timeouts(cx, Poll::Pending),
            result => result.unwrap_or(Poll::Ready(Ok(()))),
        }
    }

    /// Applies the timeouts and eviction to an I/O poll. Progress restarts the idle timeout.
    fn apply_timeouts<T>(&mut self, cx: &mut Context<'_>, result: Poll<T>) -> Poll<io::Result<T>> {
        let timed_out = || Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        let received = self.state.requests_received.load(Ordering::Relaxed);
        self.read_timeout.take_if(|(before, _)| *before != received);
        if let Some((_, end)) = &mut self.read_timeout
            && end.as_mut().poll(cx).is_ready()
        {
            return timed_out();
        }
        if let Poll::Ready(result) = result {
            self.idle_timeout = (self.sleep)(IDLE_TIMEOUT);
            return Poll::Ready(Ok(result));
        }
        // A request in flight has its own timeout, so eviction does not interrupt it.
        if !self.state.is_in_flight() && Pin::new(&mut self.eviction).poll(cx).is_ready() {
            return timed_out();
        }
        ready!(self.idle_timeout.as_mut().poll(cx));
        timed_out()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.state.table.connections.lock().remove(&self.id);
        self.state.table.capacity_freed.notify_one();
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = self.stream.poll(cx, |it, cx| it.poll_read(cx, buf));
        if buf.filled().len() > before {
            self.start_read_timeout();
        }
        let result = ready!(self.apply_timeouts(cx, result))?;
        Poll::Ready(result)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.stream.poll(cx, |it, cx| it.poll_write(cx, buf));
        let result = ready!(self.apply_timeouts(cx, result))?;
        Poll::Ready(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self.stream.open().map(|it| it.poll_flush(cx));
        self.apply_flush_timeouts(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self.stream.open().map(|it| it.poll_shutdown(cx));
        self.apply_flush_timeouts(cx, result)
    }
}
