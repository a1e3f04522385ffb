"""Logs in to a PostgreSQL server, and says why that failed.

The server's SQLSTATE decides the error, because its words may be translated. libpq and poolers have no useful code,
so their own words decide, without the names that the user has chosen.
"""

from __future__ import annotations

import ctypes
import functools
import os
import re
import sys
import time
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

import psycopg
from psycopg import conninfo, pq
from psycopg.pq.abc import PGconn
from psycopg.pq.misc import find_libpq_full_path

from dibs.errors import AccessRefused, BadURL, BrokerError, BrokerUnavailable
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
_SERVER = ("host", "hostaddr", "port", "target_session_attrs")

#: For each server, the login that a call's own timeout has interrupted.
Begun = dict[tuple[object, ...], "Login"]


def log_in(options: Mapping[str, str], *, location: str, setting: str, begun: Begun | None = None) -> PGconn:
    """Return a non-blocking connection to the first address that accepts it. Under gevent, other greenlets run.

    Args:
        options: libpq's parameters.
        location: names the database in errors.
        setting: where the user corrects the login.
        begun: keeps unfinished logins for the next call. Otherwise no poll with a short timeout would finish one.
    """
    failures: list[str] = []
    kept = {} if begun is None else begun
    try:
        timeout = conninfo.timeout_from_conninfo(dict(options))
        if limited(timeout) == timeout:  # there is time for a new login, and an older one may be dead
            abandon(kept)
        for attempt in conninfo.conninfo_attempts(options):
            server = tuple(map(attempt.get, _SERVER))
            login = kept.pop(server, None) or Login(conninfo.make_conninfo("", **attempt), timeout)
            if (failure := login.complete()) is None:
                abandon(kept)
                return login.libpq
            if failure == _UNFINISHED:
                kept[server] = login
            failures.append(failure)
    except psycopg.Error as error:  # not chained, because it may have the options with the password
        failures.append(str(error))
    finally:
        if begun is None:
            abandon(kept)
    raise explain(failures, location=location, setting=setting, is_masked=options.get("password") == "***")


def abandon(begun: Begun) -> None:
    """Close and forget these logins."""
    while begun:
        begun.popitem()[1].close()


class Login:
    """One attempt at one server, which has `timeout` seconds for it."""

    def __init__(self, parameters: str, timeout: float) -> None:
        self.libpq = pq.PGconn.connect_start(parameters.encode())
        self.is_closed = False
        self._timeout = timeout
        self._deadline = time.monotonic() + timeout
        self._step = int(pq.PollingStatus.WRITING)

    def complete(self) -> str | None:
        """Finish the login, or return the reason. After `_UNFINISHED` it can continue; after others it is closed."""
        OPEN.discard(self)  # its socket may change
        failure: str | None = "interrupted"
        try:
            failure = self._advance()
        finally:
            if failure == _UNFINISHED:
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
                return _UNFINISHED if is_reached and patience < left else "connection timeout expired"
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
        return AccessRefused(
            f"No secure connection to {location} is possible ({cause}). Check sslmode and the certificates in "
            f"{setting}."
        )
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
