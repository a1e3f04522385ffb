"""Keeps lines whole when a worker's processes write to one pipe or socket. Linux only.

The kernel interleaves writes of over 4 KiB when the reader lags. So writers take turns, with a record lock on the
pipe itself, which the kernel releases when its holder dies. Programs that tasks start do not take part.
"""

import io
import logging
import os
import stat
import sys
from _thread import RLock  # bound, like `sleep`, before gevent can patch it
from contextlib import suppress
from time import monotonic, sleep
from typing import Any

from dibs.system import pipes
from dibs.system.forks import at_fork
from dibs.worker.jsonlog import JsonFormatter

#: Seconds after which a writer ignores the lock of a process that does not write although the pipe has room.
_STUCK = 5.0
#: Seconds that a pipe may stay full. After that, output is dropped until the pipe has room again.
_STALLED = 30.0
#: Seconds between two attempts to take a lock.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.00005, 0.005
#: The locked bytes. The next writer holds the first while it waits for the second, so a busy one cannot starve it.
_NEXT, _WRITING = 0, 1
#: The marks while a line is partly written. If its writer is killed, the next one ends the line. They alternate, so
#: that waiting writers see progress.
_IN_LINE = pipes.MARKS[:2]
#: The mark after output without a final line break, such as a progress bar. A JSON line then starts a new line.
_OPEN_LINE = pipes.MARKS[2]
#: The bytes of an unfinished line that a stream holds back. `print` writes the text and its line break separately.
_HELD_BYTES = 16 * 2**20
_DROPPED = "output was dropped because its reader stalled lines=%d"


def keep_lines_whole() -> None:
    """Replace `sys.stdout` and `sys.stderr` if they are pipes or sockets."""
    if pipes.CAN_TAKE_TURNS:
        by_inode: dict[int, _Pipe] = {}
        for name in ("stdout", "stderr"):
            stream = getattr(sys, name)
            if stream is None or stream is not getattr(sys, f"__{name}__"):
                continue
            status = os.fstat(stream.fileno())
            if stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode):
                stream.flush()
                file = _File(stream.fileno(), by_inode.setdefault(status.st_ino, _Pipe()))
                file.name = stream.name
                # Also under `python -u`, which would write a printed text and its line break separately.
                whole = io.TextIOWrapper(io.BufferedWriter(file), stream.encoding, stream.errors, line_buffering=True)
                vars(whole)["mode"] = "w"
                setattr(whole, "_CHUNK_SIZE", _HELD_BYTES)  # noqa: B010 -- type checkers do not know it
                setattr(sys, name, whole)
                setattr(sys, f"__{name}__", whole)


class _File(io.FileIO):
    def __init__(self, descriptor: int, pipe: _Pipe) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self._pipe = pipe

    def write(self, data: Any, /) -> int:
        whole = bytes(data)
        self._pipe.write(self.fileno(), whole)
        return len(whole)


class _Pipe:
    """This process's side of one pipe, which both standard streams may share."""

    def __init__(self) -> None:
        self._reset()
        at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        #: A record lock excludes only other processes.
        self._threads = RLock()
        self._is_holder_stuck = False
        self._is_stalled = False
        self._dropped_lines = 0

    def write(self, descriptor: int, data: bytes) -> None:
        """Write all of `data` in one turn, or drop it if the reader has stalled."""
        with self._threads:
            if self._is_stalled and not pipes.has_room(descriptor, 0):
                self._dropped_lines += data.count(b"\n")
                return
            try:
                self._is_holder_stuck = not (self._lock(descriptor, _NEXT) and self._lock(descriptor, _WRITING))
                pipes.unlock_bytes(descriptor, _NEXT)
                self._is_stalled = not self._send(descriptor, self._notice() + data)
            finally:  # a time limit may interrupt any of this
                pipes.unlock_bytes(descriptor, _NEXT, 2)
            self._dropped_lines = self._dropped_lines + data.count(b"\n") if self._is_stalled else 0

    def _lock(self, descriptor: int, byte: int) -> bool:
        """Lock one byte, and return whether that succeeded in time."""
        pause, seen, since = _FIRST_PAUSE, None, 0.0
        while True:
            try:
                pipes.lock_byte(descriptor, byte)
            except OSError as error:
                if self._is_holder_stuck or not isinstance(error, BlockingIOError):
                    return False
            else:
                return True
            has_room = pipes.has_room(descriptor, 0)
            if (state := (has_room, pipes.get_mark(descriptor))) != seen:
                seen, since = state, monotonic()
            elif monotonic() - since > (_STUCK if has_room else _STALLED):
                return False
            sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)

    def _notice(self) -> bytes:
        if not self._dropped_lines:
            return b""
        record = logging.LogRecord("dibs.worker", logging.ERROR, "", 0, _DROPPED, (self._dropped_lines,), None)
        return f"{JsonFormatter().format(record)}\n".encode()

    @staticmethod
    def _send(descriptor: int, data: bytes) -> bool:
        """Write in pieces that do not block, and return whether all were written."""
        mark = pipes.get_mark(descriptor)
        needs_break = mark in _IN_LINE or (mark == _OPEN_LINE and data.startswith(b"{"))
        rest = memoryview(b"\n" + data if needs_break else data)
        while rest:
            if not pipes.has_room(descriptor, _STALLED):
                return False
            if len(rest) > pipes.ATOMIC_BYTES:
                mark = _IN_LINE[len(rest) // pipes.ATOMIC_BYTES % 2]
                pipes.set_mark(descriptor, mark)
            with suppress(BlockingIOError):
                rest = rest[os.write(descriptor, rest[: pipes.ATOMIC_BYTES]) :]
        if mark != (final := 0 if data.endswith(b"\n") else _OPEN_LINE):
            pipes.set_mark(descriptor, final)
        return True
