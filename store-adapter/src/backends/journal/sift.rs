//! Compaction in the journal: batches of some logs pass a sieve while their file is written anew.
//!
//! Files are taken in order of offset, and a log is left where one of its files could not be
//! written: what made a batch needless may not go before that batch. A damaged file will never be
//! written, so it is passed over, and the sieves are told that they are behind it.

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

/// A log that is being sifted.
#[derive(Debug)]
struct Sifting {
    rewrite: Rewrite,
    reply: Reply<Rewritten>,
    report: Rewritten,
    /// Whether a file of it could not be done: no later one is.
    stopped: bool,
    /// Why, if it was refused.
    refused: Option<StoreError>,
}

/// A sieve behind a file that was passed over.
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

/// Takes frames to see what the sieves make of them.
struct Nowhere;

impl Taker for Nowhere {
    fn take(&mut self, _frame: &Frame, _batch: &Bytes) {}
}

impl Rewriter {
    /// Does all rewrites that wait, file by file, and between two of them what gives back what was
    /// given up meanwhile: there may be as many as the shard has. Whether something of that may go
    /// better later. An error: the shard has ended.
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
                // It is gone: nobody needs it any more.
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

    /// The rewrites whose epochs hold their logs.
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

    /// Whether the epoch still holds the log: a trim that moves nothing is refused otherwise.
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

    /// Has the file that is being written closed, if something to be sifted is in it. For several
    /// logs it is closed once.
    async fn seal(&self, rewrite: &Rewrite) -> Result<(), StoreError> {
        let log = self.registry.get(rewrite.log);
        let first = log.and_then(|log| log.index.read().active.first().map(|first| first.base));
        if !rewrite.seal || first.is_none_or(|base| base >= rewrite.upto) {
            return Ok(());
        }
        self.leave_current().await
    }

    /// Has the file that is being written closed.
    pub(super) async fn leave_current(&self) -> Result<(), StoreError> {
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::Roll(reply));
        outcome.await.unwrap_or_else(|_| Err(closed()))
    }

    /// The closed files in which the log has something to be sifted.
    fn files_of(&self, sifting: &Sifting) -> Vec<FileId> {
        let Some(log) = self.registry.get(sifting.rewrite.log) else {
            return Vec::new();
        };
        let index = log.index.read();
        let below = |base: i64| base < sifting.rewrite.upto;
        let segments = index.sealed.iter().filter(|segment| below(segment.base));
        segments.map(|segment| segment.file).collect()
    }

    /// Behind the last offset of the log in a closed file.
    fn segment(&self, sifting: &Sifting, id: FileId) -> Option<i64> {
        let log = self.registry.get(sifting.rewrite.log)?;
        let index = log.index.read();
        Some(index.segment(id)?.last.saturating_add(1))
    }

    /// Lets the logs go on behind a file that has to stay as it is.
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

    /// The sieves of the logs that go on and have something in a file.
    fn sifters(&self, id: FileId, logs: &BTreeMap<LogId, Sifting>) -> Sifters {
        let here = |one: &&Sifting| !one.stopped && self.segment(one, id).is_some();
        let rewrites = logs.values().filter(here).map(|one| &one.rewrite);
        Sifters::of(rewrites.map(|one| (one.log, Arc::clone(&one.sieve), Some(one.upto))))
    }

    /// Sifts one file; where a log drops out meanwhile, once more for the others.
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
        // Of one that is not there nobody needs anything any more.
        if !self.files.has(id) || sifters.is_empty() {
            return Ok(());
        }
        let needed = self.needed(id).await?;
        let (len, most) = (self.files.closed_len(id), bytes_of(&needed));
        // Where not all of it would fit, it counts how much is left: nothing else makes room on a
        // volume that compacted topics have filled.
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

    /// Stops the logs whose epochs do not hold them any more, or of which that can't be told now.
    /// [`Failed::Withdrawn`] if there are any.
    async fn stop_fenced(
        &self,
        logs: &mut BTreeMap<LogId, Sifting>,
        sifters: &Sifters,
    ) -> Result<(), Failed> {
        // All at once: they share a round of the writer.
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

    /// Shows the sieves their batches and writes nothing: until they change something, or `all`.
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

    /// A power cut must not take back the record for which an older one goes.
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
