//! Compacts logs in a shared file without copying the other logs' batches.
//!
//! The surviving batches move to a new *compacted file*, and the shared file stays unchanged. This
//! is a merge of some logs into an empty, earlier file, so it survives a crash as a merge does:
//! recovery uses the earlier of two copies.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;

use super::compaction_filters::LogFilters;
use super::copy_frames::{FileEncoder, LiveExtents, total_bytes};
use super::rewriter::{RewriteError, Rewriter};
use super::select_files::MIN_GAIN_DIVISOR;
use crate::backends::journal::files::{ClosedFile, path};
use crate::backends::journal::format::compacted::{Compacted, MovedPrefix};
use crate::backends::journal::format::file_header::{FileHeader, FileId};
use crate::ids::LogId;
use crate::store::StoreError;

/// The moves of one compaction pass.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The last file that is worth leaving. A log leaves its earlier files too, to stay in order.
    last_source: Option<FileId>,
    /// The file numbers that `compacted.json` reserves for this pass.
    numbers: Range<u64>,
    /// The target of a move with an unknown outcome, for [`Rewriter::undo_merge`].
    pub(super) in_doubt: Option<FileId>,
}

fn warn(error: &StoreError) {
    tracing::warn!(%error, "failed to update compacted.json");
}

impl Rewriter {
    pub(super) async fn plan_moves(
        &self,
        logs: &BTreeSet<LogId>,
        files: &BTreeSet<FileId>,
    ) -> Moves {
        if files.is_empty() || !self.files.may_move.load(Ordering::Relaxed) {
            return Moves::default();
        }
        let others = self.live_bytes(|log| !logs.contains(&log.id));
        let worth = self.config.segment_bytes / MIN_GAIN_DIVISOR;
        let last_source = files
            .iter()
            .copied()
            .rfind(|id| !id.is_compacted() && others.get(id) >= Some(&worth));
        let mut moves = Moves {
            last_source,
            ..Moves::default()
        };
        if last_source.is_some() {
            // A canceled log makes one file start again. Without numbers, nothing moves.
            moves.numbers = self
                .update_compacted((files.len() + logs.len()) as u64, logs)
                .await
                .inspect_err(warn)
                .unwrap_or_default();
            self.reclaim
                .has_unrecorded_move
                .store(true, Ordering::Relaxed);
        }
        moves
    }

    /// Updates `compacted.json`. Returns whether a retry is needed. No move may be in doubt.
    pub(super) async fn record_moves(&self) -> bool {
        let is_behind = self.reclaim.has_unrecorded_move.load(Ordering::Relaxed)
            && self
                .files
                .closed_files(self.shard.id)
                .iter()
                .any(|it| it.0.is_compacted())
            && self
                .update_compacted(0, &BTreeSet::new())
                .await
                .inspect_err(warn)
                .is_err();
        self.reclaim
            .has_unrecorded_move
            .store(is_behind, Ordering::Relaxed);
        is_behind
    }

    /// Records the moves so far, and reserves `count` file numbers for the next ones.
    async fn update_compacted(
        &self,
        count: u64,
        moving: &BTreeSet<LogId>,
    ) -> Result<Range<u64>, StoreError> {
        let shard = self.shard.id;
        let old = Compacted::read(&self.claim, shard).await?;
        // An operator may have restored or replaced the file.
        let used = self
            .files
            .closed_files(shard)
            .into_iter()
            .filter_map(|it| it.0.compacted_number());
        let first = used.fold(old.next_file, |next, used| next.max(used + 1));
        let logs = self.logs().filter_map(|log| {
            let last = log
                .index
                .read()
                .segments
                .iter()
                .take_while(|it| it.file.is_compacted())
                .last();
            let end = old
                .end_of(log.id, log.create_lsn)
                .max(last.map_or(0, |it| it.last + 1));
            (end > 0).then(|| {
                (
                    log.id.to_string(),
                    MovedPrefix {
                        create_lsn: log.create_lsn,
                        end,
                    },
                )
            })
        });
        let mut stale_topics = self.files.stale_topics(shard);
        stale_topics.extend(moving.iter().map(|it| it.topic));
        if first == 0 {
            tracing::info!(
                shard = shard.0,
                "starting to write journal format 3, which release 0.2 cannot read"
            );
        }
        let new = Compacted {
            stale_topics,
            next_file: first.saturating_add(count),
            logs: logs.collect(),
        };
        // A closing shard unregisters its logs.
        self.shard.check()?;
        new.write(&self.claim, shard).await?;
        Ok(first..new.next_file)
    }

    /// The file to move the batches of `filters` to, or `None` to compact `source` in place.
    pub(super) async fn move_target(
        &self,
        moves: &mut Moves,
        source: FileId,
        live: &[LiveExtents],
        filters: &LogFilters,
    ) -> Option<FileId> {
        moves
            .last_source
            .filter(|last| source <= *last && !source.is_compacted())?;
        let mut bytes = 0;
        for moved in live.iter().filter(|it| filters.has(it.log)) {
            let log = self.registry.get(moved.log)?;
            // An earlier file may have been skipped.
            log.index
                .read()
                .segments
                .iter()
                .find(|it| !it.file.is_compacted())
                .filter(|it| it.file == source)?;
            bytes += total_bytes(std::slice::from_ref(moved));
        }
        // A move frees nothing by itself, so it must not use the reserve.
        let mut space = self.files.volume().space().await.ok()?;
        space.free = space.free.checked_sub(bytes)?;
        if self.is_volume_full() || self.config.reserve.is_breached(space) {
            return None;
        }
        Some(FileId::compacted(source.shard, moves.numbers.next()?))
            .filter(|target| *target < source)
    }

    /// Creates an empty compacted file for batches of `source`. If this fails and leaves the file,
    /// the next recovery deletes it.
    pub(super) async fn create_target(
        &self,
        id: FileId,
        source: FileId,
    ) -> Result<(), RewriteError> {
        let end_lsn = self.merged_header(&[source]).await?.end_lsn(0);
        let header = FileHeader {
            id,
            first_lsn: 0,
            previous_len: 0,
            original_len: Some(end_lsn),
            unsynced: false,
        };
        let mut out = FileEncoder::new(header);
        let bytes = [vec![out.end_commit().1], out.footer()].concat().concat();
        let closed = ClosedFile {
            len: bytes.len() as u64,
            has_footer: true,
        };
        self.claim.put(&path(id), bytes.into()).await?;
        self.files.add(id, closed, Some(out.index));
        Ok(())
    }
}
