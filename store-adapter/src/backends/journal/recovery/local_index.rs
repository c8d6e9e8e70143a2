//! The local index: a key-value cache on the broker's own disk, which lets recovery avoid scanning
//! the whole journal. Each shard (set of partition logs) has its own journal and its own keys.
//!
//! The index is only a hint (`INV-S4`) and never the only copy of any data. Each value has a
//! checksum, and a checkpoint is trusted only if the journal contains the commit frame (the end of
//! a group commit) that it names. If an entry is missing, stale or corrupt, recovery scans the
//! journal instead. The housekeeping task writes the index, so it never delays an acknowledgement.
//!
//! Every key starts with a letter and the shard ID (4 bytes, big endian):
//!
//! - `k`: the checkpoint: a file, the position and CRC of a commit frame in it, and the count and
//!   checksum total of the `p` and `i` entries.
//! - `p` + log: the log's catalogue entry (name, offsets and epochs) as of the checkpoint.
//! - `i` + file + log: the byte ranges (extents) of the log's batches in the checkpoint's file.
//! - `s` + file: the index of a closed file that has no footer, and its last commit frame.
//!
//! A file is encoded as its writer's owner epoch (`assignment`, 4 bytes, and `instance`, 8 bytes)
//! and its sequence number (8 bytes).

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use crate::backends::journal::catalogue::{Catalogue, from_stored_entry};
use crate::backends::journal::format::extents::{Extent, FileIndex};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::format::frame::{FRAME_HEADER_LEN, Frame, Kind};
use crate::backends::journal::format::payload::CatalogueEntry;
use crate::ids::{LogId, ShardId};
use crate::runtime::BoxFuture;
use crate::volume::{VolumeError, VolumeFile};

/// The local index failed. Its entries may be lost, but the journal is unaffected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the local index is unavailable: {0}")]
pub struct IndexError(pub String);

/// One change to an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexChange {
    /// Sets the value of a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key, if it exists.
    Remove(Vec<u8>),
}

/// A small ordered key-value store on the local machine. All methods except [`IndexStore::open`]
/// block, so call them only from I/O tasks.
pub trait IndexStore: Send + Sync + Debug + 'static {
    /// Opens the index. Called before any other method, and again whenever a shard is opened. Does
    /// not access the journal's files.
    ///
    /// # Errors
    /// If the index must not be used at all, for example because another process has locked it.
    fn open(&self) -> BoxFuture<'_, Result<(), IndexError>>;

    /// Returns the entries whose keys start with `prefix`, in key order.
    ///
    /// # Errors
    /// If the index failed. Its entries may be lost.
    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, IndexError>;

    /// Applies `changes` in order. A scan sees all or none of them, but a crash may keep only the
    /// first ones, and a part of the next value.
    ///
    /// # Errors
    /// If the index failed. Its entries may be lost.
    fn apply(&self, changes: &[IndexChange]) -> Result<(), IndexError>;
}

/// An index in memory: for tests and the simulation.
#[derive(Debug, Default)]
pub struct MemoryIndex {
    entries: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl MemoryIndex {
    /// An empty index.
    pub fn new() -> Self {
        Self::default()
    }
}

impl IndexStore for MemoryIndex {
    fn open(&self) -> BoxFuture<'_, Result<(), IndexError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, IndexError> {
        let entries = self.entries.lock();
        let found = entries.range(prefix.to_vec()..);
        Ok(found
            .take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (Bytes::from(key.clone()), Bytes::from(value.clone())))
            .collect())
    }

    fn apply(&self, changes: &[IndexChange]) -> Result<(), IndexError> {
        let mut entries = self.entries.lock();
        for change in changes {
            match change {
                IndexChange::Put(key, value) => drop(entries.insert(key.clone(), value.clone())),
                IndexChange::Remove(key) => drop(entries.remove(key)),
            }
        }
        Ok(())
    }
}

/// Identifies a commit frame, so that an index entry can be validated against the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommitRef {
    /// The frame's start position.
    pub(crate) position: u64,
    /// The frame's end position.
    pub(crate) end: u64,
    /// The frame's checksum.
    pub(crate) crc: u32,
}

impl CommitRef {
    /// Whether `file` contains this commit frame.
    pub(crate) async fn is_in(&self, file: &dyn VolumeFile) -> Result<bool, VolumeError> {
        let bytes = file.read_at(self.position, FRAME_HEADER_LEN).await?;
        let Some((frame, crc)) = Frame::decode(&bytes) else {
            return Ok(false);
        };
        let end = self.position.checked_add(frame.len());
        Ok(frame.kind == Kind::Commit && crc == self.crc && end == Some(self.end))
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.position);
        out.put_u64(self.end);
        out.put_u32(self.crc);
    }

    fn get(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            position: bytes.try_get_u64().ok()?,
            end: bytes.try_get_u64().ok()?,
            crc: bytes.try_get_u32().ok()?,
        })
    }
}

/// A loaded checkpoint, from which replay can resume.
#[derive(Debug)]
pub(crate) struct ReplayHint {
    /// The file that contains the group commit.
    pub(crate) file: FileId,
    /// The group commit's last frame.
    pub(crate) commit_ref: CommitRef,
    /// Every log's metadata as of `commit_ref`.
    pub(crate) catalogue: Catalogue,
    /// The file's index up to `commit_ref`.
    pub(crate) index: FileIndex,
}

fn shard_key(letter: u8, shard: ShardId) -> Vec<u8> {
    let mut key = vec![letter];
    key.extend(shard.0.to_be_bytes());
    key
}

fn file_key(letter: u8, file: FileId) -> Vec<u8> {
    let mut key = shard_key(letter, file.shard);
    key.extend(file.epoch.assignment.to_be_bytes());
    key.extend(file.epoch.instance.to_be_bytes());
    key.extend(file.seq.to_be_bytes());
    key
}

fn with_log(mut key: Vec<u8>, log: LogId) -> Vec<u8> {
    key.extend(log.topic.as_bytes());
    key.extend(log.partition.to_be_bytes());
    key
}

/// Appends a checksum that covers both the key and the value.
fn with_crc(key: &[u8], mut value: BytesMut) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key), &value);
    value.put_u32(crc);
    value.to_vec()
}

/// Verifies a value's checksum. Returns the value without it, and the checksum.
fn check_crc<'a>(key: &[u8], value: &'a [u8]) -> Option<(&'a [u8], u32)> {
    let (body, crc) = value.split_last_chunk::<4>()?;
    let crc = u32::from_be_bytes(*crc);
    (crc32c::crc32c_append(crc32c::crc32c(key), body) == crc).then_some((body, crc))
}

/// An order-independent digest of a set of entries, which detects missing or stale ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Digest {
    count: u64,
    crcs: u64,
}

impl Digest {
    fn add(&mut self, crc: u32) {
        self.count = self.count.wrapping_add(1);
        self.crcs = self.crcs.wrapping_add(u64::from(crc));
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.count);
        out.put_u64(self.crcs);
    }

    fn get(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            count: bytes.try_get_u64().ok()?,
            crcs: bytes.try_get_u64().ok()?,
        })
    }
}

/// The changes since the last checkpoint.
#[derive(Debug)]
pub(crate) struct Changes {
    /// The active file.
    pub(crate) file: FileId,
    /// The last commit frame.
    pub(crate) commit_ref: CommitRef,
    /// The changed logs, with their extents in the file. `None` marks a deleted log.
    pub(crate) logs: BTreeMap<LogId, Option<(CatalogueEntry, Vec<Extent>)>>,
    /// Whether `logs` lists every log of the shard.
    pub(crate) has_all_logs: bool,
}

/// Writes one shard's checkpoints incrementally, tracking the checksums of the stored entries.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    shard: ShardId,
    file: Option<FileId>,
    entries: BTreeMap<LogId, u32>,
    extents: BTreeMap<LogId, u32>,
    /// Whether the stored entries may not match the checksums, so a full checkpoint is needed.
    out_of_sync: bool,
}

impl Checkpointer {
    /// A checkpointer that has written nothing.
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            shard,
            file: None,
            entries: BTreeMap::new(),
            extents: BTreeMap::new(),
            out_of_sync: true,
        }
    }

    /// Whether the next checkpoint must hold all logs.
    pub(crate) fn needs_all_logs(&self) -> bool {
        self.out_of_sync
    }

    /// Writes a checkpoint. After an error the next one must hold all logs.
    pub(crate) fn write(
        &mut self,
        store: &dyn IndexStore,
        changes: Changes,
    ) -> Result<(), IndexError> {
        if self.out_of_sync && !changes.has_all_logs {
            return Ok(());
        }
        // Stays set if any step below fails.
        self.out_of_sync = true;
        // A crash during the update must leave no checkpoint.
        let key = shard_key(b'k', self.shard);
        let mut batch = vec![IndexChange::Remove(key.clone())];
        if changes.has_all_logs {
            self.entries.clear();
            remove_prefix(store, &shard_key(b'p', self.shard), &mut batch)?;
            remove_prefix(store, &shard_key(b'i', self.shard), &mut batch)?;
            self.file = None;
        }
        if self.file != Some(changes.file) {
            self.extents.clear();
            if let Some(old_file) = self.file {
                remove_prefix(store, &file_key(b'i', old_file), &mut batch)?;
            }
            self.file = Some(changes.file);
        }
        for (log, change) in changes.logs {
            self.write_log(changes.file, log, change, &mut batch);
        }
        let mut value = BytesMut::new();
        value.put_u32(changes.file.epoch.assignment);
        value.put_u64(changes.file.epoch.instance);
        value.put_u64(changes.file.seq);
        changes.commit_ref.put(&mut value);
        digest_of(&self.entries).put(&mut value);
        digest_of(&self.extents).put(&mut value);
        let value = with_crc(&key, value);
        batch.push(IndexChange::Put(key, value));
        store.apply(&batch)?;
        self.out_of_sync = false;
        Ok(())
    }

    fn write_log(
        &mut self,
        file: FileId,
        log: LogId,
        change: Option<(CatalogueEntry, Vec<Extent>)>,
        batch: &mut Vec<IndexChange>,
    ) {
        let entry_key = with_log(shard_key(b'p', self.shard), log);
        let extents_key = with_log(file_key(b'i', file), log);
        let (entry, extents) = match change {
            None => (None, Vec::new()),
            Some((entry, extents)) => (Some(entry), extents),
        };
        let mut set = |crcs: &mut BTreeMap<LogId, u32>, key: Vec<u8>, value: Option<BytesMut>| {
            let Some(value) = value else {
                crcs.remove(&log);
                batch.push(IndexChange::Remove(key));
                return;
            };
            let value = with_crc(&key, value);
            if let Some((_, crc)) = check_crc(&key, &value) {
                crcs.insert(log, crc);
            }
            batch.push(IndexChange::Put(key, value));
        };
        let entry = entry.map(|entry| {
            let mut value = BytesMut::new();
            entry.encode(&mut value);
            value
        });
        set(&mut self.entries, entry_key, entry);
        let extents = (!extents.is_empty()).then(|| {
            let mut value = BytesMut::new();
            let logs = BTreeMap::from([(log, extents)]);
            FileIndex { logs }.encode(&mut value);
            value
        });
        set(&mut self.extents, extents_key, extents);
    }
}

/// Adds the removal of every key that starts with `prefix`.
fn remove_prefix(
    store: &dyn IndexStore,
    prefix: &[u8],
    batch: &mut Vec<IndexChange>,
) -> Result<(), IndexError> {
    let keys = store.scan(prefix)?.into_iter().map(|(key, _)| key.to_vec());
    batch.extend(keys.map(IndexChange::Remove));
    Ok(())
}

fn digest_of(crcs: &BTreeMap<LogId, u32>) -> Digest {
    let mut digest = Digest::default();
    for crc in crcs.values() {
        digest.add(*crc);
    }
    digest
}

/// Loads a shard's checkpoint. Returns `None` if it is missing or fails validation.
pub(crate) fn load(
    store: &dyn IndexStore,
    shard: ShardId,
) -> Result<Option<ReplayHint>, IndexError> {
    let key = shard_key(b'k', shard);
    let found = store.scan(&key)?;
    let Some((file, commit_ref, digests)) = found
        .first()
        .and_then(|(_, value)| check_crc(&key, value))
        .and_then(|(body, _)| decode_checkpoint(shard, body))
    else {
        return Ok(None);
    };
    let mut catalogue = Catalogue::new();
    let mut entries = Digest::default();
    for (key, value) in store.scan(&shard_key(b'p', shard))? {
        let Some((mut body, crc)) = check_crc(&key, &value) else {
            return Ok(None);
        };
        let Some(entry) = CatalogueEntry::decode(&mut body) else {
            return Ok(None);
        };
        entries.add(crc);
        catalogue.insert(entry.log, from_stored_entry(entry));
    }
    let mut index = FileIndex::default();
    let mut extents = Digest::default();
    for (key, value) in store.scan(&file_key(b'i', file))? {
        let Some((body, crc)) = check_crc(&key, &value) else {
            return Ok(None);
        };
        let Some(log_index) = FileIndex::decode(body) else {
            return Ok(None);
        };
        extents.add(crc);
        index.logs.extend(log_index.logs);
    }
    Ok(((entries, extents) == digests).then_some(ReplayHint {
        file,
        commit_ref,
        catalogue,
        index,
    }))
}

/// Decodes the `k` value. The digests are those of the `p` and the `i` entries.
fn decode_checkpoint(
    shard: ShardId,
    mut body: &[u8],
) -> Option<(FileId, CommitRef, (Digest, Digest))> {
    let epoch = crate::ids::OwnerEpoch {
        assignment: body.try_get_u32().ok()?,
        instance: body.try_get_u64().ok()?,
    };
    let seq = body.try_get_u64().ok()?;
    let commit_ref = CommitRef::get(&mut body)?;
    let digests = (Digest::get(&mut body)?, Digest::get(&mut body)?);
    Some((FileId { shard, epoch, seq }, commit_ref, digests))
}

/// The change that stores the index of a closed file without a footer.
pub(crate) fn put_file_index(
    file: FileId,
    commit_ref: CommitRef,
    index: &FileIndex,
) -> IndexChange {
    let key = file_key(b's', file);
    let mut value = BytesMut::new();
    commit_ref.put(&mut value);
    index.encode(&mut value);
    let value = with_crc(&key, value);
    IndexChange::Put(key, value)
}

/// The change that removes the index of a deleted file.
pub(crate) fn remove_file_index(file: FileId) -> IndexChange {
    IndexChange::Remove(file_key(b's', file))
}

/// Loads the index of a closed file without a footer, if one is stored.
pub(crate) fn load_file(
    store: &dyn IndexStore,
    file: FileId,
) -> Result<Option<(CommitRef, FileIndex)>, IndexError> {
    let key = file_key(b's', file);
    let found = store.scan(&key)?;
    Ok(found.first().and_then(|(_, value)| {
        let (mut body, _) = check_crc(&key, value)?;
        let commit_ref = CommitRef::get(&mut body)?;
        Some((commit_ref, FileIndex::decode(body)?))
    }))
}

/// Loads the index of a file without a footer, if it matches the file and its data length `len`.
pub(crate) async fn stored_index(
    index: &Arc<dyn IndexStore>,
    file: &dyn VolumeFile,
    id: FileId,
    len: u64,
) -> Result<Option<(FileIndex, CommitRef)>, VolumeError> {
    let stored = load_file(&**index, id).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to load an index; scanning the journal file instead");
        None
    });
    match stored {
        Some((commit_ref, index)) if commit_ref.end == len && commit_ref.is_in(file).await? => {
            Ok(Some((index, commit_ref)))
        }
        _ => Ok(None),
    }
}
