-- Locks out the brokers that lack the archive. One that starts reads the version. One that was
-- paused meets the trigger, because every claim and commit updates `shards`.
DO $$ BEGIN
    -- Otherwise a publication of all tables would forbid the update.
    ALTER TABLE format REPLICA IDENTITY FULL;
    UPDATE format SET version = greatest(version, 2);
    DROP TRIGGER IF EXISTS require_archive ON shards;
    EXECUTE format($sql$
        CREATE TRIGGER require_archive BEFORE UPDATE ON shards
        WHEN (current_setting('fencepost.archive', true) IS DISTINCT FROM %1$L)
        EXECUTE FUNCTION require_archive(%1$L)
    $sql$, (SELECT location FROM archive));
END $$
