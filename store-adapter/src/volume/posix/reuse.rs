//! Linux system calls for reusing a replaced file as the next temporary file, without affecting any
//! reader. For state that is rewritten often, this is cheaper than creating and freeing files.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, FileType, FsWord, RenameFlags, Stat};
use rustix::io::{Errno, Result, retry_on_intr};

use crate::volume::Shrink;

/// ext4 and XFS. They are local, so a lease sees every reader and no exchange is retransmitted, and
/// they overwrite in place, so reuse saves work. An exchange leaves both directory entries where
/// they are, so a new owner's concurrent listing cannot miss the temp file (`INV-V1`).
const FILE_SYSTEMS: [FsWord; 2] = [0xef53, 0x5846_5342];
/// From `asm-generic/fcntl.h`; `libc` lacks it for glibc.
const F_SETSIG: libc::c_int = 10;

/// Whether files below `root` should be reused.
pub(super) fn is_supported(root: &Path) -> bool {
    rustix::fs::statfs(root).is_ok_and(|stat| FILE_SYSTEMS.contains(&stat.f_type))
}

/// Exchanges two files. Returns `false`, and changes nothing, if `to` could not be reused.
pub(super) fn exchange(from: &Path, to: &Path) -> Result<bool> {
    if !rustix::fs::lstat(to).is_ok_and(|stat| has_one_name(&stat)) {
        return Ok(false);
    }
    // Never retried: a second exchange would undo the first.
    match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::EXCHANGE) {
        Ok(()) => Ok(true),
        // A name is missing, or the kernel or a seccomp filter rejects the call.
        Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS | Errno::PERM) => Ok(false),
        Err(errno) => Err(errno),
    }
}

/// Takes an exclusive lease and truncates the file to at most `len` bytes. Returns `false` if it is
/// open elsewhere or has another name. Later opens block until `fd` is closed.
pub(super) fn lease_and_truncate(fd: &OwnedFd, len: u64) -> Result<bool> {
    if !lease(fd) {
        return Ok(false);
    }
    let stat = rustix::fs::fstat(fd)?;
    if !has_one_name(&stat) {
        return Ok(false);
    }
    if stat.st_size.unsigned_abs() > len {
        retry_on_intr(|| rustix::fs::ftruncate(fd, len))?;
    }
    Ok(true)
}

/// See [`crate::volume::VolumeFile::shrink_unlinked`].
///
/// A socket can still refer to cached pages that `sendfile` gave it. Truncation leaves them intact,
/// except in a folio that it cuts through. The new length is therefore a multiple of the largest
/// folio, which is what one page of 8-byte page table entries maps.
pub(super) fn shrink_unlinked(fd: &OwnedFd) -> Result<Shrink> {
    let stat = rustix::fs::fstat(fd)?;
    let step = (rustix::param::page_size() as u64).pow(2) / 4;
    let len = stat.st_size.unsigned_abs().saturating_sub(1) / step * step;
    if stat.st_nlink > 0 || len == 0 {
        return Ok(Shrink::Done);
    }
    if !lease(fd) {
        let is_open = std::io::Error::last_os_error().kind() == std::io::ErrorKind::WouldBlock;
        return Ok(if is_open { Shrink::InUse } else { Shrink::Done });
    }
    retry_on_intr(|| rustix::fs::ftruncate(fd, len)).map(|()| Shrink::More)
}

fn has_one_name(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode).is_file() && stat.st_nlink == 1
}

/// Takes a write lease, which the kernel grants only if the file is not open or mapped elsewhere.
#[allow(unsafe_code, reason = "no maintained crate wraps F_SETLEASE")]
fn lease(fd: &OwnedFd) -> bool {
    // SAFETY: `fd` is open, and both commands take an integer and access no memory.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(fd.as_raw_fd(), command, value) };
    // The kernel signals the holder when someone opens the file. The default signal, SIGIO, would
    // end the process; SIGURG is ignored.
    set(F_SETSIG, libc::SIGURG) == 0 && set(libc::F_SETLEASE, libc::F_WRLCK) == 0
}
