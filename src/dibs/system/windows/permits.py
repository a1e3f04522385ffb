"""The pipe of permits on Windows. Its ends are handles, in the mode in which no call waits."""

import sys
from collections.abc import Sequence
from contextlib import suppress

assert sys.platform == "win32"

import _winapi  # noqa: E402

from dibs.system.polling import poll_for  # noqa: E402

_PIPE_NOWAIT = 1
_PIPE_BYTES = 65536


def open_permits() -> tuple[int, int]:
    """Return the end for `take`, and the end for `give`."""
    ends = _winapi.CreatePipe(None, _PIPE_BYTES)
    for end in ends:
        _winapi.SetNamedPipeHandleState(end, _PIPE_NOWAIT, None, None)
    return ends


def give(end: int, permits: bytes) -> int:
    """Add permits, and return their number."""
    return _winapi.WriteFile(end, permits)[0]


def take(end: int, most: int) -> bytes:
    """Remove and return the oldest permits, or no bytes if the giver is gone.

    Raises:
        BlockingIOError: there is no permit.
    """
    try:
        return _winapi.ReadFile(end, most)[0]
    except OSError as error:
        if error.winerror == _winapi.ERROR_NO_DATA:
            raise BlockingIOError from None
        if error.winerror != _winapi.ERROR_BROKEN_PIPE:
            raise
        return b""


def close(end: int) -> None:
    """Close an end."""
    _winapi.CloseHandle(end)


class PollWithPermits:
    """Waits for a socket, unless a permit is there already."""

    def __init__(self, channel: int, permits: int) -> None:
        self._channel = poll_for(channel)
        self._permits = permits

    def poll(self, milliseconds: float | None, /) -> Sequence[tuple[int, int]]:
        """Do as `Poll.poll`."""
        with suppress(BrokenPipeError):  # the giver is gone, which the socket reports too
            if _winapi.PeekNamedPipe(self._permits)[0]:
                return [*self._channel.poll(0), (self._permits, 1)]
        return self._channel.poll(milliseconds)
