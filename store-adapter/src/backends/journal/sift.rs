//! Log compaction in the journal: rewrites files through each log's compaction filter ([`Sieve`]).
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

use super::FlushPolicy;
use super::asked::{Asked, closed};
use super::copying::{Needed, Taker, bytes_of};
use super::file::FileId;
use super::files::path;
use super::frame::Frame;
use super::left_alone::LeftAlone;
use super::queue::{Command, Reply, answer};
use super::rewrite::{Failed, Rewriter};
use super::sifter::Sifters;
use super::windows::Windows;
use crate::ids::LogId;
use crate::runtime::Pace;
use crate::store::{Commit, Left, Op, Rewrite, Rewritten, Sieve, StoreError, StoredBatch};

/// The compaction of one log, in progress.
#[derive(Debug)]
struct Sifting {
    rewrite: Rewrite,
    reply: Reply<Rewritten>,
    report: Rewritten,
    /// Set when a file fails or the compaction is cancelled. Later files are then skipped.
    stopped: bool,
    /// The error from a failed leader epoch check.
    refused: Option<StoreError>,
}

/// Wraps a log's filter after a corrupt file was skipped.
#[derive(Debug)]
struct BehindUnsifted(Arc<dyn Sieve>);

impl Sieve for BehindUnsifted {
    fn sift(&self, batch: &StoredBatch) -> Left {
        self.0.sift_behind_unsifted(batch)
    }

    fn stands(&self) -> bool {
        self.0.stands()
    }
}

/// Discards frames, for a dry run of the filters.
struct Nowhere;

impl Taker for Nowhere {
    fn take(&mut self, _frame: &Frame, _batch: &Bytes) {}
}

impl Rewriter {
    /// Runs all queued compactions, file by file. They may span the whole shard, so newly freed
    /// space is reclaimed between files. Returns whether a retry is needed. Fails only if the shard
    /// was closed or lost.
    pub(super) async fn sift(&self, left_alone: &mut LeftAlone) -> Result<bool, Failed> {
        let asked = self.shard.rewrites.take();
        let mut logs = self.admit(asked).await;
        let files: BTreeSet<FileId> = logs.values().flat_map(|one| self.files_of(one)).collect();
        let mut outcome = Ok(());
        let mut again = false;
        let limits = logs.values().filter_map(|one| one.rewrite.bytes_per_second);
        let mut pace = Pace::of_bytes(&self.env.clock, limits.min());
        for id in files {
            if outcome.is_ok() && self.garbage.more.notified().now_or_never().is_some() {
                match self.give_back(left_alone).await {
                    Ok(more) => again |= more,
                    Err(ended) => outcome = Err(ended),
                }
            }
            if self.garbage.ended.is_cancelled() {
                outcome = Err(Failed::Ended);
            }
            if outcome.is_err() || logs.values().all(|one| one.stopped) {
                break;
            }
            if left_alone.is_damaged(id) || self.files.is_damaged(id) {
                self.pass_over(id, &mut logs);
                continue;
            }
            match self.sift_file(id, &mut logs, &mut pace).await {
                Ok(()) => {}
                Err(damaged @ Failed::Damaged(_)) => {
                    self.note(id, damaged, left_alone);
                    self.pass_over(id, &mut logs);
                }
                Err(Failed::Ended) => outcome = Err(Failed::Ended),
                // The file became unreferenced and was deleted during the rewrite.
                Err(Failed::Step(_)) if !self.files.has(id) => {}
                Err(failed) => {
                    again |= self.note(id, failed, left_alone);
                    for one in logs
                        .values_mut()
                        .filter(|one| self.segment(one, id).is_some())
                    {
                        one.stopped = true;
                    }
                }
            }
        }
        for one in logs.into_values() {
            let refused = one.refused.or_else(|| outcome.is_err().then(closed));
            let refused = refused.filter(|_| one.report.bytes_before == 0);
            answer(one.reply, refused.map_or(Ok(one.report), Err));
        }
        outcome.map(|()| again)
    }

    /// Accepts the requests with a current leader epoch, one per log, and rejects the rest.
    async fn admit(&self, asked: Vec<Asked>) -> BTreeMap<LogId, Sifting> {
        let mut logs = BTreeMap::new();
        for Asked { rewrite, reply } in asked {
            let id = rewrite.log;
            if logs.contains_key(&id) {
                let twice = "the log is already being compacted".to_owned();
                answer(reply, Err(StoreError::Unavailable(twice)));
                continue;
            }
            let may = match self.check_epoch(&rewrite).await {
                Ok(()) => self.seal(&rewrite).await,
                refused => refused,
            };
            if let Err(error) = may {
                answer(reply, Err(error));
                continue;
            }
            let log = self.registry.get(id);
            let start = log.map_or(0, |log| log.bounds.borrow().start);
            let report = Rewritten {
                upto: start,
                ..Rewritten::default()
            };
            let sifting = Sifting {
                rewrite,
                reply,
                report,
                stopped: false,
                refused: None,
            };
            logs.insert(id, sifting);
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
        self.shard.queue.push(Command::Group(vec![trim], reply));
        outcome
    }

    /// Rolls the active file if the request asks for it and the file has batches to compact. One
    /// roll serves all logs.
    async fn seal(&self, rewrite: &Rewrite) -> Result<(), StoreError> {
        let log = self.registry.get(rewrite.log);
        let first = log.and_then(|log| log.index.read().active.first().map(|first| first.base));
        if !rewrite.seal || first.is_none_or(|base| base >= rewrite.upto) {
            return Ok(());
        }
        self.leave_current().await
    }

    /// Asks the writer to roll the active file, and waits for the result.
    pub(super) async fn leave_current(&self) -> Result<(), StoreError> {
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::Roll(reply));
        outcome.await.unwrap_or_else(|_| Err(closed()))
    }

    /// The closed files in which the log has batches to compact.
    fn files_of(&self, sifting: &Sifting) -> Vec<FileId> {
        let Some(log) = self.registry.get(sifting.rewrite.log) else {
            return Vec::new();
        };
        let index = log.index.read();
        let below = |base: i64| base < sifting.rewrite.upto;
        let segments = index.sealed.iter().filter(|segment| below(segment.base));
        segments.map(|segment| segment.file).collect()
    }

    /// The log's end offset (exclusive) in the closed file `id`, if it has batches there.
    fn segment(&self, sifting: &Sifting, id: FileId) -> Option<i64> {
        let log = self.registry.get(sifting.rewrite.log)?;
        let index = log.index.read();
        Some(index.segment(id)?.last.saturating_add(1))
    }

    /// Skips a corrupt file, and switches the filters of its logs to [`BehindUnsifted`].
    fn pass_over(&self, id: FileId, logs: &mut BTreeMap<LogId, Sifting>) {
        tracing::debug!(path = %path(id), "compaction skipped a corrupt journal file");
        for one in logs.values_mut().filter(|one| !one.stopped) {
            let Some(behind) = self.segment(one, id) else {
                continue;
            };
            one.report.upto = one.report.upto.max(behind.min(one.rewrite.upto));
            if one.report.unsifted_upto.replace(behind).is_none() {
                one.rewrite.sieve = Arc::new(BehindUnsifted(Arc::clone(&one.rewrite.sieve)));
            }
        }
    }

    /// The filters of the logs that are still being compacted and have batches in `id`.
    fn sifters(&self, id: FileId, logs: &BTreeMap<LogId, Sifting>) -> Sifters {
        let here = |one: &&Sifting| !one.stopped && self.segment(one, id).is_some();
        let rewrites = logs.values().filter(here).map(|one| &one.rewrite);
        Sifters::of(rewrites.map(|one| (one.log, Arc::clone(&one.sieve), Some(one.upto))))
    }

    /// Compacts one file. If a log's compaction is cancelled meanwhile, restarts without that log.
    async fn sift_file(
        &self,
        id: FileId,
        logs: &mut BTreeMap<LogId, Sifting>,
        pace: &mut Pace,
    ) -> Result<(), Failed> {
        loop {
            for one in logs.values_mut() {
                one.stopped = one.stopped || !one.rewrite.sieve.stands();
            }
            match self.try_file(id, logs, pace).await {
                Err(Failed::Withdrawn) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_file(
        &self,
        id: FileId,
        logs: &mut BTreeMap<LogId, Sifting>,
        pace: &mut Pace,
    ) -> Result<(), Failed> {
        let mut sifters = self.sifters(id, logs);
        // A deleted file has no live batches.
        if !self.files.has(id) || sifters.is_empty() {
            return Ok(());
        }
        let needed = self.needed(id).await?;
        let (len, most) = (self.files.closed_len(id), bytes_of(&needed));
        // If the unfiltered batches would not fit, measure the filtered size with a full dry run.
        // Nothing else frees space on a volume that compacted topics have filled.
        let scarce = self.check_room(most, len).await.is_err();
        self.rehearse(&needed, &mut sifters, scarce, pace).await?;
        if sifters.change_something() {
            if scarce {
                let less = |kept: u64, (_, before, after)| kept.saturating_sub(before) + after;
                self.check_room(sifters.bytes().fold(most, less), len)
                    .await?;
            }
            self.make_settled_durable(&sifters).await?;
            self.stop_fenced(logs, &sifters).await?;
            sifters = self.sifters(id, logs);
            self.replace(&[id], &needed, &mut sifters, pace).await?;
        }
        self.done(id, logs, &sifters);
        Ok(())
    }

    /// Stops compacting the logs whose leader epoch is stale or cannot be checked. Returns
    /// [`Failed::Withdrawn`] if there are any.
    async fn stop_fenced(
        &self,
        logs: &mut BTreeMap<LogId, Sifting>,
        sifters: &Sifters,
    ) -> Result<(), Failed> {
        // Queue all checks before waiting, so that they share one group commit.
        let mut asked = Vec::new();
        for one in logs.values_mut().filter(|one| sifters.has(one.rewrite.log)) {
            asked.push((self.check_epoch(&one.rewrite), one));
        }
        let mut outcome = Ok(());
        for (holds, one) in asked {
            if let Err(error) = holds.await {
                one.stopped = true;
                one.refused = Some(error);
                outcome = Err(Failed::Withdrawn);
            }
        }
        outcome
    }

    /// Runs the filters without writing. Stops at the first change unless `all` is set.
    async fn rehearse(
        &self,
        needed: &[Needed],
        sifters: &mut Sifters,
        all: bool,
        pace: &mut Pace,
    ) -> Result<(), Failed> {
        let mut windows = Windows::of(needed.iter().filter(|one| sifters.has(one.log)));
        while self.copy(&mut windows, sifters, &mut Nowhere, pace).await? {
            if !all && sifters.change_something() {
                break;
            }
        }
        Ok(())
    }

    /// Syncs the logs' files, so a power cut cannot lose a record that superseded a removed one
    /// (`INV-S5`).
    async fn make_settled_durable(&self, sifters: &Sifters) -> Result<(), Failed> {
        if self.config.flush == FlushPolicy::Fsync {
            return Ok(());
        }
        let mut files = BTreeSet::new();
        for (id, ..) in sifters.bytes() {
            if let Some(log) = self.registry.get(id) {
                files.extend(log.index.read().sealed.iter().map(|segment| segment.file));
            }
        }
        for id in files {
            self.files.handle(id).await?.sync_data().await?;
        }
        let current = Arc::clone(&self.garbage.current.lock());
        current.sync_data().await?;
        Ok(())
    }

    fn done(&self, id: FileId, logs: &mut BTreeMap<LogId, Sifting>, sifters: &Sifters) {
        for (log, before, after) in sifters.bytes() {
            let Some(one) = logs.get_mut(&log) else {
                continue;
            };
            let behind = self.segment(one, id).unwrap_or(one.report.upto);
            one.report.upto = one.report.upto.max(behind.min(one.rewrite.upto));
            one.report.bytes_before += before;
            one.report.bytes_after += after;
        }
    }
}
