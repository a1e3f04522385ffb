"""The rights that a role needs on dibs' schema, and a way to ask for them that cannot abort a transaction."""

from __future__ import annotations

from dibs.brokers.postgres.binding import quote

#: Takes the schema's name. Returns NULL if dibs is not installed there, and otherwise a JSON list of the rights that
#: the role lacks. `to_regclass` also sees a table that is newer than the snapshot, but it fails without USAGE.
# Served by the catalog's index of names: '`' follows '_'.
LACKING = """
SELECT CASE
    WHEN schema IS NULL THEN NULL
    WHEN NOT has_schema_privilege(schema, 'USAGE') THEN '["USAGE on the schema"]'
    WHEN to_regclass(name || '.dibs_meta') IS NULL THEN NULL
    ELSE (
        SELECT coalesce(json_agg(verb || ' on ' || relname ORDER BY relname, verb)::text, '[]')
        FROM pg_class, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS verb
        WHERE relnamespace = schema AND relname >= 'dibs_' AND relname < 'dibs`'
          AND (relkind = 'r' OR relkind = 'v' AND verb = 'SELECT') AND NOT has_table_privilege(pg_class.oid, verb))
    END
FROM (SELECT name, to_regnamespace(name)::oid AS schema FROM quote_ident(?) AS name) AS asked
"""


def grant(schema: str, role: str) -> list[str]:
    """Return the statements that give a role these rights."""
    place, user = f"SCHEMA {quote(schema)}", quote(role)
    return [
        f"GRANT USAGE ON {place} TO {user}",
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN {place} TO {user}",
    ]
