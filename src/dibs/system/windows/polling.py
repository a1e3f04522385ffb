"""Wakes a wait on Windows, where `select` takes only sockets. See `dibs.system.polling`."""

import socket
import sys
from contextlib import suppress

from dibs.system.selecting import wait_for

assert sys.platform == "win32"

#: The most seconds that `Waker.clear` waits for a byte that is on its way.
_ARRIVAL_TIMEOUT = 1.0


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
