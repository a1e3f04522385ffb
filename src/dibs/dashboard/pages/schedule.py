"""One schedule: its rule, next times, last ticks and arguments."""

from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.pages.job import name_arguments
from dibs.dashboard.source import DataSource
from dibs.model.message import now_ms
from dibs.schedules.status import next_times, status_of


class ScheduleQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The schedule's name."""

    name: str


def read(source: DataSource, query: ScheduleQuery) -> Shown:
    """Return the schedule, which is None if the name is unknown."""
    snapshot, now = source.status(), now_ms()
    schedule = source.schedules.get(query.name)
    return {
        "snapshot": snapshot,
        "now": now,
        "schedule": schedule,
        "arguments": schedule and name_arguments(source, schedule.task, schedule.body),
        "status": schedule and status_of(schedule, now),
        "times": schedule and next_times(schedule, now),
    }


PAGE = PageSpec("/schedule", "Schedule", "Schedule", "schedule.html", ScheduleQuery, read)
