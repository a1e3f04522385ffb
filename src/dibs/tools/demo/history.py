"""The history of a demo as one value, and the figures derived from it. It uses no process and no broker."""

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise

import msgspec

from dibs.tools.harness.event_log import Event

#: The number of items in the job that has a checkpoint.
ITEMS = 20


class Sent(msgspec.Struct, frozen=True):
    """An enqueued job."""

    job: str
    #: The job's duration.
    seconds: float
    #: When the broker had accepted the job.
    at: float


class Kill(msgspec.Struct, frozen=True):
    """The kill of a worker."""

    worker: int
    at: float


class DemoRun(msgspec.Struct, frozen=True):
    """One run of a job."""

    job: str
    worker: int
    start: float
    #: None if the run was interrupted.
    end: float | None
    #: The checkpoint that it started with, and the last item that it finished.
    restored: int = 0
    reached: int = 0


class DemoHistory(msgspec.Struct, frozen=True):
    """Everything that is known at the end of the demo."""

    sent: Sequence[Sent]
    #: When each worker's executor was ready, by the worker's number.
    ready: dict[int, float]
    runs: Sequence[DemoRun]
    kill: Kill

    @property
    def begin(self) -> float:
        """When the first worker was ready."""
        return min(self.ready.values())

    @property
    def end(self) -> float:
        """When the last run ended."""
        return max((run.end for run in self.runs if run.end is not None), default=self.begin)

    @property
    def makespan(self) -> float:
        """Seconds from `begin` to `end`."""
        return self.end - self.begin

    @property
    def done(self) -> list[str]:
        """The jobs that ran to completion."""
        ended = {run.job for run in self.runs if run.end is not None}
        return [sent.job for sent in self.sent if sent.job in ended]

    @property
    def lost(self) -> list[str]:
        """The jobs that were enqueued and never completed."""
        return [sent.job for sent in self.sent if sent.job not in set(self.done)]

    @property
    def twice(self) -> list[str]:
        """The jobs that were started more than once."""
        return [job for job, count in Counter(run.job for run in self.runs).items() if count > 1]

    @property
    def cut(self) -> DemoRun | None:
        """The run that the kill interrupted."""
        return next((run for run in self.runs if run.worker == self.kill.worker and run.end is None), None)

    @property
    def again(self) -> DemoRun | None:
        """The next run of the interrupted job."""
        cut = self.cut
        return (
            None if cut is None else next((run for run in self.runs if run.job == cut.job and run is not cut), None)
        )

    @property
    def item_seconds(self) -> float:
        """The duration of one item of the interrupted job."""
        cut = self.cut
        return sum(sent.seconds for sent in self.sent if cut and sent.job == cut.job) / ITEMS

    @property
    def free_at(self) -> float:
        """The first time, at or after the kill, at which another worker was idle."""
        others = [worker for worker in self.ready if worker != self.kill.worker]
        return min((self._free_from(worker, self.kill.at) for worker in others), default=self.kill.at)

    @property
    def restart(self) -> float | None:
        """Seconds from the kill to the job's next start."""
        return None if self.again is None else self.again.start - self.kill.at

    @property
    def recovery(self) -> float | None:
        """The part of `restart` that was spent in the broker and the workers, not waiting for a free slot."""
        return None if self.again is None else max(0.0, self.again.start - self.free_at)

    @property
    def neglect(self) -> float:
        """The longest time for which a slot was idle between two jobs while a job was ready."""
        waits = self._waits()
        return max(
            (
                min(gap[1], wait[1]) - max(gap[0], wait[0])
                for gap in self._gaps()
                for wait in waits
                if wait[0] < gap[1] and gap[0] < wait[1]
            ),
            default=0.0,
        )

    @property
    def ideal(self) -> float:
        """A lower bound of the makespan, given these jobs, these workers and this kill.

        It is the later of two times. (a) The slots together have had time for all the work, without gaps and
        including the work that the kill wasted. Each slot counts from when its worker was ready until it was killed.
        (b) Every job could have ended if it had started when it was enqueued, and the interrupted job if it had
        continued at the kill. Even a perfect queue may reach neither: (a) ignores that jobs cannot be split, and that
        some were enqueued later.
        """
        cut = self.cut
        kept = self.again.restored * self.item_seconds if self.again else 0.0
        wasted = self.kill.at - cut.start - kept if cut else 0.0
        work = sum(sent.seconds for sent in self.sent) + wasted
        ends = [max(sent.at, self.begin) + sent.seconds for sent in self.sent]
        ends += [self.kill.at + sent.seconds - kept for sent in self.sent if cut and sent.job == cut.job]
        return max(self._time_for(work), *ends) - self.begin

    def runs_of(self, worker: int) -> list[DemoRun]:
        """Return a worker's runs, in order."""
        return [run for run in self.runs if run.worker == worker]

    def _free_from(self, worker: int, moment: float) -> float:
        busy = [run.end for run in self.runs_of(worker) if run.start <= moment and run.end and run.end > moment]
        return max(busy, default=max(moment, self.ready[worker]))

    def _gaps(self) -> list[tuple[float, float]]:
        """Return the intervals in which slots were idle, after each worker's first job."""
        gaps = []
        for worker in self.ready:
            runs = self.runs_of(worker)
            gaps += [(one.end, two.start) for one, two in pairwise(runs) if one.end is not None]
        return gaps

    def _waits(self) -> list[tuple[float, float]]:
        """Return the intervals in which jobs were ready: from enqueue to start, and from the kill to the restart."""
        sent_at = {sent.job: sent.at for sent in self.sent}
        starts: dict[str, float] = {}
        for run in self.runs:
            starts.setdefault(run.job, run.start)
        waits = [(sent_at[job], start) for job, start in starts.items() if job in sent_at]
        return waits + ([(self.kill.at, self.again.start)] if self.again else [])

    def _time_for(self, work: float) -> float:
        """Return when the slots have had `work` seconds in total. The total only grows, so bisection finds it."""
        low, high = self.begin, max(self.ready.values()) + self.kill.at + work
        for _ in range(60):
            middle = (low + high) / 2
            had = sum(
                max(0.0, min(middle, self.kill.at if worker == self.kill.worker else middle) - ready)
                for worker, ready in self.ready.items()
            )
            low, high = (middle, high) if had < work else (low, middle)
        return high


def collect(sent: Sequence[Sent], events: Sequence[Event], kill: Kill) -> DemoHistory:
    """Build the history from `events`, which are in order of time."""
    ready: dict[int, float] = {}
    runs: list[DemoRun] = []
    for event in events:
        match event.kind:
            case "ready":
                ready.setdefault(event.number, event.at)
            case "start":
                runs.append(DemoRun(event.job, event.number, event.at, None, int(event.detail or 0)))
            case "item":
                index = _find(runs, event)
                runs[index] = msgspec.structs.replace(runs[index], reached=int(event.detail))
            case "end":
                index = _find(runs, event)
                runs[index] = msgspec.structs.replace(runs[index], end=event.at)
    return DemoHistory(sent, ready, runs, kill)


def _find(runs: Sequence[DemoRun], event: Event) -> int:
    """Return the index of the run that an event belongs to: that job's last run in that worker."""
    return max(
        index for index, run in enumerate(runs) if (run.job, run.worker, run.end) == (event.job, event.number, None)
    )
