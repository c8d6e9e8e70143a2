-- A binary search of the offsets $3 to $4 for the end of the leader epoch $5. It reads only batch
-- headers, and returns the epoch of the batch before that end and the base offset of the one after.
WITH RECURSIVE probes (low, high, last_epoch, next_offset) AS (
    SELECT $3::bigint, $4::bigint + 1, NULL::integer, NULL::bigint
    UNION ALL
    SELECT CASE WHEN epoch > $5 THEN low ELSE last_offset + 1 END,
        CASE WHEN epoch > $5 THEN least(base, low + (high - low) / 2) ELSE high END,
        CASE WHEN epoch > $5 THEN last_epoch ELSE epoch END,
        CASE WHEN epoch > $5 THEN base ELSE next_offset END
    FROM probes, LATERAL (
        SELECT last_offset,
            ('x' || encode(substring(bytes FROM 1 FOR 8), 'hex'))::bit(64)::bigint AS base,
            ('x' || encode(substring(bytes FROM 13 FOR 4), 'hex'))::bit(32)::integer AS epoch
        FROM batches WHERE shard = $1 AND log = $2 AND last_offset >= low + (high - low) / 2
        ORDER BY last_offset LIMIT 1
    ) batch
    WHERE low < high
)
SELECT last_epoch, next_offset FROM probes WHERE low >= high
