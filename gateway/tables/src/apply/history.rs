//! Detects a partition that lost records and has used their offsets again, as after a restore of
//! the broker. Leader epochs need not change then, so it compares the last applied record.

use std::collections::{BTreeMap, BTreeSet};

use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{Bounds, ClusterClient};
use gateway_commands::output::Failure;

use super::positions::Positions;
use crate::chunk::Record;
use crate::reader::{offsets, read_with};

/// Part of the stored format.
fn checksum(record: &Record<'_>) -> i64 {
    let timestamp = record.timestamp.unwrap_or(-1).to_be_bytes();
    let fields = [Some(&timestamp[..]), record.key, record.value];
    let fields = fields.into_iter().flatten();
    fields.fold(0, crc32c::crc32c_append).into()
}

impl Positions<'_> {
    /// Whether the table has the columns of format 2.
    pub(super) async fn have_history(self) -> Result<bool, Failure> {
        self.have_column("last_checksum").await
    }

    /// Saves each partition's last record in the open transaction.
    pub(super) async fn remember(self, records: &[Record<'_>]) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions SET last_offset = m.at, last_checksum = m.sum
            FROM unnest($3::integer[], $4::bigint[], $5::bigint[]) m (number, at, sum)
            WHERE relation = $1::oid AND topic = $2 AND partition = m.number";
        let mut last = BTreeMap::new();
        last.extend(records.iter().map(|it| (it.partition, it)));
        let rows = last
            .values()
            .map(|it| (it.partition, it.offset, checksum(it)));
        let (partitions, offsets, sums): (Vec<_>, Vec<_>, Vec<_>) = rows.collect();
        let Self { db, table, topic } = self;
        let statement = db.prepare_cached(sql).await?;
        db.execute(
            &statement,
            &[&table.oid, &topic, &partitions, &offsets, &sums],
        )
        .await?;
        Ok(())
    }

    /// Forgets the records that a reset has made pending again.
    pub(super) async fn forget_pending(self) -> Result<(), Failure> {
        let sql = "UPDATE fencepost_apply.positions SET last_offset = NULL, last_checksum = NULL \
            WHERE relation = $1::oid AND topic = $2 AND last_offset >= next_offset";
        self.db
            .execute(sql, &[&self.table.oid, &self.topic])
            .await?;
        Ok(())
    }

    /// The partitions with another record, or a marker, in the place of the last applied one.
    pub(super) async fn rewritten(
        self,
        remote: &ClusterClient,
        bounds: &[(i32, Bounds)],
    ) -> Result<BTreeSet<i32>, Failure> {
        let (Self { db, table, topic }, mut rewritten) = (self, BTreeSet::new());
        if !self.have_history().await? {
            return Ok(rewritten);
        }
        let sql = "SELECT partition, last_offset, last_checksum FROM fencepost_apply.positions \
            WHERE relation = $1::oid AND topic = $2 AND last_offset < next_offset";
        let rows = db.query(sql, &[&table.oid, &topic]).await?;
        let saved: BTreeMap<i32, _> = rows.iter().map(|it| (it.get(0), it)).collect();
        let mut from = offsets(bounds, |it| it.start);
        let mut to = from.clone();
        for &(partition, Bounds { start, end, .. }) in bounds {
            let offset = saved.get(&partition).map(|it| it.get("last_offset"));
            if let Some(offset) = offset.filter(|it: &i64| (start..end).contains(it)) {
                from.insert(partition, offset);
                to.insert(partition, offset + 1);
            }
        }
        read_with(
            Isolation::ReadUncommitted,
            remote,
            topic,
            from,
            Some(&to),
            async |chunk| {
                for record in chunk.records() {
                    if checksum(&record) != saved[&record.partition].get::<_, i64>("last_checksum")
                    {
                        rewritten.insert(record.partition);
                    }
                }
                Ok::<_, Failure>(())
            },
        )
        .await?;
        Ok(rewritten)
    }
}
