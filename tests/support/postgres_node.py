"""A PostgreSQL server of the test run's own, which tests may restart, kill, freeze and replicate.

The superuser `postgres` and the ordinary role `app` need no password; other roles do.
"""

import contextlib
import functools
import os
import secrets
import signal
from pathlib import Path

import psycopg
from psycopg import sql

from tests.support import postgres_releases
from tests.support.private_server import PrivateServer
from tests.support.waiting import until

#: Without fsync a killed server still loses only what it has not written: the kernel keeps the rest.
_SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "fsync": "off",
    "full_page_writes": "off",
    "shared_buffers": "32MB",
    "dynamic_shared_memory_type": "mmap",  # a kill leaves nothing in /dev/shm
    "wal_keep_size": "64MB",
    "wal_retrieve_retry_interval": "100ms",
    "log_checkpoints": "off",
    "timezone": "Asia/Kathmandu",  # nothing may depend on UTC
}
_ACCESS = """\
local all all trust
host all postgres,app 127.0.0.1/32 trust
host replication postgres 127.0.0.1/32 trust
host all all 127.0.0.1/32 scram-sha-256
"""


@functools.cache
def programs():
    """Return the folder of the release that this run uses."""
    found = postgres_releases.find()
    assert found.is_dir(), f"No PostgreSQL in {found}. Run: make servers"
    return found


class PostgresNode(PrivateServer):
    """One server. `with` starts it. `start`, `stop` and `kill` may follow each other in any order."""

    def __init__(self, *, primary=None, **settings):
        """Choose the port. Settings go into postgresql.conf; with `primary`, this is a standby of that server."""
        super().__init__()
        self._primary = primary
        self._settings = _SETTINGS | {"port": self.port, "unix_socket_directories": self.directory} | settings
        self._data = self.directory / "data"
        self._log_start = 0

    def url(self, database="postgres", *, user="app", port=None):
        """Return the URL of a database. `user` may be `name:password`, and `port` that of a proxy."""
        return f"postgresql://{user}@127.0.0.1:{port or self.port}/{database}"

    def connect(self, database="postgres", **options):
        """Return a superuser's connection, by default in autocommit mode. The caller closes it."""
        return psycopg.connect(self.url(database, user="postgres"), **{"autocommit": True, **options})

    def sql(self, statement, parameters=None, *, database="postgres"):
        """Run a statement as the superuser, and return its rows."""
        with self.connect(database) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description is not None else []

    def start(self):
        """Start the server and wait until it accepts connections. Does nothing if it runs."""
        if self.is_running:
            return
        is_new = not self._data.exists()
        if is_new:
            self._create()
        self._launch(programs() / "postgres", "-D", self._data, is_ready=self._accepts)
        if is_new and self._primary is None:
            self.sql("CREATE ROLE app LOGIN CREATEDB")

    def stop(self):
        """Stop the server in good order, as `pg_ctl stop` does."""
        self._end(signal.SIGINT)

    def restart(self):
        """Stop the server in good order and start it again."""
        self.stop()
        self.start()

    def kill(self):
        """Kill all its processes. Commits that did not wait for the log can be lost."""
        if not self.is_running:
            return
        children = self._signal_all(signal.SIGSTOP)
        self._signal_all(signal.SIGKILL)
        self._end(signal.SIGKILL)
        until(lambda: all(map(_has_ended, children)))  # a new server refuses to start while one has its memory
        (self._data / "postmaster.pid").unlink()
        (self.directory / f".s.PGSQL.{self.port}.lock").unlink(missing_ok=True)

    def crash(self):
        """Kill one backend, as the OOM killer does, and wait until the server has recovered by itself.

        All connections end and unlogged tables are emptied, but `pg_postmaster_start_time()` stays the same.
        """
        recoveries = self.log().count("reinitializing")
        with self.connect() as connection:
            os.kill(connection.info.backend_pid, signal.SIGKILL)
            until(lambda: self.log().count("reinitializing") > recoveries)
        until(self._accepts)

    @contextlib.contextmanager
    def frozen(self):
        """Stop all its processes for a while. Their sockets stay open."""
        self._signal_all(signal.SIGSTOP)
        try:
            yield
        finally:
            if self.is_running:
                self._signal_all(signal.SIGCONT)

    @contextlib.contextmanager
    def standby(self, *, is_synchronous=True):
        """Yield a running, read-only copy. If it is synchronous, commits on this server wait for it."""
        with PostgresNode(primary=self) as standby, contextlib.ExitStack() as stack:
            if is_synchronous:
                stack.enter_context(self.configured(synchronous_standby_names="*"))
            wanted = [("streaming", "sync" if is_synchronous else "async")]
            until(lambda: self.sql("SELECT state, sync_state FROM pg_stat_replication") == wanted)
            yield standby

    def promote(self):
        """Turn this standby into a primary."""
        assert self.sql("SELECT pg_promote()") == [(True,)]

    @contextlib.contextmanager
    def configured(self, **settings):
        """Have other settings for a while. They must be ones that need no restart."""
        self._reload(settings)
        try:
            yield
        finally:
            self._reload({})

    @contextlib.contextmanager
    def role(self, options="", *, password="secret"):
        """Have a role without rights for a while. Yields `name:password`, for `url(user=…)`."""
        name = f"r{secrets.token_hex(4)}"
        self.sql(sql.SQL(f"CREATE ROLE {name} LOGIN {options} PASSWORD {{}}").format(password))
        try:
            yield f"{name}:{password}"
        finally:
            if self.is_running:
                self.sql(f"ALTER ROLE {name} NOLOGIN")  # it cannot be dropped while a database refers to it

    def prepare(self):
        """Make the server ready for the next test."""
        self.start()
        self._log_start = len(self.log())

    def errors(self):
        """Return the errors that the server has logged since `prepare`, with their statements."""
        return [line[:300] for line in self.log()[self._log_start :].splitlines() if " LOG: " not in line]

    def _create(self):
        if self._primary is None:
            flags = ["--no-sync", "--no-locale", "--encoding=UTF8", "--username=postgres", "--wal-segsize=1"]
            self._run(programs() / "initdb", *flags, self._data)
            (self._data / "pg_hba.conf").write_text(_ACCESS)
        else:
            flags = ["--no-sync", "--checkpoint=fast", "--write-recovery-conf", "--no-manifest"]
            source = self._primary.url(user="postgres")
            self._run(programs() / "pg_basebackup", *flags, "--dbname", source, "--pgdata", self._data)
        self._write_settings({})

    def _write_settings(self, settings):
        lines = (f"{name} = '{value}'\n" for name, value in (self._settings | settings).items())
        (self._data / "postgresql.conf").write_text("".join(lines))

    def _reload(self, settings):
        self._write_settings(settings)
        if self.is_running:
            before = self.sql("SELECT pg_conf_load_time()")
            self._process.send_signal(signal.SIGHUP)
            until(lambda: self.sql("SELECT pg_conf_load_time()") != before)

    def _accepts(self):
        return psycopg.pq.PGconn.ping(self.url(user="postgres").encode()) == psycopg.pq.Ping.OK

    def _signal_all(self, sign):
        """Signal the server and its children, which each have a process group of their own. Returns the children."""
        pid = self._process.pid
        os.kill(pid, signal.SIGSTOP)  # it must not start another child meanwhile
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
        children = [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
        for each in (*children, pid):
            os.kill(each, sign)
        return children


def _has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except FileNotFoundError, ProcessLookupError:
        return True
