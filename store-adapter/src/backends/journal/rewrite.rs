//! Reclaims disk space by rewriting closed journal files with only their live batches.
//!
//! A file that no log references is simply deleted. Any other file is rewritten once less than half
//! of it is live. The complete, synced copy replaces it in one rename under the shard's claim. File
//! and offset order is therefore preserved, a crash leaves either the old or the new file, and a
//! fenced owner changes nothing. Rewrites run in the background, one file at a time, for at most
//! half of the time.
//!
//! Compaction rewrites files the same way, filtering the batches of some logs. It pauses only to
//! keep to its byte limit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::copying::{Needed, Output, Taker, bytes_of, data_len};
use super::extents::{FileIndex, Segment, from_offset};
use super::file::{FILE_HEADER_LEN, FileHeader, FileId};
use super::files::{Closed, Files, path};
use super::garbage::Garbage;
use super::keeper::Job;
use super::left_alone::LeftAlone;
use super::round::footer;
use super::shard::{Log, Registry, Shard};
use super::sifter::Sifters;
use super::windows::Windows;
use super::{FlushPolicy, JournalConfig};
use crate::fault::{Fault, planted};
use crate::ids::LogId;
use crate::runtime::{Env, Pace};
use crate::volume::VolumeError;
use crate::volume::owned::{Claim, Draft, OwnedError};

/// Delay before a pass, so that one pass handles several trims and deletions.
const GATHER: Duration = Duration::from_millis(200);
/// Delay before a retry after an error.
const RETRY: Duration = Duration::from_secs(5);
/// Buffered bytes at which a rewrite writes a group commit, checked after each read window.
const ROUND_BYTES: usize = 1 << 20;

/// The background task that rewrites, compacts and merges the files of one shard.
#[derive(Debug)]
pub(crate) struct Rewriter {
    pub(crate) env: Env,
    pub(crate) config: JournalConfig,
    pub(crate) files: Arc<Files>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) claim: Arc<Claim>,
    pub(crate) garbage: Arc<Garbage>,
    pub(crate) keeper: mpsc::Sender<Job>,
}

/// Why a rewrite failed or was skipped.
#[derive(Debug)]
pub(super) enum Failed {
    /// This file does not match its index. It is not rewritten again.
    Damaged(FileId),
    /// The shard was closed or has a new owner.
    Ended,
    /// More of the file is live than estimated.
    NotWorth,
    /// Compaction of one of the file's logs was cancelled or fenced.
    Withdrawn,
    /// There is not enough free space for the copy.
    NoRoom,
    /// An I/O step failed and nothing changed. A retry may succeed.
    Step(VolumeError),
    /// The copy may or may not have replaced the file. Readers keep using the old file, which is
    /// still valid, until a later rewrite succeeds.
    Unsure(VolumeError),
}

impl From<VolumeError> for Failed {
    fn from(error: VolumeError) -> Self {
        Self::Step(error)
    }
}

impl From<OwnedError> for Failed {
    fn from(error: OwnedError) -> Self {
        match error {
            OwnedError::Stale => Self::Ended,
            OwnedError::NotApplied(error) => Self::Step(error),
            OwnedError::MaybeApplied(error) => Self::Unsure(error),
            OwnedError::Damaged { path, why } => Self::Step(VolumeError::Io {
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
        self.shard.rewrites.close();
    }

    async fn work(&self) {
        let mut left_alone = LeftAlone::default();
        let mut unsettled = None;
        let mut again = false;
        loop {
            tokio::select! {
                biased;
                () = self.garbage.ended.cancelled() => return,
                () = self.garbage.more.notified() => {}
                () = self.shard.rewrites.pushed() => {}
                () = self.env.clock.sleep(RETRY), if again => {}
            }
            tokio::select! {
                biased;
                () = self.garbage.ended.cancelled() => return,
                () = self.env.clock.sleep(GATHER) => {}
            }
            match self.look(&mut left_alone, &mut unsettled).await {
                Ok(more) => again = more,
                Err(_) => return,
            }
        }
    }

    /// Runs one pass of compaction, space reclamation and merging. Returns whether a retry is
    /// needed. Fails only if the shard was closed or lost.
    async fn look(
        &self,
        left_alone: &mut LeftAlone,
        unsettled: &mut Option<FileId>,
    ) -> Result<bool, Failed> {
        let mut again = left_alone.wake(self.env.clock.monotonic(), |id| self.files.has(id));
        let settled = self.settle(left_alone, unsettled).await?;
        again |= self.is_current_garbage() && self.leave_current().await.is_err();
        if !settled {
            self.shard
                .rewrites
                .refuse("the outcome of a journal file merge is still unknown");
            // Reclaiming is still safe: trims and deletions hold whichever file survives a crash.
            self.give_back(left_alone).await?;
            return Ok(true);
        }
        again |= self.sift(left_alone).await?;
        again |= self.give_back(left_alone).await?;
        Ok(again | self.join(left_alone, unsettled).await?)
    }

    /// Rewrites the files that are mostly garbage. Returns whether a retry is needed. Fails only if
    /// the shard was closed or lost.
    pub(super) async fn give_back(&self, left_alone: &mut LeftAlone) -> Result<bool, Failed> {
        let mut again = false;
        // Each file is tried at most once per pass.
        let mut passed = Vec::new();
        while let Some((id, closed)) = self.pick(left_alone, &passed) {
            passed.push(id);
            match self.rewrite(id, closed.len).await {
                Ok(()) | Err(Failed::NotWorth) => {}
                Err(Failed::Ended) => return Err(Failed::Ended),
                // The file became unreferenced and was deleted during the rewrite.
                Err(Failed::Step(_)) if !self.files.has(id) => {}
                Err(failed) => again |= self.note(id, failed, left_alone),
            }
        }
        Ok(again)
    }

    /// Logs and records a failed rewrite. Returns whether a retry may succeed.
    pub(super) fn note(&self, id: FileId, failed: Failed, left_alone: &mut LeftAlone) -> bool {
        let path = path(id);
        match failed {
            Failed::Ended | Failed::NotWorth | Failed::Withdrawn => false,
            Failed::Damaged(id) => {
                if self.files.damaged(id) {
                    let path = super::files::path(id);
                    tracing::error!(%path, "journal file is corrupt; leaving it in place");
                }
                left_alone.damaged(id);
                false
            }
            Failed::NoRoom => {
                tracing::debug!(%path, "not enough free space to rewrite a journal file");
                true
            }
            Failed::Unsure(error) => {
                tracing::warn!(
                    %path,
                    %error,
                    "journal file rewrite failed; the outcome is unknown"
                );
                true
            }
            Failed::Step(error) => {
                tracing::warn!(%path, %error, "failed to rewrite a journal file");
                // No backoff for a full volume: space may be freed at any moment.
                if !matches!(error, VolumeError::NoSpace { .. }) {
                    left_alone.failed(id, self.env.clock.monotonic());
                }
                true
            }
        }
    }

    async fn rewrite(&self, id: FileId, len: u64) -> Result<(), Failed> {
        let needed = self.needed(id).await?;
        if !self.is_worth(bytes_of(&needed), len) {
            return Err(Failed::NotWorth);
        }
        self.check_room(bytes_of(&needed), len).await?;
        self.replace_unsifted(id, &needed).await
    }

    /// Checks that there is free space for a copy of `kept` bytes that replaces `len` bytes.
    pub(super) async fn check_room(&self, kept: u64, len: u64) -> Result<(), Failed> {
        let Ok(space) = self.files.volume().space().await else {
            return Ok(());
        };
        let fits = if self.is_worth(kept, len) {
            self.config.reserve.has_room_to_free(kept, space)
        } else {
            self.config.reserve.has_room_for(kept, space)
        };
        fits.then_some(()).ok_or(Failed::NoRoom)
    }

    /// Rewrites a file with all of its live batches, without a compaction filter.
    pub(super) async fn replace_unsifted(
        &self,
        id: FileId,
        needed: &[Needed],
    ) -> Result<(), Failed> {
        let (mut sifters, mut pace) = (Sifters::default(), Pace::new(&self.env.clock, None));
        self.replace(&[id], needed, &mut sifters, &mut pace).await?;
        Ok(())
    }

    /// Replaces the first of the consecutive `files` with the live batches of all of them, filtered
    /// by `sifters`. Returns each log's segment in the new file.
    pub(super) async fn replace(
        &self,
        files: &[FileId],
        needed: &[Needed],
        sifters: &mut Sifters,
        pace: &mut Pace,
    ) -> Result<Vec<(LogId, Segment)>, Failed> {
        let header = self.header_over(files).await?;
        let draft = self.claim.begin().await?;
        match self.fill(header, needed, sifters, &draft, pace).await {
            Ok((closed, index)) => self.put(files, closed, index, draft).await,
            Err(failed) => {
                self.claim.abandon(draft).await;
                Err(failed)
            }
        }
    }

    /// Builds the new file's header: that of the first file, extended to the LSN range of all.
    async fn header_over(&self, files: &[FileId]) -> Result<FileHeader, Failed> {
        let (Some(first), Some(last)) = (files.first(), files.last()) else {
            return Err(Failed::NotWorth);
        };
        let (first, last) = (self.header(*first).await?, self.header(*last).await?);
        let end = match last.rewritten {
            Some(_) => last.end_lsn(0),
            None => last.end_lsn(data_len(&self.files, last.id).await?),
        };
        let answers = end.checked_sub(first.first_lsn);
        Ok(FileHeader {
            rewritten: Some(answers.ok_or(Failed::Damaged(last.id))?),
            unsynced: false,
            ..first
        })
    }

    async fn header(&self, id: FileId) -> Result<FileHeader, Failed> {
        let file = self.files.handle(id).await?;
        let bytes = file.read_at(0, FILE_HEADER_LEN).await?;
        FileHeader::decode(id, &bytes).map_err(|_| Failed::Damaged(id))
    }

    /// Returns each log's live extents in `id`. The trims and deletions that made the rest obsolete
    /// are durable on return (`INV-S5`).
    pub(super) async fn needed(&self, id: FileId) -> Result<Vec<Needed>, Failed> {
        let index = self.files.index(id).await?;
        let mut all = Vec::new();
        for (log, extents) in &index.logs {
            let Some(log) = self.registry.get(*log).filter(|log| self.has(log, id)) else {
                continue;
            };
            let start = log.bounds.borrow().start;
            let extents = from_offset(extents, start).to_vec();
            all.push(Needed {
                log: log.id,
                file: id,
                start,
                extents,
            });
        }
        if self.config.flush == FlushPolicy::Os {
            // Otherwise a power cut could undo a trim whose batches the rewrite has dropped.
            let current = Arc::clone(&self.garbage.current.lock());
            current.sync_data().await?;
        }
        Ok(all)
    }

    /// Replaces the logs' estimated segment sizes with the actual sizes in the rewritten file.
    fn summarise(&self, logs: &[(LogId, Segment)]) {
        for &(log, now) in logs {
            let Some(log) = self.registry.get(log) else {
                continue;
            };
            log.index.write().sealed.update(now);
        }
    }

    fn has(&self, log: &Log, id: FileId) -> bool {
        let index = log.index.read();
        // During a roll, the closed file may still be the active file of some logs.
        let sealed = index.has(id);
        log.shard.id == self.shard.id && (sealed || index.active_file == Some(id))
    }

    /// Streams the live batches to `draft`, followed by the footer.
    async fn fill(
        &self,
        header: FileHeader,
        needed: &[Needed],
        sifters: &mut Sifters,
        draft: &Draft,
        pace: &mut Pace,
    ) -> Result<(Closed, FileIndex), Failed> {
        let seed = header.id.seed();
        let mut out = Output::new(header);
        let mut windows = Windows::of(needed.iter());
        while self.copy(&mut windows, sifters, &mut out, pace).await? {
            if out.round.len() >= ROUND_BYTES {
                self.write(&mut out, draft, pace).await?;
            }
        }
        self.write(&mut out, draft, pace).await?;
        let position = out.position;
        let footer = footer(out.index.encode_footer(position), seed, position);
        let len: usize = footer.iter().map(Bytes::len).sum();
        draft.file().write_at(position, &footer).await?;
        if !sifters.stand() {
            return Err(Failed::Withdrawn);
        }
        let closed = Closed {
            len: position.saturating_add(len as u64),
            footer: true,
        };
        Ok((closed, out.index))
    }

    /// Writes and syncs one group commit, then throttles.
    async fn write(&self, out: &mut Output, draft: &Draft, pace: &mut Pace) -> Result<(), Failed> {
        let (position, bytes) = out.close();
        let counters = &self.config.counters;
        let len = bytes.len() as u64;
        counters.rewritten_bytes.fetch_add(len, Ordering::Relaxed);
        draft.file().write_at(position, &[bytes]).await?;
        if !planted(Fault::DraftNotSynced) {
            draft.file().sync_data().await?;
        }
        self.rest(pace, len).await
    }

    /// Filters the next read window into `out`. Returns `false` if no window is left.
    pub(super) async fn copy(
        &self,
        windows: &mut Windows<'_>,
        sifters: &mut Sifters,
        out: &mut (impl Taker + Send),
        pace: &mut Pace,
    ) -> Result<bool, Failed> {
        let Some(window) = self.unless_ended(windows.next(&self.files)).await?? else {
            sifters.end(out);
            return Ok(false);
        };
        let read = window.read;
        sifters.take(window, out).map_err(Failed::Damaged)?;
        self.rest(pace, read).await?;
        Ok(true)
    }

    /// Throttles after `bytes` of I/O. The byte limit is ignored while the volume is full.
    async fn rest(&self, pace: &mut Pace, bytes: u64) -> Result<(), Failed> {
        let counted = if self.is_full() { 0 } else { bytes };
        self.unless_ended(pace.after(counted)).await
    }

    /// Waits for `step`, unless the shard closes first.
    async fn unless_ended<T>(&self, step: impl Future<Output = T>) -> Result<T, Failed> {
        tokio::select! {
            biased;
            () = self.garbage.ended.cancelled() => Err(Failed::Ended),
            done = step => Ok(done),
        }
    }

    async fn put(
        &self,
        files: &[FileId],
        closed: Closed,
        index: FileIndex,
        draft: Draft,
    ) -> Result<Vec<(LogId, Segment)>, Failed> {
        let Some((&id, others)) = files.split_first() else {
            return Err(Failed::NotWorth);
        };
        if let Err(error) = self.files.hold(id).await {
            self.claim.abandon(draft).await;
            return Err(error.into());
        }
        let before = self.files.closed_len(id);
        // A closing shard unregisters its logs, so the copy may have omitted live batches.
        if self.garbage.ended.is_cancelled() {
            self.files.kept(id);
            self.claim.abandon(draft).await;
            return Err(Failed::Ended);
        }
        match self.claim.finish(draft, &path(id)).await {
            Ok(()) => {
                let mut freed = before;
                for other in others {
                    freed = freed.saturating_add(self.files.closed_len(*other));
                    self.files.count(*other);
                }
                freed = freed.saturating_sub(closed.len);
                tracing::debug!(path = %path(id), freed, "rewrote a journal file");
                let logs = index.logs.iter();
                let logs = logs.filter_map(|(log, all)| Some((*log, Segment::of(id, all)?)));
                let logs: Vec<_> = logs.collect();
                // After a merge the writer updates the segments, because it holds the file
                // refcounts.
                if others.is_empty() {
                    self.summarise(&logs);
                }
                let doomed = self.files.swapped(id, closed, index);
                let counters = &self.config.counters;
                counters.rewrites.fetch_add(1, Ordering::Relaxed);
                counters.freed_bytes.fetch_add(freed, Ordering::Relaxed);
                self.remove_if(doomed, id).await;
                Ok(logs)
            }
            // Readers keep their handle to the old file, whether or not it was replaced.
            Err(OwnedError::MaybeApplied(error)) => {
                self.remove_if(self.files.unsure(id), id).await;
                Err(Failed::Unsure(error))
            }
            // The new owner cleans up.
            Err(OwnedError::Stale) => {
                self.files.kept(id);
                Err(Failed::Ended)
            }
            Err(error) => {
                self.remove_if(self.files.kept(id), id).await;
                Err(error.into())
            }
        }
    }

    /// Requests the deletion of a file that became unreferenced (`doomed`) during its rewrite.
    async fn remove_if(&self, doomed: bool, id: FileId) {
        if doomed && self.keeper.send(Job::Remove(id, None)).await.is_err() {
            tracing::debug!("cleanup task has stopped; the shard's next owner will clean up");
        }
    }
}
