//! System calls that differ between Linux and macOS, with fallbacks for file systems that lack
//! them.

use std::ops::Range;
use std::os::fd::OwnedFd;

use rustix::io::{Errno, Result, retry_on_intr};

/// Makes the data of a file durable.
pub(super) fn sync_data(fd: &OwnedFd) -> Result<()> {
    #[cfg(not(target_vendor = "apple"))]
    return retry_on_intr(|| rustix::fs::fdatasync(fd));
    #[cfg(target_vendor = "apple")]
    sync_all(fd)
}

/// Starts writing a range to the disk. It must not wait for the result: that would consume an I/O
/// error, which the next sync has to report.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix does not wrap sync_file_range")]
pub(super) fn start_writeback(fd: &OwnedFd, range: Range<u64>) -> Result<()> {
    let fd = std::os::fd::AsRawFd::as_raw_fd(fd);
    let (start, end) = (range.start.cast_signed(), range.end.cast_signed());
    // SAFETY: `fd` is open, and the call takes only integers.
    if unsafe { libc::sync_file_range(fd, start, end - start, libc::SYNC_FILE_RANGE_WRITE) } == 0 {
        return Ok(());
    }
    match Errno::from_io_error(&std::io::Error::last_os_error()) {
        // Interrupted, or rejected by the kernel or a seccomp filter. The sync writes the range.
        Some(Errno::INTR | Errno::NOSYS | Errno::PERM | Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        errno => Err(errno.unwrap_or(Errno::IO)),
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "as on Linux")]
pub(super) fn start_writeback(_: &OwnedFd, _: Range<u64>) -> Result<()> {
    Ok(())
}

/// Makes a file or a directory durable.
pub(super) fn sync_all(fd: &OwnedFd) -> Result<()> {
    // On macOS, fsync leaves data in the drive's cache. Network file systems have only fsync.
    #[cfg(target_vendor = "apple")]
    match retry_on_intr(|| rustix::fs::fcntl_fullfsync(fd)) {
        Err(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL) => {}
        outcome => return outcome,
    }
    retry_on_intr(|| rustix::fs::fsync(fd))
}

/// Reserves the first `len` bytes without changing the file's length. Returns `false` where that is
/// not supported, as on NFS and CephFS.
#[cfg(target_os = "linux")]
pub(super) fn reserve(fd: &OwnedFd, len: u64) -> Result<bool> {
    let keep_size = rustix::fs::FallocateFlags::KEEP_SIZE;
    match retry_on_intr(|| rustix::fs::fallocate(fd, keep_size, 0, len)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Unsupported outside Linux, where `fallocate` sets the length and may even truncate the file.
#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "as on Linux")]
pub(super) fn reserve(_: &OwnedFd, _: u64) -> Result<bool> {
    Ok(false)
}

/// Extends a file to `len` bytes, durably. They are random, so that no file system compresses them.
pub(super) fn fill(fd: &OwnedFd, len: u64) -> Result<()> {
    let mut offset = u64::try_from(rustix::fs::fstat(fd)?.st_size).unwrap_or(0);
    let (mut random, mut block) = (fastrand::Rng::with_seed(offset), vec![0; 64 << 10]);
    while offset < len {
        block.truncate(usize::try_from(len - offset).unwrap_or(usize::MAX));
        random.fill(&mut block);
        match retry_on_intr(|| rustix::io::pwrite(fd, &block, offset))? {
            0 => return Err(Errno::IO),
            written => offset += written as u64,
        }
    }
    sync_data(fd)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn fill_allocates_disk_blocks() {
        let file = tempfile::tempfile().unwrap();
        let fd = file.try_clone().unwrap().into();
        for len in [100_000, 300_000] {
            fill(&fd, len).unwrap();
            let metadata = file.metadata().unwrap();
            assert!(metadata.len() == len && metadata.blocks() * 512 >= len);
        }
    }
}
