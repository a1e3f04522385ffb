"""Why a schedule stands still, in words. Each text begins with its kind, and stays the same while the cause lasts."""

import itertools

from msgspec.structs import replace

from dibs.schedules.records import Record, to_moment
from dibs.schedules.rules import Cron, Every

KINDS = ("skipping", "unserved", "unknown-task", "refused", "clock")

#: A slow job may skip a few ticks. A stall begins at this number of skips in a row, or after this time in ms.
_SKIPS, _SKIPPING_FOR = 5, 600_000
#: A clock may be so many ms behind the workers' clocks without a report.
_CLOCK_SKEW = 10_000


def find_skipping(record: Record) -> str | None:
    """Return why the schedule keeps skipping, if it does. Only the ticks since its job's last save count."""
    recent = [tick for tick in record.ticks if tick.time > record.last_progress]
    skipped = list(itertools.takewhile(lambda tick: tick.status == "skipped", reversed(recent)))
    if not skipped:
        return None
    waiting = [tick for tick in record.ticks if tick.status == "waiting" and not record.definition.overlap]
    since = max((waiting or skipped)[-1].time, record.last_progress)
    if len(skipped) < _SKIPS and skipped[0].time - since < _SKIPPING_FOR:
        return None
    if not waiting:
        return "skipping: Every tick is merged into another job with the same unique key. End or cancel that job."
    return (
        f"skipping: Every tick is skipped, because job {waiting[-1].job_id(record.name)} has not ended. "
        "Resume its queue or its task if that is paused. Otherwise cancel the job, give the task a timeout, or "
        "allow overlap."
    )


def find_silence(record: Record, rule: Cron | Every, now: int) -> str | None:
    """Return why the rule's next tick will get no job, if it was decided while a clock was ahead."""
    position, soon = record.position.rewind(now), now + _CLOCK_SKEW
    if position.cursor <= soon and not position.used:
        return None
    following = position.tick_after(rule, position.cursor)
    if following <= replace(position, used=()).tick_after(rule, soon):
        return None
    return (
        f"clock: No tick before {to_moment(following):%Y-%m-%d %H:%M:%S} UTC, because a clock was set back or the "
        "machines' clocks differ. Earlier ticks count as handled. Check the clocks, and run it by hand meanwhile."
    )


def unserved(queue: str) -> str:
    """Return the text for a queue without a worker."""
    return f"unserved: No running worker consumes queue {queue!r}. Start one, or store the call with another queue."


def unknown_task(task: str, queue: str) -> str:
    """Return the text for a task that was removed or renamed."""
    return (
        f"unknown-task: No worker of queue {queue!r} has task {task!r}. "
        "Store the schedule again with the task's present name, or remove it."
    )


def refused(queue: str, reason: str) -> str:
    """Return the text for a queue that takes no jobs."""
    return f"refused: Ticks wait until their queue takes jobs again. Queue {queue!r}: {reason}"
