"""Findings about the app's code: the annotations of its tasks, and tasks of a second app."""

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot
from dibs.worker.other_apps import OtherApp


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    for problem in snapshot.bad_annotations:
        yield Finding(name="bad-annotation", severity="warning", what=problem.what, why=problem.why, mend=problem.fix)
    for other in snapshot.other_apps:
        if not (other.is_intended or _has_worker(snapshot, other)):
            yield Finding(
                name="second-app",
                severity="note" if other.is_apart else "warning",
                what=other.describe(),
                why="A worker runs only one app. "
                + (
                    "The second app's workers were not checked."
                    if other.is_apart
                    else "None was found for this work."
                ),
                mend=other.fix,
            )


def _has_worker(snapshot: DoctorSnapshot, other: OtherApp) -> bool:
    return (
        not other.is_apart
        and {task for worker in snapshot.workers for task in worker.tasks or ()}.issuperset(other.tasks)
        and {queue for worker in snapshot.workers for queue in worker.queues}.issuperset(other.consumers)
        and {schedule.name for schedule in snapshot.schedules}.issuperset(other.schedules)
    )
