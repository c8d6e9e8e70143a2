//! Resizes a connection's receive buffer as its [`ReceiveLimit`] changes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use crate::config::connections::KAFKA_RECEIVE_BUFFER;
use crate::protocol::receive_limit::ReceiveLimit;

/// Setting a size ends the kernel's automatic sizing, so a lifted limit gets a large fixed one.
const LIFTED_BYTES: usize = 4 << 20;

/// Applies a limit that has just been set or lifted.
pub(super) fn resize(stream: &TcpStream, limit: &ReceiveLimit) -> io::Result<()> {
    let socket = SockRef::from(stream);
    if !limit.is_set() {
        limit.set_backlog(0);
        return socket.set_recv_buffer_size(LIFTED_BYTES);
    }
    socket.set_recv_buffer_size(KAFKA_RECEIVE_BUFFER)?;
    let queued = usize::try_from(rustix::io::ioctl_fionread(stream)?).unwrap_or(0);
    limit.set_backlog(queued.saturating_sub(socket.recv_buffer_size()?));
    Ok(())
}

/// The read half below TLS. A clone still reaches the socket after the TLS stream has been split.
#[derive(Debug, Clone)]
pub(super) struct SharedReadHalf(Arc<Mutex<OwnedReadHalf>>);

impl SharedReadHalf {
    pub(super) fn new(half: OwnedReadHalf) -> Self {
        Self(Arc::new(Mutex::new(half)))
    }

    pub(super) fn resize(&self, limit: &ReceiveLimit) -> io::Result<()> {
        resize(self.0.lock().as_ref(), limit)
    }
}

impl AsyncRead for SharedReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buffer)
    }
}
