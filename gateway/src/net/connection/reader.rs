//! A connection's reader task. It runs each request's *first stage*, the part that must happen in
//! connection order, and queues the pending response for the writer. Requests such as Produce may
//! then overlap; an *exclusive* one runs alone (see [`order`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use store_adapter::runtime::BoxFuture;
use tokio::sync::mpsc;
use tower::{Service, ServiceExt};

use super::activity::HeldBytes;
use super::window::Window;
use super::{Activity, QueuedRequest, Shared, is_disconnect, report_close};
use crate::net::frame::{Frame, FrameError, FrameReader};
use crate::net::order::{self, Pipeline};
use crate::net::receive_buffer::{self, SharedReadHalf};
use crate::protocol::api::{CloseReason, ConnectionContext, Staged};
use crate::stack::{AnyStack, RawRequest};

/// What the reader waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    /// No exclusive request is in flight, so the next request may be read.
    CanOverlap,
    /// All earlier requests have finished, so an exclusive request may start.
    Idle,
}

pub(super) struct Reader {
    pub(super) frames: FrameReader,
    pub(super) below_tls: Option<SharedReadHalf>,
    /// Whether the receive buffer has the size for a throttled producer.
    pub(super) is_limited: bool,
    pub(super) context: Arc<ConnectionContext>,
    pub(super) stack: AnyStack,
    /// The queue to the writer task.
    pub(super) outcomes: mpsc::UnboundedSender<QueuedRequest>,
    /// Bounds that queue.
    pub(super) window: Window,
    /// Tracks which earlier responses are ready, and so whether the next request may start.
    pub(super) pipeline: Pipeline,
    /// In-flight Produce requests with acks=0. If one fails, the connection is closed. Bounded by
    /// the request memory budget.
    pub(super) unacknowledged: FuturesUnordered<BoxFuture<'static, Option<CloseReason>>>,
    /// State common to all connections. Its `drain` token is cancelled at shutdown.
    pub(super) shared: Shared,
    /// Progress, for the task that *evicts* (closes) idle and slow connections through `kill`.
    pub(super) activity: Arc<Activity>,
}

impl Reader {
    pub(super) async fn run(mut self) {
        loop {
            match self.frame().await {
                Ok(Some(frame)) => {
                    if !self.run_first_stage(frame).await {
                        break;
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    self.report(&error);
                    break;
                }
            }
        }
        self.activity.read_ended.store(true, Ordering::Relaxed);
        self.context.turns.read_ended.cancel();
    }

    /// Reads the next frame. Returns `None` on end of stream, eviction or shutdown.
    async fn frame(&mut self) -> Result<Option<Frame>, FrameError> {
        if !self.wait_for_frame().await? {
            return Ok(None);
        }
        if !self.pipeline.can_overlap() {
            // While the exclusive request runs, free the read buffer if it holds few bytes.
            self.frames.pause();
            let may_continue = self.wait(Until::CanOverlap).await;
            self.frames.resume();
            if !may_continue {
                return Ok(None);
            }
        }
        // Requests that were read ahead hold shared memory, so they are served first. They are
        // charged too, which extends the mute.
        if let Some(time) = self.remaining_mute()
            && !self.frames.has_read_ahead()
            && !self.stay_muted(time).await
        {
            return Ok(None);
        }
        tokio::select! {
            biased;
            // First, so that a frame that has arrived need not register with the tokens.
            frame = self.frames.next() => {
                Ok(Some(frame?).filter(|_| !self.activity.kill.is_cancelled()))
            }
            () = self.activity.kill.cancelled() => Ok(None),
            // A partly received request has not started, so shutdown may discard it.
            () = self.shared.drain.cancelled() => Ok(None),
        }
    }

    /// How much longer a quota keeps this connection from being read.
    fn remaining_mute(&self) -> Option<Duration> {
        let end = self.context.turns.muted_until()?;
        end.checked_sub(self.shared.clock.monotonic())
    }

    /// Waits without holding any of the request budget. Returns false if the reader must stop.
    async fn stay_muted(&mut self, time: Duration) -> bool {
        self.frames.pause();
        let mut end = self.shared.clock.sleep(time);
        loop {
            tokio::select! {
                biased;
                () = self.activity.kill.cancelled() => return false,
                () = self.shared.drain.cancelled() => return false,
                Some(close) = self.unacknowledged.next() => if !self.stays_open(close.as_ref()) {
                    return false;
                },
                () = &mut end => return true,
            }
        }
    }

    /// Waits for the first bytes of the next frame. Returns false if the reader must stop.
    async fn wait_for_frame(&mut self) -> Result<bool, FrameError> {
        loop {
            let can_start = self.pipeline.can_overlap() && self.remaining_mute().is_none();
            tokio::select! {
                biased;
                () = self.activity.kill.cancelled() => return Ok(false),
                () = self.shared.drain.cancelled() => return Ok(false),
                Some(close) = self.unacknowledged.next() => if !self.stays_open(close.as_ref()) {
                    return Ok(false);
                },
                has_bytes = self.frames.wait_for_frame(can_start) => return Ok(has_bytes?),
            }
        }
    }

    /// Waits for earlier requests (`INV-W2`). Returns false if the reader must stop.
    async fn wait(&mut self, until: Until) -> bool {
        loop {
            let pipeline = &mut self.pipeline;
            // Read once: the last response may become ready at any moment, and a second read could
            // choose to wait for acks=0 requests although there are none.
            let is_idle = pipeline.is_idle();
            let reached = match until {
                Until::CanOverlap => pipeline.can_overlap(),
                Until::Idle => self.unacknowledged.is_empty() && is_idle,
            };
            if reached {
                return true;
            }
            let progress = async {
                match until {
                    Until::CanOverlap => pipeline.wait_can_overlap().await,
                    // Only acks=0 requests remain, and the `select!` below awaits those.
                    Until::Idle if is_idle => std::future::pending().await,
                    Until::Idle => pipeline.wait_idle().await,
                }
            };
            tokio::select! {
                biased;
                () = self.activity.kill.cancelled() => return false,
                () = self.shared.drain.cancelled(), if until == Until::CanOverlap => return false,
                Some(close) = self.unacknowledged.next() => if !self.stays_open(close.as_ref()) {
                    return false;
                },
                writer_alive = progress => if !writer_alive {
                    return false;
                },
            }
        }
    }

    /// Whether the connection stays open after an acks=0 request finishes. Logs a failure.
    fn stays_open(&self, outcome: Option<&CloseReason>) -> bool {
        if let Some(reason) = outcome {
            report_close(&self.context, &self.shared, reason);
        }
        outcome.is_none()
    }

    /// Runs the first stage and queues the result for the writer. Returns false if the reader must
    /// stop. A disconnect does not cancel the first stage (`INV-W2`).
    async fn run_first_stage(&mut self, frame: Frame) -> bool {
        let received = self.shared.clock.monotonic();
        self.activity.touch(received);
        let bytes = frame.bytes.len();
        // `peek` is the fixed part of the request header.
        let overlaps = order::overlaps(frame.peek.key, frame.peek.version);
        if !overlaps {
            // While it waits, the request keeps its share (`admitted`) of the request memory that
            // all connections use. Charge that to this connection, so that a client that reads its
            // responses slowly is evicted when others need the memory.
            let held_bytes = HeldBytes::new(bytes, &frame.admitted);
            self.activity.hold(held_bytes);
            let may_continue = self.wait(Until::Idle).await;
            self.activity.release(held_bytes);
            if !may_continue {
                return false;
            }
        }
        let length = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.shared.metrics.bytes_in.inc_by(length);
        let request = RawRequest {
            connection: Arc::clone(&self.context),
            key: frame.peek.key,
            version: frame.peek.version,
            correlation_id: frame.peek.correlation_id,
            frame: frame.bytes,
            received,
            admitted: frame.admitted,
        };
        // The tower stack decodes the request and runs the first stage of its handler.
        let Ok(stack) = self.stack.ready().await;
        let Ok(ordered) = stack.call(request).await;
        self.follow_receive_limit();
        match ordered.answer {
            // Produce with acks=0 has no response, and this one leaves nothing to wait for.
            Staged::Silent => true,
            // Also acks=0, but its queued write may still fail, which closes the connection.
            Staged::Unsaid(outcome) => {
                self.unacknowledged.push(outcome);
                true
            }
            Staged::Close(reason) => {
                report_close(&self.context, &self.shared, &reason);
                false
            }
            // The response is ready (`Now`) or follows. `Later` keeps its request memory until the
            // response is written. `Parked`, for long waits such as a long poll, has released it.
            Staged::Now(_) | Staged::Later(_) | Staged::Parked(_) => {
                let held_bytes = HeldBytes::new(bytes, &ordered.admitted);
                let is_pending = !matches!(ordered.answer, Staged::Now(_));
                self.pipeline.add(overlaps, is_pending);
                self.activity
                    .pending_responses
                    .fetch_add(1, Ordering::Relaxed);
                // The writer removes this charge once it has sent the response.
                self.activity.hold(held_bytes);
                let place = self
                    .window
                    .enter(frame.peek.key, bytes, &self.shared.budget)
                    .await;
                let queued = place.map(|place| QueuedRequest {
                    _place: place,
                    ordered,
                    held_bytes,
                });
                queued.is_some_and(|it| self.outcomes.send(it).is_ok())
            }
        }
    }

    fn follow_receive_limit(&mut self) {
        let limit = &self.context.turns.receive_limit;
        if limit.is_set() == self.is_limited {
            return;
        }
        self.is_limited = limit.is_set();
        let resized = match self.frames.plain_socket() {
            Some(socket) => Some(receive_buffer::resize(socket, limit)),
            None => self.below_tls.as_ref().map(|it| it.resize(limit)),
        };
        if let Some(Err(error)) = resized {
            tracing::debug!(conn = self.context.id, %error, "failed to resize the receive buffer");
        }
    }

    fn report(&self, error: &FrameError) {
        match error {
            FrameError::Io(error) if is_disconnect(error) => {
                tracing::debug!(conn = self.context.id, %error, "connection lost");
            }
            _ => {
                self.shared.metrics.connections_aborted.inc();
                let (conn, peer) = (self.context.id, self.context.peer);
                let peer = peer.map(tracing::field::display);
                if self.shared.may_log() {
                    tracing::info!(conn, peer, %error, "connection closed");
                } else {
                    tracing::debug!(conn, peer, %error, "connection closed");
                }
            }
        }
    }
}
