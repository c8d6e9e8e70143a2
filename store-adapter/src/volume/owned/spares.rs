//! A faster atomic replace for a shared file that changes often. The temp file is exchanged with
//! its target, and the replaced file is kept as a *spare*: the temp file of the next write.
//!
//! Overwriting a file costs half as much as creating one and freeing another. A spare needs no new
//! ownership check: its name has existed since before the check of its first write, so a new owner
//! unlinks it, and the exchange then fails (`INV-V1`).
//!
//! A spare is overwritten only after the directory sync that made its replacement durable, and only
//! if no reader can still see it. After any failure it is unlinked, so a retry never reuses its
//! name.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::claim::TempFile;
use super::{Claim, OwnedError};
use crate::volume::{VolumeError, VolumeFile, VolumePath};

/// Maximum number of spares per [`Claim`], a broker's handle to a set of files that it owns.
const SPARES_MAX: usize = 16;
/// A smaller file is overwritten whole, which costs no more than comparing it.
const COMPARED_MIN: usize = 32 << 10;
/// Bytes per read of a spare, few enough to stay in the processor's cache.
const READ_BYTES: usize = 128 << 10;
const BLOCK_BYTES: usize = 4 << 10;

impl Claim {
    /// Like [`Claim::replace`], but faster where the file system can reuse files. It may leave the
    /// previous content in a temp file until the next takeover.
    ///
    /// # Errors
    /// As for [`Claim::replace`].
    pub async fn replace_reusing(
        &self,
        target: &VolumePath,
        bytes: Bytes,
    ) -> Result<(), OwnedError> {
        if self.volume().database().is_some() {
            return self.replace(target, bytes).await;
        }
        // First unlink any temp file that an earlier, failed write left.
        self.remove_leftover().await?;
        let spare = self.open_spare(target, bytes.len() as u64).await;
        let (temp, written) = if let Some((spare, file)) = spare {
            (
                spare,
                overwrite(file, bytes).await.map_err(OwnedError::NotApplied),
            )
        } else {
            let (temp, file) = self.new_temp_file(false).await?;
            (temp, self.check_and_write(file, bytes).await)
        };
        let published = match written {
            Ok(()) => self.publish(&temp, target).await,
            Err(error) => Err(error),
        };
        match published {
            Ok(true) => self.keep_spare(target, temp).await,
            Ok(false) => {}
            Err(error) => {
                self.discard(&temp).await;
                return Err(error);
            }
        }
        // Record that the target exists, so that its loss is detected.
        self.mark(target, OwnedError::MaybeApplied).await
    }

    /// The target's spare, if it can be overwritten with `len` bytes.
    async fn open_spare(
        &self,
        target: &VolumePath,
        len: u64,
    ) -> Option<(TempFile, Arc<dyn VolumeFile>)> {
        let spare = self.take_spare(target)?;
        if let Ok(Some(file)) = self.volume().recycle(&spare.path, len).await {
            return Some((spare, file));
        }
        self.discard(&spare).await;
        None
    }

    /// Makes the temp file the target, durably. Returns whether its name now holds the replaced
    /// file.
    async fn publish(&self, temp: &TempFile, target: &VolumePath) -> Result<bool, OwnedError> {
        let has_spare = match self.volume().swap(&temp.path, target).await {
            Ok(has_spare) => has_spare,
            Err(error) if error.is_not_found() && self.check().await == Err(OwnedError::Stale) => {
                return Err(OwnedError::Stale);
            }
            // A swap may keep the temp file's name, so its existence does not show the outcome.
            Err(error) => return Err(OwnedError::MaybeApplied(error)),
        };
        let synced = self.files.sync_dir(&target.parent()).await;
        synced.map(|()| has_spare).map_err(OwnedError::MaybeApplied)
    }

    pub(super) fn take_spare(&self, target: &VolumePath) -> Option<TempFile> {
        let mut spares = self.spares.lock();
        let index = spares.iter().position(|(path, _)| path == target)?;
        spares.remove(index).map(|(_, spare)| spare)
    }

    async fn keep_spare(&self, target: &VolumePath, spare: TempFile) {
        let evicted = {
            let mut spares = self.spares.lock();
            spares.push_back((target.clone(), spare));
            let is_full = spares.len() > SPARES_MAX;
            spares.pop_front_if(|_| is_full)
        };
        if let Some((_, oldest)) = evicted {
            self.discard(&oldest).await;
        }
    }
}

/// Writes, syncs and closes a spare.
async fn overwrite(file: Arc<dyn VolumeFile>, bytes: Bytes) -> Result<(), VolumeError> {
    if bytes.len() < COMPARED_MIN {
        file.write_at(0, &[bytes]).await?;
    } else {
        write_changes(&*file, &bytes).await?;
    }
    file.sync_data().await
}

/// Gives a file that is no longer than `bytes` that content, by writing the blocks that differ.
async fn write_changes(file: &dyn VolumeFile, bytes: &Bytes) -> Result<(), VolumeError> {
    let mut changes: Vec<Range<usize>> = Vec::new();
    let mut start = 0;
    for new in bytes.chunks(READ_BYTES) {
        // An unreadable part is overwritten.
        let old = file
            .read_at(start as u64, new.len())
            .await
            .unwrap_or_default();
        let mut old = old.chunks(BLOCK_BYTES);
        for block in new.chunks(BLOCK_BYTES) {
            let end = start + block.len();
            if old.next() != Some(block) {
                match changes.last_mut() {
                    Some(last) if last.end == start => last.end = end,
                    _ => changes.push(start..end),
                }
            }
            start = end;
        }
    }
    for range in changes {
        file.write_at(range.start as u64, &[bytes.slice(range)])
            .await?;
    }
    Ok(())
}
