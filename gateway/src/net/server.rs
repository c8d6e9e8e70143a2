//! Listeners, accept loops and connection limits.
//!
//! A connection that exceeds a limit is closed immediately, because waiting would only move the
//! queue into the kernel. An accept error, such as running out of file descriptors, pauses the loop
//! and never stops the listener. One *sweeper* task closes idle and stalled connections on all
//! listeners, so requests need no timers.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use store_adapter::runtime::{Clock, Env};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::broker::Broker;
pub use crate::config::Limits;
use crate::config::connections::receive_buffer;
use crate::net::authenticator::Authenticator;
use crate::net::connection::{self, Activity, Contended, Eviction, Shared, Stream};
use crate::protocol::api::ConnectionContext;
use crate::protocol::turns::Turns;
use crate::security::{Security, SessionGuard};
use crate::stack::{AnyStack, Stack, widen};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;
/// Backoff after an accept error, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE: Duration = Duration::from_mins(1);
/// The drain timeout divided by this is how long a drain waits for a client that is not reading.
const DRAIN_STALL_DIVISOR: u32 = 4;

/// A bound socket.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    /// The bound address, with the actual port if port 0 was requested.
    pub address: SocketAddr,
}

impl Listener {
    /// Binds `address` (port 0 picks a free port). Must be called on a tokio runtime.
    ///
    /// # Errors
    /// Any socket error, for example if the port is in use.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_family(address, false)
    }

    /// Like [`Listener::bind`]. With `only_v6`, `[::]` leaves the IPv4 port to another listener.
    pub(crate) fn bind_family(address: SocketAddr, only_v6: bool) -> io::Result<Self> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM,
            Some(Protocol::TCP),
        )?;
        // A restart must not wait for the previous process's connections to leave `TIME_WAIT`.
        socket.set_reuse_address(true)?;
        if address.is_ipv6() && address.ip().is_unspecified() {
            socket.set_only_v6(only_v6)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let socket = TcpListener::from_std(socket.into())?;
        let address = socket.local_addr()?;
        Ok(Self { socket, address })
    }

    /// Accepts and closes every connection, so that clients retry instead of hanging. Never
    /// returns.
    pub(crate) async fn reject_all(&self, clock: &dyn Clock) {
        loop {
            self.accept(clock).await;
        }
    }

    /// Accepts the next connection, retrying with a backoff after errors.
    pub(crate) async fn accept(&self, clock: &dyn Clock) -> (TcpStream, SocketAddr) {
        loop {
            match self.socket.accept().await {
                Ok(accepted) => return accepted,
                Err(_) => clock.sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

/// Running listeners.
#[derive(Debug)]
pub struct Server {
    shared: Arc<ServerShared>,
}

#[derive(Debug)]
struct ServerShared {
    env: Env,
    /// The memory budgets, metrics and shutdown signal that all connections share.
    connection: Shared,
    limits: Limits,
    /// Supplies the overrides of `limits`.
    broker: Weak<Broker>,
    authenticator: Option<Authenticator>,
    open: Mutex<OpenConnections>,
    next_id: AtomicU64,
    tasks: TaskTracker,
    stop_accepting: CancellationToken,
    /// Write stall timeout during a drain. Set when the drain starts.
    drain_stall: OnceLock<Duration>,
    kill: CancellationToken,
}

/// The open connections. Bounded by the connection limit.
#[derive(Debug, Default)]
struct OpenConnections {
    by_ip: HashMap<IpAddr, usize>,
    /// Each connection's read and write progress, by connection ID, for the sweeper.
    activities: BTreeMap<u64, Arc<Activity>>,
}

impl Server {
    /// Starts accepting on `listeners`; their index goes into [`ConnectionContext::listener`].
    pub fn start(
        listeners: Vec<Listener>,
        stack: &Stack,
        env: &Env,
        connection: Shared,
        limits: Limits,
    ) -> Self {
        let stack = &widen(stack.clone());
        Self::start_secured(listeners, (stack, None, None), env, connection, limits)
    }

    /// Like [`Server::start`], with a broker's TLS, SASL and connection settings.
    pub(crate) fn start_secured(
        listeners: Vec<Listener>,
        (stack, broker, security): (&AnyStack, Option<&Arc<Broker>>, Option<Arc<Security>>),
        env: &Env,
        connection: Shared,
        limits: Limits,
    ) -> Self {
        let receive_buffer = broker.and_then(|it| receive_buffer(&it.config().settings));
        let shared = Arc::new(ServerShared {
            env: env.clone(),
            connection,
            limits,
            broker: broker.map(Arc::downgrade).unwrap_or_default(),
            authenticator: security.and_then(|it| Authenticator::new(it, &*env.runtime)),
            open: Mutex::new(OpenConnections::default()),
            next_id: AtomicU64::new(1),
            tasks: TaskTracker::new(),
            stop_accepting: CancellationToken::new(),
            drain_stall: OnceLock::new(),
            kill: CancellationToken::new(),
        });
        for (index, listener) in listeners.into_iter().enumerate() {
            // Connections inherit the size, in time for the window scale of their handshake.
            if let Some(bytes) = receive_buffer
                && let Err(error) = SockRef::from(&listener.socket).set_recv_buffer_size(bytes)
            {
                tracing::warn!(bytes, %error, "failed to apply socket.receive.buffer.bytes");
            }
            let accept = accept(Arc::clone(&shared), listener.socket, index, stack.clone());
            shared.spawn("accept", accept);
        }
        // Not tracked in `tasks`: a drain waits for those, and the sweeper must run until it ends.
        let sweep = Box::pin(sweep(Arc::clone(&shared)));
        drop(shared.env.runtime.spawn("sweep", sweep));
        Self { shared }
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.open.lock().activities.len()
    }

    /// Shuts down gracefully: stops accepting, waits up to `limit` for the responses to in-flight
    /// requests, then closes the remaining connections. Returns true if none remained.
    ///
    /// A client that reads nothing for a quarter of `limit` is disconnected early.
    pub async fn drain(&self, limit: Duration) -> bool {
        let shared = &self.shared;
        shared
            .drain_stall
            .get_or_init(|| limit / DRAIN_STALL_DIVISOR);
        shared.stop_accepting.cancel();
        shared.connection.drain.cancel();
        shared.tasks.close();
        let complete = tokio::select! {
            biased;
            () = shared.tasks.wait() => true,
            () = shared.env.clock.sleep(limit) => false,
        };
        shared.kill.cancel();
        shared.tasks.wait().await;
        complete
    }
}

impl ServerShared {
    fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.tasks.track_future(task);
        drop(self.env.runtime.spawn(name, Box::pin(task)));
    }

    /// Registers a connection. Returns `None` if the total or per-IP limit is reached.
    fn admit(self: &Arc<Self>, ip: IpAddr) -> Option<ConnectionPermit> {
        let now = self.env.clock.monotonic();
        let limits = match self.broker.upgrade() {
            Some(broker) => broker.connection_limits(&self.limits, ip),
            None => self.limits.clone(),
        };
        let mut open = self.open.lock();
        let same_ip = open.by_ip.get(&ip).copied().unwrap_or(0);
        if open.activities.len() >= limits.connections || same_ip >= limits.connections_per_ip {
            return None;
        }
        open.by_ip.insert(ip, same_ip + 1);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let activity = Arc::new(Activity::new(now, self.kill.child_token()));
        open.activities.insert(id, Arc::clone(&activity));
        self.connection.metrics.connections.inc();
        Some(ConnectionPermit {
            server: Arc::clone(self),
            id,
            ip,
            activity,
        })
    }
}

/// Counts a connection against the connection limits until dropped.
struct ConnectionPermit {
    server: Arc<ServerShared>,
    id: u64,
    ip: IpAddr,
    activity: Arc<Activity>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.server.open.lock();
        open.activities.remove(&self.id);
        if let Some(same_ip) = open.by_ip.get_mut(&self.ip) {
            *same_ip -= 1;
            if *same_ip == 0 {
                open.by_ip.remove(&self.ip);
            }
        }
        self.server.connection.metrics.connections.dec();
    }
}

async fn accept(shared: Arc<ServerShared>, socket: TcpListener, index: usize, stack: AnyStack) {
    let mut failing = false;
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.stop_accepting.cancelled() => return,
            accepted = socket.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                failing = false;
                open(&shared, stream, peer, index, &stack);
            }
            // The client disconnected before the connection was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                // Out of file descriptors or memory. Log only the first failure in a row.
                if !failing {
                    tracing::warn!(%error, "failed to accept a connection; retrying");
                }
                failing = true;
                shared.env.clock.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn open(
    shared: &Arc<ServerShared>,
    stream: TcpStream,
    peer: SocketAddr,
    listener: usize,
    stack: &AnyStack,
) {
    let metrics = &shared.connection.metrics;
    let Some(permit) = shared.admit(peer.ip().to_canonical()) else {
        metrics.connections_rejected.inc();
        tracing::debug!(%peer, "connection rejected: connection limit reached");
        return;
    };
    metrics.connections_opened.inc();
    if let Err(error) = set_socket_options(&stream, shared.limits.send_buffer) {
        tracing::debug!(%peer, %error, "failed to set socket options");
    }
    let context = Arc::new(ConnectionContext {
        id: permit.id,
        peer: Some(peer),
        local: stream.local_addr().ok(),
        listener,
        // The client's name and version, once it sends them in ApiVersions.
        software: OnceLock::new(),
        // Locks that order requests for the same transactional ID, producer or group.
        turns: Turns::of(permit.activity.close_token()),
    });
    let (server, stack) = (Arc::clone(shared), stack.clone());
    if !(shared.authenticator.as_ref()).is_some_and(|it| it.is_secured(listener)) {
        return serve((Stream::Left(stream), None), context, stack, permit);
    }
    shared.spawn("connection-auth", async move {
        let stop = server.stop_accepting.child_token();
        if let Some(authenticator) = &server.authenticator
            && let Some((stream, session)) = authenticator
                .authenticate(stream, (&context, &stack), stop)
                .await
        {
            serve((stream, Some(session)), context, stack, permit);
        }
    });
}

/// Spawns the reader and writer. The permit and the authenticated session last until both end.
fn serve(
    (stream, session): (Stream, Option<SessionGuard>),
    context: Arc<ConnectionContext>,
    stack: AnyStack,
    permit: ConnectionPermit,
) {
    let (shared, activity) = (Arc::clone(&permit.server), &permit.activity);
    let (reader, writer) =
        connection::stream_tasks(stream, context, stack, &shared.connection, activity);
    let permit = Arc::new((permit, session));
    let reader_permit = Arc::clone(&permit);
    shared.spawn("connection-reader", async move {
        reader.await;
        drop(reader_permit);
    });
    shared.spawn("connection-writer", async move {
        writer.await;
        drop(permit);
    });
}

pub(crate) fn set_socket_options(stream: &TcpStream, send_buffer: Option<usize>) -> io::Result<()> {
    // Responses are written whole, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&keepalive)?;
    send_buffer.map_or(Ok(()), |bytes| socket.set_send_buffer_size(bytes))
}

async fn sweep(shared: Arc<ServerShared>) {
    loop {
        tokio::select! {
            biased;
            () = shared.kill.cancelled() => return,
            () = shared.env.clock.sleep(SWEEP_INTERVAL) => {}
        }
        let now = shared.env.clock.monotonic();
        let contended = Contended {
            // Which memory budgets have waiters. `answers` is the budget for responses.
            answers: shared.connection.answers.is_contended(),
            requests: shared.connection.budget.contended(),
        };
        let (idle_timeout, stall_timeout) = (shared.limits.idle, shared.limits.write_stall);
        let stall_timeout = shared
            .drain_stall
            .get()
            .map_or(stall_timeout, |at| stall_timeout.min(*at));
        let activities: Vec<_> = {
            let open = shared.open.lock();
            open.activities
                .iter()
                .map(|(id, a)| (*id, Arc::clone(a)))
                .collect()
        };
        for (conn, activity) in activities {
            match activity.sweep(now, idle_timeout, stall_timeout, contended) {
                None => {}
                Some(Eviction::Idle) => tracing::debug!(conn, "connection closed: idle"),
                Some(Eviction::Stuck) => {
                    tracing::info!(conn, "connection closed: client is not reading responses");
                }
                Some(Eviction::Hoarding) => {
                    let reason = "client is not reading responses and others need the memory";
                    tracing::info!(conn, "connection closed: {reason}");
                }
                Some(Eviction::Dribbling) => {
                    let reason = "request is arriving too slowly and others need the memory";
                    tracing::info!(conn, "connection closed: {reason}");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tune_sets_the_send_buffer_size_and_nodelay() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connect = || async { TcpStream::connect(address).await.unwrap() };
        let untouched = SockRef::from(&connect().await).send_buffer_size().unwrap();
        // Linux doubles the requested size.
        for (requested, expected) in [(Some(20_000), 40_000), (None, untouched)] {
            let stream = connect().await;
            set_socket_options(&stream, requested).unwrap();
            let socket = SockRef::from(&stream);
            assert_eq!(socket.send_buffer_size().unwrap(), expected);
            assert!(socket.tcp_nodelay().unwrap());
        }
    }
}
