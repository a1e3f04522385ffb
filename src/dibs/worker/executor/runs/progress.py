"""Sends the progress and logs of running jobs from an executor to its supervisor.

Only a run's latest progress is sent, at most four times a second, in one batch for all runs. Its log is sent at most
once a second. A run that reports nothing costs nothing.
"""

import time
from _thread import allocate_lock  # bound before gevent can patch it
from collections import deque
from collections.abc import Sequence

from dibs.execution.earlier_steps import StepHost
from dibs.ledger.job_info import Note, Progress
from dibs.outcome import LOG_LINES
from dibs.system.forks import PID, PerProcess
from dibs.text.logformat import one_line
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.journals import JournalSender
from dibs.worker.frames import ProgressFrame

#: The minimum seconds between two batches.
_INTERVAL = 0.25
#: The minimum seconds between two updates of one run's log.
_LOG_INTERVAL = 1.0


class Notes:
    """The progress and log of one run. Several threads of the run may write concurrently."""

    def __init__(self, number: int) -> None:
        self._number = number
        #: The latest unsent progress. `pop` is atomic, so no update is lost.
        self._progress: deque[tuple[float, float | None, str]] = deque(maxlen=1)
        self._lines: deque[str] = deque(maxlen=LOG_LINES)
        self._has_lines = False
        self._log_due = time.monotonic() + _LOG_INTERVAL

    def progress(self, done: float, total: float | None, note: str) -> None:
        """Record the run's progress."""
        self._progress.append((done, total, note))

    def log(self, lines: Sequence[str]) -> None:
        """Record log lines."""
        self._lines.extend(lines)
        self._has_lines = True

    @property
    def lines(self) -> list[str]:
        """The run's last log lines."""
        return list(self._lines)

    @property
    def has_news(self) -> bool:
        """Whether there is unsent progress or log output."""
        return bool(self._progress) or self._has_lines

    def take(self, now: float) -> ProgressFrame | None:
        """Return the frame to send now, or None if nothing is new or due."""
        log = None
        if self._has_lines and now >= self._log_due:
            self._has_lines, self._log_due = False, now + _LOG_INTERVAL
            log = self.lines
        progress = self.take_progress()
        return None if log is None and progress is None else ProgressFrame(self._number, Note(progress, log))

    def take_progress(self) -> Progress | None:
        """Return the latest unsent progress, or None."""
        try:
            done, total, note = self._progress.pop()
        except IndexError:
            return None
        return Progress(done, total, one_line(note))


class ProgressSender:
    """Sends the progress and logs of all runs to the supervisor, on the alarm thread. Thread-safe."""

    def __init__(self, link: SupervisorLink, alarms: Alarms) -> None:
        self._link = link
        self.alarms = alarms
        self.journals = JournalSender(link, alarms)
        self._changed: set[Notes] = set()
        self._is_planned = False
        self._last_sent = 0.0
        #: Held while a thread creates a run's `Notes`, `SaveSender` or `JournalWriter`.
        self.opening = PerProcess(allocate_lock)
        #: The tasks for which the warning about waiting for other jobs has been logged.
        self.waiting: set[str] = set()
        self.pid = PID.get()
        #: Set when the executor knows its broker.
        self.step_host: StepHost | None = None

    def has(self, notes: Notes) -> bool:
        """Return whether `add` is unnecessary: the run is already in the next batch, or this is a forked child."""
        return notes in self._changed or PID.get() != self.pid

    def add(self, notes: Notes) -> None:
        """Add a run's updates to the next batch."""
        self._changed.add(notes)
        if not self._is_planned:
            try:
                self._is_planned = True
                self.alarms.set(max(0.0, self._last_sent + _INTERVAL - time.monotonic()), self._send)
            except BaseException:  # the other runs would wait for this batch for ever
                self._is_planned = False
                raise

    def end(self, notes: Notes) -> Progress | None:
        """Remove a finished run, and return its latest progress if that is unsent."""
        self._changed.discard(notes)
        return notes.take_progress()

    def _send(self) -> None:
        self._is_planned = False  # reset first, so that any later update schedules another batch
        self._last_sent = now = time.monotonic()
        changed = list(self._changed)
        frames = [frame for notes in changed if (frame := notes.take(now)) is not None]
        for notes in changed:
            self._changed.discard(notes)
            if notes.has_news:
                self.add(notes)
        if frames:
            self._link.send(*frames)
