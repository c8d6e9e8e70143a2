//! An open file in the data directory: positioned reads, vectored writes, syncs and preallocation.
//! Every call blocks the thread that polls it.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use rustix::fs::{FileType, Mode};
use rustix::io::{Errno, retry_on_intr};
use smallvec::SmallVec;

use super::{blocking, error};
use crate::volume::range::OpenFile;
use crate::volume::{FileRange, VolumeError, VolumeFile, VolumeFuture, VolumePath, system};

/// Maximum bytes per write call. Buffered writes of 512 KiB and more fall into a slow mode of the
/// page cache (large folios) on some kernels.
const WRITE_CALL_BYTES: usize = 256 * 1024;
/// Maximum buffers per write call: Linux's `IOV_MAX`.
const WRITE_CALL_PARTS: usize = 1024;

/// A read of at most this many bytes does not ask for the length of the file first.
const UNCHECKED_READ_MAX: usize = 1 << 20;

/// The kernel rejects a read that ends past 2^63, which a corrupt index may ask for.
const OFFSET_MAX: u64 = 1 << 62;

/// An open file of a [`super::PosixVolume`].
#[derive(Debug)]
pub(super) struct PosixFile {
    pub(super) file: Arc<OpenFile>,
    pub(super) path: VolumePath,
}

impl PosixFile {
    pub(super) fn len(&self) -> Result<u64, VolumeError> {
        let stat = retry_on_intr(|| rustix::fs::fstat(&self.file.fd))
            .map_err(|errno| error(&self.path, "stat", errno))?;
        if FileType::from_raw_mode(stat.st_mode).is_dir() {
            return Err(error(&self.path, "read", Errno::ISDIR));
        }
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    /// Reads up to `len` bytes. The file's length bounds a large allocation.
    fn read_range(&self, offset: u64, len: usize) -> Result<Bytes, VolumeError> {
        if len <= UNCHECKED_READ_MAX && offset < OFFSET_MAX {
            return self.read_exactly(offset, len);
        }
        let available = self.len()?.saturating_sub(offset);
        self.read_exactly(
            offset,
            len.min(usize::try_from(available).unwrap_or(usize::MAX)),
        )
    }

    /// Reads `len` bytes, or fewer if the file became shorter.
    pub(super) fn read_exactly(&self, offset: u64, len: usize) -> Result<Bytes, VolumeError> {
        let mut buffer: Vec<u8> = Vec::new();
        buffer
            .try_reserve_exact(len)
            .map_err(|_| error(&self.path, "read", Errno::NOMEM))?;
        while buffer.len() < len {
            let at = offset + buffer.len() as u64;
            match rustix::io::pread(&self.file.fd, spare_capacity(&mut buffer), at) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(error(&self.path, "read", errno)),
            }
        }
        // The buffer's capacity may exceed `len`, so the read may have too.
        buffer.truncate(len);
        buffer.shrink_to_fit();
        Ok(Bytes::from(buffer))
    }

    /// With `will_sync`, each write call but the last is followed by the start of its writeback.
    fn write_all(
        &self,
        mut offset: u64,
        parts: &[Bytes],
        will_sync: bool,
    ) -> Result<(), VolumeError> {
        let mut previous = offset;
        // The next byte to write: the index of its part, and its position in that part.
        let (mut part, mut position) = (0, 0);
        loop {
            while parts.get(part).is_some_and(|bytes| position == bytes.len()) {
                (part, position) = (part + 1, 0);
            }
            if part == parts.len() {
                return Ok(());
            }
            if will_sync && previous < offset {
                system::start_writeback(&self.file.fd, previous..offset)
                    .map_err(|errno| error(&self.path, "write", errno))?;
                previous = offset;
            }
            // Ending at an aligned position keeps the next call out of pages under writeback.
            let unaligned = usize::try_from(offset % WRITE_CALL_BYTES as u64).unwrap_or(0);
            let slices = next_call(&parts[part..], position, WRITE_CALL_BYTES - unaligned);
            let mut written = match rustix::io::pwritev(&self.file.fd, &slices, offset) {
                Ok(0) => return Err(error(&self.path, "write", Errno::IO)),
                Ok(written) => written,
                Err(Errno::INTR) => continue,
                Err(errno) => return Err(error(&self.path, "write", errno)),
            };
            offset += written as u64;
            while written > 0 {
                let step = written.min(parts[part].len() - position);
                (position, written) = (position + step, written - step);
                if position == parts[part].len() {
                    (part, position) = (part + 1, 0);
                }
            }
        }
    }
}

/// Up to `budget` bytes for the next write call, starting at byte `position` of the first part.
fn next_call(
    parts: &[Bytes],
    mut position: usize,
    mut budget: usize,
) -> SmallVec<[IoSlice<'_>; 64]> {
    let mut slices = SmallVec::new();
    for bytes in parts {
        if budget == 0 || slices.len() == WRITE_CALL_PARTS {
            break;
        }
        let take = budget.min(bytes.len() - position);
        if take > 0 {
            slices.push(IoSlice::new(&bytes[position..position + take]));
        }
        budget -= take;
        position = 0;
    }
    slices
}

impl VolumeFile for PosixFile {
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        blocking(move || self.write_all(offset, parts, false))
    }

    fn write_for_sync<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        blocking(move || self.write_all(offset, parts, true))
    }

    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        blocking(move || self.read_range(offset, len))
    }

    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        blocking(move || {
            system::sync_data(&self.file.fd).map_err(|errno| error(&self.path, "sync", errno))
        })
    }

    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()> {
        blocking(move || {
            if len == 0 {
                return Ok(());
            }
            // If the file system cannot reserve space, a later write reports ENOSPC instead.
            let reserved = system::reserve(&self.file.fd, len).map(drop);
            reserved.map_err(|errno| error(&self.path, "reserve space", errno))
        })
    }

    /// Like `allocate`, but takes the disk space on every file system.
    fn occupy(&self, len: u64) -> VolumeFuture<'_, ()> {
        blocking(move || {
            let occupied = match system::reserve(&self.file.fd, len.max(1)) {
                // The file system cannot reserve space, so write the bytes.
                Ok(false) => system::fill(&self.file.fd, len),
                reserved => reserved.map(drop),
            };
            occupied.map_err(|errno| error(&self.path, "reserve space", errno))
        })
    }

    fn make_private(&self) -> VolumeFuture<'_, ()> {
        blocking(move || {
            let changed = rustix::fs::fchmod(&self.file.fd, Mode::RUSR | Mode::WUSR);
            changed.map_err(|errno| error(&self.path, "change permissions", errno))
        })
    }

    #[cfg(target_os = "linux")]
    fn shrink_unlinked(&self) -> VolumeFuture<'_, crate::volume::Shrink> {
        blocking(move || {
            super::reuse::shrink_unlinked(&self.file.fd)
                .map_err(|errno| error(&self.path, "truncate", errno))
        })
    }

    fn size(&self) -> VolumeFuture<'_, u64> {
        blocking(move || self.len())
    }

    fn range(&self, offset: u64, len: usize) -> Option<FileRange> {
        FileRange::new(&self.file, offset, len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_writeback_keeps_every_byte_in_place() {
        use crate::volume::{PosixVolume, Volume as _, block_on};
        let dir = tempfile::tempdir().unwrap();
        let volume = PosixVolume::open(dir.path()).unwrap();
        let file = block_on(volume.create_new(&VolumePath::root().join("f"))).unwrap();
        let parts = [(1, 262_000), (2, 0), (3, 600_000), (4, 7)]
            .map(|(byte, len)| Bytes::from(vec![byte; len]));
        block_on(file.write_for_sync(144, &parts)).unwrap();
        block_on(file.sync_data()).unwrap();
        assert!(block_on(file.read_at(144, 1 << 20)).unwrap() == parts.concat());
    }

    #[test]
    fn write_call_is_limited_in_bytes_and_buffers() {
        let large = vec![Bytes::from(vec![0; 200_000]); 3];
        let lens = |slices: &[IoSlice<'_>]| slices.iter().map(|s| s.len()).collect::<Vec<_>>();
        assert_eq!(
            lens(&next_call(&large, 0, WRITE_CALL_BYTES)),
            [200_000, 62_144]
        );
        assert_eq!(
            lens(&next_call(&large, 199_999, WRITE_CALL_BYTES)),
            [1, 200_000, 62_143]
        );
        let many = vec![Bytes::from_static(b"x"); 5000];
        assert_eq!(
            next_call(&many, 0, WRITE_CALL_BYTES).len(),
            WRITE_CALL_PARTS
        );
        assert!(next_call(&[], 0, WRITE_CALL_BYTES).is_empty());
    }
}
