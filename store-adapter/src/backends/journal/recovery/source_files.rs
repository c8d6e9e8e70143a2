//! Reads a journal's files during recovery, and determines which are valid and how long each is.
//!
//! Each successive owner of the journal writes its own files, under its *epoch*. A file's length is
//! the first known of: its size, if it was rewritten (it was complete when renamed); its *seal*,
//! which the next owner records; this process's record of a failed fsync; the header of the epoch's
//! next file. An epoch's unsealed last file is read up to its last complete group commit.

mod corrupt_header;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::corrupt_header::{read_without_header, rebuild_header};
use super::file_scan::FileScan;
use super::local_index::{CommitRef, IndexStore, ReplayHint, stored_index};
use super::scanner::{CHECKPOINT_COPIES, ScannedCommit, ScannedFrame, Scanner, Step};
use crate::backends::embedded::errors::volume_error;
use crate::backends::journal::catalogue::Replay;
use crate::backends::journal::files::{ClosedFile, path, read_footer};
use crate::backends::journal::format::extents::FileIndex;
use crate::backends::journal::format::file_header::{
    FILE_HEADER_LEN, FileHeader, FileHeaderError, FileId,
};
use crate::backends::journal::format::frame::Kind;
use crate::fault::{Flaw, has_flaw};
use crate::store::StoreError;
use crate::volume::{Volume, VolumeError, VolumeFile};

/// A journal file found during recovery.
#[derive(Debug)]
pub(crate) struct SourceFile {
    pub(crate) id: FileId,
    volume: Arc<dyn Volume>,
    /// The file's size before the first read. A fenced writer may still be appending past it.
    pub(crate) size: u64,
    /// The header, or `None` if it is missing or invalid.
    pub(crate) header: Option<FileHeader>,
    /// The length recorded in the seal, including the footer.
    pub(crate) seal: Option<u64>,
    /// Whether it has no seal although a later file of its epoch has one, so it was missing or
    /// incomplete at the takeover. A fenced owner's new files sort after all sealed ones.
    missed_seal: bool,
    /// The data length, if this process or the next file's header recorded it.
    pub(crate) data_len: Option<u64>,
    pub(crate) last_of_epoch: bool,
    /// The first log sequence number (LSN) of the next file, of any epoch, if its header is valid.
    next_lsn: Option<u64>,
    /// Whether the stored header is corrupt and `header` was reconstructed.
    rebuilt: bool,
}

/// Opens the sorted `ids`, reads their headers and collects their known lengths. Skips files that
/// are deleted meanwhile, because only obsolete and abandoned files are ever deleted.
pub(crate) async fn open_sources(
    volume: &Arc<dyn Volume>,
    ids: &[FileId],
    seals: &BTreeMap<String, u64>,
    committed_lens: &BTreeMap<FileId, u64>,
) -> Result<Vec<SourceFile>, StoreError> {
    let mut sources: Vec<SourceFile> = Vec::with_capacity(ids.len());
    let shard = ids.first().map(|id| id.shard);
    let sealed = seals
        .keys()
        .filter_map(|name| FileId::from_name(shard?, name));
    let sealed: BTreeSet<FileId> = sealed.collect();
    for id in ids {
        let file = match volume.open(&path(*id)).await {
            Ok(file) => file,
            Err(error) if error.is_not_found() => continue,
            Err(error) => return Err(volume_error(&error)),
        };
        let mut source = open_source(volume, *id, &*file).await?;
        source.seal = seals.get(&id.name()).copied();
        let next = sealed.range(id..).next();
        source.missed_seal = next.is_some_and(|next| next != id && next.epoch == id.epoch);
        source.data_len = committed_lens.get(id).copied();
        if let (Some(previous), Some(header)) = (sources.last_mut(), source.header) {
            previous.next_lsn = Some(header.first_lsn);
            if previous.id.epoch == id.epoch {
                previous.last_of_epoch = false;
                if previous.id.seq.checked_add(1) == Some(id.seq) {
                    previous.data_len.get_or_insert(header.previous_len);
                }
            }
        }
        sources.push(source);
    }
    // A compacted file may hold batches from any closed file.
    let newest_lsn = sources
        .iter()
        .rev()
        .find_map(|it| Some(it.header?.first_lsn));
    for source in sources.iter_mut().filter(|it| it.id.is_compacted()) {
        source.next_lsn = newest_lsn;
    }
    for at in 0..sources.len() {
        let (earlier, rest) = sources.split_at_mut(at);
        let Some(source) = rest.first_mut() else {
            continue;
        };
        match rebuild_header(earlier, source).await {
            Ok(None) => {}
            Ok(header) => {
                source.header = header;
                source.rebuilt = true;
            }
            Err(_) if source.has_vanished().await => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sources)
}

async fn open_source(
    volume: &Arc<dyn Volume>,
    id: FileId,
    file: &dyn VolumeFile,
) -> Result<SourceFile, StoreError> {
    let failed = |error: VolumeError| volume_error(&error);
    let size = file.size().await.map_err(failed)?;
    let bytes = file.read_at(0, FILE_HEADER_LEN).await.map_err(failed)?;
    let header = match FileHeader::decode(id, &bytes) {
        Ok(header) => Some(header),
        Err(FileHeaderError::Invalid) => None,
        Err(FileHeaderError::Newer(version)) => return Err(newer_format(id, version)),
    };
    Ok(SourceFile {
        id,
        volume: Arc::clone(volume),
        size,
        header,
        seal: None,
        missed_seal: false,
        data_len: None,
        last_of_epoch: true,
        next_lsn: None,
        rebuilt: false,
    })
}

/// The error for a file in a newer format than this version supports.
pub(crate) fn newer_format(id: FileId, version: u32) -> StoreError {
    let ours = crate::backends::journal::format::file_header::FORMAT_VERSION;
    StoreError::Offline(format!(
        "{}: unsupported journal format {version} (newest supported: {ours}); nothing was changed",
        path(id)
    ))
}

impl SourceFile {
    /// Whether the file was created but never held durable data.
    pub(crate) fn is_unused(&self) -> bool {
        let headerless =
            self.header.is_none() && self.seal.unwrap_or(0) == 0 && !self.id.is_compacted();
        headerless && (self.last_of_epoch || self.data_len == Some(0) || self.size == 0)
    }

    /// Whether the file remains part of the journal after a later owner has taken over.
    pub(crate) fn is_inherited(&self) -> bool {
        // A fenced owner cannot create a compacted file, so that needs no seal.
        self.seal.is_some()
            || self.missed_seal
            || (self.id.is_compacted() && !has_flaw(Flaw::CompactedFileDropped))
    }

    /// Whether the file is gone. A previous owner may still delete obsolete and abandoned files.
    pub(crate) async fn has_vanished(&self) -> bool {
        let opened = self.volume.open(&path(self.id)).await;
        opened.is_err_and(|error| error.is_not_found())
    }

    /// Fails, changing nothing, if the header is corrupt although the file was used: the affected
    /// logs are unknown. The header and initial checkpoints are durable before any other write, so
    /// a later group commit proves that a header existed.
    pub(crate) async fn reject_corrupt_header(&self) -> Result<(), StoreError> {
        if self.header.is_some() || self.size <= FILE_HEADER_LEN as u64 {
            return Ok(());
        }
        let file = self.open().await?;
        let mut scanner = self.scanner(&*file);
        for _ in 0..=CHECKPOINT_COPIES {
            let step = scanner.next().await;
            match step.map_err(|error| volume_error(&error))? {
                Step::Commit(commit) if commit.holds_checkpoints_only() => {}
                Step::Commit(_) => break,
                Step::End(_) => return Ok(()),
            }
        }
        Err(StoreError::Corrupt {
            path: path(self.id).to_string(),
            why: "the journal file has batches but its header is corrupt; nothing was changed"
                .to_owned(),
        })
    }

    /// The position at which to stop reading, and whether the data is known to end exactly there.
    fn limit(&self) -> (u64, bool) {
        let exact = self.exact_len();
        (exact.unwrap_or(self.size), exact.is_some())
    }

    /// Opens the file. Handles are not kept, because there may be more files than descriptors.
    async fn open(&self) -> Result<Arc<dyn VolumeFile>, StoreError> {
        let file = self.volume.open(&path(self.id)).await;
        file.map_err(|error| volume_error(&error))
    }

    /// A scanner that starts at the first frame. `file` must be this source's file.
    fn scanner<'a>(&self, file: &'a dyn VolumeFile) -> Scanner<'a> {
        let (limit, exact) = self.limit();
        let unsynced = self.header.is_some_and(|header| header.unsynced);
        Scanner::new(file, self.id.seed(), limit, exact).unsynced(unsynced)
    }

    /// The length, if it is known without a scan. The seal takes precedence, because the next
    /// file's header may have been written by an owner that was already fenced.
    fn exact_len(&self) -> Option<u64> {
        if self.is_rewritten() {
            return Some(self.size);
        }
        self.seal.or(self.data_len)
    }

    /// Whether the file was rewritten to drop obsolete data.
    pub(crate) fn is_rewritten(&self) -> bool {
        self.header
            .is_some_and(|header| header.original_len.is_some())
    }

    /// Whether the stored header is corrupt and [`SourceFile::header`] was reconstructed.
    pub(crate) fn is_rebuilt(&self) -> bool {
        self.rebuilt
    }

    /// Whether the file contains the given group commit.
    pub(crate) async fn contains(&self, commit: CommitRef) -> Result<bool, StoreError> {
        self.contains_in(&*self.open().await?, commit).await
    }

    async fn contains_in(
        &self,
        file: &dyn VolumeFile,
        commit: CommitRef,
    ) -> Result<bool, StoreError> {
        if commit.end > self.exact_len().unwrap_or(self.size) {
            return Ok(false);
        }
        commit.is_in(file).await.map_err(|e| volume_error(&e))
    }

    /// Whether the file's end is known without the next file's header.
    async fn end_is_known(&self) -> Result<bool, StoreError> {
        if self.exact_len().is_some() {
            return Ok(true);
        }
        let file = self.open().await?;
        Ok(self.header.is_some() && self.footer(&*file).await?.is_some())
    }

    /// The best known end of the file, including the footer.
    fn file_end(&self) -> u64 {
        self.seal
            .filter(|_| !self.is_rewritten())
            .unwrap_or(self.size)
    }

    /// `data_len`, unless a seal or a rewrite overrides it.
    fn data_len_only(&self) -> Option<u64> {
        self.data_len
            .filter(|_| self.seal.is_none() && !self.is_rewritten())
    }

    /// Whether the file starts with a complete checkpoint, so its owner had finished recovery.
    pub(crate) async fn has_checkpoint(&self) -> Result<bool, StoreError> {
        if self.header.is_none() {
            return Ok(false);
        }
        let file = self.open().await?;
        Ok(self.checkpoint(&*file).await?.is_some())
    }

    /// The first intact checkpoint (a copy of all logs' metadata) at the start of `file`.
    async fn checkpoint(&self, file: &dyn VolumeFile) -> Result<Option<ScannedCommit>, StoreError> {
        let mut scanner = self.scanner(file);
        for _ in 0..CHECKPOINT_COPIES {
            let step = scanner.next().await;
            match step.map_err(|error| volume_error(&error))? {
                Step::Commit(commit) if commit.is_checkpoint() => return Ok(Some(commit)),
                Step::Commit(_) => {}
                Step::End(_) => break,
            }
        }
        Ok(None)
    }

    /// Whether `file` starts with batches instead of a checkpoint, as only a rewritten file does.
    async fn begins_with_batches(&self, file: &dyn VolumeFile) -> Result<bool, StoreError> {
        let mut scanner = Scanner::new(file, self.id.seed(), self.size, false);
        let step = scanner.next().await;
        let Step::Commit(commit) = step.map_err(|error| volume_error(&error))? else {
            return Ok(false);
        };
        let first = commit.frames.first();
        let begins = |first: &ScannedFrame| {
            first.frame.kind == Kind::Append && first.position == FILE_HEADER_LEN as u64
        };
        Ok(commit.corrupt_at.is_none() && first.is_some_and(begins))
    }

    /// The footer's contents and position, if it is valid and consistent with the known length.
    async fn footer(
        &self,
        file: &dyn VolumeFile,
    ) -> Result<Option<(ClosedFile, FileIndex, u64)>, StoreError> {
        let end = self.file_end();
        let data_len = self.data_len_only();
        let footer = read_footer(file, self.id, end)
            .await
            .map_err(|error| volume_error(&error))?;
        Ok(footer
            .filter(|footer| data_len.is_none_or(|len| len == footer.position))
            .map(|footer| {
                let closed = ClosedFile {
                    len: end,
                    has_footer: true,
                };
                (closed, footer.index, footer.position)
            }))
    }
}

/// Reads one file's index: from its footer, the `local` cache, or a scan. With `replay`, always
/// scans, to rebuild the logs' metadata, resuming from the cached progress in `hint` if possible.
pub(crate) async fn read_source(
    source: &SourceFile,
    replay: Option<&mut Replay>,
    hint: Option<&ReplayHint>,
    local: &Arc<dyn IndexStore>,
) -> Result<FileScan, StoreError> {
    let mut scan = FileScan {
        id: source.id,
        closed: ClosedFile {
            len: source.file_end(),
            has_footer: false,
        },
        data_end: source.size,
        end_lsn: source.size,
        first_lsn: source.header.map_or(0, |header| header.first_lsn),
        unsynced: None,
        index: FileIndex::default(),
        torn_bytes: 0,
        last_commit: None,
        corrupt: false,
    };
    if source.header.is_none() {
        scan.mark_corrupt("invalid header");
        if replay.is_none() {
            read_without_header(source, &mut scan).await?;
        }
        return Ok(scan);
    }
    if source.rebuilt {
        scan.mark_corrupt("invalid header");
    }
    let file = source.open().await?;
    let footer = source.footer(&*file).await?;
    let closed = footer
        .as_ref()
        .map(|(closed, _, position)| (*closed, *position));
    let unsealed = source.seal.is_none() && !source.is_rewritten();
    let stored = match (source.exact_len(), &footer, &replay) {
        (Some(len), None, None) => stored_index(local, &*file, source.id, len)
            .await
            .map_err(|error| volume_error(&error))?,
        _ => None,
    };
    if let (Some((_, index, position)), None) = (footer, &replay) {
        scan.data_end = position;
        scan.index = index;
    } else if let Some((index, commit)) = stored {
        scan.data_end = commit.end;
        scan.closed.len = commit.end;
        scan.index = index;
    } else {
        scan_source(source, &*file, &mut scan, replay, hint).await?;
    }
    if let Some((closed, position)) = closed
        && position == scan.data_end
    {
        // The data was synced before the footer was written; the footer may not have been.
        scan.closed = closed;
        scan.last_commit = None;
        scan.unsynced = unsealed.then_some((position, closed.len));
    }
    if let Some(header) = source.header {
        scan.end_lsn = header.end_lsn(scan.data_end);
    }
    Ok(scan)
}

async fn scan_source(
    source: &SourceFile,
    file: &dyn VolumeFile,
    scan: &mut FileScan,
    mut replay: Option<&mut Replay>,
    hint: Option<&ReplayHint>,
) -> Result<(), StoreError> {
    let path = path(source.id).to_string();
    let mut scanner = source.scanner(file);
    if let (Some(hint), Some(replay)) = (hint, &mut replay)
        && source.contains_in(file, hint.commit_ref).await?
    {
        scanner = scanner.resume_after(hint.commit_ref);
        replay.catalogue = hint.catalogue.clone();
        scan.index = hint.index.clone();
    }
    loop {
        match scanner.next().await.map_err(|error| volume_error(&error))? {
            Step::Commit(commit) => {
                if let Some(at) = commit.corrupt_at {
                    tracing::error!(path, at, "journal file is corrupt");
                    scan.corrupt = true;
                }
                scan.index.add_commit(&commit);
                if let Some(replay) = &mut replay {
                    replay.apply_commit(&commit, &path, scan.first_lsn);
                }
            }
            Step::End(end) => {
                end.log(&path);
                scan.data_end = end.data_end;
                scan.closed.len = end.data_end;
                scan.torn_bytes = end.torn_bytes;
                scan.last_commit = end.commit_ref.filter(|_| !scan.corrupt);
                let durable = source.exact_len().is_some();
                scan.unsynced = (!durable).then_some((end.last_commit, end.data_end));
                return Ok(());
            }
        }
    }
}
