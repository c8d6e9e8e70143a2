//! Applies records that satisfy a unique constraint only together, as after a swap of two values.
//! All up to the topic's end go into one SQL transaction, which checks the constraints last.

use gateway_client::remote::ClusterClient;
use gateway_commands::output::Failure;

use super::columns::columns;
use super::positions::Positions;
use super::sql::move_sql;
use super::tombstones::Tombstones;
use super::writer::{WriteError, Writer};
use crate::chunk::Offsets;
use crate::reader::{bounds, offsets, read};

const STAGING: &str = "pg_temp.fencepost_staging";
/// The ends of several partitions may cut through a Kafka transaction, so later ones are tried too.
const ATTEMPTS: usize = 3;

/// What an attempt has read.
#[derive(Debug, Default)]
struct Seen {
    count: u64,
    partition_with_gap: Option<i32>,
}

impl Writer<'_> {
    /// Changes nothing if the conflict remains.
    pub(super) async fn untangle(
        &mut self,
        remote: &mut ClusterClient,
        tombstones: &mut Tombstones<'_>,
    ) -> Result<(), Failure> {
        let Positions { db, topic, .. } = self.positions;
        for _ in 0..ATTEMPTS {
            let mut ends = offsets(&bounds(remote, topic).await?, |it| it.stable);
            ends.retain(|partition, _| self.applier.applied.borrow().contains_key(partition));
            if ends == self.conflicts_until {
                break;
            }
            let mut seen = Seen::default();
            let insert = async {
                self.insert_together(remote, &ends, &mut seen).await?;
                Ok(tombstones.check(seen.partition_with_gap).await?)
            };
            match self.transact(&ends, insert).await {
                Ok(()) => {
                    self.applier.records.update(|it| it + seen.count);
                    break;
                }
                Err(WriteError::Other(failure)) if failure.is_transient() => return Err(failure),
                Err(_) => db.batch_execute("ROLLBACK").await?,
            }
            // A lost tombstone may be the cause of the conflict.
            tombstones.check(seen.partition_with_gap).await?;
            self.conflicts_until = ends;
        }
        Ok(())
    }

    async fn insert_together(
        &self,
        remote: &ClusterClient,
        ends: &Offsets,
        seen: &mut Seen,
    ) -> Result<(), WriteError> {
        let Positions { db, table, topic } = self.positions;
        // For a constraint that cannot be deferred, the rows leave the table meanwhile. A trigger
        // or a foreign key would take that for a deletion. Bit 8 of a trigger's type is DELETE.
        let staged_key = "SELECT pg_get_constraintdef(oid) FROM pg_constraint
            WHERE conrelid = $1 AND contype = 'p' AND EXISTS (
                SELECT FROM pg_index WHERE indrelid = $1 AND NOT indisprimary AND indimmediate
                    AND (indisunique OR indisexclusion)
            ) AND NOT EXISTS (
                SELECT FROM pg_trigger
                WHERE (tgrelid = $1 OR tgrelid IN (SELECT relid FROM pg_partition_tree($1)))
                    AND tgname NOT LIKE 'fencepost%' AND (tgtype & 8 <> 0 OR NOT tgisinternal))";
        let (key, name): (Option<String>, _) = (
            db.query_opt_scalar(staged_key, &[&table.oid]).await?,
            &table.name,
        );
        db.batch_execute("SET CONSTRAINTS ALL DEFERRED").await?;
        if let Some(key) = &key {
            let like = format!("LIKE {name} INCLUDING DEFAULTS INCLUDING GENERATED");
            db.batch_execute(&format!(
                "CREATE TEMP TABLE {STAGING} ({like}, {key}) ON COMMIT DROP"
            ))
            .await?;
        }
        let (from, staging) = (self.applier.applied.borrow().clone(), key.map(|_| STAGING));
        read(remote, topic, from, Some(ends), async |chunk| {
            let records = chunk.records();
            seen.count += records.len() as u64;
            seen.partition_with_gap = seen.partition_with_gap.or(chunk.partition_with_gap);
            let decoder = self.applier.schemas.look_up(&records).await?;
            self.insert(&decoder, &records, staging).await
        })
        .await?;
        if staging.is_some() {
            db.batch_execute(&move_sql(STAGING, name, &columns(db, table).await?, false))
                .await?;
        }
        Ok(())
    }
}
