//! Authenticates new connections on secured listeners: the TLS handshake, then the SASL exchange.
//!
//! Unauthenticated connections do not use the memory budgets, and they all run on one dedicated
//! thread, so they cannot starve authenticated clients.
//!
//! SASL requests go through [`AnyStack`], the tower service that decodes and handles all requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use store_adapter::runtime::{BoxFuture, Runtime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::connection::Stream;
use super::receive_buffer::SharedReadHalf;
use crate::config::security::{ListenerSecurity, SMALL_FRAME_MAX, principal};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{AnyResponse, CloseReason, ConnectionContext, Staged};
use crate::protocol::wire::header;
use crate::security::{ANONYMOUS, Security, SessionGuard};
use crate::stack::{AnyStack, RawRequest};

/// Timeout for the TLS handshake and the SASL exchange together.
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests before authentication: enough for two ApiVersions, SaslHandshake and
/// two SASL tokens.
const FRAMES_MAX: usize = 8;
/// Maximum number of unauthenticated connections. At the limit, a new one evicts the oldest.
const HANDSHAKES_MAX: usize = 1024;
/// The memory that all unauthenticated connections share for bytes past a frame's first chunk.
const LARGE_FRAME_BYTES: usize = 32 << 20;
/// Size of the buffer below TLS. Without it, rustls would read the socket 4 KiB at a time.
const READ_BUFFER: usize = 32 << 10;
/// A SaslAuthenticate v0 header, prepended to the raw tokens that follow SaslHandshake v0.
const TOKEN_HEADER: &[u8] = b"\0\x24\0\0\0\0\0\0\xff\xff";

#[derive(Debug)]
pub(super) struct Authenticator {
    security: Arc<Security>,
    /// The authentication thread's queue. Bounded by `handshakes`.
    jobs: mpsc::UnboundedSender<BoxFuture<'static, ()>>,
    /// Cancels the handshakes in progress, by connection ID and so oldest first.
    handshakes: Mutex<BTreeMap<u64, CancellationToken>>,
    /// One permit for each chunk of [`LARGE_FRAME_BYTES`].
    chunks: Arc<Semaphore>,
}

impl Authenticator {
    /// Starts the authentication thread, which exits when the `Authenticator` is dropped. Returns
    /// `None` if no listener is secured.
    pub(super) fn new(security: Arc<Security>, runtime: &dyn Runtime) -> Option<Self> {
        security
            .config
            .listeners
            .iter()
            .find(|it| it.is_secured())?;
        let (jobs, mut queue) = mpsc::unbounded_channel();
        let all = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let all = all.for_each_concurrent(None, |job: BoxFuture<'static, ()>| job);
        drop(runtime.spawn_io("authenticator", Box::pin(all)));
        Some(Self {
            security,
            jobs,
            handshakes: Mutex::default(),
            chunks: Arc::new(Semaphore::new(LARGE_FRAME_BYTES / SMALL_FRAME_MAX)),
        })
    }

    pub(super) fn is_secured(&self, listener: usize) -> bool {
        let listener = self.security.config.listeners.get(listener);
        listener.is_some_and(ListenerSecurity::is_secured)
    }

    /// Authenticates a connection. Returns `None` if that fails or `stop` is cancelled first.
    /// Dropping the guard ends the authenticated session.
    pub(super) async fn authenticate(
        &self,
        socket: TcpStream,
        (connection, stack): (&Arc<ConnectionContext>, &AnyStack),
        stop: CancellationToken,
    ) -> Option<(Stream, SessionGuard)> {
        {
            let mut handshakes = self.handshakes.lock();
            handshakes.insert(connection.id, stop.clone());
            if handshakes.len() > HANDSHAKES_MAX {
                handshakes
                    .pop_first()
                    .inspect(|(_, oldest)| oldest.cancel());
            }
        }
        let handshake = Handshake {
            security: Arc::clone(&self.security),
            connection: Arc::clone(connection),
            stack: stack.clone(),
            chunks: Arc::clone(&self.chunks),
        };
        let (timeout, (done, outcome)) =
            (self.security.clock.sleep(AUTH_TIMEOUT), oneshot::channel());
        drop(self.jobs.send(Box::pin(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = timeout => {
                    let reason = "the client did not authenticate within 10 s";
                    handshake.report_failure("other", reason);
                }
                authenticated = handshake.run(socket) => drop(done.send(authenticated)),
            }
        })));
        let authenticated = outcome.await.ok().flatten();
        self.handshakes.lock().remove(&connection.id);
        authenticated
    }
}

struct Handshake {
    security: Arc<Security>,
    connection: Arc<ConnectionContext>,
    stack: AnyStack,
    chunks: Arc<Semaphore>,
}

impl Handshake {
    fn report_failure(&self, mechanism: &'static str, reason: &str) {
        (self.security).report_failure(self.connection.peer, (mechanism, ""), reason);
    }

    /// Reports invalid data as an authentication failure. Ignores disconnects, which TCP health
    /// checks cause.
    fn ok_or_report<T>(&self, mechanism: &'static str, outcome: io::Result<T>) -> Option<T> {
        let is_invalid_data = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
        let error = outcome.as_ref().err().filter(|it| is_invalid_data(it));
        error.inspect(|error| self.report_failure(mechanism, &with_advice(error)));
        outcome.ok()
    }

    async fn run(&self, socket: TcpStream) -> Option<(Stream, SessionGuard)> {
        let listener = (self.security.config.listeners).get(self.connection.listener)?;
        let mut stream = match &listener.tls {
            None => Either::Left(socket),
            Some(tls) => {
                let (read, write) = socket.into_split();
                let read = BufReader::with_capacity(READ_BUFFER, SharedReadHalf::new(read));
                let socket = tokio::io::join(read, write);
                let stream = self.ok_or_report("SSL", tls.acceptor().accept(socket).await)?;
                Either::Right(Box::new(stream))
            }
        };
        let principal = self.ok_or_report("SSL", certificate_principal(listener, &stream))?;
        if listener.tls.is_some() {
            self.security.metrics.count_authentication("SSL", true);
        }
        let session = self.security.begin(self.connection.id, principal);
        if let Some(sasl) = &listener.sasl {
            let outcome = self.exchange(&mut stream, sasl.frame_max).await;
            if !self.ok_or_report("other", outcome)? {
                stream.shutdown().await.unwrap_or_default();
                return None;
            }
        }
        Some((stream, session))
    }

    /// Serves requests until the client has authenticated (true) or failed to.
    async fn exchange(&self, stream: &mut Stream, frame_max: usize) -> io::Result<bool> {
        let session = self.security.session(self.connection.id);
        let session = session.ok_or(io::ErrorKind::NotFound)?;
        let mut is_raw_token = false;
        // Held for the whole exchange, because a SCRAM session keeps the client's first message.
        let mut memory = FrameMemory {
            chunks: &self.chunks,
            held: Vec::new(),
        };
        for _ in 0..FRAMES_MAX {
            let frame = read_frame(stream, frame_max, is_raw_token, &mut memory).await?;
            let peek = header::peek(&frame).ok_or_else(|| invalid("a request is too short"))?;
            let request = RawRequest {
                connection: Arc::clone(&self.connection),
                key: peek.key,
                version: peek.version,
                correlation_id: peek.correlation_id,
                frame,
                received: self.security.clock.monotonic(),
                // An empty memory reservation.
                admitted: RequestMemory::default(),
            };
            // `ordered` holds the ready or pending response (`answer`) and a latency timer.
            let Ok(ordered) = self.stack.clone().oneshot(request).await;
            let response = match ordered.answer {
                Staged::Now(response) => response,
                // These differ only in how long they keep budgeted memory, and none is used here.
                Staged::Later(response) | Staged::Parked(response) => response.await,
                // `Over` means that there is nothing more to log.
                Staged::Close(reason) if reason != CloseReason::Over => {
                    return Err(invalid(reason));
                }
                _ => return Ok(false),
            };
            ordered
                .timing
                .map(|it| it.finish(self.security.clock.monotonic()))
                .unwrap_or_default();
            let bytes = match &response {
                AnyResponse::SaslAuthenticate(it) if is_raw_token && it.error_code != 0 => {
                    Vec::new()
                }
                AnyResponse::SaslAuthenticate(it) if is_raw_token => {
                    let len = u32::try_from(it.auth_bytes.len()).map_err(invalid)?;
                    [&len.to_be_bytes()[..], &it.auth_bytes].concat()
                }
                _ => {
                    let reply = response.encode(ordered.version, ordered.correlation_id);
                    reply.map_err(invalid)?.to_vec()
                }
            };
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            is_raw_token |= (peek.key, peek.version) == (ApiKey::SaslHandshake as i16, 0);
            let session = session.lock();
            if session.has_failed() || session.principal().is_some() {
                return Ok(!session.has_failed());
            }
        }
        Err(invalid("too many requests before authentication"))
    }
}

fn invalid(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

fn with_advice(error: &io::Error) -> String {
    let text = error.to_string();
    let advice = [
        (
            "InvalidContentType",
            "; the client may not use TLS, so check its security.protocol",
        ),
        (
            "UnsupportedCertVersion",
            "; reissue the client's certificate as X.509 version 3",
        ),
        (
            "UnknownIssuer",
            "; add the CA of the client's certificate to the trust store",
        ),
    ];
    let advice = advice.iter().find(|it| text.contains(it.0));
    text + advice.map_or("", |it| it.1)
}

/// Maps the client certificate to a principal, on a TLS listener without SASL.
fn certificate_principal(
    listener: &ListenerSecurity,
    stream: &Stream,
) -> io::Result<Option<Arc<str>>> {
    let (Some(rules), Either::Right(tls)) = (&listener.rules, stream) else {
        return Ok(None);
    };
    let Some(certificate) = tls.get_ref().1.peer_certificates().and_then(<[_]>::first) else {
        return Ok(Some(ANONYMOUS.into()));
    };
    let subject = principal::subject(certificate);
    let subject = subject.ok_or_else(|| invalid("the certificate's subject is malformed"))?;
    let unmapped = || invalid(format!("no ssl.principal.mapping.rules apply to {subject}"));
    let name = rules.apply(&subject).ok_or_else(unmapped)?;
    Ok(Some(format!("User:{name}").into()))
}

/// A connection's share of [`LARGE_FRAME_BYTES`].
struct FrameMemory<'a> {
    chunks: &'a Semaphore,
    held: Vec<SemaphorePermit<'a>>,
}

/// Reads one frame and nothing after it.
async fn read_frame(
    stream: &mut Stream,
    max: usize,
    is_raw_token: bool,
    memory: &mut FrameMemory<'_>,
) -> io::Result<Bytes> {
    let declared_len = stream.read_u32().await?;
    let len = usize::try_from(declared_len).ok().filter(|len| *len <= max);
    let len = len.ok_or_else(|| match declared_len.to_be_bytes() {
        [0x16, 3, ..] => invalid("the client uses TLS, but this listener does not"),
        _ => invalid(format!(
            "{declared_len} bytes exceed the limit of {max} before authentication \
             (sasl.server.max.receive.size)"
        )),
    })?;
    let mut frame = Vec::new();
    if is_raw_token {
        frame = [TOKEN_HEADER, &declared_len.to_be_bytes()].concat();
    }
    // A client must send a chunk before it gets memory for the next.
    for received in (0..len).step_by(SMALL_FRAME_MAX) {
        if received > 0 {
            let full = |_| invalid("too many large requests await authentication");
            memory.held.push(memory.chunks.try_acquire().map_err(full)?);
        }
        let start = frame.len();
        frame.resize(start + SMALL_FRAME_MAX.min(len - received), 0);
        stream.read_exact(&mut frame[start..]).await?;
    }
    Ok(frame.into())
}
