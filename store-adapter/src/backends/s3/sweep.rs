//! Background garbage collection for a shard (a set of logs with one owner) in S3. Each *sweep*
//! copies scattered *runs* of batches into one *segment* object, checkpoints the shard's index, and
//! deletes the objects that are no longer needed.
//!
//! A copy changes no record, so a checkpoint may publish it without a group commit. Only deletion
//! needs ownership. That is checked after the checkpoint is stored: either the check sees a newer
//! owner's claim, or that owner will see the checkpoint.
//!
//! A sweep deletes at most one page of garbage, and lists at most one page in search of *orphans*:
//! objects left by an earlier owner or a delayed request. It keeps its progress when it fails.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};

use super::dir::{CHECKPOINT, CONCURRENCY, LOG, SEGMENT};
use super::format::{ObjectId, Run, buffer_for, write_runs};
use super::objects::PAGE_KEYS;
use super::shard::Shard;
use super::state::RunGroup;
use crate::remote::Row;
use crate::store::StoreError;

/// The number of consecutive failed sweeps that is reported as an outage.
const FAILURES_MAX: u32 = 3;
/// The directories that each owner searches for orphans, once. `LOG` holds commits and claims.
const ORPHAN_DIRS: [&str; 2] = [LOG, SEGMENT];
/// The approximate size of a run's entry in a checkpoint.
const RUN_JSON_BYTES: usize = 100;

/// The state that carries over from one sweep to the next.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// How many directories have been searched, and the token of the next page of the current one.
    dirs_searched: usize,
    page_token: Option<String>,
    failures: u32,
}

impl Shard {
    /// Returns whether there is more to do. Only repeated failures are errors.
    pub(super) async fn sweep(&self) -> Result<bool, StoreError> {
        let mut progress = self.sweep_progress.lock().await;
        let outcome = self.free_space(&mut progress).await;
        progress.failures = match outcome {
            Ok(_) => 0,
            Err(_) => progress.failures.saturating_add(1),
        };
        match outcome {
            Err(error) if progress.failures < FAILURES_MAX => {
                let shard = self.dir.shard.0;
                tracing::warn!(shard, %error, "failed to free space; retrying");
                Ok(false)
            }
            outcome => outcome,
        }
    }

    async fn free_space(&self, progress: &mut Progress) -> Result<bool, StoreError> {
        let plan = self.state.lock().plan_segment();
        let has_copied = !plan.is_empty() && self.copy_to_segment(&plan).await?;
        let is_due = self.state.lock().is_checkpoint_due();
        if is_due {
            self.checkpoint().await?;
        }
        self.confirm().await?;
        let has_garbage = self.delete_garbage().await?;
        let is_searching = self.delete_orphans(progress).await?;
        Ok(has_garbage || is_searching || (has_copied && self.state.lock().has_more_to_copy()))
    }

    /// The rows (stored batches) of the runs that are not corrupt, by log number and the run's last
    /// offset. They are read object by object.
    async fn read_all(
        &self,
        plan: &[RunGroup],
    ) -> Result<BTreeMap<(i64, i64), Vec<Row>>, StoreError> {
        let runs = plan
            .iter()
            .flat_map(|(log, runs)| runs.iter().map(|run| (*log, *run)));
        let mut runs: Vec<(i64, Run)> = runs.collect();
        runs.sort_by_key(|(_, run)| (run.object, run.at));
        let reads = stream::iter(runs)
            .map(|(log, run)| async move { ((log, run.last), self.dir.rows(run).await) });
        let (mut reads, mut all) = (reads.buffered(CONCURRENCY), BTreeMap::new());
        while let Some((key, rows)) = reads.next().await {
            match rows {
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::debug!(%error, "failed to copy a run");
                }
                rows => drop(all.insert(key, rows?)),
            }
        }
        Ok(all)
    }

    /// Returns whether anything could be copied.
    async fn copy_to_segment(&self, plan: &[RunGroup]) -> Result<bool, StoreError> {
        let mut rows_by_run = self.read_all(plan).await?;
        let (id, mut data) = (
            self.state.lock().next_id(),
            buffer_for(rows_by_run.values().flatten()),
        );
        let mut copies = Vec::new();
        for (log, runs) in plan {
            let readable: Vec<_> = runs
                .split(|run| !rows_by_run.contains_key(&(*log, run.last)))
                .collect();
            for runs in readable.into_iter().filter(|runs| !runs.is_empty()) {
                let start = self.state.lock().start_of(*log);
                let rows = runs
                    .iter()
                    .filter_map(|run| rows_by_run.remove(&(*log, run.last)))
                    .flatten();
                // Drop the rows whose offset range, `piece`, ends before the log start offset.
                let rows: Vec<Row> = rows.filter(|row| row.piece.last >= start).collect();
                copies.push(((*log, runs.to_vec()), write_runs(id, &mut data, &rows)));
            }
        }
        if !data.is_empty() {
            self.state.lock().add_segment(id, data.len() as u64);
            self.dir.store(SEGMENT, id, data.into()).await?;
        }
        let (mut state, has_copied) = (self.state.lock(), !copies.is_empty());
        for (old, new) in copies {
            state.relocate(&old, new);
        }
        Ok(has_copied)
    }

    async fn checkpoint(&self) -> Result<(), StoreError> {
        let (id, index, freed) = self.state.lock().checkpoint();
        let runs: usize = index.logs.iter().map(|log| log.runs.len()).sum();
        let len_max = self.dir.index_len_max;
        let write = move || index.write(Vec::new(), len_max);
        // Serialize the index without blocking an async worker for long.
        let bytes = self.dir.compute(runs * RUN_JSON_BYTES, write).await??;
        let len = bytes.len() as u64;
        self.dir.store(CHECKPOINT, id, bytes).await?;
        self.state.lock().record_checkpoint(id, len, freed);
        Ok(())
    }

    /// Checks the claim after a new checkpoint, and deletes the older checkpoints.
    async fn confirm(&self) -> Result<(), StoreError> {
        let Some(id) = self.state.lock().garbage.unconfirmed() else {
            return Ok(());
        };
        // A later object is a newer claim or a commit in flight. The next sweep then retries.
        let known = self.state.lock().sequence;
        let last = self.dir.last_sequence(known).await?;
        if last <= self.state.lock().sequence {
            let mut older = self.dir.list(CHECKPOINT, None).await?;
            older.retain(|it| *it < id);
            let path = |id| self.dir.path(CHECKPOINT, id);
            self.dir.delete(&older, path).await?;
            self.state.lock().garbage.confirm(id);
        }
        Ok(())
    }

    /// Returns whether there may be more.
    async fn delete_garbage(&self) -> Result<bool, StoreError> {
        let page: Vec<ObjectId> = (self.state.lock().garbage.deletable())
            .take(PAGE_KEYS)
            .collect();
        self.dir.delete(&page, |id| self.dir.data_path(id)).await?;
        self.state.lock().garbage.record_deleted(&page);
        Ok(page.len() == PAGE_KEYS)
    }

    /// Searches the next page. Returns whether another follows.
    async fn delete_orphans(&self, progress: &mut Progress) -> Result<bool, StoreError> {
        let may_search = self.state.lock().garbage.has_confirmed();
        let Some(kind) = ORPHAN_DIRS
            .get(progress.dirs_searched)
            .filter(|_| may_search)
        else {
            return Ok(false);
        };
        let page = self.dir.page(kind, progress.page_token.clone()).await;
        if matches!(page, Err(StoreError::Offline(_))) {
            // The token may have expired.
            progress.page_token = None;
        }
        let (mut orphans, next) = page?;
        {
            let state = self.state.lock();
            orphans.retain(|id| state.is_orphan(*id));
        }
        let path = |id| self.dir.path(kind, id);
        self.dir.delete(&orphans, path).await?;
        progress.dirs_searched += usize::from(next.is_none());
        progress.page_token = next;
        Ok(progress.dirs_searched < ORPHAN_DIRS.len())
    }
}
