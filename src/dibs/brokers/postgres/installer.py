"""Creates dibs' schema from `schema.sql` and `functions/`, migrates an older one, or adds the objects that one lacks.

One statement does all of that, for dibs itself and for `dibs schema`. A migration runs the steps of `migration.py`,
and replaces the functions in place. New objects get the owner and the rights of the older ones. If the schema is
whole and up to date, no right to create anything is needed.
"""

import functools
import re
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import resources
from typing import NamedTuple

from dibs.brokers.postgres import migration, rights, url_options
from dibs.brokers.postgres.libpq.binding import dollar_quote, literal, literal_array, qualify, quote
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.versions import SCHEMA_VERSION, STORED
from dibs.brokers.tables.versions import OLDER_WORKERS, SHUT_OUT, describe_migration
from dibs.errors import AccessRefused, BrokerBusy
from dibs.model.url import Address
from dibs.text import notices
from dibs.text.commands import command
from dibs.version import VERSION

#: The files in `functions/`. A type or an inlined function comes before its first use.
_SUBJECTS = (
    *("meta", "workers", "enqueueing", "claiming", "settling", "idling"),
    *("gate", "rates", "turns", "order", "crowding", "flows", "sql_calls", "sql_enqueue", "public"),
)
_STATEMENT = re.compile(r"(?s)(?:\s|--[^\n]*)*+((?:--[^\n]*|\$\$.*?\$\$|'[^']*'|[^;])++);")
_CREATED = re.compile(r"CREATE (?:\w+ )+?(dibs_\w+)")
#: A migration does not replace these functions. They keep the schema's id, and what an administrator has set.
_PERMANENT = {"dibs_installation", "dibs_enqueue", "dibs_job"}

#: Seconds between two attempts, in which the statements that had to wait can run.
_PAUSE = 0.5
#: The most seconds that the server may work on one attempt.
_LONGEST = 3600.0
# Served by the catalogs' indexes of names. NULL if the schema is missing.
_PRESENT = """(SELECT ARRAY(
    SELECT relname::text FROM pg_class WHERE relname >= 'dibs_' AND relname < 'dibs`' AND relnamespace = n.oid
    UNION ALL
    SELECT proname::text FROM pg_proc WHERE proname >= 'dibs_' AND proname < 'dibs`' AND pronamespace = n.oid
    UNION ALL
    SELECT typname::text FROM pg_type WHERE typname >= 'dibs_' AND typname < 'dibs`' AND typnamespace = n.oid
) FROM pg_namespace n WHERE nspname = {schema})"""
_DEFAULT_VERSION = """(
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adnum = 1 AND adrelid = (
    SELECT oid FROM pg_class
    WHERE relname = 'dibs_meta' AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = {schema})))"""

_BEGINNING = """
DECLARE
    known text[] := {known};
    present text[];
    -- The objects that keep their rights, and those of them whose rights pass to new objects.
    settled text[];
    models text[] := array_remove(known, 'dibs_meta');
    schema oid;
    stored_version integer := {version};
    stored_oldest integer := {version};
    change text;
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
schema := {name}::regnamespace;
settled := present;
IF 'dibs_meta' = ANY (present) THEN
    SELECT version, oldest INTO stored_version, stored_oldest FROM ({stored}) AS stored;
END IF;
IF stored_oldest > {version} THEN
    RAISE SQLSTATE 'DB002' USING MESSAGE = format({shut_out}, stored_version);
END IF;
"""
# It calls no function of dibs, because those may have other names. consumer/lease.py has the signs of life. A lease
# can outlast its worker, so an attempt that meets only leases is repeated, like one that meets a lock.
_REFUSE_WORKERS = """
DECLARE
    alive text;
    is_certain boolean;
BEGIN
    LOCK TABLE dibs_workers IN SHARE ROW EXCLUSIVE MODE;
    SELECT string_agg(host || ':' || pid, ', ' ORDER BY id), bool_or(has_lock) INTO alive, is_certain
    FROM dibs_workers LEFT JOIN LATERAL (
        SELECT beat, lease, boot = pg_postmaster_start_time() AND lock IS NOT NULL AS has_lock, lock AS key
        FROM dibs_sessions WHERE worker = id ORDER BY beat DESC LIMIT 1) AS its ON true
    WHERE CASE WHEN has_lock THEN NOT pg_try_advisory_xact_lock_shared(key)
               ELSE clock_timestamp() < coalesce(lease, '15 s') + greatest(
                   beat, pg_postmaster_start_time(), to_timestamp(started / 1000.0)) END;
    IF alive IS NOT NULL THEN
        RAISE USING ERRCODE = CASE WHEN is_certain THEN 'DB001' ELSE 'DB003' END, MESSAGE = format({refusal}, alive);
    END IF;
END;
"""
# The server cancels an autovacuum only for a wait of `deadlock_timeout`. The tables that an enqueue begins with come
# first, or a deadlock could abort the application's transaction.
_LOCK = """
change := date_part('epoch', current_setting('deadlock_timeout')::interval) + 1 || 's';
PERFORM set_config('lock_timeout', change, true);
BEGIN
    EXECUTE 'LOCK TABLE ' || (
        SELECT string_agg(oid::regclass::text, ', '
                          ORDER BY array_position('{dibs_meta, dibs_tasks, dibs_calls}', relname))
        FROM pg_class WHERE relnamespace = schema AND relkind = 'r' AND relname::text = ANY (known));
EXCEPTION WHEN lock_not_available THEN
    RAISE SQLSTATE 'DB003' USING MESSAGE = format(
        'dibs must migrate its tables, but open transactions use them. Nothing was changed. Let them end, or end '
        'their sessions with pg_terminate_backend. Their process ids: %s', (
            SELECT string_agg(DISTINCT coalesce(pid::text, 'a prepared transaction'), ', ')
            FROM pg_locks JOIN pg_class ON oid = relation
            WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND granted
              AND relnamespace = schema AND relname::text = ANY (known) AND pid IS DISTINCT FROM pg_backend_pid()));
END;
"""
_RECORD = """
UPDATE dibs_meta SET version = DEFAULT, oldest = DEFAULT;
IF NOT FOUND THEN
    INSERT INTO dibs_meta DEFAULT VALUES;
END IF;
PERFORM set_config('dibs.migrated_from', stored_version::text, true);
"""
_END = """
PERFORM set_config('lock_timeout', own_lock_timeout, true), set_config('check_function_bodies', own_check, true);
END
"""
_MIGRATED_FROM = "SELECT CAST(nullif(current_setting('dibs.migrated_from', true), '') AS integer)"
_PUBLICATION = """
SELECT min(pubname::text) FROM pg_publication_tables WHERE schemaname = ? AND tablename = ANY (CAST(? AS name[]))
"""


class Survey(NamedTuple):
    """What the catalogs say about a schema."""

    #: The keys of `objects` that the database lacks, after "" if it lacks the schema.
    missing: list[str]
    #: Nothing is missing, and the tables have the form of this version. The row of `dibs_meta` may still differ.
    is_current: bool


@functools.cache
def objects() -> dict[str, list[str]]:
    """Return the statements that create each object, in order. Their names are not qualified."""
    found: dict[str, list[str]] = {}
    statements: list[str] = []
    for name in ("schema.sql", *(f"functions/{subject}.sql" for subject in _SUBJECTS)):
        file = resources.files("dibs.brokers.postgres").joinpath(name)
        for statement in _STATEMENT.findall(file.read_text("utf-8")):
            if created := _CREATED.match(statement):
                statements = found[created[1]] = []
            statements.append(statement)
    return found


def tables() -> dict[str, str]:
    """Return the statement that creates each table."""
    return {name: first for name, (first, *_) in objects().items() if re.match(r"CREATE (UNLOGGED )?TABLE", first)}


def missing(connection: PostgresConnection, schema: str) -> list[str]:
    """Return `Survey.missing`."""
    return survey(connection, schema)().missing


def lacks_functions(lacking: list[str]) -> bool:
    """Tell from `Survey.missing` whether only the tables were copied."""
    return "dibs_meta" not in lacking and {"dibs_installation", "dibs_installation_1"}.issubset(lacking)


def survey(connection: PostgresConnection, schema: str) -> Callable[[], Survey]:
    """Queue a question that cannot fail. Return a function that reads the answer."""
    rows = connection.execute_verbatim(f"SELECT {_PRESENT}, {_DEFAULT_VERSION}".format(schema=literal(schema)))

    def read() -> Survey:
        present, version = rows.fetchone()
        lacking = ["", *objects()] if present is None else [name for name in objects() if name not in present]
        return Survey(lacking, not lacking and version == str(SCHEMA_VERSION))

    return read


def install(connection: PostgresConnection, schema: str, location: str, *, timeout: float) -> None:
    """Create, complete or migrate the schema.

    Raises:
        StoreUnusable: an older worker is connected.
        BrokerBusy: a table stays in use for `timeout`, or the lease of an older worker lasts that long.
    """
    deadline = time.monotonic() + timeout
    new_tables = sorted(tables().keys() & missing(connection, schema))
    usual_timeout, connection.timeout = connection.timeout, _LONGEST
    has_waited = False
    while True:
        try:
            connection.execute_verbatim(_script(schema))
            migrated = connection.execute(_MIGRATED_FROM)
            connection.commit()
        except BrokerBusy as error:
            if time.monotonic() + _PAUSE > deadline:
                raise
            if not has_waited:
                has_waited = True
                notices.log(f"Trying again for {timeout:.0f} s. {error}")
            time.sleep(_PAUSE)
        else:
            break
    connection.timeout = usual_timeout
    if (version := migrated.fetchone()[0]) is not None:
        notices.log(describe_migration(location, version, SCHEMA_VERSION))
    if new_tables and schema == "public":
        notices.log(
            "dibs has created tables in the schema public. A migration tool that compares this schema with your "
            "models, such as Alembic or Prisma, will propose to drop them, with all jobs. Exclude the tables dibs_* "
            "in that tool. On a new installation, remove schema=public from dibs' URL instead."
        )
    if changed := new_tables if version is None else list(tables()):
        _warn_of_publication(connection, schema, changed)


def _warn_of_publication(connection: PostgresConnection, schema: str, changed: list[str]) -> None:
    with suppress(AccessRefused):
        if publication := connection.execute(_PUBLICATION, (schema, changed)).fetchone()[0]:
            notices.log(
                f"dibs has created or changed tables of the publication {publication!r}. A subscriber of logical "
                "replication stops until it has the same. On each subscriber, run ALTER SUBSCRIPTION with REFRESH "
                f"PUBLICATION after the SQL from: {command('schema')}"
            )


def script_for_administrator(address: Address, role: str | None) -> str:
    """Return the SQL that does as `install`, and lets a role use the schema. Default: the URL's user, if any."""
    schema = url_options.schema_of(address)
    role = role or url_options.for_libpq(address).get("user")
    heading = (
        f"-- dibs {VERSION}. This creates the schema, or migrates an older one. It can run any number of times.\n"
    )
    return heading + _script(schema, rights.grant(schema, role) if role else "") + ";"


def _script(schema: str, grants: str = "") -> str:
    """Return one statement, so that a frozen client holds no lock."""
    beginning = _BEGINNING.format(
        known=literal_array(objects()),
        version=SCHEMA_VERSION,
        present=_PRESENT.format(schema=literal(schema)),
        schema=quote(schema),
        name=literal(quote(schema)),
        stored=qualify(STORED, schema),
        shut_out=literal(SHUT_OUT.format("%s")),
    )
    refusal = _REFUSE_WORKERS.format(refusal=literal(OLDER_WORKERS.format("%s")))
    before = f"IF stored_version < {migration.OLDEST} THEN{refusal}END IF;{_LOCK}{migration.before_objects()}"
    parts = [beginning, _if_older(qualify(before, schema))]
    for name, statements in objects().items():
        text, condition = "".join(f"{qualify(each, schema)};\n" for each in statements), f"'{name}' <> ALL (present)"
        if text.startswith("CREATE FUNCTION") and name not in _PERMANENT:
            text = text.replace("CREATE", "CREATE OR REPLACE", 1)
            condition += f" OR stored_version < {SCHEMA_VERSION}"
        parts.append(f"IF {condition} THEN\n{text}END IF;\n")
    after = qualify(migration.after_objects(objects()) + _RECORD, schema)
    body = "\n".join([*parts, rights.INHERIT, _if_older(after), migration.DROP_NUMBERED, grants, _END])
    mark = dollar_quote(body)
    return f"DO {mark}{body}{mark}"


def _if_older(statements: str) -> str:
    return f"IF stored_version < {SCHEMA_VERSION} THEN\n{statements}END IF;\n"
