"""Watches a socket from any event loop. The default loop of Windows has no `add_reader`."""

import asyncio
from _thread import allocate_lock, start_new_thread
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from dibs.system.polling import poll_for


@contextmanager
def watching(descriptor: int, read: Callable[[], None]) -> Iterator[None]:
    """Inside the block, call `read` on the running loop whenever the socket is readable."""
    loop = asyncio.get_running_loop()
    try:
        loop.add_reader(descriptor, read)
    except NotImplementedError:
        stop: Callable[[int], object] = _ThreadWatcher(loop, descriptor, read).stop
    else:
        stop = loop.remove_reader
    try:
        yield
    finally:
        stop(descriptor)


class _ThreadWatcher:
    """Waits on a thread. It waits again only after the loop has read, or `read` would be called once too often."""

    def __init__(self, loop: asyncio.AbstractEventLoop, descriptor: int, read: Callable[[], None]) -> None:
        self._loop = loop
        self._read = read
        self._is_stopped = False
        self._turn = allocate_lock()
        start_new_thread(self._watch, (descriptor,))

    def stop(self, _: int) -> None:
        self._is_stopped = True

    def _watch(self, descriptor: int) -> None:
        waiting = poll_for(descriptor)
        with suppress(OSError, RuntimeError):  # the socket or the loop was closed after `stop`
            while self._turn.acquire() and not self._is_stopped:
                waiting.poll(None)
                self._loop.call_soon_threadsafe(self._on_readable)

    def _on_readable(self) -> None:
        try:
            if not self._is_stopped:
                self._read()
        finally:
            self._turn.release()
