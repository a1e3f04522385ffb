"""Logs in to a PostgreSQL server, and says why that failed.

The server's SQLSTATE decides the error, because its words may be translated. libpq and poolers have no useful code,
so their own words decide, without the names that the user has chosen.
"""

from __future__ import annotations

import ctypes
import functools
import re
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import psycopg
from psycopg import conninfo, pq
from psycopg.pq.abc import PGconn
from psycopg.pq.misc import find_libpq_full_path

from dibs.errors import AccessRefused, BadURL, BrokerError, BrokerUnavailable
from dibs.process.deadlines import limited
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


def log_in(options: Mapping[str, str], *, location: str, setting: str) -> PGconn:
    """Return a non-blocking connection to the first address that accepts it. Under gevent, other greenlets run.

    Args:
        options: libpq's parameters.
        location: names the database in errors.
        setting: where the user corrects the login.
    """
    failures: list[str] = []
    try:
        timeout = conninfo.timeout_from_conninfo(dict(options))
        for attempt in conninfo.conninfo_attempts(options):
            libpq = pq.PGconn.connect_start(conninfo.make_conninfo("", **attempt).encode())
            if (failure := _complete(libpq, timeout)) is None:
                return libpq
            failures.append(failure)
    except psycopg.Error as error:  # not chained, because it may have the options with the password
        failures.append(str(error))
    raise explain(failures, location=location, setting=setting)


def _complete(libpq: PGconn, timeout: float) -> str | None:
    """Finish a login. If it fails, close the connection and return the reason."""
    deadline, step = time.monotonic() + timeout, int(pq.PollingStatus.WRITING)
    try:
        if libpq.status == pq.ConnStatus.BAD:
            return f"connection is bad: {libpq.error_message.decode(errors='replace')}"
        _set_verbosity()(libpq.pgconn_ptr, _VERBOSE)
        while step != pq.PollingStatus.OK:
            if step == pq.PollingStatus.FAILED:
                return libpq.error_message.decode(errors="replace")
            left = limited(max(0.0, deadline - time.monotonic()))
            if not wait_for(libpq.socket, left, or_writable=step == pq.PollingStatus.WRITING):
                return "connection timeout expired"
            step = libpq.connect_poll()
    finally:
        if step != pq.PollingStatus.OK:
            libpq.finish()
    _set_verbosity()(libpq.pgconn_ptr, _DEFAULT)
    libpq.nonblocking = 1
    return None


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


def explain(failures: list[str], *, location: str, setting: str) -> BrokerError | BadURL:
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
        return AccessRefused(f"{location} refused the login ({cause}). Check the user and password in {setting}.")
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
