-- Continues ../round.sql for a commit that moves rows to the archive.
, put_runs AS (
    INSERT INTO archive_runs (
        shard, log, first_offset, last_offset, size, max_timestamp, created_ms, nonce, at, len, crc,
        last_epoch, home
    )
    SELECT * FROM fence, unnest(
        $26::bigint[], $27::bigint[], $28::bigint[], $29::bigint[], $30::bigint[], $31::bigint[],
        $32::bigint[], $33::bigint[], $34::bigint[], $35::integer[], $36::integer[], $37::bigint[]
    )
    RETURNING *
), put_objects AS (
    INSERT INTO archive_objects AS o
    SELECT home, created_ms, nonce, count(*), NULL FROM put_runs GROUP BY 1, 2, 3
    ON CONFLICT (shard, created_ms, nonce) DO UPDATE SET
        runs = o.runs + excluded.runs, unused_since = NULL
), put_offsets AS (
    INSERT INTO archive_logs SELECT shard, log, max(last_offset) + 1 FROM put_runs GROUP BY 1, 2
    ON CONFLICT (shard, log) DO UPDATE SET archived_offset = excluded.archived_offset
)
