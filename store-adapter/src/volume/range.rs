//! Zero-copy sending of a file's byte range to a socket, with `sendfile`.

use std::borrow::Borrow;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;

/// Linux ignores the part of an advice that exceeds the largest request of the disk.
#[cfg(target_os = "linux")]
const ADVICE_BYTES_MAX: usize = 256 << 10;

/// A byte range of an open file. It keeps the file open, so a rename or unlink does not affect it.
#[derive(Debug, Clone)]
pub struct FileRange {
    file: Arc<OpenFile>,
    offset: u64,
    len: usize,
}

/// An open file.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) fd: OwnedFd,
    /// Set when a send fails because of the file. No more ranges are created then, so callers fall
    /// back to ordinary reads, which report the problem.
    has_failed: AtomicBool,
}

impl OpenFile {
    pub(super) fn new(fd: OwnedFd) -> Self {
        let has_failed = AtomicBool::new(false);
        Self { fd, has_failed }
    }
}

impl FileRange {
    /// `len` bytes of `file` from `offset` on.
    pub(super) fn new(file: &Arc<OpenFile>, offset: u64, len: usize) -> Option<Self> {
        let supported = cfg!(target_os = "linux") && !file.has_failed.load(Ordering::Relaxed);
        supported.then(|| Self {
            file: Arc::clone(file),
            offset,
            len,
        })
    }

    /// The number of bytes not yet sent.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether all bytes have been sent.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Sends as many bytes as the non-blocking `socket` accepts, and advances the range. It blocks
    /// on disk reads, so never call it on an async worker.
    ///
    /// # Errors
    /// Any socket or file error; `UnexpectedEof` if the file ends before the range does.
    #[cfg(target_os = "linux")]
    pub fn send(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let sent = loop {
            let mut offset = self.offset;
            match rustix::fs::sendfile(socket, &self.file.fd, Some(&mut offset), self.len) {
                Err(Errno::INTR) => {}
                Err(Errno::IO) => return Err(self.mark_failed(Errno::IO.into())),
                sent => break sent?,
            }
        };
        self.advance(sent)?;
        Ok(sent)
    }

    /// Always fails. Ranges are created only on Linux.
    #[cfg(not(target_os = "linux"))]
    pub fn send(&mut self, _socket: BorrowedFd<'_>) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Reads the unsent bytes, as a fallback for files that `sendfile` does not support. Blocks.
    ///
    /// # Errors
    /// Any read error; `UnexpectedEof` if the file ends before the range does.
    pub fn read(&self) -> io::Result<Bytes> {
        let mut rest = self.clone();
        let mut buffer: Vec<u8> = Vec::new();
        buffer.try_reserve_exact(self.len)?;
        while !rest.is_empty() {
            match rustix::io::pread(&self.file.fd, spare_capacity(&mut buffer), rest.offset) {
                Err(Errno::INTR) => {}
                // The buffer's capacity, and so the read, may exceed the range.
                read => rest.advance(read?.min(rest.len))?,
            }
        }
        buffer.truncate(self.len);
        Ok(Bytes::from(buffer))
    }

    /// Starts read-ahead for all `ranges`, unless the last one is in the page cache.
    pub fn read_ahead_if_cold(ranges: impl DoubleEndedIterator<Item = impl Borrow<Self>> + Clone) {
        if ranges
            .clone()
            .next_back()
            .is_some_and(|last| last.borrow().is_cold())
        {
            ranges.for_each(|range| range.borrow().read_ahead());
        }
    }

    /// Whether its last byte may be missing from the page cache.
    pub(crate) fn is_cold(&self) -> bool {
        #[cfg(target_os = "linux")]
        {
            let last = self.offset + (self.len as u64).saturating_sub(1);
            let (mut byte, flags) = ([0], rustix::io::ReadWriteFlags::NOWAIT);
            let byte = &mut [io::IoSliceMut::new(&mut byte)];
            rustix::io::preadv2(&self.file.fd, byte, last, flags).is_err()
        }
        #[cfg(not(target_os = "linux"))]
        false
    }

    /// Starts loading the range into the page cache, without waiting for it. It may block on a busy
    /// disk, so never call it on an async worker.
    pub fn read_ahead(&self) {
        #[cfg(target_os = "linux")]
        for start in (0..self.len).step_by(ADVICE_BYTES_MAX) {
            let len = std::num::NonZeroU64::new(ADVICE_BYTES_MAX.min(self.len - start) as u64);
            let offset = self.offset + start as u64;
            let advice = rustix::fs::Advice::WillNeed;
            // This is only a hint; the actual read reports any error.
            rustix::fs::fadvise(&self.file.fd, offset, len, advice).unwrap_or_default();
        }
    }

    fn advance(&mut self, count: usize) -> io::Result<()> {
        if count == 0 && self.len > 0 {
            return Err(self.mark_failed(io::ErrorKind::UnexpectedEof.into()));
        }
        self.offset += count as u64;
        self.len -= count;
        Ok(())
    }

    fn mark_failed(&self, error: io::Error) -> io::Error {
        self.file.has_failed.store(true, Ordering::Relaxed);
        error
    }
}

impl PartialEq for FileRange {
    fn eq(&self, other: &Self) -> bool {
        let span = |range: &Self| (range.offset, range.len);
        Arc::ptr_eq(&self.file, &other.file) && span(self) == span(other)
    }
}

impl Eq for FileRange {}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::super::{PosixVolume, Volume, VolumeFile, VolumePath, block_on};
    use super::*;

    fn file(volume: &PosixVolume, name: &str, content: &[u8]) -> Arc<dyn VolumeFile> {
        let path = VolumePath::root().join(name);
        let file = block_on(volume.create_new(&path)).unwrap();
        block_on(file.write_at(0, &[Bytes::copy_from_slice(content)])).unwrap();
        file
    }

    fn socket() -> (UnixStream, UnixStream) {
        let (near, far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        (near, far)
    }

    #[test]
    fn send_resumes_after_the_socket_buffer_fills() {
        let dir = tempfile::tempdir().unwrap();
        let volume = PosixVolume::open(dir.path()).unwrap();
        let content: Vec<u8> = (0..3_000_000_u32)
            .map(|n| (n / 1000).to_le_bytes()[0])
            .collect();
        let open = file(&volume, "a", &content);
        let mut range = open.range(1000, content.len() - 1000).unwrap();
        // The range survives the replacement and removal of its file.
        file(&volume, "b", b"other");
        let path = |name| VolumePath::root().join(name);
        block_on(volume.rename(&path("b"), &path("a"))).unwrap();
        block_on(volume.remove(&path("a"))).unwrap();
        drop(open);
        let (near, mut far) = socket();
        let (mut received, mut blocked) = (Vec::new(), 0);
        let mut buffer = vec![0; 100_000];
        while !range.is_empty() {
            match range.send(near.as_fd()) {
                Ok(sent) => assert!(sent > 0),
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::WouldBlock);
                    blocked += 1;
                    let read = far.read(&mut buffer).unwrap();
                    received.extend_from_slice(&buffer[..read]);
                }
            }
        }
        drop(near);
        far.read_to_end(&mut received).unwrap();
        assert!(blocked > 0);
        assert!(received == content[1000..]);
    }

    #[test]
    fn range_past_the_end_of_the_file_fails() {
        let dir = tempfile::tempdir().unwrap();
        let volume = PosixVolume::open(dir.path()).unwrap();
        let open = file(&volume, "a", b"0123456789");
        let mut range = open.range(6, 10).unwrap();
        let (near, mut far) = socket();
        assert_eq!(range.send(near.as_fd()).unwrap(), 4);
        let error = range.send(near.as_fd()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        drop(near);
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();
        assert_eq!(received, b"6789");
        // Callers must now fall back to reading the file.
        assert_eq!(open.range(0, 4), None);
    }

    #[test]
    fn send_to_a_closed_socket_fails() {
        let dir = tempfile::tempdir().unwrap();
        let volume = PosixVolume::open(dir.path()).unwrap();
        let open = file(&volume, "a", b"0123456789");
        let mut range = open.range(0, 10).unwrap();
        assert_eq!(range.read().unwrap()[..], *b"0123456789");
        let (near, far) = socket();
        drop(far);
        let error = range.send(near.as_fd()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::BrokenPipe);
        // A socket error does not disable ranges for the file.
        assert!(open.range(0, 4).is_some());
    }
}
