"""One schema of one database, and the only routine that connects to it."""

from __future__ import annotations

import functools
import math
import os
import time

import psycopg

from dibs.brokers import postgres_options
from dibs.brokers.postgres import binding, errors, installer
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.connection import PostgresConnection
from dibs.brokers.postgres.statements import REPLACED
from dibs.errors import BrokerError, BrokerUnavailable, StoreUnusable
from dibs.model.url import Address

OLDEST_SERVER = 15

#: Seconds for the server to report a lock timeout, which says for certain that nothing was stored.
_GRACE = 2.0
#: In seconds. The server and `poll` take 32 bits of milliseconds.
_LONGEST_WAIT = 2_000_000
#: Seconds after which the server ends the transaction of a frozen client, and so frees its locks.
_FROZEN = 10
#: The most seconds to wait for one host, so that the next one gets its turn.
_CONNECT_TIMEOUT = 10
#: They keep an idle connection open in routers, and end a dead one within a minute.
_DEFAULTS = {
    "fallback_application_name": "dibs",
    "keepalives_idle": "30",
    "keepalives_interval": "10",
    "keepalives_count": "3",
    "tcp_user_timeout": "60000",
}

_CLOCK = "SELECT floor(date_part('epoch', clock_timestamp()) * 1000)::bigint"
_GREETING = """
SELECT pg_backend_pid(), current_setting('server_encoding'), current_setting('synchronous_commit'),
       current_setting('transaction_read_only') = 'off'
"""
# The application's role or database may have other defaults. Every statement has an index, and must use it even
# if the statistics date from an empty queue.
_SETTINGS = """
SELECT set_config('default_transaction_isolation', 'read committed', {{is_local}}),
       set_config('synchronous_commit', '{commit}', {{is_local}}), set_config('jit', 'off', {{is_local}}),
       set_config('lock_timeout', '{lock}', {{is_local}}),
       set_config('idle_in_transaction_session_timeout', '{frozen}s', {{is_local}}),
       set_config('enable_seqscan', 'off', {{is_local}}), set_config('enable_bitmapscan', 'off', {{is_local}}),
       set_config('enable_hashjoin', 'off', {{is_local}}), set_config('enable_mergejoin', 'off', {{is_local}}),
       set_config('max_parallel_workers_per_gather', '0', {{is_local}})
"""


class Database:
    """Thread-safe. It keeps no connection.

    Args:
        address: with checked options.
        timeout: the most seconds that a statement waits for a lock.
        may_create: create the schema if it is missing.
    """

    def __init__(self, address: Address, *, timeout: float, may_create: bool = True) -> None:
        self._may_create = may_create
        self.location = postgres_options.location_of(address)
        self.timeout = min(timeout, _LONGEST_WAIT)
        self._was_writable = False
        self.schema = postgres_options.schema_of(address)
        self.may_notify = address.options.get("notify") != "off"
        self.clock = ServerClock()
        #: The name and version of the server, and the schema's random id, as of the last connection.
        self.server = "PostgreSQL"
        self.installation = ""
        self._options = postgres_options.for_libpq(address)
        schema = self.schema
        self._bind = functools.lru_cache(1024)(lambda text: binding.bind(REPLACED.get(text, text), schema))

    def qualify(self, statement: str) -> str:
        """Put the schema before dibs' names in a statement for another driver."""
        return binding.qualify(statement, self.schema)

    @staticmethod
    def patience(timeout: float) -> float:
        """Return how long to wait for an answer from a server that may wait `timeout` for a lock."""
        return timeout + _GRACE

    def connect(
        self, *, installs: bool = True, timeout: float | None = None, lock_timeout: float = math.inf
    ) -> PostgresConnection:
        """Open a connection, and create what the schema lacks.

        Args:
            installs: False neither creates nor checks anything.
            timeout: the most seconds to wait for each step. Default: the database's.
            lock_timeout: lowers the seconds that a statement waits for a lock.
        """
        connection = self._open(self.timeout if timeout is None else timeout)
        try:
            self._greet(connection, min(lock_timeout, self.timeout), is_checked=installs)
            if installs:
                self._install(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def read_clock(self, connection: PostgresConnection) -> None:
        """Update `clock`, in one round trip."""
        asked = time.time()
        (now,) = connection.execute(_CLOCK).fetchone()
        self.clock.observe(now, asked=asked, answered=time.time())

    def is_outage(self, error: BrokerError) -> bool:
        """Tell whether waiting may help. A server that was read-only from the start is not in a failover."""
        return isinstance(error, BrokerUnavailable) and (self._was_writable or not isinstance(error, errors.ReadOnly))

    def _open(self, timeout: float) -> PostgresConnection:
        options = _DEFAULTS | self._options | {"client_encoding": "UTF8"}
        hosts = options.get("host", os.environ.get("PGHOST", "")).count(",") + 1
        if "PGCONNECT_TIMEOUT" not in os.environ:
            options.setdefault("connect_timeout", str(max(2, math.ceil(min(timeout / hosts, _CONNECT_TIMEOUT)))))
        if hosts > 1 and "PGTARGETSESSIONATTRS" not in os.environ:
            options.setdefault("target_session_attrs", "read-write")
        try:
            return PostgresConnection(options, self._bind, self.location, self.patience(timeout))
        except psycopg.Error as error:
            # Not chained: the driver's error has the connection's options, with the password.
            raise errors.not_connected(str(error), self.location) from None

    def _greet(self, connection: PostgresConnection, lock_timeout: float, *, is_checked: bool) -> None:
        major, minor = divmod(connection.server_version, 10_000)
        self.server = f"PostgreSQL {major}.{minor}"
        if is_checked and major < OLDEST_SERVER:
            raise StoreUnusable(f"{self.location} is {self.server}. dibs needs PostgreSQL {OLDEST_SERVER} or newer.")
        greeting = connection.execute(_GREETING)
        self.read_clock(connection)
        backend, encoding, commit, is_writable = greeting.fetchone()
        self._was_writable |= is_writable
        if is_checked and encoding != "UTF8":
            raise StoreUnusable(
                f"{self.location} has the encoding {encoding}, which cannot store every text. Use a database that "
                "was created with: createdb --encoding UTF8 --template template0"
            )
        lock = max(1, round(lock_timeout * 1000))
        settings = _SETTINGS.format(commit="on" if commit == "off" else commit, lock=lock, frozen=_FROZEN)
        connection.configure(settings, backend=backend)

    def _install(self, connection: PostgresConnection) -> None:
        missing = installer.missing(connection, self.schema)
        if "dibs_meta" in missing:
            if not self._may_create:
                raise StoreUnusable(
                    f"{self.location} has no queues of dibs in the schema {self.schema!r}. Check the URL. The first "
                    "worker or enqueue creates them."
                )
            installer.install(connection, self.schema, timeout=self.timeout)
            missing = []
        version, connection.installation = installer.read_meta(connection)
        if version != installer.SCHEMA_VERSION:
            advice = "Upgrade dibs." if version > installer.SCHEMA_VERSION else "Restore its table dibs_meta."
            raise StoreUnusable(
                f"The schema {self.schema!r} in {self.location} has version {version}, and this release of dibs "
                f"needs version {installer.SCHEMA_VERSION}. {advice}"
            )
        if missing:
            installer.install(connection, self.schema, timeout=self.timeout)
        self.installation = connection.installation
