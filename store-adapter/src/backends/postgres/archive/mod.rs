//! The queries of an archive's index, which `schema.sql` defines.

mod index;
mod notes;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::types::ToSql;
use uuid::Uuid;

pub(crate) use self::index::{IndexedLog, RunCursor};
use super::attach::{IDLE_TIMEOUT, extend_archive};
use super::connection::{Session, store_error};
use super::pool::Purpose;
use super::reads::Query;
use super::{Postgres, batch_range};
use crate::ids::{LogId, ShardId};
use crate::remote::{ArchivedRun, Claim, Logs, ObjectName, RowSpan};
use crate::store::StoreError;

const TIMEOUT: Duration = Duration::from_mins(1);
/// The most objects that one statement lists or inserts.
const PAGE_OBJECTS: usize = 10_000;

type Result<T = ()> = std::result::Result<T, StoreError>;

/// The archive that a database has started to use.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) id: Uuid,
    pub(crate) location: String,
    pub(crate) generation: i64,
    pub(crate) recovered_ms: i64,
    /// Whether the database has been restored from a dump since.
    pub(crate) is_restored: bool,
}

/// Asks where the batches that were appended by a time end, within a log's offsets.
#[derive(Debug)]
pub(crate) struct AgeSearch {
    pub(crate) shard: ShardId,
    pub(crate) log: i64,
    pub(crate) offsets: std::ops::Range<i64>,
    pub(crate) by_ms: i64,
}

fn shard(row: &Row) -> ShardId {
    ShardId(row.get::<_, i64>("shard").try_into().unwrap_or(u32::MAX))
}

fn log_id(row: &Row) -> LogId {
    LogId {
        topic: row.get("topic_id"),
        partition: (row.get::<_, i64>("partition").try_into()).unwrap_or(u32::MAX),
    }
}

fn object(row: &Row) -> ObjectName {
    let home = row.try_get::<_, i64>("home").ok();
    ObjectName {
        shard: home.map_or_else(
            || shard(row),
            |it| ShardId(it.try_into().unwrap_or(u32::MAX)),
        ),
        created_ms: row.get("created_ms"),
        nonce: row.get("nonce"),
    }
}

fn run(row: &Row) -> ArchivedRun {
    ArchivedRun {
        range: batch_range(row),
        last_epoch: row.get("last_epoch"),
        object: object(row),
        at: row.get("at"),
        len: row.get("len"),
        crc: row.get::<_, i32>("crc").cast_unsigned(),
    }
}

impl Postgres {
    async fn in_time<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let outcome = self.pool.connector.env.within(TIMEOUT, work).await;
        outcome.ok_or_else(|| StoreError::Unavailable("PostgreSQL does not respond".to_owned()))?
    }

    async fn query(&self, sql: &'static str, params: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>> {
        let work = async move |session: &mut Session| {
            let statement = session.prepare_cached(sql).await.map_err(store_error)?;
            let rows = session
                .query(&statement, params)
                .await
                .map_err(store_error)?;
            let unsure = || StoreError::Unavailable("the standby may lack a commit".to_owned());
            (!session.take_unreplicated())
                .then_some(rows)
                .ok_or_else(unsure)
        };
        self.in_time(Box::pin(self.pool.with_session(Purpose::Read, work)))
            .await
    }

    /// Passes one array for each of the items' `columns`.
    async fn query_each<T, const N: usize>(
        &self,
        sql: &'static str,
        items: &[T],
        columns: fn(&T) -> [i64; N],
    ) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for page in items.chunks(PAGE_OBJECTS) {
            let arrays: [Vec<i64>; N] =
                std::array::from_fn(|n| page.iter().map(|it| columns(it)[n]).collect());
            rows.extend(
                self.query(sql, &arrays.each_ref().map(|it| it as _))
                    .await?,
            );
        }
        Ok(rows)
    }

    async fn query_objects(&self, sql: &'static str, objects: &[ObjectName]) -> Result<Vec<Row>> {
        self.query_each(sql, objects, |it| {
            [it.shard.0.into(), it.created_ms, it.nonce]
        })
        .await
    }

    pub(crate) async fn stored_cluster_id(&self) -> Result<String> {
        let rows = self.query("SELECT cluster_id FROM format", &[]).await?;
        Ok(rows.first().map(|it| it.get(0)).unwrap_or_default())
    }

    pub(crate) async fn binding(&self) -> Result<Option<Binding>> {
        if self
            .query("SELECT FROM format WHERE version > 1", &[])
            .await?
            .is_empty()
        {
            return Ok(None);
        }
        let sql = "SELECT id, location, generation, origin <> (TABLE archive_origin), \
                   recovered_ms FROM archive";
        Ok(self.query(sql, &[]).await?.first().map(|it| Binding {
            id: it.get(0),
            location: it.get(1),
            generation: it.get(2),
            is_restored: it.get(3),
            recovered_ms: it.get(4),
        }))
    }

    /// Binds the database to this process's archive. It keeps an earlier binding unless it
    /// `replaces` that.
    pub(crate) async fn bind(&self, id: Uuid, replaces: bool) -> Result {
        let bind = async move |session: &mut Session| {
            let txn = session.transaction().await?;
            txn.batch_execute(&format!("{IDLE_TIMEOUT}; LOCK archive IN EXCLUSIVE MODE"))
                .await?;
            extend_archive(&txn).await?;
            txn.execute("DELETE FROM archive WHERE $1", &[&replaces])
                .await?;
            let insert = "INSERT INTO archive SELECT $1, current_setting('fencepost.archive'), \
                          origin, 0, (SELECT coalesce(max(created_ms), 0) FROM archive_objects) \
                          FROM archive_origin WHERE NOT EXISTS (TABLE archive)";
            if txn.execute(insert, &[&id]).await? > 0 {
                txn.batch_execute(include_str!("start.sql")).await?;
            }
            txn.commit().await
        };
        let work = async move |session: &mut Session| bind(session).await.map_err(store_error);
        self.in_time(Box::pin(self.pool.with_session(Purpose::Write, work)))
            .await
    }

    /// Raises the format to 3, unless it has that.
    pub(crate) async fn share_objects(&self) -> Result {
        self.query(include_str!("share.sql"), &[]).await.map(drop)
    }

    /// Some runs from the start of a span.
    pub(crate) async fn first_runs(&self, span: &RowSpan) -> Result<Vec<ArchivedRun>> {
        let sql = "SELECT * FROM archive_runs WHERE shard = $1 AND log = $2 \
                   AND last_offset BETWEEN $3 AND $4 ORDER BY last_offset LIMIT 2048";
        let shard = i64::from(span.shard.0);
        let keys = &span.keys;
        let rows = (self.query(sql, &[&shard, &span.log, keys.start(), keys.end()])).await?;
        Ok(rows.iter().map(run).collect())
    }

    pub(crate) async fn raise_generation(&self, id: Uuid, to: i64) -> Result {
        let sql = "UPDATE archive SET generation = greatest(generation, $2) WHERE id = $1";
        self.query(sql, &[&id, &to]).await.map(drop)
    }

    /// A lost or outdated row of `archive_logs` follows from the runs, and from the batches that
    /// have left the database. The owner saves that.
    pub(crate) async fn load_archived_offsets(
        &self,
        shard: ShardId,
        logs: &mut Logs,
        is_owner: bool,
    ) -> Result {
        let sql = "SELECT log, greatest(archived_offset, implied, 0), \
                   coalesce(implied > coalesce(archived_offset, 0), false) \
                   FROM logs l LEFT JOIN archive_logs USING (shard, log), LATERAL ( \
                   SELECT greatest(max(last_offset) + 1, \
                   CASE WHEN l.swept_offset > start_offset THEN l.swept_offset END) AS implied \
                   FROM archive_runs WHERE shard = l.shard AND log = l.log \
                   ) r WHERE shard = $1 AND NOT deleted";
        let shard = i64::from(shard.0);
        let rows = self.query(sql, &[&shard]).await?;
        let outdated = rows.iter().filter(|it| is_owner && it.get(2));
        let outdated: Vec<_> = outdated.map(|it| [shard, it.get(0), it.get(1)]).collect();
        let sql = "INSERT INTO archive_logs AS a \
                   SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) \
                   ON CONFLICT (shard, log) DO UPDATE \
                   SET archived_offset = greatest(a.archived_offset, excluded.archived_offset)";
        self.query_each(sql, &outdated, |it| *it).await?;
        let offsets: BTreeMap<i64, i64> = rows.iter().map(|it| (it.get(0), it.get(1))).collect();
        for (log, _) in logs {
            log.archived_offset = offsets
                .get(&log.number)
                .map_or(0, |it| log.bounds.end.min(*it));
        }
        Ok(())
    }

    pub(crate) async fn archived_topics(&self) -> Result<Vec<Uuid>> {
        let rows = self
            .query("SELECT DISTINCT topic_id FROM archived_partitions", &[])
            .await?;
        Ok(rows.iter().map(|it| it.get(0)).collect())
    }

    /// Returns one offset for each search.
    pub(crate) async fn search_by_age(&self, searches: &[AgeSearch]) -> Result<Vec<i64>> {
        let columns = |it: &AgeSearch| {
            [
                it.shard.0.into(),
                it.log,
                it.offsets.start,
                it.offsets.end,
                it.by_ms,
            ]
        };
        let rows = self
            .query_each(include_str!("appended.sql"), searches, columns)
            .await?;
        Ok(rows.iter().map(|it| it.get(0)).collect())
    }

    pub(crate) async fn runs(&self, span: &RowSpan) -> Result<Vec<ArchivedRun>> {
        Ok(self
            .reads
            .run(Query::runs(span))
            .await?
            .iter()
            .map(run)
            .collect())
    }

    /// The last run of a span that has no higher leader epoch than this.
    pub(crate) async fn last_run_by(
        &self,
        span: &RowSpan,
        epoch: i32,
    ) -> Result<Option<ArchivedRun>> {
        let sql = "SELECT * FROM archive_runs WHERE shard = $1 AND log = $2 AND last_epoch <= $3 \
                   AND last_offset BETWEEN $4 AND $5 ORDER BY last_offset DESC LIMIT 1";
        let (shard, keys) = (i64::from(span.shard.0), &span.keys);
        Ok(self
            .query(sql, &[&shard, &span.log, &epoch, keys.start(), keys.end()])
            .await?
            .first()
            .map(run))
    }

    /// Records objects as unused, so that they are deleted unless a commit refers to them. The hour
    /// lets an abandoned upload arrive first.
    pub(crate) async fn add_objects(&self, objects: &[ObjectName]) -> Result {
        let sql = "INSERT INTO archive_objects SELECT *, 0, now() + interval '1 hour' \
                   FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) ON CONFLICT DO NOTHING";
        self.query_objects(sql, objects).await.map(drop)
    }

    /// Some objects that have been unused for this long. None if the claim has ended.
    pub(crate) async fn unused_objects(
        &self,
        claim: Claim,
        time: Duration,
    ) -> Result<Vec<ObjectName>> {
        let sql = "SELECT o.* FROM archive_objects o JOIN shards USING (shard) \
                   WHERE shard = $1 AND token = $2 AND runs = 0 \
                   AND unused_since <= now() - make_interval(secs => $3) LIMIT 1000";
        let rows = self
            .query(
                sql,
                &[&i64::from(claim.shard.0), &claim.token, &time.as_secs_f64()],
            )
            .await?;
        Ok(rows.iter().map(object).collect())
    }

    pub(crate) async fn forget_objects(&self, objects: &[ObjectName]) -> Result {
        let sql = "DELETE FROM archive_objects WHERE runs = 0 AND (shard, created_ms, nonce) IN ( \
                   SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]))";
        self.query_objects(sql, objects).await.map(drop)
    }

    /// The newest object in use of each shard, the newest of all first.
    pub(crate) async fn newest_objects(&self) -> Result<Vec<ObjectName>> {
        let sql = "SELECT o.* FROM shards s, LATERAL (SELECT * FROM archive_objects \
                   WHERE shard = s.shard AND runs > 0 ORDER BY created_ms DESC LIMIT 1) o \
                   ORDER BY created_ms DESC";
        Ok(self.query(sql, &[]).await?.iter().map(object).collect())
    }

    /// The partitions and offsets of an object, if it has any that are not deleted.
    pub(crate) async fn contents(&self, object: ObjectName) -> Result<Option<String>> {
        let sql = "SELECT string_agg(offsets, ', ') FROM (
            SELECT format('%s-%s offsets %s to %s',
                topic, partition % 65536, min(first_offset), max(last_offset)) AS offsets
            FROM archive_runs JOIN logs USING (shard, log) WHERE created_ms = $1 AND nonce = $2
            AND NOT deleted AND last_offset >= start_offset GROUP BY topic, partition % 65536
        ) it";
        let rows = self
            .query(sql, &[&object.created_ms, &object.nonce])
            .await?;
        Ok(rows.first().and_then(|it| it.get(0)))
    }
}
