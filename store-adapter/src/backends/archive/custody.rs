//! Implements [`Custody`] with `damage`, `fill` and `catalog`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use super::Archiver;
use super::damage::merge;
use crate::ids::LogId;
use crate::store::archive::{Custody, Damage, Depth, Filling, Snapshot};
use crate::store::{StoreError, StoreFuture};

/// The snapshots of one statement.
const SNAPSHOTS_MAX: usize = 256;

fn covers(damage: &[Damage], (partition, offset): (LogId, i64)) -> bool {
    let is_there = |it: &Damage| it.log.logical() == partition && it.offsets.contains(&offset);
    damage.iter().any(is_there)
}

impl Archiver {
    async fn watch_logs(&self, depth: Option<Depth>) -> Result<(), StoreError> {
        let database = &self.tiers.database;
        let is_open = |id| self.logs.bounds(id).is_some();
        let mut found = self.damage();
        let failures = self.logs.take_failures().into_iter();
        let mut failures: Vec<_> = failures.map(|it| (it.0.logical(), it.1)).collect();
        failures.retain(|it| !covers(&found, *it));
        let mut noted = Vec::new();
        if depth.is_some() {
            let open: BTreeSet<_> = self.logs.ids().iter().map(|it| it.logical()).collect();
            noted = database.noted_damage().await?;
            noted.retain(|it| open.contains(&it.0));
            found.clear();
        } else if failures.is_empty() {
            return Ok(());
        }
        let places = failures.iter().chain(&noted).copied().collect();
        let depth = depth.unwrap_or(Depth::Known);
        found.extend(self.tiers.examine(is_open, &places, depth).await?);
        merge(&mut found);
        failures.retain(|it| covers(&found, *it));
        noted.retain(|it| !covers(&found, *it));
        // What a recovery can find must not lag behind what is reported.
        let outcome = database.note_damage(&failures, true).await;
        *self.damage.lock() = found;
        outcome.and(database.note_damage(&noted, false).await)
    }

    async fn inherit_runs(&self, source: LogId, copy: LogId) -> Result<bool, StoreError> {
        let Some(span) = self.logs.inheritable(source, copy) else {
            return Ok(false);
        };
        let database = &self.tiers.database;
        if !self.shares_objects.load(Ordering::Relaxed) {
            database.share_objects().await?;
            self.shares_objects.store(true, Ordering::Relaxed);
        }
        let runs = database.first_runs(&span).await?;
        self.logs.inherit(source, copy, runs).await
    }
}

impl Custody for Archiver {
    fn examine(&self, depth: Depth) -> StoreFuture<'_, Vec<Damage>> {
        Box::pin(async move {
            self.tiers.own_marker().await?;
            let noted = self.tiers.database.noted_damage().await?;
            let places = noted.into_iter().collect();
            self.tiers.examine(|_| true, &places, depth).await
        })
    }

    fn watch(&self, depth: Option<Depth>) -> StoreFuture<'_, ()> {
        Box::pin(self.watch_logs(depth))
    }

    fn damage(&self) -> Vec<Damage> {
        let mut all = self.damage.lock();
        all.retain(|it| {
            (self.logs.bounds(it.log)).is_some_and(|log| log.start <= *it.offsets.end())
        });
        all.clone()
    }

    fn fill(&self, fillings: Vec<Filling>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let binding = self
                .tiers
                .check_owner()
                .await?
                .ok_or(StoreError::NotFound)?;
            let logs = self.tiers.database.current_logs().await?;
            for filling in &fillings {
                let log = logs.get(&filling.log.logical());
                let log = log.ok_or(StoreError::NotFound)?;
                self.tiers.fill(log, filling).await?;
            }
            self.tiers.write_catalog(&binding, None).await.map(drop)
        })
    }

    fn snapshot(&self, partition: LogId) -> StoreFuture<'_, Option<Snapshot>> {
        Box::pin(self.tiers.database.snapshot(partition))
    }

    fn stable_offsets(&self) -> StoreFuture<'_, BTreeMap<LogId, i64>> {
        Box::pin(self.tiers.database.stable_offsets())
    }

    fn save(&self, snapshots: Vec<(LogId, Snapshot)>) -> StoreFuture<'_, BTreeMap<LogId, i64>> {
        let open = snapshots.into_iter();
        let open = open.filter_map(|it| Some((self.logs.revision(it.0)?, it.1)));
        let open: Vec<_> = open.collect();
        Box::pin(async move {
            let mut saved = BTreeMap::new();
            for some in open.chunks(SNAPSHOTS_MAX) {
                saved.extend(self.tiers.database.save(some).await?);
            }
            Ok(saved)
        })
    }

    fn inherit(&self, source: LogId, copy: LogId) -> StoreFuture<'_, bool> {
        Box::pin(self.inherit_runs(source, copy))
    }

    fn write_catalog(&self, is_first: bool) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            // After a failure, the bucket says what has been written.
            let last = self.catalog.lock().take().filter(|_| !is_first);
            let Some(binding) = self.tiers.check_owner().await? else {
                return Ok(());
            };
            let last = match last {
                None => self.tiers.usable_catalog(binding.id).await?,
                cached => cached,
            };
            let head = self.tiers.write_catalog(&binding, last).await?;
            *self.catalog.lock() = Some(head).filter(|it| !it.is_check_due());
            Ok(())
        })
    }

    fn lacks_marker(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { Ok(self.tiers.own_marker().await?.is_none()) })
    }
}
