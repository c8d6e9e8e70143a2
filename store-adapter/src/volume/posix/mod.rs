//! The production [`Volume`]: the brokers' data directory, on a local or network file system.
//!
//! Each system call runs when its future is polled, and blocks the polling thread. Debug builds
//! panic if such a future is polled inside a tokio runtime.

mod file;
mod mount;
#[cfg(target_os = "linux")]
mod nfs;
#[cfg(target_os = "linux")]
mod reuse;

use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::{Errno, retry_on_intr};

use self::file::PosixFile;
pub use self::mount::Mount;
use super::range::OpenFile;
use super::{DirEntry, Space, Volume, VolumeError, VolumeFile, VolumeFuture, VolumePath, system};

const CREATE: OFlags = OFlags::RDWR.union(OFlags::CREATE).union(OFlags::EXCL);
const READ_ATTEMPTS: u32 = 8;

/// A volume on a mounted file system.
#[derive(Debug)]
pub struct PosixVolume {
    root: PathBuf,
    /// Whether replaced files are overwritten by later writes, which is faster than creating files.
    #[cfg(target_os = "linux")]
    reuses_files: bool,
    /// On NFS, the directory handles through which paths are resolved.
    #[cfg(target_os = "linux")]
    nfs: Option<nfs::Directories>,
}

impl PosixVolume {
    /// Opens an existing volume at `root`, without creating or syncing anything. Blocks.
    ///
    /// # Errors
    /// When it is not a directory.
    pub fn existing(root: impl Into<PathBuf>) -> Result<Self, VolumeError> {
        let root = root.into();
        Self::at(&root).map_err(|cause| unusable(&root, &cause))
    }

    /// Opens the volume at `root`, creating the directory and its ancestors if necessary. A new or
    /// empty directory is made inaccessible to users outside its group. Blocks.
    ///
    /// # Errors
    /// If `root` cannot be created or is not a directory.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, VolumeError> {
        let root = root.into();
        let failed = |cause: &std::io::Error| unusable(&root, cause);
        let missing: Vec<&Path> = root.ancestors().take_while(|dir| !dir.exists()).collect();
        std::fs::create_dir_all(&root).map_err(|e| failed(&e))?;
        let volume = Self::existing(&root)?;
        if let Err(error) = restrict_if_new(&volume.root, !missing.is_empty()) {
            tracing::warn!(
                %error,
                path = %root.display(),
                "failed to close the new data directory to other users; run chmod o= on it"
            );
        }
        // Make the entries of all new directories durable. Always sync the root's parent: an
        // earlier process may have created the root and crashed before syncing.
        for parent in volume.root.ancestors().skip(1).take(missing.len().max(1)) {
            let synced = std::fs::File::open(parent).and_then(|dir| dir.sync_all());
            match synced {
                Err(error) if !missing.is_empty() => return Err(failed(&error)),
                Err(error) => tracing::debug!(
                    %error,
                    ?parent,
                    "failed to sync the parent directory"
                ),
                Ok(()) => {}
            }
        }
        Ok(volume)
    }

    fn at(root: &Path) -> std::io::Result<Self> {
        let root = root.canonicalize()?;
        if !root.is_dir() {
            return Err(Errno::NOTDIR.into());
        }
        Ok(Self {
            #[cfg(target_os = "linux")]
            reuses_files: reuse::is_supported(&root),
            #[cfg(target_os = "linux")]
            nfs: nfs::Directories::new(&root)?,
            root,
        })
    }

    /// Converts it into the volume that a broker must use: on NFS, an [`super::NfsVolume`].
    pub fn into_volume(self) -> Arc<dyn Volume> {
        #[cfg(target_os = "linux")]
        if self.nfs.is_some() {
            return Arc::new(super::NfsVolume::new(Arc::new(self)));
        }
        Arc::new(self)
    }

    /// Returns `false` if another broker has reserved this directory on the same NFS mount. Its
    /// open files could split a rename into two steps.
    pub fn reserve_mount(&self) -> bool {
        #[cfg(target_os = "linux")]
        if let Some(directories) = &self.nfs {
            return directories.reserve_mount();
        }
        true
    }

    /// The mount that holds it, if the system reports it. Blocks.
    pub fn mount(&self) -> Option<Mount> {
        Mount::of(&self.root)
    }

    /// The canonical path of the volume's root.
    pub fn root(&self) -> &Path {
        &self.root
    }

    fn full_path(&self, path: &VolumePath) -> PathBuf {
        // `Path::join` of an empty string would add a trailing slash, which is harmless.
        self.root.join(path.as_str())
    }

    /// Calls `call` with a directory, and with `path` relative to it.
    fn resolve<T>(
        &self,
        path: &VolumePath,
        call: impl FnOnce(BorrowedFd<'_>, &Path) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        #[cfg(target_os = "linux")]
        if let Some(directories) = &self.nfs {
            return directories.resolve(path, call);
        }
        call(CWD, &self.full_path(path))
    }

    fn open_fd(
        &self,
        path: &VolumePath,
        flags: OFlags,
        operation: &'static str,
    ) -> Result<OwnedFd, VolumeError> {
        self.open_with_mode(path, (flags, Mode::from_raw_mode(0o644)), operation)
    }

    fn open_with_mode(
        &self,
        path: &VolumePath,
        (flags, mode): (OFlags, Mode),
        operation: &'static str,
    ) -> Result<OwnedFd, VolumeError> {
        let flags = flags | OFlags::CLOEXEC;
        let open = |dir: BorrowedFd<'_>, name: &Path| {
            #[cfg(target_os = "linux")]
            if self.nfs.is_some() && !flags.contains(OFlags::DIRECTORY) {
                return nfs::open(dir, name, flags, mode);
            }
            openat(dir, name, flags, mode)
        };
        retry_on_intr(|| self.resolve(path, open)).map_err(|errno| error(path, operation, errno))
    }

    fn open_file(
        &self,
        path: &VolumePath,
        flags: OFlags,
        operation: &'static str,
    ) -> Result<PosixFile, VolumeError> {
        Ok(file_of(self.open_fd(path, flags, operation)?, path))
    }

    fn read_whole(&self, path: &VolumePath, max: u64) -> Result<Bytes, VolumeError> {
        let file = self.open_file(path, OFlags::RDONLY, "open")?;
        let len = file.len()?;
        if len > max {
            let path = path.to_string();
            return Err(VolumeError::TooLarge { path, len, max });
        }
        file.read_exactly(0, usize::try_from(len).unwrap_or(usize::MAX))
    }

    fn fsync_dir(&self, dir: &VolumePath) -> Result<(), VolumeError> {
        let fd = self.open_fd(dir, OFlags::RDONLY | OFlags::DIRECTORY, "open directory")?;
        // EINVAL is an error too: a volume that cannot sync directories may lose a rename.
        system::sync_all(&fd).map_err(|errno| error(dir, "sync", errno))
    }

    fn make_dirs(&self, dir: &VolumePath) -> Result<(), VolumeError> {
        let mut parent = VolumePath::root();
        for name in dir.as_str().split('/').filter(|name| !name.is_empty()) {
            let path = parent.join(name);
            let mode = Mode::from_raw_mode(0o755);
            match retry_on_intr(|| self.resolve(&path, |dir, name| mkdirat(dir, name, mode))) {
                Ok(()) | Err(Errno::EXIST) => self.fsync_dir(&parent)?,
                Err(errno) => return Err(error(&path, "create directory", errno)),
            }
            parent = path;
        }
        // The last component may already exist as something other than a directory.
        self.open_fd(dir, OFlags::RDONLY | OFlags::DIRECTORY, "open directory")?;
        Ok(())
    }

    fn names(&self, dir: &VolumePath) -> Result<Vec<DirEntry>, VolumeError> {
        let failed = |cause: &std::io::Error| io_error(dir, "list", cause);
        let mut names = Vec::new();
        let entries = self.resolve(dir, |at, name| {
            // The standard library lists only by path. An absolute `name` replaces this prefix.
            let path = Path::new(&format!("/proc/self/fd/{}", at.as_raw_fd())).join(name);
            std::fs::read_dir(path).map_err(|e| Errno::from_io_error(&e).unwrap_or(Errno::IO))
        });
        for entry in entries.map_err(|errno| error(dir, "list", errno))? {
            let entry = entry.map_err(|e| failed(&e))?;
            let is_dir = match entry.file_type() {
                Ok(kind) => kind.is_dir(),
                // The name was removed since it was listed.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
                Err(e) => return Err(failed(&e)),
            };
            // Fencepost writes only UTF-8 names, and a lossy conversion could not be opened.
            if let Ok(name) = entry.file_name().into_string() {
                names.push(DirEntry { name, is_dir });
            }
        }
        names.sort();
        Ok(names)
    }

    /// Not retried on EINTR, because the first call may have taken effect.
    fn rename_once(&self, from: &VolumePath, to: &VolumePath) -> Result<(), VolumeError> {
        self.resolve(from, |old_dir, old| {
            self.resolve(to, |new_dir, new| renameat(old_dir, old, new_dir, new))
        })
        .map_err(|errno| error(from, "rename", errno))
    }
}

impl Volume for PosixVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        blocking(move || Ok(shared(self.open_file(path, CREATE, "create")?)))
    }

    fn create_private<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        blocking(move || {
            let fd = self.open_with_mode(path, (CREATE, Mode::RUSR | Mode::WUSR), "create")?;
            Ok(shared(file_of(fd, path)))
        })
    }

    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        blocking(move || Ok(shared(self.open_file(path, OFlags::RDONLY, "open")?)))
    }

    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        blocking(move || Ok(shared(self.open_file(path, OFlags::RDWR, "open")?)))
    }

    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        blocking(move || read_with_retries(|| self.read_whole(path, max)))
    }

    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || self.rename_once(from, to))
    }

    fn link<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || {
            self.resolve(from, |old_dir, old| {
                self.resolve(to, |dir, new| {
                    linkat(old_dir, old, dir, new, AtFlags::empty())
                })
            })
            .map_err(|errno| error(from, "link", errno))
        })
    }

    /// Renames, and returns whether the replaced file was kept under the name `from` for reuse.
    #[cfg(target_os = "linux")]
    fn swap<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, bool> {
        blocking(move || {
            let (old, new) = (self.full_path(from), self.full_path(to));
            let failed = |errno| error(from, "rename", errno);
            if self.reuses_files && reuse::exchange(&old, &new).map_err(failed)? {
                return Ok(true);
            }
            self.rename_once(from, to).map(|()| false)
        })
    }

    /// Opens a file that `swap` kept, to overwrite it. `None` if it is open or linked elsewhere.
    #[cfg(target_os = "linux")]
    fn recycle<'a>(
        &'a self,
        path: &'a VolumePath,
        len: u64,
    ) -> VolumeFuture<'a, Option<Arc<dyn VolumeFile>>> {
        blocking(move || {
            // Without NONBLOCK, the call would wait for another process's lease to end.
            let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK;
            let file = self.open_file(path, flags, "open")?;
            let is_leased = reuse::lease_and_truncate(&file.file.fd, len);
            let is_leased = is_leased.map_err(|errno| error(path, "truncate", errno))?;
            Ok(is_leased.then(|| shared(file)))
        })
    }

    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || {
            self.resolve(path, |dir, name| unlinkat(dir, name, AtFlags::empty()))
                .map_err(|errno| error(path, "remove", errno))
        })
    }

    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || {
            #[cfg(target_os = "linux")]
            if let Some(nfs) = &self.nfs {
                nfs.forget(path);
            }
            self.resolve(path, |dir, name| unlinkat(dir, name, AtFlags::REMOVEDIR))
                .map_err(|errno| error(path, "remove directory", errno))
        })
    }

    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        blocking(move || self.names(dir))
    }

    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || self.make_dirs(dir))
    }

    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        blocking(move || self.fsync_dir(dir))
    }

    #[cfg(target_os = "linux")]
    fn is_local(&self) -> bool {
        self.reuses_files
    }

    fn space(&self) -> VolumeFuture<'_, Space> {
        blocking(move || {
            let root = VolumePath::root();
            let stat = retry_on_intr(|| rustix::fs::statvfs(&self.root))
                .map_err(|errno| error(&root, "get free space", errno))?;
            Ok(Space {
                free: stat.f_bavail.saturating_mul(stat.f_frsize),
                total: stat.f_blocks.saturating_mul(stat.f_frsize),
            })
        })
    }
}

/// Removes the permissions of other users from an empty root. An existing world-writable root is
/// left unchanged, because brokers may depend on those permissions.
fn restrict_if_new(root: &Path, is_created: bool) -> std::io::Result<()> {
    let (metadata, user) = (root.metadata()?, rustix::process::geteuid());
    let mode = metadata.permissions().mode();
    // Exception: the container image's directory has the mode of /tmp, but belongs to this user.
    let is_image_dir = mode & 0o1000 != 0 && metadata.uid() == user.as_raw() && !user.is_root();
    let is_data = |entry: std::fs::DirEntry| entry.file_name() != "lost+found";
    let should_restrict = mode & 0o007 != 0 && (is_created || is_image_dir || mode & 0o002 == 0);
    if should_restrict && !root.read_dir()?.flatten().any(is_data) {
        std::fs::set_permissions(root, std::fs::Permissions::from_mode(mode & !0o007))?;
    }
    Ok(())
}

fn file_of(fd: OwnedFd, path: &VolumePath) -> PosixFile {
    let (file, path) = (Arc::new(OpenFile::new(fd)), path.clone());
    PosixFile { file, path }
}

fn shared(file: PosixFile) -> Arc<dyn VolumeFile> {
    Arc::new(file)
}

/// A future that runs `call` on its first poll.
fn blocking<'a, T: 'a>(
    call: impl FnOnce() -> Result<T, VolumeError> + Send + 'a,
) -> VolumeFuture<'a, T> {
    Box::pin(async move {
        debug_assert!(
            tokio::runtime::Handle::try_current().is_err(),
            "a volume future is polled by a tokio worker, not by an io task"
        );
        call()
    })
}

/// Retries the read of a file that another host replaced after it was opened. NFS then fails with
/// ESTALE, and GlusterFS may return no data.
fn read_with_retries(
    mut read: impl FnMut() -> Result<Bytes, VolumeError>,
) -> Result<Bytes, VolumeError> {
    for _ in 1..READ_ATTEMPTS {
        match read() {
            Ok(bytes) if bytes.is_empty() => {}
            Err(VolumeError::Io { cause, .. }) if cause == Errno::STALE.to_string() => {}
            outcome => return outcome,
        }
    }
    read()
}

/// Names `root` as it was given, because no volume exists yet.
fn unusable(root: &Path, cause: &std::io::Error) -> VolumeError {
    VolumeError::Io {
        path: root.display().to_string(),
        what: "use as a directory",
        cause: cause.to_string(),
    }
}

fn io_error(path: &VolumePath, operation: &'static str, cause: &std::io::Error) -> VolumeError {
    match Errno::from_io_error(cause) {
        Some(errno) => error(path, operation, errno),
        None => VolumeError::Io {
            path: display_path(path),
            what: operation,
            cause: cause.to_string(),
        },
    }
}

/// The path as shown in errors. The root's own path is empty.
fn display_path(path: &VolumePath) -> String {
    match path.as_str() {
        "" => "the data directory".to_owned(),
        name => name.to_owned(),
    }
}

fn error(path: &VolumePath, operation: &'static str, errno: Errno) -> VolumeError {
    let path = display_path(path);
    match errno {
        Errno::NOENT => VolumeError::NotFound { path },
        Errno::EXIST => VolumeError::AlreadyExists { path },
        Errno::NOSPC | Errno::DQUOT => VolumeError::NoSpace { path },
        Errno::ROFS | Errno::ACCESS | Errno::PERM => VolumeError::ReadOnly { path },
        Errno::MFILE | Errno::NFILE => VolumeError::TooManyOpenFiles { path },
        errno => VolumeError::Io {
            path,
            what: operation,
            cause: errno.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errno_maps_to_the_matching_volume_error() {
        let path = VolumePath::root().join("a");
        let of = |errno| error(&path, "write", errno);
        let name = || "a".to_owned();
        assert_eq!(of(Errno::NOENT), VolumeError::NotFound { path: name() });
        assert_eq!(
            of(Errno::EXIST),
            VolumeError::AlreadyExists { path: name() }
        );
        for errno in [Errno::NOSPC, Errno::DQUOT] {
            assert_eq!(of(errno), VolumeError::NoSpace { path: name() });
        }
        for errno in [Errno::ROFS, Errno::ACCESS, Errno::PERM] {
            assert_eq!(of(errno), VolumeError::ReadOnly { path: name() });
        }
        for errno in [Errno::MFILE, Errno::NFILE] {
            assert_eq!(of(errno), VolumeError::TooManyOpenFiles { path: name() });
        }
        let root = error(&VolumePath::root(), "sync", Errno::NOSPC).to_string();
        assert_eq!(root, "the data directory: no space left");
        let other = of(Errno::IO).to_string();
        assert!(other.starts_with("a: failed to write: "), "{other}");
    }

    #[test]
    fn stale_or_empty_read_is_retried_a_few_times() {
        let failed = |errno| Err(error(&VolumePath::root(), "read", errno));
        let (empty, whole) = (Ok(Bytes::new()), Ok(Bytes::from("{}")));
        let after = |first: &[Result<Bytes, VolumeError>]| {
            let mut reads = first.iter();
            read_with_retries(|| reads.next().unwrap_or(&whole).clone())
        };
        assert_eq!(after(&[failed(Errno::STALE), empty.clone()]), whole);
        assert_eq!(after(&[failed(Errno::IO)]), failed(Errno::IO));
        assert_eq!(after(&vec![empty.clone(); 8]), empty);
    }

    #[test]
    #[cfg(debug_assertions)]
    fn polling_on_a_tokio_worker_panics() {
        let dir = tempfile::tempdir().unwrap();
        let volume = PosixVolume::open(dir.path()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let polled = std::panic::AssertUnwindSafe(|| runtime.block_on(volume.space()));
        assert!(std::panic::catch_unwind(polled).is_err());
        super::super::block_on(volume.space()).unwrap();
    }
}
