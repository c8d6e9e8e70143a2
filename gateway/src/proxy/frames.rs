//! Reads and writes the frames of one direction within a memory budget, and gives up on a peer that
//! stalls in the middle of one.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{BufMut as _, Bytes};
use store_adapter::runtime::Clock;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use crate::protocol::request_budget::{ByteBudget, Share, pools};

/// The size of a connection's read buffers. A frame reserves memory only after this much of it has
/// arrived, so small frames never wait.
pub(super) const BUFFER_LEN: usize = 2 << 10;
pub(super) const LENGTH_LEN: usize = 4;
/// Bytes by which a frame must advance per [`PROGRESS_TIME`] while others wait for its memory.
const PROGRESS_BYTES: usize = 64 << 10;
const PROGRESS_TIME: Duration = Duration::from_secs(2);

pub(super) struct Frames {
    budget: ByteBudget,
    len_max: usize,
    stall_timeout: Duration,
    clock: Arc<dyn Clock>,
}

/// Whether an error only means that the peer has closed the connection.
pub(super) fn is_closed(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(
        error.kind(),
        UnexpectedEof | ConnectionReset | BrokenPipe | NotConnected
    )
}

impl Frames {
    pub(super) fn new(
        budget: usize,
        len_max: usize,
        stall_timeout: Duration,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self {
            budget: ByteBudget::new(budget),
            len_max,
            stall_timeout,
            clock: Arc::clone(clock),
        }
    }

    /// The next frame, with its length prefix, and its share of the budget.
    pub(super) async fn read(
        &self,
        from: &mut (impl AsyncRead + Unpin),
    ) -> Result<(Bytes, Option<Share>)> {
        let (declared, max) = (from.read_u32().await?, self.len_max);
        ensure!(
            declared as usize <= max,
            "a frame of {declared} bytes exceeds the limit of {max}; check the TLS settings"
        );
        let len = LENGTH_LEN + declared as usize;
        let (mut frame, mut share) = (Vec::with_capacity(len.min(BUFFER_LEN)), None);
        frame.put_u32(declared);
        for end in [len.min(BUFFER_LEN), len] {
            if end > BUFFER_LEN {
                share = Some(match self.budget.try_take(len, len) {
                    Some(share) => share,
                    None => Box::pin(self.budget.take(len, len)).await?,
                });
                frame.reserve_exact(len - frame.len());
            }
            let missing = end - frame.len();
            let read = |cx: &mut Context<'_>, done: usize| {
                pin!(from.read_buf(&mut (&mut frame).limit(missing - done))).poll(cx)
            };
            self.transfer(missing, share.as_ref(), read)
                .await
                .context("failed to read")?;
        }
        Ok((frame.into(), share))
    }

    pub(super) async fn write(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        frame: &[u8],
        share: Option<&Share>,
    ) -> Result<()> {
        // Flushing counts as one more byte.
        let write = |cx: &mut Context<'_>, done: usize| match &frame[done..] {
            [] => Pin::new(&mut *to).poll_flush(cx).map_ok(|()| 1),
            rest => Pin::new(&mut *to).poll_write(cx, rest),
        };
        self.transfer(frame.len() + 1, share, write)
            .await
            .context("failed to write")
    }

    /// Repeats `step`, which takes the bytes moved so far, until it has moved `len` bytes.
    async fn transfer(
        &self,
        len: usize,
        share: Option<&Share>,
        mut step: impl FnMut(&mut Context<'_>, usize) -> Poll<io::Result<usize>>,
    ) -> Result<()> {
        let mut done = 0;
        while done < len {
            let goal = len.min(done + PROGRESS_BYTES);
            let advance = poll_fn(|cx| {
                while done < goal {
                    match ready!(step(cx, done))? {
                        0 => return Poll::Ready(Err(io::Error::from(ErrorKind::UnexpectedEof))),
                        count => done += count,
                    }
                }
                Poll::Ready(Ok(()))
            });
            tokio::select! {
                biased;
                result = advance => result?,
                () = self.stalled(share) => bail!("the transfer stalled"),
            }
        }
        Ok(())
    }

    async fn stalled(&self, share: Option<&Share>) {
        self.clock.sleep(PROGRESS_TIME).await;
        let held = pools(share.map_or(&[], std::slice::from_ref));
        tokio::select! {
            () = self.budget.wait_for_contention(held) => {}
            () = self.clock.sleep(self.stall_timeout.saturating_sub(PROGRESS_TIME)) => {}
        }
    }
}
