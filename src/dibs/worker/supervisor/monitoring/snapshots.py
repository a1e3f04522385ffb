"""Publishes a worker's status about once a second while it changes, and never while the worker is idle."""

import math
import os
import socket
from itertools import islice

import msgspec

from dibs.ledger.snapshot import MOST_RUNNING, ExecutorInfo, Running, WorkerInfo
from dibs.model.message import now_ms
from dibs.model.url import mask
from dibs.outcome import Cancelled, Dead, Done, FannedOut, Outcome, RetryIn
from dibs.system.processes import resident_bytes
from dibs.version import VERSION
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.features.progress import NoteCollector
from dibs.worker.supervisor.slots import Slots

#: Seconds between two snapshots, and between a change and its snapshot. Without the second delay, a slot would look
#: free between two jobs.
_INTERVAL, _SETTLED = 1.0, 0.05
#: The characters of `DIBS_RELEASE` that are reported.
_LONGEST_RELEASE = 200
#: The same for the cause of a failed start.
_LONGEST_CAUSE = 300
#: The kinds of outcomes that are counted, as the snapshot names them.
_KINDS: dict[str, type[Outcome]] = {
    "done": Done,
    "fan-out": FannedOut,
    "retry": RetryIn,
    "dead": Dead,
    "cancelled": Cancelled,
}


class SnapshotPublisher:
    """Builds the snapshots and decides when one is due."""

    def __init__(self, options: WorkerOptions, slots: Slots, client: BrokerClient, collector: NoteCollector) -> None:
        self._options = options
        self._slots = slots
        self._client = client
        self._collector = collector
        #: When the worker started, in ms since 1970.
        self.started = now_ms()
        self._host = socket.gethostname()
        self._release = _read_release()
        self._shown = -math.inf
        #: When the next snapshot is due. None if no change has been noticed since the last one.
        self.due: float | None = -math.inf
        #: The last snapshot.
        self.last: WorkerInfo | None = None
        #: Whether anything has changed since the last snapshot.
        self.is_stale = True
        #: See `WorkerInfo._stacks`.
        self.stacks: dict[str, str] = {}

    def hurry(self) -> None:
        """Make the next snapshot due at once."""
        self.is_stale, self.due = True, -math.inf

    def timeout(self, now: float) -> float | None:
        """Return the seconds until a snapshot is due, or None if nothing has changed."""
        if not self.is_stale or not self._client.is_connected:
            return None
        if self.due is None:
            self.due = max(self._shown + _INTERVAL, now + _SETTLED)
        return max(0.0, self.due - now)

    def publish_if_due(self, now: float, *, is_ending: bool) -> None:
        """Publish a snapshot if one is due."""
        if self.last is not None and self.last.errors != self._errors():
            self.is_stale = True
        if self.timeout(now) == 0.0:
            self.is_stale, self._shown, self.due = False, now, None
            self.last = self._snapshot(is_ending=is_ending)
            self._client.show(self.last)

    def _snapshot(self, *, is_ending: bool) -> WorkerInfo:
        # Readers divide the slots by the executors.
        counted = [each for each in self._slots.executors if each.lifecycle.is_ready or not self._slots.failing]
        return WorkerInfo(
            worker=f"{self._host}:{os.getpid()}",
            host=self._host,
            pid=os.getpid(),
            version=VERSION,
            app=self._options.app,
            release=self._release,
            started=self.started,
            at=now_ms(),
            queues=list(self._client.queues),
            tasks=list(self._client.tasks),
            slots=self._slots.existing,
            executors=[self._executor(executor) for executor in counted],
            ended={kind: count for kind, outcome in _KINDS.items() if (count := self._client.ended[outcome])},
            memory_bytes=resident_bytes(os.getpid()),
            is_ending=is_ending,
            errors=self._errors(),
            _stacks=dict(self.stacks) or msgspec.UNSET,
            _private=self._find_private_notes() or msgspec.UNSET,
        )

    def _errors(self) -> dict[str, str]:
        if not (failing := self._slots.failing):
            return self._client.errors
        cause = mask(self._slots.start_error)[:_LONGEST_CAUSE]
        return self._client.errors | {"executors": f"{failing} of this worker's executors cannot start: {cause}"}

    def _executor(self, executor: ExecutorHandle) -> ExecutorInfo:
        shown = islice(executor.running.items(), MOST_RUNNING)
        return ExecutorInfo(
            pid=executor.process.pid,
            started=executor.process.started,
            memory_bytes=executor.process.memory_bytes,
            finished=executor.finished,
            state=_state(executor),
            running=[
                Running(
                    id=delivery.message.id,
                    task=delivery.message.task,
                    queue=delivery.message.queue,
                    attempt=delivery.message.attempt,
                    since=executor.since[number],
                    progress=self._collector.progress.get(number),
                )
                for number, delivery in shown
            ],
            held=len(executor.running),
        )

    def _find_private_notes(self) -> list[str]:
        progress, private = self._collector.progress, self._client.private_tasks
        return [
            delivery.message.id
            for executor in self._slots.executors
            for number, delivery in islice(executor.running.items(), MOST_RUNNING)
            if number in progress and progress[number].note and private.mark(delivery.message).is_private
        ]


def _read_release() -> str | None:
    release = os.environ.get("DIBS_RELEASE", "").strip()[:_LONGEST_RELEASE]
    return release.encode(errors="replace").decode() or None  # the environment may have bytes that are not text


def _state(executor: ExecutorHandle) -> str:
    if executor.lifecycle.is_retired:
        return "retired"
    if not executor.lifecycle.is_ready:
        return "starting"
    return "quarantine" if executor.lifecycle.is_quarantine else "ready"
