//! Disk space for the journal's writer: preallocates files, and keeps appends out of the *reserve*.
//! That is free space left on the data volume because reclaiming space must first copy live data.

use super::writer::{Writer, WriterDeps};
use crate::backends::embedded::queue::QueuedCommand;
use crate::backends::journal::files::path;
use crate::store::StoreError;
use crate::volume::{Reserve, VolumeError};

/// Maximum bytes preallocated beyond a write. Preallocation detects a full disk before writing.
const PREALLOCATE_STEP: u64 = 8 << 20;

impl WriterDeps {
    /// Limits the journal file size on a small volume, so that a rewrite fits in the reserve.
    /// Applies only if the reserve is derived from the volume's size ([`Reserve::Part`]).
    pub(crate) async fn fit_files_to_volume(&mut self) {
        if self.config.reserve == Reserve::Part
            && let Ok(space) = self.files.volume().space().await
        {
            let max_bytes = Reserve::file_bytes_max(space);
            self.config.segment_bytes = self.config.segment_bytes.min(max_bytes);
        }
    }
}

impl Writer {
    /// The error for the appends in `commands` if free space has fallen below the reserve. Appends
    /// that fit in preallocated space still succeed, as do commands that append nothing.
    pub(super) async fn reserve_error(&self, commands: &[QueuedCommand]) -> Option<StoreError> {
        let bytes = commands.iter().map(|queued| queued.command.append_bytes());
        let bytes: usize = bytes.sum();
        let end = self.active.position.saturating_add(bytes as u64);
        let reserve = self.deps.config.reserve;
        if bytes == 0 || end <= self.active.allocated || reserve == Reserve::None {
            return None;
        }
        let space = self.deps.files.volume().space().await;
        if !space.is_ok_and(|space| reserve.is_breached(space)) {
            return None;
        }
        let path = path(self.active.id).to_string();
        if let Some(space) = &self.deps.config.space {
            space.mark_full(&path);
        }
        self.reclaim.wake.notify_one();
        Some(StoreError::Full { path })
    }

    /// Preallocates `len` bytes for a group commit, and one step more if there is space.
    pub(super) async fn preallocate(&mut self, len: u64) -> Result<(), StoreError> {
        let end = self.active.position.saturating_add(len);
        if end <= self.active.allocated {
            return Ok(());
        }
        let roll_size = self.deps.config.segment_bytes;
        // Keep the step small: the last one uses up reserve that a file rewrite needs.
        let step = PREALLOCATE_STEP.min(roll_size / 8);
        // Stop at the roll size: space allocated past it is wasted until the file is deleted.
        let padded_end = end.saturating_add(step).min(roll_size.max(end));
        for target in [padded_end, end] {
            match self.active.file.allocate(target).await {
                Ok(()) => {
                    self.active.allocated = target;
                    return Ok(());
                }
                Err(VolumeError::NoSpace { .. }) => {}
                // Preallocation is only a precaution. The write will report any real failure.
                Err(_) => return Ok(()),
            }
        }
        let path = path(self.active.id).to_string();
        if let Some(space) = &self.deps.config.space {
            space.mark_full(&path);
        }
        Err(StoreError::Full { path })
    }
}
