//! Garbage collection: deletes the batches of trimmed and deleted logs, in short statements.

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::connection::Session;

const GARBAGE: &str = "SELECT log, swept_offset, below, below, deleted FROM logs, \
    LATERAL (SELECT CASE WHEN deleted THEN end_offset ELSE start_offset END AS below) it \
    WHERE shard = $1 AND (deleted OR swept_offset < below) LIMIT 64";
/// Archived batches are garbage too. The order is random, because busy logs always have some.
const GARBAGE_WITH_ARCHIVE: &str = "SELECT log, swept_offset, greatest(below, archived_offset), \
    below, deleted FROM logs l LEFT JOIN LATERAL (SELECT archived_offset FROM archive_logs \
        WHERE shard = l.shard AND log = l.log LIMIT 1) a ON true, \
    LATERAL (SELECT CASE WHEN deleted THEN end_offset ELSE start_offset END AS below) it \
    WHERE shard = $1 AND (deleted OR swept_offset < greatest(below, archived_offset)) \
    ORDER BY random() LIMIT 64";
const DELETED_RUNS: &str = "SELECT log, a.swept_offset, least(start_offset, archived_offset), \
    start_offset IS NULL FROM archive_logs a \
    LEFT JOIN LATERAL (SELECT start_offset FROM logs \
        WHERE shard = a.shard AND log = a.log AND NOT deleted LIMIT 1) l ON true WHERE shard = $1 \
    AND (start_offset IS NULL OR a.swept_offset < least(start_offset, archived_offset)) LIMIT 64";
/// The bytes that one statement deletes, and those of one call.
const STATEMENT_BYTES: u64 = 8 << 20;
const CALL_BYTES: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// Each `statement_timeout` halves the statements, until there is nothing left to delete.
    timeouts: Mutex<BTreeMap<i64, u32>>,
}

/// Deletes from the archive's index. Returns whether there may be more.
async fn sweep_runs(client: &Session, shard: i64) -> Result<bool, Error> {
    let logs = client
        .query(&client.prepare_cached(DELETED_RUNS).await?, &[&shard])
        .await?;
    let statement = &client
        .prepare_cached(include_str!("archive/sweep.sql"))
        .await?;
    let steps = logs.iter().map(|row| async move {
        let [log, from, below]: [i64; 3] = [0, 1, 2].map(|column| row.get(column));
        client
            .execute(
                statement,
                &[&shard, &log, &from, &below, &row.get::<_, bool>(3)],
            )
            .await
    });
    Ok(!try_join_all(steps).await?.is_empty())
}

impl Sweeper {
    /// Returns whether there may be more.
    pub(super) async fn sweep(
        &self,
        client: &Session,
        shard: i64,
        has_archive: bool,
    ) -> Result<bool, Error> {
        let has_more_runs = has_archive && sweep_runs(client, shard).await?;
        let garbage = if has_archive {
            GARBAGE_WITH_ARCHIVE
        } else {
            GARBAGE
        };
        let logs = client
            .query(&client.prepare_cached(garbage).await?, &[&shard])
            .await?;
        if logs.is_empty() {
            self.timeouts.lock().remove(&shard);
            return Ok(has_more_runs);
        }
        let timeouts = self.timeouts.lock().get(&shard).copied().unwrap_or(0);
        let bytes = (STATEMENT_BYTES.min(CALL_BYTES / logs.len() as u64) >> timeouts)
            .max(1)
            .cast_signed();
        let statement = &client.prepare_cached(include_str!("sweep.sql")).await?;
        // The statements are pipelined, but each is a transaction that locks one log.
        let steps = logs.iter().map(|row| async move {
            let is_deleted: bool = row.get(4);
            let [log, from, below, start]: [i64; 4] = [0, 1, 2, 3].map(|column| row.get(column));
            client
                .execute(
                    statement,
                    &[&shard, &log, &from, &below, &bytes, &is_deleted, &start],
                )
                .await
        });
        match join_all(steps).await.into_iter().find_map(Result::err) {
            Some(error) if bytes > 1 && error.code() == Some(&SqlState::QUERY_CANCELED) => {
                self.timeouts.lock().insert(shard, timeouts + 1);
            }
            Some(error) => return Err(error),
            None => {}
        }
        Ok(true)
    }
}
