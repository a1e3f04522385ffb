"""Turns the hosts of a URL into the addresses to try, in their order. A name server that hangs gets a timeout."""

import functools
import ipaddress
import math
import os
import sys
import threading
import time
from collections.abc import Mapping
from concurrent.futures import Future

import psycopg
from psycopg import conninfo
from psycopg.abc import ConnDict

from dibs.process.threads import resolve
from dibs.system.forks import PerProcess

#: The options that name a server, and those that also decide the order of servers.
_SERVER = ("host", "hostaddr", "port", "target_session_attrs")
_PLACE = (*_SERVER, "load_balance_hosts")
#: Seconds for which the answer to a lookup that has timed out serves the next call.
_FRESH = 60.0

#: The values of `_SERVER`.
Server = tuple[str | int | None, ...]


class Hosts:
    """Thread-safe."""

    def __init__(self) -> None:
        #: The server that has taken the last login. It comes first.
        self.last: Server | None = None
        #: The lookups that no call has read. Without them, a slow name server would fail every short call.
        self._lookups = PerProcess[dict[object, _Lookup]](dict)

    def list_attempts(self, options: Mapping[str, str], timeout: float) -> dict[Server, ConnDict]:
        """Return libpq's parameters for each address.

        Raises:
            psycopg.Error: no name was resolved within `timeout` seconds, or the options contradict each other.
        """
        place = {name: options[name] for name in _PLACE if name in options}
        others = {name: value for name, value in options.items() if name not in place}
        attempts = {tuple(map(each.get, _SERVER)): {**others, **each} for each in self._look_up(place, timeout)}
        if (last := self.last) is not None and last in attempts and not _has_own_order(options):
            return {last: attempts[last]} | attempts
        return attempts

    def _look_up(self, place: dict[str, str], timeout: float) -> list[ConnDict]:
        if not any(map(_is_name, _option(place, "host", "PGHOST").split(","))) or sys.is_finalizing():
            return conninfo.conninfo_attempts(place)
        lookups, key = self._lookups.get(), tuple(place.items())
        lookup = lookups.get(key)
        if lookup is None or time.monotonic() > lookup.ended + _FRESH:
            try:
                lookup = lookups[key] = _Lookup(place)
            except RuntimeError:  # no thread can start
                return conninfo.conninfo_attempts(place)
        lookup.thread.join(timeout)
        if not lookup.answer.done():
            raise psycopg.OperationalError(f"the name server did not answer within {timeout:.2g} s")
        lookups.pop(key, None)
        return lookup.answer.result()


class _Lookup:
    """Resolves names on a thread, because the system's call has no timeout."""

    def __init__(self, place: dict[str, str]) -> None:
        self.answer: Future[list[ConnDict]] = Future()
        #: In monotonic time.
        self.ended = math.inf
        self.thread = threading.Thread(target=self._run, args=(place,), name="dibs-lookup", daemon=True)
        self.thread.start()

    def _run(self, place: dict[str, str]) -> None:
        resolve(self.answer, functools.partial(conninfo.conninfo_attempts, place))
        self.ended = time.monotonic()


def _has_own_order(options: Mapping[str, str]) -> bool:
    return (
        _option(options, "load_balance_hosts", "PGLOADBALANCEHOSTS") == "random"
        or _option(options, "target_session_attrs", "PGTARGETSESSIONATTRS") == "prefer-standby"
    )


def _option(options: Mapping[str, str], name: str, variable: str) -> str:
    return options.get(name, os.environ.get(variable, ""))


def _is_name(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return bool(host) and not host.startswith(("/", "@"))
    return False
