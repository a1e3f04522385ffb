"""Asks an executor for the broker's login, because the supervisor runs no user code.

`executor/logins.py` is the other side.
"""

import logging
import socket
import threading
from collections import deque
from collections.abc import Callable, Mapping

from dibs.errors import AccessRefused, BrokerUnavailable
from dibs.worker.frames import Frame, FrameReader, LoginAnswer, LoginBegun

#: Seconds for an executor to begin. C code may hold its interpreter, and a slow reconnect loses the worker's jobs.
_BEGIN_TIMEOUT = 0.25
#: Seconds for the app's function.
_ANSWER_TIMEOUT = 30.0

_log = logging.getLogger("dibs.worker")


class LoginChannel:
    """The socket on which one executor answers. One thread asks at a time."""

    def __init__(self, channel: socket.socket) -> None:
        self._socket = channel
        self._reader = FrameReader()
        self._frames: deque[Frame] = deque()
        self._number = 0

    def ask(self, begin_timeout: float) -> LoginAnswer:
        """Return the executor's answer, or raise `OSError` if it is gone or does not answer in time."""
        self._number = (self._number + 1) % 256
        self._socket.settimeout(begin_timeout)
        self._socket.send(bytes([self._number]))
        while self._next() != LoginBegun(self._number):  # skips the late answers to earlier requests
            pass
        self._socket.settimeout(_ANSWER_TIMEOUT)
        answer = self._next()
        assert isinstance(answer, LoginAnswer)  # the executor answers one request at a time
        return answer

    def _next(self) -> Frame:
        while not self._frames:
            if not (data := self._socket.recv(4096)):
                raise ConnectionResetError("the executor has exited")
            self._frames += self._reader.feed(data)
        return self._frames.popleft()

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class ExecutorLogin:
    """A `Login` that any thread may call. If no executor supplies a login, it repeats the last one.

    Args:
        channels: returns the channels of the present executors.
    """

    def __init__(self, channels: Callable[[], list[LoginChannel]]) -> None:
        self._channels = channels
        self._lock = threading.Lock()
        self._last: Mapping[str, str] | None = None
        self._calls = 0
        self._error = ""

    def __call__(self) -> Mapping[str, str]:
        """Ask the executors in turn, one for each call."""
        with self._lock:
            channels = self._channels()
            self._calls += 1
            try:
                if channels:
                    timeout = _ANSWER_TIMEOUT if self._last is None else _BEGIN_TIMEOUT
                    self._take(channels[self._calls % len(channels)].ask(timeout))
            except OSError:
                pass  # the last answer may still be valid, and the next call asks another executor
            if self._last is None:
                raise BrokerUnavailable("No executor has supplied the broker's login.")
            return self._last

    def _take(self, answer: LoginAnswer) -> None:
        if not answer.error:
            self._last = answer.login
        elif self._last is None:
            raise AccessRefused(answer.error)
        elif answer.error != self._error:
            _log.warning("no new login for the broker; trying the last one error=%s", answer.error)
        self._error = answer.error
