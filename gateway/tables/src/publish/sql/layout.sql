-- How a row becomes a key and a value. Each start of a relay replaces these functions.

-- A JSON null follows a space, a tab and a space, by which `apply` tells it from SQL's NULL.
CREATE OR REPLACE FUNCTION field_sql(a pg_attribute, expression text)
RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce((
        SELECT format($f$CASE pg_catalog.%1$s_typeof(%2$s) WHEN 'null' THEN %3$L::json
            ELSE pg_catalog.to_json(%2$s) END$f$, name, expression, concat(' ', chr(9), ' null'))
        FROM pg_type, unnest('{json,jsonb}'::text[]) name
        WHERE oid = a.atttypid AND typoutput = ('pg_catalog.' || name || '_out')::regproc
    ), expression)
$$;

-- NULL unless the table has an approved primary key, and the snapshot shows its columns' names.
CREATE OR REPLACE FUNCTION layout_of(relation regclass, approved smallint[], alias text DEFAULT 't')
RETURNS layout LANGUAGE plpgsql STABLE AS $$
DECLARE
    l layout;
    key_columns smallint[] := (
        SELECT conkey FROM pg_constraint
        WHERE conrelid = relation AND contype = 'p' AND NOT condeferrable);
    is_stale boolean := NOT is_current(relation);
    encoding text := CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END;
BEGIN
    IF key_columns <@ coalesce(approved, key_columns) IS NOT TRUE OR is_stale AND EXISTS (
        SELECT FROM fields(relation, approved, alias),
            pg_identify_object_as_address('pg_class'::regclass, relation, (a).attnum)
        WHERE (a).attname IS DISTINCT FROM object_names[3] OR NOT starts_with(expression, alias))
    THEN
        RETURN NULL;
    END IF;
    SELECT
        format($f$convert_to(pg_catalog.concat('{', %s, '}'), %L)$f$,
            string_agg(
                format('%L, pg_catalog.to_json(%s)', to_json((a).attname) || ':', expression),
                $f$, ',', $f$ ORDER BY array_position(key_columns, (a).attnum))
            FILTER (WHERE (a).attnum = ANY (key_columns)), encoding),
        format('CASE WHEN 0::bigint %s > 1e8::bigint THEN too_large() ELSE
                (SELECT convert_to(pg_catalog.row_to_json(r.*)::text, %L) FROM (SELECT %s) r) END',
            string_agg(format('+ coalesce(octet_length(%s), 0)', expression), ' ')
            FILTER (WHERE (a).atttypid = ANY ('{bytea,text,varchar}'::regtype[])), encoding,
            string_agg(format('%s AS %I', field_sql(a, expression), (a).attname), ', ' ORDER BY (a).attnum)),
        bool_or(may_fail) OR is_stale OR getdatabaseencoding() !~ '^(UTF8|SQL_ASCII|LATIN[129])$',
        hashtextextended(string_agg((a).atttypid || ' ' || (a).atttypmod, ','
            ORDER BY (a).attnum), 0)
    INTO l.key, l.value, l.may_fail, l.digest FROM fields(relation, approved, alias);
    IF is_stale AND approved IS NULL THEN
        l.value := format('convert_to(row_to_json(%s.*)::text, %L)', alias, encoding);
    END IF;
    SELECT each_key(relation, 't.%1$I OPERATOR(%5$s.%6$s) c.%1$I', ' AND ') INTO l.same_key
    FROM unnest(parse_ident(each_key(relation, '%5$s', '.'))) s
    HAVING bool_and(has_schema_privilege(s, 'USAGE'));
    l.shape := shape(relation, approved);
    l.digest := hashtextextended(l.shape::text, l.digest);
    RETURN l;
END
$$;
