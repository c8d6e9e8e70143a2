-- Format 3: runs may be in the objects of other shards. As start.sql does, it locks out the brokers
-- that would not find those.
DO $do$ BEGIN
    UPDATE format SET version = 3 WHERE version = 2;
    IF FOUND THEN
        CREATE OR REPLACE FUNCTION require_format() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN
            RAISE EXCEPTION 'the store has format 3; upgrade this broker';
        END $$;
        CREATE TRIGGER require_format BEFORE UPDATE ON shards
        WHEN (current_setting('fencepost.format', true) IS NULL)
        EXECUTE FUNCTION require_format();
    END IF;
END $do$
