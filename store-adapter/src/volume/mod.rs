//! The volume: the directory tree that brokers share, and the only code that opens its files.
//!
//! Each method is one step: a crash can happen before or after it, and the simulation may switch
//! tasks at it. The real volume makes a blocking system call when its future is polled, so await
//! these futures only in tasks started by [`crate::runtime::Runtime::spawn_io`].
//!
//! The file system must guarantee that a rename is atomic and fails if its source is missing, that
//! an exclusive create is atomic, and that an open after a rename sees the new file. A listing must
//! be fresh after the caller's own create or rename in that directory. Other listings may be stale.

mod database;
pub mod memory;
mod nfs;
mod overlay;
#[doc(hidden)]
pub mod owned;
mod path;
pub mod posix;
mod range;
mod space;
#[doc(hidden)]
pub mod sum;
mod system;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
#[doc(hidden)]
pub use database::{Database, ServerVolume, VolumeStatus};
pub use memory::MemoryVolume;
#[doc(hidden)]
pub use nfs::NfsVolume;
#[doc(hidden)]
pub use overlay::Overlay;
pub use path::VolumePath;
/// Blocks the calling thread until the future completes. Use it at startup, in command-line tools
/// and in tests, never on an async worker.
#[doc(hidden)]
pub use pollster::block_on;
pub use posix::PosixVolume;
pub use range::FileRange;
#[doc(hidden)]
pub use space::{Reserve, SpaceWatch, SyncCounters};

use crate::runtime::BoxFuture;

/// The result of one volume operation.
pub type VolumeFuture<'a, T> = BoxFuture<'a, Result<T, VolumeError>>;

/// A failed volume operation. A failed write, sync or rename *may have taken effect*.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    /// The file or directory does not exist.
    #[error("{path}: not found")]
    NotFound {
        /// The affected path.
        path: String,
    },
    /// An exclusive create found an existing file.
    #[error("{path}: already exists")]
    AlreadyExists {
        /// The affected path.
        path: String,
    },
    /// The file system is full (ENOSPC, EDQUOT).
    #[error("{path}: no space left")]
    NoSpace {
        /// The affected path.
        path: String,
    },
    /// The file system is mounted read-only, or writing is not permitted (EROFS, EACCES, EPERM).
    #[error("{path}: not writable")]
    ReadOnly {
        /// The affected path.
        path: String,
    },
    /// The process or the system has no file handles left (EMFILE, ENFILE).
    #[error("{path}: too many open files; raise the limit (ulimit -n)")]
    TooManyOpenFiles {
        /// The affected path.
        path: String,
    },
    /// The file exceeds the limit given to [`Volume::read`].
    #[error("{path}: the file is {len} bytes, which exceeds the limit of {max}")]
    TooLarge {
        /// The affected path.
        path: String,
        /// Its length in bytes.
        len: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// Any other I/O error.
    #[error("{path}: failed to {what}: {cause}")]
    Io {
        /// The affected path.
        path: String,
        /// The operation that failed, as a verb.
        what: &'static str,
        /// The underlying error message.
        cause: String,
    },
}

impl VolumeError {
    /// Whether the file or directory does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }
}

/// One entry of a directory listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name within its directory.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// Disk space of the volume's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes that can still be written.
    pub free: u64,
    /// Total size in bytes.
    pub total: u64,
}

/// The shared directory tree.
pub trait Volume: Send + Sync + Debug + 'static {
    /// Creates a file exclusively (`O_EXCL`) and opens it for reading and writing.
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>>;
    /// Like [`Volume::create_new`], for a file that only its owner may read and write. A volume
    /// with permissions should override it, so that the file is private from its creation.
    fn create_private<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        Box::pin(async move {
            let file = self.create_new(path).await?;
            file.make_private().await?;
            Ok(file)
        })
    }
    /// Opens an existing file for reading.
    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>>;
    /// Opens an existing file for reading and writing.
    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>>;
    /// Opens a file and reads all of it. Fails with `TooLarge` above `max` bytes.
    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes>;
    /// Renames a file over `to`, atomically. Fails with `NotFound` if `from` is missing.
    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()>;
    /// Like [`Volume::rename`], but may leave the replaced file under the name `from`, in the same
    /// atomic step, for [`Volume::recycle`]. Returns whether it did.
    fn swap<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, bool> {
        Box::pin(async move { self.rename(from, to).await.map(|()| false) })
    }
    /// Opens a file to overwrite it, and shortens it to at most `len` bytes. Returns `None`, and
    /// changes nothing, if the file is open elsewhere or has another name, or if that is unknown.
    fn recycle<'a>(
        &'a self,
        _path: &'a VolumePath,
        _len: u64,
    ) -> VolumeFuture<'a, Option<Arc<dyn VolumeFile>>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Gives a file the additional name `to`. Only [`NfsVolume`] needs it.
    fn link<'a>(&'a self, from: &'a VolumePath, _to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(std::future::ready(Err(VolumeError::Io {
            path: from.to_string(),
            what: "link",
            cause: "this volume has no hard links".to_owned(),
        })))
    }
    /// Unlinks a file.
    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()>;
    /// Removes an empty directory.
    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()>;
    /// Lists a directory, sorted by name. May be stale. Fails with `NotFound` if it is missing.
    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>>;
    /// Creates a directory and its missing ancestors, and fsyncs every ancestor. It syncs even if
    /// nothing was missing, because the creator may have crashed before its own fsync.
    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()>;
    /// fsyncs a directory: names created, renamed or removed in it are durable afterwards.
    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()>;
    /// Free and total disk space.
    fn space(&self) -> VolumeFuture<'_, Space>;
    /// Whether the volume is known to be on a local disk, where no lookup or listing is stale.
    fn is_local(&self) -> bool {
        false
    }

    /// The additional guarantees of a volume in a database.
    #[doc(hidden)]
    fn database(&self) -> Option<&dyn Database> {
        None
    }
}

/// The outcome of [`VolumeFile::shrink_unlinked`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shrink {
    /// A part was freed, and more is left.
    More,
    /// The file is still open elsewhere.
    InUse,
    /// Closing the file is all that is left to do.
    Done,
}

/// An open file. Dropping it closes it.
pub trait VolumeFile: Send + Sync + Debug {
    /// Writes all `parts` consecutively from `offset`. After an error, any prefix may have been
    /// written.
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()>;
    /// Like [`VolumeFile::write_at`], for a caller that syncs next. The disk may start on the first
    /// bytes while the rest is copied. Nothing is durable before that sync.
    fn write_for_sync<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        self.write_at(offset, parts)
    }

    /// Reads up to `len` bytes from `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes>;
    /// Makes earlier writes durable (fdatasync). After a failure, everything written since the last
    /// success may be lost, even if it still reads back from the page cache.
    fn sync_data(&self) -> VolumeFuture<'_, ()>;
    /// Reserves space for `len` bytes from the start, without changing the file's length. No error
    /// where the file system can't reserve.
    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()>;
    /// Takes `len` bytes of space for a file whose content does not matter: as
    /// [`VolumeFile::allocate`], or by writing them where the file system can't reserve.
    fn occupy(&self, len: u64) -> VolumeFuture<'_, ()> {
        self.allocate(len)
    }
    /// Allows only the file's owner to read and write it, where the volume has permissions. A
    /// descriptor that is already open keeps its access, so prefer [`Volume::create_private`].
    fn make_private(&self) -> VolumeFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Frees the last few MiB of a file that has no name and is not open elsewhere. Call it only
    /// once the unlink is durable.
    #[doc(hidden)]
    fn shrink_unlinked(&self) -> VolumeFuture<'_, Shrink> {
        Box::pin(std::future::ready(Ok(Shrink::Done)))
    }

    /// The file's length in bytes.
    fn size(&self) -> VolumeFuture<'_, u64>;
    /// A range of the file for zero-copy sending. Does no I/O. `None` if that is unsupported.
    fn range(&self, offset: u64, len: usize) -> Option<FileRange>;
}
