//! Estimates the use of PostgreSQL's limits from its statistics.

use super::connection::Session;
use crate::store::distance::Ceiling;

/// A relation has at most 2³² pages, and its TOAST relation at most 2³² values. Each such value
/// has a row in both.
const USE: &str = "SELECT
    least(greatest(t.reltuples, 0), greatest(toast.reltuples, pg_stat_get_live_tuples(toast.oid)))
        / 2 ^ 32,
    greatest(t.relpages::oid, toast.relpages::oid)::bigint / 2 ^ 32,
    (SELECT sum(numbackends) FROM pg_stat_database) / current_setting('max_connections')::float8
    FROM pg_class t JOIN pg_class toast ON toast.oid = t.reltoastrelid
    WHERE t.oid = 'batches'::regclass";

pub(super) async fn measure(client: &Session) -> Result<Vec<Ceiling>, tokio_postgres::Error> {
    let row = client.query_one(USE, &[]).await?;
    let limits = [
        (
            "large_batches",
            "shorten retention, or make producers send larger batches",
        ),
        ("table_size", "shorten retention"),
        ("connections", "raise max_connections, or lower pool_size"),
    ];
    let limits = limits.into_iter().enumerate();
    limits
        .map(|(column, (name, remedy))| {
            Ok(Ceiling {
                name,
                used: row.try_get(column)?,
                remedy,
            })
        })
        .collect()
}
