//! Resolves paths and opens files on Linux's NFS client, with few lookup requests and without
//! delegations, which would delay a failover.

use std::collections::BTreeMap;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{Advice, FlockOperation, Mode, OFlags};
use rustix::io::{Errno, Result};

use crate::volume::VolumePath;

/// `NFS_SUPER_MAGIC`.
const MAGIC: rustix::fs::FsWord = 0x6969;
const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// With `lookupcache=none`, each component of a path costs a request. Names are therefore resolved
/// from descriptors of the root and of the coordinator's directories, which are few.
#[derive(Debug)]
pub(super) struct Directories {
    root: OwnedFd,
    open_dirs: Mutex<BTreeMap<VolumePath, Arc<OwnedFd>>>,
}

impl Directories {
    /// `None` unless `root` is on NFS.
    pub(super) fn new(root: &Path) -> Result<Option<Self>> {
        if rustix::fs::statfs(root)?.f_type != MAGIC {
            return Ok(None);
        }
        let root = rustix::fs::open(root, DIRECTORY, Mode::empty())?;
        let cached = Mutex::default();
        Ok(Some(Self {
            root,
            open_dirs: cached,
        }))
    }

    /// Returns `false` if another broker uses this directory through the same mount. NFS keeps a
    /// directory's locks on the client, so other mounts do not contend.
    pub(super) fn reserve_mount(&self) -> bool {
        let locked = rustix::fs::flock(&self.root, FlockOperation::NonBlockingLockExclusive);
        locked != Err(Errno::WOULDBLOCK)
    }

    /// Closes the descriptor of a directory that is about to be removed.
    pub(super) fn forget(&self, dir: &VolumePath) {
        // It is closed after the lock is released.
        let _descriptor = self.open_dirs.lock().remove(dir);
    }

    /// Calls `call` with a directory, and with `path` relative to it.
    pub(super) fn resolve<T>(
        &self,
        path: &VolumePath,
        call: impl FnOnce(BorrowedFd<'_>, &Path) -> Result<T>,
    ) -> Result<T> {
        if !path.as_str().starts_with("__cluster/") {
            return call(self.root.as_fd(), &Path::new(".").join(path.as_str()));
        }
        let parent = path.parent();
        let cached = self.open_dirs.lock().get(&parent).cloned();
        let dir = if let Some(dir) = cached {
            dir
        } else {
            // Not from the root: polls of a directory that does not exist get here every time.
            let dir = Arc::new(self.resolve(&parent, open_directory)?);
            self.open_dirs.lock().insert(parent.clone(), dir.clone());
            dir
        };
        call(dir.as_fd(), Path::new(path.file_name())).inspect_err(|errno| {
            // An operator may have removed the directory.
            let exists = || rustix::fs::fstat(&dir).is_ok_and(|stat| stat.st_nlink > 0);
            if *errno == Errno::STALE || (*errno == Errno::NOENT && !exists()) {
                self.open_dirs.lock().remove(&parent);
            }
        })
    }
}

fn open_directory(dir: BorrowedFd<'_>, name: &Path) -> Result<OwnedFd> {
    rustix::fs::openat(dir, name, DIRECTORY, Mode::empty())
}

/// Opens a file without a delegation, which would block other hosts for a whole lease if this one
/// died. From NFS 4.1 on, the client declines one for `O_DIRECT`.
pub(super) fn open(dir: BorrowedFd<'_>, name: &Path, flags: OFlags, mode: Mode) -> Result<OwnedFd> {
    let fd = rustix::fs::openat(dir, name, flags | OFlags::DIRECT, mode)?;
    // Clear `O_DIRECT` again, so that I/O is buffered.
    rustix::fs::fcntl_setfl(&fd, flags)?;
    // Read-ahead in flight would keep the name in use after the file is closed.
    rustix::fs::fadvise(&fd, 0, None, Advice::Random)?;
    Ok(fd)
}
