//! Chooses the journal files to roll, rewrite or merge. The partition logs of a shard share its
//! files, so retention and topic deletion leave files that are part live data and part garbage.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::backoff::SkippedFiles;
use super::rewriter::Rewriter;
use super::stale::Erasure;
use crate::backends::journal::files::ClosedFile;
use crate::backends::journal::format::extents::from_offset;
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::shard::Log;
use crate::volume::{SpaceWatch, VolumeFile};

/// A rewrite must free at least `segment_bytes` divided by this.
pub(super) const MIN_GAIN_DIVISOR: u64 = 16;
/// Files with at most this many live bytes in total are merged even if one holds most of them.
const SMALL_MERGE_BYTES: u64 = 1 << 20;

/// State that the writer shares with the [`Rewriter`], the task that reclaims disk space.
#[derive(Debug)]
pub(crate) struct ReclaimState {
    /// Notified when more data may have become obsolete.
    pub(crate) wake: Notify,
    /// The active file. Every published change is in its group commits or its checkpoint.
    pub(crate) active: Mutex<Arc<dyn VolumeFile>>,
    /// Bytes written to the active file after the metadata checkpoints at its start.
    pub(crate) active_bytes: AtomicU64,
    /// Whether `compacted.json` may lack a move, also one of an earlier owner.
    pub(super) has_unrecorded_move: AtomicBool,
    /// Cancelled when the writer stops.
    pub(crate) stopped: CancellationToken,
}

impl ReclaimState {
    /// Creates the state for a new active file, and wakes the rewriter to check the recovered
    /// files.
    pub(crate) fn new(active: Arc<dyn VolumeFile>) -> Self {
        let state = Self {
            wake: Notify::new(),
            active: Mutex::new(active),
            active_bytes: AtomicU64::new(0),
            has_unrecorded_move: true.into(),
            stopped: CancellationToken::new(),
        };
        state.wake.notify_one();
        state
    }
}

impl Rewriter {
    /// Whether the active file has enough garbage to be rolled early and rewritten. Otherwise it
    /// rolls only when full, which never happens while appends are rejected for lack of space.
    pub(super) fn should_roll_early(&self) -> bool {
        let written = self.reclaim.active_bytes.load(Ordering::Relaxed);
        let min_gain = self.config.segment_bytes / MIN_GAIN_DIVISOR;
        if written < min_gain {
            return false;
        }
        let live = self.logs().map(|log| {
            let start = log.bounds.borrow().start;
            let index = log.index.read();
            let active = from_offset(&index.active, start).iter();
            active.map(|extent| u64::from(extent.bytes)).sum::<u64>()
        });
        let live: u64 = live.sum();
        self.is_worth_copying(live, written) && written - live >= min_gain
    }

    /// Whether `live` live bytes out of `len` are worth copying: less than half, or less than
    /// three quarters while the volume is full.
    pub(super) fn is_worth_copying(&self, live: u64, len: u64) -> bool {
        live < if self.is_volume_full() {
            len - len / 4
        } else {
            len / 2
        }
    }

    /// Whether the disk is too full for appends.
    pub(super) fn is_volume_full(&self) -> bool {
        self.config.space.as_ref().is_some_and(SpaceWatch::is_full)
    }

    pub(super) fn is_worth_rewriting(&self, live: u64, len: u64, erasure: Option<Erasure>) -> bool {
        erasure == Some(Erasure::Overdue)
            || len.saturating_sub(live) >= self.config.segment_bytes / MIN_GAIN_DIVISOR
                && (self.is_worth_copying(live, len)
                    || erasure.is_some() && (live < len / 3 * 2 || self.is_volume_full()))
    }

    /// The file whose rewrite frees the most bytes, among those worth rewriting.
    pub(super) fn pick_rewrite(
        &self,
        skipped: &SkippedFiles,
        tried: &[FileId],
    ) -> Option<(FileId, Option<Erasure>)> {
        let erasures = self.files.erasures(self.env.clock.wall_ms());
        let freed = self
            .candidates(skipped)
            .into_iter()
            .filter_map(|(id, closed, live)| {
                let live = live?;
                self.is_worth_rewriting(live, closed.len, erasures.get(&id).copied())
                    .then_some((closed.len.saturating_sub(live), id))
            });
        // Even if a corrupt log has batches there, or if only the file's header is needed.
        let overdue = erasures.iter().filter(|(id, it)| {
            **it == Erasure::Overdue
                && id.shard == self.shard.id
                && !skipped.has(**id)
                && !self.files.is_corrupt(**id)
        });
        let (_, id) = freed
            .chain(overdue.map(|it| (0, *it.0)))
            .filter(|it| !tried.contains(&it.1))
            .max()?;
        Some((id, erasures.get(&id).copied()))
    }

    pub(super) fn logs(&self) -> impl Iterator<Item = Arc<Log>> {
        self.registry
            .all()
            .into_iter()
            .filter(|log| log.shard.id == self.shard.id)
    }

    /// The estimated live bytes of the matching logs in each closed file that they reference.
    pub(super) fn live_bytes(&self, matches: impl Fn(&Log) -> bool) -> BTreeMap<FileId, u64> {
        let mut live = BTreeMap::new();
        for log in self.logs().filter(|log| matches(log)) {
            let start = log.bounds.borrow().start;
            for segment in log.index.read().segments.iter() {
                *live.entry(segment.file).or_default() += segment.bytes_from(start);
            }
        }
        live
    }

    /// The referenced closed files in order, with their estimated live bytes, or `None` for a file
    /// that must not be rewritten. Unreferenced files are about to be deleted and are omitted.
    pub(super) fn candidates(
        &self,
        skipped: &SkippedFiles,
    ) -> Vec<(FileId, ClosedFile, Option<u64>)> {
        // List the files before reading the logs. Otherwise a file closed in between would look
        // unreferenced, and its neighbors would look consecutive.
        let files = self.files.closed_files(self.shard.id).into_iter();
        let live = self.live_bytes(|_| true);
        let of_corrupt_logs = self.live_bytes(|log| log.corruption.is_some());
        let files = files.filter_map(|(id, closed)| {
            let live = *live.get(&id)?;
            // `skipped` has the files that are corrupt, or in backoff after a failed rewrite.
            let eligible = !skipped.has(id) && !of_corrupt_logs.contains_key(&id);
            let eligible = eligible && !self.files.is_corrupt(id);
            Some((id, closed, eligible.then_some(live)))
        });
        files.collect()
    }

    /// Picks the `join_files` consecutive small files with the fewest live bytes, for a merge.
    pub(super) fn pick_merge(&self, skipped: &SkippedFiles) -> Option<Vec<FileId>> {
        let count = self.config.join_files.max(2);
        let mut run: VecDeque<(FileId, u64)> = VecDeque::new();
        let mut best: Option<(u64, Vec<FileId>)> = None;
        for (id, _, live) in self.candidates(skipped) {
            // A file is in doubt if an attempt to replace it had an unknown outcome.
            let Some(live) = live.filter(|_| !self.files.is_in_doubt(id)) else {
                run.clear();
                continue;
            };
            if run
                .back()
                .is_some_and(|last| last.0.is_compacted() != id.is_compacted())
            {
                run.clear();
            }
            if run.len() == count {
                run.pop_front();
            }
            run.push_back((id, live));
            let bytes = run.iter().map(|(_, live)| live).sum();
            let fewer = best
                .as_ref()
                .is_none_or(|(best_bytes, _)| bytes < *best_bytes);
            // Avoid copying a large file again whenever a few small ones follow it.
            let balanced =
                bytes <= SMALL_MERGE_BYTES || run.iter().all(|(_, live)| *live <= bytes / 2);
            if run.len() == count && bytes <= self.config.segment_bytes && balanced && fewer {
                best = Some((bytes, run.iter().map(|(id, _)| *id).collect()));
            }
        }
        best.map(|(_, files)| files)
    }
}
