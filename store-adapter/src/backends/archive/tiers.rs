//! The [`Engine`] that shows the database and the bucket as one log. Only reads use the bucket.
//!
//! Rows are deleted after their runs are committed. A read that misses them in the database
//! therefore finds their runs if it looks for those afterwards.

use std::time::Duration;

use futures_util::{StreamExt as _, TryFutureExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ids::ShardId;
use crate::postgres::Postgres;
use crate::record::batch::BatchHeader;
use crate::remote::{ArchivedRun, Claim, Engine, GroupCommit, Logs, ObjectName, Row, RowSpan};
use crate::runtime::Env;
use crate::s3::archive::ArchiveBucket;
use crate::store::distance::{Ceiling, EpochBoundary, Replication};
use crate::store::{BatchRange, Probe, StoreError, StoreFuture};

/// The downloads that one read has in flight.
const DOWNLOADS_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Tiers {
    pub(super) env: Env,
    pub(super) database: Postgres,
    pub(super) bucket: ArchiveBucket,
    /// Why the last probe of the bucket failed.
    pub(super) outage: watch::Sender<Option<String>>,
    /// The newest object that was found in the bucket. A later upload would hide its loss.
    pub(super) last_seen: Mutex<Option<ObjectName>>,
}

impl Tiers {
    pub(super) fn new_object(&self, shard: ShardId) -> ObjectName {
        ObjectName {
            shard,
            created_ms: self.env.clock.wall_ms(),
            nonce: (self.env.random.next_u64() >> 1 | 1).cast_signed(),
        }
    }

    /// The rows of a run that belong to a span.
    async fn download(&self, run: ArchivedRun, span: &RowSpan) -> Result<Vec<Row>, StoreError> {
        let mut outage = self.outage.subscribe();
        let mut rows = tokio::select! {
            biased;
            Ok(Some(reason)) = outage.wait_for(Option::is_some).map_ok(|it| it.clone()) => {
                return Err(StoreError::Unavailable(reason));
            }
            rows = Box::pin(self.bucket.rows(run)) => rows?,
        };
        rows.retain(|it| span.keys.contains(&it.piece.last));
        Ok(rows)
    }

    /// Reads from the one tier that has the first row.
    pub(super) async fn rows(&self, span: RowSpan) -> Result<Vec<Row>, StoreError> {
        let mut local = Vec::new();
        if !span.is_archived {
            local = self.database.fetch(span.clone()).await?;
            if local
                .first()
                .is_some_and(|it| it.piece.base <= *span.keys.start())
            {
                return Ok(local);
            }
        }
        let runs = stream::iter(self.database.runs(&span).await?);
        let mut downloads = runs
            .map(|run| self.download(run, &span))
            .buffered(DOWNLOADS_MAX);
        let Some(mut rows) = downloads.next().await.transpose()? else {
            return Ok(local);
        };
        // The next read reports an error in a later run.
        while let Some(Ok(more)) = downloads.next().await {
            rows.extend(more);
        }
        Ok(rows)
    }

    async fn ranges(&self, span: RowSpan) -> Result<Vec<BatchRange>, StoreError> {
        let (from, local) = (
            *span.keys.start(),
            self.database.locate(span.clone()).await?,
        );
        if local.first().is_some_and(|it| it.base <= from) {
            return Ok(local);
        }
        let runs = self.database.runs(&span).await?;
        let (Some((first, later)), Some(last)) = (runs.split_first(), runs.last()) else {
            return Ok(local);
        };
        let mut ranges = match self.download(*first, &span).await {
            Ok(rows) => rows.iter().map(|it| it.piece).collect(),
            // Retention goes on, by whole runs.
            Err(_) => vec![first.range],
        };
        if span.max_bytes > 1 {
            ranges.extend(later.iter().map(|it| it.range));
            ranges.extend(local.into_iter().filter(|it| it.base > last.range.last));
        }
        Ok(ranges)
    }

    async fn epoch_boundary(&self, span: RowSpan, epoch: i32) -> Result<EpochBoundary, StoreError> {
        let local = self.database.find_epoch(span.clone(), epoch).await?;
        if let Some(found) = local.filter(|it| it.last_epoch.is_some()) {
            return Ok(found);
        }
        let before = self.database.last_run_by(&span, epoch).await?;
        let mut last_epoch = before.map(|it| it.last_epoch);
        let mut from = before.map_or(*span.keys.start(), |it| it.range.last + 1);
        while span.keys.contains(&from) {
            let next = RowSpan {
                keys: from..=*span.keys.end(),
                max_bytes: 1,
                is_archived: false,
                ..span
            };
            let invalid =
                move || StoreError::Unavailable(format!("no valid batch at offset {from}"));
            let rows = self.rows(next).await?;
            rows.first()
                .filter(|it| it.piece.base <= from)
                .ok_or_else(invalid)?;
            for row in rows {
                let header = BatchHeader::read(&row.bytes).map_err(|_| invalid())?;
                if header.leader_epoch > epoch {
                    return Ok(EpochBoundary {
                        last_epoch,
                        next_offset: Some(header.base_offset),
                    });
                }
                (last_epoch, from) = (Some(header.leader_epoch), row.piece.last + 1);
            }
        }
        Ok(EpochBoundary {
            last_epoch,
            next_offset: None,
        })
    }
}

impl Engine for Tiers {
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(
            self.database
                .attach(cluster_id)
                .and_then(|()| self.check_at_startup()),
        )
    }

    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)> {
        Box::pin(async move {
            let (last_commit, mut logs) = self.database.claim(claim).await?;
            self.database
                .load_archived_offsets(claim.shard, &mut logs, true)
                .await?;
            Ok((last_commit, logs))
        })
    }

    fn inspect<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        Box::pin(async move {
            let mut shards = self.database.inspect(cluster_id).await?;
            if self.database.binding().await?.is_some() {
                for (shard, logs) in &mut shards {
                    self.database
                        .load_archived_offsets(*shard, logs, false)
                        .await?;
                }
            }
            Ok(shards)
        })
    }

    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        Box::pin(self.rows(span))
    }

    fn summarize(&self, span: RowSpan) -> StoreFuture<'_, Vec<BatchRange>> {
        Box::pin(self.ranges(span))
    }

    fn find_epoch(&self, span: RowSpan, epoch: i32) -> StoreFuture<'_, Option<EpochBoundary>> {
        Box::pin(self.epoch_boundary(span, epoch).map_ok(Some))
    }

    fn combines_reads(&self) -> bool {
        true
    }

    fn commit<'a>(&'a self, group_commit: &'a GroupCommit) -> StoreFuture<'a, ()> {
        self.database.commit(group_commit)
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        self.database.sweep(shard)
    }

    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        self.database.prepare_moves()
    }

    fn ceilings(&self) -> StoreFuture<'_, Vec<Ceiling>> {
        self.database.ceilings()
    }

    fn replication(&self) -> StoreFuture<'_, Option<Replication>> {
        self.database.replication()
    }

    fn cluster_id(&self) -> StoreFuture<'_, Option<String>> {
        self.database.cluster_id()
    }

    fn last_commit(&self, shard: ShardId) -> StoreFuture<'_, i64> {
        self.database.last_commit(shard)
    }

    fn probe(&self, probe: Probe) -> StoreFuture<'_, ()> {
        let database = self.database.probe(probe);
        Box::pin(async move { database.await.and(self.check_outage()) })
    }

    fn release(&self, claim: Claim) {
        self.database.release(claim);
    }

    fn interval(&self) -> Duration {
        self.database.interval()
    }
}
