"""Collects a PostgreSQL server's diagnostics for `dibs doctor`. It creates nothing, and needs no special right."""

import json
from contextlib import closing, suppress

from dibs.brokers.postgres import installer, rights, versions
from dibs.brokers.postgres.admin import restore_checks, storage_check
from dibs.brokers.postgres.database import OLDEST_SERVER, Database
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.errors import AccessRefused, BrokerBusy
from dibs.model.diagnostics import Diagnostics, PostgresDiagnostics, SnapshotHolder, StuckClient

# Additions to an existing table need its owner.
_ROLE = """
SELECT current_user::text, current_setting('transaction_read_only') = 'on',
       ARRAY(SELECT name FROM unnest(ARRAY['fsync', 'autovacuum']) AS name WHERE current_setting(name) = 'off'),
       coalesce(
           (SELECT has_schema_privilege(n.oid, 'CREATE') AND NOT EXISTS (
                SELECT FROM pg_class
                WHERE relnamespace = n.oid AND relname = 'dibs_meta' AND NOT pg_has_role(relowner, 'USAGE'))
            FROM pg_namespace n WHERE nspname = ?),
           has_database_privilege(current_database(), 'CREATE'))
"""
# A forced policy also applies to the owner. Served by the catalog's index of names.
_ROW_SECURITY = """
SELECT relname::text FROM pg_class
WHERE relname >= 'dibs_' AND relname < 'dibs`' AND relnamespace = to_regnamespace(quote_ident(?))::oid
  AND row_security_active(oid)
ORDER BY relname
"""
_OTHER_SCHEMAS = """
SELECT nspname::text FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
WHERE relname = 'dibs_meta' AND nspname <> ? ORDER BY nspname
"""
# A session of another database does not hold back this one's vacuum directly. A standby and a slot do. Vacuum ignores
# the snapshots of other vacuums.
_HOLDERS = """
SELECT kind, name, owner, transactions, date_part('epoch', statement_timestamp() - since)
FROM (
    SELECT CASE WHEN datid IS NULL THEN 'standby' ELSE 'session' END AS kind, pid::text AS name,
           concat_ws(', ', usename, nullif(application_name, '')) AS owner,
           greatest(age(backend_xmin), age(backend_xid)) AS transactions, xact_start AS since
    FROM pg_stat_activity
    WHERE (datname = current_database() OR datid IS NULL) AND usename IS NOT NULL AND pid <> pg_backend_pid()
      AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
    UNION ALL
    SELECT 'slot', slot_name::text, '', age(xmin), NULL FROM pg_replication_slots
    UNION ALL
    SELECT 'prepared', gid, owner::text, age(transaction), prepared FROM pg_prepared_xacts
    WHERE database = current_database()
) AS holders
WHERE transactions IS NOT NULL ORDER BY transactions DESC, since LIMIT 10
"""
# A change of rows also locks their table. The first key of an advisory lock of dibs is one of its tables.
_STUCK = """
SELECT pid, concat_ws(', ', usename, nullif(application_name, ''), host(client_addr)),
       date_part('epoch', statement_timestamp() - query_start)
FROM pg_stat_activity
WHERE datname = current_database() AND state = 'active' AND wait_event_type = 'Client'
  AND query_start < statement_timestamp() - make_interval(secs => ?) AND pid IN (
    SELECT pid FROM pg_locks JOIN pg_class ON oid = coalesce(relation, classid)
    WHERE granted AND mode <> 'AccessShareLock' AND relnamespace = to_regnamespace(quote_ident(?))::oid
      AND starts_with(relname, 'dibs_'))
ORDER BY query_start LIMIT 10
"""
#: Seconds after which a client that has begun a message counts as stuck.
_STUCK_AFTER = 5.0


def examine(database: Database) -> Diagnostics:
    not_asked = []
    with closing(database.connect(installs=False)) as connection:
        try:
            holders = [
                SnapshotHolder(kind=kind, name=name, owner=owner, transactions=transactions, seconds=seconds)
                for kind, name, owner, transactions, seconds in connection.execute(_HOLDERS)
            ]
            stuck = [
                StuckClient(pid=pid, owner=owner, seconds=seconds)
                for pid, owner, seconds in connection.execute(_STUCK, (_STUCK_AFTER, database.schema))
            ]
        except AccessRefused:
            holders, stuck = [], []
            not_asked.append("transactions that block vacuum: the role may not read views such as pg_stat_activity")
        found = _collect(connection, database, holders, stuck)
    is_usable = found.schema == found.known_schema and not found.missing and not found.defects
    is_usable = is_usable and (found.is_reader or not found.denials)
    is_usable = is_usable and not found.row_security  # it hides rows without an error
    if not is_usable:
        not_asked.append("queues, jobs and workers: dibs' schema is not usable")
    return Diagnostics(
        location=database.location,
        server=database.server,
        postgres=found,
        not_asked=not_asked,
        has_queues=is_usable,
        has_jobs=is_usable,
        has_workers=is_usable,
    )


def _collect(
    connection: PostgresConnection, database: Database, holders: list[SnapshotHolder], stuck: list[StuckClient]
) -> PostgresDiagnostics:
    schema = database.schema
    role, is_read_only, settings_off, may_install = connection.execute(_ROLE, (schema,)).fetchone()
    denials = json.loads(connection.execute(rights.LACKING, (schema,)).fetchone()[0] or "[]")
    missing = [name for name in installer.missing(connection, schema) if name]
    has_tables = "dibs_meta" not in missing
    lacks_functions = installer.lacks_functions(missing)
    writes = {f"{verb} on {table}" for verb in ("INSERT", "UPDATE", "DELETE") for table in installer.tables()}
    is_readable = has_tables and all(denial.startswith(("INSERT", "UPDATE", "DELETE")) for denial in denials)
    is_reader = is_readable and writes.issubset(denials)
    stored = versions.read(connection) if is_readable and not lacks_functions else None
    row_security = [name for (name,) in connection.execute(_ROW_SECURITY, (schema,))]
    defects = []
    if is_readable and not row_security and (stored is None or stored.admits(versions.SCHEMA_VERSION)):
        with suppress(AccessRefused, BrokerBusy):  # a hidden catalog or a locked table must not stop the other checks
            defects = restore_checks.find_defects(connection, schema) or restore_checks.find_incomplete_jobs(
                connection, schema, missing
            )
    return PostgresDiagnostics(
        version=connection.server_version // 10_000,
        oldest_version=OLDEST_SERVER,
        role=role,
        schema_name=schema,
        schema=None if stored is None else stored.as_seen_by(versions.SCHEMA_VERSION),
        known_schema=versions.SCHEMA_VERSION,
        has_tables=has_tables,
        missing=missing,
        may_install=may_install,
        denials=denials,
        is_reader=is_reader,
        lacks_functions=lacks_functions,
        defects=defects,
        other_schemas=[name for (name,) in connection.execute(_OTHER_SCHEMAS, (schema,))],
        row_security=row_security,
        is_pooled=connection.is_pooled,
        is_read_only=storage_check.is_read_only_for_all(connection) if is_reader else is_read_only,
        settings_off=settings_off,
        clock_offset=database.clock.skew / 1000,
        holders=holders,
        stuck_clients=stuck,
    )
