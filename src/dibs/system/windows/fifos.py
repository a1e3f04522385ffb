"""Stands in for FIFOs on Windows: the owner has a datagram socket on the loopback, and the file holds its port.

Any local program can send to that port, which causes only a needless wake-up. See `dibs.system.fifos`.
"""

import os
import socket
import sys
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

assert sys.platform == "win32"

from dibs.system.windows.locks import try_lock  # noqa: E402

REPORTS_DEATHS = False

_LOOPBACK = "127.0.0.1"
#: The most datagrams that one read takes, so that a flood cannot keep the reader busy.
_MOST_POKES = 1024


def poke(fifo: Path | str, data: bytes) -> None:
    """Send to the owner of a FIFO. Never blocks or raises."""
    with suppress(OSError, ValueError, OverflowError):  # its owner is gone, or has not written the port yet
        _send(int(Path(fifo).read_bytes()), data)


def _send(port: int, data: bytes) -> None:
    # A new socket each time: one that has sent to a closed port fails in a later call.
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(data, (_LOOPBACK, port))


class Fifo:
    """The owner's end of a FIFO. It takes over the open file."""

    def __init__(self, file: int) -> None:
        with ExitStack() as stack:
            stack.callback(os.close, file)
            self._socket = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            self._socket.setblocking(False)
            self._socket.bind((_LOOPBACK, 0))
            self._port: int = self._socket.getsockname()[1]
            os.write(file, b"%05d" % self._port)  # of one length, so that it covers the last owner's
            self._resources = stack.pop_all()

    def fileno(self) -> int:
        """Return a socket that is readable after a poke."""
        return self._socket.fileno()

    def wake(self) -> None:
        """Poke this FIFO."""
        with suppress(BlockingIOError):
            _send(self._port, b"s")

    def clear(self) -> bytes:
        """Consume and return the bytes of the pokes."""
        data = b""
        with suppress(BlockingIOError):
            for _ in range(_MOST_POKES):
                data += self._socket.recv(65536)
        return data

    def close(self) -> None:
        """Give up the FIFO. It stays on the disk."""
        self._resources.close()


def claim_fifo(path: Path) -> Fifo | None:
    """Become the only owner of a FIFO. Return None if it has one."""
    file = _open(path)
    if try_lock(file):
        return Fifo(file)
    os.close(file)
    return None


class FifoWatch:
    """Owns one FIFO. It reports no deaths."""

    def __init__(self, path: Path) -> None:
        self._fifo = Fifo(_open(path))

    def fileno(self) -> int:
        """Return a socket that is readable after a poke."""
        return self._fifo.fileno()

    def keep_open(self) -> Sequence[int]:
        """Return no descriptors, because no process watches this FIFO."""
        return ()

    def drain(self) -> tuple[bytes, bool]:
        """Return the bytes of the pokes, and False."""
        return self._fifo.clear(), False

    def watch(self, paths: Iterable[Path]) -> None:
        """Do nothing."""

    def close(self) -> None:
        """Give up the FIFO. It stays on the disk."""
        self._fifo.close()


def _open(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_BINARY)
