//! Chooses the base file: the journal file where recovery starts to replay.
//!
//! The writer starts each file with a checkpoint of all partition logs' metadata, so this is
//! normally the newest file with an intact one. The broker's local index may hold a later copy (the
//! *hint*), which shortens the replay and can replace a corrupt checkpoint.

use super::file_scan::FileScan;
use super::local_index::ReplayHint;
use super::source_files::SourceFile;
use crate::backends::journal::files::path;
use crate::backends::journal::format::file_header::FileId;
use crate::store::StoreError;

/// The starting point of the replay.
#[derive(Debug)]
pub(crate) struct BaseFile {
    /// The base file. `None` if there is no usable checkpoint; replay then starts at the first
    /// file.
    pub(crate) file: Option<FileId>,
    /// The local index's checkpoint for that file.
    hint: Option<ReplayHint>,
    /// Whether the hint replaces the file's own checkpoint, which is corrupt.
    replaces_checkpoint: bool,
}

impl BaseFile {
    /// The hint from which to resume the replay of `source`. A file written with `flush.policy=os`
    /// may have lost data before the hinted position in a power cut, so it is read from the start
    /// unless the hint replaces its checkpoint.
    pub(crate) fn hint(&self, source: &SourceFile) -> Option<&ReplayHint> {
        let unsynced = source.header.is_some_and(|header| header.unsynced);
        let hint = self.hint.as_ref().filter(|hint| hint.file == source.id);
        hint.filter(|_| self.replaces_checkpoint || !unsynced)
    }

    /// Records corruption of `source` that the hint reveals: an invalid checkpoint, or truncation
    /// before the end of a durable group commit, which would otherwise look like a torn tail.
    pub(crate) fn detect_corruption(&self, source: &SourceFile, scan: &mut FileScan) {
        if self.replaces_checkpoint && self.file == Some(source.id) {
            scan.mark_corrupt("invalid checkpoint");
        }
        if self
            .hint(source)
            .is_some_and(|hint| hint.commit_ref.end > scan.data_end)
        {
            scan.mark_corrupt("the file is truncated and acknowledged batches are lost");
        }
    }

    /// Whether the base file was written by a later owner of the journal than `source` was.
    pub(crate) fn supersedes(&self, source: &SourceFile) -> bool {
        self.file.is_some_and(|base| source.id.epoch < base.epoch)
    }

    /// Whether `source` is included in the replay.
    pub(crate) fn replays(&self, source: &SourceFile) -> bool {
        self.file.is_none_or(|base| source.id >= base)
    }
}

/// Chooses the base file. `hint` is the local index's checkpoint, which may be for any file.
pub(crate) async fn find(
    sources: &[SourceFile],
    hint: Option<ReplayHint>,
) -> Result<BaseFile, StoreError> {
    let intact_file = newest_checkpoint(sources).await?;
    let hint_file = hint
        .as_ref()
        .and_then(|hint| sources.iter().find(|source| source.id == hint.file));
    let (Some(hint), Some(source)) = (hint, hint_file) else {
        return Ok(BaseFile {
            file: intact_file,
            hint: None,
            replaces_checkpoint: false,
        });
    };
    let hint_is_newer = intact_file.is_none_or(|intact_file| hint.file > intact_file);
    let replaces_checkpoint = hint_is_newer && contains_hint(source, &hint).await?;
    // The hint's log sequence numbers follow the file's original header, so they do not match a
    // header that was reconstructed after corruption.
    let usable = replaces_checkpoint || Some(hint.file) == intact_file && !source.is_rebuilt();
    Ok(BaseFile {
        file: if replaces_checkpoint {
            Some(hint.file)
        } else {
            intact_file
        },
        hint: usable.then_some(hint),
        replaces_checkpoint,
    })
}

/// Whether `source`, which has no intact checkpoint, contains the group commit of `hint`.
async fn contains_hint(source: &SourceFile, hint: &ReplayHint) -> Result<bool, StoreError> {
    if source.header.is_none() || source.is_rewritten() {
        return Ok(false);
    }
    match source.contains(hint.commit_ref).await {
        Err(_) if source.has_vanished().await => Ok(false),
        result => result,
    }
}

/// The newest file that starts with an intact checkpoint.
async fn newest_checkpoint(sources: &[SourceFile]) -> Result<Option<FileId>, StoreError> {
    for source in sources.iter().rev() {
        match source.has_checkpoint().await {
            Ok(true) => return Ok(Some(source.id)),
            Ok(false) => {}
            Err(_) if source.has_vanished().await => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Fails if the replay would include a file that was rewritten to reclaim space, and so no longer
/// records log start offsets and deletions. A file is rewritten only after a later file has a
/// durable checkpoint, so that checkpoint must be corrupt. The error names `newest`, the file in
/// `newest.json`, if possible.
pub(crate) fn reject_rewritten(
    sources: &[SourceFile],
    base: &BaseFile,
    newest: Option<FileId>,
) -> Result<(), StoreError> {
    let mut after_base = sources
        .iter()
        .filter(|source| base.file.is_none_or(|base| source.id > base));
    let Some(rewritten) = after_base.find(|source| source.is_rewritten()) else {
        return Ok(());
    };
    let mut appended =
        after_base.filter(|source| source.header.is_some() && !source.is_rewritten());
    let first = appended.clone().next();
    let corrupt = appended.find(|source| Some(source.id) == newest).or(first);
    let (id, reason) = match corrupt {
        Some(source) => (
            source.id,
            "the checkpoint at the start of this journal file is corrupt, and the earlier files \
             cannot be replayed because they were rewritten",
        ),
        None => (
            rewritten.id,
            "this journal file was rewritten, and no later file starts with an intact checkpoint",
        ),
    };
    Err(StoreError::Corrupt {
        path: path(id).to_string(),
        why: format!("{reason}; nothing was changed"),
    })
}
