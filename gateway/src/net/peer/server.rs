//! Incoming connections from other brokers. They have their own memory budget, so Kafka clients
//! cannot starve them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use coordinator::service::cluster::ClusterNode;
use parking_lot::Mutex;
use store_adapter::runtime::LogLimiter;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::handshake::{HANDSHAKE_TIMEOUT, Identity, Stream};
use super::{FRAME_MAX, IDLE_TIMEOUT, read_body, read_head, with_timeout, write_frame};
use crate::broker::Broker;
use crate::net::server::Listener;

/// Maximum number of unauthenticated connections. At the limit, a new one evicts the oldest.
const HANDSHAKES_MAX: usize = 256;
/// The first byte of a TLS handshake. A plaintext peer handshake starts with 0.
const TLS_HANDSHAKE: u8 = 0x16;
/// Memory budget in KiB for in-flight requests from all brokers. A request counts as at least 1
/// KiB.
const BUDGET_KIB: usize = 2 * FRAME_MAX / 1024;

#[derive(Debug)]
struct Server {
    broker: Arc<Broker>,
    node: ClusterNode,
    budget: Arc<Semaphore>,
    log_limiter: Mutex<LogLimiter>,
}

/// Serves the other brokers until `stop` is cancelled. `broker` handles their requests, and `node`
/// supplies this broker's ID and the cluster secret.
pub(crate) async fn serve(
    listener: Listener,
    broker: Arc<Broker>,
    node: ClusterNode,
    stop: CancellationToken,
) {
    let env = broker.env().clone();
    let server = Arc::new(Server {
        broker,
        node,
        budget: Arc::new(Semaphore::new(BUDGET_KIB)),
        log_limiter: Mutex::default(),
    });
    // Oldest first. Dropping a sender aborts its handshake.
    let mut handshakes: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    while let Some((stream, address)) = stop.run_until_cancelled(listener.accept(&*env.clock)).await
    {
        handshakes.retain(|it| !it.is_closed());
        if handshakes.len() == HANDSHAKES_MAX {
            handshakes.pop_front();
        }
        let (evict, evicted) = oneshot::channel();
        handshakes.push_back(evict);
        let (server, stop) = (server.clone(), stop.clone());
        let task = async move {
            let served = stop.run_until_cancelled(server.connection(stream, evicted));
            // Log only protocol errors: a disconnect is normal when a broker stops or is killed.
            if let Some(Err(error)) = served.await
                && error.kind() == io::ErrorKind::Other
                && server
                    .log_limiter
                    .lock()
                    .is_due(server.broker.env().clock.monotonic())
            {
                tracing::warn!(%address, %error, "closed a connection to the peer port");
            }
        };
        drop(env.runtime.spawn("peer-server", Box::pin(task)));
    }
}

impl Server {
    /// Sets up TLS if the peer starts it. Both sides then prove that they know the cluster secret.
    async fn authenticate(&self, socket: TcpStream) -> io::Result<impl Stream> {
        socket.set_nodelay(true)?;
        let (mut identity, mut first_byte) = (Identity::of(&self.node)?, [0]);
        socket.peek(&mut first_byte).await?;
        let tls = (self.broker.security()).and_then(|it| it.config.peer_tls.as_ref());
        let mut stream = match (first_byte, tls) {
            ([TLS_HANDSHAKE], Some(tls)) => {
                let stream = tls.acceptor().accept(socket).await?;
                // Tie the proofs to this TLS connection, so that they cannot be relayed.
                identity.bind(stream.get_ref().1)?;
                Either::Right(stream)
            }
            ([TLS_HANDSHAKE], None) => {
                return Err(io::Error::other(
                    "it uses TLS, but this broker has no TLS listener",
                ));
            }
            _ => Either::Left(socket),
        };
        identity.accept(&mut stream).await.map(|()| stream)
    }

    async fn connection(
        &self,
        socket: TcpStream,
        evicted: oneshot::Receiver<()>,
    ) -> io::Result<()> {
        let (clock, runtime) = (&*self.broker.env().clock, &self.broker.env().runtime);
        let handshake = Box::pin(self.authenticate(socket));
        let stream = tokio::select! {
            biased;
            stream = with_timeout(clock, HANDSHAKE_TIMEOUT, handshake) => stream?,
            _ = evicted => return Err(io::Error::other(format!(
                "it was the oldest of {HANDSHAKES_MAX} connections that have not authenticated"
            ))),
        };
        let (reader, mut writer) = tokio::io::split(stream);
        // Bounded by the budget, because each response holds its request's permit.
        let (respond, mut responses) = mpsc::unbounded_channel::<(u64, Option<Bytes>, _)>();
        let read = async {
            let mut reader = BufReader::new(reader);
            loop {
                let (len, id) =
                    with_timeout(clock, IDLE_TIMEOUT, read_head(&mut reader, FRAME_MAX)).await?;
                let kib = u32::try_from(len / 1024 + 1).map_err(io::Error::other)?;
                let permit = self.budget.clone().acquire_many_owned(kib).await;
                let request =
                    with_timeout(clock, IDLE_TIMEOUT, read_body(&mut reader, len)).await?;
                let (broker, respond) = (self.broker.clone(), respond.clone());
                let task = async move {
                    let response = broker.serve_peer(&request).await;
                    // The connection may be closed.
                    drop(respond.send((id, response, permit)));
                };
                drop(runtime.spawn("peer-request", Box::pin(task)));
            }
        };
        let write = async {
            while let Some((id, response, _permit)) = responses.recv().await {
                let mut response =
                    response.ok_or_else(|| io::Error::other("a request is malformed"))?;
                // The peer would close the connection. An empty body fails only this request.
                if response.len() > FRAME_MAX {
                    tracing::warn!(bytes = response.len(), "dropped an oversized peer response");
                    response.clear();
                }
                with_timeout(clock, IDLE_TIMEOUT, write_frame(&mut writer, id, &response)).await?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            result = write => result,
            result = read => result,
        }
    }
}
