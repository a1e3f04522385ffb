"""Whether a schedule works, for the command line, the dashboard and the metrics. Times are ms since 1970."""

import datetime as dt
from typing import get_args

from dibs.model.parsing.zone_names import AMBIGUOUS_NAMES, format_zone
from dibs.schedules.info import ScheduleInfo, ScheduleStatus
from dibs.schedules.records import to_moment, to_ms
from dibs.schedules.rules import MILLISECOND, Cron

STATUSES: tuple[ScheduleStatus, ...] = get_args(ScheduleStatus)

#: Workers enqueue a tick within so many ms, even if 10,000 are due at once.
_OVERDUE_AFTER = 10_000


def status_of(schedule: ScheduleInfo, now: int) -> ScheduleStatus:
    """Return the schedule's status. If several apply, the most important one wins."""
    if schedule.is_paused:
        return "paused"
    if schedule.next_at is not None and now - due_time(schedule, schedule.next_at) > _OVERDUE_AFTER:
        return "overdue"
    if schedule.error is not None:
        return "failing"
    return "asleep" if schedule.is_asleep else "active"


def next_times(schedule: ScheduleInfo, now: int, count: int = 5) -> list[dt.datetime]:
    """Return the next ticks in the rule's zone. Only the first can be overdue."""
    if schedule.next_at is None or schedule.rule is None:
        return []
    times, horizon = [schedule.next_at], now - round(schedule.delay * 1000)
    while len(times) < count:
        times.append(schedule.rule.after(to_moment(max(to_ms(times[-1]), horizon))))
    return times


def format_rule(schedule: ScheduleInfo) -> str | None:
    """Return the cron expression, or a text such as "every 1h 30m". None if this machine lacks the rule's zone."""
    rule = schedule.rule
    if rule is None:
        return None
    if isinstance(rule, Cron):
        return rule.expression
    rest, words = rule.interval // MILLISECOND, ["every"]
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)):
        number, rest = divmod(rest, size)
        if number:
            words.append(f"{number}{unit}")
    return " ".join(words)


def format_time(moment: dt.datetime, schedule: ScheduleInfo) -> str:
    """Return a time in the rule's zone, or in UTC if this machine lacks that zone."""
    zone = dt.UTC if schedule.rule is None else (schedule.next_at or schedule.rule.after(moment)).tzinfo
    local = moment.astimezone(zone)
    name = format_zone(local) if local.tzname() in AMBIGUOUS_NAMES else local.tzname()
    return f"{local:%a %Y-%m-%d %H:%M:%S} {name}"


def due_time(schedule: ScheduleInfo, tick: dt.datetime) -> int:
    """Return when the job of this tick must be enqueued."""
    return to_ms(tick) + round(schedule.delay * 1000)
