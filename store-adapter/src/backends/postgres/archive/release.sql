-- Deletes the runs of a log that end from offset $3 to $4, and notes which objects that leaves
-- unused.
WITH delete_runs AS (
    DELETE FROM archive_runs WHERE shard = $1 AND log = $2 AND last_offset BETWEEN $3 AND $4
    RETURNING coalesce(home, shard) AS shard, created_ms, nonce
)
UPDATE archive_objects o
SET runs = runs - count, unused_since = CASE runs WHEN count THEN now() END
FROM (SELECT shard, created_ms, nonce, count(*) FROM delete_runs GROUP BY 1, 2, 3) r
WHERE o.shard = r.shard AND o.created_ms = r.created_ms AND o.nonce = r.nonce
