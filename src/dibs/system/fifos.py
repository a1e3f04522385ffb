"""Wake-ups between processes, and notice of a process's death, through named pipes. Both are hints and may be lost.

The owner of a FIFO holds it open for reading and writing, and may share it with its children. A watcher opens it for
reading only. The kernel tells the watcher when the last writer has ended, however it ended.
"""

from __future__ import annotations

import os
import select
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from dibs.system.files import give_away

#: Without epoll, `FifoWatch` reports no deaths, and its user must poll for them.
REPORTS_DEATHS = hasattr(select, "epoll")

_OWNING = os.O_RDWR | os.O_NONBLOCK


def open_fifo(path: Path) -> int:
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


def poke(fifo: Path | str, data: bytes) -> None:
    """Write to a FIFO if it has a reader. Never blocks or raises."""
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    except OSError:  # ENXIO, ENOENT: its owner is gone
        return
    try:
        os.write(descriptor, data)
    except OSError:  # EAGAIN: it is full, so its owner will wake up anyway
        return
    finally:
        os.close(descriptor)


class FifoWatch:
    """Owns one FIFO, and watches other FIFOs for the death of their owners."""

    def __init__(self, path: Path) -> None:
        self._watched: set[int] = set()
        #: The owner counts as alive while any process has this descriptor open.
        self.fifo = open_fifo(path)
        self._epoll = select.epoll() if REPORTS_DEATHS else None
        if self._epoll is not None:
            self._epoll.register(self.fifo, select.EPOLLIN)

    def fileno(self) -> int:
        """Return a descriptor that is readable after a poke or the death of a watched owner."""
        return self.fifo if self._epoll is None else self._epoll.fileno()

    def drain(self) -> tuple[bytes, bool]:
        """Return the bytes of the pokes, and whether a watched owner has died. Each death is reported once."""
        data, has_died = b"", False
        for descriptor, _ in [(self.fifo, 0)] if self._epoll is None else self._epoll.poll(0):
            if descriptor == self.fifo:
                with suppress(BlockingIOError):
                    data = os.read(self.fifo, 65536)
            else:
                has_died = True
                self._unwatch(descriptor)
        return data, has_died

    def watch(self, paths: Iterable[Path]) -> None:
        """Watch these FIFOs and no others. An earlier death is not reported, so check for it afterwards."""
        for descriptor in list(self._watched):
            self._unwatch(descriptor)
        if self._epoll is not None:
            for path in paths:
                with suppress(OSError):  # it is gone, or belongs to another user
                    self._watch(self._epoll, path)

    def close(self) -> None:
        """Close the descriptors. The FIFO stays on the disk."""
        self.watch(())
        if self._epoll is not None:
            self._epoll.close()
        os.close(self.fifo)

    def _watch(self, epoll: select.epoll, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            epoll.register(descriptor, 0)
        except OSError:  # it is not a FIFO
            os.close(descriptor)
            raise
        self._watched.add(descriptor)

    def _unwatch(self, descriptor: int) -> None:
        if self._epoll is not None:
            self._epoll.unregister(descriptor)  # closing is not enough: a forked child may have a copy
        self._watched.remove(descriptor)
        os.close(descriptor)
