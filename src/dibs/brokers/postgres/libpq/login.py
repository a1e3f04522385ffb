"""Logs in to a PostgreSQL server, and says why that failed.

The server's SQLSTATE decides the error, because its words may be translated. libpq and poolers have no useful code,
so their own words decide, without the names that the user has chosen.
"""

import ctypes
import functools
import os
import re
import sys
import time
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import psycopg
from psycopg import conninfo, pq
from psycopg.abc import ConnDict
from psycopg.pq.abc import PGconn
from psycopg.pq.misc import find_libpq_full_path

from dibs.brokers.postgres.libpq.hosts import Hosts, Server
from dibs.errors import AccessRefused, BadURL, BrokerError, BrokerUnavailable
from dibs.model.passwords import sealed
from dibs.process.deadlines import limited
from dibs.system.forks import at_fork
from dibs.system.libraries import find_function
from dibs.system.polling import wait_for

#: Values of libpq's `PGVerbosity`. Only the second puts the SQLSTATE into the error of a login.
_DEFAULT, _VERBOSE = 1, 2
_SQLSTATE = re.compile(r":  ([0-9][0-9A-Z]{4}|XX000): ")
_SOURCE_LINE = re.compile(r"(?m)^LOCATION:  .*$")
#: The codes that poolers and proxies give to any error.
_VAGUE = ("08P01", "XX000")
#: libpq, psycopg and the server quote the names of hosts, files, users and databases.
_QUOTED = re.compile(r"\"[^\"\n]*\"|'[^'\n]*'")

#: Each kind of failure with its SQLSTATEs, or their classes, and its words. The first match wins.
_KINDS = {
    "full": (("53300",), ("too many", "connection slots", "no more connections")),
    "database": (("3D000",), ("no such database", "database does not exist")),
    "login": (("28", "42501"), ("authentication", "password", "pg_hba.conf", "no such user", "user not found")),
    "tls": ((), ("does not support SSL", "certificate", "SSL required")),
    "option": (
        ("22023", "42601", "42704", "55P02"),
        ("is bad: invalid", "connection option", "bad value", "invalid port", "definition of service", "service file",
         "unsupported startup parameter", "configuration parameter"),
    ),
}  # fmt: skip
_UNFINISHED = (
    "the login did not finish within the call's timeout. Give it a longer timeout, or repeat it in this process"
)
_MASKED = (
    " The password is literally ***, as in str(engine.url). Pass engine.url.render_as_string(hide_password=False)."
)
_REFUSED_CERTIFICATE = "certificate verify failed|does not match host name|root certificate file"
_UNTRUSTED = (
    "Use a host name that the certificate has, and name its authority with sslrootcert=FILE. For an unchecked "
    "connection, write sslmode=require"
)
_TIMED_OUT = "connection timeout expired"
#: Seconds that a name server gets: at least, and while a login is under way.
_SHORTEST_LOOKUP, _REPEATED_LOOKUP = 2.0, 0.1

#: For each server, the login that a call's own timeout has interrupted.
Begun = dict[Server, "Login"]


def log_in(
    options: Mapping[str, str],
    hosts: Hosts,
    *,
    timeout: float,
    turn: float,
    location: str,
    setting: str,
    begun: Begun | None = None,
) -> PGconn:
    """Return a non-blocking connection to the first address that accepts it. Under gevent, other greenlets run.

    Args:
        options: libpq's parameters.
        hosts: gives the addresses, and learns which one has accepted.
        timeout: the most seconds to wait for a name server.
        turn: seconds after which a silent host lets the others go first. It keeps its `connect_timeout`.
        location: names the database in errors.
        setting: where the user corrects the login.
        begun: keeps unfinished logins for the next call. Otherwise no poll with a short timeout would finish one.
    """
    search = _Search({} if begun is None else begun, turn)
    try:
        if (libpq := search.run(options, hosts, limited(max(timeout, _SHORTEST_LOOKUP)))) is not None:
            return libpq
    except psycopg.Error as error:  # not chained, because it may have the options with the password
        search.failures[()] = str(error)
    finally:
        abandon(search.unreached)
        if begun is None:
            abandon(search.kept)
    failures = list(search.failures.values())
    raise explain(failures, location=location, setting=setting, is_masked=options.get("password") == "***")


class _Search:
    """One call of `log_in`.

    While a host is silent, the names are resolved again and the other hosts are asked again. In a failover, a standby
    is promoted or a name moves meanwhile.
    """

    def __init__(self, kept: Begun, turn: float) -> None:
        self.kept = kept
        #: The logins whose hosts have not answered the first packet.
        self.unreached: Begun = {}
        self.failures: dict[Server, str] = {}
        self._turn = turn

    def run(self, options: Mapping[str, str], hosts: Hosts, lookup_timeout: float) -> PGconn | None:
        timeout: float = conninfo.timeout_from_conninfo(dict(options))
        if limited(timeout) == timeout:  # there is time for a new login, and an older one may be dead
            abandon(self.kept)
        attempts = hosts.list_attempts(options, lookup_timeout)
        deadline = time.monotonic() + limited(timeout)
        while True:
            for server, attempt in attempts.items():
                if (libpq := self._try(server, attempt, timeout)) is not None:
                    abandon(self.kept)
                    hosts.last = server
                    return libpq
            if not self.unreached:
                return None
            silent = {server: attempts[server] for server in self.unreached}
            with suppress(psycopg.Error):
                attempts = hosts.list_attempts(options, _REPEATED_LOOKUP)
            timeout = deadline - time.monotonic()
            attempts = attempts | silent if timeout > 0 else silent

    def _try(self, server: Server, attempt: ConnDict, timeout: float) -> PGconn | None:
        if _kind_of(self.failures.get(server, "")) is not None:  # a wrong password is sent only once
            return None
        login = self.unreached.pop(server, None) or self.kept.pop(server, None)
        login = login or Login(attempt, timeout)
        if (failure := login.complete(self._turn)) is None:
            return login.libpq
        if not login.is_closed:
            (self.kept if failure == _UNFINISHED else self.unreached)[server] = login
        self.failures[server] = failure
        return None


def abandon(begun: Begun) -> None:
    """Close and forget these logins."""
    while begun:
        begun.popitem()[1].close()


class Login:
    """One attempt at one server, which has `timeout` seconds for it."""

    @sealed
    def __init__(self, parameters: ConnDict, timeout: float) -> None:
        self.libpq = pq.PGconn.connect_start(conninfo.make_conninfo("", **parameters).encode())
        self.is_closed = False
        self._timeout = timeout
        self._deadline = time.monotonic() + timeout
        #: When its host must have answered the first packet. None once it has.
        self._reach_deadline: float | None = time.monotonic() + limited(timeout)
        self._step = int(pq.PollingStatus.WRITING)

    def complete(self, turn: float) -> str | None:
        """Finish the login, or return the reason. Unless it is then closed, it can continue.

        Args:
            turn: the most seconds that this call waits for the host's first packet.
        """
        OPEN.discard(self)  # its socket may change
        failure: str | None = "interrupted"
        may_continue = False
        try:
            if self._reach_deadline is not None and not self._reach(self._reach_deadline, turn):
                failure, may_continue = _TIMED_OUT, time.monotonic() < self._reach_deadline
            else:
                failure = self._advance()
                may_continue = failure == _UNFINISHED
        finally:
            if may_continue:
                OPEN.add(self)
            elif failure is not None:
                self.close()
        return failure

    def fileno(self) -> int:
        """Return the socket."""
        return self.libpq.socket

    def close(self) -> None:
        """Disconnect."""
        self.is_closed = True
        self.libpq.finish()

    def _reach(self, deadline: float, turn: float) -> bool:
        is_connecting = self.libpq.status == pq.ConnStatus.STARTED
        if is_connecting and not self._wait(max(0.0, min(turn, deadline - time.monotonic()))):
            return False
        self._reach_deadline = None
        return True

    def _advance(self) -> str | None:
        libpq = self.libpq
        if libpq.status == pq.ConnStatus.BAD:
            return f"connection is bad: {libpq.error_message.decode(errors='replace')}"
        _set_verbosity()(libpq.pgconn_ptr, _VERBOSE)
        if self._wait(0):  # the server has been waiting for this call
            self._deadline = time.monotonic() + self._timeout
        while self._step != pq.PollingStatus.OK:
            if self._step == pq.PollingStatus.FAILED:
                return libpq.error_message.decode(errors="replace")
            left = max(0.0, self._deadline - time.monotonic())
            patience = limited(left)
            if not self._wait(patience):
                is_reached = libpq.status != pq.ConnStatus.STARTED
                return _UNFINISHED if is_reached and patience < left else _TIMED_OUT
            self._step = libpq.connect_poll()
        _set_verbosity()(libpq.pgconn_ptr, _DEFAULT)
        libpq.nonblocking = 1
        return None

    def _wait(self, seconds: float) -> bool:
        return wait_for(self.fileno(), seconds, or_writable=self._step == pq.PollingStatus.WRITING)


@functools.cache
def _set_verbosity() -> Callable[[int | None, int], object]:
    """Return `PQsetErrorVerbosity` of the libpq that psycopg has loaded. psycopg does not wrap it."""
    module = Path(sys.modules[pq.PGconn.__module__].__file__ or "")
    bundled = module.parent.with_name("psycopg_binary.libs").glob("libpq*.dll")
    files = [find_libpq_full_path()] if pq.__impl__ == "python" else [module, *bundled]
    function = find_function("PQsetErrorVerbosity", files)
    if function is None:
        return lambda _connection, _verbosity: None  # the server's words then decide too
    return lambda connection, verbosity: function(ctypes.c_void_p(connection), verbosity)


def explain(failures: list[str], *, location: str, setting: str, is_masked: bool) -> BrokerError | BadURL:
    """Return the error for the failed attempts of one login."""
    failures = [_SOURCE_LINE.sub("", failure) for failure in dict.fromkeys(failures)]
    cause = "; ".join(" ".join(failure.split()).rstrip(".") for failure in failures)
    kinds = {_kind_of(failure) for failure in failures}
    if "full" in kinds:
        return BrokerUnavailable(
            f"{location} has reached its limit of connections ({cause}). Close some, raise the limit, or connect "
            "producers through a pooler."
        )
    if "database" in kinds:
        return AccessRefused(
            f"The database of {location} does not exist ({cause}). Create it with createdb, or correct its name in "
            f"{setting}."
        )
    if "login" in kinds:
        advice = f"Check the user and password in {setting}.{_MASKED if is_masked else ''}"
        return AccessRefused(f"{location} refused the login ({cause}). {advice}")
    if "tls" in kinds:
        advice = _UNTRUSTED if re.search(_REFUSED_CERTIFICATE, cause) else "Check sslmode and the certificates"
        return AccessRefused(f"No secure connection to {location} is possible ({cause}). {advice} in {setting}.")
    if "option" in kinds:
        return BadURL(f"{location} has an invalid option: {cause}. Correct it in {setting}.")
    return BrokerUnavailable(f"Cannot connect to {location}: {cause}.")


def _kind_of(failure: str) -> str | None:
    """Return a key of `_KINDS`, or None if the server is down, unreachable or starting."""
    if codes := [code for code in _SQLSTATE.findall(failure) if code not in _VAGUE]:
        return next((kind for kind, (known, _) in _KINDS.items() if codes[0].startswith(known)), None)
    words = " ".join(_QUOTED.sub("", failure).split())
    return next((kind for kind, (_, known) in _KINDS.items() if any(part in words for part in known)), None)


class OpenSocket(Protocol):
    """A connection, or an unfinished login."""

    is_closed: bool

    def fileno(self) -> int:
        """Return the socket."""
        ...


#: The sockets that a forked child must drop. Its copies would keep the locks of a dead parent.
OPEN: weakref.WeakSet[OpenSocket] = weakref.WeakSet()


def _drop_inherited() -> None:
    """Close the copies without libpq, which would say goodbye to the server and may be in use by another thread."""
    for connection in list(OPEN):
        if not connection.is_closed:
            nowhere = os.open(os.devnull, os.O_RDWR)
            os.dup2(nowhere, connection.fileno(), inheritable=False)
            os.close(nowhere)
            connection.is_closed = True


at_fork(after_in_child=_drop_inherited)
