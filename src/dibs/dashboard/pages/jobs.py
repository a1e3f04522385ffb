"""Jobs, newest first, with filters, and the search by id."""

from __future__ import annotations

from typing import Literal, cast

from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, Shown
from dibs.dashboard.ranges import RangeQuery
from dibs.dashboard.source import DataSource
from dibs.dashboard.zones import shown_zone
from dibs.ledger.job_info import ENDED, STATUSES, Page, Status
from dibs.model.message import now_ms, to_datetime
from dibs.operations.finding import Found
from dibs.operations.search import JobFilters
from dibs.text.spelling import nearest

_ROWS = 50
#: The choices for the maximum age, as they appear in the address.
Age = Literal["5m", "1h", "24h", "7d"]
#: The same in seconds.
AGES: dict[str, int] = {"5m": 300, "1h": 3600, "24h": 86_400, "7d": 604_800}


class JobsQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The filters and the cursor."""

    status: Status | None = None
    queue: str | None = None
    task: str | None = None
    tags: str | None = None
    error: str | None = None
    #: Older links have this instead of `from`.
    since: Age | None = None
    after: str | None = None
    #: The search that found nothing.
    missing: str | None = None


def look(source: DataSource, query: JobsQuery) -> Shown:
    """Return a page of jobs."""
    board = source.board()
    now = now_ms()
    asked = query.read(now) if query.start or query.end else None
    filters = resolve(source, query.queue, query.task)
    if query.missing:
        found, note = Found(Page([], None))
    else:
        found, note = source.search((query, shown_zone()), select(source, query, now), limit=_ROWS, after=query.after)
    return {
        "board": board,
        "filters": filters,
        "found": found,
        "note": note,
        "arguments": source.arguments(found.jobs),
        "is_actionable": query.status not in ENDED and not query.missing and not board.no_ledger,
        "tag_hint": source.explain_tags(query.tags, found, source.names),
        "now": now,
        "statuses": STATUSES,
        "period": asked,
        "paused": source.paused_tasks(),
        "can_retry": source.broker.capabilities.counts_held,
        "tasks": source.tasks(),
        "similar": _similar(query.missing, source.all_tasks()) if query.missing else [],
    }


def select(source: DataSource, query: JobsQuery, now: int) -> JobFilters:
    """Return the filters that an address has at this time, for the page and for its buttons."""
    names = resolve(source, query.queue, query.task)
    age = to_datetime(now - AGES[query.since] * 1000) if query.since else None
    filters = JobFilters(
        status=query.status,
        queue=names.queue,
        task=names.task,
        tags=source.parse_tags(query.tags),
        error=query.error,
        since=query.read(now).since if query.start else age,
        until=query.read(now).until if query.end else None,
    )
    return cast("JobFilters", {name: value for name, value in filters.items() if value})


def _similar(text: str, tasks: list[str]) -> list[str]:
    return [task for task in tasks if text.lower() in task.lower()] or nearest(text, tasks)


PAGE = PageSpec("/jobs", "Jobs", "Jobs", "jobs.html", JobsQuery, look)
