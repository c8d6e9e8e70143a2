//! Chooses the base file, where replay of a shard's catalog starts. This is the newest file that
//! starts with an intact checkpoint, or a later file whose corrupt checkpoint the local index can
//! replace.

use super::file::FileId;
use super::files::path;
use super::index::Hint;
use super::read::Read;
use super::sources::Source;
use crate::store::StoreError;

/// The starting point of the replay.
#[derive(Debug)]
pub(crate) struct Base {
    /// The base file. `None` if there is no usable checkpoint; replay then starts at the first
    /// file.
    pub(crate) file: Option<FileId>,
    /// The local index's checkpoint for that file.
    hint: Option<Hint>,
    /// Whether the hint replaces the file's own checkpoint, which is corrupt.
    mends: bool,
}

impl Base {
    /// The hint from which to resume the replay of `source`. A file written with `flush.policy=os`
    /// may have lost data before the hinted position in a power cut, so it is read from the start
    /// unless the hint replaces its checkpoint.
    pub(crate) fn hint(&self, source: &Source) -> Option<&Hint> {
        let unsynced = source.header.is_some_and(|header| header.unsynced);
        let hint = self.hint.as_ref().filter(|hint| hint.file == source.id);
        hint.filter(|_| self.mends || !unsynced)
    }

    /// Records corruption of `source` that the hint reveals: an invalid checkpoint, or truncation
    /// before the end of a durable group commit, which would otherwise look like a torn tail.
    pub(crate) fn judge(&self, source: &Source, read: &mut Read) {
        if self.mends && self.file == Some(source.id) {
            read.found_damaged("invalid checkpoint");
        }
        if self
            .hint(source)
            .is_some_and(|hint| hint.anchor.end > read.data_end)
        {
            read.found_damaged("the file is truncated and acknowledged batches are lost");
        }
    }

    /// Whether the base file has a later owner epoch than `source`.
    pub(crate) fn outdates(&self, source: &Source) -> bool {
        self.file.is_some_and(|base| source.id.epoch < base.epoch)
    }

    /// Whether `source` is included in the replay of the catalog.
    pub(crate) fn replays(&self, source: &Source) -> bool {
        self.file.is_none_or(|base| source.id >= base)
    }
}

/// Chooses the base file. `hint` is the local index's checkpoint, which may be for any file.
pub(crate) async fn find(sources: &[Source], hint: Option<Hint>) -> Result<Base, StoreError> {
    let whole = newest_checkpoint(sources).await?;
    let hinted = hint
        .as_ref()
        .and_then(|hint| sources.iter().find(|source| source.id == hint.file));
    let (Some(hint), Some(source)) = (hint, hinted) else {
        return Ok(Base {
            file: whole,
            hint: None,
            mends: false,
        });
    };
    let later = whole.is_none_or(|whole| hint.file > whole);
    let mends = later && holds(source, &hint).await?;
    // The hint's log creation LSNs follow the original header; a reconstructed one has other LSNs.
    let fits = mends || Some(hint.file) == whole && !source.is_mended();
    Ok(Base {
        file: if mends { Some(hint.file) } else { whole },
        hint: fits.then_some(hint),
        mends,
    })
}

/// Whether `source`, which has no intact checkpoint, contains the group commit of `hint`.
async fn holds(source: &Source, hint: &Hint) -> Result<bool, StoreError> {
    if source.header.is_none() || source.is_rewritten() {
        return Ok(false);
    }
    match source.holds(hint.anchor).await {
        Err(_) if source.has_vanished().await => Ok(false),
        holds => holds,
    }
}

/// The newest file that starts with an intact checkpoint.
async fn newest_checkpoint(sources: &[Source]) -> Result<Option<FileId>, StoreError> {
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

/// Rejects the shard if the replay would include a rewritten file, which no longer records trims
/// and deletions. A file is rewritten only after a later file has a durable checkpoint, so that
/// checkpoint must be corrupt. The error names `witness`, the file in `newest.json`, if possible.
pub(crate) fn refuse_rewritten(
    sources: &[Source],
    base: &Base,
    witness: Option<FileId>,
) -> Result<(), StoreError> {
    let mut behind = sources
        .iter()
        .filter(|source| base.file.is_none_or(|base| source.id > base));
    let Some(rewritten) = behind.find(|source| source.is_rewritten()) else {
        return Ok(());
    };
    let mut begun = behind.filter(|source| source.header.is_some() && !source.is_rewritten());
    let first = begun.clone().next();
    let damaged = begun.find(|source| Some(source.id) == witness).or(first);
    let (id, why) = match damaged {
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
        why: format!("{why}; nothing was changed"),
    })
}
