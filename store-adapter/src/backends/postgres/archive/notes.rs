//! The queries of `custody.sql`'s tables: snapshots, and the places of damage.

use std::collections::BTreeMap;
use std::ops::Range;

use uuid::Uuid;

use super::super::Postgres;
use super::{Result, log_id};
use crate::ids::LogId;
use crate::remote::archiving::Revision;
use crate::store::archive::{Aborted, Snapshot};

/// The two columns that name partitions.
fn keys(logs: impl Iterator<Item = LogId>) -> (Vec<Uuid>, Vec<i64>) {
    logs.map(|it| (it.topic, i64::from(it.logical().partition)))
        .unzip()
}

impl Postgres {
    /// A tool may read a database on which only 0.3.0 has run.
    async fn has_notes(&self) -> Result<bool> {
        let sql = "SELECT WHERE to_regclass('archive_snapshots') IS NOT NULL";
        Ok(!self.query(sql, &[]).await?.is_empty())
    }

    pub(crate) async fn snapshot(&self, log: LogId) -> Result<Option<Snapshot>> {
        let sql = "SELECT stable_offset, producers::text, transactions::text \
                   FROM archive_snapshots WHERE topic_id = $1 AND partition = $2";
        let partition = i64::from(log.logical().partition);
        let rows = match self.query(sql, &[&log.topic, &partition]).await {
            Err(_) if !self.has_notes().await? => Vec::new(),
            rows => rows?,
        };
        Ok(rows.first().map(|it| Snapshot {
            stable_offset: it.get(0),
            producers: it.get(1),
            transactions: it.get(2),
        }))
    }

    pub(crate) async fn stable_offsets(&self) -> Result<BTreeMap<LogId, i64>> {
        let sql = "SELECT topic_id, partition, stable_offset FROM archive_snapshots";
        let rows = self.query(sql, &[]).await?;
        Ok(rows.iter().map(|it| (log_id(it), it.get(2))).collect())
    }

    /// After a failover, a broker's snapshot may be ahead of the database. That one is skipped.
    pub(crate) async fn save(
        &self,
        snapshots: &[(Revision, Snapshot)],
    ) -> Result<BTreeMap<LogId, i64>> {
        let sql = "INSERT INTO archive_snapshots AS old
            SELECT g.topic_id, g.partition, stable, producers::json, transactions::json
            FROM unnest($1::uuid[], $2::bigint[], $3::bigint[], $4::text[], $5::text[],
                $6::uuid[], $7::bigint[])
                g (topic_id, partition, stable, producers, transactions, token, log)
            JOIN shards USING (token) JOIN logs l USING (shard, log)
            WHERE end_offset >= (transactions::json ->> 'log_end_offset')::bigint
            ON CONFLICT (topic_id, partition) DO UPDATE SET producers = excluded.producers,
                transactions = excluded.transactions, stable_offset = excluded.stable_offset
            WHERE excluded.stable_offset >= old.stable_offset
            RETURNING topic_id, partition, stable_offset";
        let all = snapshots.iter();
        let (topics, partitions) = keys(all.clone().map(|it| it.0.id));
        let stable: Vec<_> = all.clone().map(|it| it.1.stable_offset).collect();
        let producers: Vec<_> = all.clone().map(|it| &it.1.producers).collect();
        let transactions: Vec<_> = all.clone().map(|it| &it.1.transactions).collect();
        let (tokens, logs): (Vec<_>, Vec<_>) =
            all.map(|it| (it.0.claim.token, it.0.number)).unzip();
        let rows = self
            .query(
                sql,
                &[
                    &topics,
                    &partitions,
                    &stable,
                    &producers,
                    &transactions,
                    &tokens,
                    &logs,
                ],
            )
            .await?;
        Ok(rows.iter().map(|it| (log_id(it), it.get(2))).collect())
    }

    /// The aborted transactions that begin within these offsets of each partition.
    pub(crate) async fn aborted(
        &self,
        wanted: &[(LogId, Range<i64>)],
    ) -> Result<Vec<(LogId, Aborted)>> {
        let sql = "SELECT topic_id, partition, a.*
            FROM unnest($1::uuid[], $2::bigint[], $3::bigint[], $4::bigint[])
                w (topic_id, partition, low, high)
            JOIN archive_snapshots USING (topic_id, partition),
            json_to_recordset(transactions -> 'aborted')
                a (producer_id bigint, first_offset bigint, last_offset bigint)
            WHERE first_offset >= low AND first_offset < high";
        let (topics, partitions) = keys(wanted.iter().map(|it| it.0));
        let (low, high): (Vec<_>, Vec<_>) = wanted.iter().map(|it| (it.1.start, it.1.end)).unzip();
        let rows = self
            .query(sql, &[&topics, &partitions, &low, &high])
            .await?;
        let aborted = |row: &tokio_postgres::Row| Aborted {
            producer_id: row.get("producer_id"),
            first_offset: row.get("first_offset"),
            last_offset: row.get("last_offset"),
        };
        Ok(rows.iter().map(|it| (log_id(it), aborted(it))).collect())
    }

    /// Deletes what is noted about the topics that are gone.
    pub(crate) async fn sweep_notes(&self) -> Result {
        let sql = "WITH topics AS (SELECT DISTINCT topic_id FROM logs), damage AS ( \
                   DELETE FROM archive_damage WHERE topic_id NOT IN (TABLE topics)) \
                   DELETE FROM archive_snapshots WHERE topic_id NOT IN (TABLE topics)";
        self.query(sql, &[]).await.map(drop)
    }

    /// The partitions and offsets at which a broker has found damage.
    pub(crate) async fn noted_damage(&self) -> Result<Vec<(LogId, i64)>> {
        if !self.has_notes().await? {
            return Ok(Vec::new());
        }
        let rows = self.query("TABLE archive_damage", &[]).await?;
        Ok(rows.iter().map(|it| (log_id(it), it.get(2))).collect())
    }

    pub(crate) async fn note_damage(&self, places: &[(LogId, i64)], is_damaged: bool) -> Result {
        let sql = if is_damaged {
            "INSERT INTO archive_damage \
             SELECT * FROM unnest($1::uuid[], $2::bigint[], $3::bigint[]) ON CONFLICT DO NOTHING"
        } else {
            "DELETE FROM archive_damage WHERE (topic_id, partition, first_offset) IN ( \
             SELECT * FROM unnest($1::uuid[], $2::bigint[], $3::bigint[]))"
        };
        let (topics, partitions) = keys(places.iter().map(|it| it.0));
        let offsets: Vec<_> = places.iter().map(|it| it.1).collect();
        if !places.is_empty() {
            self.query(sql, &[&topics, &partitions, &offsets]).await?;
        }
        Ok(())
    }
}
