"""Sends each failed run and each death to one executor, which has the app's logging configuration.

The supervisor sees every outcome, also that of a crash. It keeps a record until an executor has confirmed it, and
sends it to another one if that executor dies first. Storing the outcome never waits for this.
"""

import itertools
import logging
import time
from collections.abc import Sequence
from dataclasses import dataclass

from dibs.execution.outcome_log import describe_failure
from dibs.model.message import Message, now_ms
from dibs.outcome import Outcome
from dibs.worker.frames import LogOutcome
from dibs.worker.supervisor.executors.handle import ExecutorHandle

log = logging.getLogger("dibs.worker")

#: The most unconfirmed records. Each has up to 8 KiB.
_MOST = 10_000
#: The most executors that get one record. Its handler may be what kills them.
_MOST_SENDS = 3
#: Milliseconds after a new job during which a full executor counts as working through short jobs.
_RECENT_MS = 1000
#: Milliseconds for which records wait for a free slot before they go to such an executor.
_PATIENCE_MS = 1000
#: Seconds for which a stopping worker waits for the next confirmation.
_TIMEOUT = 10.0
_DROPPED = "records of dibs.outcomes were dropped; check the app's log handlers cause=%s"


@dataclass(slots=True)
class _Record:
    frame: LogOutcome
    sends: int = 0


class OutcomeSender:
    """The records that no executor has confirmed yet."""

    def __init__(self) -> None:
        #: Whether the app has a handler for the records.
        self.is_wanted = False
        self._numbers = itertools.count()
        self._waiting: list[_Record] = []
        self._waiting_since = 0
        self._sent: dict[ExecutorHandle, dict[int, _Record]] = {}
        #: The number of unconfirmed records.
        self.count = 0
        self._is_full = False
        self._deadline = 0.0
        self._has_asked_for_executor = False

    def add(self, message: Message, outcome: Outcome) -> None:
        """Keep the record of an outcome, if it has one."""
        if not self.is_wanted or (entry := describe_failure(message, outcome)) is None:
            return
        if self.count < _MOST:
            self.count += 1
            if not self._waiting:
                self._waiting_since = now_ms()
            self._waiting.append(_Record(LogOutcome(next(self._numbers), entry)))
        elif not self._is_full:
            self._is_full = True
            log.warning(_DROPPED, f"{_MOST} are waiting")

    def send(self, executors: Sequence[ExecutorHandle], slots: int) -> None:
        """Post the waiting records to an executor that will read them soon, if there is one."""
        if not self.count:
            return
        for dead in [executor for executor in self._sent if executor not in executors]:
            self._take_back(dead)
        if self._waiting and (readers := self._readers(executors, slots)):
            for record in self._waiting:
                record.sends += 1
                readers[0].link.post(record.frame)
                self._sent.setdefault(readers[0], {})[record.frame.number] = record
            self._waiting = []
            self._deadline = time.monotonic() + _TIMEOUT

    def _readers(self, executors: Sequence[ExecutorHandle], slots: int) -> list[ExecutorHandle]:
        """Return the executors with a free slot, or as a last resort those that short jobs keep full.

        A full executor reads nothing until a job ends, and that job may take hours or crash.
        """
        ready = [executor for executor in executors if executor.lifecycle.is_ready]
        able = [executor for executor in ready if not (executor.lifecycle.is_stopped or executor.time_limits.overdue)]
        free = [executor for executor in able if len(executor.running) < slots]
        now = now_ms()
        if free or now - self._waiting_since < _PATIENCE_MS or len(ready) < len(executors):
            return free
        return [executor for executor in able if max(executor.since.values(), default=0) > now - _RECENT_MS]

    def _take_back(self, dead: ExecutorHandle) -> None:
        records = self._sent.pop(dead).values()
        again = [record for record in records if record.sends < _MOST_SENDS]
        if again:
            self._waiting_since = now_ms()
        self._waiting[:0] = again
        if len(again) < len(records):
            self.count -= len(records) - len(again)
            log.warning(_DROPPED, f"{_MOST_SENDS} executors ended before they had logged them")

    def confirm(self, executor: ExecutorHandle, number: int) -> None:
        """Forget a record that an executor has logged."""
        del self._sent[executor][number]
        self.count -= 1
        self._is_full = self._is_full and self.count > 0
        self._deadline = time.monotonic() + _TIMEOUT

    def asks_for_executor(self, executors: Sequence[ExecutorHandle]) -> bool:
        """Return whether a stopping worker has records and no executor left for them."""
        if not self._waiting or any(map(_may_log, executors)):
            return False
        if not self._has_asked_for_executor:
            self._has_asked_for_executor = True
            self._deadline = time.monotonic() + _TIMEOUT  # the supervisor may be unable to start one at once
        return time.monotonic() < self._deadline

    def is_busy(self, executors: Sequence[ExecutorHandle]) -> bool:
        """Return whether a stopping worker must wait for records."""
        if self._waiting and any(map(_may_log, executors)):
            return True
        return self.count > 0 and time.monotonic() < self._deadline

    def timeout(self, now: float) -> float | None:
        """Return the seconds until `is_busy` changes without an event, or None."""
        return self._deadline - now if self.count and now < self._deadline else None


def _may_log(executor: ExecutorHandle) -> bool:
    return not (executor.lifecycle.is_stopped or executor.lifecycle.is_refused)
