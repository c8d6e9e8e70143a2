//! Reads request frames from a socket, within the request memory budget.
//!
//! A frame is a 4-byte length followed by that many bytes. The framing is custom because three
//! steps come between the length and the body: check the API's size limit, reserve bytes in the
//! budget that all connections share, and only then grow the buffer as data arrives. A buffer of
//! [`READ_MIN`] bytes needs no reservation, so a client that trickles bytes into it blocks no
//! other.
//!
//! A reservation lasts as long as its buffer, which is shared by the frames split from it and by
//! the start of the next frame. Idle connections hold no buffer.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use store_adapter::runtime::Clock;
use tokio::io::{AsyncReadExt as _, BufReader, ReadHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::protocol::admitted::Admitted;
use crate::protocol::request_budget::{self, Admission, Parts, Shares};
use crate::protocol::wire::header::{self, PEEK_LEN, Peek};

/// Minimum read buffer size. Such a buffer counts against the budget only once its first frame is
/// complete.
pub(crate) const READ_MIN: usize = 4 * 1024;
/// Maximum size of a buffer allocated before the frame's length is known.
const READ_AHEAD_MAX: usize = 256 * 1024;
/// Maximum initial capacity of the buffer for a frame that the budget covers only in part. Capacity
/// that has not been written to uses no physical memory.
const WHOLE_MAX: usize = 4 * 1024 * 1024;
const LENGTH_LEN: usize = 4;
/// Bytes of a frame that must arrive per [`PROGRESS_TIME`] while others wait for its memory.
const PROGRESS: usize = 64 * 1024;
const PROGRESS_TIME: Duration = Duration::from_secs(5);
/// A frame must be complete within this time plus one second per MiB if others wait for its memory.
/// Clients abandon a request after 30 s by default (`request.timeout.ms`).
const FRAME_TIME: Duration = Duration::from_secs(30);
/// Frame bytes that extend [`FRAME_TIME`] by one second.
const SECOND: usize = 1 << 20;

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

/// Progress of the frame being received, for the sweeper. Times are monotonic milliseconds, and 0
/// means unset.
#[derive(Debug, Default)]
pub struct Pace {
    /// The budget pools in which the frame has a reservation.
    parts: AtomicU8,
    /// The frame's deadline. 0 unless an incomplete frame has a reservation.
    until: AtomicU64,
    /// When the frame last advanced by [`PROGRESS`] bytes. 0 while it waits for the budget.
    moved: AtomicU64,
    /// When the connection last received any bytes.
    came: AtomicU64,
}

impl Pace {
    /// Whether the frame holds memory in a contended pool and has stalled or missed its deadline.
    pub fn is_slow(&self, now: Duration, wanted: Parts) -> bool {
        if !wanted.meets(Parts::from_bits(self.parts.load(Ordering::Relaxed))) {
            return false;
        }
        let at = |ms: &AtomicU64| Duration::from_millis(ms.load(Ordering::Relaxed));
        let (until, moved) = (at(&self.until), at(&self.moved));
        let stands = !moved.is_zero() && now.saturating_sub(moved) >= PROGRESS_TIME;
        !until.is_zero() && (stands || now >= until)
    }

    /// Records that bytes arrived at `now`.
    pub(crate) fn came(&self, now: Duration) {
        Self::set(&self.came, Some(now));
    }

    /// When bytes last arrived, in monotonic milliseconds.
    pub fn came_ms(&self) -> u64 {
        self.came.load(Ordering::Relaxed)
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
    pub admitted: Admitted,
}

/// A client's connection with TLS.
pub(super) type Encrypted = Box<TlsStream<BufReader<TcpStream>>>;
type Source = Either<OwnedReadHalf, ReadHalf<Encrypted>>;

/// Reads frames from one connection.
#[derive(Debug)]
pub struct FrameReader {
    half: Source,
    buffer: BytesMut,
    /// Maximum length of `buffer`: the reserved bytes, or those that need no reservation.
    room: usize,
    /// Bytes reserved for the current frame. `shares` holds their permits.
    counted: usize,
    shares: Shares,
    /// The buffer's reservation, once a frame has been split from the buffer and shares it.
    shared: Admitted,
    /// Size of the last frame, including its length prefix. Predicts the size of the next one.
    expected: usize,
    frame_max: usize,
    admission: Arc<Admission>,
    clock: Arc<dyn Clock>,
    pace: Arc<Pace>,
    /// When progress tracking began for this frame, and the buffer length at the last update.
    noted: Option<(Duration, usize)>,
}

impl FrameReader {
    /// Creates a reader that rejects frames larger than `frame_max` or than their API's limit.
    pub(super) fn new(
        half: Source,
        frame_max: usize,
        admission: Arc<Admission>,
        clock: Arc<dyn Clock>,
        pace: Arc<Pace>,
    ) -> Self {
        Self {
            half,
            buffer: BytesMut::new(),
            room: 0,
            counted: 0,
            shares: Shares::new(),
            shared: Admitted::default(),
            expected: 0,
            frame_max,
            admission,
            clock,
            pace,
            noted: None,
        }
    }

    /// Waits for the first bytes of the next frame (true) or the end of the stream (false). Cancel
    /// safe. If `is_next` is false, the request cannot start yet, so no budget is reserved for it.
    ///
    /// # Errors
    /// If the socket failed.
    pub async fn begun(&mut self, is_next: bool) -> io::Result<bool> {
        if self.buffer.is_empty() {
            let expected = if is_next { self.expected } else { 0 };
            return Ok(self.fill(expected).await? > 0);
        }
        Ok(true)
    }

    /// Pauses reading while an earlier request finishes. Up to [`READ_MIN`] buffered bytes move to
    /// a small buffer, which releases the reservation. With more, the frame counts as making no
    /// progress, so the sweeper may evict the connection.
    pub fn stand(&mut self) {
        if self.buffer.len() > READ_MIN {
            self.note(0);
        } else if !self.buffer.is_empty() && self.holds() {
            let mut own = BytesMut::with_capacity(READ_MIN);
            own.extend_from_slice(&self.buffer);
            self.let_go();
            self.shared = Admitted::default();
            self.buffer = own;
            self.room = READ_MIN;
        }
    }

    /// Whether the buffer has a budget reservation.
    fn holds(&self) -> bool {
        !self.shares.is_empty() || self.shared.is_some()
    }

    /// Clears the frame's deadline, after a pause or when the frame is complete.
    pub fn go_on(&mut self) {
        if self.noted.take().is_some() {
            Pace::set(&self.pace.until, None);
        }
    }

    /// Reads the rest of the frame that [`FrameReader::begun`] detected.
    ///
    /// # Errors
    /// See [`FrameError`]. The connection must be closed afterwards.
    pub async fn next(&mut self) -> Result<Frame, FrameError> {
        self.read_until(LENGTH_LEN).await?;
        let claimed = i32::from_be_bytes([
            self.buffer[0],
            self.buffer[1],
            self.buffer[2],
            self.buffer[3],
        ]);
        let len = usize::try_from(claimed).map_err(|_| FrameError::Length(claimed))?;
        if len < PEEK_LEN {
            return Err(FrameError::Length(claimed));
        }
        let peek = self.peek(len).await?;
        self.read_until(LENGTH_LEN + len).await?;
        self.go_on();
        self.expected = LENGTH_LEN + len;
        if !self.shares.is_empty() {
            self.shared = self.admission.admitted(std::mem::take(&mut self.shares));
            self.counted = 0;
        } else if !self.shared.is_some() {
            self.shared = self.admission.admit(READ_MIN).await?;
        }
        Ok(self.cut(peek, len))
    }

    fn cut(&mut self, peek: Peek, len: usize) -> Frame {
        self.buffer.advance(LENGTH_LEN);
        let bytes = self.buffer.split_to(len).freeze();
        self.room -= LENGTH_LEN + len;
        let admitted = if self.buffer.is_empty() {
            // Keeping the buffer would pin this request's memory. The next frame gets a new one.
            self.let_go();
            std::mem::take(&mut self.shared)
        } else {
            self.shared.clone()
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
            if self.buffer.len() >= self.room || self.shared.is_some() {
                self.grow(end).await?;
            }
            self.note(end);
            if self.fill(self.expected).await? == 0 {
                return Err(FrameError::Truncated);
            }
        }
        Ok(())
    }

    /// Updates [`Pace`] for an incomplete frame of `end` bytes, if it has a reservation.
    fn note(&mut self, end: usize) {
        if !self.holds() {
            return;
        }
        let parts = request_budget::parts(&self.shares) | self.shared.parts();
        self.pace.parts.store(parts.bits(), Ordering::Relaxed);
        let len = self.buffer.len();
        if self.noted.is_some_and(|(_, noted)| len < noted + PROGRESS) {
            return;
        }
        let now = self.clock.monotonic();
        let began = self.noted.map_or(now, |(began, _)| began);
        let more = Duration::from_secs((end / SECOND) as u64);
        Pace::set(&self.pace.until, Some(began + FRAME_TIME + more));
        Pace::set(&self.pace.moved, Some(now));
        self.noted = Some((began, len));
    }

    /// Reads once, up to the buffer's limit. `expected` sizes the buffer if there is none yet.
    /// Returns 0 at the end of the stream. Cancel safe.
    async fn fill(&mut self, expected: usize) -> io::Result<usize> {
        poll_fn(|cx| self.poll_fill(cx, expected)).await
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>, expected: usize) -> Poll<io::Result<usize>> {
        if let Either::Left(half) = &self.half {
            ready!(half.as_ref().poll_read_ready(cx))?;
        }
        if self.room == 0 {
            self.read_ahead(expected);
        }
        let left = self.room.saturating_sub(self.buffer.len());
        let read = pin!(self.half.read_buf(&mut (&mut self.buffer).limit(left))).poll(cx);
        match &read {
            // An idle connection must not hold a buffer or a reservation.
            Poll::Pending if self.buffer.is_empty() => self.let_go(),
            Poll::Ready(Ok(1..)) => self.pace.came(self.clock.monotonic()),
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
        self.room = READ_MIN;
        if (READ_MIN + 1..=READ_AHEAD_MAX).contains(&wanted)
            && let Some(share) = self.admission.budget.try_take(wanted, wanted)
        {
            self.shares.push(share);
            self.counted = wanted;
            self.room = wanted;
        }
        self.buffer = BytesMut::with_capacity(self.room);
    }

    /// Drops the buffer and releases `shares`.
    fn let_go(&mut self) {
        self.buffer = BytesMut::new();
        self.shares.clear();
        self.counted = 0;
        self.room = 0;
    }

    /// Reserves budget for all or more of a frame of `end` bytes, and gives it an unshared buffer.
    async fn grow(&mut self, end: usize) -> io::Result<()> {
        let len = self.buffer.len();
        if end > READ_MIN && self.counted <= len {
            // Start tracking progress. Waiting for the budget below does not count as a stall.
            self.note(end);
            let budget = &self.admission.budget;
            let step = budget.step(end, len, self.expected);
            let missing = step - self.counted;
            let share = if let Some(share) = budget.try_take(end, missing) {
                share
            } else {
                Pace::set(&self.pace.moved, None);
                let share = budget.take(end, missing).await?;
                Pace::set(&self.pace.moved, Some(self.clock.monotonic()));
                share
            };
            self.counted = if share.whole { end } else { step };
            self.shares.push(share);
        }
        // A fully reserved frame gets its final buffer now, so it is not copied again.
        let target = if self.counted >= end {
            end
        } else {
            end.max(READ_MIN).min(WHOLE_MAX.max(2 * len))
        };
        if self.shared.is_some() || self.buffer.capacity() < target {
            let mut larger = BytesMut::with_capacity(target);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
            self.shared = Admitted::default();
        }
        self.room = if self.counted == 0 {
            READ_MIN
        } else {
            self.counted.min(target)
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
    async fn every_byte_that_comes_is_noted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let (half, _write) = listener.accept().await.unwrap().0.into_split();
        let admission = Admission::new(ByteBudget::new(1 << 20));
        let (clock, pace) = (Env::real().clock, Arc::new(Pace::default()));
        let half = Either::Left(half);
        let mut frames = FrameReader::new(half, 1 << 20, admission, clock, Arc::clone(&pace));
        assert_eq!(pace.came_ms(), 0);
        client.write_all(&[0]).await.unwrap();
        assert!(frames.begun(true).await.unwrap());
        assert!(pace.came_ms() > 0);
        assert!(!pace.is_slow(Duration::MAX, Parts::ALL), "it holds nothing");
    }
}
