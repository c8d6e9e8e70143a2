//! Reads request frames from a socket, within the request memory budget.
//!
//! A frame is a 4-byte length followed by that many bytes. The framing is custom because three
//! steps come between the length and the body: check the API's size limit, reserve bytes in the
//! budget that all connections share, and only then grow the buffer as data arrives. A buffer of
//! [`READ_MIN`] bytes needs no reservation, so a client that trickles bytes into it blocks no
//! other.
//!
//! A reservation consists of one or more *shares* of the budget, and travels with its request as
//! [`RequestMemory`]. It lasts as long as its buffer, which is shared by the frames split from it
//! and by the start of the next frame. Idle connections hold no buffer.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use store_adapter::runtime::Clock;
use tokio::io::{AsyncReadExt as _, BufReader, Join, ReadHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::receive_buffer::SharedReadHalf;
use crate::protocol::admitted::RequestMemory;
use crate::protocol::request_budget::{self, Admission, PoolSet, Shares};
use crate::protocol::wire::header::{self, PEEK_LEN, Peek};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::ReadProgress as Pace;

/// Minimum read buffer size. Such a buffer counts against the budget only once its first frame is
/// complete.
pub(crate) const READ_MIN: usize = 4 * 1024;
/// Maximum size of a buffer allocated before the frame's length is known.
const READ_AHEAD_MAX: usize = 256 * 1024;
/// Maximum initial capacity of the buffer for a frame that the budget covers only in part. Capacity
/// that has not been written to uses no physical memory.
const INITIAL_CAPACITY_MAX: usize = 4 * 1024 * 1024;
const LENGTH_LEN: usize = 4;
/// Bytes of a frame that must arrive per [`PROGRESS_TIME`] while others wait for its memory.
const PROGRESS_BYTES: usize = 64 * 1024;
const PROGRESS_TIME: Duration = Duration::from_secs(5);
/// A frame must be complete within this time plus one second per MiB if others wait for its memory.
/// Clients abandon a request after 30 s by default (`request.timeout.ms`).
const FRAME_TIME: Duration = Duration::from_secs(30);
/// Frame bytes that extend [`FRAME_TIME`] by one second.
const BYTES_PER_EXTRA_SECOND: usize = 1 << 20;

/// Why reading a frame failed.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The length is negative or too small for a header.
    #[error("invalid request size {0}")]
    Length(i32),
    /// The length is over the limit.
    #[error("request of {len} bytes exceeds the limit of {max} bytes")]
    TooLarge {
        /// The frame's declared length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The peer closed in the middle of a frame.
    #[error("the client disconnected in the middle of a request")]
    Truncated,
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Progress of the frame being received, for the sweeper task that closes stalled connections.
/// Times are monotonic milliseconds, and 0 means unset.
#[derive(Debug, Default)]
pub struct ReadProgress {
    /// The budget's pools (for small, large and huge frames) in which the frame has a reservation.
    pools: AtomicU8,
    /// The frame's deadline. 0 unless an incomplete frame has a reservation.
    deadline_ms: AtomicU64,
    /// When the frame last advanced by [`PROGRESS_BYTES`]. 0 while it waits for the budget.
    advanced_ms: AtomicU64,
    /// When the connection last received any bytes.
    received_ms: AtomicU64,
}

impl ReadProgress {
    /// Whether the frame holds memory in a contended pool and has stalled or missed its deadline.
    pub fn is_slow(&self, now: Duration, contended: PoolSet) -> bool {
        if !contended.intersects(PoolSet::from_bits(self.pools.load(Ordering::Relaxed))) {
            return false;
        }
        let at = |ms: &AtomicU64| Duration::from_millis(ms.load(Ordering::Relaxed));
        let (deadline, advanced) = (at(&self.deadline_ms), at(&self.advanced_ms));
        let is_stalled = !advanced.is_zero() && now.saturating_sub(advanced) >= PROGRESS_TIME;
        !deadline.is_zero() && (is_stalled || now >= deadline)
    }

    /// Records that bytes arrived at `now`.
    pub(crate) fn record_received(&self, now: Duration) {
        Self::set(&self.received_ms, Some(now));
    }

    /// When bytes last arrived, in monotonic milliseconds.
    pub fn last_received_ms(&self) -> u64 {
        self.received_ms.load(Ordering::Relaxed)
    }

    fn set(at: &AtomicU64, time: Option<Duration>) {
        let ms = time.map_or(0, |time| {
            u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
        });
        at.store(ms, Ordering::Relaxed);
    }
}

/// A complete frame.
#[derive(Debug)]
pub struct Frame {
    /// The fixed part of the header.
    pub peek: Peek,
    /// Header and body, without the length.
    pub bytes: Bytes,
    /// The budget reservation for the frame's buffer.
    pub admitted: RequestMemory,
}

/// A client's connection with TLS.
pub(super) type TlsSocket = Box<TlsStream<Join<BufReader<SharedReadHalf>, OwnedWriteHalf>>>;
type Source = Either<OwnedReadHalf, ReadHalf<TlsSocket>>;

/// Reads frames from one connection.
#[derive(Debug)]
pub struct FrameReader {
    socket: Source,
    buffer: BytesMut,
    /// Maximum length of `buffer`: the reserved bytes, or those that need no reservation.
    limit: usize,
    /// Bytes reserved for the current frame. `shares` holds their permits.
    reserved_bytes: usize,
    shares: Shares,
    /// The buffer's reservation, once a frame has been split from the buffer and shares it.
    shared_reservation: RequestMemory,
    /// Size of the last frame, including its length prefix. Predicts the size of the next one.
    expected_len: usize,
    frame_max: usize,
    /// This connection's access to the request memory budget.
    admission: Arc<Admission>,
    clock: Arc<dyn Clock>,
    progress: Arc<ReadProgress>,
    /// When progress tracking began for this frame, and the buffer length at the last update.
    checkpoint: Option<(Duration, usize)>,
}

impl FrameReader {
    /// Creates a reader that rejects frames larger than `frame_max` or than their API's limit.
    pub(super) fn new(
        socket: Source,
        frame_max: usize,
        admission: Arc<Admission>,
        clock: Arc<dyn Clock>,
        progress: Arc<ReadProgress>,
    ) -> Self {
        Self {
            socket,
            buffer: BytesMut::new(),
            limit: 0,
            reserved_bytes: 0,
            shares: Shares::new(),
            shared_reservation: RequestMemory::default(),
            expected_len: 0,
            frame_max,
            admission,
            clock,
            progress,
            checkpoint: None,
        }
    }

    /// Waits for the first bytes of the next frame (true) or the end of the stream (false). Cancel
    /// safe. If `can_start` is false, the request must wait for an earlier one, so no budget is
    /// reserved for it.
    ///
    /// # Errors
    /// If the socket failed.
    pub async fn wait_for_frame(&mut self, can_start: bool) -> io::Result<bool> {
        if self.buffer.is_empty() {
            let expected = if can_start { self.expected_len } else { 0 };
            return Ok(self.fill(expected).await? > 0);
        }
        Ok(true)
    }

    /// Pauses reading while an earlier request finishes. Up to [`READ_MIN`] buffered bytes move to
    /// a small buffer, which releases the reservation. With more, the frame counts as making no
    /// progress, so the sweeper may evict the connection.
    pub fn pause(&mut self) {
        if self.has_read_ahead() {
            self.track_progress(0);
        } else if !self.buffer.is_empty() && self.has_reservation() {
            let mut small_buffer = BytesMut::with_capacity(READ_MIN);
            small_buffer.extend_from_slice(&self.buffer);
            self.release_buffer();
            self.shared_reservation = RequestMemory::default();
            self.buffer = small_buffer;
            self.limit = READ_MIN;
        }
    }

    /// Whether too many bytes are buffered for [`FrameReader::pause`] to release the reservation.
    pub(super) fn has_read_ahead(&self) -> bool {
        self.buffer.len() > READ_MIN
    }

    /// The socket, unless it is below TLS.
    pub(super) fn plain_socket(&self) -> Option<&TcpStream> {
        match &self.socket {
            Either::Left(half) => Some(half.as_ref()),
            Either::Right(_) => None,
        }
    }

    /// Whether the buffer has a budget reservation.
    fn has_reservation(&self) -> bool {
        !self.shares.is_empty() || self.shared_reservation.is_some()
    }

    /// Clears the frame's deadline, after a pause or when the frame is complete.
    pub fn resume(&mut self) {
        if self.checkpoint.take().is_some() {
            ReadProgress::set(&self.progress.deadline_ms, None);
        }
    }

    /// Reads the rest of the frame that [`FrameReader::wait_for_frame`] detected.
    ///
    /// # Errors
    /// See [`FrameError`]. The connection must be closed afterwards.
    pub async fn next(&mut self) -> Result<Frame, FrameError> {
        self.read_until(LENGTH_LEN).await?;
        let declared_len = i32::from_be_bytes([
            self.buffer[0],
            self.buffer[1],
            self.buffer[2],
            self.buffer[3],
        ]);
        let len = usize::try_from(declared_len).map_err(|_| FrameError::Length(declared_len))?;
        if len < PEEK_LEN {
            return Err(FrameError::Length(declared_len));
        }
        let peek = self.peek(len).await?;
        self.read_until(LENGTH_LEN + len).await?;
        self.resume();
        self.expected_len = LENGTH_LEN + len;
        if !self.shares.is_empty() {
            self.shared_reservation = self.admission.wrap_shares(std::mem::take(&mut self.shares));
            self.reserved_bytes = 0;
        } else if !self.shared_reservation.is_some() {
            // The small buffer was unreserved until now. If the budget is full, `admit` uses an
            // allowance that belongs to this connection.
            self.shared_reservation = self.admission.admit(READ_MIN).await?;
        }
        Ok(self.split_frame(peek, len))
    }

    fn split_frame(&mut self, peek: Peek, len: usize) -> Frame {
        self.buffer.advance(LENGTH_LEN);
        let bytes = self.buffer.split_to(len).freeze();
        self.limit -= LENGTH_LEN + len;
        let admitted = if self.buffer.is_empty() {
            // Keeping the buffer would pin this request's memory. The next frame gets a new one.
            self.release_buffer();
            std::mem::take(&mut self.shared_reservation)
        } else {
            self.shared_reservation.clone()
        };
        Frame {
            peek,
            bytes,
            admitted,
        }
    }

    /// Reads the fixed part of the header and checks the size limits.
    async fn peek(&mut self, len: usize) -> Result<Peek, FrameError> {
        let check = |max: usize| {
            if len > max {
                return Err(FrameError::TooLarge { len, max });
            }
            Ok(())
        };
        check(self.frame_max)?;
        self.read_until(LENGTH_LEN + PEEK_LEN).await?;
        let peek = header::peek(&self.buffer[LENGTH_LEN..]).ok_or(FrameError::Truncated)?;
        check(header::frame_limit(peek.key))?;
        Ok(peek)
    }

    /// Reads until the buffer has `end` bytes, reserving budget as needed.
    async fn read_until(&mut self, end: usize) -> Result<(), FrameError> {
        while self.buffer.len() < end {
            // Move to a new buffer if this one is full or would pin an earlier frame's memory.
            if self.buffer.len() >= self.limit || self.shared_reservation.is_some() {
                self.grow(end).await?;
            }
            self.track_progress(end);
            if self.fill(self.expected_len).await? == 0 {
                return Err(FrameError::Truncated);
            }
        }
        Ok(())
    }

    /// Updates [`ReadProgress`] for an incomplete frame of `end` bytes, if it has a reservation.
    fn track_progress(&mut self, end: usize) {
        if !self.has_reservation() {
            return;
        }
        let pools = request_budget::pools(&self.shares) | self.shared_reservation.pools();
        self.progress.pools.store(pools.bits(), Ordering::Relaxed);
        let len = self.buffer.len();
        if self
            .checkpoint
            .is_some_and(|(_, last_len)| len < last_len + PROGRESS_BYTES)
        {
            return;
        }
        let now = self.clock.monotonic();
        let began = self.checkpoint.map_or(now, |(began, _)| began);
        let extra_time = Duration::from_secs((end / BYTES_PER_EXTRA_SECOND) as u64);
        ReadProgress::set(
            &self.progress.deadline_ms,
            Some(began + FRAME_TIME + extra_time),
        );
        ReadProgress::set(&self.progress.advanced_ms, Some(now));
        self.checkpoint = Some((began, len));
    }

    /// Reads once, up to the buffer's limit. `expected` sizes the buffer if there is none yet.
    /// Returns 0 at the end of the stream. Cancel safe.
    async fn fill(&mut self, expected: usize) -> io::Result<usize> {
        poll_fn(|cx| self.poll_fill(cx, expected)).await
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>, expected: usize) -> Poll<io::Result<usize>> {
        if let Either::Left(half) = &self.socket {
            ready!(half.as_ref().poll_read_ready(cx))?;
        }
        if self.limit == 0 {
            self.read_ahead(expected);
        }
        let remaining = self.limit.saturating_sub(self.buffer.len());
        let read = pin!(
            self.socket
                .read_buf(&mut (&mut self.buffer).limit(remaining))
        )
        .poll(cx);
        match &read {
            // An idle connection must not hold a buffer or a reservation.
            Poll::Pending if self.buffer.is_empty() => self.release_buffer(),
            Poll::Ready(Ok(1..)) => self.progress.record_received(self.clock.monotonic()),
            // Many TLS clients close without `close_notify`. The framing detects truncation anyway.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Poll::Ready(Ok(0));
            }
            _ => {}
        }
        read
    }

    /// Allocates the buffer for a frame of unknown length: `wanted` bytes if the budget has them
    /// free, otherwise [`READ_MIN`]. A frame expected to exceed [`READ_AHEAD_MAX`] also starts
    /// small, because these bytes are copied to its final buffer once its length is known.
    fn read_ahead(&mut self, wanted: usize) {
        self.limit = READ_MIN;
        if (READ_MIN + 1..=READ_AHEAD_MAX).contains(&wanted)
            && let Some(share) = self.admission.budget.try_take(wanted, wanted)
        {
            self.shares.push(share);
            self.reserved_bytes = wanted;
            self.limit = wanted;
        }
        self.buffer = BytesMut::with_capacity(self.limit);
    }

    /// Drops the buffer and releases `shares`.
    fn release_buffer(&mut self) {
        self.buffer = BytesMut::new();
        self.shares.clear();
        self.reserved_bytes = 0;
        self.limit = 0;
    }

    /// Reserves budget for all or more of a frame of `end` bytes, and gives it an unshared buffer.
    async fn grow(&mut self, end: usize) -> io::Result<()> {
        let len = self.buffer.len();
        if end > READ_MIN && self.reserved_bytes <= len {
            // Start tracking progress. Waiting for the budget below does not count as a stall.
            self.track_progress(end);
            let budget = &self.admission.budget;
            // Possibly only part of the frame, so that a client must send data to hold memory.
            let step = budget.reservation_size(end, len, self.expected_len);
            let missing = step - self.reserved_bytes;
            let share = if let Some(share) = budget.try_take(end, missing) {
                share
            } else {
                ReadProgress::set(&self.progress.advanced_ms, None);
                let share = budget.take(end, missing).await?;
                ReadProgress::set(&self.progress.advanced_ms, Some(self.clock.monotonic()));
                share
            };
            // An exhausted pool of the budget lets one reader at a time finish its whole frame.
            // Otherwise partly read frames could all wait for each other.
            self.reserved_bytes = if share.covers_frame { end } else { step };
            self.shares.push(share);
        }
        // A fully reserved frame gets its final buffer now, so it is not copied again.
        let target = if self.reserved_bytes >= end {
            end
        } else {
            end.max(READ_MIN).min(INITIAL_CAPACITY_MAX.max(2 * len))
        };
        if self.shared_reservation.is_some() || self.buffer.capacity() < target {
            let mut larger = BytesMut::with_capacity(target);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
            self.shared_reservation = RequestMemory::default();
        }
        self.limit = if self.reserved_bytes == 0 {
            READ_MIN
        } else {
            self.reserved_bytes.min(target)
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use store_adapter::runtime::Env;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::protocol::request_budget::ByteBudget;

    #[tokio::test]
    async fn partial_frame_updates_the_last_received_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let (half, _write) = listener.accept().await.unwrap().0.into_split();
        let admission = Admission::new(ByteBudget::new(1 << 20));
        let (clock, progress) = (Env::real().clock, Arc::new(ReadProgress::default()));
        let half = Either::Left(half);
        let mut frames = FrameReader::new(half, 1 << 20, admission, clock, Arc::clone(&progress));
        assert_eq!(progress.last_received_ms(), 0);
        client.write_all(&[0]).await.unwrap();
        assert!(frames.wait_for_frame(true).await.unwrap());
        assert!(progress.last_received_ms() > 0);
        assert!(
            !progress.is_slow(Duration::MAX, PoolSet::ALL),
            "it holds nothing"
        );
    }
}
