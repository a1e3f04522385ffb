"""Wakes idle workers and the callers that wait for results, through shared memory and one FIFO per process.

The idle-worker table is a file that all processes map. Each worker has two words in it: its id (0 while it is not
idle) and a mask of its queues. After a commit, a producer reads the table and writes a byte to the FIFOs of as many
workers as it has jobs for. All of this is a hint: an idle worker also polls once a second. `results.py` explains the
callers'
table.
"""

import mmap
import os
import zlib
from collections.abc import Iterable
from pathlib import Path

from dibs.brokers.sqlite.storage.permissions import open_file
from dibs.system.fifos import poke
from dibs.system.files import write_at

#: The processes that fit into a table. Further ones are not woken, and rely on polling.
SLOTS = 256
#: The size of the ids. The masks follow them.
_BYTES = SLOTS * 8
_EMPTY = bytes(_BYTES)
_MASK_BITS = 64

#: The bytes for a FIFO: there may be jobs; a worker has joined or left; running jobs must be cancelled.
JOBS, WORKERS, CANCELS = b"j", b"m", b"c"


def mask_of(names: Iterable[str]) -> int:
    """Return one bit per name, the same in every process. Names that share a bit cause needless wake-ups."""
    mask = 0
    for name in names:
        mask |= 1 << _number(name) % _MASK_BITS
    return mask


def queue_mask(names: Iterable[str]) -> int:
    """Return two bits per queue. One pair of queues in 2,000 shares both, which delays jobs by up to a second."""
    mask = 0
    for name in names:
        further, first = divmod(_number(name), _MASK_BITS)
        mask |= 1 << first | 1 << (first + 1 + further % (_MASK_BITS - 1)) % _MASK_BITS
    return mask


def _number(name: str) -> int:
    return zlib.crc32(name.encode("utf-8", "replace"))


def fifo_path(directory: Path, worker: int) -> Path:
    """Return the path of a worker's FIFO."""
    return Path(_fifo_name(directory, worker))


def waiter_fifo_path(directory: Path, slot: int) -> Path:
    """Return the path of a waiting process's FIFO. It is never removed, because two files would allow two holders."""
    return directory / f"waiting.{slot}"


def _fifo_name(directory: Path, worker: int) -> str:
    # This delays an idle worker's next job. With cold caches, pathlib would take half of the time of a poke.
    return f"{directory}/{worker}.wake"


def _map_file(path: Path, size: int) -> mmap.mmap:
    """Map `size` bytes of a file. A missing or shorter file is filled with zeros."""
    descriptor = open_file(path)
    try:
        if os.fstat(descriptor).st_size < size:
            # Extending the file is not enough: on a full disk, a write to a hole in the map kills the process.
            write_at(descriptor, bytes(size), 0)
        return mmap.mmap(descriptor, size)
    finally:
        os.close(descriptor)


class IdleWorkers:
    """The idle-worker table, mapped into this process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._map = _map_file(directory / "idle", 2 * _BYTES)
        self._words = memoryview(self._map).cast("Q")

    def wait(self, slot: int, worker: int, mask: int) -> None:
        """Mark a worker as idle. `mask` is the `queue_mask` of its queues."""
        if slot < SLOTS:
            self._words[SLOTS + slot] = mask
            self._words[slot] = worker

    def is_waiting(self, slot: int) -> bool:
        """Tell whether the worker in this slot is marked as idle and has not been woken since."""
        return slot < SLOTS and self._words[slot] != 0

    def has_idle_worker(self, queue: str) -> bool:
        """Tell whether any idle worker consumes this queue."""
        mask, workers = queue_mask([queue]), self._words[:SLOTS].tolist()
        return any(worker and self._words[SLOTS + slot] & mask == mask for slot, worker in enumerate(workers))

    def clear(self, slot: int) -> None:
        """Mark the worker in this slot as not idle."""
        if slot < SLOTS:
            self._words[slot] = 0

    def wake(self, queues: Iterable[str], count: int) -> None:
        """Wake at most `count` idle workers of one queue. For several queues, wake all their idle workers."""
        if self._map[:_BYTES] == _EMPTY:
            return
        masks = [queue_mask([queue]) for queue in set(queues)]
        if len(masks) > 1:  # the first workers may not consume the queues that have the jobs
            count = SLOTS
        for slot, worker in enumerate(self._words[:SLOTS].tolist()):
            if worker and any(self._words[SLOTS + slot] & mask == mask for mask in masks):
                self._words[slot] = 0
                poke(_fifo_name(self._directory, worker), JOBS)
                count -= 1
                if count <= 0:
                    return

    def close(self) -> None:
        """Unmap the table."""
        self._words.release()
        self._map.close()


class Waiters:
    """The table of all waiting processes, mapped into this one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._map = _map_file(directory / "waiting", _BYTES)
        self._words = memoryview(self._map).cast("Q")

    def write(self, slot: int, mask: int) -> None:
        """Record the mask of the jobs that this slot's process waits for. 0 means none."""
        self._words[slot] = mask

    def wake(self, ids: Iterable[str]) -> None:
        """Wake each process that may be waiting for one of these ended jobs."""
        if self._map[:] == _EMPTY:
            return
        mask = mask_of(ids)
        for slot, word in enumerate(self._words.tolist()):
            if word & mask:
                self._words[slot] = 0  # until it has checked, so that a thousand settles wake it once
                poke(waiter_fifo_path(self._directory, slot), b"e")

    def close(self) -> None:
        """Unmap the table."""
        self._words.release()
        self._map.close()
