-- What other roles may do.

-- Undoes the role's default privileges, which would expose every published row.
DO $$
BEGIN
    EXECUTE (
        SELECT coalesce(string_agg(format(
            'REVOKE ALL ON ALL TABLES IN SCHEMA fencepost_tables FROM %1$s;
            REVOKE ALL ON ALL SEQUENCES IN SCHEMA fencepost_tables FROM %1$s;
            REVOKE ALL ON FUNCTION produce(text, bytea, bytea, jsonb) FROM %1$s',
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), ';'), '')
        FROM pg_default_acl, aclexplode(defaclacl)
        WHERE pg_get_userbyid(defaclrole) = user AND grantee <> defaclrole);
END
$$;

CREATE FUNCTION grant_produce(grantee regrole)
RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format(
        'GRANT USAGE ON SCHEMA fencepost_tables TO %1$s; GRANT SELECT ON status TO %1$s;
        GRANT EXECUTE ON FUNCTION %2$s TO %1$s',
        grantee, (
            SELECT string_agg(oid::regprocedure::text, ',') FROM pg_proc
            WHERE proname = 'produce' AND pronamespace = 'fencepost_tables'::regnamespace));
END
$$;
