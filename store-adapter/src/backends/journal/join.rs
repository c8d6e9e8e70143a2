//! Merges consecutive small journal files into one.
//!
//! A log's last batches, or a filler batch left by compaction, can keep a file referenced forever,
//! so small files would accumulate. A merge rewrites the first file of a run with the live batches
//! of all of them, and deletes the others after the rename. Like any file, the result covers one
//! contiguous range of LSNs and one contiguous range of offsets per log.
//!
//! Until the others are deleted, batches exist in two files, and recovery uses the earlier one
//! (`index_logs`). So the others must not be compacted once the merged file may be in place:
//! records removed from them could reappear from the merged file.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::asked::closed;
use super::copying::bytes_of;
use super::extents::Segment;
use super::file::FileId;
use super::left_alone::LeftAlone;
use super::queue::{Command, Reply, answer};
use super::rewrite::{Failed, Rewriter};
use super::sifter::Sifters;
use super::writer::Writer;
use crate::fault::{Fault, planted};
use crate::ids::LogId;
use crate::record::batch::BatchHeader;
use crate::record::rebuild::is_filler;
use crate::runtime::Pace;
use crate::store::{Left, Sieve, StoreError, StoredBatch};

/// The outcome of a merge, sent to the writer.
#[derive(Debug)]
pub(crate) struct Joined {
    /// The target file, on which [`Command::Keep`] took a reference.
    pub(super) into: FileId,
    /// The files merged into it; empty if the merge failed.
    pub(super) from: Vec<FileId>,
    /// Each log's segment in the merged file.
    pub(super) logs: Vec<(LogId, Segment)>,
}

/// A filter that drops filler batches, since the next frame can cover their offsets.
#[derive(Debug)]
struct Fillers;

impl Sieve for Fillers {
    fn sift(&self, batch: &StoredBatch) -> Left {
        match BatchHeader::read(&batch.bytes) {
            Ok(header) if is_filler(&header) || planted(Fault::JoinedNotWhole) => Left::Nothing,
            _ => Left::Whole,
        }
    }
}

impl Rewriter {
    /// Merges one run of small files, if there is one. Returns whether a retry is needed. Fails
    /// only if the shard was closed or lost.
    ///
    /// Sets `unsettled` to the target file if the outcome is unknown. Until [`Self::settle`]
    /// resolves that, no file of the shard may be compacted or merged.
    pub(super) async fn join(
        &self,
        left_alone: &mut LeftAlone,
        unsettled: &mut Option<FileId>,
    ) -> Result<bool, Failed> {
        let Some(run) = self.small_files(left_alone) else {
            return Ok(false);
        };
        let Some(&into) = run.first() else {
            return Ok(false);
        };
        // Take a reference, so that the target is not deleted during the merge.
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::Keep(into, reply));
        match outcome.await.unwrap_or_else(|_| Err(closed())) {
            Ok(()) => {}
            // The file is about to be deleted, or the writer is overloaded.
            Err(_) if self.shard.check().is_ok() => return Ok(true),
            Err(_) => return Err(Failed::Ended),
        }
        let failed = match self.join_files(&run).await {
            Ok(()) => {
                // There may be another run.
                self.garbage.more.notify_one();
                return Ok(false);
            }
            Err(Failed::Ended) => return Err(Failed::Ended),
            Err(failed) => failed,
        };
        if let Failed::Unsure(_) = failed {
            *unsettled = Some(into);
        } else {
            self.tell(into, Vec::new(), Vec::new()).await?;
        }
        // One of the files was trimmed and deleted during the merge.
        if matches!(failed, Failed::Step(_)) && !run.iter().all(|id| self.files.has(*id)) {
            return Ok(true);
        }
        Ok(self.note(into, failed, left_alone))
    }

    /// Undoes a merge with an unknown outcome by rewriting its target with only its own batches.
    /// Returns whether no such merge remains. Fails only if the shard was closed or lost.
    pub(super) async fn settle(
        &self,
        left_alone: &mut LeftAlone,
        unsettled: &mut Option<FileId>,
    ) -> Result<bool, Failed> {
        let Some(id) = *unsettled else {
            return Ok(true);
        };
        if left_alone.has(id) {
            return Ok(false);
        }
        let outcome = async {
            let needed = self.needed(id).await?;
            // This blocks compaction, so it may use the whole disk reserve.
            self.check_room(bytes_of(&needed), u64::MAX).await?;
            self.replace_unsifted(id, &needed).await
        };
        match outcome.await {
            Ok(()) => {
                *unsettled = None;
                self.tell(id, Vec::new(), Vec::new()).await?;
                Ok(true)
            }
            Err(Failed::Ended) => Err(Failed::Ended),
            Err(failed) => {
                self.note(id, failed, left_alone);
                Ok(false)
            }
        }
    }

    async fn join_files(&self, run: &[FileId]) -> Result<(), Failed> {
        let mut needed = Vec::new();
        for id in run {
            needed.extend(self.needed(*id).await?);
        }
        let len = run.iter().map(|id| self.files.closed_len(*id)).sum();
        self.check_room(bytes_of(&needed), len).await?;
        let fillers: Arc<dyn Sieve> = Arc::new(Fillers);
        let logs = needed.iter().map(|one| one.log);
        let mut sifters = Sifters::of(logs.map(|log| (log, Arc::clone(&fillers), None)));
        let mut pace = Pace::new(&self.env.clock, None);
        let logs = self.replace(run, &needed, &mut sifters, &mut pace).await?;
        // The merged file is in place: no step may fail before the writer is notified.
        match run.split_first() {
            Some((into, others)) => self.tell(*into, others.to_vec(), logs).await,
            None => Ok(()),
        }
    }

    /// Reports the merge's outcome to the writer. Fails only if the shard was closed or lost.
    async fn tell(
        &self,
        into: FileId,
        from: Vec<FileId>,
        logs: Vec<(LogId, Segment)>,
    ) -> Result<(), Failed> {
        let joined = Joined { into, from, logs };
        let (reply, outcome) = oneshot::channel();
        self.shard.queue.push(Command::Join(joined, reply));
        match outcome.await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Failed::Ended),
        }
    }
}

impl Writer {
    /// Takes a reference on a closed file. Replies `NotFound` if the file is already unreferenced.
    pub(super) fn keep_file(&mut self, id: FileId, reply: Reply<()>) {
        let outcome = match self.refs.get_mut(&id) {
            Some(uses) => {
                *uses = uses.saturating_add(1);
                Ok(())
            }
            None => Err(StoreError::NotFound),
        };
        answer(reply, outcome);
    }

    /// Points the logs' indexes at the merged file, and deletes the files left unreferenced.
    /// Releases the reference that [`Writer::keep_file`] took.
    pub(super) async fn joined(&mut self, joined: Joined, reply: Reply<()>) {
        let mut files = vec![joined.into];
        files.extend(&joined.from);
        for (id, segment) in joined.logs {
            if let Some(log) = self.logs.get(&id) {
                log.index.write().join(&files, segment);
            }
        }
        for id in &files {
            let logs = self.logs.values();
            let uses = logs.filter(|log| log.index.read().has(*id)).count();
            self.refs.insert(*id, uses);
        }
        files.retain(|id| self.refs.get(id) == Some(&0));
        for id in &files {
            self.refs.remove(id);
        }
        let gone = joined.from.iter().filter(|id| files.contains(id)).count();
        let counter = &self.parts.config.counters.joined_files;
        counter.fetch_add(gone as u64, std::sync::atomic::Ordering::Relaxed);
        self.remove_files(files).await;
        answer(reply, Ok(()));
    }
}
