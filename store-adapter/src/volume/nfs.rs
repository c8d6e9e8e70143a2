//! A file system wrapper that keeps a rename atomic on NFS.
//!
//! If the target's name is open on its host, the Linux client sends two renames: the target to
//! `.nfsXXXX`, and then the source to the target. A crash in between loses the file. The first
//! rename also escapes fencing, which works by unlinking a former owner's source files, so a
//! delayed request could remove the new owner's file.
//!
//! The client tracks names, not files. Before a rename, this layer therefore moves the target's
//! open handles to a hard link, and waits until the name is out of use.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::{
    DirEntry, FileRange, Space, Volume, VolumeError, VolumeFile, VolumeFuture, VolumePath,
};

/// A volume that never renames a file over a name that is open through it. A handle of a replaced
/// file still reads the old content. Close a file before you rename it.
#[derive(Debug)]
#[non_exhaustive]
pub struct NfsVolume {
    inner: Arc<dyn Volume>,
    names: Mutex<BTreeMap<VolumePath, Weak<NameState>>>,
}

/// A name that is in use.
#[derive(Debug, Default)]
struct NameState {
    /// Shared while the name is being opened or read, and exclusive while it is being replaced.
    open_lock: RwLock<()>,
    /// Shared by each descriptor of the name until it is closed.
    descriptor_lock: Arc<RwLock<()>>,
    handles: Mutex<Vec<Weak<Handle>>>,
}

/// Its fields are dropped in order, so the file is closed before the name is released.
#[derive(Debug)]
struct Descriptor {
    file: Arc<dyn VolumeFile>,
    _name: Option<(OwnedRwLockReadGuard<()>, Arc<NameState>)>,
}

#[derive(Debug)]
struct Handle(Mutex<Arc<Descriptor>>);

type OpenFuture<'a> = VolumeFuture<'a, Arc<dyn VolumeFile>>;

impl NfsVolume {
    /// `inner` must support [`Volume::link`].
    pub fn new(inner: Arc<dyn Volume>) -> Self {
        let names = Mutex::default();
        Self { inner, names }
    }

    fn name(&self, path: &VolumePath) -> Arc<NameState> {
        let mut names = self.names.lock();
        names.get(path).and_then(Weak::upgrade).unwrap_or_else(|| {
            let name = Arc::default();
            names.retain(|_, name| name.strong_count() > 0);
            names.insert(path.clone(), Arc::downgrade(&name));
            name
        })
    }

    fn open_tracked<'a>(&'a self, path: &'a VolumePath, open: OpenFuture<'a>) -> OpenFuture<'a> {
        Box::pin(async move {
            let name = self.name(path);
            let _opening = name.open_lock.read().await;
            let in_use = name.descriptor_lock.clone().read_owned().await;
            let descriptor = Descriptor {
                file: open.await?,
                _name: Some((in_use, name.clone())),
            };
            let handle = Arc::new(Handle(Mutex::new(Arc::new(descriptor))));
            let mut handles = name.handles.lock();
            handles.retain(|handle| handle.strong_count() > 0);
            handles.push(Arc::downgrade(&handle));
            Ok(handle as Arc<dyn VolumeFile>)
        })
    }

    /// Moves the handles of `path` to the hard link `alias`, which lasts until they are closed.
    async fn move_handles(
        &self,
        name: &NameState,
        (path, alias): (&VolumePath, &VolumePath),
    ) -> Result<(), VolumeError> {
        let handles: Vec<_> = (name.handles.lock().iter().filter_map(Weak::upgrade)).collect();
        if handles.is_empty() {
            return Ok(());
        }
        let file = match self.inner.link(path, alias).await {
            Ok(()) => self.inner.open(alias).await,
            Err(error) => Err(error),
        };
        if let Err(error) = self.inner.remove(alias).await {
            tracing::debug!(%error, "failed to remove a temporary link");
        }
        let moved = Arc::new(Descriptor {
            file: file?,
            _name: None,
        });
        name.handles.lock().clear();
        for handle in handles {
            // The old descriptor is closed after the lock is released.
            let _old = std::mem::replace(&mut *handle.0.lock(), moved.clone());
        }
        Ok(())
    }
}

impl Volume for NfsVolume {
    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move {
            let name = self.name(to);
            let _replacing = name.open_lock.write().await;
            // The alias extends the temporary file's name, so a takeover removes it after a crash
            // too.
            let alias = from.parent().join(&format!("{}.old", from.file_name()));
            self.move_handles(&name, (to, &alias)).await?;
            let _closed = name.descriptor_lock.write().await;
            self.inner.rename(from, to).await
        })
    }
    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        Box::pin(async move {
            let name = self.name(path);
            let _reading = name.open_lock.read().await;
            self.inner.read(path, max).await
        })
    }
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> OpenFuture<'a> {
        self.open_tracked(path, self.inner.create_new(path))
    }
    fn create_private<'a>(&'a self, path: &'a VolumePath) -> OpenFuture<'a> {
        self.open_tracked(path, self.inner.create_private(path))
    }
    fn open<'a>(&'a self, path: &'a VolumePath) -> OpenFuture<'a> {
        self.open_tracked(path, self.inner.open(path))
    }
    fn open_write<'a>(&'a self, path: &'a VolumePath) -> OpenFuture<'a> {
        self.open_tracked(path, self.inner.open_write(path))
    }
    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.remove(path)
    }
    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.remove_dir(path)
    }
    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        self.inner.list(dir)
    }
    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.create_dir_all(dir)
    }
    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.inner.sync_dir(dir)
    }
    fn space(&self) -> VolumeFuture<'_, Space> {
        self.inner.space()
    }
}

impl Handle {
    fn descriptor(&self) -> Arc<Descriptor> {
        self.0.lock().clone()
    }
}

impl VolumeFile for Handle {
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        Box::pin(async move { self.descriptor().file.write_at(offset, parts).await })
    }
    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        Box::pin(async move { self.descriptor().file.read_at(offset, len).await })
    }
    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        Box::pin(async move { self.descriptor().file.sync_data().await })
    }
    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()> {
        Box::pin(async move { self.descriptor().file.allocate(len).await })
    }
    fn occupy(&self, len: u64) -> VolumeFuture<'_, ()> {
        Box::pin(async move { self.descriptor().file.occupy(len).await })
    }
    fn make_private(&self) -> VolumeFuture<'_, ()> {
        Box::pin(async move { self.descriptor().file.make_private().await })
    }
    fn size(&self) -> VolumeFuture<'_, u64> {
        Box::pin(async move { self.descriptor().file.size().await })
    }
    /// No zero-copy sending: it would keep the name open until the client has received the data.
    fn range(&self, _offset: u64, _len: usize) -> Option<FileRange> {
        None
    }
}
