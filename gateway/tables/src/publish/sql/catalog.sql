-- Reads from the catalog how a table's rows become records, without locking its partitions.

-- Applies a format() template to each primary key column, and joins the results. Its arguments are
-- 1 the column's name, 2 the alias, 3 the column's number in the key, 4 its type, 5 the schema and
-- 6 the name of its equality operator, and 7 its name in JSON.
CREATE OR REPLACE FUNCTION each_key(
    relation regclass, template text, separator text, alias text DEFAULT 't')
RETURNS text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT AS $$
DECLARE
    joined text := (
        SELECT string_agg(format(template, attname, alias, n + 1, format_type(atttypid, atttypmod),
            oprnamespace::regnamespace, oprname, to_json(attname)), separator ORDER BY n)
        FROM pg_index CROSS JOIN generate_series(0, indnkeyatts - 1) n
        JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[n]
        JOIN pg_opclass c ON c.oid = indclass[n]
        JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype, amopstrategy)
            = (opcfamily, opcintype, opcintype, 3)
        JOIN pg_operator o ON o.oid = amopopr
        WHERE indrelid = relation AND indisprimary);
BEGIN
    IF joined IS NULL THEN
        RAISE 'table % is published, but has no primary key', relation;
    END IF;
    RETURN joined;
END
$$;

CREATE FUNCTION has_key(relation regclass) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM pg_index WHERE indrelid = relation AND indisprimary AND indimmediate)
$$;

-- A table and its partitions.
CREATE FUNCTION tree(relation regclass) RETURNS SETOF pg_class LANGUAGE plpgsql STABLE ROWS 5 AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE found AS (
        SELECT * FROM pg_class WHERE oid = relation
        UNION ALL
        SELECT c.* FROM found f JOIN pg_inherits ON inhparent = f.oid
        JOIN pg_class c ON c.oid = inhrelid WHERE f.relkind = 'p' AND NOT inhdetachpending
    ) TABLE found;
END
$$;

-- A type and those that it is made of.
CREATE FUNCTION types_in(outermost oid) RETURNS SETOF pg_type LANGUAGE plpgsql STABLE ROWS 1 AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE found AS (
        SELECT * FROM pg_type WHERE oid = outermost
        UNION ALL
        SELECT t.* FROM found f JOIN pg_type t ON t.oid = ANY (ARRAY[f.typbasetype, f.typelem]
            || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = f.typrelid AND attnum > 0))
    ) TABLE found;
END
$$;

-- Tells a table from its restored copy, which may have the same OID but other column numbers.
CREATE FUNCTION incarnation_of(relation oid) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT relation || ' ' || xmin FROM pg_attribute WHERE attrelid = relation AND attnum = -1
$$;

CREATE FUNCTION is_readable(relation oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT has_table_privilege(relation, 'SELECT') AND NOT row_security_active(relation)
        AND has_schema_privilege(
            (pg_identify_object('pg_class'::regclass, relation, 0)).schema::regnamespace, 'USAGE')
$$;

-- False if the snapshot is older than a change of the table's columns or key.
CREATE FUNCTION is_current(relation oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT has_column_privilege(relation, (relnatts + 1)::smallint, 'SELECT') IS NULL
        AND NOT EXISTS (
            SELECT FROM pg_snapshot_xmin(pg_current_snapshot()) oldest, LATERAL (
                SELECT age(oldest::xid)::bigint - age(xmax) FROM pg_attribute
                WHERE attrelid = relation
                UNION ALL
                SELECT age(oldest::xid)::bigint - age(xmax) FROM pg_index
                WHERE indrelid = relation AND indisprimary
            ) t (distance)
            WHERE CASE WHEN distance >= 0 THEN
                pg_xact_status((oldest::text::bigint + distance)::text::xid8) = 'committed' END)
    FROM pg_class WHERE oid = relation
$$;

-- The value of a row whose JSON might exceed PostgreSQL's limit. The relay rejects it.
CREATE FUNCTION too_large() RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT 'fencepost: the row is too large to capture'::bytea
$$;

-- The `approved` columns, or all for NULL, as expressions. PostGIS's cast to json rounds, and fails
-- for curves. A trigger sees a virtual column as NULL.
CREATE FUNCTION fields(relation regclass, approved smallint[], alias text)
RETURNS TABLE (a pg_attribute, expression text, may_fail boolean) LANGUAGE sql STABLE AS $$
    SELECT a,
        CASE WHEN 'geometry' = ANY (casts) THEN format($f$nullif(concat(%s), '')$f$, plain)
            ELSE plain END,
        attgenerated = 'v' OR NOT casts <@ '{geometry,hstore}'
    FROM pg_attribute a, LATERAL (
        SELECT CASE attgenerated WHEN 'v' THEN (
                SELECT format('(%s)::%s', pg_get_expr(adbin, adrelid),
                    format_type(atttypid, atttypmod))
                FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum))
            -- PL/pgSQL reserves more words than %I quotes.
            ELSE format('%s."%s"', alias, replace(attname, '"', '""')) END,
            ARRAY(
                SELECT typname FROM types_in(atttypid) t JOIN pg_cast ON castsource = t.oid
                WHERE atttypid >= 16384 AND t.oid >= 16384 AND casttarget = 'json'::regtype)
    ) t (plain, casts)
    WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped
        AND (approved IS NULL OR attnum = ANY (approved))
$$;

-- What decides the bytes of a row's record.
CREATE FUNCTION shape(relation regclass, approved smallint[])
RETURNS fact[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        WITH sent AS (SELECT (a).*, expression FROM fields(relation, approved, 't'))
        SELECT ('column', attnum, concat(attname, ' ', expression, ' ',
            nullif(nullif(atttypid, 'text'::regtype), 'varchar'::regtype)), 0)::fact FROM sent
        UNION
        SELECT ('key', 0, string_agg(concat_ws(' ', attname, atttypid, attcollation), ','
            ORDER BY array_position(conkey, attnum)), 0)::fact
        FROM sent JOIN pg_constraint ON conrelid = relation AND contype = 'p'
        WHERE attnum = ANY (conkey) HAVING count(*) > 0
        UNION
        SELECT f FROM sent, types_in(atttypid) t, LATERAL (
            SELECT ('type', e.oid, enumlabel, 0)::fact FROM pg_enum e WHERE enumtypid = t.oid
            UNION ALL
            SELECT ('type', t.oid, concat(
                ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = typrelid ORDER BY attnum),
                (SELECT castfunc FROM pg_cast
                    WHERE castsource = t.oid AND casttarget = 'json'::regtype)), 0)::fact
        ) x (f) WHERE atttypid >= 16384
        ORDER BY 1);
END
$$;

-- `key` and `value` are expressions. `same_key` compares the rows t and c, if this role may.
-- Statements that were planned for one `digest` fail for another.
CREATE TYPE layout AS (
    key text, value text, same_key text, may_fail boolean, shape fact[], digest bigint);

-- Declared immutable, so that it runs when its caller is planned. PostgreSQL discards that plan
-- when a table changes that it names in a regclass constant.
CREATE FUNCTION cached_layout(relation regclass, incarnation text, approved smallint[])
RETURNS layout LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN layout_of(relation, approved)
    WHERE incarnation = incarnation_of(relation) AND is_current(relation);
END
$$;

-- NULL without a filter.
CREATE FUNCTION approved_columns(p publications) RETURNS smallint[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(
        SELECT number FROM filtered_columns
        WHERE publication = p.id AND is_approved AND p.incarnation = incarnation_of(p.relation)
        ORDER BY 1)
    WHERE p.filter IS NOT NULL
$$;

CREATE FUNCTION capture_function(publication integer) RETURNS oid LANGUAGE sql STABLE AS $$
    SELECT to_regproc('fencepost_tables.capture_' || publication::text)::oid
$$;

-- `A` for a trigger as it was installed. One that was disabled and enabled again has `O`.
CREATE FUNCTION trigger_state(publication integer, part oid, name name)
RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce((
        SELECT tgenabled::text FROM pg_trigger
        WHERE (tgrelid, tgname, tgfoid) = (part, name, capture_function(publication))), 'missing');
END
$$;
