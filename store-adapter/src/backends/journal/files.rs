//! The registry of closed journal files, with bounded caches of open handles and file indexes. An
//! index lists each partition's byte ranges (extents), and is normally stored in the file's footer.
//!
//! A rewrite replaces a file with a smaller copy under the same name. The caches are therefore
//! keyed by version, and readers use a pinned handle of the old version during the replacement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use uuid::Uuid;

use super::JournalCounters;
use super::cache::{Cache, Version};
use super::format::extents::{FileIndex, TRAILER_LEN, footer_position};
use super::format::file_header::FileId;
use super::format::frame::{self, Check, FRAME_HEADER_LEN, Frame, Kind};
use super::read::errors::ReadFailures;
use super::read::prefetch::CacheMisses;
use super::read::tail::Tails;
use super::read::zero_copy::{OpenFile, VerifiedFrame};
use super::reclaim::pack::Packing;
use super::reclaim::stale::{EraseLimits, Erasure, StaleBatches};
use super::recovery::local_index::{IndexStore, stored_index};
use super::recovery::scanner::{Scanner, Step};
use crate::backends::embedded::dirs::journal_dir;
use crate::ids::ShardId;
use crate::runtime::CommitDelay;
use crate::volume::{Volume, VolumeError, VolumeFile, VolumePath};

/// Maximum number of cached handles.
const OPEN_MAX: usize = 64;
/// Maximum extents, 40 bytes each, in all cached indexes. One index is cached regardless of size.
const EXTENTS_MAX: usize = 400_000;
/// A longer footer is read only if its frame header confirms the length, in bytes.
const UNCONFIRMED_FOOTER_MAX: u64 = 128 << 20;

/// The path of a journal file.
pub(crate) fn path(id: FileId) -> VolumePath {
    journal_dir(id.shard).join(&id.name())
}

/// Metadata of a closed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClosedFile {
    /// The end of its data, or of its footer if it has one. Bytes past it are never read.
    pub(crate) len: u64,
    /// Whether it ends with a footer.
    pub(crate) has_footer: bool,
}

/// Whether a rewritten copy is about to replace a file (a *swap*).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Swap {
    /// No replacement is in progress.
    Idle,
    /// A replacement is in progress.
    Active,
    /// A replacement is in progress, and the file must be deleted afterwards.
    ThenDelete,
}

/// The registry entry of a closed file.
#[derive(Debug)]
struct FileEntry {
    meta: ClosedFile,
    /// Number of times it was rewritten.
    version: u32,
    /// A handle of the registered version, pinned during a replacement. Once its file is replaced,
    /// closing it is slow, and must not happen under the registry's lock.
    pinned: Option<Arc<OpenFile>>,
    /// Whether a replacement had an unknown outcome. The handle then stays pinned until a later
    /// replacement succeeds.
    in_doubt: bool,
    /// Whether its bytes were already counted as reclaimed.
    freed_counted: bool,
    swap: Swap,
    stale: StaleBatches,
}

impl FileEntry {
    /// Ends a replacement. Returns whether the file must now be deleted.
    fn end_swap(&mut self) -> bool {
        std::mem::replace(&mut self.swap, Swap::Idle) == Swap::ThenDelete
    }
}

/// The files of all open shards. Each shard has its own journal.
#[derive(Debug)]
pub(crate) struct JournalFiles {
    volume: Arc<dyn Volume>,
    local_index: Arc<dyn IndexStore>,
    counters: Arc<JournalCounters>,
    closed: Mutex<BTreeMap<FileId, FileEntry>>,
    handles: Cache<OpenFile>,
    indexes: Cache<FileIndex>,
    pub(crate) tails: Tails,
    pub(crate) cache_misses: CacheMisses,
    pub(crate) packing: Packing,
    /// Of all shards, because they share a disk.
    pub(crate) commit_delay: Arc<CommitDelay>,
    /// Whether every broker reads compacted files.
    pub(crate) may_move: AtomicBool,
    erase_limits: Mutex<EraseLimits>,
    /// State for logging failed reads. `None` if the caller reports them itself.
    pub(crate) failures: Option<ReadFailures>,
}

impl JournalFiles {
    /// Creates an empty registry.
    pub(crate) fn new(
        volume: Arc<dyn Volume>,
        index: Arc<dyn IndexStore>,
        counters: Arc<JournalCounters>,
    ) -> Self {
        Self {
            volume,
            local_index: index,
            counters,
            closed: Mutex::default(),
            handles: Cache::new(OPEN_MAX),
            indexes: Cache::new(EXTENTS_MAX),
            tails: Tails::default(),
            cache_misses: CacheMisses::default(),
            packing: Packing::default(),
            commit_delay: Arc::default(),
            may_move: false.into(),
            erase_limits: Mutex::default(),
            failures: None,
        }
    }

    /// The file system that holds the journals.
    pub(crate) fn volume(&self) -> &Arc<dyn Volume> {
        &self.volume
    }

    /// Records that a file is corrupt. Returns whether it was newly recorded.
    pub(crate) fn mark_corrupt(&self, id: FileId) -> bool {
        self.counters.mark_corrupt(&path(id).to_string())
    }

    /// The store's metrics.
    pub(crate) fn counters(&self) -> &JournalCounters {
        &self.counters
    }

    /// The broker-local database that caches the indexes of files without a footer.
    pub(crate) fn local_index(&self) -> &Arc<dyn IndexStore> {
        &self.local_index
    }

    /// Registers a closed file, and caches its index if given.
    pub(crate) fn add(&self, id: FileId, closed: ClosedFile, index: Option<FileIndex>) {
        let entry = FileEntry {
            meta: closed,
            version: 0,
            pinned: None,
            in_doubt: false,
            freed_counted: false,
            swap: Swap::Idle,
            stale: StaleBatches::new(index.as_ref()),
        };
        self.closed.lock().insert(id, entry);
        if let Some(index) = index {
            self.cache_index((id, 0), Arc::new(index));
        }
    }

    /// Whether a replacement of the file had an unknown outcome. Readers then use the pinned
    /// handle, so a batch that they cannot find is really missing and has not just moved.
    pub(crate) fn is_in_doubt(&self, id: FileId) -> bool {
        let closed = self.closed.lock();
        closed.get(&id).is_some_and(|entry| entry.in_doubt)
    }

    /// The version of a file that readers use, and whether its handle is pinned for a replacement.
    pub(crate) fn version(&self, id: FileId) -> (u32, bool) {
        let closed = self.closed.lock();
        let entry = closed.get(&id);
        entry.map_or((0, false), |entry| (entry.version, entry.pinned.is_some()))
    }

    /// The closed files of a shard with their metadata, in journal order.
    pub(crate) fn closed_files(&self, shard: ShardId) -> Vec<(FileId, ClosedFile)> {
        let closed = self.closed.lock();
        let of_shard = closed.iter().filter(|(id, _)| id.shard == shard);
        of_shard.map(|(id, entry)| (*id, entry.meta)).collect()
    }

    /// The metadata of a closed file.
    pub(crate) fn closed_file(&self, id: FileId) -> Option<ClosedFile> {
        self.closed.lock().get(&id).map(|entry| entry.meta)
    }

    /// Length of a closed file in bytes, or 0 if it is not registered.
    pub(crate) fn closed_len(&self, id: FileId) -> u64 {
        let closed = self.closed.lock();
        closed.get(&id).map_or(0, |entry| entry.meta.len)
    }

    /// Pins a handle of the current version for readers, before a rewritten copy replaces the file.
    /// Until [`Self::swap_done`], [`Self::swap_in_doubt`] or [`Self::swap_failed`] ends the
    /// replacement, any deletion of the file is deferred to the caller.
    pub(crate) async fn begin_swap(&self, id: FileId) -> Result<(), VolumeError> {
        let handle = self.open_file(id).await?;
        if let Some(entry) = self.closed.lock().get_mut(&id) {
            entry.pinned = Some(handle);
            entry.swap = Swap::Active;
            return Ok(());
        }
        let path = path(id).to_string();
        Err(VolumeError::NotFound { path })
    }

    /// Ends a successful replacement. Returns whether the file must now be deleted.
    pub(crate) fn swap_done(&self, id: FileId, closed: ClosedFile, index: FileIndex) -> bool {
        let (version, must_delete, replaced) = {
            let mut entries = self.closed.lock();
            let Some(entry) = entries.get_mut(&id) else {
                return false;
            };
            entry.meta = closed;
            entry.version = entry.version.saturating_add(1);
            entry.in_doubt = false;
            entry.stale.topics.clear();
            (entry.version, entry.end_swap(), entry.pinned.take())
        };
        self.evict(|file| file == id);
        self.cache_index((id, version), Arc::new(index));
        drop(replaced);
        must_delete
    }

    /// Ends a replacement with an unknown outcome. Readers keep the pinned handle until a later
    /// replacement succeeds. Returns whether the file must now be deleted.
    pub(crate) fn swap_in_doubt(&self, id: FileId) -> bool {
        let mut closed = self.closed.lock();
        closed.get_mut(&id).is_some_and(|entry| {
            entry.in_doubt = true;
            entry.end_swap()
        })
    }

    /// Ends a replacement that was definitely not applied. Returns whether the file must now be
    /// deleted.
    pub(crate) fn swap_failed(&self, id: FileId) -> bool {
        let mut closed = self.closed.lock();
        closed.get_mut(&id).is_some_and(|entry| {
            // An earlier replacement may have been applied; if so, keep the handle pinned.
            if !entry.in_doubt {
                entry.pinned = None;
            }
            entry.end_swap()
        })
    }

    /// Whether corruption was found in the file.
    pub(crate) fn is_corrupt(&self, id: FileId) -> bool {
        self.counters.is_corrupt(&path(id).to_string())
    }

    /// Caches the handle of a file that is already open.
    pub(crate) fn add_handle(&self, id: FileId, file: Arc<dyn VolumeFile>) {
        let handle = Arc::new(OpenFile::new(file));
        self.handles.put((id, self.version(id).0), handle, 1);
    }

    /// Evicts the handles and indexes of the matching files.
    fn evict(&self, matches: impl Fn(FileId) -> bool) {
        self.handles.remove(&matches);
        self.indexes.remove(&matches);
    }

    /// Makes the next read reopen the file. On NFS, a handle can stay stale permanently.
    pub(crate) fn drop_handle(&self, id: FileId) {
        self.handles.remove(|file| file == id);
    }

    /// Whether `id` is a registered closed file.
    pub(crate) fn has(&self, id: FileId) -> bool {
        self.closed.lock().contains_key(&id)
    }

    pub(crate) fn update_stale(&self, id: FileId, update: impl FnOnce(&mut StaleBatches)) {
        if let Some(entry) = self.closed.lock().get_mut(&id) {
            update(&mut entry.stale);
        }
    }

    pub(crate) fn stale_topics(&self, shard: ShardId) -> BTreeSet<Uuid> {
        self.closed
            .lock()
            .iter()
            .filter(|it| it.0.shard == shard)
            .flat_map(|it| &it.1.stale.topics)
            .copied()
            .collect()
    }

    pub(crate) fn set_erase_limits(&self, new: EraseLimits) {
        let mut limits = self.erase_limits.lock();
        for entry in self.closed.lock().values_mut() {
            entry.stale.change_limits(&limits, &new);
        }
        *limits = new;
    }

    /// The files that still hold moved batches.
    pub(crate) fn erasures(&self, now_ms: i64) -> BTreeMap<FileId, Erasure> {
        let (limits, closed) = (self.erase_limits.lock(), self.closed.lock());
        closed
            .iter()
            .filter_map(|(id, it)| Some((*id, it.stale.erasure(&limits, now_ms)?)))
            .collect()
    }

    /// Marks a file's bytes as already counted as reclaimed, so that its deletion adds none.
    pub(crate) fn mark_counted(&self, id: FileId) {
        if let Some(entry) = self.closed.lock().get_mut(&id) {
            entry.freed_counted = true;
        }
    }

    /// Unregisters a file that is about to be deleted, and returns the bytes to count as reclaimed.
    /// Returns `None` during a replacement, whose rename would recreate the file; the rewriter then
    /// has it deleted.
    pub(crate) fn unregister(&self, id: FileId) -> Option<u64> {
        let removed = {
            let mut closed = self.closed.lock();
            match closed.get_mut(&id) {
                Some(entry) if entry.swap != Swap::Idle => {
                    entry.swap = Swap::ThenDelete;
                    return None;
                }
                _ => closed.remove(&id),
            }
        };
        self.evict(|file| file == id);
        let uncounted = removed.filter(|entry| !entry.freed_counted);
        Some(uncounted.map_or(0, |entry| entry.meta.len))
    }

    /// Unregisters the files of a closed shard.
    pub(crate) fn remove_shard(&self, shard: ShardId) {
        let mut closed = self.closed.lock();
        let removed: Vec<_> = closed.extract_if(.., |id, _| id.shard == shard).collect();
        drop(closed);
        drop(removed);
        self.evict(|id| id.shard == shard);
    }

    /// A handle for reading.
    pub(crate) async fn handle(&self, id: FileId) -> Result<Arc<dyn VolumeFile>, VolumeError> {
        Ok(Arc::clone(&self.open_file(id).await?.file))
    }

    /// A handle for reading, which remembers the entries (frames) with recently verified checksums.
    pub(crate) async fn open_file(&self, id: FileId) -> Result<Arc<OpenFile>, VolumeError> {
        let version = match self.cached_handle(id) {
            Ok(handle) => return Ok(handle),
            Err(version) => version,
        };
        let handle = Arc::new(OpenFile::new(self.volume.open(&path(id)).await?));
        self.handles.put(version, Arc::clone(&handle), 1);
        Ok(handle)
    }

    /// The pinned or cached handle, or else the version that must be opened.
    pub(crate) fn cached_handle(&self, id: FileId) -> Result<Arc<OpenFile>, Version> {
        let version = {
            let closed = self.closed.lock();
            let entry = closed.get(&id);
            if let Some(handle) = entry.and_then(|entry| entry.pinned.clone()) {
                return Ok(handle);
            }
            (id, entry.map_or(0, |entry| entry.version))
        };
        self.handles.get(version).ok_or(version)
    }

    /// Marks newly committed frames of the active file as verified at `now`, so that they can be
    /// sent without being read back (INV-S4).
    pub(crate) fn mark_written(&self, id: FileId, frames: &[(Frame, u64)], now: Duration) {
        let version = (id, self.version(id).0);
        if let Some(handle) = self.handles.get(version) {
            let verified = frames.iter();
            let verified =
                verified.filter_map(|(frame, at)| Some((*at, VerifiedFrame::of(frame, now)?)));
            handle.record_verified(verified);
        }
    }

    /// Discards the active file's record of verified frames, after a failed write or sync.
    pub(crate) fn clear_verified(&self, id: FileId) {
        let version = (id, self.version(id).0);
        if let Some(handle) = self.handles.get(version) {
            handle.clear_verified();
        }
    }

    /// The index of a closed file: from the cache, its footer, the local index, or else a scan.
    pub(crate) async fn index(&self, id: FileId) -> Result<Arc<FileIndex>, VolumeError> {
        if let Some(index) = self.cached_index(id) {
            return Ok(index);
        }
        let entry = self.closed.lock().get(&id).map(|k| (k.meta, k.version));
        let Some((closed, version)) = entry else {
            let path = path(id).to_string();
            return Err(VolumeError::NotFound { path });
        };
        let file = self.handle(id).await?;
        let footer = if closed.has_footer {
            read_footer(&*file, id, closed.len).await?
        } else {
            None
        };
        let index = match footer {
            Some(footer) => footer.index,
            None => match stored_index(&self.local_index, &*file, id, closed.len).await? {
                Some((index, _)) => index,
                None => scan_index(&*file, id, closed.len).await?,
            },
        };
        let index = Arc::new(index);
        self.cache_index((id, version), Arc::clone(&index));
        Ok(index)
    }

    /// The index of a closed file, if it is cached.
    pub(crate) fn cached_index(&self, id: FileId) -> Option<Arc<FileIndex>> {
        let version = (id, self.version(id).0);
        self.indexes.get(version)
    }

    fn cache_index(&self, id: Version, index: Arc<FileIndex>) {
        let extents = index.extent_count();
        self.indexes.put(id, index, extents);
    }
}

/// A decoded footer.
#[derive(Debug)]
pub(crate) struct Footer {
    /// The footer's position, which is also the end of the file's data.
    pub(crate) position: u64,
    /// The index.
    pub(crate) index: FileIndex,
}

/// Reads the footer that ends at `len`. Returns `None` if it is absent or invalid.
pub(crate) async fn read_footer(
    file: &dyn VolumeFile,
    id: FileId,
    len: u64,
) -> Result<Option<Footer>, VolumeError> {
    let Some(at) = len.checked_sub(TRAILER_LEN as u64) else {
        return Ok(None);
    };
    let trailer = file.read_at(at, TRAILER_LEN).await?;
    let Some(position) = footer_position(&trailer) else {
        return Ok(None);
    };
    let Some(footer_len) = len.checked_sub(position) else {
        return Ok(None);
    };
    let is_footer = |frame: Frame| frame.kind == Kind::Footer && frame.len() == footer_len;
    if footer_len > UNCONFIRMED_FOOTER_MAX {
        let header = Frame::decode(&file.read_at(position, FRAME_HEADER_LEN).await?);
        if !header.is_some_and(|(frame, _)| is_footer(frame)) {
            return Ok(None);
        }
    }
    let wanted = usize::try_from(footer_len).unwrap_or(usize::MAX);
    let bytes = file.read_at(position, wanted).await?;
    match frame::check(id.seed(), position, &bytes) {
        Check::Valid(frame, _) if is_footer(frame) => {
            let index = FileIndex::decode_footer(&bytes[FRAME_HEADER_LEN..]);
            Ok(index.map(|index| Footer { position, index }))
        }
        _ => Ok(None),
    }
}

/// Builds the index of a file by scanning its data up to `len`.
async fn scan_index(file: &dyn VolumeFile, id: FileId, len: u64) -> Result<FileIndex, VolumeError> {
    // The seed is the file's initial CRC value. `true`: the data ends exactly at `len`.
    let mut scanner = Scanner::new(file, id.seed(), len, true);
    let mut index = FileIndex::default();
    while let Step::Commit(commit) = scanner.next().await? {
        index.add_commit(&commit);
    }
    Ok(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backends::journal::format::extents::Extent;
    use crate::backends::journal::format::frame::NO_LOG;
    use crate::backends::journal::write::group_commit::footer_frame;
    use crate::ids::OwnerEpoch;
    use crate::volume::{PosixVolume, block_on};

    #[test]
    fn footer_of_a_very_large_file_is_read() {
        let id = FileId {
            shard: ShardId(0),
            epoch: OwnerEpoch::single(1),
            seq: 0,
        };
        let (mut index, count) = (FileIndex::default(), (129 << 20) / 40);
        let extent = Extent::of(&Frame::new(Kind::Append, NO_LOG), 0);
        index.logs.insert(NO_LOG, vec![extent; count]);
        let parts = footer_frame(index.encode_footer(0), id.seed(), 0);
        let dir = tempfile::tempdir().unwrap();
        let volume: Arc<dyn Volume> = Arc::new(PosixVolume::open(dir.path()).unwrap());
        let footer = block_on(async {
            volume.create_dir_all(&journal_dir(id.shard)).await.unwrap();
            let file = volume.create_new(&path(id)).await.unwrap();
            file.write_at(0, &parts).await.unwrap();
            read_footer(&*file, id, parts.iter().map(|it| it.len() as u64).sum()).await
        });
        assert_eq!(footer.unwrap().unwrap().index.extent_count(), count);
    }
}
