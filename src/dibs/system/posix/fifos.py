"""Named pipes on Linux and macOS. See `dibs.system.fifos`.

The owner of a FIFO holds it open for reading and writing, and may share it with its children. A watcher opens it for
reading only. The kernel tells the watcher when the last writer has ended, however it ended.
"""

import os
import select
import stat
import sys
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

assert sys.platform != "win32"

from posix import read, write  # noqa: E402 -- eventlet makes those of `os` wait

from dibs.system.files import give_away  # noqa: E402
from dibs.system.posix.locks import try_lock  # noqa: E402

#: The kqueue of macOS misses the end of a FIFO (https://github.com/golang/go/issues/24164).
#: gevent and eventlet remove `epoll`.
_epoll: Any = getattr(select, "epoll", None)
REPORTS_DEATHS = sys.platform == "linux" and _epoll is not None

_OWNING = os.O_RDWR | os.O_NONBLOCK


def poke(fifo: Path | str, data: bytes) -> None:
    """Write to a FIFO if it has a reader. Never blocks or raises."""
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    except OSError:  # ENXIO, ENOENT: its owner is gone
        return
    try:
        write(descriptor, data)
    except OSError:  # EAGAIN: it is full, so its owner will wake up anyway
        return
    finally:
        os.close(descriptor)


class Fifo:
    """The owner's end of a FIFO."""

    def __init__(self, descriptor: int, resources: ExitStack) -> None:
        self._descriptor = descriptor
        self._resources = resources

    def fileno(self) -> int:
        """Return a descriptor that is readable after a poke."""
        return self._descriptor

    def wake(self) -> None:
        """Poke this FIFO."""
        with suppress(BlockingIOError):  # it is full, so its owner will wake up anyway
            write(self._descriptor, b"s")

    def clear(self) -> bytes:
        """Consume and return the bytes of the pokes."""
        return _read(self._descriptor)

    def close(self) -> None:
        """Give up the FIFO. It stays on the disk."""
        self._resources.close()


def claim_fifo(path: Path) -> Fifo | None:
    """Become the only owner of a FIFO. Return None if it has one."""
    with ExitStack() as stack:
        locked = descriptor = _open_fifo(path)
        stack.callback(os.close, descriptor)
        if sys.platform != "linux":  # macOS cannot lock a FIFO
            locked = os.open(f"{path}.owner", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            stack.callback(os.close, locked)
            if os.fstat(locked).st_nlink == 1:  # else it may be a link to any file
                give_away(locked, path.parent)
        return Fifo(descriptor, stack.pop_all()) if try_lock(locked) else None


class _PlainWatch:
    """Owns one FIFO. It reports no deaths."""

    def __init__(self, path: Path) -> None:
        self._fifo = _open_fifo(path)

    def fileno(self) -> int:
        """Return a descriptor that is readable after a poke or the death of a watched owner."""
        return self._fifo

    def keep_open(self) -> Sequence[int]:
        """Return the descriptors that show the owner as alive while any process has them open."""
        return (self._fifo,)

    def drain(self) -> tuple[bytes, bool]:
        """Return the bytes of the pokes, and whether a watched owner has died. Each death is reported once."""
        return _read(self._fifo), False

    def watch(self, paths: Iterable[Path]) -> None:
        """Watch these FIFOs and no others. An earlier death is not reported, so check for it afterwards."""

    def close(self) -> None:
        """Close the descriptors. The FIFO stays on the disk."""
        os.close(self._fifo)


class _DeathWatch(_PlainWatch):
    """Owns one FIFO, and watches other FIFOs for the death of their owners."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._watched: set[int] = set()
        self._epoll = _epoll()
        self._epoll.register(self._fifo, select.POLLIN)

    def fileno(self) -> int:
        return int(self._epoll.fileno())

    def drain(self) -> tuple[bytes, bool]:
        data, has_died = b"", False
        for descriptor, _ in self._epoll.poll(0):
            if descriptor == self._fifo:
                data = _read(descriptor)
            else:
                has_died = True
                self._unwatch(descriptor)
        return data, has_died

    def watch(self, paths: Iterable[Path]) -> None:
        for descriptor in list(self._watched):
            self._unwatch(descriptor)
        for path in paths:
            with suppress(OSError):  # it is gone, or belongs to another user
                self._watch(path)

    def close(self) -> None:
        self.watch(())
        self._epoll.close()
        super().close()

    def _watch(self, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            self._epoll.register(descriptor, 0)
        except OSError:  # it is not a FIFO
            os.close(descriptor)
            raise
        self._watched.add(descriptor)

    def _unwatch(self, descriptor: int) -> None:
        self._epoll.unregister(descriptor)  # closing is not enough: a forked child may have a copy
        self._watched.remove(descriptor)
        os.close(descriptor)


FifoWatch = _DeathWatch if REPORTS_DEATHS else _PlainWatch


def _open_fifo(path: Path) -> int:
    """Open a FIFO as its owner. Reads and writes never block.

    A missing FIFO is created as a private one. Root gives it to the owner of its directory.
    """
    try:
        os.mkfifo(path, 0o600)
    except FileExistsError:
        return os.open(path, _OWNING)
    descriptor = os.open(path, _OWNING | os.O_NOFOLLOW)
    if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        give_away(descriptor, path.parent)
    return descriptor


def _read(descriptor: int) -> bytes:
    try:
        return read(descriptor, 65536)
    except BlockingIOError:
        return b""
