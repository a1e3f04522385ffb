"""Collects the recorded events of each job as they arrive. It uses no process and no broker."""

from collections.abc import Collection, Iterable

import msgspec

from dibs.tools.chaos.flow_plan import flow_of
from dibs.tools.harness.event_log import Event


class RecordedRun(msgspec.Struct, frozen=True):
    """One run of a job, as the task recorded it."""

    job: str
    #: Number of the worker, and process id of the executor.
    worker: int
    pid: int
    start: float
    #: When the run returned or failed. None if it was interrupted or is still running.
    end: float | None = None
    #: The run completed successfully.
    is_full: bool = False
    #: When it last recorded that it was still running.
    pulse: float | None = None
    id: str = ""


class Account:
    """The producers' confirmations and the executors' runs, for one run of `dibs chaos`."""

    def __init__(self, run: str) -> None:
        self._prefix = f"{run}."
        #: The id prefix of the jobs that run before all others, and the number of their completed runs.
        self.first = f"{run}-first"
        self.firsts = 0
        #: When a task last showed that a key is not blocked, by the key's name.
        self.free: dict[str, float] = {}
        #: When each confirmed call of a unique task began. It may have been merged, so it is not in `told`.
        self.called: dict[str, float] = {}
        self._calling: dict[str, float] = {}
        #: When the enqueue of each call of a series began, and when it was confirmed.
        self.offered: dict[str, float] = {}
        self.confirmed: dict[str, float] = {}
        #: When a producer got the confirmation that the job is stored.
        self.told: dict[str, float] = {}
        #: The jobs whose enqueue reported an uncertain result.
        self.uncertain: set[str] = set()
        #: The jobs whose enqueue reported that nothing was stored.
        self.refused: set[str] = set()
        #: Each job's runs, in order of time.
        self.runs: dict[str, list[RecordedRun]] = {}
        self.done: set[str] = set()
        #: The inputs that each run of a flow's job or a debounced job received, by the run's id.
        self.given: dict[str, str] = {}
        #: The items that each run of a job with a checkpoint finished, in order, by the run's id.
        self.items: dict[str, list[int]] = {}
        #: For each run, the steps that have returned, in order. The detail is the run that called the step.
        self.steps: dict[str, list[Event]] = {}
        #: When, and in which processes, the arguments of each job with `on_crash="bury"` were decoded.
        self.decoded: dict[str, list[Event]] = {}
        #: When the operator first saw each dead letter, and first replayed, dropped or cancelled each job.
        self.acted: dict[str, dict[str, float]] = {"letter": {}, "replay": {}, "drop": {}, "cancel": {}}
        #: The workers with an executor that has started, and the process ids of all executors that have started.
        self.ready: set[int] = set()
        self.came_up: set[int] = set()
        #: When a producer last got a confirmation.
        self.last_told = 0.0
        #: Grows with each job that is stored and each run that ends.
        self.progress = 0
        self._open: dict[str, RecordedRun] = {}

    def add(self, events: Iterable[Event]) -> None:
        """Add new events. Jobs of other runs of `dibs chaos` are ignored."""
        for event in events:
            if event.kind == "ready":
                self.ready.add(event.number)
                self.came_up.add(event.pid)
            elif event.job.startswith(self.first):
                self.firsts += event.kind == "end"
            elif event.kind == "free":
                self.free[event.job] = max(event.at, self.free.get(event.job, 0.0))
                self.progress += 1
            elif event.kind == "given":
                self.given[event.run] = event.detail
            elif event.kind == "decoded":
                self.decoded.setdefault(event.job, []).append(event)
            elif event.kind in self.acted and event.job.startswith(self._prefix):
                self.acted[event.kind].setdefault(event.job, event.at)
            elif event.job.startswith(self._prefix):
                self._add(event)

    def _add(self, event: Event) -> None:
        match event.kind:
            case "call":
                self._calling[event.job] = event.at
            case "offer":
                self.offered[event.job] = event.at
            case "told":
                if event.job in self.offered:
                    self.confirmed[event.job] = event.at
                if event.job in self._calling:
                    self.called[event.job] = self._calling.pop(event.job)
                else:
                    self.told[event.job] = event.at
                self.last_told = max(self.last_told, event.at)
                self.progress += 1
            case "uncertain":
                self.uncertain.add(event.job)
            case "refused":
                self.refused.add(event.job)
            case "start":
                self._open[event.run] = RecordedRun(event.job, event.number, event.pid, event.at, id=event.run)
                self._put(self._open[event.run])
            case "pulse" | "item" | "step":
                self._advance(event)
            case "end" | "fail":
                self._end(event)

    def _advance(self, event: Event) -> None:
        if event.kind == "item":
            self.items.setdefault(event.run, []).append(int(event.detail))
        elif event.kind == "step":
            self.steps.setdefault(event.run, []).append(event)
        self.runs[event.job].remove(self._open[event.run])
        self._open[event.run] = msgspec.structs.replace(self._open[event.run], pulse=event.at)
        self._put(self._open[event.run])

    def _end(self, event: Event) -> None:
        begun = self._open.pop(event.run)
        self.runs[event.job].remove(begun)
        self._put(msgspec.structs.replace(begun, end=event.at, is_full=event.kind == "end"))
        self.progress += 1
        if event.kind == "end":
            self.done.add(event.job)

    def _put(self, run: RecordedRun) -> None:
        runs = self.runs.setdefault(run.job, [])
        runs.append(run)
        runs.sort(key=lambda one: one.start)  # the events of different processes may be read out of order

    def busy(self, pids: Collection[int]) -> set[int]:
        """Return the live executors among `pids` that are running a job."""
        return {run.pid for run in self._open.values()}.intersection(pids)

    def oldest_saving(self, pids: Collection[int]) -> RecordedRun | None:
        """Return the run with a checkpoint that has been in progress for longest in these live executors."""
        runs = [run for run in self._open.values() if run.id in self.items and run.pid in pids]
        return min(runs, key=lambda run: run.start, default=None)

    def open_for(self, dead: Collection[str]) -> list[str]:
        """Return the jobs that are stored, and neither done nor among these dead letters."""
        return [job for job in self.told if job not in self.done and job not in dead]

    def in_doubt(self, dead: Collection[str]) -> set[str]:
        """Return the jobs that are or may be stored, although their producer got no confirmation."""
        seen = {flow_of(job) for job in (*self.runs, *dead) if job.startswith(self._prefix)}
        return self.uncertain | (seen - self.told.keys() - self.called.keys() - self.refused)

    def cuts(self, job: str) -> int:
        """Return the number of interrupted runs of a job."""
        return sum(run.end is None for run in self.runs.get(job, ()))

    def story(self, job: str, begin: float) -> str:
        """Describe a job's history for the report. Times are seconds since `begin`."""
        at = self.told.get(job, self.called.get(job))
        told = "never confirmed" if at is None else f"stored at {at - begin:.3f} s"
        parts = [f"{told}, {len(self.runs.get(job, ()))} runs"]
        for run in self.runs.get(job, ()):
            end = "interrupted" if run.end is None else f"{'done' if run.is_full else 'failed'} {run.end - begin:.3f}"
            parts.append(f"worker {run.worker} pid {run.pid}: {run.start - begin:.3f}, {end}")
        return "; ".join(parts)
