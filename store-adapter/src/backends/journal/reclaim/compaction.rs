//! Log compaction in the journal. The partition logs of a shard share its files, so each file is
//! processed once, through the [`CompactionFilter`]s of all logs that requested compaction.
//!
//! Files are processed in offset order, and a log's compaction stops at the first file that fails,
//! because a record such as a tombstone must not be removed before the records it supersedes. A
//! corrupt file can never be rewritten, so it is skipped, and the filters then keep every record
//! that may supersede one in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::backoff::SkippedFiles;
use super::compaction_filters::LogFilters;
use super::compaction_queue::{CompactionRequest, closed_error};
use super::copy_frames::{FrameSink, LiveExtents, total_bytes};
use super::move_out::Moves;
use super::read_windows::{WINDOW_BYTES, Windows};
use super::rewriter::{RewriteError, Rewriter};
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::embedded::queue::{Command, Reply, respond};
use crate::backends::journal::files::path;
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::format::frame::Frame;
use crate::ids::LogId;
use crate::runtime::Pace;
use crate::store::{
    Commit, CompactionFilter, Op, Retained, Rewrite, RewriteReport, StoreError, StoredBatch,
};

/// The compaction of one log, in progress.
#[derive(Debug)]
struct Compaction {
    /// The request. Its `sieve` is the filter, and `seal` requests a roll of the active file.
    rewrite: Rewrite,
    reply: Reply<RewriteReport>,
    report: RewriteReport,
    /// Set when a file fails or the compaction is cancelled. Later files are then skipped.
    stopped: bool,
    /// The error from a failed leader epoch check.
    epoch_error: Option<StoreError>,
}

/// Wraps a log's filter after a corrupt file was skipped.
#[derive(Debug)]
struct AfterSkippedFile(Arc<dyn CompactionFilter>);

impl CompactionFilter for AfterSkippedFile {
    /// Filters a batch, but keeps any record that may supersede one in the skipped file.
    fn sift(&self, batch: &StoredBatch) -> Retained {
        self.0.sift_behind_unsifted(batch)
    }

    /// Whether the compaction should continue.
    fn stands(&self) -> bool {
        self.0.stands()
    }
}

/// Discards frames, for a dry run of the filters.
struct NullSink;

impl FrameSink for NullSink {
    fn accept(&mut self, _frame: &Frame, _batch: &Bytes) {}
}

impl Rewriter {
    /// Runs all queued compactions, file by file. They may span the whole shard, so newly freed
    /// space is reclaimed between files. Returns whether a retry is needed. Fails only if the shard
    /// was closed or has a new owner.
    pub(super) async fn compact(
        &self,
        skipped: &mut SkippedFiles,
        in_doubt: &mut Option<FileId>,
    ) -> Result<bool, RewriteError> {
        let requests = self.shard.compactions.take();
        let mut logs = self.admit(requests).await;
        let files: BTreeSet<FileId> = logs.values().flat_map(|job| self.files_of(job)).collect();
        let mut outcome = Ok(());
        let mut retry = false;
        let limits = logs.values().filter_map(|job| job.rewrite.bytes_per_second);
        let mut pace = self.pace(limits.min());
        let mut moves = self
            .plan_moves(&logs.keys().copied().collect(), &files)
            .await;
        for id in files {
            if outcome.is_ok() && self.reclaim.wake.notified().now_or_never().is_some() {
                match self.reclaim_space(skipped).await {
                    Ok(needs_retry) => retry |= needs_retry,
                    Err(error) => outcome = Err(error),
                }
            }
            if self.reclaim.stopped.is_cancelled() {
                outcome = Err(RewriteError::Closed);
            }
            if outcome.is_err() || moves.in_doubt.is_some() || logs.values().all(|job| job.stopped)
            {
                break;
            }
            if skipped.is_corrupt(id) || self.files.is_corrupt(id) {
                self.skip_corrupt(id, &mut logs);
                continue;
            }
            match self
                .compact_file(id, &mut logs, &mut moves, &mut pace)
                .await
            {
                Ok(()) => {}
                Err(corrupt @ RewriteError::Corrupt(_)) => {
                    self.record_failure(id, corrupt, skipped);
                    self.skip_corrupt(id, &mut logs);
                }
                Err(RewriteError::Closed) => outcome = Err(RewriteError::Closed),
                // The file became unreferenced and was deleted during the rewrite.
                Err(RewriteError::Io(_)) if !self.files.has(id) => {}
                Err(error) => {
                    retry |= self.record_failure(id, error, skipped);
                    for job in logs
                        .values_mut()
                        .filter(|job| self.end_offset_in(job, id).is_some())
                    {
                        job.stopped = true;
                    }
                }
            }
        }
        *in_doubt = moves.in_doubt;
        retry |= outcome.is_ok() && in_doubt.is_none() && self.record_moves().await;
        for job in logs.into_values() {
            let rejected = job
                .epoch_error
                .or_else(|| outcome.is_err().then(closed_error));
            // Partial progress is reported as success.
            let rejected = rejected.filter(|_| job.report.bytes_before == 0);
            respond(job.reply, rejected.map_or(Ok(job.report), Err));
        }
        outcome.map(|()| retry)
    }

    /// Accepts the requests with a current leader epoch, one per log, and rejects the rest.
    async fn admit(&self, requests: Vec<CompactionRequest>) -> BTreeMap<LogId, Compaction> {
        let mut logs = BTreeMap::new();
        for CompactionRequest { rewrite, reply } in requests {
            let id = rewrite.log;
            if logs.contains_key(&id) {
                let reason = "the log is already being compacted".to_owned();
                respond(reply, Err(StoreError::Unavailable(reason)));
                continue;
            }
            let admitted = match self.check_epoch(&rewrite).await {
                Ok(()) => self.roll_if_requested(&rewrite).await,
                rejected => rejected,
            };
            if let Err(error) = admitted {
                respond(reply, Err(error));
                continue;
            }
            let log = self.registry.get(id);
            let start = log.map_or(0, |log| log.bounds.borrow().start);
            let report = RewriteReport {
                upto: start,
                ..RewriteReport::default()
            };
            let compaction = Compaction {
                rewrite,
                reply,
                report,
                stopped: false,
                epoch_error: None,
            };
            logs.insert(id, compaction);
        }
        logs
    }

    /// Checks the leader epoch with a no-op trim, which the writer rejects if the epoch is stale.
    fn check_epoch(&self, rewrite: &Rewrite) -> Commit {
        let (reply, outcome) = Commit::pair();
        let (log, epoch) = (rewrite.log, rewrite.epoch);
        let trim = Op::Trim {
            log,
            epoch,
            start: 0,
        };
        self.shard
            .queue
            .push(Command::AtomicWrite(vec![trim], reply));
        outcome
    }

    /// Rolls the active file if the request asks for it and the file has batches to compact. One
    /// roll serves all logs.
    async fn roll_if_requested(&self, rewrite: &Rewrite) -> Result<(), StoreError> {
        let log = self.registry.get(rewrite.log);
        let first = log.and_then(|log| log.index.read().active.first().map(|first| first.base));
        if !rewrite.seal || first.is_none_or(|base| base >= rewrite.upto) {
            return Ok(());
        }
        self.roll_active().await
    }

    /// Asks the writer to roll the active file, and waits for the result.
    pub(super) async fn roll_active(&self) -> Result<(), StoreError> {
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::Roll(reply));
        outcome.await.unwrap_or_else(|_| Err(closed_error()))
    }

    /// The closed files in which the log has batches to compact.
    fn files_of(&self, compaction: &Compaction) -> Vec<FileId> {
        let Some(log) = self.registry.get(compaction.rewrite.log) else {
            return Vec::new();
        };
        let index = log.index.read();
        let below = |base: i64| base < compaction.rewrite.upto;
        let segments = index.segments.iter().filter(|segment| below(segment.base));
        segments.map(|segment| segment.file).collect()
    }

    /// The log's end offset (exclusive) in the closed file `id`, if it has work there.
    fn end_offset_in(&self, compaction: &Compaction, id: FileId) -> Option<i64> {
        let log = self.registry.get(compaction.rewrite.log)?;
        let index = log.index.read();
        Some(
            index
                .segment(id)
                .filter(|it| it.base < compaction.rewrite.upto)?
                .last
                .saturating_add(1),
        )
    }

    /// Skips a corrupt file, and switches the filters of its logs to [`AfterSkippedFile`].
    fn skip_corrupt(&self, id: FileId, logs: &mut BTreeMap<LogId, Compaction>) {
        tracing::debug!(path = %path(id), "compaction skipped a corrupt journal file");
        for job in logs.values_mut().filter(|job| !job.stopped) {
            let Some(end) = self.end_offset_in(job, id) else {
                continue;
            };
            job.report.upto = job.report.upto.max(end.min(job.rewrite.upto));
            // Record where the skipped data ends, and wrap the filter only the first time.
            if job.report.unsifted_upto.replace(end).is_none() {
                job.rewrite.sieve = Arc::new(AfterSkippedFile(Arc::clone(&job.rewrite.sieve)));
            }
        }
    }

    /// The filters of the logs that are still being compacted and have batches in `id`.
    fn filters_for(&self, id: FileId, logs: &BTreeMap<LogId, Compaction>) -> LogFilters {
        let uses_file = |job: &&Compaction| !job.stopped && self.end_offset_in(job, id).is_some();
        let rewrites = logs.values().filter(uses_file).map(|job| &job.rewrite);
        LogFilters::of(rewrites.map(|job| (job.log, Arc::clone(&job.sieve), Some(job.upto))))
    }

    /// Compacts one file. If a log's compaction is cancelled meanwhile, restarts without that log.
    async fn compact_file(
        &self,
        id: FileId,
        logs: &mut BTreeMap<LogId, Compaction>,
        moves: &mut Moves,
        pace: &mut Pace,
    ) -> Result<(), RewriteError> {
        loop {
            for job in logs.values_mut() {
                job.stopped = job.stopped || !job.rewrite.sieve.stands();
            }
            match self.try_compact_file(id, logs, moves, pace).await {
                Err(RewriteError::Cancelled) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_compact_file(
        &self,
        id: FileId,
        logs: &mut BTreeMap<LogId, Compaction>,
        moves: &mut Moves,
        pace: &mut Pace,
    ) -> Result<(), RewriteError> {
        let mut filters = self.filters_for(id, logs);
        // A deleted file has no live batches.
        if !self.files.has(id) || filters.is_empty() {
            return Ok(());
        }
        // The byte ranges of the file's batches that retention and deletions have left.
        let mut live = self.live_extents(id).await?;
        if let Some(target) = self.move_target(moves, id, &live, &filters).await {
            live.retain(|it| filters.has(it.log));
            self.sync_log_files(&filters).await?;
            self.stop_fenced(logs, &filters).await?;
            self.create_target(target, id).await?;
            let copied = self.replace(&[target], &live, &mut filters, pace).await;
            self.end_merge(target, &[id], copied, &mut moves.in_doubt)
                .await?;
            self.files.update_stale(id, |stale| {
                stale.topics.extend(live.iter().map(|it| it.log.topic));
            });
            self.record_progress(target, logs, &filters);
            return Ok(());
        }
        let (len, live_bytes) = (self.files.closed_len(id), total_bytes(&live));
        // If the unfiltered batches would not fit, measure the filtered size with a full dry run.
        // Nothing else frees space on a volume that compacted topics have filled.
        let low_space = self.check_space(live_bytes, len).await.is_err();
        self.dry_run(&live, &mut filters, low_space, pace).await?;
        if filters.any_changed() {
            if low_space {
                let adjust = |total: u64, (_, before, after)| total.saturating_sub(before) + after;
                self.check_space(filters.bytes().fold(live_bytes, adjust), len)
                    .await?;
            }
            self.sync_log_files(&filters).await?;
            self.stop_fenced(logs, &filters).await?;
            // Reset the state that the dry run left in the filters.
            filters = self.filters_for(id, logs);
            self.replace(&[id], &live, &mut filters, pace).await?;
        }
        self.record_progress(id, logs, &filters);
        Ok(())
    }

    /// Stops compacting the logs whose leader epoch is stale or cannot be checked. Returns
    /// [`RewriteError::Cancelled`] if there are any.
    async fn stop_fenced(
        &self,
        logs: &mut BTreeMap<LogId, Compaction>,
        filters: &LogFilters,
    ) -> Result<(), RewriteError> {
        // Queue all checks before waiting, so that they share one group commit.
        let mut requests = Vec::new();
        for job in logs.values_mut().filter(|job| filters.has(job.rewrite.log)) {
            requests.push((self.check_epoch(&job.rewrite), job));
        }
        let mut outcome = Ok(());
        for (check, job) in requests {
            if let Err(error) = check.await {
                job.stopped = true;
                job.epoch_error = Some(error);
                outcome = Err(RewriteError::Cancelled);
            }
        }
        outcome
    }

    /// Runs the filters without writing. Stops at the first change unless `scan_all` is set.
    async fn dry_run(
        &self,
        live: &[LiveExtents],
        filters: &mut LogFilters,
        scan_all: bool,
        pace: &mut Pace,
    ) -> Result<(), RewriteError> {
        let filtered = live.iter().filter(|extents| filters.has(extents.log));
        let mut windows = Windows::of(filtered, WINDOW_BYTES);
        while self
            .copy_window(&mut windows, filters, &mut NullSink, pace)
            .await?
        {
            if !scan_all && filters.any_changed() {
                break;
            }
        }
        Ok(())
    }

    /// Syncs the logs' files, so a power cut cannot lose a record that superseded a removed one
    /// (`INV-S5`).
    async fn sync_log_files(&self, filters: &LogFilters) -> Result<(), RewriteError> {
        if self.config.flush == FlushPolicy::Fsync {
            return Ok(());
        }
        let mut files = BTreeSet::new();
        for (id, ..) in filters.bytes() {
            if let Some(log) = self.registry.get(id) {
                files.extend(log.index.read().segments.iter().map(|segment| segment.file));
            }
        }
        for id in files {
            self.files.handle(id).await?.sync_data().await?;
        }
        let active = Arc::clone(&self.reclaim.active.lock());
        active.sync_data().await?;
        Ok(())
    }

    fn record_progress(
        &self,
        id: FileId,
        logs: &mut BTreeMap<LogId, Compaction>,
        filters: &LogFilters,
    ) {
        for (log, before, after) in filters.bytes() {
            let Some(job) = logs.get_mut(&log) else {
                continue;
            };
            let end = self.end_offset_in(job, id).unwrap_or(job.report.upto);
            job.report.upto = job.report.upto.max(end.min(job.rewrite.upto));
            job.report.bytes_before += before;
            job.report.bytes_after += after;
        }
    }
}
