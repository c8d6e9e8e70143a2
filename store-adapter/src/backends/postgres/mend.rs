//! Rebuilds a lost or outdated row of `parts`, and an outdated end offset. Both only summarize
//! other rows, which one commit writes with them.

use std::ops::RangeInclusive;

use tokio_postgres::{Error, Transaction};

use super::batch_range;
use crate::remote::Logs;
use crate::store::{BatchRange, Bounds};

/// The offsets of a log that its parts, which are in order, do not cover.
fn gaps(bounds: Bounds, parts: &[BatchRange]) -> Vec<RangeInclusive<i64>> {
    let mut gaps = Vec::new();
    let mut next = bounds.start;
    for part in parts {
        gaps.extend((next < part.base).then(|| next..=part.base - 1));
        next = next.max(part.last + 1);
    }
    gaps.extend((next < bounds.end).then(|| next..=bounds.end - 1));
    gaps
}

/// Needs no query if the logs are intact. Only the shard's owner `saves` the result.
pub(super) async fn mend(
    txn: &Transaction<'_>,
    shard: i64,
    logs: &mut Logs,
    saves: bool,
) -> Result<(), Error> {
    for (log, parts) in logs {
        let covered = parts.last().map_or(0, |it| it.last + 1);
        let gaps = gaps(log.bounds, parts);
        if gaps.is_empty() && covered <= log.bounds.end {
            continue;
        }
        log.bounds.end = log.bounds.end.max(covered);
        for gap in gaps {
            parts.push(summarize(txn, [shard, log.number, *gap.start(), *gap.end()]).await?);
        }
        parts.sort_by_key(|it| it.base);
        if saves {
            save(txn, [shard, log.number, log.bounds.end], parts).await?;
            let partition = log.id.logical().partition;
            let topic = &*log.name;
            tracing::warn!(
                topic,
                partition,
                "rebuilt lost rows of the partition's index"
            );
        }
    }
    Ok(())
}

async fn summarize(
    txn: &Transaction<'_>,
    [shard, log, first, last]: [i64; 4],
) -> Result<BatchRange, Error> {
    let has_archive = "SELECT to_regclass('archive_runs') IS NOT NULL";
    let runs = if txn.query_one(has_archive, &[]).await?.get(0) {
        "UNION ALL SELECT shard, log, last_offset, size, max_timestamp FROM archive_runs"
    } else {
        ""
    };
    let sql = format!(
        "SELECT $3::bigint AS first_offset, $4::bigint AS last_offset, \
         coalesce(sum(size), 1)::bigint AS size, coalesce(max(time), -1) AS max_timestamp FROM ( \
         SELECT shard, log, last_offset, octet_length(bytes) AS size, max_timestamp AS time \
         FROM batches {runs}) r WHERE shard = $1 AND log = $2 AND last_offset BETWEEN $3 AND $4"
    );
    let row = txn.query_one(&sql, &[&shard, &log, &first, &last]).await?;
    Ok(batch_range(&row))
}

async fn save(
    txn: &Transaction<'_>,
    [shard, log, end]: [i64; 3],
    parts: &[BatchRange],
) -> Result<(), Error> {
    let sql = "WITH head AS (UPDATE logs SET end_offset = $3 WHERE shard = $1 AND log = $2) \
               INSERT INTO parts SELECT $1, $2, * \
               FROM unnest($4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[]) \
               ON CONFLICT DO NOTHING";
    let column = |of: fn(&BatchRange) -> i64| parts.iter().map(of).collect::<Vec<_>>();
    let firsts = column(|it| it.base);
    let lasts = column(|it| it.last);
    let sizes = column(|it| it.bytes.cast_signed());
    let times = column(|it| it.max_timestamp);
    txn.execute(sql, &[&shard, &log, &end, &firsts, &lasts, &sizes, &times])
        .await
        .map(drop)
}
