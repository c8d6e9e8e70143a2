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

use super::chain::estimated_bytes;
use super::dir::{CHECKPOINT, LOG, SEGMENT};
use super::download::neighbors;
use super::format::{FIRST_FORMAT, ObjectId, Run, buffer_for, read_run, write_runs};
use super::objects::PAGE_KEYS;
use super::shard::Shard;
use super::state::RunGroup;
use super::throttle::GETS_MAX;
use crate::remote::Row;
use crate::store::StoreError;

/// The number of consecutive failed sweeps that is reported as an outage.
const FAILURES_MAX: u32 = 3;
/// The directories that each owner searches for orphans, once. `LOG` holds commits and claims.
const ORPHAN_DIRS: [&str; 2] = [LOG, SEGMENT];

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
    pub(super) async fn sweep(&self, format: i32) -> Result<bool, StoreError> {
        let mut progress = self.sweep_progress.lock().await;
        let outcome = self.free_space(&mut progress, format).await;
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

    async fn free_space(&self, progress: &mut Progress, format: i32) -> Result<bool, StoreError> {
        let plan = self.state.lock().plan_segment();
        let has_copied = !plan.is_empty() && self.copy_to_segment(&plan).await?;
        let is_due = self.state.lock().is_checkpoint_due();
        if is_due {
            self.checkpoint(format).await?;
        }
        self.confirm().await?;
        let has_garbage = self.delete_garbage().await?;
        let is_searching = self.delete_orphans(progress).await?;
        Ok(has_garbage || is_searching || (has_copied && self.state.lock().has_more_to_copy()))
    }

    /// The rows (stored batches) of the runs that are not corrupt, by log number and the run's last
    /// offset. They are not added to the cache.
    async fn read_all(
        &self,
        plan: &[RunGroup],
    ) -> Result<BTreeMap<(i64, i64), Vec<Row>>, StoreError> {
        let runs = plan
            .iter()
            .flat_map(|(log, runs)| runs.iter().map(|run| (*log, *run)));
        let mut runs: Vec<(i64, Run)> = runs.collect();
        runs.sort_by_key(|(_, run)| (run.object, run.at));
        let groups = neighbors(&runs, 0, |(_, run)| self.dir.place(run));
        let reads: Vec<_> = groups
            .into_iter()
            .map(|group| async move {
                let _permit = self.dir.downloads.throttle.admit().await;
                let places: Vec<_> = group.iter().map(|(_, run)| self.dir.place(run)).collect();
                (group, self.dir.download(&places).await)
            })
            .collect();
        let (mut reads, mut all) = (
            stream::iter(reads).buffer_unordered(GETS_MAX as usize),
            BTreeMap::new(),
        );
        while let Some((group, data)) = reads.next().await {
            match data {
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::debug!(%error, "failed to copy a run");
                }
                data => all.extend(group.iter().zip(data?).filter_map(|((log, run), data)| {
                    Some(((*log, run.last), read_run(run, data)?))
                })),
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
            self.state.lock().add_object(id, data.len() as u64);
            self.dir.store(SEGMENT, id, data.into()).await?;
        }
        let (mut state, has_copied) = (self.state.lock(), !copies.is_empty());
        for (old, new) in copies {
            state.relocate(&old, new);
        }
        Ok(has_copied)
    }

    async fn checkpoint(&self, format: i32) -> Result<(), StoreError> {
        let (draft, mut index) = self.state.lock().checkpoint(format > FIRST_FORMAT);
        let size = estimated_bytes(&index.logs, index.objects.len());
        let len_max = self.dir.index_len_max;
        let write = move || index.write(Vec::new(), len_max);
        // Serialize the index without blocking an async worker for long.
        let bytes = self.dir.compute(size, write).await??;
        let len = bytes.len() as u64;
        self.dir.store(CHECKPOINT, draft.id, bytes).await?;
        self.state.lock().record_checkpoint(draft, len);
        Ok(())
    }

    /// Checks the claim after a new checkpoint, and deletes the older ones that it does not need.
    async fn confirm(&self) -> Result<(), StoreError> {
        let Some(id) = self.state.lock().garbage.unconfirmed() else {
            return Ok(());
        };
        // A later object is a newer claim or a commit in flight. The next sweep then retries.
        let known = self.state.lock().sequence;
        let last = self.dir.last_sequence(known).await?;
        if last <= self.state.lock().sequence {
            let mut older = self.dir.list(CHECKPOINT, None).await?;
            let chain = self.state.lock().chain.clone();
            older.retain(|it| *it < id && chain.iter().all(|link| link.id != *it));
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
