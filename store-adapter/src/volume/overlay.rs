//! A copy-on-write view of a data directory ([`Volume`]) for dry runs. Reads fall through to the
//! underlying volume, and all changes stay in memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    DirEntry, FileRange, MemoryVolume, Space, Volume, VolumeError, VolumeFile, VolumeFuture,
    VolumePath,
};

/// Maximum size in bytes of an underlying file that can be changed, which copies it into memory.
const COPY_UP_MAX: u64 = 64 << 20;

type Handle = Arc<dyn VolumeFile>;

/// An underlying volume that is never modified, with an in-memory layer of changes.
#[derive(Debug)]
pub struct Overlay {
    lower: Arc<dyn Volume>,
    /// Files that were created or modified.
    upper: MemoryVolume,
    /// Paths that are hidden in the underlying volume, because they were removed or renamed.
    hidden: Mutex<BTreeSet<VolumePath>>,
}

impl Overlay {
    /// An overlay of `lower` with no changes.
    pub fn new(lower: Arc<dyn Volume>) -> Self {
        Self {
            lower,
            upper: MemoryVolume::new(),
            hidden: Mutex::default(),
        }
    }

    fn is_hidden(&self, path: &VolumePath) -> bool {
        self.hidden.lock().contains(path)
    }

    /// Opens an underlying file, unless it is hidden.
    async fn open_lower(&self, path: &VolumePath) -> Result<Handle, VolumeError> {
        if self.is_hidden(path) {
            return Err(not_found(path));
        }
        let file = self.lower.open(path).await?;
        Ok(Arc::new(LowerFile(file)))
    }

    /// Lists an underlying directory, without its hidden entries.
    async fn list_lower(&self, dir: &VolumePath) -> Result<Vec<DirEntry>, VolumeError> {
        if self.is_hidden(dir) {
            return Err(not_found(dir));
        }
        let mut names = self.lower.list(dir).await?;
        names.retain(|entry| !self.is_hidden(&dir.join(&entry.name)));
        Ok(names)
    }

    /// Spares a listing, which for each partition of a topic would read all the others.
    async fn has_upper_dir(&self, dir: &VolumePath) -> bool {
        self.upper.sync_dir(dir).await.is_ok()
    }

    /// Creates the parent of `path` in memory, if it exists in the underlying volume.
    async fn make_parent(&self, path: &VolumePath) -> Result<(), VolumeError> {
        let dir = path.parent();
        if self.has_upper_dir(&dir).await {
            return Ok(());
        }
        match self.list_lower(&dir).await {
            Ok(_) => self.upper.create_dir_all(&dir).await,
            Err(VolumeError::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Copies an underlying file into memory.
    async fn copy_up(&self, path: &VolumePath) -> Result<(), VolumeError> {
        let file = self.open_lower(path).await?;
        let len = file.size().await?;
        if len > COPY_UP_MAX {
            let (path, max) = (path.to_string(), COPY_UP_MAX);
            return Err(VolumeError::TooLarge { path, len, max });
        }
        let content = file.read_at(0, usize::try_from(len).unwrap_or(usize::MAX));
        let content = content.await?;
        self.make_parent(path).await?;
        let copy = self.upper.create_new(path).await?;
        copy.write_at(0, &[content]).await
    }
}

impl Volume for Overlay {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(async move {
            match self.open_lower(path).await {
                Err(VolumeError::NotFound { .. }) => {}
                Err(error) => return Err(error),
                Ok(_) => {
                    let path = path.to_string();
                    return Err(VolumeError::AlreadyExists { path });
                }
            }
            self.make_parent(path).await?;
            self.upper.create_new(path).await
        })
    }

    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(async move {
            match self.upper.open(path).await {
                Err(VolumeError::NotFound { .. }) => self.open_lower(path).await,
                found => found,
            }
        })
    }

    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        Box::pin(async move {
            match self.upper.open_write(path).await {
                Err(VolumeError::NotFound { .. }) => {
                    self.copy_up(path).await?;
                    self.upper.open_write(path).await
                }
                found => found,
            }
        })
    }

    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        Box::pin(async move {
            match self.upper.read(path, max).await {
                Err(VolumeError::NotFound { .. }) if self.is_hidden(path) => Err(not_found(path)),
                Err(VolumeError::NotFound { .. }) => self.lower.read(path, max).await,
                found => found,
            }
        })
    }

    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            match self.upper.open(from).await {
                Ok(_) => {}
                Err(VolumeError::NotFound { .. }) => self.copy_up(from).await?,
                Err(error) => return Err(error),
            }
            self.make_parent(to).await?;
            self.upper.rename(from, to).await?;
            self.hidden.lock().insert(from.clone());
            Ok(())
        })
    }

    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            match self.upper.remove(path).await {
                Ok(()) => {}
                Err(VolumeError::NotFound { .. }) => drop(self.open_lower(path).await?),
                Err(error) => return Err(error),
            }
            self.hidden.lock().insert(path.clone());
            Ok(())
        })
    }

    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            if !self.list(path).await?.is_empty() {
                return Err(VolumeError::Io {
                    path: path.to_string(),
                    what: "remove",
                    cause: "directory not empty".to_owned(),
                });
            }
            match self.upper.remove_dir(path).await {
                Err(VolumeError::NotFound { .. }) | Ok(()) => {}
                Err(error) => return Err(error),
            }
            self.hidden.lock().insert(path.clone());
            Ok(())
        })
    }

    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        Box::pin(async move {
            let lower = self.list_lower(dir).await;
            match (lower, self.upper.list(dir).await) {
                (Ok(lower), Ok(upper)) => {
                    let both: BTreeSet<DirEntry> = lower.into_iter().chain(upper).collect();
                    Ok(both.into_iter().collect())
                }
                (Err(VolumeError::NotFound { .. }), upper) => upper,
                (Ok(lower), Err(VolumeError::NotFound { .. })) => Ok(lower),
                (Err(error), _) | (_, Err(error)) => Err(error),
            }
        })
    }

    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.upper.create_dir_all(dir))
    }

    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            if !self.has_upper_dir(dir).await {
                self.list_lower(dir).await?;
            }
            Ok(())
        })
    }

    fn space(&self) -> VolumeFuture<'_, Space> {
        self.lower.space()
    }
}

/// A file of the underlying volume.
#[derive(Debug)]
struct LowerFile(Handle);

impl VolumeFile for LowerFile {
    /// Cannot modify the file, which was opened read-only.
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        self.0.write_at(offset, parts)
    }

    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        self.0.read_at(offset, len)
    }

    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn allocate(&self, _: u64) -> VolumeFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn size(&self) -> VolumeFuture<'_, u64> {
        self.0.size()
    }

    fn range(&self, offset: u64, len: usize) -> Option<FileRange> {
        self.0.range(offset, len)
    }
}

fn not_found(path: &VolumePath) -> VolumeError {
    VolumeError::NotFound {
        path: path.to_string(),
    }
}
