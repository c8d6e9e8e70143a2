//! Puts empty batches and abort markers in the place of lost ones, so that readers pass them.

use super::tiers::Tiers;
use crate::ids::LeaderEpoch;
use crate::postgres::archive::IndexedLog;
use crate::record::batch::Batch;
use crate::record::control::EndTxnMarker;
use crate::remote::Row;
use crate::remote::archiving::row;
use crate::s3::archive::encode;
use crate::store::StoreError;
use crate::store::archive::Filling;

/// The rows for the offsets from `next` to `last`.
fn rows(filling: &Filling, mut next: i64, last: i64, now_ms: i64) -> Vec<Row> {
    let marker = EndTxnMarker {
        commit: false,
        coordinator_epoch: 0,
        txn_seq: None,
    };
    let time = filling.timestamp;
    let mut rows = Vec::new();
    while next <= last {
        let batch = match filling.aborts.range(next..=last).next() {
            Some((offset, (id, epoch))) if *offset == next => {
                let leader_epoch = LeaderEpoch(filling.leader_epoch.max(0).cast_unsigned());
                marker.to_batch(*id, *epoch, time).stamp(next, leader_epoch)
            }
            later => {
                let end = later.map_or(last + 1, |it| *it.0);
                Batch::empty(next..end, filling.leader_epoch, time).unchanged()
            }
        };
        rows.push(row(
            next,
            batch.header(),
            time.min(now_ms),
            batch.to_bytes(),
        ));
        next = batch.header().last_offset() + 1;
    }
    rows
}

impl Tiers {
    /// The rows of the run that has `offset`, unless that is lost or has none that `should_stay`.
    async fn neighbors(
        &self,
        log: &IndexedLog,
        offset: i64,
        should_stay: impl Fn(i64) -> bool,
    ) -> Result<Vec<Row>, StoreError> {
        let runs = self.database.runs(&log.span(offset..=offset, 1)).await?;
        let Some(run) = runs.first().filter(|it| {
            let edges = [it.range.base.max(log.start), it.range.last];
            it.range.base <= offset && edges.into_iter().any(&should_stay)
        }) else {
            return Ok(Vec::new());
        };
        let mut rows = self.bucket.rows(*run).await?;
        rows.retain(|it| should_stay(it.piece.last));
        Ok(rows)
    }

    pub(super) async fn fill(&self, log: &IndexedLog, filling: &Filling) -> Result<(), StoreError> {
        let (first, last) = filling.offsets.clone().into_inner();
        let before = self.neighbors(log, first, |it| it < first).await?;
        let after = self.neighbors(log, last, |it| it > last).await?;
        let keys = before.first().map_or(first, |it| it.piece.last)
            ..=after.last().map_or(last, |it| it.piece.last);
        // No row crosses the end of a part, or that of the archive.
        let mut archived = vec![before];
        let mut local = Vec::new();
        let mut next = first;
        let parts = self.database.parts(&log.span(first..=last, 1)).await?;
        while next <= last {
            let part = parts.get(parts.partition_point(|it| it.last < next));
            let is_archived = next < log.local_start;
            let tier_last = if is_archived {
                log.local_start - 1
            } else {
                last
            };
            let end = part.map_or(last, |it| it.last).min(last).min(tier_last);
            let rows = rows(filling, next, end, self.env.clock.wall_ms());
            if is_archived {
                archived.push(rows);
            } else {
                local.extend(rows);
            }
            next = end + 1;
        }
        archived.push(after);
        let name = self.new_object(log.shard);
        let mut data = Vec::new();
        let runs = archived.iter().flat_map(|it| encode(name, &mut data, it));
        let runs: Vec<_> = runs.collect();
        if !runs.is_empty() {
            self.database.add_objects(&[name]).await?;
            self.bucket.upload(name, data).await?;
        }
        let span = log.span(keys, 1);
        self.database.replace(&span, &runs, &local).await
    }
}
