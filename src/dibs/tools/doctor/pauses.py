"""Findings about paused tasks."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from dibs.ledger.snapshot import WorkerInfo
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot
from dibs.tools.doctor.workers import report_too_old


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    for pause in snapshot.pauses:
        jobs = sum(number for (_, task), number in snapshot.backlog.counts.items() if task == pause.task)
        end = "the task is resumed" if pause.until is None else "the pause ends by itself, or the task is resumed"
        yield Finding(
            name="task-paused",
            severity="warning" if jobs else "note",
            what=f"Task {pause.task!r} is paused" + (f" and has {count(jobs, 'unfinished job')}." if jobs else "."),
            why=f"Its jobs will not start until {end}.",
            mend=snapshot.command("resume", task=pause.task),
        )
    if snapshot.pauses:
        yield from report_ignoring(snapshot.workers, {pause.task for pause in snapshot.pauses})


def report_ignoring(workers: Sequence[WorkerInfo], tasks: Collection[str]) -> Iterator[Finding]:
    """Name the workers that may have one of these tasks, and are too old to see its pause."""
    serving = [worker for worker in workers if worker.tasks is None or not set(worker.tasks).isdisjoint(tasks)]
    yield from report_too_old(serving, "paused tasks", "They still run the jobs of a paused task.", needs="0.3")
