"""Passes the progress, logs and checkpoints of running jobs to the broker, in batches, at most twice a second.

The entries of their journals go to `BrokerClient.append` at once.
"""

import time
from concurrent.futures import Future

from dibs.ledger.job_info import Note, Progress
from dibs.model.message import Delivery
from dibs.worker.frames import SaveAnswer
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle

#: Seconds between two writes for running jobs, and likewise for jobs that have ended.
_INTERVAL = 1.0


class NoteCollector:
    """Keeps the latest note of each run. Run numbers are unique across a worker's executors."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        self._unstored: dict[int, tuple[Delivery, Note]] = {}
        #: The final notes of runs that have ended and are not recorded yet.
        self._last: list[tuple[Delivery, Note]] = []
        self._due = self._last_due = 0.0
        #: The running jobs that have sent a note. `end` ignores all others.
        self.runs: set[int] = set()
        #: Whether `flush` may have notes to store.
        self.has_notes = False
        #: The latest progress of each running job.
        self.progress: dict[int, Progress] = {}
        #: When each running job last saved a checkpoint, in monotonic time.
        self.saved: dict[int, float] = {}

    def on_frame(self, executor: ExecutorHandle, number: int, note: Note) -> None:
        """Accept a note from an executor."""
        if (delivery := executor.running.get(number)) is None:
            return  # the note arrived late
        if note.entries:
            delivery, note = executor.keep_entries(number, note.entries)
            self._client.append(delivery, note)
            if number in self._unstored:  # a checkpoint is stored with all headers of its delivery
                self._unstored[number] = delivery, self._unstored[number][1]
            return
        self.runs.add(number)
        self.has_notes = True
        if note.progress is not None:
            self.progress[number] = note.progress
        if note.checkpoint is not None:
            delivery = executor.keep_checkpoint(number, note.checkpoint)
            self.saved[number] = time.monotonic()
        if number in self._unstored:
            former = self._unstored[number][1]
            log = former.log if note.log is None else note.log
            note = Note(note.progress or former.progress, log, checkpoint=note.checkpoint or former.checkpoint)
        self._unstored[number] = delivery, note

    def end(self, number: int) -> None:
        """Record that a run has ended. Its log and its checkpoints are stored with its outcome."""
        self.runs.discard(number)
        self.saved.pop(number, None)
        self.progress.pop(number, None)
        latest = self._unstored.pop(number, None)
        if latest is not None and latest[1].progress is not None:
            self._last.append((latest[0], Note(latest[1].progress)))

    def flush(self) -> None:
        """Store the notes that are due. Call it before storing outcomes, after which the ledger ignores them."""
        self.has_notes = bool(self._unstored or self._last)
        if not self.has_notes:
            return
        now = time.monotonic()
        due: list[tuple[Delivery, Note]] = []
        if self._last and now >= self._last_due:
            self._last_due = now + _INTERVAL
            due += self._last
        self._last.clear()
        running: dict[int, tuple[Delivery, Note]] = {}
        if self._unstored and now >= self._due:
            self._due = now + _INTERVAL
            running, self._unstored = self._unstored, {}
            due += running.values()
        if due and not self._client.note(due):  # a job may not save again for hours
            self._unstored |= {
                number: latest for number, latest in running.items() if latest[1].checkpoint is not None
            }

    def timeout(self, now: float) -> float | None:
        """Return the seconds until notes are due, or None if there are none."""
        return max(0.0, self._due - now) if self._unstored else None


class AwaitedSaves:
    """Has the broker store the saves that an executor's `SaveWait` waits for, and answers them."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        self.requests: list[tuple[ExecutorHandle, SaveAnswer, Future[None]]] = []

    def on_frame(self, executor: ExecutorHandle, number: int, serial: int) -> None:
        """Store the checkpoints that a run's delivery has just got."""
        if (delivery := executor.running.get(number)) is None:
            return
        if (storing := self._client.save(delivery)) is None:
            executor.link.post(SaveAnswer(number, None))
        else:
            self.requests.append((executor, SaveAnswer(number, serial), storing))

    def serve(self) -> None:
        """Answer the saves that are stored. Call it after `receive`, which consumes the wake-up of an answer."""
        requests, self.requests = self.requests, []
        for executor, answer, storing in requests:
            if answer.number not in executor.running:
                continue
            if storing.done():
                executor.link.post(answer)
            else:
                self.requests.append((executor, answer, storing))
