"""Waking who waits for jobs: a board that the waiting write on, and a FIFO each.

Each worker has two words on the board, a file that all map: its id, or 0 while it does not wait, and a mask of its
queues. A producer looks at the board after its commit and writes a byte into the FIFOs of as many as it has jobs
for. All of it is a hint: whoever waits also looks by itself, once a second.
"""

from __future__ import annotations

import mmap
import os
import zlib
from collections.abc import Iterable
from pathlib import Path

from dibs.brokers.sqlite.permissions import open_file

#: Workers on the board. One beyond them is not woken but looks once a second.
SLOTS = 256
#: Of the ids; the masks come behind them.
_BYTES = SLOTS * 8
_NOBODY = bytes(_BYTES)
_MASK_BITS = 64

#: What is written into a FIFO: there may be jobs; the ring of workers has changed; jobs are to be cancelled.
JOBS, MEMBERS, CANCELS = b"j", b"m", b"c"


def mask_of(names: Iterable[str]) -> int:
    """Return a bit per name, the same in every process. Two names may share one: a needless wake-up."""
    mask = 0
    for name in names:
        mask |= 1 << _number(name) % _MASK_BITS
    return mask


def queue_mask(names: Iterable[str]) -> int:
    """Return two bits per queue: of 2,000 pairs of queues one shares both, and gets jobs up to a second late."""
    mask = 0
    for name in names:
        further, first = divmod(_number(name), _MASK_BITS)
        mask |= 1 << first | 1 << (first + 1 + further % (_MASK_BITS - 1)) % _MASK_BITS
    return mask


def _number(name: str) -> int:
    return zlib.crc32(name.encode("utf-8", "replace"))


def fifo_path(directory: Path, worker: int) -> Path:
    """Return where that worker's FIFO is."""
    return Path(_fifo_name(directory, worker))


def _fifo_name(directory: Path, worker: int) -> str:
    # An idle worker's job waits for this with cold caches: pathlib alone takes half of the time of a poke then.
    return f"{directory}/{worker}.wake"


def poke(fifo: Path | str, what: bytes) -> None:
    """Write into a FIFO, if somebody is there to read it."""
    try:
        descriptor = os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:  # ENXIO, ENOENT: it is gone
        return
    try:
        os.write(descriptor, what)
    except OSError:  # EAGAIN: full, so it will wake up anyway
        return
    finally:
        os.close(descriptor)


def map_file(path: Path, size: int) -> mmap.mmap:
    """Map a file of so many bytes, made with zeros where it is not there yet."""
    descriptor = open_file(path)
    try:
        if os.fstat(descriptor).st_size < size:
            # Written, not only lengthened: storing into a hole of the map is fatal when the disk is full.
            os.pwrite(descriptor, bytes(size), 0)
        return mmap.mmap(descriptor, size)
    finally:
        os.close(descriptor)


class IdleWorkers:
    """The words of all workers, mapped into this process."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._map = map_file(directory / "idle", 2 * _BYTES)
        self._words = memoryview(self._map).cast("Q")

    def wait(self, slot: int, worker: int, mask: int) -> None:
        """Write that this worker waits for jobs of these queues."""
        if slot < SLOTS:
            self._words[SLOTS + slot] = mask
            self._words[slot] = worker

    def is_waiting(self, slot: int) -> bool:
        """Tell whether the worker of this slot waits, and nobody has woken it since it wrote so."""
        return slot < SLOTS and self._words[slot] != 0

    def has_idle_worker(self, queue: str) -> bool:
        """Tell whether any worker waits for jobs of this queue."""
        mask, workers = queue_mask([queue]), self._words[:SLOTS].tolist()
        return any(worker and self._words[SLOTS + slot] & mask == mask for slot, worker in enumerate(workers))

    def is_woken(self, slot: int) -> bool:
        """Tell whether the worker of this slot, which wrote that it waits, was woken since."""
        return slot < SLOTS and self._words[slot] == 0

    def clear(self, slot: int) -> None:
        """Write that the worker of this slot does not wait."""
        if slot < SLOTS:
            self._words[slot] = 0

    def wake(self, queues: Iterable[str], count: int) -> None:
        """Wake at most `count` workers that wait for this queue; of several queues, all that wait for any."""
        if self._map[:_BYTES] == _NOBODY:
            return
        masks = [queue_mask([queue]) for queue in set(queues)]
        if len(masks) > 1:  # nobody knows whose jobs those are that the first ones would find
            count = SLOTS
        for slot, worker in enumerate(self._words[:SLOTS].tolist()):
            if worker and any(self._words[SLOTS + slot] & mask == mask for mask in masks):
                self._words[slot] = 0
                poke(_fifo_name(self._directory, worker), JOBS)
                count -= 1
                if count <= 0:
                    return

    def close(self) -> None:
        """Let go of the map."""
        self._words.release()
        self._map.close()
