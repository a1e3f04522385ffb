"""Findings about a PostgreSQL server, and about dibs' schema and rights there."""

from collections.abc import Iterator
from urllib.parse import quote

from dibs.model.diagnostics import PostgresDiagnostics, SnapshotHolder, StuckClient
from dibs.text.commands import url_setting
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: A snapshot is old after this many seconds or transactions.
_OLD_SECONDS, _OLD_TRANSACTIONS = 600, 100_000
_IF_OFF = {
    "fsync": "A power cut or a crash of the machine can lose confirmed jobs and corrupt the database.",
    "autovacuum": "Each job leaves deleted rows. Unless you run VACUUM yourself, the tables grow without limit.",
}
#: For each kind of holder, its description and the SQL that releases it.
_HOLDERS = {
    "session": ("The transaction of process {}", "let it finish, or end it: SELECT pg_terminate_backend({})"),
    "standby": (
        "The standby behind process {}",
        "end the long query on the standby of process {}, or turn its hot_standby_feedback off",
    ),
    "slot": ("The replication slot {}", "let its standby catch up, or drop it: SELECT pg_drop_replication_slot({})"),
    "prepared": ("The prepared transaction {}", "have its coordinator finish it, or run: ROLLBACK PREPARED {}"),
}
#: For each defect, its cause and effect, and the fix around its SQL.
_DEFECTS = {
    "missing-keys": (
        "A restore stopped before the constraints, or the tables were copied without them. Jobs are refused.",
        "finish the restore, or run as the tables' owner: {}",
    ),
    "missing-defaults": (
        "The tables were copied without their definitions, as by CREATE TABLE AS. New rows are refused.",
        "drop dibs' tables in this copy, and copy the whole schema with pg_dump --schema",
    ),
    "sequences-behind": (
        "Logical replication and copies of tables leave sequences behind. New rows then fail with a duplicate key.",
        "run as the tables' owner: {}",
    ),
    "schema-renamed": (
        "The schema was renamed, or copied under another name. Jobs are refused, or stored in the other schema.",
        "rename it back, or run as its owner: {}  # then run the doctor again",
    ),
    "jobs-incomplete": (
        "A restore left that table out, or went into tables that had jobs. These jobs cannot run.",
        "restore the whole schema into a database without it, or delete these jobs: {}",
    ),
}


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    server = snapshot.diagnostics.postgres
    if server is None:
        return
    yield from _server(snapshot, server)
    yield from map(_stuck_client, server.stuck_clients)
    yield from _schema(snapshot, server)
    for defect in server.defects:
        why, mend = _DEFECTS[defect.name]
        yield Finding(
            name=defect.name, severity="problem", what=defect.what, why=why, mend=mend.format(defect.repair)
        )
    if server.is_reader:
        yield Finding(
            name="missing-rights",
            severity="warning",
            what=f"Role {server.role!r} may only read, so no trial job was stored.",
            why="That is enough for monitoring, but not for producers and workers.",
            mend=_by_administrator(snapshot, server),
        )
    elif server.denials:
        yield Finding(
            name="missing-rights",
            severity="problem",
            what=f"Role {server.role!r} lacks {list_names(server.denials)}.",
            why="Producers and workers need to read and write all of dibs' tables. A restore with --no-owner or "
            "--no-acl drops these privileges.",
            mend=_by_administrator(snapshot, server),
        )
    if server.row_security:
        yield _row_security(server)
    if oldest := next(filter(_is_old, server.holders), None):
        yield _old_snapshot(oldest)


def _server(snapshot: DoctorSnapshot, server: PostgresDiagnostics) -> Iterator[Finding]:
    if server.version < server.oldest_version:
        yield Finding(
            name="server-too-old",
            severity="problem",
            what=f"The server is {snapshot.diagnostics.server}.",
            why=f"dibs needs PostgreSQL {server.oldest_version} or newer.",
            mend="upgrade the server",
        )
    if server.is_read_only:
        yield Finding(
            name="read-only",
            severity="problem",
            what="The server is read-only: it is a standby, or default_transaction_read_only is on.",
            why="Jobs cannot be enqueued or run.",
            mend=f"name the primary server in {url_setting()}, or all servers as host1,host2",
        )
    if server.is_pooled:
        yield Finding(
            name="pooler",
            severity="warning",
            what="The URL leads to a connection pooler, such as PgBouncer.",
            why="Behind a transaction pooler, workers poll for jobs, and a dead worker's jobs wait 15 seconds "
            "instead of half a second.",
            mend="give workers a URL that leads directly to the server; producers can keep this one",
        )
    for setting in server.settings_off:
        yield Finding(
            name="unsafe-setting",
            severity="warning",
            what=f"The server runs with {setting} off.",
            why=_IF_OFF[setting],
            mend=f"run as a superuser: ALTER SYSTEM SET {setting} = on; SELECT pg_reload_conf()",
        )


def _schema(snapshot: DoctorSnapshot, server: PostgresDiagnostics) -> Iterator[Finding]:
    name = f"schema {server.schema_name!r}"
    by_administrator = _by_administrator(snapshot, server)
    if not server.has_tables and server.other_schemas:
        yield Finding(
            name="no-tables",
            severity="problem",
            what=f"dibs' tables are not in the {name}, but in {list_names(server.other_schemas)}.",
            why="The schema was renamed, or no job was ever enqueued in this one.",
            mend=f"set schema={quote(server.other_schemas[0])} in {url_setting()}, or create new tables: "
            + (snapshot.worker_command() if server.may_install else by_administrator),
        )
    elif not server.has_tables:
        by_worker = f"{snapshot.worker_command()}  # creates them; or set {url_setting()} to the right database"
        yield Finding(
            name="no-tables",
            severity="problem",
            what=f"{snapshot.diagnostics.location} has no dibs tables in the {name}.",
            why="No job was ever enqueued there, so it may be the wrong database or schema. A restore with "
            "--data-only creates no tables.",
            mend=by_worker if server.may_install else by_administrator,
        )
    elif server.lacks_functions:
        yield Finding(
            name="missing-functions",
            severity="problem",
            what=f"The {name} has dibs' tables, but not its functions.",
            why="Only the tables were copied, as by pg_dump --table. Jobs cannot be enqueued or run.",
            mend=by_administrator,
        )
    elif server.schema is not None and server.schema > server.known_schema:
        yield Finding(
            name="newer-schema",
            severity="problem",
            what=f"The {name} has version {server.schema}; this dibs supports up to {server.known_schema}.",
            why="A newer version of dibs has changed it, and this version cannot use it.",
            mend="install the newest dibs, then restart the workers",
        )
    elif server.schema is not None and server.schema < server.known_schema:
        yield Finding(
            name="older-schema",
            severity="problem",
            what=f"The {name} has version {server.schema}; this dibs needs version {server.known_schema}.",
            why="This version cannot use it before a migration, and older versions cannot use it afterwards.",
            mend=f"{snapshot.command('migrate')}  # after you have stopped all old workers"
            if server.may_install
            else by_administrator,
        )
    elif server.missing:
        yield Finding(
            name="older-schema",
            severity="warning" if server.may_install else "problem",
            what=f"The {name} lacks {list_names(server.missing)}.",
            why="The next producer or worker of this version adds them."
            if server.may_install
            else "Producers and workers of this version cannot start without them.",
            mend=f"{snapshot.worker_command()}  # adds them" if server.may_install else by_administrator,
        )


def _row_security(server: PostgresDiagnostics) -> Finding:
    schema = '"{}"'.format(server.schema_name.replace('"', '""'))
    return Finding(
        name="row-security",
        severity="problem",
        what=f"Row-level security applies to role {server.role!r} on {list_names(server.row_security)}.",
        why="It hides jobs from workers and commands, and refuses new ones.",
        mend="run as the tables' owner: "
        + " ".join(f"ALTER TABLE {schema}.{table} DISABLE ROW LEVEL SECURITY;" for table in server.row_security),
    )


def _by_administrator(snapshot: DoctorSnapshot, server: PostgresDiagnostics) -> str:
    return snapshot.command("schema", role=server.role) + "  # prints the SQL for an administrator"


def _stuck_client(client: StuckClient) -> Finding:
    return Finding(
        name="stuck-client",
        severity="warning",
        what=f"Process {client.pid} ({client.owner}) holds locks of dibs, and has waited for its client in the "
        f"middle of a statement for {count(int(client.seconds), 'second')}.",
        why="That client has vanished, or its link is very slow. Jobs that need these locks wait.",
        mend=f"if it stays, end it: SELECT pg_terminate_backend({client.pid})",
    )


def _is_old(holder: SnapshotHolder) -> bool:
    return holder.transactions >= _OLD_TRANSACTIONS or (holder.seconds or 0) >= _OLD_SECONDS


def _old_snapshot(holder: SnapshotHolder) -> Finding:
    what, mend = _HOLDERS[holder.kind]
    name = holder.name if holder.kind in {"session", "standby"} else "'{}'".format(holder.name.replace("'", "''"))
    owner = f" ({holder.owner})" if holder.owner else ""
    minutes = "" if holder.seconds is None else f"{count(int(holder.seconds // 60), 'minute')} and "
    age = minutes + count(holder.transactions, "transaction")
    return Finding(
        name="old-snapshot",
        severity="warning",
        what=f"{what.format(name)}{owner} has blocked vacuum for {age}.",
        why="Until it ends, the space of finished jobs is not reused, and dibs' tables grow.",
        mend=mend.format(name),
    )
