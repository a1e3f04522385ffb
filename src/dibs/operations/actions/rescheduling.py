"""The part of `app.control` that changes when jobs start: paused tasks, and replays with a rate."""

import datetime as dt
from collections.abc import Collection, Iterator

from dibs.brokers.contract import Broker
from dibs.errors import UsageError
from dibs.model.amounts import check_number, check_seconds
from dibs.model.message import LONGEST_DELAY, now_ms
from dibs.model.names import check_task_name
from dibs.model.pauses import PausedTask
from dibs.operations.actions import audit
from dibs.operations.search import check_text
from dibs.text import notices
from dibs.text.spelling import did_you_mean

#: The lowest and the highest rate of a replay, per second.
_SLOWEST, _FASTEST = 0.001, 1_000_000


def pause_task(
    broker: Broker, task: str, duration: float | dt.timedelta | None, *, known: Collection[str], has_app: bool
) -> None:
    """See `Control.pause_task`. `known` has the app's tasks."""
    _check_target(broker, task, has_app=has_app)
    now, until, details = now_ms(), None, ""
    if duration is not None:
        seconds = check_seconds("duration", duration, 1, rule="from 1 second to 400 days")
        until, details = now + round(seconds * 1000), f"for {dt.timedelta(seconds=round(seconds))}"
    if known and task not in known:
        notices.log(f"Pausing {task!r}, which is not a task of this app.{did_you_mean(task, known)}")
    pause = PausedTask(task=task, since=now, until=until)
    audit.counted(broker, "pause-task", [task], lambda: broker.pause_task(pause), details=details)


def resume_task(broker: Broker, task: str, *, has_app: bool) -> None:
    _check_target(broker, task, has_app=has_app)
    audit.counted(broker, "resume-task", [task], lambda: broker.resume_task(task))


def _check_target(broker: Broker, task: str, *, has_app: bool) -> None:
    """Check the name. A tool without an app is refused if there may be namespaces, which would not see its pause."""
    check_task_name(check_text("task", task))
    if has_app:
        return
    if broker.capabilities.lists_queues and (dotted := [info.name for info in broker.queues() if "." in info.name]):
        raise UsageError(
            f"Queue {dotted[0]!r} may belong to an app with a namespace, and each namespace has its own paused "
            "tasks. Name the app with --app or DIBS_APP. Nothing was changed."
        )


def spread(per_second: float | None) -> Iterator[int] | None:
    """Return the start times for a replay with this rate, in ms since 1970, or raise `BadOption`."""
    if per_second is None:
        return None
    return _starts(1000 / check_number("per_second", per_second, _SLOWEST, _FASTEST, "from 0.001 to 1,000,000"))


def _starts(step: float) -> Iterator[int]:
    start = 0.0
    while True:
        now = now_ms()
        start = min(max(start + step, now), now + LONGEST_DELAY * 1000)  # a slow replay must not cause a burst
        yield round(start)
