//! Creates the tables, admits a process as a writer, and records rollbacks and recoveries.
//!
//! A writer has a row in `state_sessions`, and every commit updates it. Deleting those rows
//! therefore stops all writers for good.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{SetOnce, oneshot};
use tokio_postgres::GenericClient;
use uuid::Uuid;

use crate::backends::postgres::PostgresConfig;
use crate::backends::postgres::attach::{IDLE_TIMEOUT, has_table, prepare_schema};
use crate::backends::postgres::connection::{Session, store_error};
use crate::backends::postgres::pool::{Pool, Purpose};
use crate::runtime::Env;
use crate::store::{StoreError, StoreFuture};
use crate::volume::VolumeStatus;

/// The version of `schema.sql`.
const FORMAT: i32 = 1;
const STARTUP_TIMEOUT: Duration = Duration::from_mins(1);
const LOST_WRITES: &str = "has lost acknowledged writes, for example in a failover";

/// `state_format.since`, in seconds since the Unix epoch.
type Since = f64;

/// The database, and this process's right to write to it.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) env: Env,
    pub(super) pool: Arc<Pool>,
    /// The token of this process's session, and the value of `state_format.since` when it began.
    pub(super) session: OnceLock<(Uuid, Since)>,
    /// Set when this process has lost its session.
    pub(super) rollback: SetOnce<String>,
}

fn with_advice(problem: &str) -> String {
    format!("the state {problem}; stop all brokers and run `fencepost volume recover`")
}

async fn status(
    client: &impl GenericClient,
    config: &PostgresConfig,
) -> Result<VolumeStatus, StoreError> {
    if !has_table(client, config, "state_format").await? {
        return Ok(VolumeStatus::Missing);
    }
    let reject = |reason: &str| Err(StoreError::Offline(format!("the state {reason}")));
    let row = client.query_opt("SELECT version FROM state_format", &[]);
    let version = row
        .await
        .map_err(store_error)?
        .map(|it| it.get::<_, i32>(0));
    if let Some(version) = version.filter(|it| *it != FORMAT) {
        return reject(&format!(
            "has format {version}, but this version reads only {FORMAT}; upgrade Fencepost"
        ));
    }
    let sql = "SELECT relispopulated, row_security_active('state_secrets') FROM pg_class \
               WHERE oid = 'state_origin'::regclass";
    let row = client.query_one(sql, &[]).await.map_err(store_error)?;
    if version.is_none() {
        return reject("is only partly restored; finish the restore or the replication");
    } else if !row.get::<_, bool>(0) {
        return reject(&format!(
            "is only partly restored, or was copied by logical replication; stop all brokers, let \
             the copy finish, drop its subscription, run `REFRESH MATERIALIZED VIEW \
             \"{}\".state_origin`, and then `fencepost volume recover`",
            config.schema
        ));
    } else if row.get(1) {
        return reject("belongs to another role; connect as the owner of its tables");
    }
    let sql = "SELECT CASE WHEN f.origin <> o.origin THEN 'was restored from a dump' \
               ELSE needs_recovery END FROM state_format f, state_origin o";
    let row = client.query_one(sql, &[]).await.map_err(store_error)?;
    let problem = row.get::<_, Option<&str>>(0).map(with_advice);
    Ok(problem.map_or(VolumeStatus::Usable, VolumeStatus::NeedsRecovery))
}

/// Creates the session `token`, and returns `state_format.since`.
async fn attach(
    client: &mut Session,
    config: &PostgresConfig,
    token: Uuid,
    recovers: bool,
) -> Result<Since, StoreError> {
    let txn = client.transaction().await.map_err(store_error)?;
    let sql = if prepare_schema(&txn, config, "state_format").await? {
        // Waits for a broker that is recording a rollback.
        "SELECT FROM state_format FOR UPDATE"
    } else {
        include_str!("schema.sql")
    };
    txn.batch_execute(sql).await.map_err(store_error)?;
    let sql = match status(&txn, config).await? {
        _ if recovers => {
            "UPDATE state_format SET origin = (TABLE state_origin), \
                 since = greatest(now(), since + interval '1 ms'), \
                 needs_recovery = 'has an unfinished recovery'; \
             DELETE FROM state_sessions"
        }
        VolumeStatus::NeedsRecovery(message) => return Err(StoreError::Offline(message)),
        // A broker that is only paused must keep its row, or it would report a rollback.
        _ => {
            "DELETE FROM state_sessions WHERE last_used < now() - interval '7 days' AND token IN ( \
                 SELECT token FROM state_sessions ORDER BY last_used DESC OFFSET 1000)"
        }
    };
    txn.batch_execute(sql).await.map_err(store_error)?;
    let sql = "INSERT INTO state_sessions VALUES ($1, 0, now()) \
               RETURNING (SELECT date_part('epoch', since) FROM state_format)";
    let row = txn.query_one(sql, &[&token]).await.map_err(store_error)?;
    txn.commit().await.map_err(store_error)?;
    Ok(row.get(0))
}

impl Server {
    pub(super) async fn with_timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        tokio::select! {
            biased;
            outcome = work => outcome,
            () = self.env.clock.sleep(limit) => {
                let reason = format!("PostgreSQL: no response within {} s", limit.as_secs());
                Err(StoreError::Unavailable(reason))
            }
        }
    }

    /// Runs `work` on an async worker, so that any thread can await it.
    pub(super) fn spawn<T: Send + 'static, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> StoreFuture<'static, T>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let (reply, outcome) = oneshot::channel();
        let (server, work) = (Arc::clone(self), Box::pin(work(Arc::clone(self))));
        let task =
            async move { drop(reply.send(server.with_timeout(STARTUP_TIMEOUT, work).await)) };
        drop(self.env.runtime.spawn("state-call", Box::pin(task)));
        let unknown = Err(StoreError::Uncertain { fenced: false });
        Box::pin(async move { outcome.await.unwrap_or(unknown) })
    }

    pub(super) async fn status(self: Arc<Self>) -> Result<VolumeStatus, StoreError> {
        let config = self.pool.connector.config.clone();
        let work = async move |client: &mut Session| status(&**client, &config).await;
        self.pool.with_session(Purpose::Read, work).await
    }

    pub(super) async fn attach(self: Arc<Self>, recovers: bool) -> Result<(), StoreError> {
        let (config, token) = (self.pool.connector.config.clone(), self.env.uuid());
        let work = async move |client: &mut Session| attach(client, &config, token, recovers).await;
        let since = self.pool.with_session(Purpose::Write, work).await?;
        let is_first = self.session.set((token, since));
        is_first.map_err(|_| StoreError::Unsupported("attaching twice"))
    }

    pub(super) async fn end_recovery(self: Arc<Self>) -> Result<(), StoreError> {
        let (token, since) = self.session.get().copied().ok_or(StoreError::Fenced)?;
        let sql = "UPDATE state_format SET needs_recovery = NULL FROM state_sessions \
                   WHERE token = $1 AND date_part('epoch', since) = $2";
        let work = async move |client: &mut Session| {
            (client.execute(sql, &[&token, &since]).await).map_err(store_error)
        };
        match self.pool.with_session(Purpose::Write, work).await? {
            0 => Err(StoreError::Offline(with_advice(
                "changed during the recovery",
            ))),
            _ => Ok(()),
        }
    }

    /// Stops all brokers after this one has lost its session, which began under `since`. If a
    /// recovery has followed, it stops only this one. Returns the message for the operator.
    pub(super) async fn record_rollback(&self, since: Since) -> Result<String, StoreError> {
        let work = async move |client: &mut Session| {
            let txn = client.transaction().await.map_err(store_error)?;
            txn.batch_execute(IDLE_TIMEOUT).await.map_err(store_error)?;
            let sql = "UPDATE state_format SET needs_recovery = $1 \
                       WHERE date_part('epoch', since) <= $2";
            let count = txn.execute(sql, &[&LOST_WRITES, &since]).await;
            if count.map_err(store_error)? == 0 {
                return Ok("the state was recovered while this process ran; restart it".to_owned());
            }
            let deleted = txn.batch_execute("DELETE FROM state_sessions").await;
            deleted.and(txn.commit().await).map_err(store_error)?;
            Ok(with_advice(LOST_WRITES))
        };
        let message = self.pool.with_session(Purpose::Write, work).await?;
        self.rollback.set(message.clone()).unwrap_or_default();
        Ok(message)
    }
}
