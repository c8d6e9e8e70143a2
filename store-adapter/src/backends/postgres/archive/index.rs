//! The queries that read an archive's index for all shards, or repair it.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use tokio_postgres::types::ToSql;

use super::super::commits::producer_and_kind;
use super::super::connection::{Session, store_error};
use super::super::pool::Purpose;
use super::super::{Postgres, batch_range};
use super::{Result, run, shard};
use crate::ids::{LogId, ShardId};
use crate::remote::{ArchivedRun, Row, RowSpan};
use crate::store::BatchRange;

/// The most runs that one query returns.
const PAGE_RUNS: usize = 8192;
/// The most logs that it searches.
const PAGE_LOGS: usize = 1024;

/// The current log of a partition.
#[derive(Debug, Clone)]
pub(crate) struct IndexedLog {
    pub(crate) id: LogId,
    pub(crate) topic: String,
    pub(crate) shard: ShardId,
    pub(crate) number: i64,
    pub(crate) start: i64,
    /// The first offset that is neither deleted nor archived.
    pub(crate) local_start: i64,
    pub(crate) end: i64,
}

impl IndexedLog {
    pub(crate) fn span(&self, keys: RangeInclusive<i64>, max_bytes: u64) -> RowSpan {
        RowSpan {
            shard: self.shard,
            log: self.number,
            is_archived: *keys.start() < self.local_start,
            keys,
            max_bytes,
            within: false,
        }
    }
}

/// Pages through the runs that end within some offsets of each log, in order.
#[derive(Debug)]
pub(crate) struct RunCursor<'a> {
    wanted: Vec<(&'a IndexedLog, Range<i64>)>,
    /// The index of the first log that may have more.
    next: usize,
}

impl<'a> RunCursor<'a> {
    pub(crate) fn new(wanted: Vec<(&'a IndexedLog, Range<i64>)>) -> Self {
        Self { wanted, next: 0 }
    }

    /// Each run comes with the index of its log. `None` at the end.
    pub(crate) async fn page(
        &mut self,
        database: &Postgres,
    ) -> Result<Option<Vec<(usize, ArchivedRun)>>> {
        let sql = "SELECT r.*, number FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], \
                   $4::bigint[]) WITH ORDINALITY w (shard, log, low, high, number), LATERAL ( \
                   SELECT * FROM archive_runs WHERE shard = w.shard AND log = w.log \
                   AND last_offset >= low AND last_offset < high ORDER BY last_offset LIMIT 8192 \
                   ) r ORDER BY number, last_offset LIMIT 8192";
        let first = self.next;
        let logs = &self.wanted[first..self.wanted.len().min(first + PAGE_LOGS)];
        if logs.is_empty() {
            return Ok(None);
        }
        let columns = |(log, offsets): &(&IndexedLog, Range<i64>)| {
            [log.shard.0.into(), log.number, offsets.start, offsets.end]
        };
        let index = |number: i64| first + usize::try_from(number - 1).unwrap_or(0);
        let rows = database.query_each(sql, logs, columns).await?.into_iter();
        let runs: Vec<_> = rows.map(|it| (index(it.get("number")), run(&it))).collect();
        self.next += logs.len();
        if let Some((index, last)) = runs.get(PAGE_RUNS - 1) {
            self.next = *index;
            self.wanted[*index].1.start = last.range.last + 1;
        }
        Ok(Some(runs))
    }
}

impl Postgres {
    /// By partition.
    pub(crate) async fn current_logs(&self) -> Result<BTreeMap<LogId, IndexedLog>> {
        // An unfinished copy has epoch 0; see moves.sql.
        let sql = "SELECT l.*, greatest(archived_offset, start_offset) AS local_start FROM ( \
                   SELECT DISTINCT ON (topic_id, partition % 65536) * FROM logs \
                   WHERE partition < 65536 OR epoch > 0 \
                   ORDER BY topic_id, partition % 65536, partition DESC, deleted \
                   ) l LEFT JOIN archive_logs USING (shard, log) WHERE NOT deleted";
        let logs = self.query(sql, &[]).await?.into_iter().map(|row| {
            let log = IndexedLog {
                id: super::log_id(&row),
                topic: row.get("topic"),
                shard: shard(&row),
                number: row.get("log"),
                start: row.get("start_offset"),
                local_start: row.get("local_start"),
                end: row.get("end_offset"),
            };
            (log.id.logical(), log)
        });
        Ok(logs.collect())
    }

    pub(crate) async fn count_runs(&self) -> Result<u64> {
        let sql = "SELECT coalesce(sum(runs), 0)::bigint FROM archive_objects";
        let rows = self.query(sql, &[]).await?;
        Ok(rows
            .first()
            .map_or(0, |it| it.get::<_, i64>(0))
            .unsigned_abs())
    }

    /// The parts that overlap a span.
    pub(crate) async fn parts(&self, span: &RowSpan) -> Result<Vec<BatchRange>> {
        let sql = "SELECT first_offset, last_offset, size, max_timestamp FROM parts \
                   WHERE shard = $1 AND log = $2 AND last_offset >= $3 AND first_offset <= $4 \
                   ORDER BY first_offset";
        let shard = i64::from(span.shard.0);
        let params: [&(dyn ToSql + Sync); 4] =
            [&shard, &span.log, span.keys.start(), span.keys.end()];
        let rows = self.query(sql, &params).await?;
        Ok(rows.iter().map(batch_range).collect())
    }

    /// Replaces the runs and batches that end in a span. The runs are in one new object.
    pub(crate) async fn replace(
        &self,
        span: &RowSpan,
        runs: &[ArchivedRun],
        rows: &[Row],
    ) -> Result {
        let shard = i64::from(span.shard.0);
        let log = span.log;
        let replace = async |session: &mut Session| {
            let txn = session.transaction().await?;
            let keys: [&(dyn ToSql + Sync); 4] = [&shard, &log, span.keys.start(), span.keys.end()];
            txn.execute(include_str!("release.sql"), &keys).await?;
            let sql = "DELETE FROM batches \
                       WHERE shard = $1 AND log = $2 AND last_offset BETWEEN $3 AND $4";
            txn.execute(sql, &keys).await?;
            let sql = "WITH used AS (UPDATE archive_objects SET runs = runs + 1, \
                       unused_since = NULL WHERE shard = $5 AND created_ms = $7 AND nonce = $8) \
                       INSERT INTO archive_runs \
                       VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)";
            let put_run = &txn.prepare(sql).await?;
            let txn_ref = &txn;
            let puts = runs.iter().map(|it| async move {
                let ArchivedRun { range, object, .. } = it;
                let params: [&(dyn ToSql + Sync); 12] = [
                    &range.base,
                    &range.last,
                    &range.bytes.cast_signed(),
                    &range.max_timestamp,
                    &shard,
                    &log,
                    &object.created_ms,
                    &object.nonce,
                    &it.at,
                    &it.len,
                    &it.crc.cast_signed(),
                    &it.last_epoch,
                ];
                txn_ref.execute(put_run, &params).await
            });
            futures_util::future::try_join_all(puts).await?;
            let sql = "INSERT INTO batches VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
            let put_row = &txn.prepare(sql).await?;
            let puts = rows.iter().map(|it| async move {
                let (producer, kind) = producer_and_kind(it);
                let params: [&(dyn ToSql + Sync); 9] = [
                    &shard,
                    &log,
                    &it.piece.base,
                    &it.piece.last,
                    &it.piece.max_timestamp,
                    &it.append_ms,
                    &producer,
                    &kind,
                    &&it.bytes[..],
                ];
                txn_ref.execute(put_row, &params).await
            });
            futures_util::future::try_join_all(puts).await?;
            txn.commit().await
        };
        let work = async |session: &mut Session| replace(session).await.map_err(store_error);
        Box::pin(self.pool.with_session(Purpose::Write, work)).await
    }
}
