"""One schema of one database, and the only routine that connects to it."""

import functools
import math
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from dibs.brokers.postgres import errors, installer, url_options, vanished, versions
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.libpq import binding, login
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.libpq.hosts import Hosts
from dibs.brokers.postgres.statements import REPLACED
from dibs.brokers.postgres.statements.jobs import with_unlisted
from dibs.brokers.postgres.versions import SCHEMA_VERSION
from dibs.brokers.tables.versions import SHUT_OUT
from dibs.errors import AccessRefused, BrokerError, BrokerUnavailable, StoreGone, StoreUnusable
from dibs.model.passwords import hide_secrets
from dibs.model.url import Address
from dibs.system import tcp
from dibs.text.commands import command
from dibs.version import VERSION

OLDEST_SERVER = 15

#: Seconds for the server to report a lock timeout, which says for certain that nothing was stored.
_GRACE = 2.0
#: In seconds. The server and `poll` take 32 bits of milliseconds.
_LONGEST_WAIT = 2_000_000
#: Seconds after which the server ends the transaction of a frozen client, and so frees its locks.
_FROZEN = 10
#: The most seconds to wait for one host, and those after which a silent one lets the others go first.
_CONNECT_TIMEOUT, _TURN = 10, 1.0
#: Seconds without a packet after which a call gives up its connection. Linux retransmits for the fifth time after 6.
_SILENCE = 7.0
#: They keep an idle connection open in routers, and end a dead one within a minute.
_DEFAULTS = {
    "fallback_application_name": "dibs",
    "keepalives_idle": "30",
    "keepalives_interval": "10",
    "keepalives_count": "3",
    "tcp_user_timeout": "60000",
}
#: A host that has acknowledged a statement is found silent only by probes. This many come before the verdict.
_PROBES = 4

_CLOCK = "SELECT floor(date_part('epoch', clock_timestamp()) * 1000)::bigint"
# The last column spares the other statements of its round trip the role's timeout.
_GREETING = f"""
SELECT pg_backend_pid(), current_setting('server_encoding'), current_setting('synchronous_commit'),
       current_setting('transaction_read_only') = 'off', {vanished.MAY_MARK},
       set_config('statement_timeout', '0', true)
"""
# A proxy, like a pooler, tells its clients another process id. But only a proxy starts a session for this very login,
# with this client's name and encoding. A pooler sets them later, in a session that it has started itself.
_IS_POOLER = """
SELECT count(*) < 2 FROM pg_settings s, pg_stat_get_activity(pg_backend_pid()) a
WHERE (s.name, s.setting) IN (('application_name', ?), ('client_encoding', 'UTF8')) AND s.source = 'client'
  AND date_part('epoch', clock_timestamp() - a.backend_start) < CAST(? AS float8)
"""
#: Seconds that `_IS_POOLER` may take to reach the server, for its test of the session's age.
_ARRIVAL = 1.0
#: The application's role or database may have other defaults.
QUERY_SETTINGS = {
    # These change the meaning of a statement or a value.
    **dict.fromkeys(("array_nulls", "standard_conforming_strings"), "on"),
    "extra_float_digits": "1",
    # Every statement has an index, and must use it even if the statistics date from an empty queue.
    **dict.fromkeys(("enable_indexscan", "enable_nestloop"), "on"),
    **dict.fromkeys(("enable_seqscan", "enable_bitmapscan", "enable_hashjoin", "enable_mergejoin", "jit"), "off"),
    "max_parallel_workers_per_gather": "0",
}
_SETTINGS = {
    **QUERY_SETTINGS,
    "default_transaction_isolation": "read committed",
    # A statement that is too slow once is too slow each time. The client has its own timeout.
    "statement_timeout": "0",
}
#: Further timeouts to turn off, and the first release with each.
_NEWER_TIMEOUTS = {"idle_session_timeout": 14, "transaction_timeout": 17}


class _Client(NamedTuple):
    """What a client knows of its own login."""

    #: The process id that it was told.
    backend: int
    name: str
    #: In monotonic time.
    began: float


class Database:
    """Thread-safe. It keeps no connection.

    Args:
        address: with checked options.
        timeout: the most seconds that a statement waits for a lock.
        may_create: create the schema if it is missing.
        may_migrate: migrate an older schema.
    """

    def __init__(
        self, address: Address, *, timeout: float, may_create: bool = True, may_migrate: bool = False
    ) -> None:
        self._may_create, self._may_migrate = may_create, may_migrate
        self.location = url_options.location_of(address)
        self.timeout = min(timeout, _LONGEST_WAIT)
        self._was_writable = False
        self.schema = url_options.schema_of(address)
        self.may_notify = address.options.get("notify") != "off"
        self.clock = ServerClock()
        #: The name and version of the server, and the schema's random id, as of the last connection.
        self.server = "PostgreSQL"
        self.installation = ""
        #: The URL's parameters for libpq, without those that `Address.login` supplies.
        self.options = url_options.for_libpq(address)
        #: See `Address.django_alias`.
        self.django_alias = address.django_alias
        self._address = address
        self._hosts = Hosts()
        schema = self.schema
        #: Returns the server's form of a statement.
        self.bind = functools.lru_cache(1024)(lambda text: binding.bind(REPLACED.get(text, text), schema))
        #: The same for a connection that must not complete the list of queues.
        self.bind_for_reader = functools.lru_cache(256)(
            lambda text: binding.bind(with_unlisted(REPLACED.get(text, text)), schema)
        )

    def qualify(self, statement: str) -> str:
        """Put the schema before dibs' names in a statement for another driver."""
        return binding.qualify(statement, self.schema)

    @staticmethod
    def patience(timeout: float) -> float:
        """Return how long to wait for an answer from a server that may wait `timeout` for a lock."""
        return timeout + _GRACE

    def connect(
        self,
        *,
        installs: bool = True,
        timeout: float | None = None,
        lock_timeout: float = math.inf,
        silence: float | None = None,
        idle_timeout: float = 0.0,
        frequent: Sequence[str] = (),
        first: Callable[[PostgresConnection], None] | None = None,
        begun: login.Begun | None = None,
    ) -> PostgresConnection:
        """Open a connection, and bring the schema up to date. Usually two round trips follow the login.

        Args:
            installs: False neither creates nor checks anything.
            timeout: the most seconds to wait for each step. Default: the database's.
            lock_timeout: lowers the seconds that a statement waits for a lock.
            silence: see `PostgresConnection.silence`. The user's `tcp_user_timeout` replaces it.
            idle_timeout: the seconds after which the server ends a direct connection that is idle; 0 for never.
            frequent: the statements that a direct connection prepares. It needs `installs`.
            first: queues statements for the first round trip, before it is known whether a pooler is in between.
            begun: see `login.log_in`.
        """
        began, timeout = time.monotonic(), self.timeout if timeout is None else timeout
        silence = _SILENCE if silence is None else silence
        given = self.options | hide_secrets({} if self._address.login is None else self._address.login())
        options = _complete(given, timeout, silence)
        settings = {"lock_timeout": str(max(1, round(min(lock_timeout, self.timeout) * 1000)))}
        if role := options.pop("role", None):  # not a parameter of the login, which a pooler would refuse
            settings["role"] = role
        own = options.get("options", os.environ.get("PGOPTIONS", ""))
        direct = {name: value for name, value in vanished.PROBES.items() if name not in own.replace("-", "_")}
        if idle_timeout:
            direct["idle_session_timeout"] = str(round(idle_timeout * 1000))
        is_fixed = options.pop("fixed", None)
        libpq = login.log_in(
            options,
            self._hosts,
            timeout=timeout,
            turn=_TURN if _may_skip_silent_host(given) else math.inf,
            location=self.location,
            setting=self._address.setting,
            begun=begun,
        )
        libpq.enter_pipeline_mode()
        connection = PostgresConnection(libpq, self.bind, self.location, self.patience(timeout))
        if _watches_silence(given):
            connection.silence = silence
        connection.login_seconds = time.monotonic() - began
        if self._address.login is not None:
            connection.login_source = "settings" if is_fixed else "function"
        try:
            if first is not None:
                first(connection)
            client = _Client(libpq.backend_pid, _application_name(options), began)
            survey = self._greet(connection, client, settings, direct, is_checked=installs)
            if survey is not None:
                self._check_schema(connection, survey, frequent)
            connection.flush()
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

    def _greet(
        self,
        connection: PostgresConnection,
        client: _Client,
        settings: dict[str, str],
        direct: dict[str, str],
        *,
        is_checked: bool,
    ) -> installer.Survey | None:
        """Queue the settings, `direct` only without a pooler. If `is_checked`, survey the schema."""
        major, minor = divmod(connection.server_version, 10_000)
        self.server = f"PostgreSQL {major}.{minor}"
        if is_checked and major < OLDEST_SERVER:
            raise StoreUnusable(f"{self.location} is {self.server}. dibs needs PostgreSQL {OLDEST_SERVER} or newer.")
        greeting = connection.execute(_GREETING)
        read_survey = installer.survey(connection, self.schema) if is_checked else None
        self.read_clock(connection)
        backend, encoding, commit, is_writable, may_mark, _ = greeting.fetchone()
        self._was_writable |= is_writable
        if not is_writable:  # the next login must be able to find the primary
            self._hosts.last = None
        if is_checked and encoding != "UTF8":
            raise StoreUnusable(
                f"{self.location} has the encoding {encoding}, which cannot store every text. Use a database that "
                "was created with: createdb --encoding UTF8 --template template0"
            )
        connection.synchronous_commit = "on" if commit == "off" else commit
        settings = {**_SETTINGS, **settings, "synchronous_commit": connection.synchronous_commit}
        settings["idle_in_transaction_session_timeout"] = f"{_FROZEN}s"
        settings |= {name: "0" for name, release in _NEWER_TIMEOUTS.items() if major >= release}
        pooler = self._address.options.get("pooler")
        is_pooled = pooler == "on" if pooler else backend != client.backend and _is_pooler(connection, client)
        settings |= {} if is_pooled else direct
        calls = [f"set_config('{name}', {binding.literal(value)}, {{is_local}})" for name, value in settings.items()]
        connection.is_marked = is_pooled and may_mark
        calls += [vanished.mark()] if connection.is_marked else []
        connection.configure(f"SELECT {', '.join(calls)}", is_pooled=is_pooled)
        return None if read_survey is None else read_survey()

    def _check_schema(
        self, connection: PostgresConnection, survey: installer.Survey, frequent: Sequence[str]
    ) -> None:
        if survey.is_current:
            connection.prepare(frequent)
        else:
            connection.flush()  # the settings must outlast an attempt that fails
            self._update(connection, survey.missing)
        stored, connection.installation = versions.read_with_installation(connection)
        if not stored.admits(SCHEMA_VERSION):
            self._update(connection, [])
        if not survey.is_current:
            connection.prepare(frequent)
        self.installation = connection.installation

    def _update(self, connection: PostgresConnection, missing: list[str]) -> None:
        """Create, complete or migrate the schema, or raise why this process cannot use it."""
        if "dibs_meta" in missing:
            if not self._may_create:
                raise StoreUnusable(
                    f"{self.location} has no queues of dibs in the schema {self.schema!r}. Check the URL. The first "
                    "worker or enqueue creates them."
                )
            self._install(connection, "dibs must create its tables in the schema")
            return
        version, oldest = versions.read(connection)
        if oldest > SCHEMA_VERSION:
            raise StoreUnusable(f"{self.location}: {SHUT_OUT.format(version)}")
        if installer.lacks_functions(missing):
            raise StoreGone(
                "dibs' schema is incomplete: it was copied without its functions, or has just been dropped. Nothing "
                f"was stored. For the fix, run: {command('doctor')}"
            )
        if version >= SCHEMA_VERSION:
            if missing:
                self._install(connection, "dibs must add missing objects to the schema")
        elif self._may_migrate:
            self._install(connection, f"dibs {VERSION} must migrate the schema")
        else:
            raise StoreUnusable(
                f"dibs {VERSION} must first migrate the schema {self.schema!r} in {self.location} from version "
                f"{version} to {SCHEMA_VERSION}. Nothing was stored. Stop all old workers, and then start a new one, "
                f"or run: {command('migrate')}"
            )

    def _install(self, connection: PostgresConnection, need: str) -> None:
        try:
            installer.install(connection, self.schema, self.location, timeout=self.timeout)
        except AccessRefused as error:
            raise AccessRefused(
                f"{need} {self.schema!r}. {str(error).partition(errors.ROW_SECURITY)[0]}An administrator, or a "
                f"role that owns the schema and its tables, must first run the SQL from: {command('schema')}"
            ) from error


def _complete(given: Mapping[str, str], timeout: float, silence: float) -> dict[str, str]:
    """Add dibs' defaults to the user's parameters for libpq."""
    idle = max(1, round(silence) - _PROBES)
    probing = {"keepalives_idle": str(idle), "keepalives_interval": "1", "keepalives_count": "60"}
    options = {**_DEFAULTS, **(probing if _watches_silence(given) else {}), **given, "client_encoding": "UTF8"}
    hosts = options.get("host", os.environ.get("PGHOST", "")).count(",") + 1
    if not _has_connect_timeout(given):
        options["connect_timeout"] = str(max(2, math.ceil(min(timeout / hosts, _CONNECT_TIMEOUT))))
    if hosts > 1 and "PGTARGETSESSIONATTRS" not in os.environ:
        options.setdefault("target_session_attrs", "read-write")
    return options


def _has_connect_timeout(given: Mapping[str, str]) -> bool:
    return "connect_timeout" in given or "PGCONNECT_TIMEOUT" in os.environ


def _may_skip_silent_host(given: Mapping[str, str]) -> bool:
    """A user who accepts a standby may still need the first host."""
    wanted = given.get("target_session_attrs", os.environ.get("PGTARGETSESSIONATTRS", "read-write"))
    return not _has_connect_timeout(given) and wanted in {"read-write", "primary"}


def _watches_silence(given: Mapping[str, str]) -> bool:
    return tcp.DETECTS_SILENCE and "tcp_user_timeout" not in given


def _is_pooler(connection: PostgresConnection, client: _Client) -> bool:
    """Tell a pooler from a proxy. If the server hides the answer, assume a pooler, which is safe everywhere."""
    age = time.monotonic() - client.began + _ARRIVAL
    try:
        return bool(connection.execute(_IS_POOLER, (client.name, age)).fetchone()[0])
    except AccessRefused:
        return True


def _application_name(options: Mapping[str, str]) -> str:
    """Return the name that libpq gives the server."""
    return options.get("application_name") or os.environ.get("PGAPPNAME") or options["fallback_application_name"]
