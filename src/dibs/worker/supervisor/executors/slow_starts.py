"""Warns about executors and templates that take long to start.

A start runs user code, which may hang. It has no time limit, because some apps load for minutes.
"""

import logging
import time
from typing import Literal

log = logging.getLogger("dibs.worker")

Role = Literal["executor", "template"]

#: Seconds until the first warning about a process. The next one follows whenever its waiting time has doubled.
_PATIENCE = 30.0
_WARNINGS: dict[Role, str] = {
    "executor": "executor still starting; check the app's import, on_start and at-fork hooks pid=%d waited=%.0fs",
    "template": "template has not forked an executor; check the app's import and at-fork hooks pid=%d waited=%.0fs",
}


class SlowStarts:
    """The processes for which the supervisor waits."""

    def __init__(self) -> None:
        #: By pid: the role, the start of the wait, and the time of the next warning.
        self.awaited: dict[int, tuple[Role, float, float]] = {}

    def begin(self, role: Role, pid: int) -> None:
        """Start to wait for an executor to be ready, or for the template to fork one."""
        now = time.monotonic()
        self.awaited[pid] = role, now, now + _PATIENCE

    def end(self, pid: int) -> None:
        """Stop waiting for a process that has answered or died."""
        self.awaited.pop(pid, None)

    def timeout(self, now: float) -> float | None:
        """Return the seconds until the next warning, or None if no process is starting."""
        return min(due for _, _, due in self.awaited.values()) - now if self.awaited else None

    def warn(self, now: float) -> None:
        """Log the warnings that are due."""
        for pid, (role, began, due) in self.awaited.items():
            if now >= due:
                log.warning(_WARNINGS[role], pid, now - began)
                self.awaited[pid] = role, began, now + (now - began)
