"""Creates dibs' schema, or the parts that it lacks, from the files in `schema/`.

The schema is permanent: a release may only add objects and columns, so that old and new workers run together. A
changed function gets a new version in its name, and the superseded one moves to `schema/older.sql`. If nothing is
missing, no right to create anything is needed.
New objects get the owner and the rights of the older ones. Only the public `dibs_enqueue` is replaced, so that it
calls its newest version. No Python program needs that, so a role that may not do it goes on.
"""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import resources

from dibs.brokers.postgres import rights, url_options
from dibs.brokers.postgres.libpq.binding import dollar_quote, literal, qualify, quote
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.errors import AccessRefused, BrokerBusy, StoreGone
from dibs.model.diagnostics import OutdatedEnqueue
from dibs.model.url import Address
from dibs.text import notices
from dibs.text.commands import command
from dibs.version import VERSION

#: See `dibs_meta`.
SCHEMA_VERSION = 1

_FILES = (
    *("meta.sql", "jobs.sql", "tables.sql", "workers.sql", "gate.sql", "rates.sql", "turns.sql", "order.sql"),
    *("flows.sql", "errors.sql", "transitions.sql", "enqueueing.sql", "reconciling.sql", "pictures.sql"),
    *("batches.sql", "older.sql", "public.sql", "sql_calls.sql", "requeueing.sql", "crowding.sql"),
    *("sql_enqueue.sql", "journal.sql", "large_jobs.sql", "idling.sql"),
)
_STATEMENT = re.compile(r"(?s)(?:\s|--[^\n]*)*+((?:--[^\n]*|\$\$.*?\$\$|'[^']*'|[^;])++);")
_CREATED = re.compile(r"CREATE (?:\w+ )+?(dibs_\w+)|ALTER TABLE (dibs_\w+)\s+ADD COLUMN (\w+)")

#: Seconds between two attempts, in which the statements that had to wait can run.
_PAUSE = 0.5
# Served by the catalogs' indexes of names. NULL if the schema is missing.
_PRESENT = """(SELECT ARRAY(
    SELECT relname::text FROM pg_class WHERE relname >= 'dibs_' AND relname < 'dibs`' AND relnamespace = n.oid
    UNION ALL
    SELECT proname::text FROM pg_proc WHERE proname >= 'dibs_' AND proname < 'dibs`' AND pronamespace = n.oid
    UNION ALL
    SELECT typname::text FROM pg_type WHERE typname >= 'dibs_' AND typname < 'dibs`' AND typnamespace = n.oid
    UNION ALL
    SELECT relname || '.' || attname FROM pg_class c, pg_attribute
    WHERE relname = ANY ({extended}::name[]) AND relnamespace = n.oid AND attrelid = c.oid
) FROM pg_namespace n WHERE nspname = {schema})"""
_BEGINNING = """
DECLARE
    present text[];
    -- The script may be part of a migration, whose later statements must keep their settings.
    own_lock_timeout text := current_setting('lock_timeout');
    own_check text := current_setting('check_function_bodies');
BEGIN
-- Installers take turns. The key is "dibs" in ASCII.
PERFORM pg_advisory_xact_lock(1684628083, 0);
-- While a change waits for a table, all other statements on that table wait behind it. So it gives up early.
SET LOCAL lock_timeout = '200ms';
SET LOCAL check_function_bodies = off;
present := {present};
IF present IS NULL THEN
    CREATE SCHEMA {schema};
    present := '{{}}';
END IF;
"""
#: What `dibs_enqueue` must call, and a pattern of its older versions. That of a later release stays.
_ENQUEUE, _OLDER_ENQUEUE = "dibs_enqueue_call_3", "dibs_enqueue_call_[12](?=[(])"
# Served by the catalog's index of names. The application may have other functions of that name.
_OUTDATED = """
pg_proc JOIN pg_namespace n ON n.oid = pronamespace
WHERE proname = 'dibs_enqueue' AND nspname = {schema} AND pg_get_function_sqlbody(pg_proc.oid) ~ '{older}'
"""
_WHO_REPLACES = """
SELECT CASE WHEN has_schema_privilege(proowner, n.oid, 'CREATE') THEN pg_get_userbyid(proowner)::text END,
       pg_has_role(proowner, 'USAGE') AND has_schema_privilege(n.oid, 'CREATE')
           AND current_setting('transaction_read_only') = 'off'
FROM {outdated}
"""
# The definition is edited, so it keeps what an administrator has set with ALTER.
_REDIRECT = """
DECLARE
    outdated record;
BEGIN
    FOR outdated IN SELECT pg_get_functiondef(pg_proc.oid) AS definition, proowner::regrole AS owner FROM {outdated}
    LOOP
        EXECUTE regexp_replace(outdated.definition, '{older}', '{newest}', 'g');
    END LOOP;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE WARNING USING MESSAGE = 'dibs_enqueue stays that of an older version. A superuser, or its owner '
        || outdated.owner || ' with CREATE on the schema, must run this SQL too.';
END;
"""
# A trigger's role may have EXECUTE on only the functions that its calls have needed so far.
_GRANT_TO_CALLERS = """
DECLARE
    change text;
BEGIN
    FOR change IN
        SELECT 'GRANT EXECUTE ON FUNCTION ' || needed.oid::regprocedure || ' TO '
               || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_proc AS older, aclexplode(older.proacl), pg_proc AS needed
        WHERE '{newest}' <> ALL (present) AND older.proname = 'dibs_enqueue_call_2'
          AND older.pronamespace = {schema}::regnamespace AND needed.pronamespace = older.pronamespace
          AND needed.proname IN ('{newest}', 'dibs_warn_2') AND pg_has_role(needed.proowner, 'USAGE')
          AND NOT has_function_privilege(grantee, needed.oid, 'EXECUTE')
    LOOP
        EXECUTE change;
    END LOOP;
END;
"""
_END = """
PERFORM set_config('lock_timeout', own_lock_timeout, true), set_config('check_function_bodies', own_check, true);
END
"""
_META = "SELECT coalesce(max(version), 1), dibs_installation_1() FROM dibs_meta"
_PUBLICATION = """
SELECT min(pubname::text) FROM pg_publication_tables WHERE schemaname = ? AND tablename = ANY (CAST(? AS name[]))
"""


@functools.cache
def objects() -> dict[str, list[str]]:
    """Return the statements that create each object or `table.column`, in order. Their names are not qualified."""
    found: dict[str, list[str]] = {}
    statements: list[str] = []
    for name in _FILES:
        file = resources.files("dibs.brokers.postgres").joinpath("schema", name)
        for statement in _STATEMENT.findall(file.read_text("utf-8")):
            if created := _CREATED.match(statement):
                statements = found[created[1] or f"{created[2]}.{created[3]}"] = []
            statements.append(statement)
    return found


def tables() -> dict[str, str]:
    """Return the statement that creates each table."""
    return {name: first for name, (first, *_) in objects().items() if re.match(r"CREATE (UNLOGGED )?TABLE", first)}


def missing(connection: PostgresConnection, schema: str) -> list[str]:
    """Return the keys of `objects` that programs need and the database lacks, after "" if it lacks the schema."""
    return ask_missing(connection, schema)()


def ask_missing(connection: PostgresConnection, schema: str) -> Callable[[], list[str]]:
    """Queue the question of `missing`. Return a function that reads the answer."""
    rows = connection.execute_verbatim(f"SELECT {_present(schema)}")

    def read() -> list[str]:
        (present,) = rows.fetchone()
        needed = [name for name in objects() if name != _ENQUEUE]
        return ["", *needed] if present is None else [name for name in needed if name not in present]

    return read


def ask_outdated(connection: PostgresConnection, schema: str) -> Callable[[], OutdatedEnqueue | None]:
    """Queue the question whether `dibs_enqueue` calls an older version. Return a function that reads the answer."""
    rows = connection.execute_verbatim(_WHO_REPLACES.format(outdated=_outdated(schema)))
    return lambda: next((OutdatedEnqueue(owner=owner, may_replace=may) for owner, may in rows), None)


def read_meta(connection: PostgresConnection) -> tuple[int, str]:
    """Return the schema's version and its random id."""
    try:
        version, installation = connection.execute(_META).fetchone()
    except StoreGone as error:
        raise StoreGone(
            "dibs' schema is incomplete: it was copied without its functions, or has just been dropped. Nothing was "
            f"stored. For the fix, run: {command('doctor')}"
        ) from error
    return version, installation


def install(connection: PostgresConnection, schema: str, *, timeout: float) -> None:
    """Create what is missing. Raise `BrokerBusy` if a table that must change stays in use for `timeout`."""
    deadline = time.monotonic() + timeout
    new_tables = sorted(tables().keys() & missing(connection, schema))
    while True:
        try:
            connection.execute_verbatim(_script(schema))
            connection.commit()
        except BrokerBusy:
            if time.monotonic() + _PAUSE > deadline:
                raise
            time.sleep(_PAUSE)
        else:
            break
    if new_tables:
        _warn_of_tables(connection, schema, new_tables)


def _warn_of_tables(connection: PostgresConnection, schema: str, new_tables: list[str]) -> None:
    if schema == "public":
        notices.log(
            "dibs has created tables in the schema public. A migration tool that compares this schema with your "
            "models, such as Alembic or Prisma, will propose to drop them, with all jobs. Exclude the tables dibs_* "
            "in that tool. On a new installation, remove schema=public from dibs' URL instead."
        )
    with suppress(AccessRefused):
        if publication := connection.execute(_PUBLICATION, (schema, new_tables)).fetchone()[0]:
            notices.log(
                f"dibs has created tables that are part of the publication {publication!r}. A subscriber of logical "
                "replication stops until it has them too. On each subscriber, run ALTER SUBSCRIPTION with REFRESH "
                f"PUBLICATION after the SQL from: {command('schema')}"
            )


def script_for_administrator(address: Address, role: str | None) -> str:
    """Return the SQL that does as `install`, and lets a role use the schema. Default: the URL's user, if any."""
    schema = url_options.schema_of(address)
    role = role or url_options.for_libpq(address).get("user")
    heading = f"-- dibs {VERSION}. This creates only what is missing, so run it again after each upgrade.\n"
    return heading + _script(schema, rights.grant(schema, role) if role else "") + ";"


def _script(schema: str, grants: str = "") -> str:
    """Return one statement, so that a frozen client holds no lock."""
    parts = [_BEGINNING.format(present=_present(schema), schema=quote(schema))]
    for name, statements in objects().items():
        wanted = statements[:1] if name == "dibs_enqueue_call_2" else statements  # `_REDIRECT` does the rest
        own = "".join(f"{qualify(statement, schema)};\n" for statement in wanted)
        parts.append(f"IF '{name}' <> ALL (present) THEN\n{own}END IF;\n")
    redirect = _REDIRECT.format(outdated=_outdated(schema), older=_OLDER_ENQUEUE, newest=_ENQUEUE)
    of_callers = _GRANT_TO_CALLERS.format(schema=literal(quote(schema)), newest=_ENQUEUE)
    body = "\n".join([*parts, redirect, rights.inherit(schema, objects()), of_callers, grants, _END])
    mark = dollar_quote(body)
    return f"DO {mark}{body}{mark}"


def _outdated(schema: str) -> str:
    return _OUTDATED.format(schema=literal(schema), older=_OLDER_ENQUEUE)


def _present(schema: str) -> str:
    extended = ",".join(name.partition(".")[0] for name in objects() if "." in name)
    return _PRESENT.format(extended=literal(f"{{{extended}}}"), schema=literal(schema))
