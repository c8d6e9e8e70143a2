//! Rolls the writer of a shard (a journal shared by many partition logs) to a new file, and closes
//! the last file at shutdown. Only closed files can be deleted or compacted. A cleanly closed file
//! gets its index as a footer, so that it need not be scanned.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::group_commit::footer_frame;
use super::housekeeping::Job;
use super::writer::Writer;
use crate::backends::embedded::dirs::journal_dir;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::embedded::queue::{Reply, respond};
use crate::backends::journal::files::{ClosedFile, path};
use crate::backends::journal::format::extents::FileIndex;
use crate::backends::journal::format::file_header::{FileHeader, FileId};
use crate::backends::journal::format::newest_file;
use crate::backends::journal::recovery::open_shard::{ActiveFile, init_file};
use crate::store::StoreError;
use crate::volume::VolumeError;
use crate::volume::owned::OwnedError;

impl Writer {
    /// Starts the next file and closes the active one. On failure, the active file is unchanged.
    /// The new header records the old file's valid length, which excludes a failed group commit
    /// (INV-S3).
    pub(super) async fn roll(&mut self) -> Result<(), VolumeError> {
        let old_id = self.active.id;
        let volume = Arc::clone(self.deps.files.volume());
        let id = FileId {
            seq: old_id.seq.saturating_add(1),
            ..old_id
        };
        let header = FileHeader {
            id,
            first_lsn: self.active.first_lsn.saturating_add(self.active.position),
            previous_len: self.active.position,
            original_len: None,
            unsynced: self.deps.config.flush == FlushPolicy::Os,
        };
        // With `flush.policy=os`, this file's commits have not been synced.
        if header.unsynced {
            // The new file records this file's length and the logs' offsets. If the new file
            // survives a power loss, the data that it describes must survive too.
            self.active.file.sync_data().await?;
        }
        let file = match volume.create_new(&path(id)).await {
            // Left by an earlier attempt with an unknown outcome. It has no header.
            Err(VolumeError::AlreadyExists { .. }) => {
                self.abandon(id).await?;
                volume.create_new(&path(id)).await?
            }
            outcome => outcome?,
        };
        let next = match init_file(&volume, &file, header, &self.catalogue).await {
            Ok(next) => next,
            Err(error) => {
                self.abandon(id).await.unwrap_or_default();
                return Err(error);
            }
        };
        self.record_newest(id).await?;
        self.deps.files.add_handle(id, file);
        let old_file = std::mem::replace(&mut self.active, next);
        // Point the task that reclaims disk space at the new file.
        *self.reclaim.active.lock() = Arc::clone(&self.active.file);
        self.reclaim.active_bytes.store(0, Ordering::Relaxed);
        let index = self.active_index();
        let mut closed = ClosedFile {
            len: old_file.position,
            has_footer: false,
        };
        if std::mem::take(&mut self.must_roll) {
            // This roll follows a failed write, which may still reach the footer's position.
            self.footerless.insert(old_id);
        } else if let Some(len) = write_footer(&old_file, &index).await {
            closed = ClosedFile {
                len,
                has_footer: true,
            };
            self.send_job(Job::Sync(old_file.file)).await;
        }
        let ref_count = self.register_closed(old_id, closed, index);
        if ref_count == 0 {
            self.remove_files(vec![old_id]).await;
        } else {
            self.refs.insert(old_id, ref_count);
            self.reclaim.wake.notify_one();
        }
        Ok(())
    }

    /// Rolls unless the active file is empty, so that all batches so far are in closed files.
    pub(super) async fn roll_if_used(&mut self, reply: Reply<()>) {
        let outcome = match self.active.written() {
            0 => Ok(()),
            _ => self.roll().await,
        };
        respond(reply, outcome.map_err(|error| volume_error(&error)));
    }

    /// Records the new file in `newest.json`, so that recovery can detect its loss. This needs the
    /// broker's ownership claim. If the outcome is unknown, the file can be neither used nor
    /// deleted, so the shard closes and the next recovery resolves it.
    async fn record_newest(&self, id: FileId) -> Result<(), VolumeError> {
        let error = match newest_file::record(&self.claim, id).await {
            Ok(()) => return Ok(()),
            Err(OwnedError::NotApplied(error)) => {
                self.abandon(id).await.unwrap_or_default();
                return Err(error);
            }
            Err(error) => error,
        };
        let shard_error = match owned_error(&error) {
            StoreError::Fenced => StoreError::Fenced,
            other => StoreError::Offline(other.to_string()),
        };
        tracing::warn!(shard = self.shard.id.0, %error, "closing the shard after an error");
        self.shard.queue.close(&shard_error);
        Err(match error {
            OwnedError::MaybeApplied(error) => error,
            error => VolumeError::Io {
                path: path(id).to_string(),
                what: "create",
                cause: error.to_string(),
            },
        })
    }

    /// Deletes a file that could not be started, and takes the shard offline if that fails. While
    /// the file may exist, the previous file must not grow, because this header records its length.
    /// The name must also not be reused while the deletion may still take effect.
    async fn abandon(&self, id: FileId) -> Result<(), VolumeError> {
        let volume = self.deps.files.volume();
        let removed = async {
            volume.remove(&path(id)).await?;
            volume.sync_dir(&journal_dir(id.shard)).await
        };
        removed.await.inspect_err(|error| {
            let error = StoreError::Offline(error.to_string());
            tracing::error!(shard = self.shard.id.0, %error, "the shard is offline");
            self.shard.queue.close(&error);
        })
    }

    /// The index of the active file: the byte ranges (extents) of each log's batches.
    fn active_index(&self) -> FileIndex {
        let logs = self
            .logs
            .iter()
            .map(|(id, log)| (*id, log.index.read().active.clone()));
        FileIndex {
            logs: logs.filter(|(_, extents)| !extents.is_empty()).collect(),
        }
    }

    /// Registers `file` as closed and replaces each log's extents in it with a summary. Returns the
    /// number of logs with batches in the file.
    fn register_closed(&self, file: FileId, closed: ClosedFile, index: FileIndex) -> usize {
        self.logs.values().for_each(|log| log.tail.clear());
        self.deps.files.add(file, closed, Some(index));
        let has_batches = self
            .logs
            .values()
            .map(|log| log.index.write().close_active());
        has_batches.filter(|has_batches| *has_batches).count()
    }

    /// Closes the shard. The active file gets a footer, unless a write to it failed (`must_roll`).
    pub(super) async fn close(mut self, reply: Reply<()>) {
        let outcome = if self.must_roll {
            Ok(())
        } else {
            let index = self.active_index();
            // If this fails, the next recovery scans the file instead.
            write_footer(&self.active, &index).await;
            self.active.file.sync_data().await
        };
        self.shard
            .queue
            .close(&StoreError::Offline("the shard is closed".to_owned()));
        // Stop the rewriter first: with the logs unregistered, every file would look unused.
        self.reclaim.stopped.cancel();
        self.deps.registry.remove_shard(self.shard.id);
        self.logs.clear();
        respond(reply, outcome.map_err(|error| volume_error(&error)));
    }
}

/// Writes the footer after the data of `active`, without a sync. Returns the footer's end
/// position, or `None` if the write failed.
async fn write_footer(active: &ActiveFile, index: &FileIndex) -> Option<u64> {
    let position = active.position;
    let payload = index.encode_footer(position);
    let buffers = footer_frame(payload, active.id.seed(), position);
    let len: usize = buffers.iter().map(bytes::Bytes::len).sum();
    match active.file.write_at(position, &buffers).await {
        Ok(()) => Some(position.saturating_add(len as u64)),
        Err(error) => {
            tracing::warn!(%error, "failed to write a journal file footer");
            None
        }
    }
}
