"""Waits through `poll`. `select.select` would fail for descriptors above 1023, which web servers reach."""

import os
import select
import sys

from dibs.system import selecting
from dibs.system.selecting import HasDescriptor, Poll

assert sys.platform != "win32"

from posix import read, write  # noqa: E402 -- eventlet makes those of `os` wait


def poll_for(*sources: HasDescriptor | int) -> Poll:
    """Prepare to wait for these sources. The result needs no closing."""
    if not hasattr(select, "poll"):
        return selecting.poll_for(*sources)
    waiting = select.poll()
    for source in sources:
        waiting.register(source, select.POLLIN)
    return waiting


def wait_for(descriptor: int, timeout: float, *, or_writable: bool = False) -> bool:
    """Tell whether a descriptor became readable within `timeout` seconds. Under gevent, other greenlets run."""
    if not hasattr(select, "poll"):
        return selecting.wait_for(descriptor, timeout, or_writable=or_writable)
    waiting = select.poll()
    waiting.register(descriptor, select.POLLIN | select.POLLOUT if or_writable else select.POLLIN)
    return bool(waiting.poll(timeout * 1000))


def open_pipe() -> tuple[int, int]:
    """Return the read end and the write end of a pipe that never blocks."""
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.set_blocking(writing, False)
    return reading, writing


class Waker:
    """A descriptor that is readable from `wake` until `clear`. Threads and signal handlers may call `wake`."""

    def __init__(self) -> None:
        self._reading, self._writing = open_pipe()

    def fileno(self) -> int:
        """Return the descriptor to wait for."""
        return self._reading

    def wake(self) -> None:
        """Make the descriptor readable. Never blocks."""
        try:
            write(self._writing, b"\0")
        except BlockingIOError:
            return  # the pipe is full of wake-ups

    def clear(self) -> None:
        """Consume the wake-ups. Never blocks."""
        try:
            read(self._reading, 65536)
        except BlockingIOError:
            return  # there are none

    def close(self) -> None:
        """Close the descriptors. No other method may be called afterwards."""
        os.close(self._reading)
        os.close(self._writing)
