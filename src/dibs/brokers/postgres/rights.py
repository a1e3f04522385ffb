"""The rights that a role needs on dibs' schema, and a way to ask for them that cannot abort a transaction."""

from __future__ import annotations

from dibs.brokers.postgres.binding import literal, quote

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
    schema oid := {name}::regnamespace;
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


def grant(schema: str, role: str) -> str:
    """Return the PL/pgSQL that gives a role these rights, and none on an application's tables in the same schema."""
    schema, role = quote(schema), quote(role)
    return _GRANT.format(schema=schema, role=role, name=literal(schema), grantee=literal(role))
