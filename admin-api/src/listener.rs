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
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot};

use crate::tls::{CurrentTls, Stream};
use crate::views::BoxFuture;

/// Maximum open connections.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// The idle timeout. It is longer than the request timeout.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// The timeout for receiving a request, including its body.
pub(crate) const ARRIVAL_MAX: Duration = Duration::from_secs(10);

/// The table of open connections.
#[derive(Debug, Default)]
struct Places {
    lines: Mutex<BTreeMap<u64, Arc<Line>>>,
    freed: Notify,
    /// A logical clock that orders connections by when they began to wait for their clients.
    clock: AtomicU64,
}

impl Places {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits until a connection can be added, evicting one that waits for its client if necessary.
    async fn make_room(&self) {
        while !self.has_room() {
            self.freed.notified().await;
        }
    }

    fn has_room(&self) -> bool {
        let mut lines = self.lines.lock();
        if lines.len() < CONNECTIONS_MAX {
            return true;
        }
        let waiting = lines.iter().filter(|(_, line)| !line.is_answered());
        let oldest = waiting.min_by_key(|(_, line)| line.since.load(Ordering::Relaxed));
        let oldest = oldest.map(|(number, _)| *number);
        let Some(line) = oldest.and_then(|number| lines.remove(&number)) else {
            return false;
        };
        drop(line.close.lock().take());
        true
    }
}

/// The state of a connection, shared by the listener and the request middleware.
#[derive(Debug)]
pub(crate) struct Line {
    places: Arc<Places>,
    /// Whether a request is in flight.
    answered: AtomicBool,
    /// The number of requests received.
    arrived: AtomicU64,
    /// When it began to wait for its client, by `Places::clock`.
    since: AtomicU64,
    /// Dropping this closes the connection.
    close: Mutex<Option<oneshot::Sender<()>>>,
}

impl Line {
    /// Marks a request as received, whether it was read in full or abandoned. The request is in
    /// flight until the returned guard is dropped.
    pub(crate) fn answer(self: &Arc<Self>) -> Answering {
        self.arrived.fetch_add(1, Ordering::Relaxed);
        self.answered.store(true, Ordering::Relaxed);
        Answering(Arc::clone(self))
    }

    fn is_answered(&self) -> bool {
        self.answered.load(Ordering::Relaxed)
    }
}

/// A guard that protects a connection from eviction while a request is in flight.
#[derive(Debug)]
pub(crate) struct Answering(Arc<Line>);

impl Drop for Answering {
    fn drop(&mut self) {
        let now = self.0.places.tick();
        self.0.since.store(now, Ordering::Relaxed);
        self.0.answered.store(false, Ordering::Relaxed);
    }
}

/// Returns a future that completes after a duration.
pub type Sleep = Arc<dyn Fn(Duration) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Bounded {
    inner: TcpListener,
    places: Arc<Places>,
    sleep: Sleep,
    pub(crate) tls: Option<CurrentTls>,
}

impl Bounded {
    pub(crate) fn new(inner: TcpListener, sleep: Sleep) -> Self {
        Self {
            inner,
            places: Arc::default(),
            sleep,
            tls: None,
        }
    }
}

impl Listener for Bounded {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, peer) = Listener::accept(&mut self.inner).await;
        self.places.make_room().await;
        let number = self.places.tick();
        let (close, closed) = oneshot::channel();
        let line = Arc::new(Line {
            places: Arc::clone(&self.places),
            answered: AtomicBool::new(false),
            arrived: AtomicU64::new(0),
            since: AtomicU64::new(number),
            close: Mutex::new(Some(close)),
        });
        self.places.lines.lock().insert(number, Arc::clone(&line));
        let connection = Connection {
            stream: Stream::new(stream, self.tls.as_ref()),
            number,
            line,
            closed,
            idle: (self.sleep)(IDLE_MAX),
            arriving: None,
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
    number: u64,
    line: Arc<Line>,
    /// Completes when the connection is evicted.
    closed: oneshot::Receiver<()>,
    /// Completes at the idle timeout.
    idle: BoxFuture<'static, ()>,
    /// While a request is arriving: the number of earlier requests, and its timeout.
    arriving: Option<(u64, BoxFuture<'static, ()>)>,
    sleep: Sleep,
}

impl Connection {
    pub(crate) fn line(&self) -> &Arc<Line> {
        &self.line
    }

    /// Starts the arrival timeout at the first bytes of a request.
    fn comes(&mut self) {
        let arrived = self.line.arrived.load(Ordering::Relaxed);
        let known = self.arriving.as_ref().is_some_and(|(of, _)| *of == arrived);
        if !known && !self.line.is_answered() {
            self.arriving = Some((arrived, (self.sleep)(ARRIVAL_MAX)));
        }
    }

    /// With TLS, a flush or a shutdown can wait for the client too.
    fn bounded(
        &mut self,
        cx: &mut Context<'_>,
        moved: Option<Poll<io::Result<()>>>,
    ) -> Poll<io::Result<()>> {
        match moved {
            Some(Poll::Pending) => self.watch(cx, Poll::Pending),
            moved => moved.unwrap_or(Poll::Ready(Ok(()))),
        }
    }

    /// Applies the timeouts and eviction to an I/O poll. Progress restarts the idle timeout.
    fn watch<T>(&mut self, cx: &mut Context<'_>, moved: Poll<T>) -> Poll<io::Result<T>> {
        let late = || Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        let arrived = self.line.arrived.load(Ordering::Relaxed);
        self.arriving.take_if(|(before, _)| *before != arrived);
        if let Some((_, end)) = &mut self.arriving
            && end.as_mut().poll(cx).is_ready()
        {
            return late();
        }
        if let Poll::Ready(moved) = moved {
            self.idle = (self.sleep)(IDLE_MAX);
            return Poll::Ready(Ok(moved));
        }
        // A request in flight has its own timeout, so eviction does not interrupt it.
        if !self.line.is_answered() && Pin::new(&mut self.closed).poll(cx).is_ready() {
            return late();
        }
        ready!(self.idle.as_mut().poll(cx));
        late()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.line.places.lines.lock().remove(&self.number);
        self.line.places.freed.notify_one();
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let moved = self.stream.poll(cx, |it, cx| it.poll_read(cx, buf));
        if buf.filled().len() > before {
            self.comes();
        }
        let moved = ready!(self.watch(cx, moved))?;
        Poll::Ready(moved)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let moved = self.stream.poll(cx, |it, cx| it.poll_write(cx, buf));
        let moved = ready!(self.watch(cx, moved))?;
        Poll::Ready(moved)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let moved = self.stream.open().map(|it| it.poll_flush(cx));
        self.bounded(cx, moved)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let moved = self.stream.open().map(|it| it.poll_shutdown(cx));
        self.bounded(cx, moved)
    }
}
