"""Findings about schedules. One finding covers many schedules, because there can be thousands."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dibs.schedules import stalls
from dibs.schedules.info import ScheduleInfo
from dibs.schedules.records import to_ms
from dibs.schedules.status import format_time, status_of
from dibs.text.commands import command
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The most names in one suggested command.
_MOST_REMOVED = 10


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    enabled = [each for each in snapshot.schedules if not each.is_paused]
    overdue: defaultdict[str, list[ScheduleInfo]] = defaultdict(list)
    for schedule in enabled:
        if status_of(schedule, snapshot.now) == "overdue":
            overdue[schedule.queue].append(schedule)
    for queue in sorted(overdue):
        yield _overdue(snapshot, queue, overdue[queue])
    if asleep := [each for each in enabled if each.is_asleep and status_of(each, snapshot.now) != "overdue"]:
        yield Finding(
            name="schedule-asleep",
            severity="warning",
            what=f"{count(len(asleep), 'schedule')} will not tick: {_names(asleep)}.",
            why="No worker both declares them and consumes their queue. Remove those that are obsolete.",
            mend=_fix_idle(snapshot, asleep),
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
            mend=_fix_failing(snapshot, kind, alike[0]),
        )


def _overdue(snapshot: DoctorSnapshot, queue: str, schedules: Sequence[ScheduleInfo]) -> Finding:
    _, since = min((to_ms(each.next_at), format_time(each.next_at, each)) for each in schedules if each.next_at)
    mend = _fix_idle(snapshot, schedules)
    if not snapshot.workers:
        why = "Ticks are only enqueued while a worker runs."
    elif any(each.is_asleep for each in schedules):
        why = "No worker both declares them and consumes their queue. Remove those that are obsolete."
    elif failing := next((each for each in schedules if each.error), None):
        why = f"Workers run, but enqueue no ticks. The error of {failing.name!r} is: {failing.error}"
        mend = snapshot.command("schedules show", failing.name)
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


def _fix_idle(snapshot: DoctorSnapshot, schedules: Sequence[ScheduleInfo]) -> str:
    """Return a command that the present app accepts. A stored schedule can name a queue of an earlier deployment."""
    if snapshot.tasks is None:
        return snapshot.worker_command(schedules[0].queue)
    declared = {each.name: each.template.queue for each in snapshot.declared}
    if wanted := next((each for each in schedules if each.name in declared or not each.is_asleep), None):
        queue = declared.get(wanted.name, wanted.queue)
        return snapshot.worker_command(queue if queue in snapshot.named else None)
    remove = snapshot.command("schedules remove", *(each.name for each in schedules[:_MOST_REMOVED]))
    return f"{remove}  # not declared by this app; if another app declares them, start its worker instead"


def _fix_failing(snapshot: DoctorSnapshot, kind: str, schedule: ScheduleInfo) -> str:
    queue = schedule.queue
    if kind == "skipping" and any(each.name == queue and each.is_paused for each in snapshot.queues):
        return snapshot.command("resume", queue)
    if kind != "unserved":
        return snapshot.command("schedules show", schedule.name)
    if snapshot.tasks is None or queue in snapshot.named:
        return snapshot.worker_command(queue)
    if schedule.task in snapshot.tasks:
        return f"{snapshot.worker_command(queue)}  # add app.queue({queue!r}), or put the schedule with another queue"
    start = command("worker", "module:app", q=queue, url=snapshot.url)
    return f"{start}  # with the app that has task {schedule.task!r}; if there is none, remove the schedule"


def _names(schedules: Sequence[ScheduleInfo]) -> str:
    return list_names([repr(each.name) for each in schedules])
