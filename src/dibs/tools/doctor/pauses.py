"""Findings about paused tasks."""

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot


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
