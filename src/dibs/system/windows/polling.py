"""Waits on Windows, where `select` takes only sockets, but of any number. See `dibs.system.polling`."""

from __future__ import annotations

import select
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

from dibs.system.pollable import HasDescriptor

assert sys.platform == "win32"

#: The most seconds that `Waker.clear` waits for a byte that is on its way.
_ARRIVAL_TIMEOUT = 1.0


class _Select:
    def __init__(self, sockets: list[int]) -> None:
        self._sockets = sockets

    def poll(self, milliseconds: float | None, /) -> Sequence[tuple[int, int]]:
        timeout = None if milliseconds is None else milliseconds / 1000
        return [(each, 1) for each in select.select(self._sockets, (), (), timeout)[0]]


def poll_for(*sources: HasDescriptor | int) -> _Select:
    """Prepare to wait for these sockets. The result needs no closing."""
    return _Select([source if isinstance(source, int) else source.fileno() for source in sources])


def wait_for(descriptor: int, timeout: float, *, or_writable: bool = False) -> bool:
    """Tell whether a socket became readable within `timeout` seconds."""
    writing = [descriptor] if or_writable else []
    return any(select.select([descriptor], writing, writing, timeout))  # a failed connect is in the third list


class Waker:
    """A socket that is readable from `wake` until `clear`. Threads and signal handlers may call `wake`."""

    def __init__(self) -> None:
        self._reading, self._writing = socket.socketpair()
        self._reading.setblocking(False)
        self._writing.setblocking(False)
        self._writing.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The pair is a TCP connection, so a sent byte may not be readable yet.
        self._sent = self._received = 0

    def fileno(self) -> int:
        """Return the socket to wait for."""
        return self._reading.fileno()

    def wake(self) -> None:
        """Make the socket readable. Never blocks."""
        if self._sent <= self._received:
            self._writing.send(b"\0")
            self._sent += 1

    def clear(self) -> None:
        """Consume the wake-ups, including one that is still on its way."""
        if self._received < self._sent:
            wait_for(self.fileno(), _ARRIVAL_TIMEOUT)
        with suppress(BlockingIOError):
            self._received += len(self._reading.recv(4096))

    def close(self) -> None:
        """Close the sockets. No other method may be called afterwards."""
        self._reading.close()
        self._writing.close()
