//! Reclaims disk space by rewriting closed journal files with only their live batches.
//!
//! The partition logs of a shard share its files. A file that no log references is simply deleted;
//! any other is rewritten once less than half of it is live. The complete, synced copy (the draft)
//! replaces it in one rename, which needs this broker's ownership claim. File and offset order is
//! therefore preserved, a crash leaves either the old or the new file, and a fenced owner changes
//! nothing. Rewrites run in the background, one file at a time, and pause if they delay commits.
//!
//! Compaction rewrites files the same way, filtering the batches of some logs. So does packing.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::backoff::SkippedFiles;
use super::compaction_filters::LogFilters;
use super::copy_frames::{FileEncoder, FrameSink, LiveExtents, data_len, total_bytes};
use super::read_windows::{STRIPE_BYTES, WINDOW_BYTES, Windows};
use super::select_files::ReclaimState;
use super::stale::Erasure;
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::journal::JournalConfig;
use crate::backends::journal::files::{ClosedFile, JournalFiles, path};
use crate::backends::journal::format::extents::{FileIndex, Segment, from_offset};
use crate::backends::journal::format::file_header::{FILE_HEADER_LEN, FileHeader, FileId};
use crate::backends::journal::shard::{LogRegistry, Shard};
use crate::backends::journal::write::housekeeping::Job;
use crate::fault::{Fault, planted};
use crate::ids::LogId;
use crate::runtime::{Env, Pace};
use crate::volume::VolumeError;
use crate::volume::owned::{Claim, Draft, OwnedError};

/// Delay before a pass, so that one pass handles several trims and deletions.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Delay before a retry after an error.
const RETRY: Duration = Duration::from_secs(5);
/// Buffered bytes at which a rewrite writes a group commit, checked after each chunk of input.
const COMMIT_BYTES: usize = 1 << 20;

/// The background task that rewrites, compacts and merges the files of one shard.
#[derive(Debug)]
pub(crate) struct Rewriter {
    pub(crate) env: Env,
    pub(crate) config: JournalConfig,
    pub(crate) files: Arc<JournalFiles>,
    pub(crate) registry: Arc<LogRegistry>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) claim: Arc<Claim>,
    pub(crate) reclaim: Arc<ReclaimState>,
    pub(crate) housekeeping: mpsc::Sender<Job>,
}

/// Why a rewrite failed or was skipped.
#[derive(Debug)]
pub(super) enum RewriteError {
    /// This file does not match its index. It is not rewritten again.
    Corrupt(FileId),
    /// The shard was closed or has a new owner.
    Closed,
    /// More of the file is live than estimated.
    TooLittleGain,
    /// Compaction of one of the file's logs was cancelled or fenced.
    Cancelled,
    /// There is not enough free space for the copy.
    NoSpace,
    /// An I/O step failed and nothing changed. A retry may succeed.
    Io(VolumeError),
    /// The copy may or may not have replaced the file. Readers keep using the old file, which is
    /// still valid, until a later rewrite succeeds.
    InDoubt(VolumeError),
}

impl From<VolumeError> for RewriteError {
    fn from(error: VolumeError) -> Self {
        Self::Io(error)
    }
}

impl From<OwnedError> for RewriteError {
    fn from(error: OwnedError) -> Self {
        match error {
            OwnedError::Stale => Self::Closed,
            OwnedError::NotApplied(error) => Self::Io(error),
            OwnedError::MaybeApplied(error) => Self::InDoubt(error),
            OwnedError::Damaged { path, why } => Self::Io(VolumeError::Io {
                path,
                what: "read",
                cause: why,
            }),
        }
    }
}

impl Rewriter {
    /// Runs until the shard's writer stops.
    pub(crate) async fn run(self) {
        self.work().await;
        self.shard.compactions.close();
        self.config.counters.set_files_to_pack(self.shard.id, 0);
    }

    async fn work(&self) {
        let mut skipped = SkippedFiles::default();
        let mut in_doubt = None;
        let mut packed = BTreeSet::new();
        let mut retry = false;
        loop {
            tokio::select! {
                biased;
                () = self.reclaim.stopped.cancelled() => return,
                () = self.reclaim.wake.notified() => {}
                () = self.shard.compactions.wait_for_request() => {}
                () = self.env.clock.sleep(RETRY), if retry => {}
            }
            tokio::select! {
                biased;
                () = self.reclaim.stopped.cancelled() => return,
                () = self.env.clock.sleep(DEBOUNCE) => {}
            }
            match self.run_pass(&mut skipped, &mut in_doubt).await {
                Ok(needs_retry) => retry = needs_retry,
                Err(_) => return,
            }
            if in_doubt.is_none() {
                match self.pack(&mut skipped, &mut packed).await {
                    Ok(needs_retry) => retry |= needs_retry,
                    Err(_) => return,
                }
            }
        }
    }

    /// Runs one pass of compaction, space reclamation and merging. Returns whether a retry is
    /// needed. `in_doubt` is the target file of a merge whose outcome is unknown. Fails only with
    /// [`RewriteError::Closed`].
    async fn run_pass(
        &self,
        skipped: &mut SkippedFiles,
        in_doubt: &mut Option<FileId>,
    ) -> Result<bool, RewriteError> {
        let mut retry = skipped.expire(self.env.clock.monotonic(), |id| self.files.has(id));
        let resolved = self.undo_merge(skipped, in_doubt).await?;
        // Close an active file that holds much garbage, so that it can be rewritten.
        retry |= self.should_roll_early() && self.roll_active().await.is_err();
        if !resolved {
            self.shard
                .compactions
                .reject_queued("the outcome of a journal file merge is still unknown");
            // Reclaiming is still safe: trims and deletions hold whichever file survives a crash.
            self.reclaim_space(skipped).await?;
            return Ok(true);
        }
        retry |= self.compact(skipped, in_doubt).await?;
        retry |= self.reclaim_space(skipped).await?;
        Ok(in_doubt.is_some() || retry | self.merge(skipped, in_doubt).await?)
    }

    /// Rewrites the files that are mostly garbage. Returns whether a retry is needed. Fails only if
    /// the shard was closed or has a new owner.
    pub(super) async fn reclaim_space(
        &self,
        skipped: &mut SkippedFiles,
    ) -> Result<bool, RewriteError> {
        let mut retry = false;
        // Each file is tried at most once per pass.
        let mut tried = Vec::new();
        while let Some((id, erasure)) = self.pick_rewrite(skipped, &tried) {
            tried.push(id);
            match self.rewrite(id, erasure).await {
                Ok(()) | Err(RewriteError::TooLittleGain) => {}
                Err(RewriteError::Closed) => return Err(RewriteError::Closed),
                // The file became unreferenced and was deleted during the rewrite.
                Err(RewriteError::Io(_)) if !self.files.has(id) => {}
                Err(failure) => retry |= self.record_failure(id, failure, skipped),
            }
        }
        Ok(retry)
    }

    /// Logs and records a failed rewrite. Returns whether a retry may succeed.
    pub(super) fn record_failure(
        &self,
        id: FileId,
        failure: RewriteError,
        skipped: &mut SkippedFiles,
    ) -> bool {
        let path = path(id);
        match failure {
            RewriteError::Closed | RewriteError::TooLittleGain | RewriteError::Cancelled => false,
            RewriteError::Corrupt(id) => {
                if self.files.mark_corrupt(id) {
                    let path = crate::backends::journal::files::path(id);
                    tracing::error!(%path, "journal file is corrupt; leaving it in place");
                }
                skipped.mark_corrupt(id);
                false
            }
            RewriteError::NoSpace => {
                tracing::debug!(%path, "not enough free space to rewrite a journal file");
                true
            }
            RewriteError::InDoubt(error) => {
                tracing::warn!(
                    %path,
                    %error,
                    "journal file rewrite failed; the outcome is unknown"
                );
                true
            }
            RewriteError::Io(error) => {
                tracing::warn!(%path, %error, "failed to rewrite a journal file");
                // No backoff for a full volume: space may be freed at any moment.
                if !matches!(error, VolumeError::NoSpace { .. }) {
                    skipped.back_off(id, self.env.clock.monotonic());
                }
                true
            }
        }
    }

    async fn rewrite(&self, id: FileId, erasure: Option<Erasure>) -> Result<(), RewriteError> {
        let len = self.files.closed_len(id);
        let live = self.live_extents(id).await?;
        if !self.is_worth_rewriting(total_bytes(&live), len, erasure) {
            return Err(RewriteError::TooLittleGain);
        }
        self.check_space(total_bytes(&live), len).await?;
        self.replace_unfiltered(id, &live).await
    }

    /// Checks that there is free space for a copy of `live_bytes` that replaces `len` bytes. Only a
    /// copy that frees enough may use the whole disk reserve.
    pub(super) async fn check_space(&self, live_bytes: u64, len: u64) -> Result<(), RewriteError> {
        let Ok(space) = self.files.volume().space().await else {
            return Ok(());
        };
        let fits = if self.is_worth_copying(live_bytes, len) {
            self.config.reserve.allows_reclaim(live_bytes, space)
        } else {
            self.config.reserve.allows_copy(live_bytes, space)
        };
        fits.then_some(()).ok_or(RewriteError::NoSpace)
    }

    /// Rewrites a file with all of its live batches, without a compaction filter, and packs it.
    pub(super) async fn replace_unfiltered(
        &self,
        id: FileId,
        live: &[LiveExtents],
    ) -> Result<(), RewriteError> {
        let (mut filters, mut pace) = (LogFilters::default(), self.pace(None));
        self.replace(&[id], live, &mut filters, &mut pace).await?;
        Ok(())
    }

    /// Replaces the first of the consecutive `files` with the live batches of all of them, filtered
    /// by `filters`. Returns each log's offset range and size (its segment) in the new file.
    pub(super) async fn replace(
        &self,
        files: &[FileId],
        live: &[LiveExtents],
        filters: &mut LogFilters,
        pace: &mut Pace,
    ) -> Result<Vec<(LogId, Segment)>, RewriteError> {
        let header = self.merged_header(files).await?;
        let draft = self.claim.begin().await?;
        match self.write_draft(header, live, filters, &draft, pace).await {
            Ok((closed, index)) => self.install(files, closed, index, draft).await,
            Err(failure) => {
                self.claim.abandon(draft).await;
                Err(failure)
            }
        }
    }

    /// Builds the new file's header: that of the first file, extended to the range of log sequence
    /// numbers (LSNs) of all. A rewritten file records the size of that range as `original_len`.
    pub(super) async fn merged_header(&self, files: &[FileId]) -> Result<FileHeader, RewriteError> {
        let (id, rest) = files.split_first().ok_or(RewriteError::TooLittleGain)?;
        let first = self.header(*id).await?;
        let mut end = self.end_lsn(first).await?;
        // Only compacted files may be out of the order of their LSNs.
        let skipped = if id.is_compacted() {
            0
        } else {
            rest.len().saturating_sub(1)
        };
        for id in rest.iter().skip(skipped) {
            let file_end = self.end_lsn(self.header(*id).await?).await?;
            if file_end < first.first_lsn && !id.is_compacted() {
                return Err(RewriteError::Corrupt(*id));
            }
            end = end.max(file_end);
        }
        Ok(FileHeader {
            original_len: Some(end - first.first_lsn),
            unsynced: false,
            ..first
        })
    }

    async fn end_lsn(&self, header: FileHeader) -> Result<u64, RewriteError> {
        Ok(match header.original_len {
            Some(_) => header.end_lsn(0),
            None => header.end_lsn(data_len(&self.files, header.id).await?),
        })
    }

    async fn header(&self, id: FileId) -> Result<FileHeader, RewriteError> {
        let file = self.files.handle(id).await?;
        let bytes = file.read_at(0, FILE_HEADER_LEN).await?;
        FileHeader::decode(id, &bytes).map_err(|_| RewriteError::Corrupt(id))
    }

    /// Returns the byte ranges (extents) of each log's live batches in `id`. The trims and
    /// deletions that made the rest obsolete are durable on return (`INV-S5`).
    pub(super) async fn live_extents(&self, id: FileId) -> Result<Vec<LiveExtents>, RewriteError> {
        let live = self.referenced_extents(id).await?;
        if self.config.flush == FlushPolicy::Os {
            // Otherwise a power cut could undo a trim whose batches the rewrite has dropped.
            let active = Arc::clone(&self.reclaim.active.lock());
            active.sync_data().await?;
        }
        Ok(live)
    }

    /// Like [`Self::live_extents`], for a decision that deletes nothing.
    pub(super) async fn referenced_extents(
        &self,
        id: FileId,
    ) -> Result<Vec<LiveExtents>, VolumeError> {
        let index = self.files.index(id).await?;
        let mut live = Vec::new();
        for (log, extents) in &index.logs {
            let Some(log) = self
                .registry
                .get(*log)
                .filter(|log| log.index.read().uses(id))
            else {
                continue;
            };
            let start = log.bounds.borrow().start;
            let extents = from_offset(extents, start).to_vec();
            live.push(LiveExtents {
                log: log.id,
                file: id,
                start,
                extents,
            });
        }
        Ok(live)
    }

    /// Streams the live batches to `draft`, followed by the footer.
    async fn write_draft(
        &self,
        header: FileHeader,
        live: &[LiveExtents],
        filters: &mut LogFilters,
        draft: &Draft,
        pace: &mut Pace,
    ) -> Result<(ClosedFile, FileIndex), RewriteError> {
        let mut out = FileEncoder::new(header);
        // A filtered rewrite may be throttled, and would keep other shards waiting for a stripe.
        let permit = if filters.is_empty() {
            let permit = self.files.packing.stripes.acquire();
            self.unless_closed(permit).await?.ok()
        } else {
            None
        };
        let stripe_bytes = permit.as_ref().map_or(WINDOW_BYTES, |_| STRIPE_BYTES);
        let mut windows = Windows::of(live.iter(), stripe_bytes);
        while self
            .copy_window(&mut windows, filters, &mut out, pace)
            .await?
        {
            if out.buffer.len() >= COMMIT_BYTES {
                self.write(&mut out, draft, pace).await?;
            }
        }
        self.write(&mut out, draft, pace).await?;
        let position = out.position;
        let footer = out.footer();
        let len: usize = footer.iter().map(Bytes::len).sum();
        draft.file().write_at(position, &footer).await?;
        if !filters.none_cancelled() {
            return Err(RewriteError::Cancelled);
        }
        let closed = ClosedFile {
            len: position.saturating_add(len as u64),
            has_footer: true,
        };
        Ok((closed, out.index))
    }

    /// Writes and syncs one group commit, then throttles.
    async fn write(
        &self,
        out: &mut FileEncoder,
        draft: &Draft,
        pace: &mut Pace,
    ) -> Result<(), RewriteError> {
        let (position, bytes) = out.end_commit();
        let counters = &self.config.counters;
        let len = bytes.len() as u64;
        counters.rewritten_bytes.fetch_add(len, Ordering::Relaxed);
        draft.file().write_at(position, &[bytes]).await?;
        // Tests can plant a bug that skips this sync.
        if !planted(Fault::DraftNotSynced) {
            draft.file().sync_data().await?;
        }
        self.throttle(pace, len).await
    }

    /// Filters the next few MiB of input (a window) into `out`. Returns `false` if none is left.
    pub(super) async fn copy_window(
        &self,
        windows: &mut Windows<'_>,
        filters: &mut LogFilters,
        out: &mut (impl FrameSink + Send),
        pace: &mut Pace,
    ) -> Result<bool, RewriteError> {
        let Some(window) = self.unless_closed(windows.next(&self.files)).await?? else {
            filters.finish(out);
            return Ok(false);
        };
        let bytes_read = window.bytes_read;
        filters.apply(window, out).map_err(RewriteError::Corrupt)?;
        self.throttle(pace, bytes_read).await?;
        Ok(true)
    }

    pub(super) fn pace(&self, bytes_per_second: Option<NonZeroU64>) -> Pace {
        Pace::new(&self.env.clock, bytes_per_second).yielding_to(&self.files.commit_delay)
    }

    /// Throttles after `bytes` of I/O. The byte limit is ignored while the volume is full.
    async fn throttle(&self, pace: &mut Pace, bytes: u64) -> Result<(), RewriteError> {
        let counted = if self.is_volume_full() { 0 } else { bytes };
        self.unless_closed(pace.throttle(counted)).await
    }

    /// Waits for `step`, unless the shard closes first.
    async fn unless_closed<T>(&self, step: impl Future<Output = T>) -> Result<T, RewriteError> {
        tokio::select! {
            biased;
            () = self.reclaim.stopped.cancelled() => Err(RewriteError::Closed),
            done = step => Ok(done),
        }
    }
}
