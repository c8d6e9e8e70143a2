//! A connection's write buffer. A response consists of segments: bytes in memory, or file ranges
//! that the kernel sends without a copy.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};

use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use store_adapter::volume::FileRange;
use tokio::io::{AsyncWrite, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;

use crate::protocol::wire::segment::Segment;

/// Maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;

/// The segments to send, in order, and the write position.
#[derive(Debug, Default)]
pub(super) struct WriteBuffer {
    segments: Vec<Segment>,
    /// Index of the first segment that is not completely written.
    next: usize,
    /// Bytes sent from files and not yet added to the metrics.
    pub(super) from_files: u64,
}

impl WriteBuffer {
    pub(super) fn extend(&mut self, segments: impl IntoIterator<Item = Segment>) {
        self.segments.extend(segments);
    }

    pub(super) fn clear(&mut self) {
        self.segments.clear();
        self.next = 0;
    }

    pub(super) fn is_done(&self) -> bool {
        self.next >= self.segments.len()
    }

    /// Whether the next segment is a file range.
    pub(super) fn is_in_file(&self) -> bool {
        matches!(self.segments.get(self.next), Some(Segment::File(_)))
    }

    /// Writes at least one byte of the in-memory segments that precede the next file range.
    pub(super) async fn write(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let write = || self.write_now(socket.as_fd());
        socket.async_io(Interest::WRITABLE, write).await
    }

    /// Writes the next segments without waiting for the socket. May block on the disk.
    pub(super) fn send_now(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let Some(Segment::File(range)) = self.segments.get_mut(self.next) else {
            return self.write_now(socket);
        };
        match range.send(socket) {
            Ok(sent) => {
                self.from_files += sent as u64;
                if range.is_empty() {
                    self.release_segment();
                }
                Ok(sent)
            }
            Err(error) if is_sendfile_unsupported(&error) => {
                let bytes = range.read()?;
                self.segments[self.next] = bytes.into();
                Ok(0)
            }
            Err(error) => Err(error),
        }
    }

    /// Starts read-ahead for all uncached file ranges. Sending would wait for each in turn.
    pub(super) fn read_ahead(&self) {
        let ranges = self
            .segments
            .iter()
            .skip(self.next)
            .filter_map(|segment| match segment {
                Segment::File(range) => Some(range),
                Segment::Bytes(_) => None,
            });
        FileRange::read_ahead_if_cold(ranges);
    }

    /// Reads the next file ranges into memory until at least `bytes` are loaded. Blocks on the
    /// disk.
    pub(super) fn load(&mut self, mut bytes: usize) -> io::Result<()> {
        for segment in self.segments.iter_mut().skip(self.next) {
            if let (Segment::File(range), 1..) = (&segment, bytes) {
                bytes = bytes.saturating_sub(range.len());
                *segment = range.read()?.into();
            }
        }
        Ok(())
    }

    /// Like [`Self::write`], for a TLS stream. Flushes it after the last segment.
    pub(super) async fn write_tls(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<usize> {
        let written = stream.write_vectored(&self.slices()).await?;
        self.advance(written)?;
        if self.is_done() {
            stream.flush().await?;
        }
        Ok(written)
    }

    fn write_now(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let written = rustix::io::retry_on_intr(|| rustix::io::writev(socket, &self.slices()))?;
        self.advance(written).map(|()| written)
    }

    fn slices(&self) -> SmallVec<[IoSlice<'_>; SLICES_MAX]> {
        let chunks = self.segments.iter().skip(self.next);
        let chunks = chunks.map_while(Segment::bytes).take(SLICES_MAX);
        chunks.map(|bytes| IoSlice::new(bytes)).collect()
    }

    /// Advances the write position by `written` bytes of in-memory segments.
    fn advance(&mut self, mut written: usize) -> io::Result<()> {
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(Segment::Bytes(bytes)) = self.segments.get_mut(self.next) {
            if written < bytes.len() {
                bytes.advance(written);
                break;
            }
            written -= bytes.len();
            self.release_segment();
        }
        Ok(())
    }

    /// Drops the written segment immediately, because it may pin a large buffer or an open file.
    fn release_segment(&mut self) {
        if let Some(segment) = self.segments.get_mut(self.next) {
            *segment = Bytes::new().into();
        }
        self.next += 1;
    }
}

/// Whether the file does not support zero-copy sends, as on some network file systems.
fn is_sendfile_unsupported(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, Unsupported};
    matches!(error.kind(), InvalidInput | Unsupported)
}
