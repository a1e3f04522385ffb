"""Creates dibs' schema, or the parts that it lacks, from the files in `schema/`.

The schema is permanent: a release may only add objects and columns, so that old and new workers run together. A
changed function gets a new version in its name. If nothing is missing, no right to create anything is needed.
"""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Collection
from importlib import resources

from dibs.brokers.postgres.binding import qualify, quote
from dibs.brokers.postgres.connection import PostgresConnection
from dibs.errors import BrokerBusy

#: See `dibs_meta`.
SCHEMA_VERSION = 1

_FILES = ("meta.sql", "jobs.sql", "tables.sql", "workers.sql", "gate.sql", "transitions.sql")
_STATEMENT = re.compile(r"(?s)(?:\s|--[^\n]*)*+((?:--[^\n]*|\$\$.*?\$\$|'[^']*'|[^;])++);")
_CREATED = re.compile(r"CREATE (?:\w+ )+?(dibs_\w+)|ALTER TABLE (dibs_\w+)\s+ADD COLUMN (\w+)")

#: The key of the lock is "dibs" in ASCII. Schemas of one database are installed in turns.
_LOCK = "SELECT pg_advisory_xact_lock(1684628083, 0)"
#: While a change waits for a table, all other statements on that table wait behind it.
_IMPATIENCE = "SELECT set_config('lock_timeout', '200ms', true), set_config('check_function_bodies', 'off', true)"
#: Seconds between two attempts, in which the statements that had to wait can run.
_PAUSE = 0.5
# Served by the catalogs' indexes of names. It returns no row if the schema is missing.
_PRESENT = """
SELECT ARRAY(
    SELECT relname::text FROM pg_class WHERE relname = ANY (CAST(:names AS name[])) AND relnamespace = n.oid
    UNION ALL
    SELECT proname::text FROM pg_proc WHERE proname = ANY (CAST(:names AS name[])) AND pronamespace = n.oid
    UNION ALL
    SELECT typname::text FROM pg_type WHERE typname = ANY (CAST(:names AS name[])) AND typnamespace = n.oid
    UNION ALL
    SELECT relname || '.' || attname FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
    WHERE relname = ANY (CAST(:extended AS name[])) AND relnamespace = n.oid)
FROM pg_namespace n WHERE nspname = :schema
"""
_META = "SELECT version, dibs_installation_1() FROM dibs_meta"


@functools.cache
def objects() -> dict[str, list[str]]:
    """Return the statements that create each object or `table.column`, in order. Their names are not qualified."""
    found: dict[str, list[str]] = {}
    statements: list[str] = []
    for name in _FILES:
        file = resources.files("dibs.brokers.postgres").joinpath("schema", name)
        for statement in _STATEMENT.findall(file.read_text("utf-8") if file.is_file() else ""):
            if created := _CREATED.match(statement):
                statements = found[created[1] or f"{created[2]}.{created[3]}"] = []
            statements.append(statement)
    return found


def missing(connection: PostgresConnection, schema: str) -> list[str]:
    """Return the keys of `objects` that the database lacks, after "" if it lacks the schema itself."""
    names = list(objects())
    extended = [name.partition(".")[0] for name in names if "." in name]
    row = connection.execute(_PRESENT, {"names": names, "extended": extended, "schema": schema}).fetchone()
    return ["", *names] if row is None else [name for name in names if name not in row[0]]


def read_meta(connection: PostgresConnection) -> tuple[int, str]:
    """Return the schema's version and its random id; 0 and "" if its row was deleted."""
    return connection.execute(_META).fetchone() or (0, "")


def statements(schema: str, names: Collection[str]) -> list[str]:
    """Return the statements that create these results of `missing`."""
    own = [qualify(statement, schema) for name in names if name for statement in objects()[name]]
    return [f"CREATE SCHEMA {quote(schema)}", *own] if "" in names else own


def install(connection: PostgresConnection, schema: str, *, timeout: float) -> None:
    """Create what is missing, in one transaction. Raise `BrokerBusy` if a table stays in use for `timeout`."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            with connection.transaction():
                connection.execute(_LOCK)
                connection.execute(_IMPATIENCE)
                for statement in statements(schema, missing(connection, schema)):
                    connection.execute_verbatim(statement)
        except BrokerBusy:
            if time.monotonic() + _PAUSE > deadline:
                raise
            time.sleep(_PAUSE)
        else:
            return
