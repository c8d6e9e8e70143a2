-- Continues round.sql for a compaction, which has one log: removes what it has not put.
, clear_parts AS (
    DELETE FROM parts USING fence
    WHERE parts.shard = $1 AND log = ($4::bigint[])[1] AND first_offset BETWEEN $26 AND $27
        AND first_offset <> ALL ($14)
), clear_batches AS (
    DELETE FROM batches USING fence
    WHERE batches.shard = $1 AND log = ($4::bigint[])[1] AND last_offset BETWEEN $26 AND $27
        AND last_offset <> ALL ($20)
)
