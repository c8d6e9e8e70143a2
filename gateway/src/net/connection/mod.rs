//! A client connection: a reader task and a writer task, with responses in request order.
//!
//! The reader reads a frame, awaits the call to the stack (the *first stage*, after which the
//! request's effects are *ordered*), and puts the result in a bounded queue before it reads the
//! next frame. A full queue blocks the reader, which applies backpressure to the client. A request
//! that must run alone ([`crate::net::order`]) also blocks the reader until its response is ready,
//! so later requests do not pile up in memory during a long wait.
//!
//! The writer awaits the oldest response, adds any following ones that are ready, and sends them in
//! one vectored write. Separate threads ([`Senders`]) send data that is still in files.
//!
//! A disconnect never interrupts a first stage or cancels an ordered request (`INV-W2`). If no
//! response is possible for a request, the connection closes after the earlier responses are sent.
//! A half-closed socket still receives its pending responses.

mod activity;
mod outgoing;
mod reader;
mod sender;
mod window;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use activity::{Activity, Contended, Eviction};
use futures_util::FutureExt;
use futures_util::stream::FuturesUnordered;
pub use sender::Senders;
use smallvec::SmallVec;
use store_adapter::runtime::{BoxFuture, Clock};
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use self::activity::{HeldBytes, PROGRESS_BYTES};
use self::outgoing::WriteBuffer;
use self::reader::Reader;
use self::window::{Place, Window};
use crate::layers::observe::Timing;
use crate::layers::rescue::await_response;
pub use crate::metrics::LogLimit;
use crate::metrics::Metrics;
use crate::net::frame::{FrameReader, TlsSocket};
use crate::net::order::{Pipeline, ReadyCounter};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{AnyResponse, CloseReason, ConnectionContext, Staged};
use crate::protocol::request_budget::{Admission, ByteBudget};
use crate::protocol::response_budget::{ResponseBudget, ResponseReservation};
use crate::protocol::wire::codec::EncodedReply;
use crate::stack::{AnyOrdered, AnyStack, Stack, widen};

/// Maximum number of queued responses per connection, except for small Produce requests. At the
/// limit, the reader stops reading.
pub const PIPELINE_MAX: usize = 16;
/// The writer stops adding responses to a write once it has this many bytes.
const WRITE_TARGET: usize = 256 * 1024;

/// What all connections share.
#[derive(Debug, Clone)]
pub struct Shared {
    /// The clock for timeouts and latency metrics.
    pub clock: Arc<dyn Clock>,
    /// The broker's metrics.
    pub metrics: Arc<Metrics>,
    /// Memory budget for requests.
    pub budget: ByteBudget,
    /// Memory budget for large responses.
    pub answers: ResponseBudget,
    /// Maximum request size in bytes.
    pub frame_max: usize,
    /// Threads that send response data from files.
    pub senders: Senders,
    /// Rate limit for logging connections that are closed because of a bad request.
    pub log_limit: Arc<LogLimit>,
    /// Cancelled at shutdown, after which readers accept no more requests.
    pub drain: CancellationToken,
}

/// The two tasks of a connection: reader and writer. The socket closes when both have ended. They
/// record their progress in `activity`, so that an idle or stalled connection can be closed.
pub fn tasks(
    stream: TcpStream,
    context: Arc<ConnectionContext>,
    stack: Stack,
    shared: &Shared,
    activity: &Arc<Activity>,
) -> (BoxFuture<'static, ()>, BoxFuture<'static, ()>) {
    stream_tasks(
        Either::Left(stream),
        context,
        widen(stack),
        shared,
        activity,
    )
}

/// A client's connection.
pub(super) type Stream = Either<TcpStream, TlsSocket>;

/// The same as [`tasks`], with or without TLS.
pub(super) fn stream_tasks(
    stream: Stream,
    context: Arc<ConnectionContext>,
    stack: AnyStack,
    shared: &Shared,
    activity: &Arc<Activity>,
) -> (BoxFuture<'static, ()>, BoxFuture<'static, ()>) {
    let (read, write, below_tls) = match stream {
        Either::Left(plain) => {
            let (read, write) = plain.into_split();
            (Either::Left(read), Sink::Plain(Arc::new(write)), None)
        }
        Either::Right(encrypted) => {
            let socket = encrypted.get_ref().0.reader().get_ref().clone();
            let (read, write) = tokio::io::split(encrypted);
            (Either::Right(read), Sink::Encrypted(write), Some(socket))
        }
    };
    let (outcomes, queue) = mpsc::unbounded_channel();
    // The writer counts ready responses, so that the reader knows when a request may start.
    let (pipeline, ready_counter) = Pipeline::new();
    let frames = FrameReader::new(
        read,
        shared.frame_max,
        // This connection's access to the request memory budget.
        Admission::new(shared.budget.clone()),
        Arc::clone(&shared.clock),
        Arc::clone(&activity.read_progress),
    );
    let reader = Reader {
        frames,
        below_tls,
        is_limited: false,
        context: Arc::clone(&context),
        stack,
        outcomes,
        window: Window::new(),
        pipeline,
        // In-flight Produce requests with acks=0.
        unacknowledged: FuturesUnordered::new(),
        shared: shared.clone(),
        activity: Arc::clone(activity),
    };
    let writer = Writer {
        sink: write,
        context,
        queue,
        ready_counter,
        shared: shared.clone(),
        activity: Arc::clone(activity),
        batch: WriteBatch::default(),
    };
    (Box::pin(reader.run()), Box::pin(writer.run()))
}

impl Shared {
    fn may_log(&self) -> bool {
        self.log_limit.allows(self.clock.monotonic())
    }
}

fn report_close(context: &ConnectionContext, shared: &Shared, reason: &CloseReason) {
    if *reason == CloseReason::Over {
        // The client disconnected, or the reason has already been logged.
        return;
    }
    shared.metrics.connections_aborted.inc();
    let peer = context.peer.map(tracing::field::display);
    if *reason == CloseReason::Internal {
        tracing::error!(conn = context.id, peer, %reason, "connection closed");
    } else if shared.may_log() {
        tracing::info!(conn = context.id, peer, %reason, "connection closed");
    } else {
        tracing::debug!(conn = context.id, peer, %reason, "connection closed");
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut
    )
}

/// An ordered request, queued for the writer to send its response.
struct QueuedRequest {
    _place: Place,
    ordered: AnyOrdered,
    /// Request bytes attributed to this connection until the response is written.
    held_bytes: HeldBytes,
}

/// A request that the writer has dequeued, with its response and its memory reservation.
struct PendingRequest {
    response: ResponseState,
    version: i16,
    correlation_id: i32,
    request_memory: RequestMemory,
    held_bytes: HeldBytes,
    /// The timer for the request's latency metric.
    timing: Option<Timing>,
}

enum ResponseState {
    Ready(Result<AnyResponse, CloseReason>),
    Later(BoxFuture<'static, AnyResponse>),
}

impl PendingRequest {
    fn new(
        QueuedRequest {
            ordered,
            held_bytes,
            ..
        }: QueuedRequest,
    ) -> Self {
        let state = match ordered.answer {
            Staged::Now(response) => ResponseState::Ready(Ok(response)),
            // `Parked` differs only in that the request's memory has already been released.
            Staged::Later(future) | Staged::Parked(future) => ResponseState::Later(future),
            Staged::Close(reason) => ResponseState::Ready(Err(reason)),
            // The reader never queues a request that has no response (acks=0).
            Staged::Silent | Staged::Unsaid(_) => ResponseState::Ready(Err(CloseReason::Internal)),
        };
        Self {
            response: state,
            version: ordered.version,
            correlation_id: ordered.correlation_id,
            request_memory: ordered.admitted,
            held_bytes,
            timing: ordered.timing,
        }
    }

    /// Waits until the response is ready. A handler's panic becomes an error. Cancel safe.
    async fn wait_ready(&mut self) {
        if let ResponseState::Later(future) = &mut self.response {
            self.response = ResponseState::Ready(await_response(future).await);
        }
    }
}

/// Responses sent in one write, with the request and response memory that is released afterwards.
#[derive(Default)]
struct WriteBatch {
    out: WriteBuffer,
    request_memory: SmallVec<[RequestMemory; PIPELINE_MAX]>,
    reservations: SmallVec<[ResponseReservation; PIPELINE_MAX]>,
    bytes: usize,
    responses: usize,
    held_bytes: HeldBytes,
}

impl WriteBatch {
    fn push(
        &mut self,
        reply: EncodedReply,
        reservation: ResponseReservation,
        request_memory: RequestMemory,
        held_bytes: HeldBytes,
    ) {
        self.bytes += reply.len();
        self.responses += 1;
        self.held_bytes.add(held_bytes);
        self.out.extend(reply.segments);
        self.request_memory.push(request_memory);
        self.reservations.push(reservation);
    }

    fn clear(&mut self) {
        self.out.clear();
        self.request_memory.clear();
        self.reservations.clear();
        self.bytes = 0;
        self.responses = 0;
        self.held_bytes = HeldBytes::default();
    }
}

enum Sink {
    Plain(Arc<OwnedWriteHalf>),
    Encrypted(WriteHalf<TlsSocket>),
}

struct Writer {
    sink: Sink,
    context: Arc<ConnectionContext>,
    queue: mpsc::UnboundedReceiver<QueuedRequest>,
    /// Unblocks the reader when it is waiting for earlier responses to be ready.
    ready_counter: ReadyCounter,
    shared: Shared,
    activity: Arc<Activity>,
    batch: WriteBatch,
}

impl Writer {
    async fn run(mut self) {
        let kill = self.activity.kill.clone();
        let result = tokio::select! {
            biased;
            () = kill.cancelled() => Ok(()),
            result = self.send_responses() => result,
        };
        match result {
            Ok(()) => {}
            Err(error) if is_disconnect(&error) => {
                tracing::debug!(conn = self.context.id, %error, "connection lost");
            }
            Err(error) => {
                let peer = tracing::field::debug(self.context.peer);
                tracing::info!(conn = self.context.id, peer, %error, "connection closed");
            }
        }
        // Stop the reader too, since no more responses can be sent.
        kill.cancel();
    }

    /// Sends responses until the reader has ended and the queue is empty, or the connection fails.
    async fn send_responses(&mut self) -> io::Result<()> {
        let mut not_ready: Option<PendingRequest> = None;
        loop {
            let mut first = match not_ready.take() {
                Some(pending) => pending,
                None => match self.queue.recv().await {
                    Some(queued) => PendingRequest::new(queued),
                    None => return self.shutdown().await,
                },
            };
            first.wait_ready().await;
            let mut keep_open = self.encode(first);
            while keep_open
                && self.batch.bytes < WRITE_TARGET
                && self.batch.responses < PIPELINE_MAX
            {
                let Ok(queued) = self.queue.try_recv() else {
                    break;
                };
                let mut next = PendingRequest::new(queued);
                if next.wait_ready().now_or_never().is_none() {
                    not_ready = Some(next);
                    break;
                }
                keep_open = self.encode(next);
            }
            self.ready_counter.add_many(self.batch.responses);
            self.write().await?;
            if !keep_open {
                return self.shutdown().await;
            }
        }
    }

    /// Encodes a response into the batch. Returns false if the connection must close.
    fn encode(&mut self, request: PendingRequest) -> bool {
        let now = self.shared.clock.monotonic();
        if let Some(timing) = request.timing {
            timing.finish(now);
        }
        let ResponseState::Ready(result) = request.response else {
            return false;
        };
        let encoded = result.and_then(|mut response| {
            self.shared.metrics.count_any_errors(&response);
            let reply = response.encode(request.version, request.correlation_id);
            let reply = reply.map_err(|error| {
                tracing::error!(%error, "failed to encode response");
                CloseReason::Internal
            })?;
            Ok((reply, response.take_reservation()))
        });
        match encoded {
            Ok((reply, reservation)) => {
                self.batch.push(
                    reply,
                    reservation,
                    request.request_memory,
                    request.held_bytes,
                );
                true
            }
            Err(reason) => {
                report_close(&self.context, &self.shared, &reason);
                false
            }
        }
    }

    /// Writes the batch and releases its memory reservations. It records its progress for the
    /// sweeper task, which closes the connections of clients that read too slowly or not at all.
    async fn write(&mut self) -> io::Result<()> {
        let mut progress = 0;
        self.activity
            .set_slow_since(Some(self.shared.clock.monotonic()));
        while !self.batch.out.is_done() {
            let now = self.shared.clock.monotonic();
            self.activity.set_blocked_since(Some(now));
            if progress >= PROGRESS_BYTES {
                progress = 0;
                self.activity.set_slow_since(Some(now));
            }
            progress += self.write_some().await?;
            self.activity.touch(now);
        }
        self.activity.set_blocked_since(None);
        self.activity.set_slow_since(None);
        self.activity.touch(self.shared.clock.monotonic());
        let bytes = u64::try_from(self.batch.bytes).unwrap_or(u64::MAX);
        self.shared.metrics.bytes_out.inc_by(bytes);
        self.activity
            .pending_responses
            .fetch_sub(self.batch.responses, Ordering::Relaxed);
        self.activity.release(self.batch.held_bytes);
        self.batch.clear();
        Ok(())
    }

    /// Writes as much as the socket accepts and returns the byte count. Returns 0 if it only loaded
    /// file data into memory.
    async fn write_some(&mut self) -> io::Result<usize> {
        let (out, senders) = (&mut self.batch.out, &self.shared.senders);
        let half = match &mut self.sink {
            Sink::Plain(half) if out.is_in_file() => half,
            Sink::Plain(half) => return out.write((**half).as_ref()).await,
            Sink::Encrypted(half) if !out.is_in_file() => return out.write_tls(half).await,
            // TLS cannot send straight from a file, so load the data into memory first.
            Sink::Encrypted(_) => return senders.send(None, out).await,
        };
        loop {
            half.writable().await?;
            let sent = senders.send(Some(Arc::clone(half)), out).await;
            let from_files = std::mem::take(&mut out.from_files);
            self.shared.metrics.bytes_from_files.inc_by(from_files);
            match sent {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return sent,
            }
        }
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        match &mut self.sink {
            Sink::Plain(half) => match Arc::get_mut(half) {
                Some(half) => half.shutdown().await,
                // Dropping the write half also shuts it down.
                None => Ok(()),
            },
            Sink::Encrypted(half) => {
                // The sweeper closes the connection if the client does not read.
                self.activity
                    .set_blocked_since(Some(self.shared.clock.monotonic()));
                half.shutdown().await.or(Ok(()))
            }
        }
    }
}
