-- The triggers that write a table's changes to the outbox.

-- Applies a format() template to each primary key column, and joins the results. Its arguments are
-- 1 the column's name, 2 the alias, 3 the column's number in the key, 4 its type, 5 the schema and
-- 6 the name of its equality operator, and 7 its name in JSON.
CREATE FUNCTION each_key(relation regclass, template text, separator text, alias text DEFAULT 't')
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

-- An expression for the record key of the row with this alias.
CREATE FUNCTION key_sql(relation regclass, alias text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format($f$ convert_to(concat('{', %s, '}'), 'UTF8') $f$, each_key(
        relation, $f$ %7$L, ':', to_json(%2$s.%1$I) $f$, $f$, ',', $f$, alias))
$$;

-- A trigger loses this if its table gets another owner, or forces row-level security.
CREATE FUNCTION can_read(relation oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT has_table_privilege(relation, 'SELECT') AND NOT row_security_active(relation)
$$;

CREATE FUNCTION same_key_sql(relation regclass, alias text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT each_key(relation, 't.%1$I OPERATOR(%5$s.%6$s) %2$s.%1$I', ' AND ', alias)
$$;

-- A statement that records the present state of a row's key, unless the row's `successor` has that
-- key too. It reads the row again, because another trigger may have changed it. age() excludes a
-- deleted row with that key, which an old snapshot still shows.
CREATE FUNCTION change_sql(relation regclass, topic text, alias text, successor text DEFAULT NULL)
RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format(
        concat(
            'INSERT INTO outbox (topic, key, value) SELECT %1$L, %2$s, convert_to((',
            CASE WHEN can_read(relation) THEN
                'SELECT to_json(t.*) FROM %3$s t
                WHERE %4$s AND age(t.xmin) <= 0 AND %5$s = %2$s LIMIT 1'
            WHEN successor IS NULL THEN 'to_json(%7$s)' ELSE 'NULL' END,
            ')::text, ''UTF8'')',
            CASE WHEN successor IS NOT NULL THEN ' WHERE %2$s <> %6$s' END),
        topic, key_sql(relation, alias), relation, same_key_sql(relation, alias),
        key_sql(relation, 't'), key_sql(relation, successor), alias)
$$;

-- A table, and those of its partitions that hold rows.
CREATE FUNCTION with_partitions(relation regclass) RETURNS SETOF regclass LANGUAGE sql STABLE AS $$
    SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) WHERE isleaf
$$;

CREATE FUNCTION has_trigger(relation regclass, name name) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid = relation AND tgname = name AND tgenabled <> 'D')
$$;

-- A trigger that was disabled and enabled again has lost its ALWAYS.
CREATE FUNCTION is_capturing(relation regclass) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM pg_trigger
        WHERE tgrelid = relation AND tgname = 'fencepost_publish' AND tgenabled = 'A')
$$;

-- The publications that miss changes.
CREATE VIEW problems AS
SELECT topic, problem FROM publications LEFT JOIN pg_class c ON oid = relation, LATERAL (
    SELECT CASE WHEN c.oid IS NULL THEN 'was dropped'
        WHEN NOT EXISTS (SELECT FROM pg_index WHERE indrelid = relation AND indisprimary)
            THEN 'has no primary key'
        WHEN NOT is_capturing(relation)
            THEN 'had its trigger disabled; it is copied again when the relay starts'
        WHEN relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation)
            THEN 'has child tables, whose changes are not sent' END
) t (problem) WHERE problem IS NOT NULL;

-- Writes the tombstones for a TRUNCATE, also those of partitions that have no trigger for it yet.
CREATE FUNCTION capture_truncate(relation regclass, topic text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    part regclass;
BEGIN
    IF NOT has_trigger(relation, 'fencepost_publish') THEN
        RETURN; -- A detached partition.
    ELSIF current_setting('transaction_isolation') NOT LIKE 'read %' THEN
        RAISE 'table % is published, so TRUNCATE needs READ COMMITTED', relation;
    END IF;
    FOR part IN
        SELECT p FROM with_partitions(relation) p
        WHERE p = relation OR NOT has_trigger(p, 'fencepost_truncate')
    LOOP
        EXECUTE format('INSERT INTO outbox (topic, key) SELECT $1, %s FROM ONLY %s t',
            key_sql(part, 't'), part) USING topic;
    END LOOP;
END
$$;

-- Creates or updates a table's trigger function, and its missing triggers. The function's cached
-- statements name the table and its key. After those change, it builds them for each row.
CREATE FUNCTION install_triggers(publication integer)
RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    p publications := (SELECT x FROM publications x WHERE id = publication);
    -- Whether the key's index still has its columns, and no more. Its whole definition is slow.
    is_same_key text := (
        SELECT string_agg(format('pg_get_indexdef(to_regclass(%L), %s, false) = %L',
            indexrelid::regclass, n, pg_get_indexdef(indexrelid, n, false)), ' AND ')
        FROM pg_index, generate_series(1, indnkeyatts + 1) n
        WHERE indrelid = p.relation AND indisprimary);
    missing record;
BEGIN
    IF is_same_key IS NULL THEN
        RETURN;
    END IF;
    EXECUTE format(
        'CREATE OR REPLACE FUNCTION capture_%1$s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
            SET search_path FROM CURRENT SET timezone FROM CURRENT SET datestyle FROM CURRENT
            SET intervalstyle FROM CURRENT SET bytea_output FROM CURRENT
            SET extra_float_digits FROM CURRENT SET lc_monetary FROM CURRENT
            SET row_security = off SET enable_seqscan = off SET jit = off AS %2$L;
        REVOKE ALL ON FUNCTION capture_%1$s FROM PUBLIC;
        GRANT EXECUTE ON FUNCTION capture_%1$s TO %3$s',
        p.id,
        format($f$
            BEGIN
                IF TG_OP = 'TRUNCATE' THEN
                    PERFORM capture_truncate(TG_RELID, %1$L);
                ELSIF %2$s AND can_read(to_regclass(%3$L)) AND (to_regclass(%3$L) = TG_RELID
                    OR to_regclass(%3$L) = pg_partition_root(TG_RELID))
                THEN
                    IF TG_OP <> 'INSERT' THEN %4$s; END IF;
                    IF TG_OP <> 'DELETE' THEN
                        -- Unlike a read by key, this causes no serialization failures.
                        INSERT INTO outbox (topic, key, value)
                        SELECT %1$L, %6$s, convert_to(to_json(t.*)::text, 'UTF8')
                        FROM %3$s t WHERE t.ctid = NEW.ctid AND %7$s;
                        IF NOT FOUND THEN %5$s; END IF;
                    END IF;
                ELSE
                    IF TG_OP <> 'INSERT' THEN
                        EXECUTE change_sql(TG_RELID, %1$L, '($1)', '($2)') USING OLD, NEW;
                    END IF;
                    IF TG_OP <> 'DELETE' THEN
                        EXECUTE change_sql(TG_RELID, %1$L, '($1)') USING NEW;
                    END IF;
                END IF;
                RETURN NULL;
            END $f$,
            p.topic, is_same_key, p.relation,
            change_sql(p.relation, p.topic, 'OLD', 'NEW'), change_sql(p.relation, p.topic, 'NEW'),
            key_sql(p.relation, 't'),
            CASE WHEN pg_partition_root(p.relation) IS NULL THEN 't.tableoid = NEW.tableoid'
                ELSE same_key_sql(p.relation, 'NEW') END),
        (SELECT relowner::regrole FROM pg_class WHERE oid = p.relation));
    FOR missing IN
        SELECT * FROM (
            SELECT 'fencepost_publish', 'AFTER INSERT OR UPDATE OR DELETE', p.relation, 'ROW'
            UNION ALL
            SELECT 'fencepost_truncate', 'BEFORE TRUNCATE', with_partitions(p.relation), 'STATEMENT'
        ) t (name, events, part, level)
        WHERE NOT is_capturing(p.relation) OR NOT has_trigger(part, name)
        ORDER BY name
    LOOP
        -- The argument lets `table apply` detect a loop without rights on this schema.
        EXECUTE format(
            'CREATE OR REPLACE TRIGGER %1$s %2$s ON %3$s FOR EACH %4$s
                EXECUTE FUNCTION capture_%5$s(%6$L);
            ALTER TABLE %3$s ENABLE ALWAYS TRIGGER %1$s',
            missing.name, missing.events, missing.part, missing.level, p.id, p.topic);
        IF missing.level = 'ROW' THEN
            PERFORM begin_copy(p.id);
        END IF;
    END LOOP;
END
$$;

-- Whether a table is already published to this topic. Fails if it cannot be.
CREATE FUNCTION is_published(target regclass, target_topic text)
RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    p publications;
    class pg_class := (SELECT c FROM pg_class c WHERE oid = target);
BEGIN
    PERFORM check_topic(target_topic);
    FOR p IN
        SELECT * FROM publications WHERE topic = target_topic OR EXISTS (
            SELECT with_partitions(relation) INTERSECT SELECT with_partitions(target))
    LOOP
        IF (p.relation, p.topic) = (target, target_topic) THEN
            RETURN true;
        END IF;
        RAISE 'table % is already published to topic %', p.relation, p.topic;
    END LOOP;
    IF class.relnamespace = 'fencepost_tables'::regnamespace THEN
        RAISE 'table % is internal', target;
    ELSIF NOT pg_has_role(class.relowner, 'USAGE') THEN
        RAISE 'role % must be the owner of table %', user, target;
    ELSIF class.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = target) THEN
        RAISE 'other tables inherit from %, so its primary key is not unique', target;
    END IF;
    RETURN false;
END
$$;

-- Removes the publication of a table, and those of dropped tables. Returns whether it had one.
CREATE FUNCTION unpublish(target regclass)
RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    p publications;
    was_published boolean := EXISTS (SELECT FROM publications WHERE relation = target);
BEGIN
    FOR p IN
        DELETE FROM publications
        WHERE relation = target OR NOT EXISTS (SELECT FROM pg_class WHERE oid = relation)
        RETURNING *
    LOOP
        EXECUTE format('DROP FUNCTION IF EXISTS capture_%s CASCADE', p.id);
    END LOOP;
    RETURN was_published;
END
$$;

-- Removes all triggers. Fails if dropping the schema would lose records or a user's object.
CREATE FUNCTION prepare_removal(discard boolean)
RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    dependent text := (
        SELECT min(pg_describe_object(classid, objid, 0))
        FROM pg_depend, pg_identify_object(classid, objid, 0) own
        WHERE deptype = 'n' AND classid IN ('pg_proc'::regclass, 'pg_rewrite'::regclass)
            AND (pg_identify_object(refclassid, refobjid, 0)).schema = 'fencepost_tables'
            AND own.identity !~ '(^| on )fencepost_tables[.]');
BEGIN
    IF dependent IS NOT NULL THEN
        RAISE '% depends on the schema fencepost_tables; drop it first', dependent;
    END IF;
    PERFORM unpublish(relation) FROM publications;
    LOCK outbox;
    IF NOT discard AND EXISTS (SELECT FROM outbox) THEN
        RAISE 'the outbox has records; send them with `publish --once`, or pass --discard';
    END IF;
END
$$;
