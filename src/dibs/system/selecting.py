"""The types of a wait for descriptors, and the wait through `select`. Use them through `polling.py`.

`select` serves where there is no `poll`: on Windows, and under eventlet. Both take any number.
"""

import select
from collections.abc import Sequence
from typing import Protocol


class HasDescriptor(Protocol):
    """A file, a socket or a consumer."""

    def fileno(self) -> int:
        """Return its descriptor."""
        ...


class Poll(Protocol):
    """A fixed set of descriptors to wait for. One thread uses it at a time."""

    def poll(self, milliseconds: float | None, /) -> Sequence[tuple[int, int]]:
        """Wait for a readable descriptor. Return a pair that starts with each one. None waits without a limit."""
        ...


class _Select:
    def __init__(self, sockets: list[int]) -> None:
        self._sockets = sockets

    def poll(self, milliseconds: float | None, /) -> Sequence[tuple[int, int]]:
        timeout = None if milliseconds is None else milliseconds / 1000
        return [(each, 1) for each in select.select(self._sockets, (), (), timeout)[0]]


def poll_for(*sources: HasDescriptor | int) -> _Select:
    """Prepare to wait for these sockets. The result needs no closing."""
    return _Select([source if isinstance(source, int) else source.fileno() for source in sources])


def wait_for(descriptor: int, timeout: float, *, or_writable: bool = False) -> bool:
    """Tell whether a socket became readable within `timeout` seconds."""
    writing = [descriptor] if or_writable else []
    return any(select.select([descriptor], writing, writing, timeout))  # a failed connect is in the third list
