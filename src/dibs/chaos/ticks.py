"""The schedules of `dibs chaos`.

Their jobs wait in a queue that no worker consumes and are counted after the faults. So a second job with one id
was enqueued twice, and is not a redelivery.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from contextlib import closing

import msgspec

from dibs.app import Dibs
from dibs.chaos.plan import Plan
from dibs.chaos.tasks import NAMESPACE
from dibs.errors import BrokerError
from dibs.model.message import now_ms
from dibs.outcome import Done
from dibs.process.readable import is_readable
from dibs.schedules.records import tick_id
from dibs.schedules.rules import Every

_QUEUE = "ticks"
#: A run has about as many ticks as jobs, up to this number, or one per second.
_TICKS = 1050
_SECOND = 1000
#: Jobs that are received at once, seconds of silence that end a count, and the longest count.
_BATCH, _SILENCE, _LONGEST_COUNT = 500, 0.5, 5.0


class TickReport(msgspec.Struct, frozen=True):
    """The number of ticks during the faults, and the ids of those without a job and with several."""

    due: int = 0
    lost: list[str] = []
    twice: list[str] = []


class Ticks:
    """Adds schedules that tick every second, and accounts for each tick."""

    def __init__(self, url: str, run: str) -> None:
        self._app = Dibs(url, namespace=NAMESPACE)
        self._seen: Counter[str] = Counter()
        self._task = self._app.task(name="tick", queue=_QUEUE)(lambda: None)
        self._run = run
        self._created: dict[str, int] = {}
        self._end = 0
        self._due: list[str] = []

    @property
    def progress(self) -> int:
        """The number of due ticks whose jobs were found."""
        return len(self._seen.keys() & self._due)

    def start(self, plan: Plan) -> None:
        """Add the schedules."""
        rule = Every(seconds=1, catch_up="all", overlap=True)
        for number in range(math.ceil(min(plan.jobs, _TICKS) / plan.seconds)):
            self._app.schedules.put(f"{self._run}-{number}", rule, self._task.prepare())
        self._created = {record.name: record.created for record in self._app.broker.schedules.read()}

    def stop(self) -> None:
        """Expect all ticks until now."""
        self._end = now_ms() // _SECOND * _SECOND
        self._due = [
            tick_id(name, tick)
            for name, created in self._created.items()
            for tick in range(self._end, created, -_SECOND)
        ]

    def collect(self) -> bool:
        """Remove the schedules that have caught up, count their jobs, and tell whether every tick has one."""
        broker = self._app.broker
        try:
            for record in broker.schedules.read():
                if record.position.cursor >= self._end:
                    self._app.schedules.remove(record.name)
            if any(info.ready for info in broker.queues() if info.name == _QUEUE):
                self._count_jobs()
        except BrokerError:  # it has not restarted yet
            return False
        return self.progress == len(self._due)

    def report(self) -> TickReport:
        """Return what `collect` has found."""
        lost = [job_id for job_id in self._due if job_id not in self._seen]
        return TickReport(len(self._due), lost, [job_id for job_id, count in self._seen.items() if count > 1])

    def purge(self) -> None:
        """Remove all schedules and their jobs, also those of an earlier run."""
        for record in self._app.broker.schedules.read():
            self._app.schedules.remove(record.name)
        self._app.control.purge(_QUEUE)

    def close(self) -> None:
        """Close the connections."""
        self._app.close()

    def _count_jobs(self) -> None:
        with closing(self._app.broker.consume([_QUEUE], limit=_BATCH)) as consumer:
            deadline = time.monotonic() + _LONGEST_COUNT
            while time.monotonic() < deadline:
                if deliveries := consumer.receive(_BATCH):
                    self._seen.update(delivery.message.id for delivery in deliveries)
                    consumer.settle([(delivery, Done()) for delivery in deliveries])
                elif not is_readable(consumer, _SILENCE):
                    return
