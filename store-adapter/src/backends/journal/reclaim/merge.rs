//! Merges consecutive small files of a shard's journal, which many partition logs share, into one.
//!
//! A log's last batches, or an empty *filler* batch left by compaction, can keep a file referenced
//! forever, so small files would accumulate. A merge rewrites the first file of a run with the live
//! batches of all of them, and deletes the others after the rename. Like any file, the result
//! covers one contiguous range of log sequence numbers, and one contiguous range of offsets per
//! log.
//!
//! Until the others are deleted, batches exist in two files, and recovery uses the earlier one
//! (`index_logs`). So the others must not be compacted once the merged file may be in place:
//! records removed from them could reappear from the merged file.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::backoff::SkippedFiles;
use super::compaction_filters::LogFilters;
use super::compaction_queue::closed_error;
use super::copy_frames::total_bytes;
use super::rewriter::{RewriteError, Rewriter};
use crate::backends::embedded::queue::{Command, Reply, respond};
use crate::backends::journal::format::extents::Segment;
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::write::publish::release_files;
use crate::backends::journal::write::writer::Writer;
use crate::fault::{Fault, planted};
use crate::ids::LogId;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::is_filler;
use crate::store::{CompactionFilter, Retained, StoreError, StoredBatch};

/// The outcome of a merge, sent to the writer.
#[derive(Debug)]
pub(crate) struct MergeResult {
    /// The target file, which is new, or on which [`Command::RetainFile`] took a reference.
    pub(super) target: FileId,
    /// The files merged into it; empty if the merge failed.
    pub(super) sources: Vec<FileId>,
    /// Each log's offset range and size in the merged file.
    pub(super) logs: Vec<(LogId, Segment)>,
}

/// A filter that drops filler batches, since the next frame can cover their offsets.
#[derive(Debug)]
struct DropFillers;

impl CompactionFilter for DropFillers {
    /// Returns the part of `batch` to keep. Tests can plant a bug that drops every batch.
    fn sift(&self, batch: &StoredBatch) -> Retained {
        match BatchHeader::read(&batch.bytes) {
            Ok(header) if is_filler(&header) || planted(Fault::JoinedNotWhole) => Retained::Nothing,
            _ => Retained::Whole,
        }
    }
}

impl Rewriter {
    /// Merges one run of small files, if there is one. Returns whether a retry is needed. Fails
    /// only if the shard was closed or has a new owner.
    ///
    /// Sets `in_doubt` to the target file if the outcome is unknown. Until [`Self::undo_merge`]
    /// resolves that, no file of the shard may be compacted or merged.
    pub(super) async fn merge(
        &self,
        skipped: &mut SkippedFiles,
        in_doubt: &mut Option<FileId>,
    ) -> Result<bool, RewriteError> {
        let Some(run) = self.pick_merge(skipped) else {
            return Ok(false);
        };
        let Some(&target) = run.first() else {
            return Ok(false);
        };
        // Take a reference, so that the target is not deleted during the merge.
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::RetainFile(target, reply));
        match outcome.await.unwrap_or_else(|_| Err(closed_error())) {
            Ok(()) => {}
            // The file is about to be deleted, or the writer is overloaded.
            Err(_) if self.shard.check().is_ok() => return Ok(true),
            Err(_) => return Err(RewriteError::Closed),
        }
        let copied = self.merge_files(&run).await;
        let error = match self.end_merge(target, &run[1..], copied, in_doubt).await {
            Ok(()) => {
                // There may be another run.
                self.reclaim.wake.notify_one();
                return Ok(false);
            }
            Err(RewriteError::Closed) => return Err(RewriteError::Closed),
            Err(error) => error,
        };
        // One of the files was trimmed and deleted during the merge.
        if matches!(error, RewriteError::Io(_)) && !run.iter().all(|id| self.files.has(*id)) {
            return Ok(true);
        }
        Ok(self.record_failure(target, error, skipped))
    }

    /// Undoes a merge with an unknown outcome by rewriting its target with only its own batches.
    /// Returns whether no such merge remains. Fails only if the shard was closed or taken over.
    pub(super) async fn undo_merge(
        &self,
        skipped: &mut SkippedFiles,
        in_doubt: &mut Option<FileId>,
    ) -> Result<bool, RewriteError> {
        let Some(id) = *in_doubt else {
            return Ok(true);
        };
        if skipped.has(id) {
            return Ok(false);
        }
        let outcome = async {
            let live = self.live_extents(id).await?;
            // This blocks compaction, so it may use the whole disk reserve. Claiming to replace
            // `u64::MAX` bytes allows that.
            self.check_space(total_bytes(&live), u64::MAX).await?;
            self.replace_unfiltered(id, &live).await
        };
        match outcome.await {
            Ok(()) => {
                *in_doubt = None;
                self.finish_merge(id, Vec::new(), Vec::new()).await?;
                Ok(true)
            }
            Err(RewriteError::Closed) => Err(RewriteError::Closed),
            Err(error) => {
                self.record_failure(id, error, skipped);
                Ok(false)
            }
        }
    }

    async fn merge_files(&self, run: &[FileId]) -> Result<Vec<(LogId, Segment)>, RewriteError> {
        // The byte ranges of the batches that retention and deletions have left.
        let mut live = Vec::new();
        for id in run {
            live.extend(self.live_extents(*id).await?);
        }
        let len = run.iter().map(|id| self.files.closed_len(*id)).sum();
        self.check_space(total_bytes(&live), len).await?;
        let filter: Arc<dyn CompactionFilter> = Arc::new(DropFillers);
        let logs = live.iter().map(|extents| extents.log);
        // `None`: filter at every offset, but copy transactional batches unchanged.
        let mut filters = LogFilters::of(logs.map(|log| (log, Arc::clone(&filter), None)));
        self.replace(run, &live, &mut filters, &mut self.pace(None))
            .await
    }

    /// Reports the outcome of a copy to the writer, or sets `in_doubt` if it is unknown.
    pub(super) async fn end_merge(
        &self,
        target: FileId,
        sources: &[FileId],
        copied: Result<Vec<(LogId, Segment)>, RewriteError>,
        in_doubt: &mut Option<FileId>,
    ) -> Result<(), RewriteError> {
        match copied {
            Ok(logs) => return self.finish_merge(target, sources.to_vec(), logs).await,
            Err(RewriteError::Closed) => {}
            Err(RewriteError::InDoubt(_)) => *in_doubt = Some(target),
            Err(_) => self.finish_merge(target, Vec::new(), Vec::new()).await?,
        }
        copied.map(drop)
    }

    /// Reports the outcome to the writer. Fails only if the shard was closed or has a new owner.
    async fn finish_merge(
        &self,
        target: FileId,
        sources: Vec<FileId>,
        logs: Vec<(LogId, Segment)>,
    ) -> Result<(), RewriteError> {
        let merged = MergeResult {
            target,
            sources,
            logs,
        };
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::ApplyMerge(merged, reply));
        match outcome.await {
            Ok(Ok(())) => Ok(()),
            _ => Err(RewriteError::Closed),
        }
    }
}

impl Writer {
    /// Takes a reference on a closed file. Replies `NotFound` if the file is already unreferenced.
    pub(crate) fn retain_file(&mut self, id: FileId, reply: Reply<()>) {
        let outcome = match self.refs.get_mut(&id) {
            Some(ref_count) => {
                *ref_count = ref_count.saturating_add(1);
                Ok(())
            }
            None => Err(StoreError::NotFound),
        };
        respond(reply, outcome);
    }

    /// Points the logs' indexes at the merged file, and deletes the files left unreferenced.
    /// Releases the reference that [`Writer::retain_file`] took.
    pub(crate) async fn apply_merge(&mut self, merge: MergeResult, reply: Reply<()>) {
        let mut files = vec![merge.target];
        files.extend(&merge.sources);
        let (ref_count, mut released) = (
            self.refs.entry(merge.target).or_insert(1),
            vec![merge.target],
        );
        for (id, segment) in merge.logs {
            if let Some(log) = self.logs.get(&id) {
                let replaced = log.index.write().merge(&files, segment);
                *ref_count += usize::from(!replaced.is_empty());
                released.extend(replaced);
            }
        }
        let files = release_files(&mut self.refs, released);
        let merged_count = merge.sources.iter().filter(|id| files.contains(id)).count();
        let counter = &self.deps.config.counters.joined_files;
        counter.fetch_add(merged_count as u64, std::sync::atomic::Ordering::Relaxed);
        self.remove_files(files).await;
        respond(reply, Ok(()));
    }
}
