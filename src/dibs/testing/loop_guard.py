"""Stops a job that enqueues its next run by the real clock while the sandbox's clock is ahead.

Each such run is due at once, so the test would never end.
"""

from __future__ import annotations

import time

from dibs.current import RUNNING
from dibs.errors import UsageError
from dibs.model.message import Message, now_ms

#: The most jobs of a chain that may enqueue the next for a time that only the sandbox has reached.
_LONGEST_CHAIN = 100


class LoopGuard:
    """Follows the chains of such jobs in one sandbox."""

    def __init__(self) -> None:
        #: By job id: the length of the chain up to that job, and the real time of its enqueue in ms.
        self._links: dict[str, tuple[int, int]] = {}
        self._error: str | None = None

    def check(self, message: Message) -> None:
        """Note a message with `at=`, and raise `UsageError` in a job that makes the chain too long."""
        if (job := RUNNING.get(None)) is None or message.due is None:
            return
        real_now = time.time_ns() // 1_000_000
        length, booked = self._links.get(job.id, (0, real_now))
        # The time is still to come in reality, and the sandbox will gain nothing on the real clock by reaching it.
        if real_now < message.due <= now_ms() + real_now - booked + 1:
            if length >= _LONGEST_CHAIN:
                self._error = (
                    f"Task {job.task} keeps booking jobs for a time that the sandbox has already reached. The "
                    "sandbox moves only dibs' clock, not datetime.now() or Django's timezone.now(). Use delay=, "
                    "or patch that clock to return sandbox.now."
                )
                raise UsageError(self._error)
            length += 1
        self._links[message.id] = length, real_now

    def raise_if_endless(self) -> None:
        """Raise the error of `check` again, for the test. In the job it only caused a retry."""
        error, self._error = self._error, None
        if error is not None:
            raise UsageError(error)
