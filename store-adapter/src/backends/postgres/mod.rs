//! The PostgreSQL store: an [`Engine`] that runs each [`GroupCommit`] as one statement. A row of
//! `shards` records which broker has claimed a set of logs, and in `round` the number of its last
//! commit. `schema.sql` defines the tables, and `records.sql` the functions for querying
//! records. `state` keeps the volume in PostgreSQL too.

mod attach;
mod commits;
mod config;
mod connection;
mod connector;
mod pool;
mod state;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryFutureExt as _;

pub use self::config::PostgresConfig;
use self::connection::store_error;
// For the `fencepost` binary only.
use self::pool::{Pool, Purpose};
pub(crate) use self::state::PostgresVolume;
#[doc(hidden)]
pub use self::{
    connection::{Session, error_text},
    connector::open_session,
};
use crate::ids::ShardId;
use crate::remote::{Claim, Engine, GroupCommit, Logs, Row, RowSpan};
use crate::store::{BatchRange, Probe, StoreError, StoreFuture};

/// Rows that one statement of [`sweep`] deletes, and logs that one call visits.
const SWEEP_ROWS: u64 = 500;
const SWEEP_LOGS: i64 = 20;

/// Keeps logs in a schema of a PostgreSQL database.
#[derive(Debug)]
#[non_exhaustive]
pub struct Postgres {
    must_exist: bool,
    pool: Arc<Pool>,
}

impl Postgres {
    /// Does not connect yet. With `must_exist`, `attach` fails instead of creating a missing store.
    pub fn new(config: PostgresConfig, must_exist: bool) -> Result<Self, StoreError> {
        let pool = Arc::new(Pool::new(config));
        Ok(Self { must_exist, pool })
    }

    fn config(&self) -> &PostgresConfig {
        &self.pool.connector.config
    }

    /// Selects a range of one log's batches. `extra_columns` follow the four columns that
    /// [`batch_range`] reads.
    async fn select(
        &self,
        extra_columns: &str,
        span: RowSpan,
    ) -> Result<Vec<tokio_postgres::Row>, StoreError> {
        // `octet_length` does not read the value itself. `total = size` matches the first row,
        // which may exceed the byte limit unless that is a hard limit (`$6`).
        let sql = format!(
            "SELECT first_offset, last_offset, size, max_timestamp{extra_columns} FROM ( \
                 SELECT *, octet_length(bytes)::bigint AS size, \
                     sum(octet_length(bytes)) OVER (ORDER BY last_offset) AS total \
                 FROM batches WHERE shard = $1 AND log = $2 AND last_offset BETWEEN $3 AND $4 \
             ) span WHERE total <= $5 OR (total = size AND NOT $6) ORDER BY last_offset"
        );
        let (shard, (from, to)) = (i64::from(span.shard.0), span.keys.into_inner());
        let (log, is_hard_limit) = (span.log, span.within);
        let bytes = i64::try_from(span.max_bytes).unwrap_or(i64::MAX);
        let query = async move |client: &mut Session| {
            let statement = client.prepare_cached(&sql).await.map_err(store_error)?;
            let rows = client
                .query(
                    &statement,
                    &[&shard, &log, &from, &to, &bytes, &is_hard_limit],
                )
                .await;
            rows.map_err(store_error)
        };
        self.pool.with_session(Purpose::Read, query).await
    }
}

/// Builds a [`BatchRange`] from the first four columns of a row.
fn batch_range(row: &tokio_postgres::Row) -> BatchRange {
    BatchRange {
        base: row.get(0),
        last: row.get(1),
        bytes: row.get::<_, i64>(2).unsigned_abs(),
        max_timestamp: row.get(3),
    }
}

/// Garbage collection: deletes some batches of trimmed or deleted logs, then their summaries in
/// `parts`. Returns whether there may be more.
async fn sweep(client: &Session, shard: i64) -> Result<bool, tokio_postgres::Error> {
    let sql = "SELECT log, CASE WHEN deleted THEN end_offset ELSE start_offset END, deleted \
               FROM logs WHERE shard = $1 AND (deleted OR swept_offset < start_offset) LIMIT $2";
    let logs = client
        .query(&client.prepare_cached(sql).await?, &[&shard, &SWEEP_LOGS])
        .await?;
    for row in &logs {
        let (log, below): (i64, i64) = (row.get(0), row.get(1));
        let garbage = "shard = $1 AND log = $2 AND last_offset < $3";
        let delete_rows = format!(
            "DELETE FROM batches WHERE shard = $1 AND log = $2 AND last_offset = ANY (ARRAY( \
             SELECT last_offset FROM batches WHERE {garbage} ORDER BY 1 LIMIT {SWEEP_ROWS}))"
        );
        let finish_log = if row.get(2) {
            "DELETE FROM logs WHERE shard = $1 AND log = $2 AND end_offset = $3"
        } else {
            "UPDATE logs SET swept_offset = $3 WHERE shard = $1 AND log = $2"
        };
        let delete_parts = format!("DELETE FROM parts WHERE {garbage}");
        // Each statement is its own transaction, so it cannot deadlock with a group commit.
        for sql in [&*delete_rows, &delete_parts, finish_log] {
            let statement = client.prepare_cached(sql).await?;
            let count = client.execute(&statement, &[&shard, &log, &below]).await?;
            // More batches may remain, so the next call finishes this log.
            if sql == delete_rows && count == SWEEP_ROWS {
                break;
            }
        }
    }
    Ok(!logs.is_empty())
}

impl Engine for Postgres {
    fn attach<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, ()> {
        let (config, cluster_id) = (self.config().clone(), cluster_id.to_owned());
        let must_exist = self.must_exist;
        let work = async move |session: &mut Session| {
            attach::attach(session, &config, &cluster_id, must_exist).await
        };
        // Only brokers attach. Read-only tools call `inspect`, and may use a standby.
        self.pool.connector.is_broker.store(true, Ordering::SeqCst);
        let attached = Box::pin(self.pool.with_session(Purpose::Write, work));
        Box::pin(self.pool.start().and_then(|()| attached))
    }

    fn inspect<'a>(&'a self, cluster_id: &'a str) -> StoreFuture<'a, Vec<(ShardId, Logs)>> {
        let (config, cluster_id) = (self.config().clone(), cluster_id.to_owned());
        let work =
            async move |session: &mut Session| attach::inspect(session, &config, &cluster_id).await;
        let inspected = Box::pin(self.pool.with_session(Purpose::Read, work));
        Box::pin(self.pool.start().and_then(|()| inspected))
    }

    fn cluster_id(&self) -> StoreFuture<'_, Option<String>> {
        let config = self.config().clone();
        let work = async move |session: &mut Session| attach::cluster_id(session, &config).await;
        let found = Box::pin(self.pool.with_session(Purpose::Read, work));
        Box::pin(self.pool.start().and_then(|()| found))
    }

    fn last_commit(&self, shard: ShardId) -> StoreFuture<'_, i64> {
        let work = async move |session: &mut Session| {
            let (sql, shard) = (
                "SELECT round FROM shards WHERE shard = $1",
                i64::from(shard.0),
            );
            Ok(session
                .query_one(sql, &[&shard])
                .await
                .map_err(store_error)?
                .get(0))
        };
        Box::pin(self.pool.with_session(Purpose::Read, work))
    }

    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)> {
        let work = async move |session: &mut Session| commits::claim(session, claim).await;
        Box::pin(self.pool.with_session(Purpose::Write, work))
    }

    fn commit<'a>(&'a self, group_commit: &'a GroupCommit) -> StoreFuture<'a, ()> {
        let work = async move |session: &mut Session| commits::commit(session, group_commit).await;
        Box::pin(self.pool.with_session(Purpose::Write, work))
    }

    fn locate(&self, span: RowSpan) -> StoreFuture<'_, Vec<BatchRange>> {
        let rows = self.select("", span);
        Box::pin(async move { Ok(rows.await?.iter().map(batch_range).collect()) })
    }

    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        let rows = self.select(", append_ms, bytes", span);
        let row = |it| Row::new(batch_range(&it), it.get(4), it.get::<_, Vec<u8>>(5).into());
        Box::pin(async move { Ok(rows.await?.into_iter().map(row).collect()) })
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        let work = async move |session: &mut Session| {
            sweep(session, shard.0.into()).await.map_err(store_error)
        };
        Box::pin(self.pool.with_session(Purpose::Sweep, work))
    }

    /// The statement needs a writable server, but changes no row. It waits neither for a standby
    /// nor for this broker's commits, so a stalled server affects busy and idle brokers alike.
    fn probe(&self, _: Probe) -> StoreFuture<'_, ()> {
        let sql = "UPDATE shards SET round = round WHERE false";
        let work = async move |session: &mut Session| {
            session.batch_execute(sql).await.map_err(store_error)
        };
        Box::pin(self.pool.with_session(Purpose::Read, work))
    }

    /// Idle sessions expire only when the pool is used, which stops with the last shard's sweeps.
    fn release(&self, _: Claim) {
        self.pool.close_idle();
    }

    fn interval(&self) -> Duration {
        self.config().interval
    }
}
