//! Inter-broker connections, on a dedicated port.
//!
//! A frame is a 32-bit length, a 64-bit request ID and a JSON body. Responses may arrive in any
//! order, so a slow request does not delay others. Both sides authenticate first, inside TLS if the
//! connecting broker starts a TLS handshake.

mod client;
mod handshake;
mod server;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use store_adapter::runtime::Clock;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) use self::client::{Encryption, PeerClient};
pub(crate) use self::server::serve;

/// The largest body of a frame.
const FRAME_MAX: usize = 32 << 20;
/// Brokers ping each other, so a connection that is silent for this long is broken.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the length and the request id of the next frame.
async fn read_head(from: &mut (impl AsyncRead + Unpin), max: usize) -> io::Result<(usize, u64)> {
    let len = usize::try_from(from.read_u32().await?).unwrap_or(usize::MAX);
    if len > max {
        return Err(io::Error::other(format!(
            "a frame of {len} bytes exceeds the limit of {max}"
        )));
    }
    Ok((len, from.read_u64().await?))
}

async fn read_body(from: &mut (impl AsyncRead + Unpin), len: usize) -> io::Result<Bytes> {
    let mut body = vec![0; len];
    from.read_exact(&mut body).await?;
    Ok(body.into())
}

async fn write_frame(to: &mut (impl AsyncWrite + Unpin), id: u64, body: &[u8]) -> io::Result<()> {
    let len = u32::try_from(body.len()).map_err(io::Error::other)?;
    to.write_all(&[&len.to_be_bytes()[..], &id.to_be_bytes(), body].concat())
        .await?;
    to.flush().await
}

async fn with_timeout<T>(
    clock: &dyn Clock,
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        outcome = work => outcome,
        () = clock.sleep(limit) => Err(io::ErrorKind::TimedOut.into()),
    }
}
