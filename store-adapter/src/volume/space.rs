//! Disk-full handling for the data directory ([`Volume`]). A wrapper detects a full disk from
//! failed writes, and logs when that state begins and ends. It also counts syncs.
//!
//! Appends leave a reserve free, but other writers can fill it. Additional space is therefore held
//! in a *reserve file*, which is released when a deletion needs space and recreated afterwards.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::{
    Database, DirEntry, FileRange, Shrink, Space, Volume, VolumeError, VolumeFile, VolumeFuture,
    VolumePath,
};
use crate::runtime::{BoxFuture, Env};

/// Interval between free space checks while the volume is full.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Free bytes, beyond the reserve, that are needed to leave the full state.
const RECOVERY_MARGIN: u64 = 1 << 20;
/// Time without a rejected write that is needed to leave the full state.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Maximum size of the reserve file in bytes.
const RESERVE_FILE_MAX: u64 = 16 << 20;

/// Disk space that appends must leave free for work that has to continue on a full disk: trims,
/// deletions, offset commits, snapshots, and rewrites that reclaim space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reserve {
    /// No reserve: appends continue until the volume is full.
    #[default]
    None,
    /// A fixed number of bytes.
    Bytes(u64),
    /// A sixteenth of the file system, at most 256 MiB.
    Part,
}

impl Reserve {
    const DIVISOR: u64 = 16;
    const FRACTION_BYTES_MAX: u64 = 256 << 20;
    /// Copies up to this size are attempted regardless of free space. They may reclaim space on a
    /// full volume, and otherwise fail with `NoSpace`.
    const SMALL_COPY_BYTES: u64 = 1 << 20;

    /// Whether free space is below the reserve, so that appends must be rejected.
    pub fn is_breached(self, space: Space) -> bool {
        space.free < self.bytes(space.total)
    }

    /// Whether there is space for a copy of `bytes` that may reclaim nothing. It must leave half of
    /// the reserve free.
    pub fn allows_copy(self, bytes: u64, space: Space) -> bool {
        bytes <= Self::SMALL_COPY_BYTES
            || space.free >= bytes.saturating_add(self.bytes(space.total) / 2)
    }

    /// Whether a copy of `bytes` leaves the free space far above the reserve.
    pub(crate) fn allows_optional_copy(self, bytes: u64, space: Space) -> bool {
        space.free / 4 >= bytes.saturating_add(self.bytes(space.total) / 2)
    }

    /// Whether there is space for a copy of `bytes` that reclaims more than it uses. It may use the
    /// whole reserve, because nothing else would free space on a full volume.
    pub fn allows_reclaim(self, bytes: u64, space: Space) -> bool {
        bytes <= Self::SMALL_COPY_BYTES || space.free >= bytes
    }

    /// The maximum size of a journal file. Reclaiming its space requires a copy, which on a full
    /// volume must fit into [`Reserve::Part`].
    pub fn file_bytes_max(space: Space) -> u64 {
        (space.total / Self::DIVISOR).max(Self::SMALL_COPY_BYTES)
    }

    fn bytes(self, total: u64) -> u64 {
        match self {
            Self::None => 0,
            Self::Bytes(bytes) => bytes,
            Self::Part => (total / Self::DIVISOR).min(Self::FRACTION_BYTES_MAX),
        }
    }
}

/// Counts the syncs requested through [`SpaceWatch::watched`].
#[derive(Debug, Default)]
pub struct SyncCounters {
    /// File syncs.
    pub files: AtomicU64,
    /// Directory syncs, excluding those within [`Volume::create_dir_all`].
    pub directories: AtomicU64,
}

/// Tracks whether a volume is full. Clones share the state.
#[derive(Debug, Clone)]
pub struct SpaceWatch(Arc<State>);

#[derive(Debug)]
struct State {
    env: Env,
    full: watch::Sender<bool>,
    /// When a write was last rejected for lack of space, in ms of the monotonic clock.
    last_rejected_ms: AtomicU64,
    volume: Arc<dyn Volume>,
    reserve: Reserve,
    /// The path of the reserve file, if one is configured.
    reserve_file: OnceLock<VolumePath>,
    /// Whether the reserve file currently holds its space.
    is_allocated: AtomicBool,
    syncs: Arc<SyncCounters>,
}

impl SpaceWatch {
    /// Watches `volume`, which initially counts as not full.
    pub fn new(env: &Env, volume: Arc<dyn Volume>) -> Self {
        Self::with_reserve(env, volume, Reserve::None)
    }

    /// Like [`SpaceWatch::new`], but a full volume stays full until `reserve` is free again.
    pub fn with_reserve(env: &Env, volume: Arc<dyn Volume>, reserve: Reserve) -> Self {
        Self(Arc::new(State {
            reserve,
            env: env.clone(),
            full: watch::Sender::new(false),
            last_rejected_ms: AtomicU64::new(0),
            volume,
            reserve_file: OnceLock::new(),
            is_allocated: AtomicBool::new(false),
            syncs: Arc::default(),
        }))
    }

    /// Keeps a reserve file at `path`, provided that there is space for both it and the reserve. A
    /// file from an earlier process is reused, or removed if there is no reserve.
    pub async fn keep_reserve_file(&self, path: VolumePath) {
        let watch = self.clone();
        let task = Box::pin(async move { watch.init_reserve_file(path).await });
        self.run_in_io_task(task).await;
    }

    async fn init_reserve_file(&self, path: VolumePath) {
        let volume = &self.0.volume;
        let (space, found) = (volume.space().await, volume.open(&path).await.is_ok());
        let Ok(space) = space else { return };
        if self.reserve_file_bytes(space) > 0 {
            let path = self.0.reserve_file.get_or_init(|| path);
            self.0.is_allocated.store(found, Ordering::Relaxed);
            if found || self.has_enough_space(space) {
                self.allocate_reserve_file(path, space).await;
            }
        } else if found && let Err(error) = volume.remove(&path).await {
            tracing::warn!(%error, "failed to remove unused disk reserve file");
        }
    }

    async fn allocate_reserve_file(&self, path: &VolumePath, space: Space) {
        let volume = &self.0.volume;
        let file = match volume.open_write(path).await {
            Err(error) if error.is_not_found() => volume.create_new(path).await,
            file => file,
        };
        let allocated = match file {
            Ok(file) => file.occupy(self.reserve_file_bytes(space)).await,
            Err(error) => Err(error),
        };
        match allocated {
            Ok(()) => self.0.is_allocated.store(true, Ordering::Relaxed),
            Err(error) => tracing::debug!(%error, "failed to allocate the disk reserve file"),
        }
    }

    /// Releases the reserve file if free space is below its size. Call it before a deletion, which
    /// must write before it frees any space.
    pub async fn release_reserve_file(&self) {
        if !self.0.is_allocated.load(Ordering::Relaxed) {
            return;
        }
        let watch = self.clone();
        let task = Box::pin(async move { watch.remove_reserve_file_if_low().await });
        self.run_in_io_task(task).await;
    }

    async fn remove_reserve_file_if_low(&self) {
        let volume = &self.0.volume;
        let (Some(path), Ok(space)) = (self.0.reserve_file.get(), volume.space().await) else {
            return;
        };
        let scarce = space.free < self.reserve_file_bytes(space);
        if !scarce || !self.0.is_allocated.swap(false, Ordering::Relaxed) {
            return;
        }
        match volume.remove(path).await {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(%error, "failed to release the disk reserve file for deletions");
                self.0.is_allocated.store(true, Ordering::Relaxed);
            }
            _ => {
                tracing::warn!(
                    %path,
                    "released the disk reserve file so that deletions can proceed"
                );
                self.mark_full(path.as_str());
            }
        }
    }

    /// Runs `steps` in an I/O task and waits for it.
    async fn run_in_io_task(&self, steps: BoxFuture<'static, ()>) {
        let (done, ended) = oneshot::channel();
        let task = Box::pin(async move {
            steps.await;
            // The caller may have been canceled.
            done.send(()).unwrap_or_default();
        });
        drop(self.0.env.runtime.spawn_io("disk-reserve", task));
        ended.await.unwrap_or_default();
    }

    fn reserve_file_bytes(&self, space: Space) -> u64 {
        self.0.reserve.bytes(space.total).min(RESERVE_FILE_MAX)
    }

    /// The sync counters of the [`SpaceWatch::watched`] volume.
    pub fn syncs(&self) -> &Arc<SyncCounters> {
        &self.0.syncs
    }

    /// A wrapper of the volume that reports `NoSpace` errors to this watch. Failed preallocations
    /// are not reported, because they may be retried with a smaller size.
    pub fn watched(&self) -> Arc<dyn Volume> {
        Arc::new(WatchedVolume(self.clone()))
    }

    /// Whether a write of `bytes` would leave the reserve free.
    #[doc(hidden)]
    pub fn can_spare(&self, bytes: u64, mut space: Space) -> bool {
        space.free = space.free.saturating_sub(bytes);
        !self.0.reserve.is_breached(space)
    }

    /// Whether the volume is full.
    pub fn is_full(&self) -> bool {
        *self.0.full.borrow()
    }

    /// Subscribes to changes of [`SpaceWatch::is_full`].
    pub fn changes(&self) -> watch::Receiver<bool> {
        self.0.full.subscribe()
    }

    /// Marks the volume as full, because there was no space for a write to `path`.
    pub fn mark_full(&self, path: &str) {
        let now = ms(self.0.env.clock.monotonic());
        self.0.last_rejected_ms.store(now, Ordering::Relaxed);
        let became_full = self.0.full.send_if_modified(|full| {
            let became_full = !*full;
            *full = true;
            became_full
        });
        if became_full {
            let message =
                "the disk is full: writes fail with a retriable error until space is freed";
            tracing::error!(path, "{message}");
            let watch = self.clone();
            let task = Box::pin(async move { watch.until_free().await });
            drop(self.0.env.runtime.spawn_io("space", task));
        }
    }

    /// Polls the free space until the volume is no longer full.
    async fn until_free(&self) {
        let clock = &self.0.env.clock;
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            let rejected_ms = self.0.last_rejected_ms.load(Ordering::Relaxed);
            let is_quiet = ms(clock.monotonic()).saturating_sub(rejected_ms) >= ms(QUIET_PERIOD);
            match self.0.volume.space().await {
                Ok(space) if self.has_enough_space(space) && is_quiet => {
                    if let Some(path) = self.0.reserve_file.get() {
                        self.allocate_reserve_file(path, space).await;
                    }
                    // Log first, so that anyone who observes the change finds it in the log.
                    tracing::info!(free = space.free, "disk space is available again");
                    self.0.full.send_replace(false);
                    return;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "failed to check free disk space"),
            }
        }
    }

    fn has_enough_space(&self, space: Space) -> bool {
        let is_allocated = self.0.is_allocated.load(Ordering::Relaxed);
        let to_allocate = self.0.reserve_file.get().filter(|_| !is_allocated);
        let to_allocate = to_allocate.map_or(0, |_| self.reserve_file_bytes(space));
        let reserve = self.0.reserve.bytes(space.total);
        space.free
            >= RECOVERY_MARGIN
                .saturating_add(reserve)
                .saturating_add(to_allocate)
    }

    fn observe<T>(&self, outcome: Result<T, VolumeError>) -> Result<T, VolumeError> {
        if let Err(VolumeError::NoSpace { path }) = &outcome {
            self.mark_full(path);
        }
        outcome
    }

    fn observe_future<'a, T: 'a>(
        &'a self,
        observe_future: VolumeFuture<'a, T>,
    ) -> VolumeFuture<'a, T> {
        Box::pin(async move { self.observe(observe_future.await) })
    }

    fn open<'a>(
        &'a self,
        step: VolumeFuture<'a, Arc<dyn VolumeFile>>,
    ) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        Box::pin(async move { Ok(self.file(self.observe(step.await)?)) })
    }

    fn file(&self, inner: Arc<dyn VolumeFile>) -> Arc<dyn VolumeFile> {
        let watch = self.clone();
        Arc::new(WatchedFile { inner, watch })
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// See [`SpaceWatch::watched`].
#[derive(Debug)]
struct WatchedVolume(SpaceWatch);

impl WatchedVolume {
    fn inner(&self) -> &Arc<dyn Volume> {
        &self.0.0.volume
    }
}

impl Volume for WatchedVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.0.open(self.inner().create_new(path))
    }
    fn create_private<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.0.open(self.inner().create_private(path))
    }
    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.inner().open(path)
    }
    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.0.open(self.inner().open_write(path))
    }
    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        self.inner().read(path, max)
    }
    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.0.observe_future(self.inner().rename(from, to))
    }
    fn swap<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, bool> {
        self.0.observe_future(self.inner().swap(from, to))
    }
    fn recycle<'a>(
        &'a self,
        path: &'a VolumePath,
        len: u64,
    ) -> VolumeFuture<'a, Option<Arc<dyn VolumeFile>>> {
        Box::pin(async move {
            let file = self.inner().recycle(path, len).await?;
            Ok(file.map(|file| self.0.file(file)))
        })
    }
    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.0.observe_future(self.inner().remove(path))
    }
    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.0.observe_future(self.inner().remove_dir(path))
    }
    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        self.inner().list(dir)
    }
    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        self.0.observe_future(self.inner().create_dir_all(dir))
    }
    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let count = &self.0.syncs().directories;
        count.fetch_add(1, Ordering::Relaxed);
        self.0.observe_future(self.inner().sync_dir(dir))
    }
    fn space(&self) -> VolumeFuture<'_, Space> {
        self.inner().space()
    }
    fn is_local(&self) -> bool {
        self.inner().is_local()
    }

    fn database(&self) -> Option<&dyn Database> {
        self.inner().database()
    }
}

#[derive(Debug)]
struct WatchedFile {
    inner: Arc<dyn VolumeFile>,
    watch: SpaceWatch,
}

impl VolumeFile for WatchedFile {
    fn shrink_unlinked(&self) -> VolumeFuture<'_, Shrink> {
        self.inner.shrink_unlinked()
    }
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        self.watch
            .observe_future(self.inner.write_at(offset, parts))
    }
    fn write_for_sync<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        self.watch
            .observe_future(self.inner.write_for_sync(offset, parts))
    }

    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        self.inner.read_at(offset, len)
    }
    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        self.watch.syncs().files.fetch_add(1, Ordering::Relaxed);
        self.watch.observe_future(self.inner.sync_data())
    }
    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()> {
        self.inner.allocate(len)
    }
    fn make_private(&self) -> VolumeFuture<'_, ()> {
        self.inner.make_private()
    }
    fn size(&self) -> VolumeFuture<'_, u64> {
        self.inner.size()
    }
    fn range(&self, offset: u64, len: usize) -> Option<FileRange> {
        self.inner.range(offset, len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::MemoryVolume;

    #[tokio::test(flavor = "multi_thread")]
    async fn volume_is_reported_full_until_space_is_freed() {
        let memory = MemoryVolume::new();
        let watch = SpaceWatch::new(&Env::real(), Arc::new(memory.clone()));
        let volume = watch.watched();
        let mut changes = watch.changes();
        let path = VolumePath::root().join("a");
        let file = volume.create_new(&path).await.unwrap();
        memory.set_total(1 << 21);
        file.write_at(0, &[Bytes::from(vec![1; 1 << 20])])
            .await
            .unwrap();
        assert!(!watch.is_full());
        let large = [Bytes::from(vec![1; 4 << 20])];
        file.write_at(0, &large).await.unwrap_err();
        assert!(*changes.wait_for(|full| *full).await.unwrap());
        memory.set_total(1 << 30);
        file.write_at(0, &large).await.unwrap();
        assert!(!*changes.wait_for(|full| !*full).await.unwrap());
        assert!(!watch.is_full());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reserve_file_is_released_for_a_deletion_and_recreated() {
        let memory = MemoryVolume::new();
        let watch =
            |reserve| SpaceWatch::with_reserve(&Env::real(), Arc::new(memory.clone()), reserve);
        let path = VolumePath::root().join("held");
        let exists = async || memory.open(&path).await.is_ok();
        let first = watch(Reserve::Bytes(4 << 20));
        // There is space for the reserve file or for the reserve, but not for both.
        memory.set_total(8 << 20);
        first.keep_reserve_file(path.clone()).await;
        assert!(!exists().await);
        memory.set_total(1 << 30);
        let watched = watch(Reserve::Bytes(4 << 20));
        watched.keep_reserve_file(path.clone()).await;
        assert!(exists().await);
        // Free space equal to the file's size is enough for a deletion.
        memory.set_total(4 << 20);
        watched.release_reserve_file().await;
        assert!(exists().await && !watched.is_full());
        memory.set_total((4 << 20) - 1);
        watched.release_reserve_file().await;
        assert!(!exists().await && watched.is_full());
        let mut changes = watched.changes();
        memory.set_total(1 << 30);
        changes.wait_for(|full| !*full).await.unwrap();
        assert!(exists().await);
        // The next process reuses the file, even on a full volume.
        memory.set_total(1);
        let next = watch(Reserve::Bytes(4 << 20));
        next.keep_reserve_file(path.clone()).await;
        assert!(exists().await);
        watch(Reserve::None).keep_reserve_file(path.clone()).await;
        assert!(!exists().await);
    }

    #[test]
    fn copy_must_leave_half_of_the_reserve_free() {
        let space = Space {
            free: 60 << 20,
            total: 1000 << 20,
        };
        for (reserve, mib, fits) in [
            (Reserve::Bytes(40 << 20), 40, true),
            (Reserve::Bytes(40 << 20), 41, false),
            (Reserve::Bytes(200 << 20), 2, false),
            (Reserve::Bytes(200 << 20), 1, true),
            (Reserve::None, 60, true),
            (Reserve::None, 61, false),
        ] {
            assert_eq!(reserve.allows_copy(mib << 20, space), fits, "{reserve:?}");
        }
        // A copy that reclaims space may use all of it. A small copy is always attempted.
        let full = Space { free: 0, ..space };
        let reserve = Reserve::Bytes(200 << 20);
        for (mib, space, fits) in [
            (60, space, true),
            (61, space, false),
            (1, full, true),
            (2, full, false),
        ] {
            assert_eq!(reserve.allows_reclaim(mib << 20, space), fits, "{mib}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_and_directory_syncs_are_counted_separately() {
        let watch = SpaceWatch::new(&Env::real(), Arc::new(MemoryVolume::new()));
        let volume = watch.watched();
        let path = VolumePath::root().join("a");
        let file = volume.create_new(&path).await.unwrap();
        file.sync_data().await.unwrap();
        let again = volume.open_write(&path).await.unwrap();
        again.sync_data().await.unwrap();
        volume.sync_dir(&VolumePath::root()).await.unwrap();
        let SyncCounters { files, directories } = &**watch.syncs();
        let counted = [files, directories].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(counted, [2, 1]);
    }
}
