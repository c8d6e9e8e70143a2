-- Format 1 of the volume in PostgreSQL. It runs with the state's schema as the search path. The
-- names start with state_, so that a store can share the schema.

-- A dump omits the rows of a materialized view, so a restore draws a new value.
CREATE MATERIALIZED VIEW state_origin AS SELECT gen_random_uuid() AS origin;
COMMENT ON MATERIALIZED VIEW state_origin IS 'Do not refresh: brokers take that for a restore.';

CREATE TABLE state_format (
    -- Without a key, a publication of all tables would forbid updates.
    version integer PRIMARY KEY,
    -- The value of state_origin at the creation or the last recovery, and the time of that.
    origin uuid NOT NULL,
    since timestamptz NOT NULL,
    -- Why brokers must not start, if they must not.
    needs_recovery text
);
INSERT INTO state_format SELECT 1, origin, now() FROM state_origin;

-- The processes that may write, each with the number of its last commit.
CREATE TABLE state_sessions (
    token uuid PRIMARY KEY,
    last_commit bigint NOT NULL,
    last_used timestamptz NOT NULL
) WITH (fillfactor = 10, vacuum_truncate = false);

-- A replacement changes no indexed column, so a page reuses its space without a vacuum.
CREATE TABLE state_files (
    dir text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    -- Like an inode number: a rename keeps it, and a replacement changes it.
    id bigint NOT NULL,
    is_private boolean NOT NULL DEFAULT false,
    has_appends boolean NOT NULL DEFAULT false,
    -- NULL for a directory, and empty for a private file.
    content bytea,
    PRIMARY KEY (dir, name)
) WITH (fillfactor = 50, vacuum_truncate = false);
ALTER TABLE state_files ALTER content SET STORAGE MAIN;

-- What follows the content of a file that grows. An update would copy the whole file.
CREATE TABLE state_appends (
    id bigint NOT NULL,
    start integer NOT NULL,
    content bytea NOT NULL,
    PRIMARY KEY (id, start)
) WITH (vacuum_truncate = false);

-- The content of private files. Without a policy, a role with only SELECT sees no rows.
CREATE TABLE state_secrets (id bigint PRIMARY KEY, content bytea NOT NULL);
ALTER TABLE state_secrets ENABLE ROW LEVEL SECURITY;

-- LZ4 is much faster than the default, but needs PostgreSQL 14 and a build option.
DO $$ BEGIN
    EXECUTE 'ALTER TABLE state_files ALTER content SET COMPRESSION lz4';
    EXECUTE 'ALTER TABLE state_appends ALTER content SET COMPRESSION lz4';
EXCEPTION WHEN syntax_error OR feature_not_supported THEN
END $$;

-- Every file that is not private.
CREATE VIEW state_documents AS
SELECT ltrim(dir || '/', '/') || name AS path,
    CASE WHEN has_appends THEN content || (
        SELECT string_agg(a.content, '' ORDER BY start) FROM state_appends a WHERE a.id = f.id
    ) ELSE content END AS content,
    dir, name
FROM state_files f WHERE content IS NOT NULL AND NOT is_private;

CREATE FUNCTION state_content(file state_files) RETURNS bytea LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF file.is_private THEN
        RETURN coalesce((SELECT content FROM state_secrets WHERE id = file.id), '');
    END IF;
    RETURN (SELECT content FROM state_documents WHERE dir = file.dir AND name = file.name);
END
$$;

-- Returns one row for each path: a range of a file, or the names in a directory, where those of
-- directories end in a slash. All columns are NULL for a path that does not exist.
CREATE FUNCTION state_read(
    session uuid, acknowledged bigint, dirs text[], names text[], starts integer[], lens integer[]
) RETURNS TABLE (file_id bigint, size integer, bytes bytea, entries text[])
LANGUAGE plpgsql STABLE AS $$
DECLARE
    file state_files;
BEGIN
    PERFORM FROM state_sessions WHERE token = session AND last_commit >= acknowledged;
    IF NOT FOUND AND session IS NOT NULL THEN
        RAISE EXCEPTION 'this server lacks the last commit of this process';
    END IF;
    FOR i IN 1..cardinality(dirs) LOOP
        SELECT * INTO file FROM state_files WHERE dir = dirs[i] AND name = names[i];
        file_id := file.id;
        entries := NULL;
        IF file.content IS NULL AND (FOUND OR names[i] = '') THEN
            entries := ARRAY(
                SELECT name || CASE WHEN content IS NULL THEN '/' ELSE '' END FROM state_files
                WHERE dir = ltrim(dirs[i] || '/', '/') || names[i] ORDER BY name
            );
        ELSIF file.is_private OR file.has_appends THEN
            file.content := state_content(file);
        END IF;
        size := length(file.content);
        bytes := substring(file.content FROM starts[i] + 1 FOR lens[i]);
        RETURN NEXT;
    END LOOP;
END
$$;

-- The functions below return NULL on success, and otherwise the reason why they changed nothing.

CREATE FUNCTION state_check_dir(path text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    last_name text := reverse(split_part(reverse(path), '/', 1));
    is_dir boolean;
BEGIN
    SELECT content IS NULL INTO is_dir FROM state_files
    WHERE dir = left(path, -length(last_name) - 1) AND name = last_name;
    RETURN CASE WHEN path = '' OR is_dir THEN NULL
        WHEN FOUND THEN 'not a directory' ELSE 'not found' END;
END
$$;

CREATE FUNCTION state_create_dirs(path text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    parent text := '';
    part text;
BEGIN
    FOREACH part IN ARRAY string_to_array(path, '/') LOOP
        INSERT INTO state_files VALUES (parent, part, 0) ON CONFLICT DO NOTHING;
        parent := ltrim(parent || '/', '/') || part;
        IF state_check_dir(parent) IS NOT NULL THEN
            RETURN 'not a directory';
        END IF;
    END LOOP;
    RETURN NULL;
END
$$;

-- Replaces or creates a file, or removes it if the new content is NULL.
CREATE FUNCTION state_put(file state_files) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    former record;
    failure text;
BEGIN
    SELECT id, is_private OR has_appends AS has_rows, content IS NULL AS is_dir INTO former
    FROM state_files WHERE dir = file.dir AND name = file.name FOR UPDATE;
    failure := CASE WHEN former.is_dir THEN 'is a directory' WHEN FOUND THEN NULL
        WHEN file.content IS NULL THEN 'not found' ELSE state_check_dir(file.dir) END;
    IF failure IS NOT NULL THEN
        RETURN failure;
    ELSIF former.has_rows THEN
        DELETE FROM state_appends WHERE id = former.id;
        DELETE FROM state_secrets WHERE id = former.id;
    END IF;
    IF file.content IS NULL THEN
        DELETE FROM state_files WHERE dir = file.dir AND name = file.name;
    ELSE
        INSERT INTO state_files SELECT file.* ON CONFLICT (dir, name) DO UPDATE SET
            id = file.id, is_private = file.is_private, has_appends = file.has_appends,
            content = file.content;
    END IF;
    RETURN NULL;
END
$$;

-- Writes part.content into a file. As after an unlink, a write to a replaced file has no effect.
CREATE FUNCTION state_write_at(part state_files, at integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    file state_files;
    data bytea;
BEGIN
    SELECT * INTO file FROM state_files
    WHERE dir = part.dir AND name = part.name AND id = part.id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF at > 0 THEN
        INSERT INTO state_appends SELECT file.id, at, part.content WHERE at = coalesce((
            SELECT start + length(content) FROM state_appends WHERE id = file.id
            ORDER BY start DESC LIMIT 1
        ), length(file.content));
        IF FOUND THEN
            UPDATE state_files SET has_appends = true
            WHERE dir = file.dir AND name = file.name AND NOT has_appends;
            RETURN NULL;
        END IF;
    END IF;
    data := CASE WHEN file.is_private OR file.has_appends
        THEN state_content(file) ELSE file.content END;
    data := data || decode(repeat('00', at - length(data)), 'hex');
    data := overlay(data PLACING part.content FROM at + 1);
    IF file.is_private THEN
        INSERT INTO state_secrets VALUES (file.id, data)
        ON CONFLICT (id) DO UPDATE SET content = data;
        RETURN NULL;
    ELSIF file.has_appends THEN
        DELETE FROM state_appends WHERE id = file.id;
    END IF;
    UPDATE state_files SET content = data, has_appends = false
    WHERE dir = file.dir AND name = file.name;
    RETURN NULL;
END
$$;

-- Applies a commit, and returns the outcome of each change. It returns NULL, and changes nothing,
-- if a later commit of the session has been applied or an acknowledged one has been lost.
CREATE FUNCTION state_write(
    session uuid, acknowledged bigint, number bigint, kinds text[], dirs text[], names text[],
    ids bigint[], contents bytea[], starts integer[], other_dirs text[], other_names text[],
    other_contents bytea[]
) RETURNS text[] LANGUAGE plpgsql SET lock_timeout = 500 AS $$
DECLARE
    file state_files;
    path text;
    failure text;
    failures text[] := '{}';
BEGIN
    UPDATE state_sessions SET last_commit = number, last_used = now()
    WHERE token = session AND last_commit >= acknowledged AND last_commit < number;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    FOR i IN 1..cardinality(kinds) LOOP
        file := ROW(dirs[i], names[i], ids[i], kinds[i] = 'create private', false, contents[i]);
        failure := NULL;
        CASE kinds[i]
        WHEN 'replace' THEN
            -- The lock on the owner's row makes a takeover wait for this commit, or this commit
            -- wait for the takeover and then see the new owner.
            PERFORM FROM state_files WHERE dir = other_dirs[i] AND name = other_names[i]
                AND content = other_contents[i] FOR SHARE;
            IF FOUND THEN
                UPDATE state_files SET id = file.id, content = file.content
                WHERE dir = file.dir AND name = file.name AND file.content IS NOT NULL
                    AND content IS NOT NULL AND NOT is_private AND NOT has_appends;
                IF NOT FOUND THEN
                    failure := state_put(file);
                END IF;
            ELSE
                failure := 'fenced';
            END IF;
        WHEN 'write' THEN
            failure := state_write_at(file, starts[i]);
        WHEN 'remove' THEN
            failure := state_put(file);
        WHEN 'rename' THEN
            SELECT other_dirs[i], other_names[i], id, is_private, has_appends, content INTO file
            FROM state_files WHERE dir = dirs[i] AND name = names[i] AND content IS NOT NULL
            FOR UPDATE;
            IF NOT FOUND THEN
                failure := 'not found';
            ELSIF file.dir <> dirs[i] OR file.name <> names[i] THEN
                failure := state_put(file);
                DELETE FROM state_files WHERE dir = dirs[i] AND name = names[i] AND failure IS NULL;
            END IF;
        WHEN 'create', 'create private' THEN
            failure := state_check_dir(file.dir);
            INSERT INTO state_files SELECT file.* WHERE failure IS NULL ON CONFLICT DO NOTHING;
            IF NOT FOUND THEN
                failure := coalesce(failure, 'exists');
            END IF;
        WHEN 'create directory' THEN
            failure := state_create_dirs(ltrim(file.dir || '/', '/') || file.name);
        WHEN 'remove directory' THEN
            path := ltrim(file.dir || '/', '/') || file.name;
            failure := coalesce(state_check_dir(path),
                (SELECT 'directory not empty' FROM state_files WHERE dir = path LIMIT 1));
            DELETE FROM state_files WHERE dir = file.dir AND name = file.name AND failure IS NULL;
        WHEN 'sync' THEN
        END CASE;
        failures[i] := failure;
    END LOOP;
    RETURN failures;
END
$$;
