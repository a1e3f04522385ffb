"""Findings about schedules. One finding covers many schedules, because there can be thousands."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dibs.doctor.finding import Finding, count, list_names
from dibs.doctor.scene import Scene
from dibs.doctor.workers import is_too_old, report_too_old
from dibs.schedules import stalls
from dibs.schedules.info import ScheduleInfo
from dibs.schedules.records import to_ms
from dibs.schedules.status import format_time, status_of


def check(scene: Scene) -> Iterator[Finding]:
    """Yield the findings."""
    enabled = [each for each in scene.schedules if not each.is_paused]
    overdue: defaultdict[str, list[ScheduleInfo]] = defaultdict(list)
    for schedule in enabled:
        if status_of(schedule, scene.now) == "overdue":
            overdue[schedule.queue].append(schedule)
    for queue in sorted(overdue):
        yield _overdue(scene, queue, overdue[queue])
    if asleep := [each for each in enabled if each.is_asleep and status_of(each, scene.now) != "overdue"]:
        yield Finding(
            name="schedule-asleep",
            severity="warning",
            what=f"{count(len(asleep), 'schedule')} will not tick: {_names(asleep)}.",
            why="No worker both declares them and consumes their queue. Remove those that are obsolete.",
            mend=scene.worker_command(asleep[0].queue),
        )
    failing: defaultdict[str, list[ScheduleInfo]] = defaultdict(list)
    for schedule in enabled:
        if schedule.error:
            kind = schedule.error.partition(":")[0]
            failing[kind if kind in stalls.KINDS else ""].append(schedule)
    for kind, alike in sorted(failing.items()):
        yield Finding(
            name="schedule-failing",
            severity="warning",
            what=f"{count(len(alike), 'failing schedule')}: {_names(alike)}.",
            why=f"The error of {alike[0].name!r} is: {alike[0].error}",
            mend=scene.worker_command(alike[0].queue)
            if kind == "unserved"
            else scene.command("schedules show", alike[0].name),
        )
    if enabled:
        yield from report_too_old(scene.workers, "schedules", "They enqueue no ticks.")


def _overdue(scene: Scene, queue: str, schedules: Sequence[ScheduleInfo]) -> Finding:
    _, since = min((to_ms(each.next_at), format_time(each.next_at, each)) for each in schedules if each.next_at)
    mend = scene.worker_command(queue)
    if all(map(is_too_old, scene.workers)):
        why = "Ticks are only enqueued while a worker of dibs 0.2 or newer runs."
    elif any(each.is_asleep for each in schedules):
        why = "No worker both declares them and consumes their queue. Remove those that are obsolete."
    elif failing := next((each for each in schedules if each.error), None):
        why = f"Workers run, but enqueue no ticks. The error of {failing.name!r} is: {failing.error}"
        mend = scene.command("schedules show", failing.name)
    else:
        why = "Workers run, but enqueue no ticks. One may hang, lack a permission, or have a wrong clock."
        mend = "check the workers' logs and clocks, then restart them"
    return Finding(
        name="schedule-overdue",
        severity="problem",
        what=f"{count(len(schedules), 'schedule')} of queue {queue!r} overdue since {since}: {_names(schedules)}.",
        why=why,
        mend=mend,
    )


def _names(schedules: Sequence[ScheduleInfo]) -> str:
    return list_names([repr(each.name) for each in schedules])
