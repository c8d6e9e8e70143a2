-- The relay's batches. Each holds whole SQL transactions, and may hold a chunk of a first copy.

CREATE FUNCTION begin_copy(publication integer)
RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    source regclass := (SELECT relation FROM publications WHERE id = publication);
    last_key text[];
BEGIN
    EXECUTE format('SELECT ARRAY[%s] FROM %s t ORDER BY %s LIMIT 1',
        each_key(source, 't.%I::text', ','), source, each_key(source, 't.%I DESC', ','))
    INTO last_key;
    UPDATE publications SET copy_after = NULL, chunk_end = NULL, copy_end = last_key, copied = 0,
        copy_since = nextval('outbox_id_seq')
    WHERE id = publication;
END
$$;

-- The FROM and WHERE clauses for the keys above $1, up to $2. It adds their operators to the
-- calling function's search path, because an extension's type would otherwise compare as text.
CREATE FUNCTION key_range_sql(p publications) RETURNS text LANGUAGE sql AS $$
    SELECT set_config('search_path', format(
        'pg_catalog, fencepost_tables, %s, pg_temp', each_key(p.relation, '%5$s', ',')), true);
    SELECT format('FROM %1$s t WHERE ($1 IS NULL OR (%2$s) > (%3$s)) AND (%2$s) <= (%4$s)',
        p.relation, each_key(p.relation, 't.%I', ','),
        each_key(p.relation, '$1[%3$s]::%4$s', ','), each_key(p.relation, '$2[%3$s]::%4$s', ','));
$$;

CREATE VIEW copies AS
SELECT p AS publication, p.*, reltuples::bigint AS estimated_rows
FROM publications p JOIN pg_class ON oid = relation WHERE copy_end IS NOT NULL;

CREATE FUNCTION chunk_rows() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 10000';

-- Chooses the next chunk of a first copy. Returns whether there is one.
CREATE FUNCTION seal_chunk() RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    p publications := (SELECT publication FROM copies ORDER BY id LIMIT 1);
    last_key text[];
BEGIN
    IF p.id IS NOT NULL THEN
        EXECUTE format('SELECT ARRAY[%s] FROM (SELECT %s %s ORDER BY %2$s OFFSET $3 LIMIT 1) t',
            each_key(p.relation, 't.%I::text', ','), each_key(p.relation, 't.%I', ','),
            key_range_sql(p))
        INTO last_key USING p.copy_after, p.copy_end, chunk_rows() - 1;
        UPDATE publications SET chunk_end = coalesce(last_key, copy_end)
        WHERE (id, copy_since) = (p.id, p.copy_since);
    END IF;
    RETURN p.id IS NOT NULL;
END
$$;

-- The rows of the sealed chunk. They need no locks: the relay sends them after every change that
-- has left the outbox, and before every change that commits later. A row whose change is still in
-- the outbox is left to that change.
CREATE FUNCTION chunk() RETURNS TABLE (topic text, key bytea, value bytea)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    p publications := (SELECT publication FROM copies WHERE chunk_end IS NOT NULL);
    query text;
BEGIN
    IF p.id IS NOT NULL THEN
        query := format(
            $f$ SELECT $3, %s, convert_to(to_json(t.*)::text, 'UTF8') %s AND NOT EXISTS (
                SELECT FROM outbox o WHERE o.id > $4 AND o.topic = $3 AND o.key = %1$s) $f$,
            key_sql(p.relation, 't'), key_range_sql(p));
        -- The outbox's statistics often say that it is empty.
        SET LOCAL enable_nestloop = off;
        RETURN QUERY EXECUTE query USING p.copy_after, p.chunk_end, p.topic, p.copy_since;
    END IF;
END
$$;

CREATE FUNCTION finish_chunk() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE publications SET copy_after = chunk_end, copy_end = nullif(copy_end, chunk_end),
        chunk_end = NULL, copied = copied + chunk_rows(), copy_until = nextval('outbox_id_seq')
    WHERE chunk_end IS NOT NULL;
END
$$;

-- Moves the sealed chunk to the outbox, where a rejected row has an ID. Negative IDs put its rows
-- before all later changes.
CREATE FUNCTION move_chunk_to_outbox() RETURNS void LANGUAGE sql SET search_path FROM CURRENT AS $$
    INSERT INTO outbox (id, topic, key, value, headers)
    SELECT -nextval('outbox_id_seq'), *, '[{"key": "fencepost.copy", "value": "true"}]'
    FROM chunk();
    SELECT finish_chunk();
$$;

-- The last outbox ID of each SQL transaction that has one up to `cut`. The inequality keeps the
-- planner from choosing the other index.
CREATE FUNCTION last_ids(cut bigint) RETURNS TABLE (xact xid8, last_id bigint)
LANGUAGE sql STABLE AS $$
    SELECT xact, (SELECT id FROM outbox WHERE xact <= t.xact ORDER BY xact DESC, id DESC LIMIT 1)
    FROM (SELECT DISTINCT xact FROM outbox WHERE id <= cut) t
$$;

-- The IDs of the committed SQL transactions that end by `cut`, or of all. Only the order of their
-- last IDs agrees with the order in which they changed any one row.
CREATE FUNCTION committed_ids(cut bigint) RETURNS int8multirange LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT range_agg(run) FROM (
            SELECT int8range(min(id), max(id), '[]') AS run FROM (
                SELECT id, id - row_number() OVER (ORDER BY id) AS gaps FROM outbox
                WHERE id <= coalesce(cut, 9223372036854775807)
                    AND xact <> ALL (ARRAY(SELECT xact FROM last_ids(cut) WHERE last_id > cut))
            ) numbered GROUP BY gaps
        ) runs);
END
$$;

-- The union reads a stored value into memory once, instead of for each row.
CREATE VIEW sealed_records AS
SELECT * FROM outbox
WHERE id >= (SELECT lower(ids) FROM relay) AND id < (SELECT upper(ids) FROM relay)
    AND id <@ (SELECT ids + '{}' FROM relay);

-- Takes the broker's position, and deletes that batch if it is still here. Returns the position of
-- the batch to send, which it seals if necessary, or NULL if there is nothing to send.
CREATE FUNCTION advance(committed text)
RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    state relay := (SELECT r FROM relay r);
    next_position text;
    next_ids int8multirange;
    cut bigint;
    has_chunk boolean := false;
BEGIN
    IF state.sealed = committed THEN
        DELETE FROM sealed_records;
        PERFORM finish_chunk();
    ELSIF state.published IS DISTINCT FROM committed THEN
        RAISE serialization_failure USING MESSAGE = 'the position of the relay has changed';
    ELSIF state.sealed IS NOT NULL THEN
        RETURN state.sealed;
    ELSIF NOT EXISTS (SELECT FROM outbox) AND NOT EXISTS (SELECT FROM copies) THEN
        RETURN NULL;
    END IF;
    cut := (SELECT id FROM outbox ORDER BY id OFFSET 20000 LIMIT 1);
    next_ids := committed_ids(cut);
    IF cut IS NULL THEN
        has_chunk := seal_chunk();
    ELSIF next_ids IS NULL THEN
        next_ids := committed_ids((SELECT min(last_id) FROM last_ids(cut)));
    END IF;
    IF has_chunk OR next_ids IS NOT NULL THEN
        next_position := format(
            '%s %s', coalesce(split_part(committed, ' ', 1)::bigint, 0) + 1, gen_random_uuid());
    END IF;
    UPDATE relay SET published = committed, sealed = next_position, ids = next_ids
    WHERE (published, sealed) IS NOT DISTINCT FROM (state.published, state.sealed);
    IF NOT FOUND THEN
        RAISE serialization_failure USING MESSAGE = 'another relay is running';
    END IF;
    RETURN next_position;
END
$$;
