-- What format 2 adds to the store. The tables are empty until start.sql has run.

-- A dump omits the rows of a materialized view, so a restore draws a new value.
CREATE MATERIALIZED VIEW archive_origin AS SELECT gen_random_uuid() AS origin;
COMMENT ON MATERIALIZED VIEW archive_origin IS 'Do not refresh: brokers take that for a restore.';

CREATE TABLE archive (
    id uuid PRIMARY KEY,
    location text NOT NULL,
    origin uuid NOT NULL,
    -- Raised here and then in the bucket, so a copy of this database falls behind the bucket.
    generation bigint NOT NULL,
    -- The last recovery has checked the objects up to this time, or accepted their loss.
    recovered_ms bigint NOT NULL
);

CREATE TABLE archive_logs (
    shard bigint NOT NULL,
    log bigint NOT NULL,
    archived_offset bigint NOT NULL,
    -- The runs that end below it are deleted.
    swept_offset bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (shard, log)
) WITH (fillfactor = 50);

-- A row is inserted before its object is uploaded, and deleted after the object.
CREATE TABLE archive_objects (
    shard bigint NOT NULL,
    created_ms bigint NOT NULL,
    nonce bigint NOT NULL,
    runs bigint NOT NULL DEFAULT 0,
    unused_since timestamptz DEFAULT now(),
    PRIMARY KEY (shard, created_ms, nonce),
    CHECK ((runs = 0) = (unused_since IS NOT NULL))
);
CREATE INDEX archive_unused ON archive_objects (shard, unused_since) WHERE runs = 0;

CREATE TABLE archive_runs (
    first_offset bigint NOT NULL,
    last_offset bigint NOT NULL,
    size bigint NOT NULL,
    max_timestamp bigint NOT NULL,
    shard bigint NOT NULL,
    log bigint NOT NULL,
    created_ms bigint NOT NULL,
    nonce bigint NOT NULL,
    at bigint NOT NULL,
    len bigint NOT NULL,
    crc integer NOT NULL,
    last_epoch integer NOT NULL,
    PRIMARY KEY (shard, log, last_offset)
);

CREATE VIEW archived_partitions AS
SELECT topic, topic_id, partition, start_offset AS log_start_offset,
    archived_offset AS local_start_offset
FROM logs JOIN archive_logs USING (shard, log) WHERE NOT deleted AND archived_offset > start_offset;

CREATE FUNCTION require_archive() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'older records are in %; restart this broker with that --archive', TG_ARGV[0];
END
$$;
