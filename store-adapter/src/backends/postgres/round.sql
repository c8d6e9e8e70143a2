-- The changes of a round, as part of one statement. Each selects from `fence`, which has a row only
-- if the claim's token is the stored one and the round is the next.
WITH fence AS (
    UPDATE shards SET round = $3 WHERE shard = $1 AND token = $2 AND round = $3::bigint - 1
    RETURNING shard
), put_logs AS (
    INSERT INTO logs (
        shard, log, topic_id, partition, topic, epoch, last_epoch, start_offset, end_offset, deleted
    )
    SELECT * FROM fence, unnest(
        $4::bigint[], $5::uuid[], $6::bigint[], $7::text[], $8::bigint[], $9::bigint[],
        $10::bigint[], $11::bigint[], $12::boolean[]
    )
    ON CONFLICT (shard, log) DO UPDATE SET
        epoch = excluded.epoch, last_epoch = excluded.last_epoch, deleted = excluded.deleted,
        start_offset = excluded.start_offset, end_offset = excluded.end_offset
), put_parts AS (
    INSERT INTO parts (shard, log, first_offset, last_offset, size, max_timestamp)
    SELECT * FROM fence, unnest(
        $13::bigint[], $14::bigint[], $15::bigint[], $16::bigint[], $17::bigint[]
    )
    ON CONFLICT (shard, log, first_offset) DO UPDATE SET
        last_offset = excluded.last_offset, size = excluded.size,
        max_timestamp = excluded.max_timestamp
), put_batches AS (
    INSERT INTO batches (
        shard, log, first_offset, last_offset, max_timestamp, append_ms, producer_id, kind, bytes
    )
    SELECT * FROM fence, unnest(
        $18::bigint[], $19::bigint[], $20::bigint[], $21::bigint[], $22::bigint[], $23::bigint[],
        $24::text[], $25::bytea[]
    )
    ON CONFLICT (shard, log, last_offset) DO UPDATE SET
        first_offset = excluded.first_offset, max_timestamp = excluded.max_timestamp,
        producer_id = excluded.producer_id, kind = excluded.kind, bytes = excluded.bytes
    WHERE (batches.first_offset, batches.bytes) <> (excluded.first_offset, excluded.bytes)
)
