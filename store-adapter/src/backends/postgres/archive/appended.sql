-- For each log, a binary search of the offsets from `low` and below `high` for the end of the
-- batches that were appended by the time `ms`.
WITH RECURSIVE probes AS (
    SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::bigint[])
        WITH ORDINALITY logs (shard, log, low, high, ms, number)
    UNION ALL
    SELECT shard, log, CASE WHEN append_ms > ms THEN low ELSE last_offset + 1 END,
        CASE WHEN append_ms > ms THEN least(first_offset, low + (high - low) / 2) ELSE high END,
        ms, number
    FROM probes p, LATERAL (
        SELECT first_offset, last_offset, append_ms FROM batches
        WHERE shard = p.shard AND log = p.log AND last_offset >= low + (high - low) / 2
        ORDER BY last_offset LIMIT 1
    ) batch
    WHERE low < high
)
SELECT max(low) FROM probes GROUP BY number ORDER BY number
