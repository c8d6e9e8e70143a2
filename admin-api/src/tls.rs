//! A connection whose TLS handshake is part of its first read, so that accepting never waits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};
use tokio_util::either::Either;

/// Returns the TLS settings for a new connection.
pub type CurrentTls = Arc<dyn Fn() -> TlsAcceptor + Send + Sync>;

type OpenStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub(crate) enum Stream {
    Handshaking(Box<Accept<TcpStream>>),
    Open(OpenStream),
    Failed,
}

impl Stream {
    pub(crate) fn new(socket: TcpStream, tls: Option<&CurrentTls>) -> Self {
        match tls {
            Some(tls) => Self::Handshaking(Box::new(tls().accept(socket))),
            None => Self::Open(Either::Left(socket)),
        }
    }

    /// Polls `io` once the handshake is complete.
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        io: impl FnOnce(Pin<&mut OpenStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Self::Handshaking(accept) = self {
            let accepted = ready!(Pin::new(accept).poll(cx));
            *self = accepted.map_or(Self::Failed, |it| Self::Open(Either::Right(Box::new(it))));
        }
        match self {
            Self::Open(stream) => io(Pin::new(stream), cx),
            _ => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }

    /// `None` until the handshake is complete.
    pub(crate) fn open(&mut self) -> Option<Pin<&mut OpenStream>> {
        match self {
            Self::Open(stream) => Some(Pin::new(stream)),
            _ => None,
        }
    }
}
