//! The registry of closed journal files, with bounded caches of open handles and file indexes.
//!
//! A rewrite replaces a file under the same name. The caches are therefore keyed by version, and
//! readers use a pinned handle of the old version during the replacement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::JournalCounters;
use super::extents::{FileIndex, TRAILER_LEN, footer_position};
use super::failing::Failing;
use super::file::FileId;
use super::frame::{self, Check, FRAME_HEADER_LEN, Frame, Kind};
use super::index::{IndexStore, kept_index};
use super::opened::{Mark, Opened};
use super::scan::{Scanner, Step};
use crate::ids::ShardId;
use crate::volume::{Volume, VolumeError, VolumeFile, VolumePath};

/// Maximum number of cached handles.
const OPEN_MAX: usize = 64;
/// Maximum extents, 40 bytes each, in all cached indexes. One index is cached regardless of size.
const EXTENTS_MAX: usize = 400_000;
/// Largest footer that is read, bytes.
const FOOTER_MAX: u64 = 128 << 20;

/// The directory of a shard.
pub(crate) fn shard_dir(shard: ShardId) -> VolumePath {
    VolumePath::root()
        .join("__store")
        .join(&format!("shard-{}", shard.0))
}

/// The directory of a shard's journal files.
pub(crate) fn journal_dir(shard: ShardId) -> VolumePath {
    shard_dir(shard).join("journal")
}

/// The path of a journal file.
pub(crate) fn path(id: FileId) -> VolumePath {
    journal_dir(id.shard).join(&id.name())
}

/// Metadata of a closed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed {
    /// The end of its data, or of its footer if it has one. Bytes past it are never read.
    pub(crate) len: u64,
    /// Whether it ends with a footer.
    pub(crate) footer: bool,
}

/// A file and the number of times it was rewritten since it was registered.
pub(crate) type Version = (FileId, u32);

/// Whether a rewritten copy is about to replace a file (a *swap*).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// No replacement is in progress.
    Settled,
    /// A replacement is in progress.
    Taken,
    /// A replacement is in progress, and the file must be deleted afterwards.
    Doomed,
}

/// The registry entry of a closed file.
#[derive(Debug)]
struct Known {
    closed: Closed,
    /// Number of times it was rewritten.
    version: u32,
    /// A handle of the registered version, pinned during a replacement.
    held: Option<Arc<Opened>>,
    /// Whether a replacement had an unknown outcome. The handle then stays pinned until a later
    /// replacement succeeds.
    unsure: bool,
    /// Whether its bytes were already counted as reclaimed.
    counted: bool,
    place: Place,
}

impl Known {
    /// Ends a replacement. Returns whether the file must now be deleted.
    fn settle(&mut self) -> bool {
        std::mem::replace(&mut self.place, Place::Settled) == Place::Doomed
    }
}

/// An LRU cache. The caller enforces the size limit.
#[derive(Debug)]
struct Recent<T> {
    clock: u64,
    held: BTreeMap<Version, (u64, T)>,
}

impl<T: Clone> Recent<T> {
    fn new() -> Self {
        Self {
            clock: 0,
            held: BTreeMap::new(),
        }
    }

    fn get(&mut self, id: Version) -> Option<T> {
        self.clock += 1;
        let (used, value) = self.held.get_mut(&id)?;
        *used = self.clock;
        Some(value.clone())
    }

    fn put(&mut self, id: Version, value: T) {
        self.clock += 1;
        self.held.insert(id, (self.clock, value));
    }

    /// Evicts the least recently used entry other than `keep`. Returns false if there is none.
    fn forget_one(&mut self, keep: Version) -> bool {
        let oldest = self
            .held
            .iter()
            .filter(|(id, _)| **id != keep)
            .min_by_key(|(_, (used, _))| *used)
            .map(|(id, _)| *id);
        oldest.is_some_and(|id| self.held.remove(&id).is_some())
    }

    /// Evicts every version of a file.
    fn remove(&mut self, id: FileId) {
        self.held.retain(|(held, _), _| *held != id);
    }
}

/// The files of all open shards.
#[derive(Debug)]
pub(crate) struct Files {
    volume: Arc<dyn Volume>,
    index: Arc<dyn IndexStore>,
    counters: Arc<JournalCounters>,
    closed: Mutex<BTreeMap<FileId, Known>>,
    open: Mutex<Recent<Arc<Opened>>>,
    indexes: Mutex<Recent<Arc<FileIndex>>>,
    /// State for logging failed reads. `None` if the caller reports them itself.
    pub(crate) failing: Option<Failing>,
}

impl Files {
    /// Creates an empty registry.
    pub(crate) fn new(
        volume: Arc<dyn Volume>,
        index: Arc<dyn IndexStore>,
        counters: Arc<JournalCounters>,
    ) -> Self {
        Self {
            volume,
            index,
            counters,
            closed: Mutex::default(),
            open: Mutex::new(Recent::new()),
            indexes: Mutex::new(Recent::new()),
            failing: None,
        }
    }

    /// The volume.
    pub(crate) fn volume(&self) -> &Arc<dyn Volume> {
        &self.volume
    }

    /// Records that a file is corrupt. Returns whether it was newly recorded.
    pub(crate) fn damaged(&self, id: FileId) -> bool {
        self.counters.damaged(&path(id).to_string())
    }

    /// The store's metrics.
    pub(crate) fn counters(&self) -> &JournalCounters {
        &self.counters
    }

    /// The local index.
    pub(crate) fn local(&self) -> &Arc<dyn IndexStore> {
        &self.index
    }

    /// Registers a closed file, and caches its index if given.
    pub(crate) fn add(&self, id: FileId, closed: Closed, index: Option<FileIndex>) {
        let known = Known {
            closed,
            version: 0,
            held: None,
            unsure: false,
            counted: false,
            place: Place::Settled,
        };
        self.closed.lock().insert(id, known);
        if let Some(index) = index {
            self.keep_index((id, 0), Arc::new(index));
        }
    }

    /// Whether a replacement of the file had an unknown outcome. Readers then use the pinned
    /// handle, so a batch that they cannot find is really missing and has not just moved.
    pub(crate) fn is_unsure(&self, id: FileId) -> bool {
        let closed = self.closed.lock();
        closed.get(&id).is_some_and(|known| known.unsure)
    }

    /// The version of a file that readers use, and whether its handle is pinned for a replacement.
    pub(crate) fn version(&self, id: FileId) -> (u32, bool) {
        let closed = self.closed.lock();
        let known = closed.get(&id);
        known.map_or((0, false), |known| (known.version, known.held.is_some()))
    }

    /// The closed files of a shard with their metadata, in journal order.
    pub(crate) fn closed(&self, shard: ShardId) -> Vec<(FileId, Closed)> {
        let closed = self.closed.lock();
        let of_shard = closed.iter().filter(|(id, _)| id.shard == shard);
        of_shard.map(|(id, known)| (*id, known.closed)).collect()
    }

    /// The metadata of a closed file.
    pub(crate) fn closed_file(&self, id: FileId) -> Option<Closed> {
        self.closed.lock().get(&id).map(|known| known.closed)
    }

    /// Length of a closed file in bytes, or 0 if it is not registered.
    pub(crate) fn closed_len(&self, id: FileId) -> u64 {
        let closed = self.closed.lock();
        closed.get(&id).map_or(0, |known| known.closed.len)
    }

    /// Pins a handle of the current version for readers, before a rewritten copy replaces the file.
    /// Until [`Files::swapped`], [`Files::unsure`] or [`Files::kept`] ends the replacement, any
    /// deletion of the file is deferred to the caller.
    pub(crate) async fn hold(&self, id: FileId) -> Result<(), VolumeError> {
        let opened = self.opened(id).await?;
        if let Some(known) = self.closed.lock().get_mut(&id) {
            known.held = Some(opened);
            known.place = Place::Taken;
            return Ok(());
        }
        let path = path(id).to_string();
        Err(VolumeError::NotFound { path })
    }

    /// Ends a successful replacement. Returns whether the file must now be deleted.
    pub(crate) fn swapped(&self, id: FileId, closed: Closed, index: FileIndex) -> bool {
        let (version, doomed) = {
            let mut all = self.closed.lock();
            let Some(known) = all.get_mut(&id) else {
                return false;
            };
            known.closed = closed;
            known.version = known.version.saturating_add(1);
            known.held = None;
            known.unsure = false;
            (known.version, known.settle())
        };
        self.open.lock().remove(id);
        self.indexes.lock().remove(id);
        self.keep_index((id, version), Arc::new(index));
        doomed
    }

    /// Ends a replacement with an unknown outcome. Readers keep the pinned handle until a later
    /// replacement succeeds. Returns whether the file must now be deleted.
    pub(crate) fn unsure(&self, id: FileId) -> bool {
        let mut closed = self.closed.lock();
        closed.get_mut(&id).is_some_and(|known| {
            known.unsure = true;
            known.settle()
        })
    }

    /// Ends a replacement that was definitely not applied. Returns whether the file must now be
    /// deleted.
    pub(crate) fn kept(&self, id: FileId) -> bool {
        let mut closed = self.closed.lock();
        closed.get_mut(&id).is_some_and(|known| {
            // An earlier replacement may have been applied; if so, keep the handle pinned.
            if !known.unsure {
                known.held = None;
            }
            known.settle()
        })
    }

    /// Whether corruption was found in the file.
    pub(crate) fn is_damaged(&self, id: FileId) -> bool {
        self.counters.is_damaged(&path(id).to_string())
    }

    /// Caches the handle of a file that is already open.
    pub(crate) fn add_handle(&self, id: FileId, file: Arc<dyn VolumeFile>) {
        self.keep_handle((id, self.version(id).0), Arc::new(Opened::new(file)));
    }

    fn keep_handle(&self, version: Version, opened: Arc<Opened>) {
        let mut open = self.open.lock();
        open.put(version, opened);
        if open.held.len() > OPEN_MAX {
            open.forget_one(version);
        }
    }

    /// Makes the next read reopen the file. On NFS, a handle can stay stale permanently.
    pub(crate) fn drop_handle(&self, id: FileId) {
        self.open.lock().remove(id);
    }

    /// Whether `id` is a registered closed file.
    pub(crate) fn has(&self, id: FileId) -> bool {
        self.closed.lock().contains_key(&id)
    }

    /// Marks a file's bytes as already counted as reclaimed, so that its deletion adds none.
    pub(crate) fn count(&self, id: FileId) {
        if let Some(known) = self.closed.lock().get_mut(&id) {
            known.counted = true;
        }
    }

    /// Unregisters a file that is about to be deleted, and returns the bytes to count as reclaimed.
    /// Returns `None` during a replacement, whose rename would recreate the file; the rewriter then
    /// has it deleted.
    pub(crate) fn forget(&self, id: FileId) -> Option<u64> {
        let len = {
            let mut closed = self.closed.lock();
            match closed.get_mut(&id) {
                Some(known) if known.place != Place::Settled => {
                    known.place = Place::Doomed;
                    return None;
                }
                _ => {
                    let known = closed.remove(&id).filter(|known| !known.counted);
                    known.map_or(0, |known| known.closed.len)
                }
            }
        };
        self.open.lock().remove(id);
        self.indexes.lock().remove(id);
        Some(len)
    }

    /// Unregisters the files of a closed shard.
    pub(crate) fn remove_shard(&self, shard: ShardId) {
        self.closed.lock().retain(|id, _| id.shard != shard);
        let other = |id: &Version| id.0.shard != shard;
        self.open.lock().held.retain(|id, _| other(id));
        self.indexes.lock().held.retain(|id, _| other(id));
    }

    /// A handle for reading.
    pub(crate) async fn handle(&self, id: FileId) -> Result<Arc<dyn VolumeFile>, VolumeError> {
        Ok(Arc::clone(&self.opened(id).await?.file))
    }

    /// A handle for reading, with its record of recently verified frames.
    pub(crate) async fn opened(&self, id: FileId) -> Result<Arc<Opened>, VolumeError> {
        let version = match self.open_already(id) {
            Ok(opened) => return Ok(opened),
            Err(version) => version,
        };
        let opened = Arc::new(Opened::new(self.volume.open(&path(id)).await?));
        self.keep_handle(version, Arc::clone(&opened));
        Ok(opened)
    }

    /// The pinned or cached handle, or else the version that must be opened.
    pub(crate) fn open_already(&self, id: FileId) -> Result<Arc<Opened>, Version> {
        let version = {
            let closed = self.closed.lock();
            let known = closed.get(&id);
            if let Some(held) = known.and_then(|known| known.held.clone()) {
                return Ok(held);
            }
            (id, known.map_or(0, |known| known.version))
        };
        self.open.lock().get(version).ok_or(version)
    }

    /// Marks newly committed frames of the current file as verified at `now`, so that they can be
    /// sent without being read back (INV-S4).
    pub(crate) fn written(&self, id: FileId, frames: &[(Frame, u64)], now: Duration) {
        let version = (id, self.version(id).0);
        let opened = self.open.lock().get(version);
        if let Some(opened) = opened {
            let marks = frames.iter();
            let marks = marks.filter_map(|(frame, at)| Some((*at, Mark::of(frame, now)?)));
            opened.mark(marks);
        }
    }

    /// Discards the current file's record of verified frames, after a failed write or sync.
    pub(crate) fn distrust(&self, id: FileId) {
        let version = (id, self.version(id).0);
        let opened = self.open.lock().get(version);
        if let Some(opened) = opened {
            opened.distrust();
        }
    }

    /// The index of a closed file: from the cache, its footer, the local index, or else a scan.
    pub(crate) async fn index(&self, id: FileId) -> Result<Arc<FileIndex>, VolumeError> {
        if let Some(index) = self.index_already(id) {
            return Ok(index);
        }
        let known = self.closed.lock().get(&id).map(|k| (k.closed, k.version));
        let Some((closed, version)) = known else {
            let path = path(id).to_string();
            return Err(VolumeError::NotFound { path });
        };
        let file = self.handle(id).await?;
        let footer = if closed.footer {
            read_footer(&*file, id, closed.len).await?
        } else {
            None
        };
        let index = match footer {
            Some(footer) => footer.index,
            None => match kept_index(&self.index, &*file, id, closed.len).await? {
                Some((index, _)) => index,
                None => scan_index(&*file, id, closed.len).await?,
            },
        };
        let index = Arc::new(index);
        self.keep_index((id, version), Arc::clone(&index));
        Ok(index)
    }

    /// The index of a closed file, if it is cached.
    pub(crate) fn index_already(&self, id: FileId) -> Option<Arc<FileIndex>> {
        let version = (id, self.version(id).0);
        self.indexes.lock().get(version)
    }

    fn keep_index(&self, id: Version, index: Arc<FileIndex>) {
        let mut indexes = self.indexes.lock();
        indexes.put(id, index);
        let extents = |indexes: &Recent<Arc<FileIndex>>| {
            let held = indexes.held.values();
            held.map(|(_, index)| index.extent_count()).sum::<usize>()
        };
        let mut total = extents(&indexes);
        while total > EXTENTS_MAX && indexes.forget_one(id) {
            total = extents(&indexes);
        }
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
    let Some(footer_len) = len.checked_sub(position).filter(|len| *len <= FOOTER_MAX) else {
        return Ok(None);
    };
    let wanted = usize::try_from(footer_len).unwrap_or(usize::MAX);
    let bytes = file.read_at(position, wanted).await?;
    match frame::check(id.seed(), position, &bytes) {
        Check::Good(frame, _) if frame.kind == Kind::Footer && frame.len() == footer_len => {
            let index = FileIndex::decode_footer(&bytes[FRAME_HEADER_LEN..]);
            Ok(index.map(|index| Footer { position, index }))
        }
        _ => Ok(None),
    }
}

/// Builds the index of a file by scanning its data up to `len`.
async fn scan_index(file: &dyn VolumeFile, id: FileId, len: u64) -> Result<FileIndex, VolumeError> {
    let mut scanner = Scanner::new(file, id.seed(), len, true);
    let mut index = FileIndex::default();
    while let Step::Round(round) = scanner.next().await? {
        index.add_round(&round);
    }
    Ok(index)
}
