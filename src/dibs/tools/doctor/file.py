"""Findings about an SQLite database, its side files and its file system."""

from collections.abc import Iterator

from dibs.model.diagnostics import FileDiagnostics, SqliteDiagnostics
from dibs.model.url import of_file
from dibs.system.files import HAS_MODES
from dibs.system.identity import user_id
from dibs.system.shell import find_users, user_shell
from dibs.text.commands import shell, url_setting
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

_MIB = 1024 * 1024
#: The free space below which enqueueing is about to fail, and below which a warning is due.
_FULL, _NARROW = 64 * _MIB, 512 * _MIB
#: The most bytes of the WAL that may await a checkpoint. Workers and producers run one every 4 MiB.
_BACKLOG = 64 * _MIB
#: From this version on, another program's checkpoint is safe (https://sqlite.org/wal.html#walresetbug).
_SAFE_SQLITE = (3, 51, 3)
#: SQL for the user to run, quoted for the shell.
_OVER = "\"UPDATE dibs_workers SET boot = 'over' WHERE id = {}\""
#: The dump of a damaged file ends with a rollback. (`.recover` would read more, but fails with Debian's sqlite3.)
_GO_ON = "sed 's/^ROLLBACK; -- due to errors$/COMMIT;/'"
_STRANGE = '"UPDATE dibs_jobs SET state = 0 WHERE state NOT BETWEEN -3 AND 5"'


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    store = snapshot.diagnostics.store
    if store is None:
        return
    if store.trouble is not None:
        yield Finding(
            name="store-unusable",
            severity="problem",
            what=store.trouble,
            why="Jobs cannot be enqueued or run.",
            mend=_fix(snapshot, store),
        )
    yield from _place(store)
    yield from _schema(snapshot, store)
    yield from _files(store)
    yield from _lock(store)
    yield from _wal(store)
    yield from _workers(store)
    yield from _rows(store)


def _fix(snapshot: DoctorSnapshot, store: SqliteDiagnostics) -> str:
    """Return the fix for an unusable file."""
    if store.is_missing:
        return f"{snapshot.worker_command()}  # creates it; or set {url_setting()} to the right file"
    if store.is_damaged and not store.damage:
        return snapshot.command("doctor", deep=True) + "  # shows what is damaged and how to save the rest"
    return _salvage(store.path) if store.damage else "fix this error"


def _place(store: SqliteDiagnostics) -> Iterator[Finding]:
    if store.is_network:
        yield Finding(
            name="network-filesystem",
            severity="problem",
            what=f"{store.path} is on a {store.filesystem} file system"
            + (", and the URL allows this (unsafe_fs=1)." if store.is_allowed else "."),
            why="SQLite's shared memory does not work over a network or in a folder that a virtual machine shares "
            "with its host, so writes from both sides corrupt the database.",
            mend="move the file to a local disk (in Docker a named volume), or switch to PostgreSQL or RabbitMQ",
        )
    if store.files and store.free_bytes < _NARROW:
        is_full = store.free_bytes < _FULL
        yield Finding(
            name="disk-full",
            severity="problem" if is_full else "warning",
            what=f"Only {store.free_bytes // _MIB} MiB are free on the disk of {store.path}.",
            why="On a nearly full disk, enqueue raises an error, and workers delete finished jobs early.",
            mend="free some space on that disk, or finish or purge the backlog; dibs continues without a restart",
        )


def _schema(snapshot: DoctorSnapshot, store: SqliteDiagnostics) -> Iterator[Finding]:
    if lost := store.lost_tables | store.lost_indexes:
        yield Finding(
            name="incomplete-copy",
            severity="problem" if store.lost_tables else "warning",
            what=f"{store.path} lacks {list_names(list(lost))}.",
            why="Only a part of the database was restored, as from .schema or a .dump of some tables. "
            + ("Producers and workers fail." if store.lost_tables else "Workers slow down as the tables grow."),
            mend=shell("sqlite3", store.path, " ".join(lost.values())) + "  # or restore a whole backup",
        )
    if lost or store.trouble is not None or store.schema == store.known_schema:
        return
    if store.schema is None:
        shared = f"{of_file(store.path)}?share=1" if store.other_tables else None
        yield Finding(
            name="no-tables",
            severity="problem",
            what=f"{store.path} has no dibs tables.",
            why="No job was ever enqueued there, so it may be the wrong file. Or it was copied without its -wal "
            "file, or loaded from a dump that was cut short.",
            mend=f"{snapshot.worker_command(url=shared)}  # creates them; or set {url_setting()} to the right file",
        )
    elif store.schema < store.known_schema:
        yield Finding(
            name="older-schema",
            severity="warning",
            what=f"{store.path} has schema version {store.schema}; this dibs writes version {store.known_schema}.",
            why="The next program of this version migrates it. Older versions then cannot use it.",
            mend=f"{snapshot.command('migrate')}  # after you have stopped all old workers",
        )
    else:
        yield Finding(
            name="newer-schema",
            severity="problem",
            what=f"{store.path} has schema version {store.schema}; this dibs supports up to {store.known_schema}.",
            why="A newer version of dibs wrote the file, and this version cannot use it.",
            mend="install the newest dibs, then restart the workers",
        )


def _files(store: SqliteDiagnostics) -> Iterator[Finding]:
    if not store.files:
        return
    database = store.files[0]
    # If root has restored the database, the run directory still belongs to the service's user.
    user = database.owner or next((each.owner for each in store.files if each.path == store.run_directory), 0)
    for each in store.files:
        if not each.is_usable:
            yield _access(f"This user cannot read and write {each.path}.", _grant(each))
        elif each.owner != database.owner:
            owned = f"-R {user} {shell(store.path)}*" if user != database.owner else f"{user} {shell(each.path)}"
            yield _access(
                f"{each.path} belongs to user {each.owner}, the database to user {database.owner}.",
                f"sudo chown {owned}  # and run all programs as one user",
            )
    # A directory that all users may enter is harmless if its files are private.
    is_open = [each for each in store.files if each.mode & 0o006 and each.path != store.run_directory]
    if is_open:
        is_written = any(each.mode & 0o002 for each in is_open)
        paths = " ".join(shell(each.path) for each in is_open)
        yield Finding(
            name="open-to-all",
            severity="warning" if is_written else "note",
            what=f"Every user of this machine can {'write' if is_written else 'read'} {paths}.",
            why="The database contains the arguments and results of jobs"
            + (", and write access lets a user run any task." if is_written else "."),
            mend=f"chmod o-rwx {paths}",
        )
    if store.schema is not None and not store.has_run_directory:
        yield Finding(
            name="no-run-directory",
            severity="warning",
            what=f"{store.run_directory} is missing.",
            why="Workers use its files to detect crashed workers and to wake each other. Running workers recreate "
            "it.",
            mend="restart the workers",
        )
    for copy in store.copies:
        yield Finding(
            name="old-copy",
            severity="note",
            what=f"{copy} is a backup of the database from before a migration.",
            why="It is needed only to go back to the older version of dibs. It still has the arguments of its jobs.",
            mend=shell(user_shell().remove, copy),
        )


def _grant(file: FileDiagnostics) -> str:
    """Return how this user gets access to a file."""
    if not HAS_MODES:
        return shell("attrib", "-R", f"{file.path}*")
    if file.owner == user_id():
        return f"chmod u+rwX {shell(file.path)}*"  # SQLite creates -wal and -shm with the mode of the database
    if file.owner == 0:
        return f"sudo chown -R {user_id()} {shell(file.path)}*  # root owns it"
    return f"run dibs as user {file.owner}, who owns it"


def _access(what: str, mend: str) -> Finding:
    return Finding(
        name="file-access",
        severity="problem",
        what=what,
        why="Every process must be able to write these files, both to store jobs and to detect crashed workers.",
        mend=mend,
    )


def _lock(store: SqliteDiagnostics) -> Iterator[Finding]:
    pid = store.locked_by
    if pid is not None:
        yield Finding(
            name="locked",
            severity="problem",
            what=f"Process {pid} has kept {store.path} locked for over a second"
            + (", and is stopped." if store.is_locker_stopped else "."),
            why="No other process can write: enqueue waits and then raises BrokerBusy, and workers cannot store "
            "the outcomes of jobs.",
            mend=f"kill -CONT {pid}  # or terminate it"
            if store.is_locker_stopped
            else f"ps -p {pid}  # shows the process; stop it or end its transaction",
        )


def _wal(store: SqliteDiagnostics) -> Iterator[Finding]:
    if (store.wal_backlog_bytes or 0) > _BACKLOG:
        pids = ", ".join(map(str, store.readers))
        who = f" Process {pids} is reading the database." if pids else " The reading process is unknown."
        yield Finding(
            name="wal-grows",
            severity="warning",
            what=f"{(store.wal_backlog_bytes or 0) // _MIB} MiB of the WAL are not in the database yet.{who}",
            why="An open transaction blocks checkpoints, so the WAL grows and reads slow down.",
            mend=(f"ps -p {pids.replace(' ', '')}" if pids else find_users(store.path))
            + "  # shows the process; stop it or end its transaction",
        )
    version = tuple(int(part) for part in store.sqlite.split("."))
    if store.other_tables and store.schema is not None and version < _SAFE_SQLITE:
        yield Finding(
            name="shared-file",
            severity="note",
            what=f"{store.path} also has application tables ({', '.join(store.other_tables[:3])}), and SQLite is "
            f"{store.sqlite}.",
            why="Before 3.51.3 a checkpoint that overlaps with a commit can corrupt the WAL. dibs prevents this; "
            "other programs that write the file may not.",
            mend="run PRAGMA wal_autocheckpoint = 0 in those programs, or use SQLite 3.51.3 or later",
        )


def _workers(store: SqliteDiagnostics) -> Iterator[Finding]:
    for worker in store.workers:
        who = f"Worker {worker.id} ({worker.host}, process {worker.pid})"
        if worker.is_unproven:
            yield Finding(
                name="unproven-worker",
                severity="problem" if worker.held else "warning",
                what=f"{who} may be dead: its lock file {worker.lock} is missing, replaced or unreadable.",
                why=f"It holds {count(worker.held, 'job')}, which no other worker can take before a clean shutdown.",
                mend=f"if it is dead: sqlite3 {shell(store.path)} {_OVER.format(worker.id)}",
            )
        elif worker.is_stopped:
            yield Finding(
                name="stopped-worker",
                severity="problem" if worker.held else "warning",
                what=f"{who} is stopped and holds {count(worker.held, 'job')}.",
                why="A stopped worker keeps its jobs, so no other worker runs them.",
                mend=f"kill -CONT {worker.pid}",
            )


def _rows(store: SqliteDiagnostics) -> Iterator[Finding]:
    if store.strange_rows > 0:
        yield Finding(
            name="strange-rows",
            severity="warning",
            what=f"{count(store.strange_rows, 'row')} of dibs_jobs with an invalid state.",
            why="Another program wrote these jobs. They will never run.",
            mend=f"sqlite3 {shell(store.path)} {_STRANGE}  # makes them ready",
        )
    if store.damage:
        yield Finding(
            name="damaged",
            severity="problem",
            what=f"{store.path} is damaged: {'; '.join(store.damage)[:300]}",
            why="Jobs in the damaged part cannot be read and may be lost. A common cause is a copy that was made "
            "while the database was in use, or that has no -wal file or the wrong one.",
            mend=_salvage(store.path),
        )


def _salvage(path: str) -> str:
    """Return how to copy the readable rows of a damaged file to a new one."""
    dump, load = shell("sqlite3", path), shell("sqlite3", f"{path}.saved")
    first, last = "first stop all processes and make a backup", "replace the file with the .saved one"
    if user_shell().has_sed:
        return f"{dump} .dump | {_GO_ON} | {load}  # {first}; afterwards {last}"
    return (
        f'{dump} ".once saved.sql" .dump  # {first}; afterwards change ROLLBACK to COMMIT in the last line of '
        f'saved.sql, run {load} ".read saved.sql", and {last}'
    )
