//! Outgoing connections to other brokers: one per broker, opened on first use.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use coordinator::service::cluster::{ClusterNode, Member};
use parking_lot::Mutex;
use store_adapter::ids::BrokerId;
use store_adapter::runtime::{BoxFuture, Clock, Env};
use store_adapter::tls::{Verifier, provider};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::handshake::{HANDSHAKE_TIMEOUT, Identity, Stream};
use super::{FRAME_MAX, IDLE_TIMEOUT, read_body, read_head, with_timeout, write_frame};
use crate::broker::{PeerError, PeerTransport};

/// Maximum number of requests queued for one broker.
const QUEUE_MAX: usize = 4096;

type Reply = oneshot::Sender<Result<Bytes, PeerError>>;
type Call = (Bytes, Reply);

#[derive(Debug)]
struct Connection {
    /// The other broker's address, and its instance number, which grows with each restart. If
    /// either changes, the client reconnects.
    endpoint: (String, u64),
    /// Dropping it closes the connection.
    calls: mpsc::Sender<Call>,
}

/// When a connection to another broker uses TLS.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Encryption {
    Never,
    /// Unless that broker has no certificate, as during the rolling restart that adds TLS. It
    /// declares this on the volume, so the network cannot cause a downgrade.
    IfOffered,
    Always,
}

impl Encryption {
    fn applies_to(self, member: &Member) -> bool {
        match self {
            Self::Never => false,
            Self::IfOffered if member.lacks_tls => {
                let broker = member.id.0;
                tracing::warn!(
                    broker,
                    "connecting in plaintext to a broker without a TLS listener"
                );
                false
            }
            Self::IfOffered | Self::Always => true,
        }
    }
}

/// The TCP implementation of [`PeerTransport`].
#[derive(Debug)]
pub(crate) struct PeerClient {
    env: Env,
    encryption: Encryption,
    connections: Mutex<BTreeMap<BrokerId, Connection>>,
}

impl PeerClient {
    pub(crate) fn new(env: &Env, encryption: Encryption) -> Self {
        Self {
            env: env.clone(),
            encryption,
            connections: Mutex::default(),
        }
    }

    /// Queues a request from this broker to `member`, a registered broker of the cluster.
    fn send(&self, from: &ClusterNode, member: &Member, call: Call) -> io::Result<()> {
        if call.0.len() > FRAME_MAX {
            return Err(io::Error::other("the request is too large"));
        }
        let no_port = || io::Error::other("it has not opened its peer port yet");
        let endpoint = (member.peer.clone().ok_or_else(no_port)?, member.instance);
        let mut connections = self.connections.lock();
        let open = connections.get(&member.id);
        let open = open.filter(|open| open.endpoint == endpoint && !open.calls.is_closed());
        let calls = if let Some(open) = open {
            open.calls.clone()
        } else {
            let (calls, queue) = mpsc::channel(QUEUE_MAX);
            let task = run(
                self.env.clone(),
                (Identity::of(from)?, self.encryption.applies_to(member)),
                (member.id, endpoint.0.clone()),
                queue,
            );
            drop(self.env.runtime.spawn("peer-client", Box::pin(task)));
            let sender = calls.clone();
            connections.insert(
                member.id,
                Connection {
                    endpoint,
                    calls: sender,
                },
            );
            calls
        };
        (calls.try_send(call)).map_err(|_| io::Error::other("its connection is full or closed"))
    }
}

impl PeerTransport for PeerClient {
    fn call(
        &self,
        from: &ClusterNode,
        to: &Member,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (reply, response) = oneshot::channel();
        let sent = self.send(from, to, (request, reply));
        Box::pin(async move {
            sent.map_err(|error| PeerError::NotSent(error.to_string()))?;
            // `Unknown` means that the other broker may have executed the request.
            let lost = |_| Err(PeerError::Unknown("the connection was lost".to_owned()));
            response.await.unwrap_or_else(lost)
        })
    }
}

async fn run(
    env: Env,
    (mut identity, is_encrypted): (Identity, bool),
    (to, address): (BrokerId, String),
    mut calls: mpsc::Receiver<Call>,
) {
    let connect = async {
        let socket = TcpStream::connect(&address).await?;
        socket.set_nodelay(true)?;
        let mut stream = if is_encrypted {
            let name = socket.peer_addr()?.ip().into();
            let stream = connector()?.connect(name, socket).await?;
            // Ties the authentication below to this TLS session (channel binding).
            identity.bind(stream.get_ref().1)?;
            Either::Right(stream)
        } else {
            Either::Left(socket)
        };
        // Both brokers prove that they know the cluster secret.
        identity.connect(&mut stream, to.0).await.map(|()| stream)
    };
    let result = match with_timeout(&*env.clock, HANDSHAKE_TIMEOUT, connect).await {
        Ok(stream) => exchange(&*env.clock, stream, &mut calls).await,
        Err(error) => Err(error),
    };
    let Err(error) = result else { return };
    let error = PeerError::NotSent(format!("the connection to {address} failed: {error}"));
    calls.close();
    while let Some((_, reply)) = calls.recv().await {
        // The caller may have stopped waiting.
        reply.send(Err(error.clone())).unwrap_or_default();
    }
}

/// Accepts any certificate, because the peer handshake that follows authenticates the other broker.
fn connector() -> io::Result<TlsConnector> {
    let mut verifier = Verifier::new(Some(Vec::new()));
    verifier.checks_chain = false;
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous();
    let config = builder.with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Arc::new(config.with_no_client_auth()).into())
}

/// Writes requests and reads responses until the connection fails or `calls` is closed.
async fn exchange(
    clock: &dyn Clock,
    stream: impl Stream,
    calls: &mut mpsc::Receiver<Call>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let in_flight: Mutex<BTreeMap<u64, Reply>> = Mutex::default();
    let write = async {
        for id in 1.. {
            let Some((request, reply)) = calls.recv().await else {
                break;
            };
            // Periodically forget the requests whose callers have stopped waiting.
            if id % QUEUE_MAX as u64 == 0 {
                in_flight.lock().retain(|_, reply| !reply.is_closed());
            }
            if !reply.is_closed() {
                in_flight.lock().insert(id, reply);
                write_frame(&mut writer, id, &request).await?;
            }
        }
        Ok(())
    };
    let read = async {
        let mut reader = BufReader::new(reader);
        loop {
            let (len, id) =
                with_timeout(clock, IDLE_TIMEOUT, read_head(&mut reader, FRAME_MAX)).await?;
            let body = with_timeout(clock, IDLE_TIMEOUT, read_body(&mut reader, len)).await?;
            if let Some(reply) = in_flight.lock().remove(&id) {
                reply.send(Ok(body)).unwrap_or_default();
            }
        }
    };
    tokio::select! {
        biased;
        result = read => result,
        result = write => result,
    }
}
