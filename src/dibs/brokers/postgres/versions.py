"""Reads the version of a schema that any version of dibs has made. `dibs.brokers.tables.versions` has the rule."""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.tables.versions import Versions

#: Also the default of `version` in `schema.sql`.
SCHEMA_VERSION = 2
#: A condition that fails once a migration has shut this version out. It must come before a transaction's first write.
ADMITTED = f"dibs_admit({SCHEMA_VERSION})"
#: Returns `version` and `oldest`. A restore of only the data adds an older row. Version 1 has neither a default nor
#: `oldest`.
STORED = """
SELECT version, coalesce(oldest, version) AS oldest FROM (
    SELECT coalesce(min(version), (SELECT CAST(pg_get_expr(adbin, adrelid) AS integer) FROM pg_attrdef
                                   WHERE adrelid = 'dibs_meta'::regclass AND adnum = 1), 1) AS version,
           max(CAST(to_jsonb(meta) ->> 'oldest' AS integer)) AS oldest
    FROM dibs_meta AS meta) AS least_and_most
"""
_WITH_INSTALLATION = f"SELECT *, dibs_installation() FROM ({STORED}) AS stored"


def read(connection: PostgresConnection) -> Versions:
    """Return the versions of a schema that has `dibs_meta`."""
    return Versions(*connection.execute(STORED).fetchone())


def read_with_installation(connection: PostgresConnection) -> tuple[Versions, str]:
    """Return the versions and the random id of a schema that lacks nothing."""
    version, oldest, installation = connection.execute(_WITH_INSTALLATION).fetchone()
    return Versions(version, oldest), installation
