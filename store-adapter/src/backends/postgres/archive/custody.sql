-- What a broker adds to schema.sql when it starts. Brokers of 0.3.0 ignore it.

-- The other brokers would queue behind a wait for a dump.
SET LOCAL lock_timeout = 1000;

-- The shard in whose directory the run's object is, if that may not be the run's own.
ALTER TABLE archive_runs ADD home bigint;

-- A partition's snapshot files, as of a time when it had no open transaction below stable_offset.
CREATE TABLE archive_snapshots (
    topic_id uuid NOT NULL,
    partition bigint NOT NULL,
    stable_offset bigint NOT NULL,
    producers json NOT NULL,
    transactions json NOT NULL,
    PRIMARY KEY (topic_id, partition)
);

-- Where a broker has failed to read a partition. A listing would not show a corrupt object.
CREATE TABLE archive_damage (
    topic_id uuid NOT NULL,
    partition bigint NOT NULL,
    first_offset bigint NOT NULL,
    PRIMARY KEY (topic_id, partition, first_offset)
);
