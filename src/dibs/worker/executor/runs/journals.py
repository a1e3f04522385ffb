"""Sends the new entries of all runs' journals to the supervisor: the first at once, and then 20 times a second.

A step does not wait for the next batch. It waits for the supervisor's answer instead.
"""

import itertools
import time
from _thread import allocate_lock  # bound before gevent can patch it
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress

from dibs.ledger.job_info import Note
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.frames import ProgressFrame, StepRequest
lazy from dibs.model.journal_writer import FinishedStep, JournalWriter

#: The fewest seconds between two batches.
_INTERVAL = 0.05
#: Seconds after which a step returns although it is not stored yet.
_TIMEOUT = 5.0
#: The shortest pause between two checks for answers, for each step that waits, and the longest pause, in seconds.
#: Within these, it is a share of the wait so far.
_SHORTEST, _LONGEST, _SHARE = 0.0001, 0.02, 0.1


class JournalSender:
    """Thread-safe. Its callers defer interrupts."""

    def __init__(self, link: SupervisorLink, alarms: Alarms) -> None:
        self._link = link
        self._alarms = alarms
        #: The journals of the next batch, by run number.
        self.changed: dict[int, JournalWriter] = {}
        #: Keeps the entries of a run in their order.
        self._sending = allocate_lock()
        self._is_planned = False
        self._last_sent = 0.0
        self._tickets = itertools.count()

    def add(self, number: int, journal: JournalWriter) -> None:
        """Send a run's entries with the next batch."""
        self.changed[number] = journal
        if not self._is_planned:
            try:
                self._is_planned = True
                self._alarms.set(max(0.0, self._last_sent + _INTERVAL - time.monotonic()), self._ring)
            except BaseException:  # the other runs would wait for this batch for ever
                self._is_planned = False
                self.changed.pop(number, None)
                raise

    def send(self, journals: Iterable[tuple[int, JournalWriter]]) -> None:
        """Send the entries of these runs now."""
        with self._sending:
            taken = [(number, journal.take()) for number, journal in journals]
            if frames := [ProgressFrame(number, Note(entries=entries)) for number, entries in taken if entries]:
                self._link.send(*frames)

    def send_step(
        self, number: int, journal: JournalWriter, step: FinishedStep, on_stored: Callable[[], object]
    ) -> int | None:
        """Send a run's entries and a step now. Return the ticket for `delays`, or None if the run has ended."""
        with self._sending:
            if journal.is_closed:
                return None
            is_first, ticket = not journal.has_step, next(self._tickets)
            entries = journal.take(step)
            assert journal.steps is not None
            self._link.step_waits[ticket] = on_stored
            self._link.send(StepRequest(number, ticket, entries, journal.steps.encode(), is_first))
            return ticket

    def delays(self, ticket: int | None, poll: Callable[[], None]) -> Generator[float]:
        """Yield the seconds to wait for a step's answer. Each `poll` reads the answers for all steps."""
        waits, began = self._link.step_waits, time.monotonic()
        try:
            while ticket in waits and (waited := time.monotonic() - began) < _TIMEOUT:
                yield min(max(_SHORTEST * len(waits), waited * _SHARE), _LONGEST)
                poll()
        finally:
            if ticket is not None:
                waits.pop(ticket, None)

    def _ring(self) -> None:
        self._is_planned = False  # first, so that any later write plans another batch
        self._last_sent = time.monotonic()
        changed = []
        with suppress(KeyError):
            for _ in range(len(self.changed)):
                changed.append(self.changed.popitem())  # noqa: PERF401 -- a failed `add` may have removed one
        self.send(changed)
