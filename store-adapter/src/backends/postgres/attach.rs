//! Checks the schema at startup, and creates it if it is new.

use tokio_postgres::{IsolationLevel, Transaction};

use super::PostgresConfig;
use super::connection::{Session, store_error};
use crate::ids::ShardId;
use crate::remote::{Logs, check_identity, not_found};
use crate::store::StoreError;

/// The version of `schema.sql`.
const FORMAT: i32 = 1;

pub(super) async fn attach(
    client: &mut Session,
    config: &PostgresConfig,
    cluster_id: &str,
    must_exist: bool,
) -> Result<(), StoreError> {
    let reject = |reason: String| Err(StoreError::Offline(reason));
    let txn = client.transaction().await.map_err(store_error)?;
    // Brokers may start at the same time.
    let (schema, lock) = (&config.schema, "SELECT pg_advisory_xact_lock(hashtext($1))");
    txn.batch_execute("SET LOCAL lock_timeout = 0")
        .await
        .map_err(store_error)?;
    txn.execute(lock, &[schema]).await.map_err(store_error)?;
    // Column 0: the schema exists. Column 1: it already holds a store.
    let exists = "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1::text), \
                  EXISTS (SELECT FROM pg_tables WHERE (schemaname, tablename) = ($1, 'format'))";
    let exists = txn
        .query_one(exists, &[schema])
        .await
        .map_err(store_error)?;
    if exists.get(0) {
        let usage = "SELECT has_schema_privilege($1::text, 'USAGE')";
        let usage = txn.query_one(usage, &[schema]).await.map_err(store_error)?;
        if !usage.get::<_, bool>(0) {
            return reject(format!("PostgreSQL: permission denied for schema {schema}"));
        }
    }
    let is_new = !exists.get::<_, bool>(1);
    if is_new && must_exist {
        return Err(not_found(config));
    }
    // Skip this if an administrator has prepared the schema: the user may lack the privilege.
    if !exists.get::<_, bool>(0) {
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
    if is_new {
        txn.batch_execute(include_str!("schema.sql"))
            .await
            .map_err(store_error)?;
        let insert = "INSERT INTO format VALUES ($1, $2)";
        txn.execute(insert, &[&FORMAT, &cluster_id])
            .await
            .map_err(store_error)?;
    }
    check_format(&txn, config, cluster_id).await?;
    txn.commit().await.map_err(store_error)
}

async fn check_format(
    txn: &Transaction<'_>,
    config: &PostgresConfig,
    cluster_id: &str,
) -> Result<(), StoreError> {
    let format = txn
        .query_one("SELECT version, cluster_id FROM format", &[])
        .await;
    let format = format.map_err(store_error)?;
    let (version, stored_cluster) = (format.try_get(0), format.try_get(1));
    check_identity(
        config,
        (version.map_err(store_error)?, FORMAT),
        (stored_cluster.map_err(store_error)?, cluster_id),
    )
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
        let logs = super::commits::logs(&txn, shard)
            .await
            .map_err(store_error)?;
        shards.push((ShardId(shard.try_into().unwrap_or(u32::MAX)), logs));
    }
    txn.commit().await.map_err(store_error)?;
    Ok(shards)
}
