//! Recovers a shard: one journal, shared by many partition logs. Claims ownership with an epoch
//! that fences earlier owners, replays the journal, syncs the files and seals them. A file's seal
//! is its final length, recorded in `seals.json`.
//!
//! Order matters:
//!
//! - The shard is claimed before the journal is replayed, so any later write by the previous owner
//!   fails that owner's ownership check and is never acknowledged.
//! - The new active file is created before the directory is listed, so that the listing is fresh.
//! - Recovered data is synced before it is sealed, and sealed before any offset is exposed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::base_file;
use super::file_scan::FileScan;
use super::index_logs::index_logs;
use super::local_index::{self, CommitRef, ReplayHint};
use super::source_files::{newer_format, open_sources, read_source};
use crate::backends::embedded::dirs::{journal_dir, shard_dir};
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::journal::catalogue::{Catalogue, Replay};
use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::compacted::Compacted;
use crate::backends::journal::format::extents::LogIndex;
use crate::backends::journal::format::file_header::{
    FILE_HEADER_LEN, FileHeader, FileHeaderError, FileId,
};
use crate::backends::journal::format::json;
use crate::backends::journal::format::{newest_file, seals};
use crate::backends::journal::write::group_commit::encode_checkpoint;
use crate::fault::{Fault, planted};
use crate::ids::{BrokerId, LogId, OwnerEpoch, ShardId};
use crate::store::{ShardInfo, StoreError};
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedFiles};
use crate::volume::{Volume, VolumeError, VolumeFile};

/// Maximum size of `seals.json` in bytes, on read and on write. Enough for over a million files.
pub(crate) const SEALS_MAX: u64 = 64 << 20;
/// Number of file names to try when creating the new active file.
const CREATE_TRIES: u64 = 1000;

/// Parameters for opening a shard.
#[derive(Debug)]
pub(crate) struct OpenRequest<'a> {
    /// The store's journal files.
    pub(crate) files: &'a Arc<JournalFiles>,
    /// Claims the shard, which fences earlier owners.
    pub(crate) owned_files: &'a OwnedFiles,
    /// The broker that opens the shard.
    pub(crate) broker: BrokerId,
    /// The shard to open.
    pub(crate) shard: ShardId,
    /// The owner epoch to claim it with.
    pub(crate) owner: OwnerEpoch,
    /// Committed data length of each file in which this process had a failed group commit.
    pub(crate) committed_lens: &'a BTreeMap<FileId, u64>,
    /// The flush policy, which is recorded in the new active file's header.
    pub(crate) flush: FlushPolicy,
}

/// The active journal file, to which the writer appends.
#[derive(Debug)]
pub(crate) struct ActiveFile {
    /// The file's ID.
    pub(crate) id: FileId,
    /// Open for writing.
    pub(crate) file: Arc<dyn VolumeFile>,
    /// End position of the checkpoints at the start of the file.
    pub(crate) data_start: u64,
    /// Position of the next group commit.
    pub(crate) position: u64,
    /// Log sequence number (LSN) of position 0.
    pub(crate) first_lsn: u64,
    /// Preallocated bytes.
    pub(crate) allocated: u64,
    /// The commit frame of the last group commit.
    pub(crate) commit_ref: CommitRef,
}

impl ActiveFile {
    /// Bytes written after the initial checkpoints.
    pub(crate) fn written(&self) -> u64 {
        self.position.saturating_sub(self.data_start)
    }
}

/// The state of a recovered shard.
#[derive(Debug)]
pub(crate) struct RecoveredShard {
    /// This broker's claim on the shard.
    pub(crate) claim: Arc<Claim>,
    /// The shard's logs and their offsets.
    pub(crate) catalogue: Catalogue,
    /// The location of each log's batches.
    pub(crate) indexes: BTreeMap<LogId, LogIndex>,
    /// The new active file.
    pub(crate) active: ActiveFile,
    /// Number of logs that reference each closed file.
    pub(crate) refs: BTreeMap<FileId, usize>,
    /// Unreferenced files, to be deleted.
    pub(crate) unused_files: Vec<FileId>,
    /// Earlier files of this epoch without a footer. They may lack a seal while a log is corrupt,
    /// so the next file, whose header records their length, must be kept.
    pub(crate) footerless: BTreeSet<FileId>,
    /// The corruption and torn writes that recovery found.
    pub(crate) info: ShardInfo,
}

/// Claims and opens a shard.
pub(crate) async fn open(request: &OpenRequest<'_>) -> Result<RecoveredShard, StoreError> {
    let volume = request.files.volume();
    reject_newer(volume, request.shard).await?;
    #[cfg(feature = "sled")]
    crate::backends::kv::reject_kv_layout(volume, request.shard).await?;
    let owner = CurrentOwner {
        epoch: request.owner,
        broker: request.broker,
        instance: request.owner.instance,
    };
    let area = Area::Shard(request.shard);
    let claim = request.owned_files.take_over(area, owner).await;
    let claim = Arc::new(claim.map_err(|error| owned_error(&error))?);
    let dir = journal_dir(request.shard);
    let created = volume.create_dir_all(&dir).await;
    created.map_err(|error| volume_error(&error))?;
    let (id, file) = create_active(volume, request.shard, request.owner).await?;
    let outcome = loop {
        if let Some(outcome) = recover(request, &claim, id, &file).await.transpose() {
            break outcome;
        }
        request.files.remove_shard(request.shard);
    };
    match outcome {
        Ok(recovered) => {
            // Keep the file even if this step fails: `newest.json` may already name it.
            let recorded = newest_file::record(&recovered.claim, id).await;
            recorded.map_err(|error| owned_error(&error))?;
            Ok(recovered)
        }
        Err(error) => {
            request.files.remove_shard(request.shard);
            if let Err(error) = volume.remove(&path(id)).await {
                tracing::debug!(%error, "failed to remove an unused journal file");
            }
            Err(error)
        }
    }
}

/// Rejects a shard whose newest file has a newer format version. Runs before the claim.
async fn reject_newer(volume: &Arc<dyn Volume>, shard: ShardId) -> Result<(), StoreError> {
    let Some(id) = list(volume, shard).await?.pop() else {
        return Ok(());
    };
    let read = async {
        let file = volume.open(&path(id)).await?;
        file.read_at(0, FILE_HEADER_LEN).await
    };
    let bytes = match read.await {
        Ok(bytes) => bytes,
        Err(error) if error.is_not_found() => return Ok(()),
        Err(error) => return Err(volume_error(&error)),
    };
    match FileHeader::decode(id, &bytes) {
        Err(FileHeaderError::Newer(version)) => Err(newer_format(id, version)),
        _ => Ok(()),
    }
}

/// The journal files of a shard, in order.
pub(crate) async fn list(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
) -> Result<Vec<FileId>, StoreError> {
    let names = match volume.list(&journal_dir(shard)).await {
        Ok(names) => names,
        Err(error) if error.is_not_found() => Vec::new(),
        Err(error) => return Err(volume_error(&error)),
    };
    let ids = names.iter().filter(|entry| !entry.is_dir);
    let mut ids: Vec<FileId> = ids
        .filter_map(|entry| FileId::from_name(shard, &entry.name))
        .collect();
    ids.sort_unstable();
    Ok(ids)
}

async fn create_active(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
    epoch: OwnerEpoch,
) -> Result<(FileId, Arc<dyn VolumeFile>), StoreError> {
    let ids = list(volume, shard).await?;
    let newest = ids.iter().rev().find(|id| id.epoch == epoch);
    let first = newest.map_or(0, |id| id.seq.saturating_add(1));
    for seq in first..first.saturating_add(CREATE_TRIES) {
        let id = FileId { shard, epoch, seq };
        match volume.create_new(&path(id)).await {
            Ok(file) => return Ok((id, file)),
            Err(VolumeError::AlreadyExists { .. }) => {}
            Err(error) => return Err(volume_error(&error)),
        }
    }
    Err(StoreError::Unavailable(
        "failed to create a journal file: every name tried already exists".to_owned(),
    ))
}

/// Returns `None` if it must start again, because the file where replay starts has been deleted. A
/// previous owner deletes a new file that it fails to finish or to record in `newest.json`.
async fn recover(
    request: &OpenRequest<'_>,
    claim: &Arc<Claim>,
    new_id: FileId,
    file: &Arc<dyn VolumeFile>,
) -> Result<Option<RecoveredShard>, StoreError> {
    let (volume, local_index) = (request.files.volume(), request.files.local_index());
    let ids = list(volume, request.shard).await?;
    if ids.iter().any(|id| id.epoch > new_id.epoch) {
        return Err(StoreError::Fenced);
    }
    let ids: Vec<FileId> = ids.into_iter().filter(|id| *id != new_id).collect();
    let seals = read_seals(claim, request.shard).await?;
    let sources = open_sources(volume, &ids, &seals, request.committed_lens).await?;
    // Replay starts at the newest file with a usable checkpoint of the catalogue.
    let base = base_file::find(&sources, load_hint(request)).await?;
    // Fail if the file that `newest.json` names as the journal's last is lost.
    let newest = newest_file::reject_missing(claim, request.shard, &sources, base.file).await?;
    // A file rewritten to reclaim space lacks trims and deletions, so it cannot be replayed.
    base_file::reject_rewritten(&sources, &base, newest)?;
    let mut replay = Replay::new();
    let mut scans = Vec::new();
    let mut indexes = BTreeMap::new();
    let mut unused_files = Vec::new();
    for source in &sources {
        // An earlier owner's file counts only if a later owner kept it (`is_inherited`).
        let older_owner = base.supersedes(source);
        if source.is_unused() || (older_owner && !source.is_inherited()) {
            if !older_owner && !source.has_vanished().await {
                source.reject_corrupt_header().await?;
            }
            // Created by an owner that never used it, or that was fenced before it did.
            unused_files.push(source.id);
            continue;
        }
        let replay = base.replays(source).then_some(&mut replay);
        match read_source(source, replay, base.hint(source), local_index).await {
            Ok(mut scan) => {
                base.detect_corruption(source, &mut scan);
                scan.save_index(&**local_index);
                scan.register(request.files, &mut indexes);
                scans.push(scan);
            }
            Err(_) if source.has_vanished().await => {
                if base.file == Some(source.id) {
                    return Ok(None);
                }
            }
            Err(error) => return Err(error),
        }
    }
    make_durable(volume, request.shard, &scans).await?;
    let mut catalogue = replay.finish();
    let (files, shard) = (request.files, request.shard);
    let moved = Compacted::read(claim, shard).await?;
    let refs = index_logs(files, shard, &moved, &mut catalogue, &scans, &mut indexes);
    let new_seals = seals::compute(&seals, new_id, (&sources, &scans), &catalogue);
    if new_seals != seals {
        write_seals(claim, request.shard, &new_seals).await?;
    }
    let active = init_active(request, new_id, file, &catalogue, &scans).await?;
    claim.check().await.map_err(|error| owned_error(&error))?;
    let info = report(request, &catalogue, &scans);
    let lacks_footer = |scan: &&FileScan| scan.id.epoch == new_id.epoch && !scan.closed.has_footer;
    let footerless = scans.iter().filter(lacks_footer);
    let footerless = footerless.map(|scan| scan.id).collect();
    for scan in scans {
        if !scan.corrupt && !refs.contains_key(&scan.id) {
            request.files.unregister(scan.id);
            unused_files.push(scan.id);
        }
    }
    request.files.add_handle(new_id, Arc::clone(file));
    Ok(Some(RecoveredShard {
        claim: Arc::clone(claim),
        catalogue,
        indexes,
        active,
        refs,
        unused_files,
        footerless,
        info,
    }))
}

/// Marks the corrupt files, and summarizes the corrupt logs and dropped tail bytes.
fn report(request: &OpenRequest<'_>, catalogue: &Catalogue, scans: &[FileScan]) -> ShardInfo {
    for scan in scans.iter().filter(|scan| scan.corrupt) {
        request.files.mark_corrupt(scan.id);
    }
    let corrupt = catalogue.iter();
    let corrupt = corrupt.filter_map(|(log, entry)| Some((*log, entry.corruption.clone()?)));
    ShardInfo {
        shard: request.shard,
        damaged: corrupt.collect(),
        dropped_tail_bytes: scans.iter().map(|scan| scan.torn_bytes).sum(),
    }
}

/// Path of `seals.json`, which records the final lengths of files from earlier epochs.
pub(crate) fn seals_path(shard: ShardId) -> crate::volume::VolumePath {
    shard_dir(shard).join("seals.json")
}

async fn read_seals(claim: &Claim, shard: ShardId) -> Result<BTreeMap<String, u64>, StoreError> {
    let target = seals_path(shard);
    let bytes = claim.read(&target, SEALS_MAX).await;
    let Some(bytes) = bytes.map_err(|error| owned_error(&error))? else {
        return Ok(BTreeMap::new());
    };
    decode_seals(shard, &bytes)
}

/// Verifies and parses `seals.json` into file lengths by file name.
pub(crate) fn decode_seals(
    shard: ShardId,
    bytes: &[u8],
) -> Result<BTreeMap<String, u64>, StoreError> {
    json::decode(&seals_path(shard), bytes)
}

async fn write_seals(
    claim: &Claim,
    shard: ShardId,
    seals: &BTreeMap<String, u64>,
) -> Result<(), StoreError> {
    let json = json::encode(&seals_path(shard), seals)?;
    if json.len() as u64 > SEALS_MAX {
        let files = seals.len();
        return Err(StoreError::Offline(format!(
            "{}: too many journal files to list ({files}); nothing was changed",
            seals_path(shard)
        )));
    }
    let replaced = claim.replace(&seals_path(shard), json).await;
    replaced.map_err(|error| owned_error(&error))
}

/// Loads the local index's checkpoint, if there is a usable one.
fn load_hint(request: &OpenRequest<'_>) -> Option<ReplayHint> {
    let hint = local_index::load(&**request.files.local_index(), request.shard);
    hint.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to load the index; replaying the journal instead");
        None
    })
}

/// Syncs the recovered data of unsealed files, and their directory (`INV-S2`).
///
/// The last group commit is first rewritten with the same bytes: if its fdatasync failed, its pages
/// are marked clean and another fdatasync alone would not write them. Earlier group commits were
/// synced, because the writer abandons a file after a failed sync.
async fn make_durable(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
    scans: &[FileScan],
) -> Result<(), StoreError> {
    let work = async {
        for scan in scans {
            let Some((start, end)) = scan.unsynced else {
                continue;
            };
            // `planted` enables a deliberate bug, only in tests of the simulation's checks.
            if planted(Fault::TailNotSynced) {
                continue;
            }
            let file = match volume.open_write(&path(scan.id)).await {
                Err(error) if error.is_not_found() => continue,
                file => file?,
            };
            let len = usize::try_from(end.saturating_sub(start)).unwrap_or(0);
            let bytes = file.read_at(start, len).await?;
            file.write_at(start, &[bytes]).await?;
            file.sync_data().await?;
        }
        if planted(Fault::TailNotSynced) || planted(Fault::DirectoryNotSynced) {
            return Ok(());
        }
        volume.sync_dir(&journal_dir(shard)).await
    };
    work.await.map_err(|error| volume_error(&error))
}

/// Initializes the new active file, continuing the LSNs of the recovered files.
async fn init_active(
    request: &OpenRequest<'_>,
    new_id: FileId,
    file: &Arc<dyn VolumeFile>,
    catalogue: &Catalogue,
    scans: &[FileScan],
) -> Result<ActiveFile, StoreError> {
    let end_lsns = scans.iter().map(|scan| scan.end_lsn);
    let previous = scans
        .iter()
        .rev()
        .find(|scan| scan.id.epoch == new_id.epoch);
    let header = FileHeader {
        id: new_id,
        first_lsn: end_lsns.max().unwrap_or(0),
        previous_len: previous.map_or(0, |scan| scan.data_end),
        original_len: None,
        unsynced: request.flush == FlushPolicy::Os,
    };
    let result = init_file(request.files.volume(), file, header, catalogue).await;
    result.map_err(|error| volume_error(&error))
}

/// Writes the header and checkpoints of a new file, and syncs the file and its directory.
///
/// The checkpoint is written twice so that one flipped bit cannot destroy the catalogue, which
/// earlier files no longer hold once they are rewritten. The first copy is synced before the second
/// is written, so an invalid copy followed by a valid one is corruption, not a torn write.
pub(crate) async fn init_file(
    volume: &Arc<dyn Volume>,
    file: &Arc<dyn VolumeFile>,
    header: FileHeader,
    catalogue: &Catalogue,
) -> Result<ActiveFile, VolumeError> {
    let start = FILE_HEADER_LEN as u64;
    let first = encode_checkpoint(catalogue, header.id.seed(), start);
    let second_at = start + first.len;
    let mut buffers = vec![header.encode()];
    buffers.extend(first.buffers);
    file.write_at(0, &buffers).await?;
    file.sync_data().await?;
    let second = encode_checkpoint(catalogue, header.id.seed(), second_at);
    file.write_at(second_at, &second.buffers).await?;
    file.sync_data().await?;
    if !planted(Fault::DirectoryNotSynced) {
        volume.sync_dir(&journal_dir(header.id.shard)).await?;
    }
    Ok(ActiveFile {
        id: header.id,
        file: Arc::clone(file),
        data_start: second_at + second.len,
        position: second_at + second.len,
        first_lsn: header.first_lsn,
        allocated: 0,
        commit_ref: second.commit_ref,
    })
}
