"""The schedules of `dibs chaos`.

Their jobs wait in a queue that no worker consumes and are counted after the faults. So a second job with one id
was enqueued twice, and is not a redelivery.
"""

import math
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress

import msgspec

from dibs.app import Dibs
from dibs.errors import AccessRefused, BrokerError, LedgerUnavailable
from dibs.model.message import now_ms
from dibs.outcome import Done
from dibs.schedules.planning import CATCH_UP
from dibs.schedules.records import tick_id
from dibs.schedules.rules import Every
from dibs.system.polling import is_readable
from dibs.tools.chaos.plan import Plan
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.tasks import NAMESPACE

#: The documented permissions cover names that begin with "dibs".
_QUEUE = "dibs-ticks"
#: A run has about as many ticks as jobs, up to this number, or one per second.
_TICKS = 1050
_SECOND = 1000
#: Only the oldest job of a full catch-up is enqueued this late, in ms.
_FULL_CATCH_UP = (CATCH_UP["all"] - 1) * _SECOND
#: Jobs that are received at once, seconds of silence that end a count, and the longest count.
_BATCH, _SILENCE, _LONGEST_COUNT = 500, 0.5, 5.0


class TickReport(msgspec.Struct, frozen=True):
    """The number of ticks during the faults, and the ids of those without a job and with several."""

    due: int = 0
    lost: list[str] = []
    twice: list[str] = []
    #: Further ticks that rightly got no job, because the broker was down for too long.
    beyond_catch_up: int = 0


class Ticks:
    """Adds schedules that tick every second, and accounts for each tick."""

    def __init__(self, url: str, run: str) -> None:
        self._app = Dibs(url, namespace=NAMESPACE)
        #: When each job that was found was enqueued.
        self._enqueued: dict[str, int] = {}
        self._acknowledged: Counter[str] = Counter()
        self._task = self._app.task(name="tick", queue=_QUEUE)(lambda: None)
        self._run = run
        self._created: dict[str, int] = {}
        self._end = 0
        self._report = TickReport()

    @property
    def progress(self) -> int:
        """The number of due ticks whose jobs were found."""
        return self._report.due - len(self._report.lost)

    def start(self, plan: Plan) -> bool:
        """Add the schedules. Return False if the login may not use them."""
        rule = Every(seconds=1, catch_up="all", overlap=True)
        try:
            self._app.control.purge(_QUEUE)  # checks the permission to read the jobs
            for number in range(math.ceil(min(plan.jobs, _TICKS) / plan.seconds)):
                self._app.schedules.put(f"{self._run}-{number}", rule, self._task.prepare())
        except AccessRefused, LedgerUnavailable:
            return False
        self._created = {record.name: record.created for record in self._app.broker.schedules.read()}
        return True

    def stop(self) -> None:
        """Expect all ticks until now."""
        self._end = now_ms() // _SECOND * _SECOND
        self._report = self._compare()

    def collect(self) -> bool:
        """Remove the schedules that have caught up, and count their jobs. Return True if every tick has a job."""
        if not self._created:
            return True
        broker = self._app.broker
        try:
            for record in broker.schedules.read():
                if record.position.cursor >= self._end:
                    self._app.schedules.remove(record.name)
            if any(info.ready for info in broker.queues() if info.name == _QUEUE):
                self._count_jobs()
        except BrokerError:  # the broker has not restarted yet
            return False
        finally:
            self._report = self._compare()
        return not self._report.lost

    def report(self, outages: Sequence[Outage] = ()) -> TickReport:
        """Return what `collect` has found. Each second of an outage excuses one tick beyond each catch-up."""
        return self._compare(sum((each.until or time.monotonic()) - each.at for each in outages))

    def purge(self) -> None:
        """Remove all schedules and their jobs, also those of an earlier run."""
        with suppress(AccessRefused, LedgerUnavailable):  # `start` reports it
            for record in self._app.broker.schedules.read():
                self._app.schedules.remove(record.name)
            self._app.control.purge(_QUEUE)

    def close(self) -> None:
        """Close the connections."""
        self._app.close()

    def _compare(self, excused: float = math.inf) -> TickReport:
        """Count a tick without a job as lost, except `excused` per schedule that precede a full catch-up."""
        found, beyond, lost = 0, 0, list[str]()
        latest = max([self._end, *self._enqueued.values()]) // _SECOND * _SECOND
        for name, created in self._created.items():
            is_beyond, most = False, beyond + excused
            for tick in range(latest, created, -_SECOND):
                if (job_id := tick_id(name, tick)) in self._enqueued:
                    is_beyond = self._enqueued[job_id] - tick >= _FULL_CATCH_UP
                    found += tick <= self._end
                elif is_beyond and beyond < most:
                    beyond += tick <= self._end
                elif tick <= self._end:
                    lost.append(job_id)
        twice = [job_id for job_id, count in self._acknowledged.items() if count > 1]
        return TickReport(found + len(lost), lost, twice, beyond)

    def _count_jobs(self) -> None:
        with closing(self._app.broker.consume([_QUEUE], limit=_BATCH)) as consumer:
            deadline = time.monotonic() + _LONGEST_COUNT
            while time.monotonic() < deadline:
                if deliveries := consumer.receive(_BATCH):
                    self._enqueued |= {each.message.id: each.message.enqueued or 0 for each in deliveries}
                    consumer.settle([(delivery, Done()) for delivery in deliveries])
                    self._acknowledged.update(delivery.message.id for delivery in deliveries)
                elif not is_readable(consumer, _SILENCE):
                    return
