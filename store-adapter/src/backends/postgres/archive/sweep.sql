-- Deletes up to 1,000 runs of a log, from offset $3 and below $4, and notes which objects that
-- leaves unused. $5 says whether the log is deleted.
WITH step AS (
    SELECT coalesce((
        SELECT last_offset FROM archive_runs
        WHERE shard = $1 AND log = $2 AND last_offset >= $3 AND last_offset < $4
        ORDER BY last_offset OFFSET 1000 LIMIT 1
    ), $4) AS upto
), delete_runs AS (
    DELETE FROM archive_runs
    WHERE shard = $1 AND log = $2 AND last_offset >= $3 AND last_offset < (TABLE step)
    RETURNING coalesce(home, shard) AS shard, created_ms, nonce
), release_objects AS (
    UPDATE archive_objects o
    SET runs = runs - count, unused_since = CASE runs WHEN count THEN now() END
    FROM (SELECT shard, created_ms, nonce, count(*) FROM delete_runs GROUP BY 1, 2, 3) r
    WHERE o.shard = r.shard AND o.created_ms = r.created_ms AND o.nonce = r.nonce
    RETURNING 1
), delete_parts AS (
    DELETE FROM parts
    WHERE shard = $1 AND log = $2 AND first_offset < (TABLE step) AND last_offset < (TABLE step)
    RETURNING 1
), done AS (
    -- The counts make the rest finish before the log's row is locked, which delays commits.
    SELECT upto, $5 AND upto = $4 AS is_gone FROM step
    WHERE (SELECT count(*) FROM release_objects) + (SELECT count(*) FROM delete_parts) >= 0
), delete_log AS (
    DELETE FROM archive_logs USING done WHERE shard = $1 AND log = $2 AND is_gone
)
UPDATE archive_logs SET swept_offset = upto FROM done WHERE shard = $1 AND log = $2 AND NOT is_gone
