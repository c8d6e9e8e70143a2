-- Format 1 of the PostgreSQL store. It runs with the store's schema as the search path.

CREATE TABLE format (version integer NOT NULL, cluster_id text NOT NULL);

CREATE TABLE shards (
    shard bigint PRIMARY KEY,
    owner_assignment bigint NOT NULL,
    owner_instance bigint NOT NULL,
    token uuid NOT NULL,
    round bigint NOT NULL
) WITH (fillfactor = 10);

CREATE TABLE logs (
    shard bigint NOT NULL,
    log bigint NOT NULL,
    topic_id uuid NOT NULL,
    partition bigint NOT NULL,
    topic text NOT NULL,
    epoch bigint,
    last_epoch bigint,
    start_offset bigint NOT NULL,
    end_offset bigint NOT NULL,
    deleted boolean NOT NULL,
    swept_offset bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (shard, log)
) WITH (fillfactor = 50);

CREATE TABLE parts (
    shard bigint NOT NULL,
    log bigint NOT NULL,
    first_offset bigint NOT NULL,
    last_offset bigint NOT NULL,
    size bigint NOT NULL,
    max_timestamp bigint NOT NULL,
    PRIMARY KEY (shard, log, first_offset)
) WITH (fillfactor = 50);

CREATE TABLE batches (
    shard bigint NOT NULL,
    log bigint NOT NULL,
    first_offset bigint NOT NULL,
    last_offset bigint NOT NULL,
    max_timestamp bigint NOT NULL,
    append_ms bigint NOT NULL,
    producer_id bigint NOT NULL,
    -- plain, transactional, commit, abort, or other: no records for consumers.
    kind text NOT NULL,
    bytes bytea NOT NULL,
    PRIMARY KEY (shard, log, last_offset)
);
ALTER TABLE batches ALTER bytes SET STORAGE EXTERNAL;
CREATE INDEX markers ON batches (shard, log, producer_id, last_offset)
    WHERE kind IN ('commit', 'abort');

-- The outcome of a transactional batch is its producer's next marker.
CREATE VIEW outcomes AS
SELECT l.topic, l.partition, l.start_offset, l.end_offset, b.*,
    CASE b.kind WHEN 'plain' THEN 'commit' ELSE (
        SELECT m.kind FROM batches m
        WHERE m.shard = b.shard AND m.log = b.log AND m.producer_id = b.producer_id
            AND m.last_offset > b.last_offset AND m.kind IN ('commit', 'abort')
        ORDER BY m.last_offset LIMIT 1
    ) END AS outcome
FROM logs l JOIN batches b USING (shard, log)
WHERE NOT l.deleted AND b.last_offset >= l.start_offset AND b.kind IN ('plain', 'transactional');

-- The batches that a read_committed consumer receives.
CREATE VIEW committed_batches AS
SELECT b.topic, b.partition, b.start_offset AS log_start_offset, b.last_offset, b.bytes
FROM logs l
CROSS JOIN LATERAL (
    SELECT coalesce(min(o.last_offset), l.end_offset) AS first_open FROM outcomes o
    WHERE o.shard = l.shard AND o.log = l.log AND o.outcome IS NULL
) stable
JOIN outcomes b ON b.shard = l.shard AND b.log = l.log AND b.topic = l.topic
    AND b.partition = l.partition
WHERE b.outcome = 'commit' AND b.last_offset < stable.first_open;

-- A big-endian integer of 8 bytes, and a zigzag varint with the position after it.
CREATE FUNCTION int64_at(data bytea, at integer) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT ('x' || encode(substring(data FROM at + 1 FOR 8), 'hex'))::bit(64)::bigint
$$;

CREATE FUNCTION varint_at(data bytea, INOUT at integer, OUT number bigint)
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    shift integer := 0;
    byte integer;
BEGIN
    number := 0;
    LOOP
        byte := get_byte(data, at);
        number := number | ((byte & 127)::bigint << shift);
        at := at + 1;
        shift := shift + 7;
        EXIT WHEN byte < 128;
    END LOOP;
    number := ((number >> 1) & 9223372036854775807) # -(number & 1);
END
$$;
