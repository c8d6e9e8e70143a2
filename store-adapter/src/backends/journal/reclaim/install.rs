//! Puts a rewritten journal file in place, while readers use the old one.

use std::sync::atomic::Ordering;

use super::free;
use super::rewriter::{RewriteError, Rewriter};
use crate::backends::journal::files::{ClosedFile, path};
use crate::backends::journal::format::extents::{FileIndex, Segment};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::write::housekeeping::Job;
use crate::ids::LogId;
use crate::volume::owned::{Draft, OwnedError};

impl Rewriter {
    /// Renames `draft` over the first of `files`, and switches readers to it.
    pub(super) async fn install(
        &self,
        files: &[FileId],
        closed: ClosedFile,
        index: FileIndex,
        draft: Draft,
    ) -> Result<Vec<(LogId, Segment)>, RewriteError> {
        let Some((&id, others)) = files.split_first() else {
            return Err(RewriteError::TooLittleGain);
        };
        // Pin the old file for readers, and defer its deletion until a `swap_*` call below.
        if let Err(error) = self.files.begin_swap(id).await {
            self.claim.abandon(draft).await;
            return Err(error.into());
        }
        let old_len = self.files.closed_len(id);
        let old_file = free::hold(&self.files, id, old_len).await;
        // A closing shard unregisters its logs, so the copy may have omitted live batches.
        if self.reclaim.stopped.is_cancelled() {
            self.files.swap_failed(id);
            self.claim.abandon(draft).await;
            return Err(RewriteError::Closed);
        }
        match self.claim.finish(draft, &path(id)).await {
            Ok(()) => {
                let mut freed = old_len;
                for other in others {
                    freed = freed.saturating_add(self.files.closed_len(*other));
                    // Its later deletion must not count these bytes as freed again.
                    self.files.mark_counted(*other);
                }
                freed = freed.saturating_sub(closed.len);
                tracing::debug!(path = %path(id), freed, "rewrote a journal file");
                let logs = index.logs.iter();
                let logs = logs.filter_map(|(log, all)| Some((*log, Segment::of(id, all)?)));
                let logs: Vec<_> = logs.collect();
                // After a merge the writer does this, because it holds the file refcounts.
                if others.is_empty() {
                    self.update_segments(&logs);
                }
                let must_delete = self.files.swap_done(id, closed, index);
                let counters = &self.config.counters;
                counters.rewrites.fetch_add(1, Ordering::Relaxed);
                counters.freed_bytes.fetch_add(freed, Ordering::Relaxed);
                if let Some(file) = old_file {
                    drop(self.housekeeping.send(Job::Free(file)).await);
                }
                self.remove_if(must_delete, id).await;
                Ok(logs)
            }
            // Readers keep their handle to the old file, whether or not it was replaced.
            Err(OwnedError::MaybeApplied(error)) => {
                self.remove_if(self.files.swap_in_doubt(id), id).await;
                Err(RewriteError::InDoubt(error))
            }
            // The new owner cleans up.
            Err(OwnedError::Stale) => {
                self.files.swap_failed(id);
                Err(RewriteError::Closed)
            }
            Err(error) => {
                self.remove_if(self.files.swap_failed(id), id).await;
                Err(error.into())
            }
        }
    }

    /// Replaces the logs' estimated segment sizes with the actual sizes in the rewritten file.
    fn update_segments(&self, logs: &[(LogId, Segment)]) {
        for &(log, segment) in logs {
            let Some(log) = self.registry.get(log) else {
                continue;
            };
            log.index.write().segments.update(segment);
        }
    }

    /// Requests the deletion of a file that became unreferenced (`must_delete`) during its rewrite.
    async fn remove_if(&self, must_delete: bool, id: FileId) {
        if must_delete && self.housekeeping.send(Job::Remove(id, None)).await.is_err() {
            tracing::debug!("cleanup task has stopped; the shard's next owner will clean up");
        }
    }
}
