//! Garbage collection: deletes the batches of trimmed and deleted logs, in short statements.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::connection::Session;

const GARBAGE: &str = "SELECT log, swept_offset, CASE WHEN deleted THEN end_offset \
    ELSE start_offset END, deleted FROM logs \
    WHERE shard = $1 AND (deleted OR swept_offset < start_offset) LIMIT 64";
/// The bytes that one statement deletes, and those of one call.
const STATEMENT_BYTES: u64 = 8 << 20;
const CALL_BYTES: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// Each `statement_timeout` halves the statements, until there is nothing left to delete.
    timeouts: Mutex<BTreeMap<i64, u32>>,
}

impl Sweeper {
    /// Returns whether there may be more.
    pub(super) async fn sweep(&self, client: &Session, shard: i64) -> Result<bool, Error> {
        let logs = client
            .query(&client.prepare_cached(GARBAGE).await?, &[&shard])
            .await?;
        if logs.is_empty() {
            self.timeouts.lock().remove(&shard);
            return Ok(false);
        }
        let timeouts = self.timeouts.lock().get(&shard).copied().unwrap_or(0);
        let bytes = (STATEMENT_BYTES.min(CALL_BYTES / logs.len() as u64) >> timeouts)
            .max(1)
            .cast_signed();
        let statement = &client.prepare_cached(include_str!("sweep.sql")).await?;
        // The statements are pipelined, but each is a transaction that locks one log.
        let steps = logs.iter().map(|row| async move {
            let [log, from, below]: [i64; 3] = [0, 1, 2].map(|column| row.get(column));
            client
                .execute(
                    statement,
                    &[&shard, &log, &from, &below, &bytes, &row.get::<_, bool>(3)],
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
