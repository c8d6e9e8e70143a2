//! A faster atomic replace for a shared file that changes often. The temp file is exchanged with
//! its target, and the replaced file is kept as a *spare*: the temp file of the next write.
//!
//! Overwriting a file costs half as much as creating one and freeing another. A spare is fenced
//! like any temp file: it exists before the ownership check, and a new owner unlinks it. It is
//! overwritten only after the directory sync that made its replacement durable, and only if no
//! reader can still see it. After any failure it is unlinked, so a retry never reuses its name.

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
        let (temp, file) = self.temp_file_for(target, bytes.len() as u64).await?;
        let published = match self.check_and_overwrite(file, bytes).await {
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

    /// Like [`Claim::check_and_write`], but leaves the unchanged blocks of a large spare alone.
    async fn check_and_overwrite(
        &self,
        file: Arc<dyn VolumeFile>,
        bytes: Bytes,
    ) -> Result<(), OwnedError> {
        if bytes.len() < COMPARED_MIN {
            return self.check_and_write(file, bytes).await;
        }
        self.check().await?;
        write_changes(&*file, &bytes)
            .await
            .map_err(OwnedError::NotApplied)?;
        file.sync_data().await.map_err(OwnedError::NotApplied)
    }

    /// The target's spare if it can be overwritten with `len` bytes, or else a new temp file.
    async fn temp_file_for(
        &self,
        target: &VolumePath,
        len: u64,
    ) -> Result<(TempFile, Arc<dyn VolumeFile>), OwnedError> {
        if let Some(spare) = self.take_spare(target) {
            match self.volume().recycle(&spare.path, len).await {
                Ok(Some(file)) => return Ok((spare, file)),
                Ok(None) | Err(_) => self.discard(&spare).await,
            }
        }
        self.new_temp_file(false).await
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
