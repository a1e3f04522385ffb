"""Notices a worker's death at once, without a thread, polling or a signal.

Each worker watches the FIFOs of the next two workers, because one of a worker's watchers may be stopped. A worker's
executors also hold its FIFO open, so its death is reported when the last of these processes has ended.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from dibs.brokers.sqlite.notifier import CANCELS, MEMBERS, fifo_path
from dibs.system.fifos import FifoWatch


class News(msgspec.Struct, frozen=True):
    """The notifications that a worker has received."""

    #: A worker has joined or left.
    has_changed: bool
    #: A watched worker is gone.
    has_gone: bool
    #: Some of this worker's jobs must be cancelled.
    has_cancels: bool


_NONE = News(has_changed=False, has_gone=False, has_cancels=False)


class PeerMonitor:
    """One worker's FIFO, and its watch on the FIFOs of other workers."""

    def __init__(self, directory: Path, worker: int) -> None:
        self._directory = directory
        self._path = fifo_path(directory, worker)
        self._watch = FifoWatch(self._path)

    def keep_open(self) -> Sequence[int]:
        """Return the descriptors that must be open while the worker or one of its executors lives."""
        return self._watch.keep_open()

    def fileno(self) -> int:
        """Return a descriptor that is readable when this worker is poked or a watched worker is gone."""
        return self._watch.fileno()

    def drain(self) -> News:
        """Consume and return the notifications."""
        data, has_gone = self._watch.drain()
        return News(MEMBERS in data, has_gone, CANCELS in data) if data or has_gone else _NONE

    def watch(self, workers: Iterable[int]) -> None:
        """Watch these workers and no others. An earlier death is not reported, so check for it afterwards."""
        self._watch.watch(fifo_path(self._directory, worker) for worker in workers)

    def close(self) -> None:
        """Stop watching, and remove the FIFO."""
        self._watch.close()
        with suppress(OSError):
            self._path.unlink()
