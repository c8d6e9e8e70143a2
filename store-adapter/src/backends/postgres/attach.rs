//! Checks the schema at startup, and creates it if it is new.

use tokio_postgres::error::SqlState;
use tokio_postgres::{GenericClient, IsolationLevel, Transaction};

use super::PostgresConfig;
use super::connection::{Session, error_text, store_error};
use crate::ids::ShardId;
use crate::remote::{Logs, check_identity, not_found};
use crate::store::StoreError;

/// The version of `schema.sql`.
const FORMAT: i32 = 1;
/// The version of a store that has started to archive.
const ARCHIVE_FORMAT: i32 = 2;
/// The version of one whose shards share objects.
const FORMAT_MAX: i32 = 3;
/// Keeps a broker that is paused or cut off within a transaction from blocking the others.
pub(super) const IDLE_TIMEOUT: &str = "SET LOCAL idle_in_transaction_session_timeout = 10000";

/// Whether the schema has a table. Fails if the user may not use the schema.
pub(super) async fn has_table(
    client: &impl GenericClient,
    config: &PostgresConfig,
    table: &str,
) -> Result<bool, StoreError> {
    let schema = &config.schema;
    let sql = "SELECT has_schema_privilege(oid, 'USAGE'), EXISTS ( \
                   SELECT FROM pg_tables WHERE (schemaname, tablename) = (nspname, $2::text)) \
               FROM pg_namespace WHERE nspname = $1::text";
    match client
        .query_opt(sql, &[schema, &table])
        .await
        .map_err(store_error)?
    {
        Some(row) if !row.get::<_, bool>(0) => Err(StoreError::Offline(format!(
            "PostgreSQL: permission denied for schema {schema}"
        ))),
        row => Ok(row.is_some_and(|it| it.get(1))),
    }
}

/// Locks the schema against other brokers that start, and creates it if it is missing. Returns
/// whether it has `table`.
pub(super) async fn prepare_schema(
    txn: &Transaction<'_>,
    config: &PostgresConfig,
    table: &str,
) -> Result<bool, StoreError> {
    let reject = |reason: String| Err(StoreError::Offline(reason));
    let (schema, lock) = (&config.schema, "SELECT pg_advisory_xact_lock(hashtext($1))");
    let timeouts = format!("SET LOCAL lock_timeout = 0; {IDLE_TIMEOUT}");
    txn.batch_execute(&timeouts).await.map_err(store_error)?;
    txn.execute(lock, &[schema]).await.map_err(store_error)?;
    let has_table = has_table(txn, config, table).await?;
    let exists = "SELECT FROM pg_namespace WHERE nspname = $1::text";
    // Skip this if an administrator has prepared the schema: the user may lack the privilege.
    if txn.execute(exists, &[schema]).await.map_err(store_error)? == 0 {
        let create = format!("CREATE SCHEMA \"{schema}\"");
        txn.batch_execute(&create).await.map_err(store_error)?;
    }
    let current = "SELECT coalesce(current_schema(), '')::text";
    let current: String = txn
        .query_one(current, &[])
        .await
        .map_err(store_error)?
        .get(0);
    if current != *schema {
        return reject(format!(
            "PostgreSQL uses the schema \"{current}\" instead of \"{schema}\"; connect directly, \
             or through a pooler in session mode"
        ));
    }
    Ok(has_table)
}

/// The ID of the store's cluster; `None` if there is no store.
pub(super) async fn cluster_id(
    client: &Session,
    config: &PostgresConfig,
) -> Result<Option<String>, StoreError> {
    if !has_table(&**client, config, "format").await? {
        return Ok(None);
    }
    let row = client.query_one("SELECT cluster_id FROM format", &[]).await;
    let id: String = row.and_then(|it| it.try_get(0)).map_err(store_error)?;
    check_format(&**client, config, &id).await?;
    Ok(Some(id))
}

pub(super) async fn attach(
    client: &mut Session,
    config: &PostgresConfig,
    cluster_id: &str,
    must_exist: bool,
) -> Result<(), StoreError> {
    if must_exist && !has_table(&**client, config, "format").await? {
        return Err(not_found(config));
    }
    let txn = client.transaction().await.map_err(store_error)?;
    if !prepare_schema(&txn, config, "format").await? {
        txn.batch_execute(include_str!("schema.sql"))
            .await
            .map_err(store_error)?;
        let insert = "INSERT INTO format VALUES ($1, $2)";
        txn.execute(insert, &[&FORMAT, &cluster_id])
            .await
            .map_err(store_error)?;
    }
    check_format(&txn, config, cluster_id).await?;
    if config.archive.is_some() && !has_table(&txn, config, "archive").await? {
        // The functions of an earlier release would skip archived records silently.
        let mut sql = vec![
            include_str!("archive/schema.sql"),
            include_str!("records.sql"),
        ];
        if has_moves(&txn).await.map_err(store_error)? {
            sql.push(include_str!("moves.sql"));
        }
        txn.batch_execute(&sql.concat())
            .await
            .map_err(store_error)?;
    }
    if config.archive.is_some() {
        extend_archive(&txn).await.map_err(|error| {
            let cause = error_text(&error);
            let advice = if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) {
                "start again, after any dump or long transaction has ended"
            } else {
                "start one broker as the owner of the tables"
            };
            StoreError::Offline(format!(
                "failed to extend the archive's index: {cause}; {advice}"
            ))
        })?;
    }
    create_functions(&txn).await.map_err(store_error)?;
    txn.commit().await.map_err(store_error)
}

/// Runs `archive/custody.sql`, unless that has been done.
pub(super) async fn extend_archive(txn: &Transaction<'_>) -> Result<(), tokio_postgres::Error> {
    let missing = "SELECT WHERE to_regclass('archive_snapshots') IS NULL";
    if txn.execute(missing, &[]).await? == 0 {
        return Ok(());
    }
    txn.batch_execute(include_str!("archive/custody.sql")).await
}

/// Whether `moves.sql` has run. Its views are slower, so that waits for the first move.
async fn has_moves(client: &impl GenericClient) -> Result<bool, tokio_postgres::Error> {
    let sql = "SELECT WHERE to_regclass('current_logs') IS NOT NULL";
    Ok(client.execute(sql, &[]).await? > 0)
}

/// Runs `moves.sql`, unless that has been done.
pub(super) async fn prepare_moves(client: &mut Session) -> Result<(), tokio_postgres::Error> {
    if has_moves(&**client).await? {
        return Ok(());
    }
    let txn = client.transaction().await?;
    let sql = [
        IDLE_TIMEOUT,
        "SELECT pg_advisory_xact_lock(hashtext(current_schema()))",
        include_str!("records.sql"),
        include_str!("moves.sql"),
    ];
    txn.batch_execute(&sql.join(";")).await?;
    txn.commit().await
}

/// Runs `records.sql` if the store lacks its functions. The broker itself does not need them.
async fn create_functions(txn: &Transaction<'_>) -> Result<(), tokio_postgres::Error> {
    let missing = "SELECT WHERE to_regprocedure('topic_records(text, bigint)') IS NULL";
    if txn.execute(missing, &[]).await? == 0 {
        return Ok(());
    }
    txn.batch_execute("SAVEPOINT records").await?;
    if let Err(error) = txn.batch_execute(include_str!("records.sql")).await {
        txn.batch_execute("ROLLBACK TO records").await?;
        tracing::warn!(
            error = error_text(&error),
            "failed to create the SQL function topic_records; start a broker as the schema's owner"
        );
    }
    Ok(())
}

async fn check_format(
    client: &impl GenericClient,
    config: &PostgresConfig,
    cluster_id: &str,
) -> Result<(), StoreError> {
    let format = client
        .query_one("SELECT version, cluster_id FROM format", &[])
        .await;
    let format = format.map_err(store_error)?;
    let (version, stored_cluster) = (format.try_get(0).map_err(store_error)?, format.try_get(1));
    check_identity(
        config,
        (version, FORMAT_MAX),
        (stored_cluster.map_err(store_error)?, cluster_id),
    )?;
    if version >= ARCHIVE_FORMAT && config.archive.is_none() {
        let row = client.query_one("SELECT location FROM archive", &[]).await;
        let location: String = row.map_err(store_error)?.get(0);
        return Err(StoreError::Offline(format!(
            "{config} keeps its older records in {location}; pass --archive"
        )));
    }
    Ok(())
}

/// Reads the metadata of all logs, grouped by shard, from one snapshot. For read-only tools.
pub(super) async fn inspect(
    client: &mut Session,
    config: &PostgresConfig,
    cluster_id: &str,
) -> Result<Vec<(ShardId, Logs)>, StoreError> {
    let txn = client
        .build_transaction()
        .isolation_level(IsolationLevel::RepeatableRead);
    let txn = txn.read_only(true).start().await.map_err(store_error)?;
    let exists = txn
        .query_one("SELECT to_regclass('format') IS NOT NULL", &[])
        .await;
    if !exists.map_err(store_error)?.get::<_, bool>(0) {
        return Err(not_found(config));
    }
    check_format(&txn, config, cluster_id).await?;
    let mut shards = Vec::new();
    for row in txn
        .query("SELECT shard FROM shards ORDER BY 1", &[])
        .await
        .map_err(store_error)?
    {
        let shard: i64 = row.get(0);
        let logs = super::commits::logs(&txn, shard, false)
            .await
            .map_err(store_error)?;
        shards.push((ShardId(shard.try_into().unwrap_or(u32::MAX)), logs));
    }
    txn.commit().await.map_err(store_error)?;
    Ok(shards)
}
