//! The only access to the opened directories. It opens nothing for writing, and blocks.

use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::process::{Flock, FlockType, fcntl_getlk};

/// The limit for checkpoints and other files that are read whole.
const SMALL_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub(super) struct FileError {
    pub(super) path: PathBuf,
    pub(super) reason: String,
}

impl FileError {
    pub(super) fn new(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// A name in a directory, as it was when that was listed.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) path: PathBuf,
    pub(super) len: u64,
    modified: [i64; 2],
}

fn modified(metadata: &Metadata) -> [i64; 2] {
    [metadata.mtime(), metadata.mtime_nsec()]
}

/// The names in a directory that are valid UTF-8, in order.
pub(super) fn names(dir: &Path) -> Result<Vec<String>, FileError> {
    let entries = std::fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(|it| FileError::new(dir, it))?.into_iter();
    let mut names: Vec<_> = entries
        .flat_map(|it| it.file_name().into_string())
        .collect();
    names.sort_unstable();
    Ok(names)
}

/// `None` if there is no such file.
pub(super) fn read_small(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    if !path.is_file() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(SMALL_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|it| FileError::new(path, it))? as u64 > SMALL_BYTES_MAX {
        return Err(FileError::new(path, "it has more than 64 MiB"));
    }
    Ok(Some(bytes))
}

/// Whether a broker holds its lock on a log directory.
pub(super) fn is_locked(dir: &Path) -> bool {
    let path = dir.join(".lock");
    let holder = |file| fcntl_getlk(file, &Flock::from(FlockType::WriteLock));
    path.is_file() && File::open(path).is_ok_and(|it| matches!(holder(it), Ok(Some(_))))
}

impl Entry {
    pub(super) fn new(path: PathBuf) -> Result<Self, FileError> {
        let metadata = path.metadata().map_err(|it| FileError::new(&path, it))?;
        if !metadata.is_file() {
            return Err(FileError::new(&path, "it is not a regular file"));
        }
        Ok(Self {
            len: metadata.len(),
            modified: modified(&metadata),
            path,
        })
    }

    /// Reads up to `len` bytes. Fails if the file has changed since it was listed.
    pub(super) fn read(&self, position: u64, len: u64) -> Result<Bytes, FileError> {
        let read = || {
            let len = len.min(self.len.saturating_sub(position));
            let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
            let file = File::open(&self.path)?;
            let outcome = file.read_exact_at(&mut bytes, position);
            let now = file.metadata()?;
            if now.len() != self.len || modified(&now) != self.modified {
                let reason = "it has changed since it was opened; open a copy that nothing writes";
                return Err(io::Error::other(reason));
            }
            outcome.map(|()| bytes.into())
        };
        read().map_err(|it| FileError::new(&self.path, it))
    }
}
