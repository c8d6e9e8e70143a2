//! Copies runs into segments, writes checkpoints, and deletes what those no longer need.
//!
//! A copy changes no record, so a checkpoint may publish it without a round. Only deletion needs
//! the claim. It is checked after the checkpoint is stored: either the check sees a newer claim,
//! or that claim's owner will see the checkpoint.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};

use super::dir::{CHECKPOINT, CONCURRENCY, LOG, SEGMENT};
use super::format::{Id, Index, Run, buffer_for, write_runs};
use super::shard::Shard;
use super::state::Stretch;
use crate::remote::Row;
use crate::store::StoreError;

impl Shard {
    /// Returns whether there is more to do.
    pub(super) async fn sweep(&self) -> Result<bool, StoreError> {
        let _turn = self.sweeping.lock().await;
        let plan = self.state.lock().plan_segment();
        let has_packed = !plan.is_empty() && self.pack(&plan).await?;
        let is_due = self.state.lock().is_checkpoint_due();
        if is_due {
            self.checkpoint().await?;
        }
        Ok(has_packed && self.state.lock().has_more_to_pack())
    }

    /// The rows of the runs that are not corrupt, read object by object.
    async fn read_all(
        &self,
        plan: &[Stretch],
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
    async fn pack(&self, plan: &[Stretch]) -> Result<bool, StoreError> {
        let mut read = self.read_all(plan).await?;
        let (id, mut data) = (
            self.state.lock().next_id(),
            buffer_for(read.values().flatten()),
        );
        let mut copies = Vec::new();
        for (log, runs) in plan {
            let readable: Vec<_> = runs
                .split(|run| !read.contains_key(&(*log, run.last)))
                .collect();
            for runs in readable.into_iter().filter(|runs| !runs.is_empty()) {
                let start = self.state.lock().start_of(*log);
                let rows = runs
                    .iter()
                    .filter_map(|run| read.remove(&(*log, run.last)))
                    .flatten();
                let rows: Vec<Row> = rows.filter(|row| row.piece.last >= start).collect();
                copies.push(((*log, runs.to_vec()), write_runs(id, &mut data, &rows)));
            }
        }
        if !data.is_empty() {
            self.state.lock().add_segment(id, data.len() as u64);
            self.store(SEGMENT, id, data.into()).await?;
        }
        let (mut state, has_packed) = (self.state.lock(), !copies.is_empty());
        for (old, new) in copies {
            state.relocate(&old, new);
        }
        Ok(has_packed)
    }

    /// No other broker uses the name. A conflict may mean that a first attempt is in progress.
    async fn store(&self, kind: &str, id: Id, bytes: bytes::Bytes) -> Result<(), StoreError> {
        let conflict =
            || StoreError::Unavailable(format!("S3: {} exists", self.dir.path(kind, id)));
        self.dir
            .create(kind, id, bytes)
            .await?
            .then_some(())
            .ok_or_else(conflict)
    }

    async fn checkpoint(&self) -> Result<(), StoreError> {
        let (id, index, freed) = self.state.lock().checkpoint();
        let bytes = index.write(Vec::new());
        let len = bytes.len() as u64;
        self.store(CHECKPOINT, id, bytes).await?;
        let (mut garbage, has_collected) = {
            let state = self.state.lock();
            (state.garbage.clone(), state.has_collected())
        };
        if !has_collected {
            garbage = self.orphans(id, &index).await?;
        }
        let older = self
            .dir
            .list(CHECKPOINT, None)
            .await?
            .into_iter()
            .filter(|it| *it < id);
        let mut names: Vec<_> = garbage
            .into_iter()
            .map(|it| self.dir.data_path(it))
            .collect();
        names.extend(older.map(|it| self.dir.path(CHECKPOINT, it)));
        // A later object is a newer claim, or a round in flight. Then the next sweep tries again.
        let known = self.state.lock().sequence;
        let last = self.dir.last_sequence(known).await?;
        if last <= self.state.lock().sequence {
            self.dir.objects.delete(names).await?;
            self.state.lock().note_collected(id, len, freed);
        }
        Ok(())
    }

    /// Every older object that a checkpoint does not need, including those of earlier owners.
    async fn orphans(&self, checkpoint: Id, index: &Index) -> Result<Vec<Id>, StoreError> {
        let mut all = self.dir.list(LOG, None).await?;
        all.retain(|id| index.claims.binary_search(&id.0).is_err());
        all.extend(self.dir.list(SEGMENT, None).await?);
        all.retain(|id| {
            *id < checkpoint && index.objects.binary_search_by_key(id, |it| it.0).is_err()
        });
        Ok(all)
    }
}
