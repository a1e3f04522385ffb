"""The rights that a role needs on dibs' schema, and a way to ask for them that cannot abort a transaction.

dibs demands them on every `dibs_*` object, so a migration passes them on to new ones.
"""

from dibs.brokers.postgres.libpq.binding import literal, quote

#: Takes the schema's name. Returns NULL if dibs is not installed there, and otherwise a JSON list of the rights that
#: the role lacks. `to_regclass` also sees a table that is newer than the snapshot, but it fails without USAGE.
# Served by the catalog's index of names: '`' follows '_'.
LACKING = """
SELECT CASE
    WHEN schema IS NULL THEN NULL
    WHEN NOT has_schema_privilege(schema, 'USAGE') THEN '["USAGE on the schema"]'
    WHEN to_regclass(name || '.dibs_meta') IS NULL THEN NULL
    ELSE (
        SELECT coalesce(json_agg(verb || ' on ' || object ORDER BY verb = 'EXECUTE', object, verb)::text, '[]')
        FROM (
            SELECT verb, relname FROM pg_class, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS verb
            WHERE relnamespace = schema AND relname >= 'dibs_' AND relname < 'dibs`'
              AND (relkind = 'r' OR relkind = 'v' AND verb = 'SELECT') AND NOT has_table_privilege(pg_class.oid, verb)
            UNION ALL
            SELECT 'EXECUTE', proname FROM pg_proc
            WHERE pronamespace = schema AND proname >= 'dibs_' AND proname < 'dibs`'
              AND NOT has_function_privilege(pg_proc.oid, 'EXECUTE')
        ) AS lacking (verb, object))
    END
FROM (SELECT name, to_regnamespace(name)::oid AS schema FROM quote_ident(?) AS name) AS asked
"""
_GRANT = """
GRANT USAGE ON SCHEMA {schema} TO {role};
DECLARE
    rights text;
BEGIN
    FOR rights IN
        SELECT 'SELECT, INSERT, UPDATE, DELETE ON ' || oid::regclass FROM pg_class
        WHERE relnamespace = schema AND starts_with(relname, 'dibs_') AND relkind IN ('r', 'v')
        UNION ALL
        SELECT 'SELECT ON ' || oid::regclass FROM pg_class  -- only the health checks read the sequences
        WHERE relnamespace = schema AND starts_with(relname, 'dibs_') AND relkind = 'S'
        UNION ALL
        SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure FROM pg_proc
        WHERE pronamespace = schema AND starts_with(proname, 'dibs_')
    LOOP
        EXECUTE 'GRANT ' || rights || ' TO ' || {grantee};
    END LOOP;
END;
"""
# The older objects whose rights count are models. A sequence has its name from PostgreSQL.
_OBJECTS = """
SELECT *, name <> ALL (settled) AS is_new, name = ANY (settled) AND may_be_model AS is_model FROM (
    SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' WHEN 'c' THEN 'TYPE' ELSE 'TABLE' END, oid, relname::text,
           oid::regclass::text, relowner,
           coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)),
           relkind = 'S' OR relkind = 'r' AND relname::text = ANY (models)
    FROM pg_class WHERE relnamespace = schema AND starts_with(relname, 'dibs_') AND relkind IN ('r', 'v', 'S', 'c')
    UNION ALL
    SELECT 'FUNCTION', oid, proname::text, oid::regprocedure::text, proowner,
           coalesce(proacl, acldefault('f', proowner)), proname::text = ANY (models)
    FROM pg_proc WHERE pronamespace = schema AND starts_with(proname, 'dibs_')
) AS found (kind, id, name, target, owner, acl, may_be_model)
"""
#: Gives new objects the owner and the rights of the older ones. `installer.py` declares its variables.
INHERIT = f"""
DECLARE
    heir regrole := (SELECT relowner FROM pg_class WHERE relnamespace = schema AND relname = 'dibs_meta');
BEGIN
    -- New objects belong to the owner of the older ones, so that it can make the next upgrade.
    FOR change IN
        SELECT 'ALTER ' || kind || ' ' || target || ' OWNER TO ' || heir FROM ({_OBJECTS}) AS objects
        WHERE is_new AND kind <> 'SEQUENCE' AND owner <> heir AND pg_has_role(heir, 'USAGE')
    LOOP
        BEGIN
            EXECUTE change;
        EXCEPTION WHEN insufficient_privilege THEN
            NULL;  -- that owner then gets its rights like any other role
        END;
    END LOOP;
    -- A right that a role has on all older objects of a kind extends to the new ones. The role 0 is PUBLIC.
    FOR change IN
        WITH objects AS ({_OBJECTS}), granted AS (
            SELECT DISTINCT kind, grantee, privilege_type AS verb, option
            FROM objects, aclexplode(acl), unnest(ARRAY['', ' WITH GRANT OPTION']) AS option
            WHERE is_model AND (option = '' OR is_grantable OR grantee = owner)
        ), held AS MATERIALIZED (
            SELECT kind, grantee, option, string_agg(verb, ', ') AS verbs FROM granted
            WHERE NOT EXISTS (
                SELECT FROM objects WHERE is_model AND kind = granted.kind AND NOT CASE kind
                    WHEN 'TABLE' THEN has_table_privilege(grantee, id, verb || option)
                    WHEN 'SEQUENCE' THEN has_sequence_privilege(grantee, id, verb || option)
                    ELSE has_function_privilege(grantee, id, verb || option) END)
            GROUP BY kind, grantee, option
        )
        SELECT 'GRANT ' || verbs || ' ON ' || kind || ' ' || string_agg(target, ', ') || ' TO '
               || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END || option
        FROM objects JOIN held USING (kind) WHERE is_new AND grantee <> owner GROUP BY kind, grantee, option, verbs
        UNION ALL
        -- PostgreSQL lets everyone call a new function.
        SELECT 'REVOKE EXECUTE ON FUNCTION ' || target || ' FROM PUBLIC' FROM objects
        WHERE is_new AND kind = 'FUNCTION' AND (SELECT bool_and(grantee <> 0) FROM granted WHERE kind = 'FUNCTION')
    LOOP
        EXECUTE change;
    END LOOP;
END;
"""  # noqa: S608 -- of constants


def grant(schema: str, role: str) -> str:
    """Return the PL/pgSQL that gives a role these rights, and none on an application's tables in the same schema."""
    return _GRANT.format(schema=quote(schema), role=quote(role), grantee=literal(quote(role)))
