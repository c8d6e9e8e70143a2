//! Asks PostgreSQL what a commit waits for.

use super::connection::Session;
use crate::store::distance::Replication;

/// Any role sees that a standby is connected, and what its own sessions wait for.
const STATE: &str = "SELECT current_setting('synchronous_standby_names') <> ''
        AND NOT pg_is_in_recovery(),
    NOT EXISTS (TABLE pg_stat_replication) OR EXISTS (SELECT FROM pg_stat_activity
        WHERE wait_event = 'SyncRep' AND query_start < now() - interval '3 s')";

pub(super) async fn measure(client: &Session) -> Result<Replication, tokio_postgres::Error> {
    let row = client.query_one(STATE, &[]).await?;
    let is_synchronous: bool = row.try_get(0)?;
    Ok(if !is_synchronous {
        Replication::None
    } else if row.try_get(1)? {
        Replication::Stalled
    } else {
        Replication::Synchronous
    })
}
