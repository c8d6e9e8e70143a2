-- Deletes about $5 bytes of a log's batches, from offset $3 and below $4. A row counts as at least
-- 4 KiB. The next statement continues from swept_offset, because dead rows stay in the index while
-- an older snapshot is open. A commit changes none of the deleted rows, so the two cannot deadlock.
-- The parts below $7 go too: those of archived batches stay.
WITH RECURSIVE walk (next_offset, size) AS (
    SELECT $3::bigint, 0::bigint
    UNION ALL
    SELECT last_offset + 1, size + greatest(length, 4096) FROM walk, LATERAL (
        SELECT last_offset, octet_length(bytes) AS length FROM batches
        WHERE shard = $1 AND log = $2 AND last_offset >= next_offset AND last_offset < $4
        ORDER BY last_offset LIMIT 1
    ) batch
    WHERE size < $5
), step AS (
    SELECT CASE WHEN max(size) < $5 THEN $4 ELSE max(next_offset) END AS upto FROM walk
), delete_batches AS (
    DELETE FROM batches
    WHERE shard = $1 AND log = $2 AND last_offset >= $3 AND last_offset < (TABLE step)
    RETURNING 1
), delete_parts AS (
    DELETE FROM parts
    WHERE shard = $1 AND log = $2 AND first_offset < $7 AND last_offset < $7 AND $4 = (TABLE step)
    RETURNING 1
), done AS (
    -- The counts make the deletions finish before the log's row is locked, which delays commits.
    SELECT upto, $6 AND upto = $4 AS is_gone FROM step
    WHERE (SELECT count(*) FROM delete_batches) + (SELECT count(*) FROM delete_parts) >= 0
), delete_log AS (
    DELETE FROM logs USING done WHERE shard = $1 AND log = $2 AND is_gone
)
UPDATE logs SET swept_offset = upto FROM done WHERE shard = $1 AND log = $2 AND NOT is_gone
