//! The PostgreSQL store: an [`Engine`] that runs each [`GroupCommit`] as one statement. A row of
//! `shards` records which broker has claimed a set of logs, and in `round` the number of its last
//! commit. `schema.sql` defines the tables, and `records.sql` the functions for querying
//! records. `state` keeps the volume in PostgreSQL too.

#[cfg(feature = "s3")]
pub(super) mod archive;
mod attach;
mod ceilings;
mod commits;
mod config;
mod connection;
mod connector;
mod mend;
mod pool;
mod reads;
mod replication;
mod state;
mod sweep;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryFutureExt as _;

pub use self::config::PostgresConfig;
use self::connection::store_error;
// For the `fencepost` binary only.
use self::pool::{Pool, Purpose};
use self::reads::{Query, Reads};
pub(crate) use self::state::PostgresVolume;
use self::sweep::Sweeper;
#[doc(hidden)]
pub use self::{
    connection::{Session, error_text},
    connector::open_session,
};
use crate::ids::ShardId;
use crate::remote::{Claim, Engine, GroupCommit, Logs, Row, RowSpan};
use crate::store::distance::{Ceiling, EpochBoundary, Replication};
use crate::store::{BatchRange, Probe, StoreError, StoreFuture};

/// Keeps logs in a schema of a PostgreSQL database.
#[derive(Debug)]
#[non_exhaustive]
pub struct Postgres {
    must_exist: bool,
    pool: Arc<Pool>,
    reads: Reads,
    sweeper: Sweeper,
}

impl Postgres {
    /// Does not connect yet. With `must_exist`, `attach` fails instead of creating a missing store.
    pub fn new(config: PostgresConfig, must_exist: bool) -> Result<Self, StoreError> {
        let pool = Arc::new(Pool::new(config));
        Ok(Self {
            must_exist,
            reads: Reads::new(&pool),
            sweeper: Sweeper::default(),
            pool,
        })
    }

    fn config(&self) -> &PostgresConfig {
        &self.pool.connector.config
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
        let rows = self.reads.run(Query::ranges(&span));
        Box::pin(async move { Ok(rows.await?.iter().map(batch_range).collect()) })
    }

    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        let rows = self.reads.run(Query::batches(&span));
        let row = |it| Row::new(batch_range(&it), it.get(4), it.get::<_, Vec<u8>>(5).into());
        Box::pin(async move { Ok(rows.await?.into_iter().map(row).collect()) })
    }

    fn find_epoch(&self, span: RowSpan, epoch: i32) -> StoreFuture<'_, Option<EpochBoundary>> {
        let rows = self.reads.run(Query::epoch(&span, epoch));
        Box::pin(async move {
            Ok(rows.await?.first().map(|it| EpochBoundary {
                last_epoch: it.get(0),
                next_offset: it.get(1),
            }))
        })
    }

    fn combines_reads(&self) -> bool {
        true
    }

    fn prepare_moves(&self) -> StoreFuture<'_, ()> {
        let work = async move |session: &mut Session| {
            attach::prepare_moves(session).await.map_err(store_error)
        };
        Box::pin(self.pool.with_session(Purpose::Sweep, work))
    }

    fn ceilings(&self) -> StoreFuture<'_, Vec<Ceiling>> {
        let work = async move |session: &mut Session| {
            ceilings::measure(session).await.map_err(store_error)
        };
        Box::pin(self.pool.with_session(Purpose::Sweep, work))
    }

    fn replication(&self) -> StoreFuture<'_, Option<Replication>> {
        let work = async move |session: &mut Session| {
            let measured = replication::measure(session).await;
            measured.map(Some).map_err(store_error)
        };
        Box::pin(self.pool.with_session(Purpose::Read, work))
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        let work = async move |session: &mut Session| {
            self.sweeper
                .sweep(session, shard.0.into(), self.config().archive.is_some())
                .await
                .map_err(store_error)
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
