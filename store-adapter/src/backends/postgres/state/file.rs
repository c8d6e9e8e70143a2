//! An open file of the volume in PostgreSQL.
//!
//! The first write is sent at once, because most files get only one. Later writes are buffered as
//! in a page cache, so that a counter or a log costs one change per second. As on NFS, the handle
//! becomes stale when its file is replaced, renamed or removed.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::io_error;
use super::queue::Queue;
use super::statements::{Change, FileRead, Kind};
use crate::volume::{FileRange, VolumeError, VolumeFile, VolumeFuture, VolumePath};

/// PostgreSQL limits a value, and a whole request, to 1 GiB.
const LEN_MAX: u64 = 512 << 20;

#[derive(Debug)]
pub(super) struct OpenFile {
    queue: Queue,
    path: VolumePath,
    /// The beginning of the file when it was opened.
    head: FileRead,
    is_writable: bool,
    is_written: AtomicBool,
}

impl OpenFile {
    pub(super) fn new(queue: &Queue, path: &VolumePath, head: FileRead, is_writable: bool) -> Self {
        Self {
            queue: queue.clone(),
            path: path.clone(),
            head,
            is_writable,
            is_written: AtomicBool::new(false),
        }
    }

    async fn read(&self, offset: u64, len: usize) -> Result<FileRead, VolumeError> {
        let index = |at: u64| usize::try_from(at.min(self.head.len)).unwrap_or(usize::MAX);
        let range = index(offset)..index(offset.saturating_add(len as u64));
        if !self.is_written.load(Ordering::SeqCst) && range.end <= self.head.bytes.len() {
            let bytes = self.head.bytes.slice(range);
            return Ok(FileRead { bytes, ..self.head });
        }
        let file = self.queue.read_file(&self.path, offset, len as u64).await?;
        if file.id != self.head.id {
            return Err(io_error(&self.path, "read", "the file was replaced"));
        }
        Ok(file)
    }
}

impl VolumeFile for OpenFile {
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            let content = Bytes::from(parts.concat());
            if !self.is_writable {
                return Err(io_error(&self.path, "write", "it is open for reading"));
            } else if content.is_empty() {
                return Ok(());
            } else if offset.saturating_add(content.len() as u64) > LEN_MAX {
                return Err(io_error(&self.path, "write", "the file is too large"));
            }
            let change = Change {
                offset,
                ..Change::new(Kind::Write, &self.path).with_content(self.head.id, Some(content))
            };
            if self.is_written.swap(true, Ordering::SeqCst) {
                self.queue.buffer(change).await
            } else {
                self.queue.change(change).await.map(drop)
            }
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        Box::pin(async move { Ok(self.read(offset, len).await?.bytes) })
    }

    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        Box::pin(self.queue.sync(&self.path))
    }

    fn allocate(&self, _: u64) -> VolumeFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn make_private(&self) -> VolumeFuture<'_, ()> {
        let error = io_error(&self.path, "protect", "create the file as a private one");
        Box::pin(std::future::ready(Err(error)))
    }

    fn size(&self) -> VolumeFuture<'_, u64> {
        Box::pin(async move { Ok(self.read(0, 0).await?.len) })
    }

    fn range(&self, _: u64, _: usize) -> Option<FileRange> {
        None
    }
}
